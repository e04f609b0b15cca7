//! Redis is emptied, and then lost, under load: does the database stand it?
//!
//! The links document (S2, Scenario 3) sees it coming, "100 % of requests hit the database", puts a breaker around Redis
//! and, while that is open, goes "straight to the database": the very overload it describes. What protects the database is
//! a bulkhead of its own. Whoever finds no place there is answered with what memory knew last.
//!
//! The store is made as slow as a database across a network, four reads of 20 ms at a time, and the times of the tiers are
//! shortened (see `fleet::cached`). Calm, one visit in 12 reaches it; without Redis half of all would, half as many again
//! as it can answer.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;

use super::fleet::{Cached, STORE_PLACES};
use super::links_process_kill::{finished, start_load};
use super::traffic::Traffic;
use super::{
    Control, DrillError, Event, Mechanism, NegativeControl, REPEATS, Repeat, Repeating, Scenario, Stage,
    Target, Value,
};
use crate::load::{self, Second};

const FLUSHED: &str = "redirect p99 at most 2x calm, after the flush";
const LOST: &str = "redirect p99 at most 2x calm, after the loss";
const READS_FLUSHED: &str = "reads of the store at a time, after the flush";
const READS_LOST: &str = "reads of the store at a time, after the loss";
const UNANSWERED: &str = "redirects not answered";
const P99_CALM: &str = "redirect p99, calm";
const P99_LOST: &str = "redirect p99, without Redis";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-redis-loss",
    title: "Redis is emptied, then killed, and the database must not drown",
    row: "S2 (links), Scenario 3: Redis Cache Failure",
    targets: &[
        Target {
            name: FLUSHED,
            unit: "s",
            at_most: Some(30.0),
            source: "within 30 s: S2 restarts what fails in so long",
        },
        Target { name: LOST, unit: "s", at_most: Some(30.0), source: "the same" },
        Target {
            name: READS_FLUSHED,
            unit: "reads",
            at_most: Some(STORE_PLACES as f64),
            source: "links.store_in_flight_max: the places of the bulkhead",
        },
        Target { name: READS_LOST, unit: "reads", at_most: Some(STORE_PLACES as f64), source: "the same" },
        Target { name: UNANSWERED, unit: "%", at_most: Some(0.1), source: "S2: availability 99.9 %" },
        Target { name: P99_CALM, unit: "ms", at_most: None, source: "to compare with" },
        Target { name: P99_LOST, unit: "ms", at_most: None, source: "to compare with" },
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Bulkhead),
        breaks: &[LOST, READS_LOST],
    }],
    repeats: REPEATS,
    repeat,
};

/// Links that are visited, all alike.
const LINKS: usize = 100;
/// Visits a second.
const PER_SECOND: f64 = 600.0;
/// Seconds in a row in which p99 must be good to count as good again.
const WINDOW: usize = 3;
/// How much slower than calm is good.
const SLOWER_MAX: f64 = 2.0;

/// How long things last, in whole seconds.
struct Phases {
    /// Until all tiers are filled; not judged.
    warm_up: u64,
    calm: u64,
    /// After the flush.
    flushed: u64,
    /// After the loss.
    lost: u64,
}

impl Phases {
    fn of(quick: bool) -> Phases {
        if quick {
            Phases { warm_up: 2, calm: 4, flushed: 5, lost: 7 }
        } else {
            Phases { warm_up: 5, calm: 15, flushed: 20, lost: 40 }
        }
    }
}

fn repeat(stage: Stage) -> Repeating {
    Box::pin(once(stage))
}

async fn once(stage: Stage) -> Result<Repeat, DrillError> {
    let phases = Phases::of(stage.options.quick);
    let mut cached = Cached::start(&stage).await?;
    let traffic = Arc::new(Traffic::new(stage.clock.clone(), [1, 0, 0]));
    traffic.prime(cached.address(), LINKS, stage.seed).await?;

    let (stopper, mut load) = start_load(&stage, cached.address(), traffic, PER_SECOND)?;
    let seconds = Duration::from_secs;
    tokio::time::sleep(seconds(phases.warm_up + phases.calm)).await;
    let flushed = stage.clock.now();
    cached.flush_redis().await?;
    let reads_flushed = reads(&stage, &cached, seconds(phases.flushed)).await;
    let lost = stage.clock.now();
    cached.kill_redis()?;
    // The first second, in which the loss is noticed, is the breaker's.
    tokio::time::sleep(seconds(1)).await;
    let reads_lost = reads(&stage, &cached, seconds(phases.lost - 1)).await;
    stopper.stop();
    let load = finished(&mut load).await?;
    Ok(measured(stage.seed, &phases, (flushed, lost), (reads_flushed, reads_lost), load))
}

/// Lets so much time pass, and says how many reads of the store were under way on average.
async fn reads(stage: &Stage, cached: &Cached, time: Duration) -> Value {
    let (began, before) = (stage.clock.now(), cached.seconds_read().await);
    tokio::time::sleep(time).await;
    let (ended, after) = (stage.clock.now(), cached.seconds_read().await);
    // So many seconds of reading in a second: so many at a time (Little's law).
    match (before, after) {
        (Some(before), Some(after)) => Value::Measured((after - before) / ended.since(began).as_secs_f64()),
        _ => Value::NotMeasured("links does not show its metrics".to_owned()),
    }
}

fn measured(
    seed: u64,
    phases: &Phases,
    (flushed, lost): (Mono, Mono),
    (reads_flushed, reads_lost): (Value, Value),
    load: load::Report,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let second = |at: Mono| at.since(load.began).as_secs_f64();
    let (flush, loss) = (second(flushed), second(lost));
    let calm = median_p99(&load.seconds, phases.warm_up as f64, flush);
    repeat.value(FLUSHED, again(&load.seconds, flush, loss, calm));
    repeat.value(LOST, again(&load.seconds, loss, f64::INFINITY, calm));
    repeat.value(READS_FLUSHED, reads_flushed);
    repeat.value(READS_LOST, reads_lost);
    repeat.value(
        UNANSWERED,
        Value::Measured((load.planned - load.ok) as f64 / load.planned.max(1) as f64 * 100.0),
    );
    repeat.value(P99_CALM, Value::Measured(calm));
    repeat.value(P99_LOST, Value::Measured(median_p99(&load.seconds, loss + 1.0, f64::INFINITY)));
    repeat.events.push(Event { at_s: flush, what: "Redis emptied".to_owned() });
    repeat.events.push(Event { at_s: loss, what: "kill -9 of Redis".to_owned() });
    repeat.load = Some(load);
    repeat
}

/// Whole seconds of the load between two moments.
fn between(seconds: &[Second], from: f64, to: f64) -> impl Iterator<Item = &Second> {
    seconds.iter().filter(move |s| s.at_s as f64 >= from && (s.at_s + 1) as f64 <= to)
}

/// Of a typical second. One in which the machine was busy with others does not count.
fn median_p99(seconds: &[Second], from: f64, to: f64) -> f64 {
    let mut p99: Vec<f64> = between(seconds, from, to).map(|s| s.p99_ms).collect();
    p99.sort_by(f64::total_cmp);
    p99.get(p99.len() / 2).copied().unwrap_or(f64::NAN)
}

/// How long after `fault` p99 was good again: for a window, and from then on in a typical second until `end`.
fn again(seconds: &[Second], fault: f64, end: f64, calm: f64) -> Value {
    let after: Vec<&Second> = between(seconds, fault, end).collect();
    if calm.is_nan() || after.len() < WINDOW {
        return Value::NotMeasured("the load was too short".to_owned());
    }
    let is_good = |window: &[&Second]| {
        let lasting = median_p99(seconds, window[0].at_s as f64, end);
        window.iter().map(|s| s.p99_ms).chain([lasting]).all(|p99| p99 <= SLOWER_MAX * calm)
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
    fn good_again_is_a_window_of_good_seconds() {
        let seconds = load(&[20.0, 21.0, 90.0, 20.0, 200.0, 39.0, 200.0, 40.0, 30.0, 20.0, 300.0]);
        let calm = median_p99(&seconds, 0.0, 4.0);
        assert_eq!(calm, 21.0);
        // Lost in the middle of second 3: from 7 on three seconds are good.
        assert_eq!(again(&seconds, 3.5, 11.0, calm), Value::Measured(3.5));
        assert_eq!(again(&seconds, 3.5, 9.0, calm), Value::Never);
        assert!(matches!(again(&seconds, 9.5, 11.0, calm), Value::NotMeasured(_)));
        assert!(matches!(again(&seconds, 3.5, 11.0, f64::NAN), Value::NotMeasured(_)));
    }

    #[test]
    fn a_good_window_before_a_relapse_does_not_count() {
        let seconds = load(&[20.0, 20.0, 20.0, 90.0, 200.0, 400.0, 800.0]);
        assert_eq!(again(&seconds, 0.0, 7.0, 20.0), Value::Never);
    }

    #[test]
    fn thirty_seconds_and_a_window_fit_behind_the_loss() {
        let phases = Phases::of(false);
        assert!(phases.lost >= 30 + WINDOW as u64);
        let quick = Phases::of(true);
        assert!(quick.flushed > WINDOW as u64 + 1 && quick.lost > WINDOW as u64 + 1);
    }
}
