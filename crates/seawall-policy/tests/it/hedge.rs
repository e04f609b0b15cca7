//! Tests hedged requests and their use of the retry budget.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use seawall_policy::retry::hedge::{After, COPIES_MAX, Core, Hedge, Policy};
use seawall_policy::retry::{Budget, BudgetPolicy, COST};
use seawall_policy::{Mono, Rng};

use crate::{at_ms, ms};

/// The delay before the first hedge of an idempotent call.
fn first_delay(hedge: &Hedge, now: Mono) -> Option<Duration> {
    hedge.wait(now, 1, true)
}

fn fixed(delay: u64) -> Policy {
    Policy { after: After::Fixed(ms(delay)), ..Policy::default() }
}

fn assert_about(delay: Option<Duration>, expected: Duration) {
    let close = delay.is_some_and(|delay| delay.abs_diff(expected) <= expected / 32);
    assert!(close, "{delay:?} instead of {expected:?}");
}

#[test]
fn hedge_delay_is_the_measured_p95() {
    let hedge = Hedge::new(Policy::default());
    // 1 to 100 ms in shuffled order, 500 ms apart so that the percentile is recomputed regularly.
    (0..100).for_each(|n| hedge.record(at_ms(n * 500), ms(1 + n * 37 % 100)));
    assert_about(first_delay(&hedge, at_ms(50_000)), ms(95));
}

#[test]
fn hedging_needs_twenty_samples() {
    let hedge = Hedge::new(Policy::default());
    (0..19).for_each(|n| hedge.record(at_ms(n * 1_000), ms(30)));
    assert_eq!(first_delay(&hedge, at_ms(18_000)), None);
    hedge.record(at_ms(19_000), ms(30));
    assert_about(first_delay(&hedge, at_ms(19_000)), ms(30));
}

#[test]
fn respects_max_copies_and_idempotency() {
    let hedge = Hedge::new(fixed(50));
    assert_eq!(hedge.wait(at_ms(0), 1, true), Some(ms(50)));
    assert_eq!(hedge.wait(at_ms(0), 2, true), None);
    assert_eq!(hedge.wait(at_ms(0), 1, false), None);
    let risky = Hedge::new(Policy { idempotent_only: false, max: 2, ..fixed(50) });
    assert_eq!([1, 2, 3].map(|sent| risky.wait(at_ms(0), sent, false)), [Some(ms(50)), Some(ms(50)), None]);
    let invalid = Hedge::new(Policy { max: u32::MAX, ..fixed(50) });
    assert_eq!(invalid.wait(at_ms(0), COPIES_MAX + 1, true), None);
    assert_eq!(invalid.policy().max, u32::MAX);
}

#[test]
fn percentile_expires_with_the_window() {
    let hedge = Hedge::new(Policy::default());
    (0..100).for_each(|n| hedge.record(at_ms(n * 100), ms(30)));
    // The percentile is recomputed every 600 ms, last at 9.6 s.
    assert!(first_delay(&hedge, at_ms(69_599)).is_some());
    assert_eq!(first_delay(&hedge, at_ms(69_600)), None);
    // After the window has expired, one new sample is not enough.
    hedge.record(at_ms(80_000), ms(30));
    assert_eq!(first_delay(&hedge, at_ms(80_000)), None);
}

#[test]
fn slowdown_raises_the_p95_within_three_seconds() {
    let hedge = Hedge::new(Policy::default());
    (0..6_000).for_each(|n| hedge.record(at_ms(n * 10), ms(10)));
    (6_000..6_250).for_each(|n| hedge.record(at_ms(n * 10), ms(500)));
    assert_about(first_delay(&hedge, at_ms(62_500)), ms(10));
    (6_250..6_400).for_each(|n| hedge.record(at_ms(n * 10), ms(500)));
    assert_about(first_delay(&hedge, at_ms(64_000)), ms(500));
}

/// Retries and hedges to one callee that, from second 60, is ten times slower and fails half of its calls.
#[test]
fn shared_budget_bounds_hedges_and_retries() {
    let (hedge, budget) = (Hedge::new(Policy::default()), Budget::new(BudgetPolicy::default()));
    let mut rng = Rng::new(9);
    let (mut calls, mut hedges, mut retries) = ([0u32; 2], [0u32; 2], [0u32; 2]);
    for call in 0..120_000 {
        let (now, phase) = (at_ms(call), usize::from(call >= 60_000));
        calls[phase] += 1;
        budget.deposit(now);
        let latency = ms([10, 100][phase]).mul_f64(0.5 + rng.unit());
        let is_slow = hedge.wait(now, 1, true).is_some_and(|delay| delay < latency);
        hedges[phase] += u32::from(is_slow && budget.withdraw(now, COST));
        let failed = phase == 1 && rng.unit() < 0.5;
        retries[phase] += u32::from(failed && budget.withdraw(now, COST));
        hedge.record(now, latency);
    }
    // Healthy: only calls beyond the p95 are hedged, far below the budget.
    assert!((calls[0] / 25..calls[0] / 16).contains(&hedges[0]), "{hedges:?}");
    // Degraded: together they get 20 % plus 10 per second plus 3, plus the credit saved in the previous ten
    // seconds.
    let together = hedges[1] + retries[1];
    assert!((12_000..=12_000 + 600 + 2_103).contains(&together), "{hedges:?} {retries:?}");
    assert!(hedges[1] > 500 && retries[1] > 500, "{hedges:?} {retries:?}");
}

/// The steady-state fraction of hedged calls. `measure` gives the latency to record for a hedged call, from
/// the first copy's latency, the hedge delay and the second copy's latency.
fn hedge_rate(measure: impl Fn(Duration, Duration, Duration) -> Duration) -> f64 {
    let (hedge, mut rng) = (Hedge::new(Policy::default()), Rng::new(4));
    // Exponential, 10 ms on average.
    let mut draw = || ms(10).mul_f64(-(1.0 - rng.unit()).ln());
    let mut hedged = 0;
    // 100 calls per second for 15 minutes; only the last third is counted.
    for call in 0..90_000 {
        let (now, latency) = (at_ms(call * 10), draw());
        match hedge.wait(now, 1, true).filter(|delay| *delay < latency) {
            None => hedge.record(now, latency),
            Some(delay) => {
                hedged += u32::from(call >= 60_000);
                hedge.record(now, measure(latency, delay, draw()));
            }
        }
    }
    f64::from(hedged) / 30_000.0
}

#[test]
fn recording_total_latency_keeps_hedge_rate_stable() {
    let rate = hedge_rate(|first, delay, second| first.min(delay + second));
    assert!((0.04..0.06).contains(&rate), "{rate}");
}

/// Shows why the module docs insist on recording the total latency.
#[test]
fn recording_winning_copy_latency_doubles_hedge_rate() {
    let rate = hedge_rate(|first, delay, second| if delay + second < first { second } else { first });
    assert!((0.08..0.12).contains(&rate), "{rate}");
}

#[test]
fn default_policy_is_valid_and_round_trips() {
    let default = Policy::default();
    assert_eq!(default.check(), Vec::<String>::new());
    let text = "after = \"p95\"\nmax = 1\nidempotent_only = true\nwindow = \"1m\"\n";
    assert_eq!(toml::to_string(&default).unwrap(), text);
    assert_eq!(toml::from_str::<Policy>(text).unwrap(), default);
    assert_eq!((default.amplification(), Policy { max: 9, ..default }.amplification()), (2, 4));
}

#[test]
fn delay_parses_as_percentile_or_duration() {
    let parse = |text: &str| text.parse::<After>();
    assert_eq!(parse("p99.9"), Ok(After::Percentile(99.9)));
    assert_eq!(parse("50ms"), Ok(After::Fixed(ms(50))));
    for text in
        ["", "p", "p0", "p100", "p-5", "p9e1", "pinf", "pNaN", "p95%", "p99.9999", "p.", "95", "50", "P95"]
    {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(&format!("{text:?}")) && error.contains("\"p95\""), "{error}");
    }
    assert!(toml::from_str::<Policy>("after = 50").is_err());
    assert!(toml::from_str::<Policy>("copies = 1").is_err());
}

#[test]
fn check_reports_all_problems_with_hints() {
    let policy = Policy { after: After::Percentile(49.9), max: 0, window: ms(0), ..Policy::default() };
    let problems = policy.check();
    assert_eq!(problems.len(), 3, "{problems:#?}");
    assert!(problems.iter().all(|line| line.contains(": use") && line.contains("; got")), "{problems:#?}");
    let nan =
        Policy { after: After::Percentile(f64::NAN), max: 4, window: ms(3_600_001), ..Policy::default() };
    assert_eq!(nan.check().len(), 3, "{:#?}", nan.check());
    assert_eq!(fixed(0).check().len(), 1);
    for percent in [50.0, 99.9] {
        assert!(Policy { after: After::Percentile(percent), ..Policy::default() }.check().is_empty());
    }
}

#[test]
fn policy_explains_itself() {
    assert_eq!(
        Policy::default().explain(),
        [
            "95 % of the calls complete within the p95.",
            "If there is no response by then, the call is also sent to another callee.",
            "The percentile is measured over the last 1m.",
            "No call is hedged until 20 calls have been measured.",
            "About 5 % of the calls are hedged.",
            "The first response is used.",
            "One call becomes at most 2.",
            "Copies draw on the retry budget; none are sent when it is exhausted.",
            "Only idempotent calls are hedged.",
        ]
    );
    let text = Policy { max: 2, idempotent_only: false, ..fixed(50) }.explain().join(" ");
    assert!(text.starts_with("If there is no response after 50ms, "), "{text}");
    assert!(text.contains("at most 3, with the same delay before each copy."), "{text}");
    assert!(text.ends_with("Non-idempotent calls are hedged too."), "{text}");
}

#[test]
fn wait_and_record_do_not_allocate() {
    let hedge = Hedge::new(Policy::default());
    let info = allocation_counter::measure(|| {
        for n in 0..10_000 {
            hedge.record(at_ms(n * 50), ms(n % 70));
            let _ = first_delay(&hedge, at_ms(n * 50));
        }
    });
    assert_eq!(info.count_total, 0);
}

proptest! {
    #[test]
    fn parsed_delay_round_trips(text in "[p0-9.mshe+-]{0,9}") {
        if let Ok(after) = text.parse::<After>() {
            prop_assert_eq!(String::from(after).parse(), Ok(after));
        }
    }

    #[test]
    fn wrapper_matches_core_on_one_thread(
        percent in prop_oneof![Just(50.0), Just(95.0), Just(99.9)],
        seconds in 1u64..100,
        calls in vec((0u64..3_000, 1u64..1_000, 1u32..4, any::<bool>()), 1..200),
        skew in 0u64..3_000,
    ) {
        let window = Duration::from_secs(seconds);
        let policy = Policy { after: After::Percentile(percent), max: 2, window, ..Policy::default() };
        let (shared, mut core) = (Hedge::new(policy.clone()), Core::new(policy));
        let mut time = 10_000;
        for (i, (elapsed, latency, sent, idempotent)) in calls.into_iter().enumerate() {
            time += elapsed / 10;
            let now = at_ms(if i % 5 == 0 { time - skew } else { time });
            prop_assert_eq!(shared.wait(now, sent, idempotent), core.wait(now, sent, idempotent));
            shared.record(now, ms(latency));
            core.record(now, ms(latency));
            // Compare again much later, when the cached delay may have expired.
            let later = now + Duration::from_millis(elapsed * 20);
            prop_assert_eq!(shared.wait(later, sent, idempotent), core.wait(later, sent, idempotent));
        }
    }
}
