//! Loom models of the concurrency limit.

use loom::sync::Arc;
use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;
use seawall_policy::inflight::Limit;

/// Counts permit holders independently and asserts that there are at most `max`.
fn assert_holders(holders: &AtomicUsize, max: usize) {
    assert!(holders.fetch_add(1, Ordering::SeqCst) < max);
    holders.fetch_sub(1, Ordering::SeqCst);
}

#[test]
fn last_permit_is_exclusive_and_released() {
    loom::model(|| {
        let limit = Limit::new(1);
        let holders = Arc::new(AtomicUsize::new(0));
        let other = {
            let (limit, holders) = (limit.clone(), Arc::clone(&holders));
            thread::spawn(move || {
                limit.try_acquire_owned().map(|_permit| assert_holders(&holders, 1)).is_ok()
            })
        };
        let local = limit.try_acquire().map(|_permit| assert_holders(&holders, 1)).is_ok();
        assert!(other.join().unwrap() || local);
        assert_eq!(limit.in_flight(), 0);
        assert!(limit.try_acquire_owned().is_ok());
    });
}

#[test]
fn lowered_limit_applies_to_later_callers() {
    loom::model(|| {
        let limit = Limit::new(2);
        let first = limit.try_acquire_owned().unwrap();
        let other = {
            let limit = limit.clone();
            thread::spawn(move || limit.try_acquire_owned().ok())
        };
        limit.set_max(1);
        // This thread lowered the limit, so it sees the new value.
        assert!(limit.try_acquire().is_err());
        let other = other.join().unwrap();
        assert_eq!((limit.in_flight(), limit.max()), (1 + usize::from(other.is_some()), 1));
        assert!(limit.try_acquire().is_err());
        drop((first, other));
        assert_eq!(limit.in_flight(), 0);
        let _one = limit.try_acquire().unwrap();
        assert!(limit.try_acquire().is_err());
    });
}

#[test]
fn raised_limit_adds_exactly_one_permit() {
    loom::model(|| {
        let limit = Limit::new(1);
        let first = limit.try_acquire_owned().unwrap();
        let holders = Arc::new(AtomicUsize::new(0));
        let other = {
            let (limit, holders) = (limit.clone(), Arc::clone(&holders));
            thread::spawn(move || {
                limit.set_max(2);
                // May be rejected spuriously during the other thread's rejection, because acquisition
                // increments first.
                let _ = limit.try_acquire_owned().map(|_permit| assert_holders(&holders, 1));
            })
        };
        let _ = limit.try_acquire().map(|_permit| assert_holders(&holders, 1));
        other.join().unwrap();
        assert_eq!((limit.in_flight(), limit.max()), (1, 2));
        let second = limit.try_acquire().unwrap();
        assert!(limit.try_acquire().is_err());
        drop((first, second));
        assert_eq!(limit.in_flight(), 0);
    });
}
