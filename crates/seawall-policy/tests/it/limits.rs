//! Tests concurrency limits and bulkheads, and that no limiter allocates on the request path.

use std::hint::black_box;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use seawall_policy::adaptive::{self, Adaptive};
use seawall_policy::inflight::{
    BorrowedPermit, Bulkhead, Full, Limit, OwnedPermit, PERMITS_MAX, PRESETS, Policy, preset,
};
use seawall_policy::rate::{self, Keyed, Limiter, Per, Rate};
use seawall_policy::{Mono, Outcome};

use crate::assert_contains;

/// Takes all call and connection permits of a bulkhead.
fn fill(bulkhead: &Bulkhead) -> (Vec<OwnedPermit>, Vec<OwnedPermit>) {
    let all = |limit: &Limit| std::iter::from_fn(|| limit.try_acquire_owned().ok()).collect();
    (all(bulkhead.calls()), all(bulkhead.connections()))
}

fn capacity(policy: &Policy) -> (usize, usize) {
    let (calls, connections) = fill(&Bulkhead::new(policy));
    (calls.len(), connections.len())
}

#[test]
fn in_flight_100_preset_has_500_connections() {
    assert_eq!(capacity(&Policy::in_flight_100()), (100, 500));
    assert_eq!(preset("in-flight-100"), Some(Policy::in_flight_100()));
}

#[test]
fn in_flight_50_preset_has_200_connections() {
    assert_eq!(capacity(&Policy::in_flight_50()), (50, 200));
    assert_eq!(preset("in-flight-50"), Some(Policy::in_flight_50()));
}

#[test]
fn duplicate_in_flight_50_preset_has_200_connections() {
    assert_eq!(capacity(&Policy::s3_service_c()), (50, 200));
    assert_eq!(preset("s3-service-c"), Some(Policy::s3_service_c()));
}

#[test]
fn full_bulkhead_does_not_affect_others() {
    let [a, b, c] =
        ["in-flight-100", "in-flight-50", "in-flight-50"].map(|name| Bulkhead::new(&preset(name).unwrap()));
    let hanging = fill(&a);
    assert_eq!(a.calls().try_acquire().err(), Some(Full { max: 100 }));
    assert_eq!(a.connections().try_acquire().err(), Some(Full { max: 500 }));
    for other in [&b, &c] {
        assert_eq!((other.calls().in_flight(), other.connections().in_flight()), (0, 0));
        let (calls, connections) = fill(other);
        assert_eq!((calls.len(), connections.len()), (50, 200));
    }
    drop(hanging);
    assert!(a.calls().try_acquire().is_ok() && a.connections().try_acquire().is_ok());
}

#[test]
fn presets_are_listed_and_valid() {
    assert_eq!(PRESETS, ["in-flight-100", "in-flight-50"]);
    for name in PRESETS {
        assert_eq!(preset(name).unwrap().check(), Vec::<String>::new());
    }
    assert_eq!(preset("in-flight-51"), None);
    assert_eq!(Policy::default(), Policy::in_flight_100());
}

#[test]
fn full_limit_rejects_until_a_permit_is_released() {
    let limit = Limit::new(100);
    let mut permits: Vec<BorrowedPermit<'_>> = (0..100).map(|_| limit.try_acquire().unwrap()).collect();
    assert_eq!(limit.try_acquire().unwrap_err(), Full { max: 100 });
    assert_eq!(limit.try_acquire_owned().unwrap_err().to_string(), "concurrency limit of 100 reached");
    assert_eq!(limit.in_flight(), 100);
    permits.pop();
    assert!(limit.try_acquire().is_ok());
    drop(permits);
    assert_eq!(limit.in_flight(), 0);
}

#[test]
fn lowered_limit_rejects_until_in_flight_drains() {
    let limit = Limit::new(4);
    let mut permits: Vec<OwnedPermit> = (0..4).map(|_| limit.try_acquire_owned().unwrap()).collect();
    limit.set_max(2);
    assert_eq!((limit.in_flight(), limit.max()), (4, 2));
    for _ in 0..2 {
        permits.pop();
        assert_eq!(limit.try_acquire().err(), Some(Full { max: 2 }));
    }
    permits.pop();
    assert!(limit.try_acquire().is_ok());
    // Clones share the change, and added permits are available immediately.
    limit.clone().set_max(3);
    permits.extend((0..2).map(|_| limit.try_acquire_owned().unwrap()));
    assert!(limit.try_acquire_owned().is_err());
}

#[test]
fn concurrent_threads_never_exceed_the_limit() {
    let limit = Limit::new(3);
    let (peak, holders) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let hold = || {
        peak.fetch_max(holders.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        holders.fetch_sub(1, Ordering::SeqCst);
    };
    std::thread::scope(|s| {
        for thread in 0..4 {
            let (limit, hold) = (&limit, &hold);
            s.spawn(move || {
                for _ in 0..20_000 {
                    if thread % 2 == 0 {
                        let _owned = limit.try_acquire_owned().map(|permit| (hold(), permit));
                    } else {
                        let _permit = limit.try_acquire().map(|permit| (hold(), permit));
                    }
                }
            });
        }
    });
    assert!((1..=3).contains(&peak.into_inner()));
    assert_eq!(limit.in_flight(), 0);
}

#[test]
fn bulkhead_policy_reports_problems_and_explains_itself() {
    let invalid = Policy { in_flight: 0, connections: PERMITS_MAX + 1 };
    assert_eq!(
        invalid.check(),
        [
            "in_flight: use 1 or more, such as 100; 0 rejects every call",
            "connections: use at most 1000000; got 1000001"
        ]
    );
    // The invalid policy still works, with the nearest valid values.
    let bulkhead = Bulkhead::new(&invalid);
    assert_eq!((bulkhead.calls().max(), bulkhead.connections().max()), (1, PERMITS_MAX));

    let text = Policy::in_flight_100().explain().join("\n");
    assert_contains(&text, &["At most 100 calls", "up to 10000 calls a second", "At most 500 connections"]);
}

#[test]
fn bulkhead_policy_round_trips_through_toml() {
    let policy: Policy = toml::from_str("in_flight = 50").unwrap();
    assert_eq!(policy, Policy { in_flight: 50, connections: 500 });
    assert_eq!(toml::from_str::<Policy>(&toml::to_string(&policy).unwrap()).unwrap(), policy);
    assert!(toml::from_str::<Policy>("queue = 10").is_err(), "there is no queue");
}

#[test]
fn limiters_do_not_allocate_on_the_request_path() {
    let limit = Limit::new(2);
    let adaptive = Adaptive::new(&adaptive::Policy { samples: 10, ..adaptive::Policy::default() });
    let policy = rate::Policy { rate: Rate::new(100, Per::Second), burst: 2, keys_max: 8 };
    let (limiter, keyed) = (Limiter::new(&policy), Keyed::new(&policy, 7));
    let _one = limit.try_acquire_owned();
    let mut changes = 0;
    let allocated = allocation_counter::measure(|| {
        for i in 0..10_000u64 {
            let now = Mono(0) + Duration::from_micros(200 * i);
            // Covers rejections (every second call) and key evictions.
            let _ = black_box((
                limit.try_acquire(),
                limit.try_acquire_owned(),
                limiter.check(now),
                keyed.check(i % 500, now),
            ));
            let _permit = adaptive.try_acquire();
            changes += usize::from(adaptive.report(Mono(0), Outcome::Success, now).is_some());
        }
    });
    assert!(changes > 0, "the test should have ended some windows");
    assert!(keyed.evictions() > 0, "the test should have evicted some keys");
    assert_eq!(allocated.count_total, 0);
}
