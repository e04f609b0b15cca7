//! Loom models of the global and per-key rate limiters.

use loom::sync::Arc;
use loom::thread;
use seawall_policy::Mono;
use seawall_policy::rate::{Keyed, Limiter, Per, Policy, Rate};

const NOW: Mono = Mono(5_000_000_000);

/// One request per second after a burst. The table is one set, which has two slots under loom.
fn policy(burst: u32) -> Policy {
    Policy { rate: Rate::new(1, Per::Second), burst, keys_max: 2 }
}

/// Runs both closures concurrently and returns their results.
fn race<S: 'static, A: 'static, B>(
    shared: &Arc<S>,
    a: impl FnOnce(&S) -> A + 'static,
    b: impl FnOnce(&S) -> B,
) -> (A, B) {
    let other = {
        let shared = Arc::clone(shared);
        thread::spawn(move || a(&shared))
    };
    let b = b(shared);
    (other.join().expect("the thread should not panic"), b)
}

#[test]
fn last_token_goes_to_one_of_two_callers() {
    loom::model(|| {
        let limiter = Arc::new(Limiter::new(&policy(2)));
        limiter.check(NOW).unwrap();
        let (a, b) = race(&limiter, |l| l.check(NOW).is_ok(), |l| l.check(NOW).is_ok());
        assert!(a != b);
        assert_eq!((limiter.remaining(NOW), limiter.reset(NOW)), (0, 2));
    });
}

#[test]
fn concurrent_admissions_are_both_counted() {
    loom::model(|| {
        let limiter = Arc::new(Limiter::new(&policy(3)));
        let (a, b) = race(&limiter, |l| l.check(NOW).is_ok(), |l| l.check_n(2, NOW).is_ok());
        assert!(a && b);
        assert_eq!(limiter.remaining(NOW), 0);
    });
}

#[test]
fn concurrent_inserts_of_one_key_share_a_limit() {
    loom::model(|| {
        let keyed = Arc::new(Keyed::new(&policy(1), 0));
        let (a, b) = race(&keyed, |k| k.check(7, NOW).is_ok(), |k| k.check(7, NOW).is_ok());
        assert!(a != b);
        assert_eq!((keyed.remaining(7, NOW), keyed.evictions()), (0, 0));
        assert!(keyed.check(7, NOW).is_err());
    });
}

#[test]
fn key_charged_during_eviction_keeps_its_limit() {
    loom::model(|| {
        let keyed = Arc::new(Keyed::new(&policy(1), 0));
        // Both slots hold idle keys, and key 1 has been idle longer.
        keyed.check(1, Mono(0)).unwrap();
        keyed.check(2, Mono(1)).unwrap();
        // Key 3 targets key 1's slot just as key 1 returns, so one of them gets key 2's slot.
        let (a, b) = race(&keyed, |k| k.check(1, NOW).is_ok(), |k| k.check(3, NOW).is_ok());
        assert!(a && b);
        assert_eq!(keyed.evictions(), 0);
        assert_eq!((keyed.remaining(1, NOW), keyed.remaining(3, NOW)), (0, 0));
        assert!(keyed.check(1, NOW).is_err() && keyed.check(3, NOW).is_err());
    });
}

#[test]
fn full_set_never_admits_more_than_its_slots() {
    loom::model(|| {
        let keyed = Arc::new(Keyed::new(&policy(2), 0));
        keyed.check(1, NOW).unwrap();
        keyed.check(2, NOW).unwrap();
        // Two tokens are left across the two slots, for three requests: key 1 and two new keys.
        let request = |k: &Keyed, key| u32::from(k.check(key, NOW).is_ok());
        let (a, b) = race(&keyed, move |k| request(k, 3), move |k| request(k, 1) + request(k, 4));
        assert_eq!(a + b, 2, "exactly the remaining tokens are granted");
        assert!((1..=2).contains(&keyed.evictions()));
        assert!((1..=4).all(|key| keyed.check(key, NOW).is_err()));
    });
}
