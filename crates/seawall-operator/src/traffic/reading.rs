//! What the balancers have reported about one service at one time.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use seawall_policy::Mono;
use serde::Deserialize;

#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// A sentence for each balancer that could not be read.
    pub unknown: Vec<String>,
    pub(super) at: Mono,
    /// By the balancer's address.
    pub(super) balancers: BTreeMap<String, Report>,
}

/// A balancer's response to `GET /traffic`.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Report {
    pub(super) started_ms: i64,
    /// Whether another process of that balancer may have more requests in flight.
    #[serde(default)]
    pub(super) partial: bool,
    pub(super) pools: usize,
    pub(super) backends: Vec<Backend>,
}

/// A backend in one pool, or the sum over several. In a sum, a flag is set if it is set in any.
#[derive(Debug, Clone, Deserialize)]
pub struct Backend {
    pub address: SocketAddr,
    pub listed: bool,
    /// Whether it may get new requests.
    pub eligible: bool,
    /// Whether it is ejected, or its breaker is not closed.
    pub ejected: bool,
    pub in_flight: u64,
    pub counts: Counts,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Counts {
    pub attempts: u64,
    pub responses: u64,
    pub server_errors: u64,
    /// Attempts that ended with a server error, a timeout, or a refused or broken connection.
    pub failures: u64,
    /// Responses below 500, by the upper bound of their bucket. Not cumulative.
    pub latency_ms: BTreeMap<u64, u64>,
}

impl Reading {
    /// Whether it is certain that no balancer lists `addr` or has a request in flight on it.
    pub fn is_drained(&self, addr: SocketAddr) -> bool {
        let backend = self.backend(addr);
        let is_complete = self.unknown.is_empty() && !self.balancers.values().any(|report| report.partial);
        is_complete && !backend.listed && backend.in_flight == 0
    }

    /// Whether `addr` is eligible at each balancer that was read and has the service.
    pub fn is_routed(&self, addr: SocketAddr) -> bool {
        self.balancers.values().all(|report| report.pools == 0 || report.backend(addr).eligible)
    }

    /// The sum over the balancers that were read.
    pub fn backend(&self, addr: SocketAddr) -> Backend {
        Backend::sum(addr, self.balancers.values().flat_map(|report| &report.backends))
    }

    /// What `addrs` have added since `before`, at the balancers that are in both readings. `None` if there are none.
    pub(super) fn counts_since(&self, before: &Reading, addrs: &[SocketAddr]) -> Option<Counts> {
        let mut total = None;
        for (balancer, report) in &self.balancers {
            let Some(earlier) = before.balancers.get(balancer) else { continue };
            let total = total.get_or_insert_with(Counts::default);
            for addr in addrs {
                let mut counts = report.backend(*addr).counts;
                let start = earlier.backend(*addr).counts;
                // Otherwise the balancer has begun to count from zero in between.
                if report.started_ms == earlier.started_ms && counts.attempts >= start.attempts {
                    counts.combine(&start, u64::saturating_sub);
                }
                total.combine(&counts, u64::saturating_add);
            }
        }
        total
    }
}

impl Report {
    fn backend(&self, addr: SocketAddr) -> Backend {
        Backend::sum(addr, &self.backends)
    }
}

impl Backend {
    pub(super) fn unlisted(address: SocketAddr) -> Backend {
        Backend {
            address,
            listed: false,
            eligible: false,
            ejected: false,
            in_flight: 0,
            counts: Counts::default(),
        }
    }

    fn sum<'a>(address: SocketAddr, all: impl IntoIterator<Item = &'a Backend>) -> Backend {
        let mut sum = Backend::unlisted(address);
        for backend in all.into_iter().filter(|backend| backend.address == address) {
            sum.listed |= backend.listed;
            sum.eligible |= backend.eligible;
            sum.ejected |= backend.ejected;
            sum.in_flight = sum.in_flight.saturating_add(backend.in_flight);
            sum.counts.combine(&backend.counts, u64::saturating_add);
        }
        sum
    }
}

impl Counts {
    pub(super) fn combine(&mut self, other: &Counts, operation: fn(u64, u64) -> u64) {
        self.attempts = operation(self.attempts, other.attempts);
        self.responses = operation(self.responses, other.responses);
        self.server_errors = operation(self.server_errors, other.server_errors);
        self.failures = operation(self.failures, other.failures);

        for (bound, count) in &other.latency_ms {
            let own = self.latency_ms.entry(*bound).or_default();
            *own = operation(*own, *count);
        }
    }
}
