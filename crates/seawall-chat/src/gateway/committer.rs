//! The task that commits the journal to the database, one transaction at a time, and then releases its entries.

use std::sync::Arc;
use std::time::Duration;

use super::env::Env;
use super::log::Log;
use crate::storage::{FENCES_MAX, JOURNAL_ROW_BYTES, JournalRow};

/// Minimum time between the starts of two commits. It limits a gateway to 50 transactions a second whatever the
/// message rate, so that further gateways add little load. An event after a quiet period does not wait.
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);
/// The same for a distant database, whose round trips delay an event enough already. It keeps up with the store's polls.
const COMMIT_INTERVAL_DISTANT: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs until the runtime is dropped, because sessions receive events during a drain too.
pub(super) async fn run(env: Arc<Env>, log: Arc<Log>) {
    let mut last_fence = 0;
    loop {
        log.has_rows.notified().await;
        while let Some(row) = log.take_row() {
            let is_distant = env.storage.is_journal_distant(&env.gateway);
            let pause =
                tokio::time::sleep(if is_distant { COMMIT_INTERVAL_DISTANT } else { COMMIT_INTERVAL });
            commit(&env, &log, &row, &mut last_fence).await;
            env.metrics.journal_commits.inc();
            log.publish(row.end);
            if row.data.len() < JOURNAL_ROW_BYTES {
                tokio::select! {
                    () = pause => {}
                    () = log.is_awaited.notified() => {}
                }
            }
        }
    }
}

/// Repeats the append until it is known to be committed and every fence before it has been applied.
async fn commit(env: &Env, log: &Log, row: &JournalRow, last_fence: &mut i64) {
    let mut has_failed = false;
    loop {
        match env.storage.journal_append(&env.gateway, row, *last_fence).await {
            Ok(fences) => {
                *last_fence = fences.last().map_or(*last_fence, |fence| fence.id);
                log.apply_fences(&fences);
                if fences.len() < FENCES_MAX {
                    break;
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::error!(%error, "cannot write journal, dispatch is paused");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    if has_failed {
        tracing::info!("journal writes recovered");
    }
}
