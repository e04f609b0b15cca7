//! Erases the data of deleted accounts, and of deleted `posts`, in the process that owns the first range.
//!
//! One pass serves up to [`ACCOUNTS_MAX`] accounts, in three stages: their lists in the graph (`lists`), their comments
//! (`objects`), and the notifications that they caused. Every step may be repeated, and the progress is saved, so the
//! next such process continues a pass.

mod lists;
mod objects;
mod posts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use seawall_net::host::Host;
use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use self::lists::{CONCURRENCY, Lists, TRAVERSED_LISTS};
use crate::cluster::until_first;
use crate::error::FeedError;
use crate::fanout::JOB_TIMEOUT;
use crate::id::Id;
use crate::model::{Deletion, DeletionState};
use crate::service::Service;
use crate::storage::{NotificationKey, Storage, StoredDeletion};
use crate::time::unix_seconds;

/// The name of the saved pass.
const PASS: &str = "erasure";
const ACCOUNTS_MAX: usize = 100;
/// Notifications per read.
const NOTIFICATIONS_PER_READ: usize = 1000;
/// How often the job looks for work while it has none. A deletion wakes it at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after the first failure. It doubles up to [`IDLE_INTERVAL`].
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// How often progress is saved, which is the most work that a crash repeats.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// After each step the job pauses for as long as the step took, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The saved state of a pass.
#[derive(Serialize, Deserialize)]
struct Pass {
    /// Each account with the number of items deleted so far. A crash loses the count since the last save.
    users: BTreeMap<Id, u64>,
    stage: Stage,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    Lists,
    /// With the position of the scan.
    Objects(String),
    Notifications(NotificationKey),
}

struct Eraser {
    service: Arc<Service>,
    /// How long a request or job that began before a deletion may still write. The erasure starts after that.
    settle: Duration,
    step_started: Mono,
    saved_at: Option<Mono>,
}

/// Runs the erasure whenever this process owns the first range.
pub(crate) fn start(service: Arc<Service>, request_timeout: Duration, host: &Host) {
    let ownership = service.deps().ownership.clone();
    let settle = request_timeout.max(JOB_TIMEOUT);
    let mut eraser =
        Eraser { service: service.clone(), settle, step_started: host.clock.now(), saved_at: None };
    host.tasks.critical("feed-erasure", async move {
        loop {
            until_first(&ownership, true).await;
            tokio::select! {
                () = eraser.run() => {}
                () = posts::run(service.deps(), settle) => {}
                () = until_first(&ownership, false) => {}
            }
        }
    });
}

impl Eraser {
    async fn run(&mut self) {
        let mut backoff = BACKOFF_MIN;
        loop {
            match self.run_pass().await {
                Ok(wait) => {
                    backoff = BACKOFF_MIN;
                    drop(tokio::time::timeout(wait, self.service.deletion_queued.notified()).await);
                }
                Err(error) => {
                    tracing::warn!(?error, "erasure interrupted; it will continue after a delay");
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(IDLE_INTERVAL);
                }
            }
        }
    }

    /// Runs or continues a pass, if there is work. Returns how long to wait before the next.
    async fn run_pass(&mut self) -> Result<Duration, FeedError> {
        let service = self.service.clone();
        let (storage, clock) = (&service.deps().storage, &service.deps().clock);
        let mut pass = match storage.erasure_progress::<Pass>(PASS).await? {
            Some(pass) => pass,
            None => {
                let pending = storage.pending_deletions(ACCOUNTS_MAX).await?;
                let now = clock.wall();
                // After the clock has stepped back, a deletion's time says nothing, and may be weeks away.
                let has_future = pending.iter().any(|(at, _)| *at > now);
                if has_future {
                    tokio::time::sleep(self.settle).await;
                }

                let age = |at: Wall| Duration::from_millis((now.0 - at.0).try_into().unwrap_or(0));
                let settled = pending.iter().filter(|(at, _)| has_future || age(*at) >= self.settle);
                let users: BTreeMap<Id, u64> = settled.map(|(_, user)| (*user, 0)).collect();
                if users.is_empty() {
                    return Ok(pending
                        .first()
                        .map_or(IDLE_INTERVAL, |(at, _)| self.settle.saturating_sub(age(*at))));
                }
                Pass { users, stage: Stage::Lists }
            }
        };
        (self.step_started, self.saved_at) = (clock.now(), None);
        loop {
            self.end_step(&pass).await?;
            pass.stage = match pass.stage.clone() {
                Stage::Lists => self.erase_lists(&mut pass).await?,
                Stage::Objects(cursor) => self.erase_objects(&mut pass, &cursor).await?,
                Stage::Notifications(after) => match erase_notifications(storage, &mut pass, after).await? {
                    Some(next) => Stage::Notifications(next),
                    None => break,
                },
            };
        }
        for (user, items) in pass.users {
            storage.finish_deletion(user, items).await?;
            tracing::info!(%user, items, "account erased");
        }
        storage.save_erasure_progress(PASS, None).await?;
        Ok(Duration::ZERO)
    }

    /// Saves the progress, unless it was saved recently, and pauses.
    async fn end_step(&mut self, pass: &Pass) -> Result<(), FeedError> {
        let deps = self.service.deps();
        let now = deps.clock.now();
        if self.saved_at.is_none_or(|at| now.since(at) >= SAVE_INTERVAL) {
            self.saved_at = Some(now);
            let state = serde_json::to_string(pass).map_err(|e| FeedError::Internal(e.to_string()))?;
            deps.storage.save_erasure_progress(PASS, Some(state)).await?;
        }
        tokio::time::sleep(now.since(self.step_started).min(PAUSE_MAX)).await;
        self.step_started = deps.clock.now();
        Ok(())
    }

    async fn erase_lists(&mut self, pass: &mut Pass) -> Result<Stage, FeedError> {
        let service = self.service.clone();
        let lists = Lists(service.deps());
        for user in pass.users.keys().copied().collect::<Vec<_>>() {
            if let Some(deletion) = service.deps().storage.deletion(user).await? {
                service.remove_account(&deletion, lists.deadline()).await?;
            }
            service.write_pictures(user, vec![crate::pictures::owner(user).release()]).await?;
            for list in TRAVERSED_LISTS {
                while let count @ 1.. = lists.erase_page(user, list).await? {
                    *pass.users.entry(user).or_default() += count as u64;
                    self.end_step(pass).await?;
                }
            }
            let count = lists.erase_user(user).await?;
            *pass.users.entry(user).or_default() += count;
        }
        Ok(Stage::Objects(String::new()))
    }

    /// Examines one page of the graph's objects.
    async fn erase_objects(&mut self, pass: &mut Pass, cursor: &str) -> Result<Stage, FeedError> {
        let lists = Lists(self.service.deps());
        let page = objects::read_page(&lists.0.graph, cursor, lists.deadline()).await?;
        for (id, author) in page.authored {
            if let Some(items) = pass.users.get_mut(&author) {
                lists.erase_content(id).await?;
                *items += 1;
            }
        }
        Ok(page.next.map_or(Stage::Notifications(NotificationKey::START), Stage::Objects))
    }
}

/// Examines one page of notifications. Returns where to continue, or `None` at the end.
async fn erase_notifications(
    storage: &Storage,
    pass: &mut Pass,
    after: NotificationKey,
) -> Result<Option<NotificationKey>, FeedError> {
    let page = storage.scan_notifications(after, NOTIFICATIONS_PER_READ).await?;
    let mut keys = Vec::new();
    for (key, notification) in &page {
        if let Some(items) = notification.and_then(|notification| pass.users.get_mut(&notification.from)) {
            *items += 1;
            keys.push(*key);
        }
    }
    iter(keys).map(Ok).try_for_each_concurrent(CONCURRENCY, |key| storage.delete_notification(key)).await?;
    Ok(page.last().map(|(key, _)| *key))
}

/// The API's form of deletions, with the progress of those that are running.
pub(crate) async fn with_progress(
    storage: &Storage,
    stored: &[StoredDeletion],
) -> Result<Vec<Deletion>, FeedError> {
    let pass = storage.erasure_progress::<Pass>(PASS).await?;
    let report = |deletion: &StoredDeletion| {
        let running = pass.as_ref().and_then(|pass| pass.users.get(&deletion.user));
        let (state, items) = match (deletion.finished_at, running) {
            (Some(_), _) => (DeletionState::Done, deletion.items),
            (None, Some(items)) => (DeletionState::Running, *items),
            (None, None) => (DeletionState::Queued, 0),
        };
        let (requested_at, finished_at) =
            (unix_seconds(deletion.requested_at), deletion.finished_at.map(unix_seconds));
        Deletion { user_id: deletion.user, state, items, requested_at, finished_at }
    };
    Ok(stored.iter().map(report).collect())
}
