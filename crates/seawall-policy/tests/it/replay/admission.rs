//! Replays of the breaker, rate limit, bulkhead, shedder and degradation policies.

use proptest::prelude::*;
use seawall_policy::Outcome::{Abandoned, Failed, Success, Timeout};
use seawall_policy::breaker::{Breaker, Policy};
use seawall_policy::rate::{Per, Rate};
use seawall_policy::{degradation, inflight, rate, replay, shed};

use super::*;

fn breaker(policy: Policy, calls: impl IntoIterator<Item = Record>) -> replay::breaker::Report {
    match run(Replay::breaker(policy), calls) {
        Report::Breaker(report) => report,
        other => panic!("unexpected report: {other:?}"),
    }
}

/// One call per second for three minutes; from 10 s to 70 s they fail after 100 ms.
fn minute_of_outage() -> impl Iterator<Item = Record> {
    (0..180).map(|s| match s {
        10..70 => call(s * 1_000, Failed, 100),
        _ => call(s * 1_000, Success, 20),
    })
}

#[test]
fn outage_opens_breaker_and_failed_probe_reopens_it() {
    let report = breaker(Policy::failure_count(), minute_of_outage());
    // The fifth failure is at 14.1 s. After 30 s open, the probe at 45 s fails; after 60 s more, the probe at
    // 106 s succeeds.
    assert_eq!(
        summarize(&report.gate.changes.first),
        [
            "14100 closed→open",
            "45000 open→half-open",
            "45100 half-open→open",
            "106000 open→half-open",
            "106020 half-open→closed",
        ]
    );
    let stats = &report.gate;
    // Rejected: 15 to 44 s and 46 to 105 s, of which 70 to 105 s would have succeeded.
    assert_eq!((stats.refused.calls, stats.refused.failed, stats.refused.succeeded), (90, 54, 36));
    assert_eq!((stats.served.calls, stats.served.failed), (90, 6));
    assert_eq!((stats.trace.calls.calls, stats.trace.calls.failed), (180, 60));
    assert_eq!(stats.refused.waited, ms(54 * 100 + 36 * 20));
    assert_eq!((report.trips, report.left_open, report.not_closed), (1, 0, ms(106_020 - 14_100)));
    assert_eq!((report.probes.calls, report.probes.succeeded), (2, 1));
}

#[test]
fn fixed_open_time_recovers_30s_earlier() {
    let report = breaker(Policy::failure_count().fixed_open(), minute_of_outage());
    let transitions = summarize(&report.gate.changes.first);
    assert_eq!(transitions[2..], ["45100 half-open→open", "76000 open→half-open", "76020 half-open→closed"]);
    assert_eq!(report.gate.refused.calls, 30 + 30);
}

#[test]
fn ratio_breaker_opens_at_half_and_closes_after_probes() {
    let fails = |n: u64| if n < 20 && n % 2 == 1 { Failed } else { Success };
    let report = breaker(Policy::failure_ratio(), (0..400).map(|n| call(n * 100, fails(n), 10)));
    let stats = &report.gate;
    let changes = &stats.changes.first;
    assert_eq!(summarize(changes), ["1910 closed→open", "32000 open→half-open", "32210 half-open→closed"]);
    assert!(changes[0].why.contains("{ ratio = 0.5, min = 20 } in 10s"), "{}", changes[0].why);
    assert_eq!(changes[2].why, "3 of 3 probes succeeded");
}

#[test]
fn call_started_before_the_trip_is_not_a_probe() {
    let slow = call(0, Success, 40_000);
    let failures = (0..5).map(|s| call(1_000 + s, Failed, 0));
    let probe = call(35_000, Failed, 10_000);
    let report = breaker(Policy::failure_count(), std::iter::once(slow).chain(failures).chain([probe]));
    // The slow call succeeds at 40 s, while half-open, and has no effect.
    let transitions = summarize(&report.gate.changes.first);
    assert_eq!(transitions, ["1004 closed→open", "35000 open→half-open", "45000 half-open→open"]);
    assert_eq!((report.probes.calls, report.left_open), (1, 1));
}

#[test]
fn each_key_has_its_own_breaker() {
    let calls = (0..20).flat_map(|s| {
        [with_key("a", call(s * 1_000, Success, 5)), with_key("b", call(s * 1_000, Failed, 5))]
    });
    let report = breaker(Policy::failure_count(), calls);
    let changes = &report.gate.changes.first;
    assert_eq!(
        (summarize(changes), changes[0].key.as_deref()),
        (vec!["4005 closed→open".to_owned()], Some("b"))
    );
    assert_eq!((report.breakers, report.gate.refused.calls, report.gate.refused.succeeded), (2, 15, 0));
    let together = (0..20).flat_map(|s| [call(s * 1_000, Success, 5), call(s * 1_000, Failed, 5)]);
    assert_eq!(breaker(Policy::failure_count(), together).gate.refused.succeeded, 15);
}

proptest! {
    #[test]
    fn replay_rejects_as_many_as_the_live_breaker(
        calls in prop::collection::vec((0_u64..3_000, 0_u8..4), 0..300),
        preset_index in 0_usize..5,
    ) {
        let policies = [Policy::failure_count(), Policy::failure_count_slow_close(), Policy::consecutive_failures(), Policy::failure_ratio(), Policy::ratio_or_consecutive()];
        let policy = policies[preset_index].clone();
        let live = Breaker::new(policy.clone());
        let (mut now, mut rejected) = (0, 0);
        let calls: Vec<Record> = calls
            .iter()
            .map(|(delta, kind)| {
                now += delta;
                let outcome = [Success, Failed, Timeout, Abandoned][usize::from(*kind)];
                call(now, outcome, 0)
            })
            .collect();
        for record in &calls {
            match live.admit(record.at) {
                Ok(permit) => drop(live.report(permit, record.outcome, record.at)),
                Err(_) => rejected += 1,
            }
        }
        let report = breaker(policy, calls);
        prop_assert_eq!(report.gate.refused.calls, rejected);
    }
}

#[test]
fn rate_limit_admits_its_burst() {
    let policy = |keys_max| rate::Policy { rate: Rate::new(20, Per::Second), burst: 40, keys_max };
    let burst = || (0..100).map(|_| call(0, Success, 5));
    // Plus one call half a second later, when ten tokens have been refilled.
    let calls = burst().chain([call(500, Success, 5)]);
    let Report::Rate(report) = run(Replay::rate(policy(0)), calls) else { panic!("unexpected report") };
    let stats = report.gate;
    assert_eq!((stats.served.calls, stats.refused.calls), (41, 60));
    assert_eq!(summarize(&stats.changes.first), ["0 admitting→refusing", "0 refusing→admitting"]);
    assert_eq!(stats.changes.first[0].why, "more than 20/s with a burst of 40");
    // Two callers, each with its own limit.
    let two = (0..100).map(|n| with_key(if n % 2 == 0 { "a" } else { "b" }, call(0, Success, 5)));
    let Report::Rate(report) = run(Replay::rate(policy(10)), two) else { panic!("unexpected report") };
    assert_eq!((report.gate.refused.calls, report.keys, report.keys_refused), (20, 2, 2));
    assert_eq!((report.busiest_second, report.wants_keys), (100, false));
    let Report::Rate(report) = run(Replay::rate(policy(10)), burst()) else { panic!("unexpected report") };
    assert!(report.wants_keys);
}

#[test]
fn bulkhead_rejects_calls_above_its_limit() {
    let policy = inflight::Policy { in_flight: 100, connections: 500 };
    // 150 overlapping calls of one second each, then one more after the first has ended.
    let calls = (0..150).map(|n| call(n, Success, 1_000)).chain([call(1_000, Success, 10)]);
    let Report::Bulkhead(report) = run(Replay::bulkhead(policy), calls) else { panic!("unexpected report") };
    assert_eq!((report.gate.refused.calls, report.wanted, report.taken), (50, 150, 100));
    let transitions = summarize(&report.gate.changes.first);
    assert_eq!(transitions, ["100 admitting→refusing", "149 refusing→admitting"]);
    assert_eq!(report.gate.changes.first[1].why, "50 calls were rejected in 49.0 ms");
}

#[test]
fn bulkhead_applies_the_smaller_of_its_limits() {
    let policy = inflight::Policy { in_flight: 100, connections: 10 };
    let calls = (0..15).map(|n| call(n, Success, 1_000));
    let Report::Bulkhead(report) = run(Replay::bulkhead(policy), calls) else { panic!("unexpected report") };
    assert_eq!((report.gate.refused.calls, report.places, report.wanted, report.taken), (5, 10, 15, 10));
    assert_eq!(report.gate.changes.first[0].why, "all 10 permits were in use");
}

#[test]
fn shedder_delays_and_rejects_by_priority() {
    let busy = (0..90).map(|_| call(0, Success, 10_000));
    let requests = Priority::ALL.map(|priority| Record { priority, ..call(1_000, Success, 10) });
    let report = run(Replay::shed(&shed::Policy::priority_default(), 100), busy.chain(requests));
    let Report::Shed(report) = report else { panic!("unexpected report") };
    let rejected: Vec<_> = report.classes.iter().map(|(name, class)| (*name, class.refused.calls)).collect();
    assert_eq!(rejected, [("p0", 0), ("p1", 0), ("p2", 0), ("p3", 1), ("p4", 1)]);
    assert_eq!((report.delayed, report.delayed_for, report.load), (1, ms(250), 0.93));
    assert_eq!(report.gate.changes.first[0].why, "a load of 93 %");
}

fn feed_levels(calls: impl IntoIterator<Item = Record>) -> replay::degradation::Report {
    match run(Replay::degradation(degradation::Policy::feed_dependencies(), None), calls) {
        Report::Ladder(report) => report,
        other => panic!("unexpected report: {other:?}"),
    }
}

#[test]
fn slow_ranking_enters_and_leaves_feed_level_1() {
    // 50 calls/s that take 120 ms for 20 s, then 20 ms for a minute.
    let calls = (0..4_000).map(|n| call(n * 20, Success, if n < 1_000 { 120 } else { 20 }));
    let report = feed_levels(calls);
    // p95 is known after the first second and has been above 100 ms for 10 s at 11 s. The slow calls leave
    // its 10 s window at about 30 s, and the exit needs 30 s more.
    let changes = &report.changes.first;
    assert_eq!(summarize(changes), ["11000 off→active", "59000 active→off"]);
    assert_eq!(changes[0].key.as_deref(), Some("level 1 (ranking degraded)"));
    assert!(changes[0].why.contains("p95(ranking) is"), "{}", changes[0].why);
    assert_eq!(report.unknown["breaker(ranking)"], 1.0);
    assert_eq!(report.levels[&1], ms(48_000));
    // Calls to another callee do not affect the signal.
    let others = (0..4_000).map(|n| with_key("search", call(n * 20, Success, 120)));
    let report = feed_levels(others);
    assert_eq!((report.changes.first.len(), report.unknown["p95(ranking)"]), (0, 1.0));
}

#[test]
fn long_gap_in_the_trace_is_skipped() {
    let year = 365 * 86_400 * 1_000;
    let calls = [call(0, Success, 10), call(year, Success, 10)];
    let report = feed_levels(calls);
    assert_eq!(report.levels[&0].as_secs(), year / 1_000);
}
