//! Leases one shard's due messages, and starts an attempt for each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Outcome;
use seawall_policy::rng::Rng;
use tokio::time::{sleep, timeout};

use super::table::Leased;
use super::throttle::Permit;
use super::{Failure, OutboxError, Queue, Shared};

/// What a lease lasts beyond the attempt's timeout: 5 s each for two writes and for clocks that differ.
const LEASE_MARGIN: Duration = Duration::from_secs(15);
/// The pause after a scan that started nothing, so that other commits cause 200 reads a second at most.
const SCAN_PAUSE: Duration = Duration::from_millis(5);
const STORE_ERROR_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for a pending message, in case the wall clock jumps.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// What a scan found.
#[derive(Default)]
struct Scan {
    has_started: bool,
    /// A due message has no permit.
    is_throttled: bool,
    /// When to scan again, even without a commit.
    wait: Option<Duration>,
}

pub(super) async fn run(shared: Arc<Shared>, queue: Arc<Queue>) {
    tokio::select! {
        biased;
        _ = shared.tasks.stopping() => {}
        _ = queue.table.shard.running.core.outdated.wait() => {}
        () = work(&shared, &queue) => {}
    }
}

async fn work(shared: &Arc<Shared>, queue: &Arc<Queue>) {
    let (mut commits, mut released) = (queue.table.shard.changed(), shared.throttles.released.subscribe());
    loop {
        commits.mark_unchanged();
        released.mark_unchanged();
        match scan(shared, queue).await {
            Ok(Scan { has_started: true, .. }) => {}
            Ok(Scan { is_throttled, wait, .. }) => {
                let woken = async {
                    tokio::select! {
                        _ = commits.changed() => {}
                        _ = released.changed(), if is_throttled => {}
                        () = queue.rescheduled.notified() => {}
                        () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                    }
                };
                tokio::join!(woken, sleep(SCAN_PAUSE));
            }
            Err(error) => {
                // The store reports its own failures.
                tracing::debug!(%error, "cannot look for due messages");
                sleep(STORE_ERROR_PAUSE).await;
            }
        }
    }
}

async fn scan(shared: &Arc<Shared>, queue: &Arc<Queue>) -> Result<Scan, OutboxError> {
    let mut scan = Scan::default();
    for (destination, due_in) in queue.table.next_due().await? {
        queue.may_have_rows.store(true, Ordering::Relaxed);
        let Some(mut wait) = due_in.filter(|_| shared.sender.knows(&destination)) else { continue };
        if wait.is_zero() {
            match shared.throttles.acquire(&destination) {
                Ok(permits) => {
                    let lease = shared.options.timeout.saturating_add(LEASE_MARGIN);
                    let leased = queue.table.lease(&destination, permits.len(), lease).await?;
                    for (leased, permit) in leased.into_iter().zip(permits) {
                        let attempt = attempt(shared.clone(), queue.clone(), leased, permit);
                        shared.tasks.connection("outbox-attempt", attempt);
                        scan.has_started = true;
                    }
                }
                Err(pause) => (wait, scan.is_throttled) = (pause, true),
            }
        }
        scan.wait = Some(wait.min(scan.wait.unwrap_or(WAIT_MAX)));
    }
    Ok(scan)
}

async fn attempt(shared: Arc<Shared>, queue: Arc<Queue>, leased: Leased, mut permit: Permit) {
    let (Shared { options, metrics, .. }, message) = (&*shared, &leased.message);
    let result = timeout(options.timeout, shared.sender.send(message)).await.unwrap_or_else(|_| {
        Err(Failure::new(Outcome::Timeout, &format!("no response within {:?}", options.timeout)))
    });
    permit.report(result.as_ref().err());
    let recorded = match result {
        Ok(()) => {
            metrics.delivered.inc();
            queue.table.delete(&leased).await
        }
        Err(failure) => {
            metrics.errors.inc();
            let is_last = failure.is_permanent || message.attempts >= options.attempts_max;
            metrics.failed.inc_by(is_last.into());
            let mut rng =
                Rng::new(crate::hk(message.id.as_bytes()).cast_unsigned() ^ u64::from(message.attempts));
            let delay = options.delay(message.attempts, &mut rng).max(failure.retry_after);
            let recorded = queue.table.reschedule(&leased, (!is_last).then_some(delay), &failure).await;
            queue.rescheduled.notify_one();
            recorded
        }
    };
    if let Err(error) = recorded {
        tracing::debug!(%error, id = message.id, "cannot record an attempt; it is repeated when its lease ends");
    }
}
