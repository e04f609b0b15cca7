//! Loom models of the admission chain: a rejection by one check releases what earlier checks acquired.

use std::time::Duration;

use loom::sync::Arc;
use loom::thread;
use seawall_policy::admission::{AdmissionRequest, Chain, ConcurrencyLimit, Parts, Rejection};
use seawall_policy::breaker::{Breaker, HalfOpen, Open, Policy, State, Trip};
use seawall_policy::inflight::Limit;
use seawall_policy::priority::Priority::P0;
use seawall_policy::rate::{self, Limiter, Per, Rate};
use seawall_policy::{Mono, Outcome};

const fn at(seconds: u64) -> Mono {
    Mono(seconds * 1_000_000_000)
}

/// A chain with `permits` permits and a breaker that opens on the first failure and admits one probe.
fn chain(permits: usize) -> Arc<Chain> {
    let ten = Duration::from_secs(10);
    let policy = Policy {
        window: ten,
        trip: vec![Trip::Failures(1)],
        open: Open { for_: ten, growth: 1.0, max: ten },
        half_open: HalfOpen { admit: 1, close_after: 1 },
        shards: 1,
        ..Policy::default()
    };
    Arc::new(Chain::new(Parts {
        places: ConcurrencyLimit::Fixed(Limit::new(permits)),
        breaker: Some(Breaker::new(policy)),
        ..Parts::default()
    }))
}

fn in_flight(chain: &Chain) -> usize {
    let ConcurrencyLimit::Fixed(limit) = &chain.parts().places else {
        unreachable!("the chain has a fixed limit")
    };
    limit.in_flight()
}

#[test]
fn single_permit_is_exclusive_and_released() {
    loom::model(|| {
        let chain = chain(1);
        let other = {
            let chain = Arc::clone(&chain);
            thread::spawn(move || {
                chain
                    .admit(&AdmissionRequest::new(P0), at(1))
                    .map(|guard| guard.report(Outcome::Success, at(1)))
            })
        };
        let local =
            chain.admit(&AdmissionRequest::new(P0), at(1)).map(|guard| guard.report(Outcome::Success, at(1)));
        let other = other.join().unwrap();
        for rejected in [local, other].into_iter().filter_map(Result::err) {
            assert_eq!(rejected, Rejection::Full { max: 1 });
        }
        assert_eq!(in_flight(&chain), 0);
        let counts = chain.counts();
        assert_eq!(counts.admitted + counts.refused[4], 2);
    });
}

#[test]
fn breaker_rejection_releases_permit_and_probe() {
    loom::model(|| {
        let chain = chain(2);
        let _ = chain.admit(&AdmissionRequest::new(P0), at(0)).unwrap().report(Outcome::Failed, at(0));
        let other = {
            let chain = Arc::clone(&chain);
            // Abandons the call, which releases the probe and the permit.
            thread::spawn(move || chain.admit(&AdmissionRequest::new(P0), at(10)).map(drop).is_ok())
        };
        let local = chain.admit(&AdmissionRequest::new(P0), at(10)).map(drop).is_ok();
        assert!(other.join().unwrap() || local);
        assert_eq!(in_flight(&chain), 0);
        let change =
            chain.admit(&AdmissionRequest::new(P0), at(10)).unwrap().report(Outcome::Success, at(10));
        assert_eq!(change.map(|c| c.to), Some(State::Closed));
    });
}

#[test]
fn last_rate_token_goes_to_one_caller() {
    loom::model(|| {
        let policy = rate::Policy { rate: Rate::new(1, Per::Second), burst: 1, keys_max: 0 };
        let chain = Arc::new(Chain::new(Parts {
            rate: Some(Limiter::new(&policy)),
            places: ConcurrencyLimit::Fixed(Limit::new(2)),
            ..Parts::default()
        }));
        let other = {
            let chain = Arc::clone(&chain);
            thread::spawn(move || chain.admit(&AdmissionRequest::new(P0), at(5)).map(drop).err())
        };
        let local = chain.admit(&AdmissionRequest::new(P0), at(5)).map(drop).err();
        let results = [local, other.join().unwrap()];
        assert!(results.contains(&None) && results.contains(&Some(Rejection::Limited(at(6)))), "{results:?}");
        assert_eq!(in_flight(&chain), 0);
    });
}
