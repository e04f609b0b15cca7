//! Runs one round of the graph benchmark: a fixed number of closed-loop clients for a fixed duration.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};

use super::dataset::{Dataset, Mix, Scale};
use super::microbench::{Microbench, random_edge_op};
use super::op::{Key, Op};
use super::readers::Readers;
use super::side::{Client, Side};
use super::staleness::StalenessTracker;
use crate::LabError;
use crate::bench::outcome::{Outcome, UsageSnapshot};

/// How long the checker sleeps when no check is due.
const CHECK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The latencies and retries of a round's clients.
#[derive(Default)]
pub(super) struct Tally {
    latencies: Vec<u32>,
    retries: u64,
}

impl Tally {
    pub(super) fn record(&mut self, sent_at: u64, now: u64) {
        self.latencies.push(u32::try_from(now - sent_at).unwrap_or(u32::MAX));
    }
}

/// A round's clock, duration and seed. With the same seed, every side's clients generate the same operations.
pub(super) struct RoundContext<'a> {
    pub clock: &'a SystemClock,
    pub duration: Duration,
    pub seed: u64,
}

impl RoundContext<'_> {
    pub(super) fn deadline(&self) -> u64 {
        self.clock.now().0 + self.duration.as_nanos() as u64
    }

    pub(super) fn rng(&self, client: usize) -> Rng {
        Rng::new(self.seed.wrapping_mul(1_000_003).wrapping_add(client as u64))
    }
}

pub(super) async fn run_microbench(
    side: &mut Side,
    microbench: Microbench,
    scale: Scale,
    dataset: &Dataset,
    context: &RoundContext<'_>,
) -> Result<Outcome, LabError> {
    if microbench != Microbench::Add {
        let mut readers = Readers::connect(side, context).map_err(LabError::io("connect the readers"))?;
        let before = SideSnapshot::take(side, context).await?;
        let tally = readers.run(side, microbench, scale, context)?;
        return before.outcome(side, context, tally).await;
    }
    let tally = RefCell::new(Tally::default());
    let repeats = side.repeats();
    let before = SideSnapshot::take(side, context).await?;
    let deadline = context.deadline();
    let clients = side.clients.iter_mut().enumerate().map(|(i, client)| {
        let (tally, mut rng) = (&tally, context.rng(i));
        async move {
            loop {
                let sent_at = context.clock.now().0;
                if sent_at >= deadline && !tally.borrow().latencies.is_empty() {
                    return Ok::<_, LabError>(());
                }
                for _ in 0..repeats {
                    client.add_edge(&random_edge_op(scale, &dataset.ids, &mut rng)).await?;
                }
                tally.borrow_mut().record(sent_at, context.clock.now().0);
            }
        }
    });
    try_join_all(clients).await?;
    before.outcome(side, context, tally.into_inner()).await
}

/// Runs one round of a mix. Writes are recorded in `tracker`, and a separate client reads some back a second
/// later.
pub(super) async fn run_mix(
    side: &mut Side,
    mix: Mix,
    dataset: &Dataset,
    tracker: &mut StalenessTracker,
    context: &RoundContext<'_>,
) -> Result<Outcome, LabError> {
    let tally = RefCell::new(Tally::default());
    let before = SideSnapshot::take(side, context).await?;
    let deadline = context.deadline();
    let shared_tracker = RefCell::new(&mut *tracker);
    let clients = side.clients.iter_mut().enumerate().map(|(i, client)| {
        let (tally, shared_tracker, mut rng) = (&tally, &shared_tracker, context.rng(i));
        async move {
            loop {
                let sent_at = context.clock.now().0;
                if sent_at >= deadline && !tally.borrow().latencies.is_empty() {
                    return Ok::<_, LabError>(());
                }
                let mut op = dataset.next(mix, &mut rng);
                let written = assign_stamps(&mut op, &mut shared_tracker.borrow_mut(), sent_at);
                let retries = client.call(&op).await?;
                let now = context.clock.now().0;
                let mut tally = tally.borrow_mut();
                tally.record(sent_at, now);
                tally.retries += retries;
                let mut shared_tracker = shared_tracker.borrow_mut();
                written.iter().for_each(|(key, stamp)| shared_tracker.acknowledge(*key, *stamp, now));
            }
        }
    });
    let checks = run_checks(&mut side.checker, &shared_tracker, context.clock, Some(deadline));
    futures_util::future::try_join(try_join_all(clients), checks).await?;
    before.outcome(side, context, tally.into_inner()).await
}

/// Runs the remaining staleness checks as they become due.
pub(super) async fn finish_checks(
    side: &mut Side,
    tracker: &mut StalenessTracker,
    clock: &SystemClock,
) -> Result<(), LabError> {
    run_checks(&mut side.checker, &RefCell::new(tracker), clock, None).await
}

/// Runs due checks until the time `until` or, if that is `None`, until no check is left.
async fn run_checks(
    client: &mut Client,
    tracker: &RefCell<&mut StalenessTracker>,
    clock: &SystemClock,
    until: Option<u64>,
) -> Result<(), LabError> {
    loop {
        let now = clock.now().0;
        if until.is_some_and(|until| now >= until) {
            return Ok(());
        }
        let due = tracker.borrow_mut().pop_due(now);
        if let Some(check) = due {
            let observed = client.read_stamp(check.key).await?;
            tracker.borrow_mut().record_read(check, observed);
        } else if tracker.borrow().next_due().is_none() && until.is_none() {
            return Ok(());
        } else {
            tokio::time::sleep(CHECK_POLL_INTERVAL).await;
        }
    }
}

/// Assigns a stamp to each write in `op` and returns the written keys with their stamps.
fn assign_stamps(op: &mut Op, tracker: &mut StalenessTracker, now: u64) -> Vec<(Key, u32)> {
    let stamp_write = |op: &mut Op, tracker: &mut StalenessTracker| {
        let (key, stamp, is_deletion) = op.as_write_mut()?;
        *stamp = tracker.begin(key, is_deletion, now);
        Some((key, *stamp))
    };
    match op {
        Op::WriteBatch(writes) => writes.iter_mut().filter_map(|op| stamp_write(op, tracker)).collect(),
        op => stamp_write(op, tracker).into_iter().collect(),
    }
}

/// A side's counters at the start or end of a round.
struct SideSnapshot {
    usage: UsageSnapshot,
    cache_stats: Option<(u64, u64)>,
}

impl SideSnapshot {
    async fn take(side: &mut Side, context: &RoundContext<'_>) -> Result<SideSnapshot, LabError> {
        let cache_stats = side.cache_stats().await?;
        Ok(SideSnapshot { usage: UsageSnapshot::now(context.clock, side.cpu_time()?)?, cache_stats })
    }

    async fn outcome(
        self,
        side: &mut Side,
        context: &RoundContext<'_>,
        tally: Tally,
    ) -> Result<Outcome, LabError> {
        let after = SideSnapshot::take(side, context).await?;
        let hits =
            after.cache_stats.zip(self.cache_stats).map(|((hits, misses), (hits_before, misses_before))| {
                (hits.saturating_sub(hits_before), misses.saturating_sub(misses_before))
            });
        let outcome = self.usage.outcome(&after.usage, side.name, tally.latencies)?;
        Ok(Outcome { cache_stats: hits, retries: tally.retries, ..outcome })
    }
}
