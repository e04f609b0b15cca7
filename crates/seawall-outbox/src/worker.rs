//! Leases one shard's due messages, and starts an attempt for each, or for each batch.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::placement::hash::hk;
use seawall_policy::rng::Rng;
use seawall_policy::{Mono, Outcome};
use tokio::time::{sleep, timeout};

use crate::state::{Queue, Shared};
use crate::throttle::Permit;
use crate::{Failure, Leased, Message, Table};

const LOG_TARGET: &str = "seawall_store::outbox::worker";

/// What a lease lasts beyond the attempt's timeout: 5 s each for two writes and for clocks that differ.
const LEASE_MARGIN: Duration = Duration::from_secs(15);
/// The pause after a scan that started nothing, so that other commits cause 200 reads a second at most.
const SCAN_PAUSE: Duration = Duration::from_millis(5);
const STORE_ERROR_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for a pending message, in case the wall clock jumps.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The pause after a batch, in which the next one collects.
const BATCH_PAUSE: Duration = Duration::from_secs(1);
/// The same after a full batch. Cloudflare's API allows 1,200 requests in 5 minutes.
const FULL_BATCH_PAUSE: Duration = Duration::from_millis(250);

/// When the next batch may start, for each destination that takes batches.
type NextBatches = HashMap<String, Mono>;

/// What a scan found.
#[derive(Default)]
struct Scan {
    has_started: bool,
    /// A due message has no permit.
    is_throttled: bool,
    /// When to scan again, even without a commit.
    wait: Option<Duration>,
}

pub(crate) async fn run<T: Table>(shared: Arc<Shared<T>>, queue: Arc<Queue<T>>) {
    tokio::select! {
        biased;
        _ = shared.tasks.stopping() => {}
        () = queue.table.outdated() => {}
        () = work(&shared, &queue) => {}
    }
}

async fn work<T: Table>(shared: &Arc<Shared<T>>, queue: &Arc<Queue<T>>) {
    let mut commits = queue.table.commits();
    let mut released = shared.throttles.released.subscribe();
    let mut next_batches = NextBatches::new();
    loop {
        commits.mark_unchanged();
        released.mark_unchanged();
        match scan(shared, queue, &mut next_batches).await {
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
                tracing::debug!(target: LOG_TARGET, %error, "cannot look for due messages");
                sleep(STORE_ERROR_PAUSE).await;
            }
        }
    }
}

async fn scan<T: Table>(
    shared: &Arc<Shared<T>>,
    queue: &Arc<Queue<T>>,
    next_batches: &mut NextBatches,
) -> Result<Scan, T::Error> {
    let mut scan = Scan::default();
    for (destination, due_in) in queue.table.next_due().await? {
        queue.may_have_rows.store(true, Ordering::Relaxed);
        let Some(mut wait) = due_in.filter(|_| shared.sender.knows(&destination)) else { continue };
        if let Some(next) = next_batches.get(&destination) {
            wait = wait.max(next.since(shared.clock.now()));
        }
        if wait.is_zero() {
            match shared.throttles.acquire(&destination) {
                Ok(permits) => {
                    scan.has_started |= start(shared, queue, &destination, permits, next_batches).await?;
                }
                Err(pause) => (wait, scan.is_throttled) = (pause, true),
            }
        }
        scan.wait = Some(wait.min(scan.wait.unwrap_or(WAIT_MAX)));
    }
    Ok(scan)
}

/// Starts an attempt for each permit, or one for a batch. False if another process took the messages first.
async fn start<T: Table>(
    shared: &Arc<Shared<T>>,
    queue: &Arc<Queue<T>>,
    destination: &str,
    mut permits: Vec<Permit>,
    next_batches: &mut NextBatches,
) -> Result<bool, T::Error> {
    let batch_max = shared.sender.batch_max(destination).max(1);
    if batch_max > 1 {
        permits.truncate(1);
    }

    let lease = shared.options.timeout.saturating_add(LEASE_MARGIN);
    let leased = queue.table.lease(destination, permits.len() * batch_max, lease).await?;
    for (batch, permit) in leased.chunks(batch_max).zip(permits) {
        let attempt = attempt(shared.clone(), queue.clone(), batch.to_vec(), permit);
        shared.tasks.connection("outbox-attempt", attempt);
    }

    if batch_max > 1 {
        let pause = if leased.len() == batch_max { FULL_BATCH_PAUSE } else { BATCH_PAUSE };
        next_batches.insert(destination.to_owned(), shared.clock.now() + pause);
    }
    Ok(!leased.is_empty())
}

async fn attempt<T: Table>(
    shared: Arc<Shared<T>>,
    queue: Arc<Queue<T>>,
    batch: Vec<Leased>,
    mut permit: Permit,
) {
    let messages: Vec<Message> = batch.iter().map(|leased| leased.message.clone()).collect();
    let sending = match &messages[..] {
        [] => return,
        [message] => shared.sender.send(message),
        [first, ..] => shared.sender.send_batch(&first.destination, &messages),
    };
    let time_max = shared.options.timeout;
    let result = timeout(time_max, sending)
        .await
        .unwrap_or_else(|_| Err(Failure::new(Outcome::Timeout, &format!("no response within {time_max:?}"))));

    permit.report(result.as_ref().err());
    join_all(batch.iter().map(|leased| record(&shared, &queue, leased, &result))).await;
}

/// Each message gets its own jitter, so a batch that one message spoils comes apart in its retries.
async fn record<T: Table>(
    shared: &Shared<T>,
    queue: &Queue<T>,
    leased: &Leased,
    result: &Result<(), Failure>,
) {
    let Shared { options, metrics, .. } = shared;
    let message = &leased.message;
    let recorded = match result {
        Ok(()) => {
            metrics.delivered.inc();
            queue.table.delete(leased).await
        }
        Err(failure) => {
            metrics.errors.inc();
            let is_last = failure.is_permanent || message.attempts >= options.attempts_max;
            metrics.failed.inc_by(is_last.into());
            let mut rng = Rng::new(hk(message.id.as_bytes()).cast_unsigned() ^ u64::from(message.attempts));
            let delay = options.delay(message.attempts, &mut rng).max(failure.retry_after);
            let recorded = queue.table.reschedule(leased, (!is_last).then_some(delay), &failure.reason).await;
            queue.rescheduled.notify_one();
            recorded
        }
    };
    if let Err(error) = recorded {
        tracing::debug!(target: LOG_TARGET, %error, id = message.id, "cannot record an attempt; it is repeated when its lease ends");
    }
}
