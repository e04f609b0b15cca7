//! Works through the links whose [`FollowUp`] is due: asks the reputation service, and looks for surges of clicks.
//!
//! Every process sweeps. It claims a link by moving its due time ahead, so one process does the work, and after a crash
//! or a failed check the link simply comes due again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::tasks::Tasks;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;

use super::reputation::Finding;
use super::score::Signal;
use super::{FollowUp, hold};
use crate::caller::Caller;
use crate::link::StoredLink;
use crate::service::{LinkError, Service};

const INTERVAL: Duration = Duration::from_secs(5);
/// Links checked at once.
const BATCH_LINKS: usize = 16;
/// Per shard and sweep: about 100 links a second.
const BATCHES_MAX: usize = 32;
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// A link is due again after a tenth of its age, within these bounds. The lower one outlasts a check.
const PAUSE_MS: (i64, i64) = (15_000, 600_000);
/// This many clicks by people in a link's first day are a surge.
const SURGE_CLICKS: u64 = 500;
const SURGE_PERIOD_MS: u64 = 24 * 3_600_000;

/// Sweeps until the system stops.
pub(crate) async fn run(service: Arc<Service>, tasks: Tasks) {
    while tasks.sleep(INTERVAL).await {
        tokio::select! {
            () = once(&service) => {}
            _ = tasks.stopping() => {}
        }
    }
}

/// Sweeps every shard once.
pub async fn once(service: &Service) {
    for shard in 0..service.storage.shards().len() {
        for _ in 0..BATCHES_MAX {
            match sweep_batch(service, shard).await {
                Ok(BATCH_LINKS) => continue,
                Ok(_) => {}
                // The store reports its own failures.
                Err(error) => tracing::debug!(shard, ?error, "cannot sweep links for abuse"),
            }
            break;
        }
    }
}

/// Returns the number of links that were due.
async fn sweep_batch(service: &Service, shard: u32) -> Result<usize, LinkError> {
    let (storage, now) = (&service.storage, service.clock.wall());
    let due = storage.due_follow_ups(shard, now, BATCH_LINKS).await?;
    let count = due.len();
    let postponed = due.into_iter().filter_map(|link| {
        let pause = ((now.0 - link.created_at.0) / 10).clamp(PAUSE_MS.0, PAUSE_MS.1);
        let follow_up = FollowUp { due_at: Wall(now.0 + pause), ..link.follow_up? };
        let is_open = link.review.is_none() && link.deleted_at.is_none();
        Some((link, is_open.then_some(follow_up)))
    });
    let claimed = storage.replace_follow_ups(shard, postponed.collect(), deadline(service)).await?;
    let mut finished = Vec::new();
    for result in join_all(claimed.into_iter().map(|link| check(service, link))).await {
        let (link, left) = result?;
        finished.extend((left != link.follow_up).then_some((link, left)));
    }
    storage.replace_follow_ups(shard, finished, deadline(service)).await?;
    Ok(count)
}

/// Holds the link if there is a reason. Returns it with what is left to check.
async fn check(service: &Service, link: StoredLink) -> Result<(StoredLink, Option<FollowUp>), LinkError> {
    let Some(mut left) = link.follow_up else { return Ok((link, None)) };
    let (abuse, mut reason) = (&service.abuse, None);
    // A process without a reputation service leaves the lookup to one that has it.
    if let Some(reputation) = abuse.reputation.as_ref().filter(|_| left.needs_lookup) {
        match reputation.check_for_sweep(&link).await {
            Finding::Clean => left.needs_lookup = false,
            Finding::Harmful(found) => reason = Some(found),
            Finding::Unknown => drop(abuse.failed_rechecks.inc()),
        }
    }
    left.watched.take_if(|_| service.clock.wall().0.abs_diff(link.created_at.0) > SURGE_PERIOD_MS);
    if let Some(signals) = left.watched {
        let clicks = service.analytics.totals(std::slice::from_ref(&link.id), &Caller::default()).await;
        let signals =
            signals.with(Signal::ClickSurge, clicks.into_iter().flatten().any(|n| n >= SURGE_CLICKS));
        let is_held = abuse.config.score_creators != super::Creators::None
            && signals.score() >= abuse.config.hold_score;
        reason = reason.or_else(|| is_held.then(|| signals.explain()));
    }
    let Some(reason) = reason else { return Ok((link, left.if_needed())) };
    let change = |current: &mut StoredLink| {
        // New targets have a follow-up of their own.
        if current.targets().eq(link.targets()) {
            hold(current, reason.clone());
        }
        Ok(())
    };
    match service.modify(&link.id, &Caller::default(), deadline(service), &change).await {
        Ok(after) => abuse.record(&after, Some(&link), &Caller::default()),
        Err(LinkError::Deleted | LinkError::NotFound) => {}
        Err(error) => return Err(error),
    }
    Ok((link, None))
}

fn deadline(service: &Service) -> Deadline {
    Deadline::after(service.clock.now(), WRITE_TIMEOUT)
}
