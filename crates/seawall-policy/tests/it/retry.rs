//! Tests the retry presets and retry amplification across layers.

use std::time::Duration;

use proptest::prelude::*;
use seawall_policy::Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};
use seawall_policy::retry::{
    ATTEMPTS_MAX, Attempt, AttemptResult, Backoff, HEADER, Jitter, Next, PRESETS, Policy, Reason,
    amplification, preset,
};
use seawall_policy::{Outcome, Rng};

use crate::ms;

const NEVER: Duration = Duration::MAX;

fn next(policy: &Policy, attempt: u32, outcome: Outcome) -> Next {
    policy.next(attempt, outcome, true, Duration::ZERO, NEVER, &mut Rng::new(1))
}

/// A first attempt of an idempotent call without a deadline.
fn first_attempt(outcome: Outcome, retry_after: Option<Duration>) -> AttemptResult {
    AttemptResult { attempt: 1, outcome, idempotent: true, elapsed: ms(0), deadline_left: NEVER, retry_after }
}

/// The delays in milliseconds, without jitter, between attempts that all end with `outcome`.
fn delays(policy: Policy, outcome: Outcome) -> Vec<u64> {
    let policy = Policy { jitter: Jitter::None, ..policy };
    let delay = |attempt| match next(&policy, attempt, outcome) {
        Next::Again { after, .. } | Next::Elsewhere { after, .. } => Some(after.as_millis() as u64),
        Next::Stop(reason) => {
            assert_eq!(reason, Reason::Attempts);
            None
        }
    };
    (1..100).map_while(delay).collect()
}

/// The same with ten attempts, to reach the longest delay.
fn delays_for_ten(policy: Policy, outcome: Outcome) -> Vec<u64> {
    delays(Policy { attempts: 10, within: NEVER, ..policy }, outcome)
}

/// The outcomes that the policy retries after a first attempt.
fn retried(policy: &Policy) -> Vec<Outcome> {
    let failures = [Failed, Timeout, Unreachable, Overloaded];
    failures.into_iter().filter(|o| !matches!(next(policy, 1, *o), Next::Stop(_))).collect()
}

#[test]
fn fast_read_waits_10_20_and_40_ms() {
    assert_eq!(delays(Policy::fast_read(), Timeout), [10, 20, 40]);
    assert_eq!(delays(Policy::fast_read_low_jitter(), Timeout), [10, 20, 40]);
}

#[test]
fn fast_read_delay_is_capped_at_100_ms() {
    assert_eq!(delays_for_ten(Policy::fast_read(), Timeout), [10, 20, 40, 80, 100, 100, 100, 100, 100]);
}

#[test]
fn fast_read_retries_timeout_unreachable_and_overload() {
    let expected = [Timeout, Unreachable, Overloaded];
    assert_eq!(retried(&Policy::fast_read()), expected);
}

#[test]
fn idempotent_write_retries_twice_and_needs_a_key() {
    assert_eq!(delays(Policy::idempotent_write(), Unreachable), [50, 100]);
    let keyless = Policy::idempotent_write().next(1, Timeout, false, ms(0), NEVER, &mut Rng::new(1));
    assert_eq!(keyless, Next::Stop(Reason::NotIdempotent));
}

#[test]
fn idempotent_write_delay_is_capped_at_200_ms() {
    assert_eq!(
        delays_for_ten(Policy::idempotent_write(), Timeout),
        [50, 100, 200, 200, 200, 200, 200, 200, 200]
    );
}

#[test]
fn idempotent_write_retries_timeout_and_unreachable() {
    assert_eq!(retried(&Policy::idempotent_write()), [Timeout, Unreachable]);
}

#[test]
fn server_error_retries_idempotent_requests_twice() {
    assert_eq!(delays(Policy::server_error(), Failed), [100, 200]);
    assert_eq!(next(&Policy::server_error(), 1, Timeout), Next::Stop(Reason::Class));
    assert_eq!(retried(&Policy::server_error()), [Failed, Overloaded]);
    let post = Policy::server_error().next(1, Failed, false, ms(0), NEVER, &mut Rng::new(1));
    assert_eq!(post, Next::Stop(Reason::NotIdempotent));
}

#[test]
fn connect_failure_retries_any_request_immediately() {
    let policy = Policy::connect_failure();
    assert_eq!(delays(policy.clone(), Unreachable), [0, 0, 0]);
    assert_eq!((policy.backoff.base, policy.backoff.max), (ms(0), ms(0)));
    let post = policy.next(1, Unreachable, false, ms(0), NEVER, &mut Rng::new(1));
    assert_eq!(post, Next::Again { after: ms(0), cost: 1 });
    assert_eq!(retried(&policy), [Unreachable]);
}

#[test]
fn timeout_once_retries_with_a_longer_timeout() {
    let policy = Policy::timeout_once();
    assert_eq!(delays(policy.clone(), Timeout), [0]);
    assert_eq!([1, 2].map(|attempt| policy.timeout(attempt, ms(200))), [ms(200), ms(300)]);
    assert_eq!(retried(&policy), [Timeout]);
}

#[test]
fn discovery_waits_100_and_500_ms() {
    for policy in [Policy::discovery(), Policy::discovery_no_jitter()] {
        assert_eq!(delays(policy, Unreachable), [100, 500]);
    }
}

/// The schedule's last delay repeats instead of running out of range.
#[test]
fn discovery_repeats_its_last_delay() {
    assert_eq!(delays(Policy { attempts: 4, ..Policy::discovery() }, Timeout), [100, 500, 2_000]);
    assert_eq!(delays_for_ten(Policy::discovery(), Timeout)[2..], [2_000; 7]);
}

#[test]
fn discovery_retries_timeout_and_unreachable() {
    assert_eq!(retried(&Policy::discovery()), [Timeout, Unreachable]);
}

#[test]
fn server_error_delay_is_capped_at_5_seconds() {
    let many = delays_for_ten(Policy::server_error(), Failed);
    assert_eq!(many, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000]);
}

#[test]
fn overload_is_retried_elsewhere_at_double_cost() {
    let policy = Policy { jitter: Jitter::None, ..Policy::fast_read() };
    assert_eq!(next(&policy, 1, Overloaded), Next::Elsewhere { after: ms(10), cost: 2 });
    assert_eq!(next(&policy, 1, Timeout), Next::Again { after: ms(10), cost: 1 });
    assert_eq!(next(&Policy::idempotent_write(), 1, Overloaded), Next::Stop(Reason::Class));
}

#[test]
fn success_and_abandoned_calls_are_not_retried() {
    for outcome in [Success, Abandoned] {
        assert_eq!(next(&Policy::default(), 1, outcome), Next::Stop(Reason::Done));
    }
}

#[test]
fn no_retry_starts_after_the_deadline() {
    let policy = Policy { jitter: Jitter::None, ..Policy::server_error() };
    let with = |elapsed, left| policy.next(1, Failed, true, elapsed, left, &mut Rng::new(1));
    assert_eq!(with(ms(0), ms(100)), Next::Stop(Reason::Deadline));
    assert_eq!(with(ms(0), ms(101)), Next::Again { after: ms(100), cost: 1 });
    assert_eq!(with(ms(9_900), NEVER), Next::Stop(Reason::Deadline));
    assert_eq!(with(ms(9_899), NEVER), Next::Again { after: ms(100), cost: 1 });
}

#[test]
fn retry_after_is_honoured_within_the_deadline() {
    let policy = Policy { jitter: Jitter::None, ..Policy::default() };
    let with = |outcome, retry_after, deadline_left| {
        let result =
            AttemptResult { elapsed: ms(50), deadline_left, ..first_attempt(outcome, Some(retry_after)) };
        policy.next_after(&result, &mut Rng::new(1))
    };
    let second = ms(1_000);
    assert_eq!(with(Overloaded, second, NEVER), Next::Elsewhere { after: ms(1_100), cost: 2 });
    assert_eq!(with(Failed, second, ms(1_101)), Next::Again { after: ms(1_100), cost: 1 });
    assert_eq!(with(Failed, second, ms(1_100)), Next::Stop(Reason::Deadline));
    assert_eq!(
        with(Failed, ms(9_850), NEVER),
        Next::Stop(Reason::Deadline),
        "exceeds the policy's `within` of 10 s"
    );
    assert_eq!(with(Failed, NEVER, NEVER), Next::Stop(Reason::Deadline));
}

#[test]
fn jitter_is_added_to_retry_after() {
    let mut rng = Rng::new(3);
    let result = first_attempt(Overloaded, Some(ms(1_000)));
    let mut retry_times: Vec<u64> = (0..100)
        .map(|_| match Policy::default().next_after(&result, &mut rng) {
            Next::Elsewhere { after, .. } => after.as_millis() as u64,
            other => panic!("{other:?}"),
        })
        .collect();
    retry_times.sort_unstable();
    assert!(retry_times[0] >= 1_000 && retry_times[99] < 1_100, "{retry_times:?}");
    assert!(retry_times[0] < 1_010 && retry_times[99] >= 1_090, "{retry_times:?}");
}

#[test]
fn jitter_covers_its_configured_range() {
    for (policy, outcome, low, high) in [
        (Policy::fast_read_low_jitter(), Timeout, 8_000, 12_000),
        (Policy::idempotent_write_low_jitter(), Timeout, 40_000, 60_000),
        (Policy::server_error_low_jitter(), Failed, 100_000, 110_000),
        (Policy::discovery_no_jitter(), Timeout, 100_000, 100_000),
        (Policy::fast_read(), Timeout, 0, 10_000),
        (Policy::idempotent_write(), Timeout, 0, 50_000),
        (Policy::server_error(), Failed, 0, 100_000),
        (Policy::discovery(), Timeout, 0, 100_000),
    ] {
        let mut rng = Rng::new(5);
        let samples: Vec<u64> = (0..10_000)
            .map(|_| match policy.next(1, outcome, true, ms(0), NEVER, &mut rng) {
                Next::Again { after, .. } => after.as_micros() as u64,
                other => panic!("{other:?}"),
            })
            .collect();
        let (min, max) = (*samples.iter().min().unwrap(), *samples.iter().max().unwrap());
        let hundredth = (high - low) / 100;
        assert!((low..=low + hundredth).contains(&min), "{min} for {policy:?}");
        assert!((high - hundredth..=high).contains(&max), "{max} for {policy:?}");
    }
}

/// Pins the exact ratios, which the sampling test only checks approximately.
#[test]
fn jitter_variants_have_exact_ratios() {
    let fifth = Jitter::Symmetric { ratio: 0.2 };
    let jitter =
        [Policy::fast_read_low_jitter(), Policy::idempotent_write_low_jitter()].map(|policy| policy.jitter);
    assert_eq!(jitter, [fifth, fifth]);
    assert_eq!(Policy::server_error_low_jitter().jitter, Jitter::Additive { ratio: 0.1 });
    assert_eq!(Policy::discovery_no_jitter().jitter, Jitter::None);
}

#[test]
fn jitter_variants_differ_only_in_jitter() {
    for name in PRESETS {
        if let Some(base) = name.strip_suffix("-low-jitter").or(name.strip_suffix("-no-jitter")) {
            let (base, variant) = (preset(base).unwrap(), preset(name).unwrap());
            assert_ne!(base, variant);
            assert_eq!(base, Policy { jitter: base.jitter, ..variant });
        }
    }
}

#[test]
fn preset_names_map_to_their_constructors() {
    let named = [
        ("fast-read", Policy::fast_read()),
        ("fast-read-low-jitter", Policy::fast_read_low_jitter()),
        ("idempotent-write", Policy::idempotent_write()),
        ("idempotent-write-low-jitter", Policy::idempotent_write_low_jitter()),
        ("server-error", Policy::server_error()),
        ("server-error-low-jitter", Policy::server_error_low_jitter()),
        ("connect-failure", Policy::connect_failure()),
        ("timeout-once", Policy::timeout_once()),
        ("discovery", Policy::discovery()),
        ("discovery-no-jitter", Policy::discovery_no_jitter()),
    ];
    assert_eq!(PRESETS, named.each_ref().map(|(name, _)| *name));
    for (name, policy) in named {
        assert_eq!(preset(name), Some(policy), "{name}");
    }
    assert_eq!(preset("slow-read"), None);
}

#[test]
fn presets_are_valid_and_round_trip() {
    for policy in PRESETS.iter().filter_map(|name| preset(name)).chain([Policy::default()]) {
        assert_eq!(policy.check(), Vec::<String>::new());
        let text = toml::to_string(&policy).unwrap();
        assert_eq!(toml::from_str::<Policy>(&text).unwrap(), policy, "{text}");
    }
}

#[test]
fn default_policy_has_the_documented_values() {
    let policy = Policy::default();
    assert_eq!(delays(policy.clone(), Failed), [100, 200]);
    assert_eq!(delays_for_ten(policy.clone(), Failed)[6..], [5_000; 3]);
    assert_eq!(retried(&policy).len(), 4);
    assert!(policy.idempotent_only && !policy.below_a_retry);
    assert_eq!((policy.within, policy.jitter), (ms(10_000), Jitter::Full));
    assert_eq!(policy.timeout(3, ms(200)), ms(200));
}

#[test]
fn parses_the_schema_and_rejects_unknown_values() {
    let policy: Policy = toml::from_str(
        "attempts = 4
         backoff = { base = '10ms', factor = 2.0, max = '100ms' }
         jitter = { kind = 'symmetric', ratio = 0.2 }
         on = ['timeout', 'unreachable', 'overloaded']
         below_a_retry = false",
    )
    .unwrap();
    assert_eq!(policy, Policy::fast_read_low_jitter());
    for text in [
        "max = 3",
        "on = ['504']",
        "jitter = { kind = 'some' }",
        "jitter = { kind = 'symmetric', ration = 1.0 }",
        "backoff = { base = 10 }",
    ] {
        assert!(toml::from_str::<Policy>(text).is_err(), "{text}");
    }
}

#[test]
fn check_reports_all_problems_with_hints() {
    let policy = Policy {
        attempts: 0,
        backoff: Backoff { schedule: vec![], base: ms(10), factor: 0.5, max: ms(1) },
        jitter: Jitter::Symmetric { ratio: 2.0 },
        within: ms(0),
        timeout_growth: f64::NAN,
        ..Policy::default()
    };
    let problems = policy.check();
    assert_eq!(problems.len(), 6, "{problems:#?}");
    let has_hint = |line: &String| line.contains(": use") && line.contains("; got");
    assert!(problems.iter().all(has_hint), "{problems:#?}");
    let too_short = Policy { within: ms(300), ..Policy::default() };
    assert!(too_short.check()[0].contains("total delay, 300ms"), "{:?}", too_short.check());
    let schedule = Backoff { schedule: vec![ms(1); 10], ..Backoff::default() };
    let schedule_problems = Policy { backoff: schedule, on: vec![], ..Policy::default() }.check();
    assert!(schedule_problems.len() == 2 && schedule_problems.iter().all(has_hint), "{schedule_problems:#?}");
}

#[test]
fn attempt_header_cuts_amplification_from_48_to_9() {
    let client = Policy { attempts: 4, ..Policy::discovery() };
    let layers = [Policy::fast_read(), Policy::server_error(), client];
    assert_eq!(layers.each_ref().map(Policy::amplification), [4, 3, 4]);
    assert_eq!(amplification(&layers.each_ref()), 1 + 3 + 2 + 3);
    let nested = layers.map(|layer| Policy { below_a_retry: true, ..layer });
    assert_eq!(amplification(&nested.each_ref()), 48);
    assert_eq!(amplification(&[]), 1);
}

/// Simulates the chain above, with every call to the last callee failing.
#[test]
fn serving_a_retry_suppresses_nested_retries() {
    fn serve(layers: &[Policy], serving: Attempt) -> u64 {
        let Some((policy, below)) = layers.split_first() else { return 1 };
        let (mut calls, mut attempt) = (serve(below, serving), serving);
        for count in 1.. {
            let next = policy.next(count, Timeout, true, ms(0), NEVER, &mut Rng::new(1));
            if !policy.retries_below(serving) || matches!(next, Next::Stop(_)) {
                break;
            }
            attempt = attempt.next();
            calls += serve(below, attempt);
        }
        calls
    }
    let layer = |attempts, below_a_retry| Policy { attempts, below_a_retry, ..Policy::default() };
    let flat = [4, 3, 4].map(|attempts| layer(attempts, false));
    assert_eq!(serve(&flat, Attempt::FIRST), 9);
    assert_eq!(serve(&flat, Attempt::parse("2").unwrap()), 1);
    let nested = [4, 3, 4].map(|attempts| layer(attempts, true));
    assert_eq!(serve(&nested, Attempt::FIRST), 48);
    let mixed = [layer(4, true), layer(3, false), layer(4, true)];
    assert_eq!(serve(&mixed, Attempt::FIRST), amplification(&mixed.each_ref()));
}

#[test]
fn attempt_header_round_trips_and_saturates() {
    let mut attempt = Attempt::FIRST;
    for number in 1..=ATTEMPTS_MAX {
        assert_eq!((attempt.number(), attempt.is_retry()), (number, number > 1));
        assert_eq!(attempt.header_value(), number.to_string());
        assert_eq!(Attempt::parse(&format!(" {number} ")), Ok(attempt));
        attempt = attempt.next();
    }
    assert_eq!(attempt.number(), ATTEMPTS_MAX, "the attempt number saturates");
    assert_eq!(HEADER, "x-seawall-attempt");
}

#[test]
fn invalid_attempt_header_is_rejected_with_a_hint() {
    for value in ["", " ", "0", "-1", "+1", "01", "11", "1.0", "1st", "٣", "99999999999999999999"] {
        let error = Attempt::parse(value).unwrap_err().to_string();
        assert!(error.contains("x-seawall-attempt") && error.contains("1 to 10"), "{error}");
    }
}

#[test]
fn policy_explains_itself() {
    assert_eq!(
        Policy::fast_read_low_jitter().explain(),
        [
            "A call is attempted at most 4 times in total.",
            "The delays between attempts are 10ms, 20ms and 40ms.",
            "Each is up to 20 % longer or shorter.",
            "It is retried when the callee times out, cannot be reached or reports overload.",
            "After an overload response, the retry goes only to another callee, at double cost.",
            "Only idempotent calls are retried.",
            "No attempt starts later than 10s after the first.",
            "While it serves a request that is itself a retry, it does not retry.",
        ]
    );
    let nested = Policy { below_a_retry: true, ..Policy::timeout_once() };
    assert_eq!(
        nested.explain(),
        [
            "A call is attempted at most 2 times in total.",
            "Retries start immediately.",
            "It is retried when the callee times out.",
            "Only idempotent calls are retried.",
            "No attempt starts later than 10s after the first.",
            "Each attempt's timeout is 1.5 times the previous one.",
            "While it serves a request that is itself a retry, it still retries, so retries multiply \
                 across layers.",
        ]
    );
    let once = Policy { attempts: 1, ..Policy::default() };
    assert_eq!(once.explain(), ["A call is attempted once and never retried."]);
    let explanation = |name: &str| preset(name).unwrap().explain().join(" ");
    assert!(explanation("connect-failure").contains("Non-idempotent calls are retried too."));
    assert!(explanation("server-error-low-jitter").contains("Each is up to 10 % longer."));
    assert!(explanation("discovery-no-jitter").contains("There is no jitter"));
    assert!(explanation("discovery").contains("randomized between zero and its full length"));
}

#[test]
fn retry_decision_does_not_allocate() {
    let (policy, mut rng) = (Policy::fast_read_low_jitter(), Rng::new(1));
    let info = allocation_counter::measure(|| {
        for attempt in 1..6 {
            let next = policy.next(attempt, Timeout, true, ms(0), NEVER, &mut rng);
            let attempt = Attempt::parse("2").map(|attempt| attempt.next().header_value());
            assert!(attempt == Ok("3") && next != Next::Stop(Reason::Class));
        }
    });
    assert_eq!(info.count_total, 0);
}

proptest! {
    #[test]
    fn only_canonical_attempt_numbers_parse(text in ".{0,20}") {
        if let Ok(attempt) = Attempt::parse(&text) {
            prop_assert_eq!(text.trim(), attempt.header_value());
        }
    }

    /// For any policy and attempt, the delay ends before the deadline and honours `Retry-After`, and retries
    /// stop at the attempt limit.
    #[test]
    fn retries_always_respect_the_policy_limits(
        attempts in 0u32..20,
        attempt in 0u32..20,
        base in 0u64..10_000,
        left in 0u64..10_000,
        elapsed in 0u64..20_000,
        retry_after in proptest::option::of(0u64..10_000),
        seed: u64,
    ) {
        let policy = Policy {
            attempts,
            backoff: Backoff { base: ms(base), ..Backoff::default() },
            ..Policy::default()
        };
        let result = AttemptResult {
            attempt,
            outcome: Failed,
            idempotent: true,
            elapsed: ms(elapsed),
            deadline_left: ms(left),
            retry_after: retry_after.map(ms),
        };
        match policy.next_after(&result, &mut Rng::new(seed)) {
            Next::Again { after, cost } => {
                prop_assert!(attempt < policy.amplification() && cost == 1);
                prop_assert!(after >= ms(retry_after.unwrap_or(0)) && after < ms(left));
                prop_assert!(ms(elapsed) + after < policy.within);
            }
            Next::Elsewhere { .. } => prop_assert!(false, "the outcome was not an overload"),
            Next::Stop(reason) => {
                prop_assert_eq!(reason == Reason::Attempts, attempt >= policy.amplification());
            }
        }
    }
}
