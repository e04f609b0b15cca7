//! Tests that breakers are small and never allocate per call.

use std::sync::Arc;

use allocation_counter::measure;
use seawall_policy::Outcome::{Abandoned, Failed, Success};
use seawall_policy::breaker::{Breaker, Policy, State, Trip};
use seawall_policy::{Mono, Outcome};

use crate::at;

/// Makes one call that takes a second. Returns whether it was admitted.
fn call(b: &Breaker, started: Mono, outcome: Outcome) -> bool {
    let Ok(permit) = b.admit(started) else { return false };
    b.report(permit, outcome, Mono(started.0 + 1_000_000_000));
    true
}

/// One breaker per instance, for the largest cluster that the registry is sized for.
#[test]
fn fifty_thousand_breakers_fit_in_32_mib() {
    const INSTANCES: usize = 50_000;
    const MAX: u64 = 32 << 20;
    for policy in [Policy::ratio_or_consecutive(), Policy::failure_ratio()] {
        let policy = Arc::new(policy);
        let mut breakers: Vec<Breaker> = Vec::new();
        let allocations = measure(|| {
            breakers = (0..INSTANCES).map(|_| Breaker::new(Arc::clone(&policy))).collect();
            for breaker in &breakers {
                // Open, reject and probe, to trigger any lazy allocation.
                assert!(!(0..100).all(|_| call(breaker, at(1), Failed)), "never opens");
                assert!(call(breaker, at(40), Success));
            }
        });
        assert_eq!(Arc::strong_count(&policy), 1 + INSTANCES, "they share one policy");
        println!("{} bytes each", allocations.bytes_max / INSTANCES as u64);
        assert!(allocations.bytes_max <= MAX, "{} bytes each", allocations.bytes_max / INSTANCES as u64);
        assert_eq!(
            allocations.bytes_current as u64, allocations.bytes_max,
            "there should be no temporary allocations"
        );
    }
}

#[test]
fn breaker_never_allocates_per_call() {
    let slow = std::time::Duration::from_secs(1);
    let mut policy = Policy::failure_count();
    policy.trip.extend([
        Trip::Ratio { ratio: 1.0, min: 1_000 },
        Trip::Slow { slow, ratio: 1.0, min: 1_000 },
        Trip::External,
    ]);
    let b = Breaker::new(policy);
    let state_is = |now: Mono, state: &str| assert_eq!(b.state(now).as_str(), state);
    let fast = |now: Mono, outcome: Outcome| b.admit(now).map(|permit| b.report(permit, outcome, now));
    let allocations = measure(|| {
        assert!(fast(at(1), Success).is_ok());
        assert!(fast(at(15), Success).is_ok(), "a new bucket");
        assert!(call(&b, at(15), Success), "slow");
        assert!(fast(at(16), Abandoned).is_ok());
        (0..5).for_each(|_| assert!(fast(at(16), Failed).is_ok()));
        state_is(at(16), "open");
        (0..100).for_each(|_| assert!(fast(at(17), Success).is_err()));
        let probes = [b.admit(at(46)), b.admit(at(46)), b.admit(at(46))];
        assert!(probes.iter().all(Result::is_ok) && b.admit(at(46)).is_err());
        for (probe, outcome) in probes.into_iter().zip([Abandoned, Failed, Success]) {
            probe.map(|probe| b.report(probe, outcome, at(46))).ok();
        }
        state_is(at(47), "open");
        assert!(fast(at(106), Success).is_ok());
        state_is(at(106), "closed");
        assert!(b.external(true, at(107)).is_some() && b.external(false, at(108)).is_some());
        assert_eq!(b.state(at(108)), State::HalfOpen);
    });
    assert_eq!((allocations.count_total, allocations.bytes_total), (0, 0));
}
