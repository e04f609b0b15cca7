//! Tests slow rules, external rules, failure classes and lazy clock reads.

use seawall_policy::Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};

use super::{
    Breaker, Class, Duration, HalfOpen, Mono, Outcome, Policy, RetryAt, State, Trip, at, at_ms, call,
};

const HELD: State = State::Open { until: RetryAt::UNKNOWN.0 };

const fn slow(ms: u64, ratio: f64, min: u32) -> Trip {
    Trip::Slow { slow: Duration::from_millis(ms), ratio, min }
}

fn with(trip: impl Into<Vec<Trip>>) -> Policy {
    Policy { trip: trip.into(), ..Policy::failure_count() }
}

/// Trips when half of at least 20 calls took 200 ms.
fn with_slow() -> Policy {
    with([slow(200, 0.5, 20)])
}

/// Makes a call that is admitted at `started` and takes `ms`.
fn call_for(b: &Breaker, started: Mono, ms: u64, outcome: Outcome) {
    let Ok(permit) = b.admit(started) else { panic!("rejected at {started:?}") };
    b.report(permit, outcome, started + Duration::from_millis(ms));
}

fn calls_for(b: &Breaker, count: usize, started: Mono, ms: u64, outcome: Outcome) {
    (0..count).for_each(|_| call_for(b, started, ms, outcome));
}

/// Opened at 1 s, half-open from 31 s.
fn opened_as_slow() -> Breaker {
    let b = Breaker::new(with_slow());
    calls_for(&b, 20, at(0), 1_000, Success);
    assert_eq!(b.state(at(1)), State::Open { until: at(31) });
    b
}

#[test]
fn slow_rule_trips_at_half_despite_successes() {
    for (slow, opens) in [(10, true), (9, false)] {
        let b = Breaker::new(with_slow());
        calls_for(&b, 20 - slow, at(1), 199, Success);
        calls_for(&b, slow, at(1), 200, Success);
        assert_eq!(b.state(at(2)) != State::Closed, opens, "{slow} of 20");
    }
}

#[test]
fn slow_success_reaching_the_minimum_trips() {
    let b = Breaker::new(with_slow());
    calls_for(&b, 19, at(1), 200, Success);
    assert_eq!(b.state(at(2)), State::Closed);
    let last = b.admit(at(2)).unwrap();
    let change = b.report(last, Success, at(3)).unwrap();
    assert_eq!((change.from, change.to), (State::Closed, State::Open { until: at(33) }));
}

#[test]
fn fast_success_reaching_the_minimum_does_not_trip() {
    for next in [(200, Success), (0, Failed)] {
        let b = Breaker::new(with_slow());
        calls_for(&b, 19, at(1), 200, Success);
        call_for(&b, at(1), 0, Success);
        assert_eq!(b.state(at(2)), State::Closed);
        call_for(&b, at(2), next.0, next.1);
        assert_ne!(b.state(at(3)), State::Closed, "{next:?}");
    }
}

#[test]
fn failure_is_slow_only_above_the_threshold() {
    for (ms, opens) in [(199, false), (200, true)] {
        for outcome in [Timeout, Unreachable] {
            let b = Breaker::new(with_slow());
            calls_for(&b, 20, at(1), ms, outcome);
            assert_eq!(b.state(at(2)) != State::Closed, opens, "{outcome:?} after {ms} ms");
        }
    }
}

#[test]
fn slow_success_is_a_success_for_other_rules() {
    let b =
        Breaker::new(with([slow(200, 1.0, 1_000), Trip::Consecutive(2), Trip::Ratio { ratio: 1.0, min: 3 }]));
    for s in 0..9 {
        call_for(&b, at(s), 0, Failed);
        call_for(&b, at(s), 500, Success);
    }
    assert_eq!(b.state(at(9)), State::Closed, "a slow success ends a streak and is not a failure");
    // A slow success does not trigger a ratio rule, even if it completes the minimum volume.
    let b = Breaker::new(with([slow(200, 1.0, 1_000), Trip::Ratio { ratio: 0.5, min: 3 }]));
    calls_for(&b, 2, at(1), 0, Failed);
    call_for(&b, at(1), 500, Success);
    assert_eq!(b.state(at(2)), State::Closed, "2 of 3");
    call_for(&b, at(2), 0, Failed);
    assert_ne!(b.state(at(2)), State::Closed);
}

#[test]
fn slow_rules_count_independently() {
    for (ms, opens) in [(1_999, false), (2_000, true)] {
        let b = Breaker::new(with([slow(200, 1.0, 10), slow(2_000, 0.2, 10)]));
        calls_for(&b, 8, at(1), 0, Success);
        calls_for(&b, 2, at(1), ms, Success);
        assert_eq!(b.state(at(3)) != State::Closed, opens, "2 of 10 took {ms} ms");
    }
}

#[test]
fn slow_calls_expire_from_the_window() {
    for (last, opens) in [(at_ms(9_799), true), (at_ms(9_800), false)] {
        let b = Breaker::new(with_slow());
        calls_for(&b, 19, at(0), 200, Success);
        call_for(&b, last, 200, Success);
        assert_eq!(b.state(at(10)) != State::Closed, opens, "the twentieth ended 200 ms after {last:?}");
    }
}

#[test]
fn slow_probe_fails_and_fast_probe_closes() {
    let b = opened_as_slow();
    call_for(&b, at(31), 200, Success);
    assert_eq!(b.state(at(32)), State::Open { until: at_ms(31_200 + 60_000) });
    let b = opened_as_slow();
    call_for(&b, at(31), 199, Success);
    assert_eq!(b.state(at(32)), State::Closed);
    // With several slow rules, the lowest threshold applies.
    let b = Breaker::new(Policy {
        half_open: HalfOpen { admit: 1, close_after: 1 },
        ..with([slow(2_000, 0.5, 20), slow(100, 0.5, 20), Trip::Failures(1)])
    });
    call_for(&b, at(0), 0, Failed);
    call_for(&b, at(30), 100, Success);
    assert!(matches!(b.state(at(31)), State::Open { .. }));
}

#[test]
fn latency_is_ignored_without_a_slow_rule() {
    let b = Breaker::new(Policy::failure_ratio());
    calls_for(&b, 100, at(0), 3_600_000, Success);
    assert_eq!(b.state(at(3_600)), State::Closed);
}

#[test]
fn backwards_clock_does_not_make_a_call_slow() {
    let b = Breaker::new(with_slow());
    let permits: Vec<_> = (0..20).map(|_| b.admit(at(100)).unwrap()).collect();
    permits.into_iter().for_each(|permit| assert_eq!(b.report(permit, Success, at(50)), None));
}

#[test]
fn external_hold_keeps_the_breaker_open_indefinitely() {
    let b = Breaker::new(with([Trip::External, Trip::Failures(5)]));
    let early = b.admit(at(0)).unwrap();
    let change = b.external(true, at(1)).unwrap();
    assert_eq!((change.from, change.to), (State::Closed, HELD));
    assert_eq!(b.external(true, at(2)), None, "a repeated hold changes nothing");
    assert_eq!(b.report(early, Success, at(3)), None);
    for hours in 0..1_000 {
        assert_eq!(b.admit(at(4 + hours * 3_600)).unwrap_err(), RetryAt::UNKNOWN);
        assert_eq!(b.state(at(4 + hours * 3_600)), HELD);
    }
}

#[test]
fn external_release_makes_the_breaker_half_open() {
    let b = Breaker::new(with([Trip::External, Trip::Failures(5)]));
    assert_eq!(b.external(false, at(0)), None, "it was not held");
    b.external(true, at(1));
    let change = b.external(false, at(2)).unwrap();
    assert_eq!((change.from, change.to), (HELD, State::HalfOpen));
    let probes = super::probes(&b, at(2));
    assert_eq!(probes.len(), 3);
    for probe in probes {
        b.report(probe, Failed, at(3));
    }
    assert_eq!(
        b.state(at(3)),
        State::Open { until: at(33) },
        "the initial open period, since a hold is not a trip"
    );
    assert_eq!(b.external(false, at(4)), None);
    assert_eq!(b.state(at(4)), State::Open { until: at(33) }, "a repeated release does not end a trip");
    assert!(call(&b, at(33), Success));
    assert_eq!(b.state(at(33)), State::Closed);
}

#[test]
fn external_hold_applies_while_open_or_half_open() {
    let b = Breaker::new(with([Trip::External, Trip::Failures(1)]));
    assert!(call(&b, at(0), Failed));
    b.external(true, at(1));
    assert_eq!(b.admit(at(30)).unwrap_err(), RetryAt::UNKNOWN, "still held after its own 30 s period");
    b.external(false, at(31));
    let probe = b.admit(at(31)).unwrap();
    b.external(true, at(32));
    assert_eq!(b.report(probe, Success, at(33)), None, "the probe predates the hold");
    assert_eq!(b.state(at(33)), HELD);
}

#[test]
fn external_release_cuts_the_open_period_short() {
    let b = Breaker::new(with([Trip::External, Trip::Failures(1)]));
    assert!(call(&b, at(0), Failed));
    b.external(true, at(1));
    b.external(false, at(2));
    assert!(call(&b, at(2), Success));
    assert_eq!(b.state(at(2)), State::Closed);
}

#[test]
fn external_hold_is_ignored_without_the_rule() {
    let b = Breaker::new(Policy::ratio_or_consecutive());
    assert_eq!(b.external(true, at(0)), None);
    assert_eq!(b.state(at(0)), State::Closed);
    assert!(call(&b, at(0), Failed));
}

#[test]
fn uncounted_outcome_is_neither_failure_nor_success() {
    let policy = |trip: Trip| Policy { count: vec![Class::Timeout], ..with([trip]) };
    let b = Breaker::new(policy(Trip::Failures(2)));
    for _ in 0..100 {
        assert!(call(&b, at(0), Failed) && call(&b, at(0), Overloaded));
    }
    // It does not end a streak.
    let b = Breaker::new(policy(Trip::Consecutive(2)));
    for outcome in [Timeout, Failed, Timeout] {
        assert!(call(&b, at(0), outcome));
    }
    assert_ne!(b.state(at(0)), State::Closed);
    // It does not count towards a ratio rule or a slow rule.
    let b = Breaker::new(policy(Trip::Ratio { ratio: 0.5, min: 4 }));
    (0..2).for_each(|_| assert!(call(&b, at(0), Success)));
    (0..10).for_each(|_| assert!(call(&b, at(0), Failed)));
    (0..2).for_each(|_| assert!(call(&b, at(0), Timeout)));
    assert_ne!(b.state(at(0)), State::Closed, "2 of 4");
    let b = Breaker::new(policy(slow(200, 0.5, 4)));
    calls_for(&b, 10, at(0), 500, Failed);
    assert_eq!(b.state(at(1)), State::Closed);
}

#[test]
fn probe_with_uncounted_outcome_returns_its_slot() {
    let b = super::opened(Policy::failure_count_slow_close());
    for _ in 0..100 {
        let permits = super::probes(&b, at(34));
        assert_eq!(permits.len(), 3);
        permits.into_iter().for_each(|probe| assert_eq!(b.report(probe, Overloaded, at(34)), None));
    }
    assert_eq!(b.state(at(34)), State::HalfOpen);
}

#[test]
fn overload_responses_do_not_trip_the_ratio_preset() {
    let breaker = Breaker::new(Policy::failure_ratio());
    for i in 0..100 {
        let permit = breaker.admit(Mono(i)).expect("closed");
        let outcome = if i % 4 == 0 { Success } else { Overloaded };
        assert!(breaker.report(permit, outcome, Mono(i)).is_none());
    }
}

/// Clock reads during one call: (on admission, on report).
fn clock_reads(b: &Breaker, outcome: Outcome) -> (u32, u32) {
    let reads = std::cell::Cell::new(0);
    let clock = || {
        reads.set(reads.get() + 1);
        at(40)
    };
    let permit = b.admit_by(clock).expect("closed, or a probe");
    let on_admit = reads.replace(0);
    b.report_by(permit, outcome, clock);
    (on_admit, reads.get())
}

#[test]
fn closed_breaker_reads_the_clock_only_when_needed() {
    let ratio = Trip::Ratio { ratio: 0.5, min: 20 };
    for (trip, [success, failure, ignored]) in [
        (Trip::Failures(5), [(0, 0), (0, 1), (0, 0)]),
        (Trip::Consecutive(5), [(0, 0), (0, 1), (0, 0)]),
        (ratio, [(0, 1), (0, 1), (0, 0)]),
        (slow(200, 0.5, 20), [(1, 1), (1, 1), (1, 1)]),
    ] {
        let b = Breaker::new(with([trip]));
        let actual = [Success, Failed, Abandoned].map(|outcome| clock_reads(&b, outcome));
        assert_eq!(actual, [success, failure, ignored], "{trip:?}");
    }
}

#[test]
fn open_or_half_open_breaker_always_reads_the_clock() {
    let b = super::opened(Policy::failure_count());
    assert_eq!(clock_reads(&b, Abandoned), (1, 1), "a probe");
    let reads = std::cell::Cell::new(0);
    let rejected = super::opened(Policy::failure_count()).admit_by(|| {
        reads.set(reads.get() + 1);
        at(5)
    });
    assert_eq!((rejected.is_err(), reads.get()), (true, 1));
}

#[test]
fn stale_permit_does_not_read_the_clock() {
    let b = Breaker::new(with([Trip::Failures(1)]));
    let (early, failing) = (b.admit(at(1)).unwrap(), b.admit(at(1)).unwrap());
    assert!(b.report(failing, Failed, at(1)).is_some());
    assert_eq!(b.report_by(early, Failed, || unreachable!("the permit is stale")), None);
}
