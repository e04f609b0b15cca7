//! Tests the admission chain: the order of its checks, and that permits are always released.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::adaptive::{self, Adaptive};
use seawall_policy::admission::{
    AdmissionGuard, AdmissionRequest as Request, Chain, ConcurrencyLimit, Parts, Rejection,
};
use seawall_policy::breaker::{self, Breaker, State};
use seawall_policy::deadline::Deadline;
use seawall_policy::inflight::Limit;
use seawall_policy::priority::Priority::{self, P0, P2, P3, P4};
use seawall_policy::rate::{self, Limiter, Per, Rate};
use seawall_policy::shed::{self, Load, Shedder};
use seawall_policy::{Mono, Outcome, Wall};

use crate::at;

/// 10 permits, 1,000 requests/s with a burst of 20, a breaker that opens after 5 failures in 10 s, and the
/// default shedder.
fn chain() -> Chain {
    Chain::new(Parts {
        shed: Some(Shedder::new(shed::Policy::priority_default())),
        rate: Some(Limiter::new(&rate::Policy {
            rate: Rate::new(1_000, Per::Second),
            burst: 20,
            ..rate::Policy::default()
        })),
        places: ConcurrencyLimit::Fixed(Limit::new(10)),
        breaker: Some(Breaker::new(breaker::Policy::failure_count())),
    })
}

fn rejection(chain: &Chain, request: &Request, now: Mono) -> Option<Rejection> {
    chain.admit(request, now).map(drop).err()
}

fn rejection_of(chain: &Chain, priority: Priority, now: Mono) -> Option<Rejection> {
    rejection(chain, &Request::new(priority), now)
}

fn admit(chain: &Chain, count: usize, now: Mono) -> Vec<AdmissionGuard<&Chain>> {
    (0..count).map(|_| chain.admit(&Request::new(P0), now).expect("admitted")).collect()
}

/// Opens the breaker until 31 s.
fn trip_breaker(chain: &Chain) {
    for guard in admit(chain, 5, at(1)) {
        guard.report(Outcome::Failed, at(1));
    }
}

#[test]
fn expired_deadline_is_rejected() {
    let chain = chain();
    let deadline = Some(Deadline::after(at(1), Duration::from_secs(1)));
    let timed = Request { deadline, ..Request::new(P0) };
    assert_eq!(rejection(&chain, &timed, at(1)), None);
    assert_eq!(rejection(&chain, &timed, at(2)), Some(Rejection::Expired));
}

#[test]
fn concurrency_limit_rejects_and_releases_permits() {
    let chain = Chain::new(Parts { places: ConcurrencyLimit::Fixed(Limit::new(10)), ..Parts::default() });
    for _ in 0..3 {
        let guards = admit(&chain, 10, at(1));
        assert_eq!(rejection_of(&chain, P0, at(1)), Some(Rejection::Full { max: 10 }));
        drop(guards);
    }
}

/// A saturated limit with steady latency must grow, even if only the first report sees it saturated.
#[test]
fn adaptive_limit_grows_while_saturated() {
    let adaptive = Box::new(Adaptive::new(&adaptive::Policy::default()));
    let chain = Chain::new(Parts { places: ConcurrencyLimit::Adaptive(adaptive), ..Parts::default() });
    let mut now = at(1);
    for _ in 0..1_000 {
        let mut guards = Vec::new();
        while let Ok(guard) = chain.admit(&Request::new(P0), now) {
            guards.push(guard);
        }
        now = now + Duration::from_millis(10);
        for guard in guards {
            guard.report(Outcome::Success, now);
        }
    }
    let ConcurrencyLimit::Adaptive(adaptive) = &chain.parts().places else { panic!() };
    let limit = adaptive.limit().max();
    assert!(limit > 60, "limit is {limit} after a thousand saturated rounds");
}

#[test]
fn high_in_flight_delays_p2_and_sheds_p3() {
    let chain = chain();
    let _guards = admit(&chain, 9, at(1));
    assert_eq!(rejection_of(&chain, P3, at(1)), Some(Rejection::Shed));
    let later = at(1) + Duration::from_millis(250);
    assert_eq!(rejection_of(&chain, P2, at(1)), Some(Rejection::Later(later)));
    assert_eq!(rejection(&chain, &Request { waited: true, ..Request::new(P2) }, later), None);
}

#[test]
fn reconnecting_client_is_not_shed() {
    let chain = chain();
    chain.parts().shed.as_ref().unwrap().observe(Load { cpu: 1.0, ..Load::default() }, Wall(0));
    assert_eq!(rejection_of(&chain, P4, at(1)), Some(Rejection::Shed));
    assert_eq!(rejection(&chain, &Request { reconnect: true, ..Request::new(P4) }, at(1)), None);
}

#[test]
fn open_breaker_rejects_without_holding_a_permit() {
    let chain = chain();
    trip_breaker(&chain);
    for _ in 0..15 {
        assert_eq!(rejection_of(&chain, P0, at(1)), Some(Rejection::Open(at(31))));
    }
    let ConcurrencyLimit::Fixed(limit) = &chain.parts().places else { panic!() };
    assert_eq!(limit.in_flight(), 0);
}

#[test]
fn dropped_guard_releases_permit_and_probe() {
    let chain = chain();
    trip_breaker(&chain);
    for second in 31..40 {
        let probes = admit(&chain, 3, at(second));
        assert!(matches!(rejection_of(&chain, P0, at(second)), Some(Rejection::Open(_))));
        drop(probes);
    }
    let change = chain.admit(&Request::new(P0), at(40)).unwrap().report(Outcome::Success, at(40)).unwrap();
    assert_eq!(change.to, State::Closed);
}

#[test]
fn requests_beyond_the_burst_get_a_retry_time() {
    let chain = chain();
    let rejections: Vec<_> = (0..25).map(|_| rejection_of(&chain, P0, at(1))).collect();
    assert_eq!(rejections.iter().filter(|t| t.is_none()).count(), 20);
    let Some(Rejection::Limited(retry_at)) = rejections[24] else { panic!("{rejections:?}") };
    assert!(retry_at > at(1) && retry_at <= at(1) + Duration::from_millis(1), "{retry_at:?}");
    assert_eq!(rejections[24].unwrap().retry_at(), Some(retry_at));
}

#[test]
fn counts_admissions_and_rejections_by_reason() {
    let chain = chain();
    let guards = admit(&chain, 9, at(1));
    let _ = rejection_of(&chain, P3, at(1));
    let _ = rejection_of(&chain, P2, at(1));
    let expired = Request { deadline: Some(Deadline { at: at(0) }), ..Request::new(P0) };
    let _ = rejection(&chain, &expired, at(1));
    drop(guards);
    let counts = chain.counts();
    assert_eq!((counts.admitted, counts.refused), (9, [1, 1, 1, 0, 0, 0]));
    assert_eq!(Rejection::NAMES.len(), counts.refused.len());
}

#[test]
fn guard_can_move_to_another_thread() {
    let chain = Arc::new(chain());
    let guard = Chain::admit_to(Arc::clone(&chain), &Request::new(P0), at(1)).unwrap();
    std::thread::spawn(move || guard.report(Outcome::Success, at(2))).join().unwrap();
    let ConcurrencyLimit::Fixed(limit) = &chain.parts().places else { panic!() };
    assert_eq!(limit.in_flight(), 0);
}

#[test]
fn empty_chain_admits_every_request() {
    let chain = Chain::new(Parts::default());
    assert!((0..1_000).all(|_| rejection_of(&chain, P4, at(1)).is_none()));
}

#[test]
fn admission_does_not_allocate() {
    let chain = chain();
    let timed = Request { deadline: Some(Deadline { at: at(1_000) }), who: Some(7), ..Request::new(P2) };
    let allocations = allocation_counter::measure(|| {
        for second in 1..100 {
            if let Ok(guard) = chain.admit(&timed, at(second)) {
                guard.report(if second % 7 == 0 { Outcome::Failed } else { Outcome::Success }, at(second));
            }
        }
    });
    assert_eq!(allocations.count_total, 0);
}

#[test]
fn rate_limiter_keeps_its_state_in_a_chain() {
    let policy = rate::Policy { rate: Rate::new(1, Per::Second), burst: 3, ..rate::Policy::default() };
    let rate = Limiter::new(&policy);
    rate.check_n(2, at(5)).unwrap();
    let chain = Chain::new(Parts {
        rate: Some(rate),
        places: ConcurrencyLimit::Fixed(Limit::new(10)),
        ..Parts::default()
    });
    assert_eq!(chain.parts().rate.as_ref().unwrap().remaining(at(5)), 1);
    assert_eq!(rejection_of(&chain, P0, at(5)), None);
    assert_eq!(rejection_of(&chain, P0, at(5)), Some(Rejection::Limited(at(6))));
}

#[test]
fn chains_sharing_a_limit_keep_separate_rate_limits() {
    let limit = Limit::new(10);
    let chain = |burst| {
        let policy = rate::Policy { rate: Rate::new(1, Per::Second), burst, ..rate::Policy::default() };
        let rate = Some(Limiter::new(&policy));
        Chain::new(Parts { rate, places: ConcurrencyLimit::Fixed(limit.clone()), ..Parts::default() })
    };
    for (chain, burst) in [(chain(2), 2), (chain(5), 5)] {
        let guards: Vec<_> = (0..9).filter_map(|_| chain.admit(&Request::new(P0), at(5)).ok()).collect();
        assert_eq!(guards.len(), burst);
        assert_eq!(limit.in_flight(), burst);
    }
    assert_eq!(limit.in_flight(), 0);
}
