//! Tests the budget shared by retries and hedges: by default 20 % plus 10 per second over 10 s.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use seawall_policy::retry::{Budget, BudgetPolicy, Core, Next, Policy};
use seawall_policy::{Mono, Outcome, Rng};

use crate::at_ms;

/// A budget funded only by calls.
fn by_ratio(ratio: f64) -> BudgetPolicy {
    BudgetPolicy { ratio, per_second: 0, min_concurrency: 0, ..BudgetPolicy::default() }
}

fn deposit(budget: &Budget, now: Mono, calls: u32) {
    (0..calls).for_each(|_| budget.deposit(now));
}

/// How many of `requested` withdrawals are granted.
fn granted(budget: &Budget, now: Mono, cost: u32, requested: u32) -> usize {
    (0..requested).filter(|_| budget.withdraw(now, cost)).count()
}

/// Calls per second that a dead callee sees when it is called at this rate for a minute, with up to four
/// attempts each.
fn calls_on_a_dead_callee(per_second: u64, budget: Option<&Budget>) -> u64 {
    let (policy, mut rng, mut calls) = (Policy::fast_read(), Rng::new(1), 0);
    for request in 0..60 * per_second {
        let mut now = at_ms(request * 1_000 / per_second);
        if let Some(budget) = budget {
            budget.deposit(now);
        }
        for attempt in 1.. {
            calls += 1;
            match policy.next(attempt, Outcome::Timeout, true, Duration::ZERO, Duration::MAX, &mut rng) {
                Next::Again { after, cost } if budget.is_none_or(|b| b.withdraw(now, cost)) => {
                    now = now + after
                }
                _ => break,
            }
        }
    }
    calls / 60
}

#[test]
fn budget_limits_retries_to_a_dead_callee() {
    assert_eq!(calls_on_a_dead_callee(1_000, None), 4_000);
    let calls = calls_on_a_dead_callee(1_000, Some(&Budget::new(BudgetPolicy::default())));
    // A whole window's reserve can be spent in the first second, so the one-minute average is slightly
    // higher.
    assert!((1_190..=1_215).contains(&calls), "{calls}");
}

#[test]
fn light_traffic_can_use_all_its_retries() {
    assert_eq!(calls_on_a_dead_callee(2, Some(&Budget::new(BudgetPolicy::default()))), 2 * 4);
}

#[test]
fn reserve_is_available_before_any_call() {
    let budget = Budget::new(BudgetPolicy::default());
    assert_eq!(granted(&budget, at_ms(0), 1, 1_000), 103);
    assert!(!budget.withdraw(at_ms(9_999), 1));
    assert_eq!(granted(&budget, at_ms(10_000), 1, 1_000), 103);
}

#[test]
fn ratio_funds_retries_in_proportion_to_calls() {
    let budget = Budget::new(by_ratio(0.2));
    deposit(&budget, at_ms(5), 10_000);
    assert_eq!(granted(&budget, at_ms(5), 1, 10_000), 2_000);
}

#[test]
fn retry_after_overload_costs_double() {
    let policy = Policy::fast_read();
    let busy = policy.next(1, Outcome::Overloaded, true, Duration::ZERO, Duration::MAX, &mut Rng::new(1));
    let Next::Elsewhere { cost, .. } = busy else { panic!("{busy:?}") };
    let budget = Budget::new(BudgetPolicy::default());
    deposit(&budget, at_ms(5), 10_000);
    assert_eq!(granted(&budget, at_ms(5), cost, 10_000), 2_103 / 2);
    assert!(budget.withdraw(at_ms(5), 1), "one unit should be left over");
}

#[test]
fn min_concurrency_lets_a_few_calls_retry() {
    let budget = Budget::new(BudgetPolicy { min_concurrency: 3, ..by_ratio(0.2) });
    for second in [0, 10, 20] {
        deposit(&budget, at_ms(second * 1_000), 3);
        assert_eq!(granted(&budget, at_ms(second * 1_000 + 500), 1, 10), 3, "at {second} s");
    }
    let no_reserve = Budget::new(by_ratio(0.2));
    deposit(&no_reserve, at_ms(0), 3);
    assert_eq!(granted(&no_reserve, at_ms(500), 1, 10), 0);
}

#[test]
fn hedges_and_retries_share_the_balance() {
    let budget = Budget::new(by_ratio(0.2));
    deposit(&budget, at_ms(5), 100);
    let (retries, hedges) = (granted(&budget, at_ms(6), 1, 15), granted(&budget, at_ms(6), 1, 15));
    assert_eq!((retries, hedges), (15, 5));
}

#[test]
fn credit_and_debt_expire_with_their_bucket() {
    let budget = Budget::new(by_ratio(0.5));
    deposit(&budget, at_ms(999), 10);
    assert_eq!(granted(&budget, at_ms(9_999), 1, 3), 3);
    // The calls' bucket expires, and their unspent credit with it.
    assert_eq!(granted(&budget, at_ms(10_000), 1, 3), 0);
    // Three retries outlive the calls that paid for them, so the next six calls repay that debt.
    deposit(&budget, at_ms(10_000), 6);
    assert_eq!(granted(&budget, at_ms(10_000), 1, 3), 0);
    deposit(&budget, at_ms(10_000), 4);
    assert_eq!(granted(&budget, at_ms(10_000), 1, 3), 2);
    // The credit returns when those three retries expire.
    assert_eq!(granted(&budget, at_ms(19_000), 1, 9), 3);
}

#[test]
fn long_idle_period_resets_the_balance() {
    let policy = BudgetPolicy { min_concurrency: 2, ..by_ratio(1.0) };
    let budget = Budget::new(policy);
    deposit(&budget, at_ms(3_000), 50);
    assert_eq!(granted(&budget, at_ms(3_600_000), 1, 100), 2);
    assert_eq!(granted(&budget, at_ms(3_609_999), 1, 100), 0);
    assert_eq!(granted(&budget, at_ms(7_200_000), 1, 100), 2);
}

#[test]
fn ratio_is_exact_or_rounded_down() {
    for percent in 0..=100u32 {
        let budget = Budget::new(by_ratio(f64::from(percent) / 100.0));
        deposit(&budget, at_ms(0), 100);
        assert_eq!(granted(&budget, at_ms(0), 1, 101), percent as usize);
    }
    let third = Budget::new(by_ratio(1.0 / 3.0));
    deposit(&third, at_ms(0), 3_000_000);
    assert_eq!(granted(&third, at_ms(0), 1, 1_000_001), 999_999);
}

#[test]
fn default_policy_is_valid_and_round_trips() {
    let default = BudgetPolicy::default();
    assert_eq!((default.ratio, default.per_second, default.min_concurrency), (0.2, 10, 3));
    assert_eq!(default.window, Duration::from_secs(10));
    assert_eq!(default.check(), Vec::<String>::new());
    let text = "ratio = 0.2\nper_second = 10\nwindow = \"10s\"\nmin_concurrency = 3\n";
    assert_eq!(toml::to_string(&default).unwrap(), text);
    assert_eq!(toml::from_str::<BudgetPolicy>(text).unwrap(), default);
    assert!(toml::from_str::<BudgetPolicy>("hedge_shares = true").is_err());
}

#[test]
fn check_reports_all_problems_with_hints() {
    let policy =
        BudgetPolicy { ratio: 20.0, per_second: 1_000_001, window: Duration::ZERO, min_concurrency: 1_001 };
    let problems = policy.check();
    assert_eq!(problems.len(), 4, "{problems:#?}");
    assert!(problems.iter().all(|line| line.contains(": use") && line.contains("; got")), "{problems:#?}");
    let long = BudgetPolicy { window: Duration::from_secs(3_601), ..BudgetPolicy::default() };
    assert_eq!(long.check().len(), 1);
    assert!(long.check()[0].starts_with("window: use 1h or less"), "{:?}", long.check());
}

#[test]
fn invalid_policy_uses_nearest_valid_values() {
    let too_large = BudgetPolicy {
        ratio: f64::INFINITY,
        per_second: u32::MAX,
        window: Duration::MAX,
        min_concurrency: u32::MAX,
    };
    let budget = Budget::new(too_large);
    // A million per second for an hour, plus a thousand; then one per call.
    assert!(budget.withdraw(at_ms(0), 3_600_001_000));
    assert!(!budget.withdraw(at_ms(0), 1));
    budget.deposit(at_ms(0));
    assert!(budget.withdraw(at_ms(0), 1) && !budget.withdraw(at_ms(0), 1));
    assert!(!budget.withdraw(at_ms(1), u32::MAX));

    let too_small = BudgetPolicy { window: Duration::ZERO, ..by_ratio(f64::NAN) };
    let budget = Budget::new(too_small);
    budget.deposit(at_ms(0));
    assert!(!budget.withdraw(at_ms(0), 1));
    assert!(budget.withdraw(Mono(u64::MAX), 0));
}

#[test]
fn policy_explains_itself() {
    assert_eq!(
        BudgetPolicy::default().explain(),
        [
            "Retries and hedges (duplicates of slow calls) share one budget over a window of 10s.",
            "Within any 10s, they may add 20 % to the number of calls.",
            "Another 10 a second, 100 in 10s, are allowed regardless of call volume.",
            "Another 3 are allowed in any 10s, for callers with little traffic.",
            "The whole budget for 10s may be spent at once.",
            "A callee that is down and called 1000 times a second sees about 1210 calls a second.",
            "A retry on another callee after an overload response costs double.",
            "When the budget is exhausted, callers get the original failure without a retry.",
        ]
    );
}

/// No bucket rotates, so the total granted to four threads must be exact.
#[test]
fn concurrent_withdrawals_spend_exactly_the_balance() {
    let budget = Budget::new(BudgetPolicy { per_second: 100, ..BudgetPolicy::default() });
    let granted = AtomicU64::new(0);
    std::thread::scope(|s| {
        for thread in 0..4 {
            let (budget, granted) = (&budget, &granted);
            s.spawn(move || {
                for n in 0..20_000 {
                    if n % 4 == thread {
                        budget.deposit(at_ms(5));
                    }
                    granted.fetch_add(u64::from(budget.withdraw(at_ms(5), 1)), Ordering::Relaxed);
                }
            });
        }
    });
    assert_eq!(granted.into_inner() + self::granted(&budget, at_ms(5), 1, 10_000) as u64, 4_000 + 1_003);
}

/// Buckets rotate while four threads spend all they can. Wherever an update lands, any ten buckets grant no
/// more than their calls allow, and a minute is six such windows.
#[test]
fn concurrent_rotations_never_overspend() {
    let budget = Budget::new(BudgetPolicy::default());
    let (clock, granted) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|s| {
        for _ in 0..4 {
            s.spawn(|| {
                while let now @ 0..60_000 = clock.fetch_add(1, Ordering::Relaxed) {
                    budget.deposit(at_ms(now));
                    for _ in 0..3 {
                        granted.fetch_add(u64::from(budget.withdraw(at_ms(now), 1)), Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let granted = granted.into_inner();
    assert!((11_000..=6 * 2_103).contains(&granted), "{granted}");
}

#[test]
fn budget_operations_do_not_allocate() {
    let budget = Budget::new(BudgetPolicy::default());
    let info = allocation_counter::measure(|| {
        for ms in 0..20_000 {
            budget.deposit(at_ms(ms));
            let _ = (budget.withdraw(at_ms(ms), 1), budget.withdraw(at_ms(ms), 2));
        }
    });
    assert_eq!(info.count_total, 0);
}

/// Events, each with the milliseconds that pass before it: a call (`None`) or a withdrawal of that cost.
fn history() -> impl Strategy<Value = Vec<(u64, Option<u32>)>> {
    let elapsed = prop_oneof![6 => Just(0u64), 3 => 1u64..900, 1 => 900u64..12_000];
    vec((elapsed, prop_oneof![2 => Just(None), 3 => (1u32..3).prop_map(Some)]), 1..400)
}

/// A policy, and its ratio in hundredths.
fn budget() -> impl Strategy<Value = (BudgetPolicy, u64)> {
    (0u64..=100, 0u32..3, 1u64..20, 0u32..5).prop_map(|(hundredths, per_second, seconds, min_concurrency)| {
        let policy = BudgetPolicy {
            ratio: hundredths as f64 / 100.0,
            per_second,
            window: Duration::from_secs(seconds),
            min_concurrency,
        };
        (policy, hundredths)
    })
}

proptest! {
    // Enough cases for debts, idle windows and rotations to occur in one history. Takes half a second per
    // test.
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// The model recomputes the allowance from the whole history at each withdrawal, in hundredths of a call.
    #[test]
    fn budget_matches_reference_model(
        (policy, hundredths) in budget(),
        history in history(),
    ) {
        let budget = Budget::new(policy);
        let seconds = policy.window.as_secs();
        let reserve = 100 * (u64::from(policy.per_second) * seconds + u64::from(policy.min_concurrency));
        let bucket = |ms: u64| ms / (seconds * 100);
        let (mut now, mut calls, mut spent) = (0u64, vec![], vec![]);
        for (elapsed, action) in history {
            now += elapsed;
            let recent = |ms: u64| bucket(ms) + 10 > bucket(now);
            match action {
                None => {
                    budget.deposit(at_ms(now));
                    calls.push(now);
                }
                Some(cost) => {
                    let calls = calls.iter().filter(|ms| recent(**ms)).count() as u64;
                    let recent = spent.iter().filter(|(ms, _)| recent(*ms));
                    let spent_now = recent.map(|(_, cost)| cost).sum::<u32>();
                    let fits = 100 * u64::from(spent_now + cost) <= hundredths * calls + reserve;
                    prop_assert_eq!(budget.withdraw(at_ms(now), cost), fits);
                    if fits {
                        spent.push((now, cost));
                    }
                }
            }
        }
    }

    #[test]
    fn wrapper_matches_core_on_one_thread(
        (policy, _) in budget(),
        history in history(),
        skew in 0u64..3_000,
    ) {
        let (shared, mut core) = (Budget::new(policy), Core::new(policy));
        let mut time = 100_000;
        for (i, (elapsed, action)) in history.into_iter().enumerate() {
            time += elapsed;
            let now = at_ms(if i % 3 == 0 { time - skew } else { time });
            match action {
                None => {
                    shared.deposit(now);
                    core.deposit(now);
                }
                Some(cost) => prop_assert_eq!(shared.withdraw(now, cost), core.withdraw(now, cost)),
            }
        }
    }
}
