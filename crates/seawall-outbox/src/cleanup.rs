//! Enforces the limits on age and backlog for every destination, known to this process or not, and sets the gauges.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Wall;

use crate::options::DELAY_MAX;
use crate::state::{Expiries, Queue, Shared};
use crate::{Counts, Table};

const LOG_TARGET: &str = "seawall_store::outbox::cleanup";

#[derive(Default)]
struct Totals {
    destinations: HashSet<String>,
    pending: u64,
    failed: u64,
    pending_since: Option<Wall>,
    /// The destinations that were over the backlog limit.
    overflowing: HashSet<String>,
}

pub(crate) async fn run<T: Table>(shared: Arc<Shared<T>>) {
    let mut overflowing = HashSet::new();
    while shared.tasks.sleep(shared.options.cleanup_interval).await {
        let mut totals = Totals::default();
        for queue in shared.queues() {
            if queue.may_have_rows.swap(false, Ordering::Relaxed)
                && let Err(error) = clean(&shared, &queue, &mut totals).await
            {
                // The store reports its own failures.
                tracing::debug!(target: LOG_TARGET, %error, "cannot clean up messages");
                queue.may_have_rows.store(true, Ordering::Relaxed);
            }
        }
        for destination in totals.overflowing.difference(&overflowing) {
            let limit = shared.options.backlog_max;
            tracing::error!(target: LOG_TARGET, destination, limit, "too many undelivered messages; dropping the oldest");
        }
        overflowing = totals.overflowing;
        shared.throttles.retain(|destination| totals.destinations.contains(destination));
        let age_ms = totals.pending_since.map_or(0, |since| shared.clock.wall().0 - since.0);
        shared.metrics.pending_age.set(age_ms.max(0) / 1000);
        shared.metrics.pending_now.set(totals.pending.cast_signed());
        shared.metrics.failed_now.set(totals.failed.cast_signed());
    }
}

/// Writes only if a limit is exceeded.
async fn clean<T: Table>(shared: &Shared<T>, queue: &Queue<T>, totals: &mut Totals) -> Result<(), T::Error> {
    let Shared { options, metrics, .. } = shared;
    let table = &queue.table;
    let now = shared.clock.wall();
    let uptime = shared.clock.now();
    let ago = |time: Duration| Wall(now.0.saturating_sub(time.as_millis().try_into().unwrap_or(i64::MAX)));
    // Only a clock that was ahead adds a message, or schedules a retry, later than this.
    let wait_max = options.timeout.saturating_add(2 * DELAY_MAX);
    let horizon = Wall(now.0.saturating_add(wait_max.as_millis().try_into().unwrap_or(i64::MAX)));

    let backlogs: HashMap<String, Counts> = table.counts().await?.into_iter().collect();
    queue.expiries().retain(|destination, _| backlogs.contains_key(destination));

    for (destination, counts) in backlogs {
        queue.may_have_rows.store(true, Ordering::Relaxed);
        totals.pending += counts.pending;
        totals.failed += counts.failed;
        totals.pending_since = totals.pending_since.into_iter().chain(counts.pending_since).min();
        totals.destinations.insert(destination.clone());
        if counts.pending + counts.failed > options.backlog_max.into() {
            metrics.dropped.inc_by(table.keep_newest(&destination, options.backlog_max).await?);
            totals.overflowing.insert(destination.clone());
        }

        let (fail_before, delete_before) = {
            let mut expiries = queue.expiries();
            let Expiries { pending, failed } = expiries.entry(destination.clone()).or_default();
            (
                pending.confirm(counts.pending_since, ago(options.age_max), uptime),
                failed.confirm(counts.failed_since, ago(options.failed_kept), uptime),
            )
        };
        if let Some(cutoff) = fail_before {
            metrics.failed.inc_by(table.expire(&destination, cutoff).await?);
        }
        if counts.last_due.is_some_and(|due| due > horizon) {
            table.bring_forward(&destination, horizon).await?;
            queue.rescheduled.notify_one();
        }
        if let Some(cutoff) = delete_before {
            table.delete_failed(&destination, cutoff).await?;
        }
    }
    Ok(())
}
