//! Drill: Redis is flushed and then killed under load. The database must not be overloaded.
//!
//! A circuit breaker around Redis is not enough: while it is open, every cache miss goes to the database,
//! which is the overload to avoid. So the database has its own bulkhead, and a request that gets no permit is
//! served a stale entry from the in-process cache.
//!
//! The store is slowed to resemble a remote database, four concurrent reads of 20 ms, and the cache TTLs are
//! shortened (see `fleet::cached`). Normally one request in 12 reaches the store. Without Redis half of them
//! would, which is 1.5 times its capacity.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::time::sleep;

use super::common::{join_load, start_load};
use super::fleet::{CachedLinks, STORE_PERMITS};
use super::traffic::Traffic;
use super::{
    Control, DrillError, Event, Mechanism, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target,
    Value,
};
use crate::load::{self, Second};

const FLUSHED: &str = "redirect p99 at most 2x calm, after the flush";
const LOST: &str = "redirect p99 at most 2x calm, after the loss";
const READS_FLUSHED: &str = "reads of the store at a time, after the flush";
const READS_LOST: &str = "reads of the store at a time, after the loss";
const FAILED: &str = "redirects not answered";
const P99_BASELINE: &str = "redirect p99, calm";
const P99_LOST: &str = "redirect p99, without Redis";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-redis-loss",
    title: "Redis is flushed, then killed, under redirect load",
    promise: "redirect p99 returns to within 2x of normal in 30 s (RTO); 99.9 % succeed; store reads stay bounded",
    targets: &[
        Target::at_most(FLUSHED, 10.0, "s", "the caches refill; latency is sampled once per second"),
        Target::at_most(LOST, 10.0, "s", "the breaker opens; latency is sampled once per second"),
        Target::at_most(
            READS_FLUSHED,
            STORE_PERMITS as f64,
            "reads",
            "the bulkhead's limit, links.store_in_flight_max",
        ),
        Target::at_most(
            READS_LOST,
            STORE_PERMITS as f64,
            "reads",
            "the bulkhead's limit, links.store_in_flight_max",
        ),
        Target::at_most(FAILED, 0.1, "%", "99.9 % availability"),
        Target::informational(P99_BASELINE, "ms", "for comparison"),
        Target::informational(P99_LOST, "ms", "for comparison"),
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Bulkhead),
        breaks: &[LOST, READS_LOST],
    }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// Number of links, requested uniformly.
const LINKS: usize = 100;
const PER_SECOND: f64 = 600.0;
/// Consecutive seconds with a good p99 that count as recovered.
const WINDOW: usize = 3;
/// A good p99 is at most this multiple of the baseline.
const SLOWDOWN_MAX: f64 = 2.0;

/// Durations of the phases, in seconds.
struct Phases {
    /// Time for the caches to fill; not evaluated.
    warm_up: u64,
    baseline: u64,
    flushed: u64,
    /// After the loss.
    lost: u64,
}

impl Phases {
    fn new(quick: bool) -> Phases {
        if quick {
            Phases { warm_up: 2, baseline: 4, flushed: 5, lost: 7 }
        } else {
            Phases { warm_up: 5, baseline: 15, flushed: 20, lost: 40 }
        }
    }
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let phases = Phases::new(ctx.options.quick);
    let mut fleet = CachedLinks::start(&ctx).await?;
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), [1, 0, 0]));
    traffic.prime(fleet.address(), LINKS, ctx.seed).await?;

    let (stopper, mut load) = start_load(&ctx, fleet.address(), traffic, PER_SECOND)?;
    let seconds = Duration::from_secs;
    sleep(seconds(phases.warm_up + phases.baseline)).await;
    let flushed = ctx.clock.now();
    fleet.flush_redis().await?;
    let reads_flushed = concurrent_reads(&ctx, &fleet, seconds(phases.flushed)).await;
    let lost = ctx.clock.now();
    fleet.kill_redis()?;
    // Skip the first second, in which the breaker detects the loss.
    sleep(seconds(1)).await;
    let reads_lost = concurrent_reads(&ctx, &fleet, seconds(phases.lost - 1)).await;
    stopper.stop();
    let load = join_load(&mut load).await?;
    Ok(evaluate(ctx.seed, &phases, (flushed, lost), (reads_flushed, reads_lost), load))
}

/// Waits for `duration` and returns the average number of concurrent store reads in that time.
async fn concurrent_reads(ctx: &RunContext, fleet: &CachedLinks, duration: Duration) -> Value {
    let (started, before) = (ctx.clock.now(), fleet.store_read_seconds().await);
    sleep(duration).await;
    let (ended, after) = (ctx.clock.now(), fleet.store_read_seconds().await);
    // Little's law: seconds spent reading per second is the average concurrency.
    match (before, after) {
        (Some(before), Some(after)) => Value::Measured((after - before) / ended.since(started).as_secs_f64()),
        _ => Value::NotMeasured("cannot read the metrics of links".to_owned()),
    }
}

fn evaluate(
    seed: u64,
    phases: &Phases,
    (flushed, lost): (Mono, Mono),
    (reads_flushed, reads_lost): (Value, Value),
    load: load::Report,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let second = |at: Mono| at.since(load.started).as_secs_f64();
    let (flush, loss) = (second(flushed), second(lost));
    let baseline = median_p99(&load.seconds, phases.warm_up as f64, flush);
    repeat.record(FLUSHED, p99_recovery(&load.seconds, flush, loss, baseline));
    repeat.record(LOST, p99_recovery(&load.seconds, loss, f64::INFINITY, baseline));
    repeat.record(READS_FLUSHED, reads_flushed);
    repeat.record(READS_LOST, reads_lost);
    repeat.record(
        FAILED,
        Value::Measured((load.planned - load.ok) as f64 / load.planned.max(1) as f64 * 100.0),
    );
    repeat.record(P99_BASELINE, Value::Measured(baseline));
    repeat.record(P99_LOST, Value::Measured(median_p99(&load.seconds, loss + 1.0, f64::INFINITY)));
    repeat.events.push(Event { at_s: flush, description: "Redis flushed".to_owned() });
    repeat.events.push(Event { at_s: loss, description: "kill -9 of Redis".to_owned() });
    repeat.load = Some(load);
    repeat
}

/// The whole seconds of the load between two times.
fn between(seconds: &[Second], from: f64, to: f64) -> impl Iterator<Item = &Second> {
    seconds.iter().filter(move |s| s.at_s as f64 >= from && (s.at_s + 1) as f64 <= to)
}

/// The median of the per-second p99s, which ignores seconds disturbed by other work on the machine.
fn median_p99(seconds: &[Second], from: f64, to: f64) -> f64 {
    let mut p99: Vec<f64> = between(seconds, from, to).map(|s| s.p99_ms).collect();
    p99.sort_by(f64::total_cmp);
    p99.get(p99.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Time from `fault` until p99 is good for a whole window and, in the median, from there until `end`.
fn p99_recovery(seconds: &[Second], fault: f64, end: f64, baseline: f64) -> Value {
    let after: Vec<&Second> = between(seconds, fault, end).collect();
    if baseline.is_nan() || after.len() < WINDOW {
        return Value::NotMeasured("the load was too short".to_owned());
    }
    let is_good = |window: &[&Second]| {
        let sustained = median_p99(seconds, window[0].at_s as f64, end);
        window.iter().map(|s| s.p99_ms).chain([sustained]).all(|p99| p99 <= SLOWDOWN_MAX * baseline)
    };
    match after.windows(WINDOW).find(|window| is_good(window)) {
        Some(window) => Value::Measured(window[0].at_s as f64 - fault),
        None => Value::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(p99: &[f64]) -> Vec<Second> {
        let second = |(at, p99): (usize, &f64)| Second {
            at_s: at as u64,
            ok: 1,
            errors: 0,
            unsent: 0,
            p50_ms: 1.0,
            p99_ms: *p99,
        };
        p99.iter().enumerate().map(second).collect()
    }

    #[test]
    fn recovery_needs_a_window_of_good_seconds() {
        let seconds = load(&[20.0, 21.0, 90.0, 20.0, 200.0, 39.0, 200.0, 40.0, 30.0, 20.0, 300.0]);
        let baseline = median_p99(&seconds, 0.0, 4.0);
        assert_eq!(baseline, 21.0);
        // The fault is at 3.5 s, and three good seconds start at 7 s.
        assert_eq!(p99_recovery(&seconds, 3.5, 11.0, baseline), Value::Measured(3.5));
        assert_eq!(p99_recovery(&seconds, 3.5, 9.0, baseline), Value::Never);
        assert!(matches!(p99_recovery(&seconds, 9.5, 11.0, baseline), Value::NotMeasured(_)));
        assert!(matches!(p99_recovery(&seconds, 3.5, 11.0, f64::NAN), Value::NotMeasured(_)));
    }

    #[test]
    fn good_window_before_a_relapse_does_not_count() {
        let seconds = load(&[20.0, 20.0, 20.0, 90.0, 200.0, 400.0, 800.0]);
        assert_eq!(p99_recovery(&seconds, 0.0, 7.0, 20.0), Value::Never);
    }

    #[test]
    fn phases_cover_recovery_target_and_window() {
        let phases = Phases::new(false);
        assert!(phases.lost >= 30 + WINDOW as u64);
        let quick = Phases::new(true);
        assert!(quick.flushed > WINDOW as u64 + 1 && quick.lost > WINDOW as u64 + 1);
    }
}
