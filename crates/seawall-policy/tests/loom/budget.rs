//! Loom models of the retry budget's balance and bucket rotation, and of publishing the hedge delay.

use std::time::Duration;

use loom::sync::Arc;
use loom::thread;
use seawall_policy::Mono;
use seawall_policy::retry::hedge::{self, Hedge};
use seawall_policy::retry::{Budget, BudgetPolicy};

const fn at(seconds: u64) -> Mono {
    Mono(seconds * 1_000_000_000)
}

/// A ten-second window, so one bucket per second.
fn budget(ratio: f64, min_concurrency: u32) -> Arc<Budget> {
    let window = Duration::from_secs(10);
    Arc::new(Budget::new(BudgetPolicy { ratio, per_second: 0, window, min_concurrency }))
}

/// Runs both closures concurrently and returns their results.
fn race<A: 'static, B>(
    budget: &Arc<Budget>,
    a: impl FnOnce(&Budget) -> A + 'static,
    b: impl FnOnce(&Budget) -> B,
) -> (A, B) {
    let other = {
        let budget = Arc::clone(budget);
        thread::spawn(move || a(&budget))
    };
    let b = b(budget);
    (other.join().unwrap(), b)
}

/// Withdraws the whole balance and returns the amount.
fn drain(budget: &Budget, now: Mono) -> u32 {
    (0..100).take_while(|_| budget.withdraw(now, 1)).count() as u32
}

#[test]
fn last_unit_goes_to_one_of_two_callers() {
    loom::model(|| {
        let budget = budget(0.0, 1);
        let (a, b) = race(&budget, |b| b.withdraw(at(0), 1), |b| b.withdraw(at(0), 1));
        assert!(a != b, "one wins: {a} {b}");
        assert_eq!(drain(&budget, at(9)), 0);
        assert_eq!(drain(&budget, at(10)), 1, "exactly the amount spent comes back");
    });
}

#[test]
fn rejected_withdrawal_is_refunded() {
    loom::model(|| {
        let budget = budget(0.0, 1);
        let (double, single) = race(&budget, |b| b.withdraw(at(0), 2), |b| b.withdraw(at(0), 1));
        assert!(!double);
        // The single withdrawal may have run between the double one's subtraction and its refund.
        assert_eq!(drain(&budget, at(0)), u32::from(!single));
        assert_eq!(drain(&budget, at(10)), 1);
    });
}

#[test]
fn withdrawal_during_rotation_spends_no_expired_credit() {
    loom::model(|| {
        let budget = budget(1.0, 0);
        // The credit of two calls expires at 10 s, when a third call arrives and rotates the bucket.
        (0..2).for_each(|_| budget.deposit(at(0)));
        let (spent, ()) = race(&budget, |b| u32::from(b.withdraw(at(10), 1)), |b| b.deposit(at(10)));
        assert_eq!(spent + drain(&budget, at(10)), 1, "only the third call's credit is left");
        assert_eq!(drain(&budget, at(19)), 0);
        assert_eq!(drain(&budget, at(30)), 0);
    });
}

#[test]
fn withdrawal_racing_with_rotation_lands_in_one_bucket() {
    loom::model(|| {
        let budget = budget(1.0, 1);
        let (spent, ()) = race(&budget, |b| u32::from(b.withdraw(at(0), 1)), |b| b.deposit(at(1)));
        assert_eq!(spent, 1, "there was one from the start");
        assert_eq!(drain(&budget, at(1)), 1);
        // The withdrawal is in the first or second bucket, so it expires at 10 s or 11 s. The call's credit
        // expires at 11 s.
        assert!(drain(&budget, at(10)) <= 1);
        drain(&budget, at(11));
        assert_eq!(drain(&budget, at(30)), 1);
    });
}

/// A rejected withdrawal and its refund must not land in different buckets, or the balance would be too high
/// once the first expires.
#[test]
fn refund_across_rotation_never_inflates_the_balance() {
    loom::model(|| {
        let budget = budget(1.0, 0);
        let (rejected, ()) = race(&budget, |b| !b.withdraw(at(0), 1), |b| b.deposit(at(1)));
        // The first bucket expires at 10 s, and the second, with the call's credit, at 11 s.
        let one = u32::from(rejected);
        assert!(drain(&budget, at(10)) <= one);
        assert_eq!(drain(&budget, at(11)), 0);
        assert_eq!(drain(&budget, at(30)), 0);
    });
}

#[test]
fn refund_after_idle_period_never_inflates_the_balance() {
    loom::model(|| {
        let budget = budget(1.0, 0);
        race(&budget, |b| assert!(!b.withdraw(at(0), 2)), |b| b.deposit(at(60)));
        assert!(drain(&budget, at(60)) <= 1);
        assert_eq!(drain(&budget, at(100)), 0);
    });
}

#[test]
fn concurrent_callers_after_idle_see_the_initial_balance() {
    loom::model(|| {
        let budget = budget(1.0, 2);
        (0..3).for_each(|_| budget.deposit(at(0)));
        assert_eq!(drain(&budget, at(0)), 5);
        let (a, b) = race(&budget, |b| b.withdraw(at(60), 1), |b| b.withdraw(at(60), 1));
        assert!(a && b);
        assert_eq!(drain(&budget, at(60)), 0);
        assert_eq!(drain(&budget, at(70)), 2);
    });
}

#[test]
fn hedge_delay_is_none_or_correct_during_publication() {
    loom::model(|| {
        let hedge = Arc::new(Hedge::new(hedge::Policy::default()));
        let latency = Duration::from_millis(10);
        (0..19).for_each(|_| hedge.record(at(0), latency));
        let other = {
            let hedge = Arc::clone(&hedge);
            thread::spawn(move || hedge.record(at(1), latency))
        };
        let wait = hedge.wait(at(1), 1, true);
        other.join().unwrap();
        let published = hedge.wait(at(1), 1, true).unwrap();
        assert!(published.abs_diff(latency) <= latency / 32);
        assert!(wait.is_none_or(|wait| wait == published));
    });
}
