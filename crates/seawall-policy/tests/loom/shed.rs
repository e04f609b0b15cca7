//! Loom models of the shedder: each request gets its own sample index, and each rejected reconnect its own
//! slot.

use loom::sync::Arc;
use loom::thread;
use seawall_policy::Mono;
use seawall_policy::priority::Priority::P4;
use seawall_policy::rate;
use seawall_policy::shed::{Core, Decision, Policy, Shedder};

#[test]
fn concurrent_requests_get_distinct_sample_indexes() {
    loom::model(|| {
        let policy = Policy::priority_default();
        let mut core = Core::new(&policy);
        let expected = [0; 3].map(|_| core.decide(0.8, P4, None));
        let shedder = Arc::new(Shedder::new(policy));
        let other = {
            let shedder = Arc::clone(&shedder);
            thread::spawn(move || shedder.decide(P4, None, 0.8))
        };
        let local = shedder.decide(P4, None, 0.8);
        let other = other.join().unwrap();
        let admitted = |d: &[Decision]| d.iter().filter(|d| **d == Decision::Admit).count();
        assert_eq!(admitted(&[local, other]), admitted(&expected[..2]));
        assert_eq!(shedder.decide(P4, None, 0.8), expected[2]);
    });
}

#[test]
fn concurrent_reconnects_get_distinct_retry_times() {
    loom::model(|| {
        let reconnect = rate::Policy { rate: "1000/s".parse().unwrap(), burst: 1, keys_max: 0 };
        let shedder = Arc::new(Shedder::new(Policy { reconnect, ..Policy::priority_default() }));
        assert!(shedder.reconnect(Mono(1)).is_ok());
        let other = {
            let shedder = Arc::clone(&shedder);
            thread::spawn(move || shedder.reconnect(Mono(1)).unwrap_err().retry_at)
        };
        let local = shedder.reconnect(Mono(1)).unwrap_err().retry_at;
        let mut results = [local, other.join().unwrap(), shedder.reconnect(Mono(1)).unwrap_err().retry_at];
        results.sort();
        assert_eq!(results.map(|at| at.0), [1_000_001, 2_000_001, 3_000_001]);
    });
}
