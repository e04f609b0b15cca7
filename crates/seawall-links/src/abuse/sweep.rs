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
use super::{Abuse, Creators, hold, is_held, recheck};
use crate::caller::Caller;
use crate::link::{FollowUp, StoredLink};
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
        let can_be_released = is_held(&link) && follow_up.needs_recheck;
        let is_open = (link.review.is_none() || can_be_released) && link.deleted_at.is_none();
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

/// Holds or releases the link if there is a reason. Returns it with what is left to check.
async fn check(service: &Service, link: StoredLink) -> Result<(StoredLink, Option<FollowUp>), LinkError> {
    let mut checked = link.clone();
    if let Some(left) = &mut checked.follow_up {
        left.watched.take_if(|_| service.clock.wall().0.abs_diff(link.created_at.0) > SURGE_PERIOD_MS);
    }
    look_up(&service.abuse, &mut checked).await;
    look_for_surge(service, &mut checked).await;

    let left = checked.follow_up.and_then(FollowUp::if_needed);
    if checked.review == link.review {
        return Ok((link, left));
    }

    let change = |current: &mut StoredLink| {
        // New targets have a follow-up of their own, and an administrator's review leaves none.
        let is_unchanged = current.targets().eq(link.targets()) && current.review == link.review;
        if is_unchanged && current.follow_up.is_some() {
            current.review.clone_from(&checked.review);
            current.follow_up = left;
        }
        Ok(())
    };
    match service.modify(&link.id, &Caller::default(), deadline(service), &change).await {
        Ok(after) => service.abuse.record(&after, Some(&link), &Caller::default()),
        Err(LinkError::Deleted | LinkError::NotFound) => {}
        Err(error) => return Err(error),
    }
    Ok((link, left))
}

async fn look_up(abuse: &Abuse, link: &mut StoredLink) {
    let Some(left) = link.follow_up else { return };
    if !left.needs_lookup {
        // A working link that is watched comes due for its clicks.
        if !left.needs_recheck || (left.watched.is_some() && !is_held(link)) {
            return;
        }
        let allowance = abuse.rechecks.as_ref().filter(|_| abuse.reputation.is_some());
        if !allowance.is_some_and(|allowance| allowance.take(link, abuse.clock.now())) {
            link.follow_up = Some(FollowUp { due_at: recheck::next_turn(link, abuse.clock.wall()), ..left });
            return;
        }
    }

    // A process without a reputation service leaves the lookup to one that has it.
    let Some(reputation) = &abuse.reputation else { return };
    let finding = reputation.check_for_sweep(link).await;
    if finding == Finding::Unknown {
        abuse.failed_rechecks.inc();
    }
    abuse.apply(link, finding);
}

async fn look_for_surge(service: &Service, link: &mut StoredLink) {
    let Some(signals) = link.follow_up.and_then(|left| left.watched) else { return };
    let clicks = service.analytics.totals(std::slice::from_ref(&link.id), &Caller::default()).await;
    let signals = signals.with(Signal::ClickSurge, clicks.into_iter().flatten().any(|n| n >= SURGE_CLICKS));

    let config = &service.abuse.config;
    if config.score_creators != Creators::None && signals.score() >= config.hold_score {
        hold(link, signals.explain());
    }
}

fn deadline(service: &Service) -> Deadline {
    Deadline::after(service.clock.now(), WRITE_TIMEOUT)
}
