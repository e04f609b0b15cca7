//! One route's limiter, and what it has admitted since the last report.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Mono;
use seawall_policy::rate::{Exhausted, Keyed, Policy};

/// Every balancer reports to every other.
pub(crate) const PEERS_MAX: usize = 64;
/// Clients in one report. Further ones count only where they were admitted.
pub(super) const CLIENTS_MAX: usize = 8_192;
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A route's rate limit.
#[derive(Debug)]
pub(crate) struct SharedRate {
    limiter: Keyed,
    is_per_client: bool,
    /// What all peers together can admit between two reports.
    debt_max: Duration,
    /// True until the sender finds that there are no peers.
    is_reported: AtomicBool,
    /// Requests admitted since the last report, by client.
    admitted: Mutex<HashMap<u64, u32>>,
}

impl SharedRate {
    pub(crate) fn new(policy: &Policy, seed: u64) -> SharedRate {
        SharedRate {
            limiter: Keyed::new(policy, seed),
            is_per_client: policy.keys_max > 0,
            debt_max: (policy.refill_time() + REPORT_INTERVAL).saturating_mul(PEERS_MAX as u32),
            is_reported: AtomicBool::new(true),
            admitted: Mutex::default(),
        }
    }

    /// Admits `n` requests of this client, or none.
    #[inline]
    pub(crate) fn check_n(&self, client: u64, n: u32, now: Mono) -> Result<(), Exhausted> {
        self.limiter.check_n(client, n, now)?;
        if self.is_reported.load(Ordering::Relaxed) {
            self.record(if self.is_per_client { client } else { 0 }, n);
        }
        Ok(())
    }

    fn record(&self, client: u64, n: u32) {
        let mut admitted = self.admitted.lock();
        if admitted.len() < CLIENTS_MAX || admitted.contains_key(&client) {
            let count = admitted.entry(client).or_default();
            *count = count.saturating_add(n);
        }
    }

    pub(super) fn take_admitted(&self, has_peers: bool) -> HashMap<u64, u32> {
        self.is_reported.store(has_peers, Ordering::Relaxed);
        std::mem::take(&mut *self.admitted.lock())
    }

    /// Charges what a peer has admitted.
    pub(super) fn debit(&self, client: u64, n: u32, now: Mono) {
        self.limiter.debit(client, n, self.debt_max, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Floods the first `reached` of three balancers for 60 s. Returns how many requests they admit.
    fn flood(policy: &Policy, reached: usize) -> usize {
        let fleet = [1, 2, 3].map(|seed| SharedRate::new(policy, seed));
        let mut admitted = 0;
        for millisecond in 1..=60_000_u64 {
            let now = Mono(millisecond * 1_000_000);
            admitted += fleet[..reached].iter().filter(|rate| rate.check_n(7, 1, now).is_ok()).count();

            for from in (0..3).filter(|_| millisecond.is_multiple_of(100)) {
                for (client, n) in fleet[from].take_admitted(true) {
                    (0..3).filter(|to| *to != from).for_each(|to| fleet[to].debit(client, n, now));
                }
            }
        }
        admitted
    }

    #[test]
    fn fleet_admits_one_limit_however_a_client_spreads_its_requests() {
        for (keys, expected) in [
            ("rate = '20/s'\nburst = 40", 1_240),
            ("rate = '2/s'\nburst = 1", 120),
            ("rate = '500/s'\nburst = 5\nkeys_max = 0", 30_000),
        ] {
            for reached in 1..=3 {
                let admitted = flood(&toml::from_str(keys).unwrap(), reached);
                assert!(admitted.abs_diff(expected) <= expected / 20, "{keys} at {reached}: {admitted}");
            }
        }
    }
}
