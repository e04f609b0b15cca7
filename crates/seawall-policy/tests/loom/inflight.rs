//! Loom models of the concurrency limit.

use loom::sync::Arc;
use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;
use seawall_policy::inflight::Limit;

/// Counts permit holders independently and asserts that there are at most `max`.
fn assert_holders(inside: &AtomicUsize, most: usize) {
    assert!(inside.fetch_add(1, Ordering::SeqCst) < most);
    inside.fetch_sub(1, Ordering::SeqCst);
}

#[test]
fn last_permit_is_exclusive_and_released() {
    loom::model(|| {
        let limit = Limit::new(1);
        let inside = Arc::new(AtomicUsize::new(0));
        let there = {
            let (limit, inside) = (limit.clone(), Arc::clone(&inside));
            thread::spawn(move || limit.admit().map(|_place| assert_holders(&inside, 1)).is_ok())
        };
        let here = limit.enter().map(|_inside| assert_holders(&inside, 1)).is_ok();
        assert!(there.join().unwrap() || here);
        assert_eq!(limit.in_flight(), 0);
        assert!(limit.admit().is_ok());
    });
}

#[test]
fn lowered_limit_applies_to_later_callers() {
    loom::model(|| {
        let limit = Limit::new(2);
        let first = limit.admit().unwrap();
        let there = {
            let limit = limit.clone();
            thread::spawn(move || limit.admit().ok())
        };
        limit.set_max(1);
        // This thread lowered the limit, so it sees the new value.
        assert!(limit.enter().is_err());
        let there = there.join().unwrap();
        assert_eq!((limit.in_flight(), limit.max()), (1 + usize::from(there.is_some()), 1));
        assert!(limit.enter().is_err());
        drop((first, there));
        assert_eq!(limit.in_flight(), 0);
        let _one = limit.enter().unwrap();
        assert!(limit.enter().is_err());
    });
}

#[test]
fn raised_limit_adds_exactly_one_permit() {
    loom::model(|| {
        let limit = Limit::new(1);
        let first = limit.admit().unwrap();
        let inside = Arc::new(AtomicUsize::new(0));
        let there = {
            let (limit, inside) = (limit.clone(), Arc::clone(&inside));
            thread::spawn(move || {
                limit.set_max(2);
                // May be rejected spuriously during the other thread's rejection, because acquisition
                // increments first.
                let _ = limit.admit().map(|_place| assert_holders(&inside, 1));
            })
        };
        let _ = limit.enter().map(|_inside| assert_holders(&inside, 1));
        there.join().unwrap();
        assert_eq!((limit.in_flight(), limit.max()), (1, 2));
        let second = limit.enter().unwrap();
        assert!(limit.enter().is_err());
        drop((first, second));
        assert_eq!(limit.in_flight(), 0);
    });
}
