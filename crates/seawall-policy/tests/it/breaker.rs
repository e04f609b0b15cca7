//! Tests the circuit breaker presets and state transitions. Slow rules, external rules and failure classes
//! are tested in [`rules`].

mod rules;

use std::time::Duration;

use seawall_policy::Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};
use seawall_policy::breaker::{self, Breaker, HalfOpen, Permit, Policy, RetryAt, State, Trip};
use seawall_policy::outcome::Class;
use seawall_policy::{Mono, Outcome};

use crate::{at, at_ms};

/// Makes one call at `now` that ends with `outcome`. Returns whether it was admitted.
fn call(b: &Breaker, now: Mono, outcome: Outcome) -> bool {
    match b.admit(now) {
        Ok(permit) => {
            b.report(permit, outcome, now);
            true
        }
        Err(RetryAt(at)) => {
            assert!(at > now, "the retry time must be in the future");
            false
        }
    }
}

fn fail(b: &Breaker, times: impl IntoIterator<Item = u64>) {
    times.into_iter().for_each(|s| assert!(call(b, at(s), Failed), "rejected at {s} s"));
}

fn after_failures(policy: Policy, times: impl IntoIterator<Item = u64>) -> Breaker {
    let b = Breaker::new(policy);
    fail(&b, times);
    b
}

/// Opened at 4 s by failures at 0, 1, 2, 3, 4 s.
fn opened(policy: Policy) -> Breaker {
    let b = after_failures(policy, 0..5);
    assert!(matches!(b.state(at(4)), State::Open { .. }));
    b
}

/// Takes all available probe permits.
fn probes(b: &Breaker, now: Mono) -> Vec<Permit> {
    (0..100).map_while(|_| b.admit(now).ok()).collect()
}

#[test]
fn fifth_failure_in_window_opens_for_30_seconds() {
    let b = after_failures(Policy::failure_count(), [0, 2, 4, 6]);
    assert_eq!(b.state(at(6)), State::Closed);
    let permit = b.admit(at(9)).unwrap();
    let change = b.report(permit, Timeout, at(9)).unwrap();
    assert_eq!((change.from, change.to), (State::Closed, State::Open { until: at(39) }));
    assert_eq!(b.admit(at_ms(38_999)).unwrap_err(), RetryAt(at(39)));
    assert!(b.admit(at(39)).is_ok());
}

#[test]
fn failures_outside_the_window_do_not_open() {
    let b = after_failures(Policy::failure_count(), [0, 3, 6, 9, 11]);
    assert_eq!(b.state(at(11)), State::Closed);
    let exactly_ten = after_failures(Policy::failure_count(), [0, 3, 6, 9, 10]);
    assert_eq!(exactly_ten.state(at(10)), State::Closed, "a failure exactly one window old is outside it");
}

#[test]
fn successes_do_not_reset_the_failure_count() {
    for policy in [Policy::failure_count(), Policy::failure_count_slow_close()] {
        let b = Breaker::new(policy);
        for s in 0..5 {
            (0..1_000).for_each(|_| assert!(call(&b, at(s), Success)));
            fail(&b, [s]);
        }
        assert!(!call(&b, at(5), Success));
    }
}

#[test]
fn open_breaker_rejects_with_the_retry_time() {
    let b = opened(Policy::failure_count());
    for ms in (4_000..34_000).step_by(100) {
        assert_eq!(b.admit(at_ms(ms)).unwrap_err(), RetryAt(at(34)));
    }
    assert_eq!(b.state(at(34)), State::HalfOpen);
    assert!(b.admit(at(34)).is_ok());
}

#[test]
fn slow_close_preset_trips_within_ten_seconds() {
    for (fifth, opens) in [(at_ms(9_999), true), (at(10), false), (at(11), false)] {
        let b = after_failures(Policy::failure_count_slow_close(), [0, 3, 6, 9]);
        assert!(call(&b, fifth, Timeout));
        let state =
            if opens { State::Open { until: fifth + Duration::from_secs(30) } } else { State::Closed };
        assert_eq!(b.state(fifth), state);
    }
}

#[test]
fn slow_close_preset_ignores_overload() {
    for outcome in [Timeout, Failed, Unreachable] {
        let b = Breaker::new(Policy::failure_count_slow_close());
        (0..5).for_each(|s| assert!(call(&b, at(s), outcome)));
        assert!(!call(&b, at(5), outcome), "{outcome:?}");
    }
    let busy = Breaker::new(Policy::failure_count_slow_close());
    assert!((0..100).all(|_| call(&busy, at(1), Overloaded)));
    // These presets count every failure class.
    for policy in [Policy::failure_count(), Policy::consecutive_failures(), Policy::ratio_or_consecutive()] {
        assert_eq!(policy.count, Class::ALL);
    }
}

#[test]
fn half_open_admits_exactly_three_probes() {
    assert_eq!(probes(&opened(Policy::failure_count()), at(34)).len(), 3);
    assert_eq!(probes(&opened(Policy::failure_count_slow_close()), at(34)).len(), 3);
}

#[test]
fn close_after_sets_the_successes_needed() {
    let one_success = opened(Policy::failure_count());
    assert!(call(&one_success, at(34), Success));
    assert_eq!(one_success.state(at(34)), State::Closed);
    assert_eq!(Policy::failure_count().half_open, HalfOpen { admit: 3, close_after: 1 });
    let two_successes = opened(Policy::failure_count_slow_close());
    assert!(call(&two_successes, at(34), Success));
    assert_eq!(two_successes.state(at(34)), State::HalfOpen);
    assert!(call(&two_successes, at(35), Success));
    assert_eq!(two_successes.state(at(35)), State::Closed);
}

#[test]
fn failed_probe_resets_the_success_count() {
    let b = opened(Policy::failure_count_slow_close());
    assert!(call(&b, at(34), Success));
    assert!(call(&b, at(35), Failed));
    assert_eq!(b.state(at(35)), State::Open { until: at(35 + 60) });
    assert!(call(&b, at(95), Success));
    assert_eq!(b.state(at(95)), State::HalfOpen, "the success count starts over");
}

#[test]
fn failed_probe_doubles_open_period_unless_fixed() {
    for (policy, seconds) in [(Policy::failure_count(), 60), (Policy::failure_count().fixed_open(), 30)] {
        let b = opened(policy);
        assert!(call(&b, at(34), Failed));
        assert_eq!(b.state(at(34)), State::Open { until: at(34 + seconds) });
    }
}

#[test]
fn consecutive_preset_opens_for_60_seconds_then_probes() {
    let b = opened(Policy::consecutive_failures());
    assert_eq!(b.admit(at(63)).unwrap_err(), RetryAt(at(64)));
    let probe = b.admit(at(64)).unwrap();
    assert!(b.admit(at(64)).is_err());
    b.report(probe, Success, at(65));
    assert_eq!(b.state(at(65)), State::Closed);
    assert_eq!(Policy::consecutive_failures().half_open, HalfOpen { admit: 1, close_after: 1 });
}

#[test]
fn consecutive_failures_must_fall_within_the_window() {
    for (fifth, opens) in [(at_ms(59_999), true), (at(60), false)] {
        let b = after_failures(Policy::consecutive_failures(), [0, 15, 30, 45]);
        assert!(call(&b, fifth, Unreachable));
        assert_eq!(b.state(fifth) != State::Closed, opens);
    }
}

#[test]
fn one_failed_probe_reopens_the_consecutive_preset() {
    let b = opened(Policy::consecutive_failures().fixed_open());
    assert!(call(&b, at(64), Failed));
    assert_eq!(b.state(at(64)), State::Open { until: at(124) });
}

#[test]
fn sporadic_failures_never_accumulate() {
    let b = Breaker::new(Policy::consecutive_failures());
    for day in 0..30 {
        assert!(call(&b, at(day * 86_400), Failed));
        assert!(call(&b, at(day * 86_400 + 1), Success));
    }
    assert_eq!(b.state(at(30 * 86_400)), State::Closed);
    // Nor do failures an hour apart with no success in between.
    after_failures(Policy::consecutive_failures(), (0..100).map(|hour| hour * 3_600));
}

#[test]
fn success_resets_the_failure_streak() {
    let b = Breaker::new(Policy::consecutive_failures());
    for s in 0..50 {
        assert!(call(&b, at(s), if s % 5 == 4 { Success } else { Failed }));
    }
    assert_eq!(b.state(at(50)), State::Closed);
}

#[test]
fn ratio_rule_needs_its_minimum_volume() {
    let b = after_failures(Policy::failure_ratio(), [1; 19]);
    assert_eq!(b.state(at(1)), State::Closed);
    fail(&b, [1]);
    assert!(!call(&b, at(1), Success));
}

#[test]
fn ratio_rule_trips_at_exactly_half() {
    for (failures, opens) in [(10, true), (9, false)] {
        let b = Breaker::new(Policy::failure_ratio());
        (0..20 - failures).for_each(|_| assert!(call(&b, at(1), Success)));
        fail(&b, vec![2; failures]);
        assert_eq!(b.state(at(2)) != State::Closed, opens, "{failures} of 20");
    }
}

#[test]
fn ratio_minimum_must_fall_within_the_window() {
    for (last, opens) in [(at_ms(9_999), true), (at(10), false)] {
        let b = after_failures(Policy::failure_ratio(), [0; 9]);
        (0..10).for_each(|_| assert!(call(&b, at(5), Success)));
        assert!(call(&b, last, Failed));
        assert_eq!(b.state(last) != State::Closed, opens, "the tenth failure of twenty, at {last:?}");
    }
}

#[test]
fn ratio_preset_stays_open_for_30_seconds() {
    let b = after_failures(Policy::failure_ratio(), [1; 20]);
    assert_eq!(b.admit(at_ms(30_999)).unwrap_err(), RetryAt(at(31)));
    assert!(b.admit(at(31)).is_ok());
}

#[test]
fn one_failed_probe_reopens_the_ratio_preset() {
    let b = after_failures(Policy::failure_ratio(), [0; 20]);
    for (probe, outcome) in probes(&b, at(30)).into_iter().zip([Success, Success, Timeout]) {
        b.report(probe, outcome, at(31));
    }
    assert_eq!(b.state(at(31)), State::Open { until: at(91) });
}

#[test]
fn old_successes_do_not_dilute_the_ratio() {
    let b = Breaker::new(Policy::failure_ratio());
    for s in 0..3_600 {
        (0..100).for_each(|_| assert!(call(&b, at(s), Success)));
    }
    // From here on 100 calls per second fail, which is half of the window after 5 s.
    let called = (3_600..3_620).flat_map(|s| [s; 100]).filter(|s| call(&b, at(*s), Failed)).count();
    assert!((400..=600).contains(&called), "{called} calls until it opened");
}

#[test]
fn three_of_five_probes_close_the_ratio_preset() {
    let b = after_failures(Policy::failure_ratio(), [0; 20]);
    let permits = probes(&b, at(30));
    assert_eq!(permits.len(), 5);
    let states: Vec<State> = permits
        .into_iter()
        .map(|probe| {
            b.report(probe, Success, at(31));
            b.state(at(31))
        })
        .collect();
    assert_eq!(states[1..3], [State::HalfOpen, State::Closed]);
    assert_eq!(states[4], State::Closed, "the last two reports change nothing");
}

#[test]
fn ratio_or_consecutive_preset_trips_on_either_rule() {
    let consecutive = opened(Policy::ratio_or_consecutive());
    assert_eq!(probes(&consecutive, at(34)).len(), 1);
    let half = Breaker::new(Policy::ratio_or_consecutive());
    let outcomes = [Success, Failed];
    let called = outcomes.into_iter().cycle().take(20).filter(|outcome| call(&half, at(1), *outcome)).count();
    assert_eq!(called, 10);
}

#[test]
fn ratio_or_consecutive_preset_needs_five_of_ten() {
    // F is a failure and s a success; there are never five failures in a row.
    for (outcomes, opens) in
        [("FFsFFsFsF", false), ("FFsFFsFsFF", true), ("FsFsFsssFF", true), ("FsFsFssssF", false)]
    {
        let b = Breaker::new(Policy::ratio_or_consecutive());
        for outcome in outcomes.chars().map(|c| if c == 'F' { Failed } else { Success }) {
            assert!(call(&b, at(1), outcome));
        }
        assert_eq!(b.state(at(1)) != State::Closed, opens, "{outcomes}");
    }
}

#[test]
fn ratio_or_consecutive_preset_recovers_with_one_probe() {
    let idle = after_failures(Policy::ratio_or_consecutive(), [0, 3, 6, 9, 10]);
    assert_eq!(idle.state(at(10)), State::Closed, "the first is ten seconds old");
    let b = after_failures(Policy::ratio_or_consecutive(), [0, 3, 6, 9]);
    assert!(call(&b, at_ms(9_999), Failed));
    assert_eq!(b.admit(at_ms(39_998)).unwrap_err(), RetryAt(at_ms(39_999)));
    let probe = b.admit(at(40)).unwrap();
    assert!(b.admit(at(40)).is_err(), "only one probe is admitted");
    b.report(probe, Success, at(41));
    assert_eq!(b.state(at(41)), State::Closed);
    assert_eq!(Policy::ratio_or_consecutive().half_open, HalfOpen { admit: 1, close_after: 1 });
}

#[test]
fn repeated_trips_double_the_open_period() {
    let b = opened(Policy::failure_count());
    let mut open_for = vec![30];
    let mut now = 34;
    for _ in 0..4 {
        assert!(call(&b, at(now), Success));
        // One success closed it, so five immediate failures are a repeated trip.
        fail(&b, [now; 5]);
        let State::Open { until } = b.state(at(now)) else { panic!("not open at {now}") };
        let seconds = (until - at(now)).as_secs();
        open_for.push(seconds);
        now += seconds;
    }
    assert_eq!(open_for, [30, 60, 120, 120, 120]);

    let b = opened(Policy::failure_count_slow_close());
    let [_first, second, _third] = probes(&b, at(34)).try_into().unwrap();
    let change = b.report(second, Failed, at(34)).unwrap();
    assert_eq!(change.from, State::HalfOpen);
    assert_eq!(change.to, State::Open { until: at(34 + 60) });
}

/// Successive open periods in seconds when every probe fails.
fn open_periods(policy: Policy) -> Vec<u64> {
    let b = Breaker::new(policy);
    assert!(!(0..100).all(|_| call(&b, at(0), Failed)), "never opens");
    let mut now = at(0);
    let period = |_| {
        let State::Open { until } = b.state(now) else { panic!("not open at {now:?}") };
        let seconds = (until - now).as_secs();
        assert!(call(&b, until, Failed));
        now = until;
        seconds
    };
    (0..5).map(period).collect()
}

#[test]
fn every_preset_has_the_expected_open_periods() {
    for name in breaker::PRESETS {
        let policy = breaker::preset(name).unwrap();
        if name.ends_with("-fast-probe") {
            assert_eq!((policy.open.for_.as_millis(), policy.open.growth), (250, 1.0), "{name}");
            continue;
        }
        let first = if name.starts_with("consecutive") { 60 } else { 30 };
        let factors = if name.ends_with("-fixed-open") {
            assert_eq!((policy.open.growth, policy.open.max), (1.0, policy.open.for_));
            [1, 1, 1, 1, 1]
        } else {
            assert_eq!((policy.open.growth, policy.open.max), (2.0, 4 * policy.open.for_));
            [1, 2, 4, 4, 4]
        };
        assert_eq!(open_periods(policy), factors.map(|factor| factor * first), "{name}");
    }
}

#[test]
fn per_instance_presets_use_one_counter_shard() {
    let shared =
        [Policy::failure_count(), Policy::failure_count_slow_close(), Policy::consecutive_failures()];
    assert_eq!(shared.map(|policy| policy.shards), [4, 4, 4]);
    let per_instance = [Policy::failure_ratio(), Policy::ratio_or_consecutive()];
    assert_eq!(per_instance.map(|policy| policy.shards), [1, 1]);
}

#[test]
fn fixed_open_period_never_grows() {
    let b = opened(Policy::failure_count().fixed_open());
    for round in 1..20 {
        let now = 4 + 30 * round;
        assert!(!call(&b, at(now - 1), Failed));
        assert!(call(&b, at(now), Failed));
    }
}

#[test]
fn staying_closed_resets_the_open_period() {
    let b = opened(Policy::failure_count());
    assert!(call(&b, at(34), Success));
    fail(&b, [64; 5]);
    assert_eq!(b.state(at(64)), State::Open { until: at(94) });
}

#[test]
fn reports_from_before_the_trip_are_ignored() {
    let b = Breaker::new(Policy::failure_count());
    let early = b.admit(at(0)).unwrap();
    let earlier_failure = b.admit(at(0)).unwrap();
    fail(&b, 0..5);
    assert_eq!(b.report(early, Success, at(5)), None);
    assert!(matches!(b.state(at(5)), State::Open { .. }));
    let probe = b.admit(at(34)).unwrap();
    assert_eq!(b.report(earlier_failure, Failed, at(34)), None, "a stale failure does not fail a probe");
    b.report(probe, Success, at(34));
    assert_eq!(b.state(at(34)), State::Closed);
}

#[test]
fn abandoned_probe_returns_its_slot() {
    let b = opened(Policy::consecutive_failures());
    for _ in 0..100 {
        let probe = b.admit(at(64)).unwrap();
        assert!(b.admit(at(64)).is_err());
        assert_eq!(b.report(probe, Abandoned, at(64)), None);
    }
    assert_eq!(b.state(at(64)), State::HalfOpen);
}

#[test]
fn probe_slower_than_a_short_open_period_closes_the_breaker() {
    let b = opened(Policy::consecutive_failures().fast_probe());
    let slow = b.admit(at(64)).unwrap();
    assert!(b.admit(at(66)).is_err());
    b.report(slow, Success, at(67));
    assert_eq!(b.state(at(67)), State::Closed);
}

#[test]
fn leaked_probe_expires_after_one_open_period() {
    let b = opened(Policy::consecutive_failures());
    let lost = b.admit(at(64)).unwrap();
    assert_eq!(b.admit(at(65)).unwrap_err(), RetryAt(at(124)));
    let next = b.admit(at(124)).unwrap();
    assert!(b.admit(at(124)).is_err());
    assert_eq!(b.report(lost, Failed, at(125)), None, "an expired probe's report is ignored");
    b.report(next, Success, at(126));
    assert_eq!(b.state(at(126)), State::Closed);
}

#[test]
fn abandoned_calls_are_not_failures() {
    let b = Breaker::new(Policy::failure_count());
    assert!((0..100).all(|_| call(&b, at(1), Abandoned)));
}

#[test]
fn closing_clears_the_failure_window() {
    let b = opened(Policy { window: Duration::from_secs(3_600), ..Policy::failure_count() });
    assert!(call(&b, at(34), Success));
    fail(&b, [35, 36, 37, 38]);
    assert_eq!(b.state(at(38)), State::Closed);
}

#[test]
fn backwards_clock_keeps_the_window_counts() {
    let b = after_failures(Policy::failure_ratio(), [100; 10]);
    (0..9).for_each(|_| assert!(call(&b, at(50), Success)));
    fail(&b, [50]);
    assert_eq!(b.state(at(50)), State::Open { until: at(80) }, "11 of 20 failed, regardless of the clock");
}

#[test]
fn state_is_half_open_after_the_open_period() {
    let b = opened(Policy::ratio_or_consecutive());
    assert_eq!(b.state(at(33)), State::Open { until: at(34) });
    assert_eq!(
        b.state(at(34)),
        State::HalfOpen,
        "otherwise a balancer that skips open instances would never probe it"
    );
}

#[test]
fn invalid_policy_still_lets_the_breaker_close() {
    let mut policy = Policy::failure_count();
    policy.half_open.admit = 0;
    policy.half_open.close_after = 9;
    policy.trip = vec![Trip::Failures(0)];
    policy.open.growth = f64::NAN;
    let b = Breaker::new(policy);
    fail(&b, [0]);
    assert!(call(&b, at(30), Failed));
    let State::Open { until } = b.state(at(30)) else { panic!("not open") };
    assert!(call(&b, until, Success));
    assert_eq!(b.state(until), State::Closed);
}

/// One call per second for a week, to a callee that fails for the first minute of every hour.
fn rejected_in_a_week(policy: Policy) -> usize {
    let b = Breaker::new(policy);
    (0..7 * 24 * 3600).filter(|s| !call(&b, at(*s), if s % 3600 < 60 { Failed } else { Success })).count()
}

#[test]
fn week_of_hourly_outages_with_fixed_open_period() {
    let rejected = rejected_in_a_week(Policy::failure_count().fixed_open());
    // Each hour: open at :04 for 30 s, one failed probe at :34, 30 s more, closed by the next.
    assert_eq!(rejected, 7 * 24 * (29 + 29));
}

/// The same with a doubling open period: 29 s, the probe at :34, then 59 s, closed at :94.
#[test]
fn week_of_hourly_outages_with_growing_open_period() {
    let rejected = rejected_in_a_week(Policy::failure_count());
    assert_eq!(rejected, 7 * 24 * (29 + 59));
}
