//! Limits the unknown codes that one client may request.
//!
//! A client over the limit is refused every code: if existing ones still redirected, 429 would only replace 404.
//! While no client is over the limit, a redirect pays one atomic load.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::StatusCode;
use seawall_net::host::Host;
use seawall_net::layer::rate::client_key;
use seawall_net::problem::Problem;
use seawall_net::telemetry::Counter;
use seawall_policy::Mono;
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};

use crate::name;

/// `unknown_codes_max` applies to a sixth of an hour.
const PERIODS_PER_HOUR: u32 = 6;
/// Requests that were in flight when a client reached its limit are charged too, up to this many. Otherwise each
/// regained request would admit a whole concurrent batch.
const OVERDRAFT_MAX: u32 = 1024;
const CLIENTS_MAX: u32 = 65_536;
const RECENT_MISSES_MAX: usize = 4096;

pub struct ScanLimit {
    /// After this time no client is over the limit.
    limited_until: AtomicU64,
    /// `None` without a limit.
    clients: Option<Clients>,
    refused: Counter,
}

struct Clients {
    budgets: Keyed,
    /// A client whose budget takes longer than this to refill has no request left.
    refill_max: Duration,
    /// Hashes of a client and a code. One broken link in a newsletter counts once, however many people in an office
    /// open it.
    recent_misses: Box<[AtomicU64]>,
}

impl ScanLimit {
    pub(super) fn new(max: u32, host: &Host) -> ScanLimit {
        let clients = (max > 0).then(|| {
            let rate = Rate::new(max * PERIODS_PER_HOUR, Per::Hour);
            let policy = Policy { rate, burst: max + OVERDRAFT_MAX, keys_max: CLIENTS_MAX };
            Clients {
                budgets: Keyed::new(&policy, host.seed),
                refill_max: policy.refill_time() / policy.burst * (max - 1),
                recent_misses: (0..RECENT_MISSES_MAX).map(|_| AtomicU64::new(0)).collect(),
            }
        });
        let refused =
            host.metrics.counter("scans_rate_limited", "Visits refused after too many unknown codes");
        ScanLimit { limited_until: AtomicU64::new(0), clients, refused }
    }

    /// How long the client must wait, if it is over the limit.
    #[inline]
    #[must_use]
    pub fn wait(&self, client: IpAddr, now: Mono) -> Option<Duration> {
        if now.0 >= self.limited_until.load(Ordering::Relaxed) {
            return None;
        }
        self.clients.as_ref()?.wait(client_key(client)?, now)
    }

    /// Call it before looking a code up.
    ///
    /// # Errors
    /// 429 if the client is over the limit.
    pub fn admit(&self, client: IpAddr, now: Mono) -> Result<(), Problem> {
        let Some(wait) = self.wait(client, now) else { return Ok(()) };
        self.refused.inc();
        let message = "too many requests for links that do not exist; wait a little and try again";
        Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message).retry_in(wait))
    }

    /// Counts a request for a code that no link has. Files that browsers request unasked are not codes.
    #[cold]
    pub fn count_unknown(&self, client: IpAddr, code: &str, now: Mono) {
        let (Some(clients), Some(key)) = (&self.clients, client_key(client)) else { return };
        if !name::is_valid(code) || name::is_reserved(code) {
            return;
        }
        let miss = key ^ hash::of(code.as_bytes());
        if clients.recent_misses[miss as usize % RECENT_MISSES_MAX].swap(miss, Ordering::Relaxed) == miss {
            return;
        }
        // This fails only beyond the overdraft, when the client is limited anyway.
        let _ = clients.budgets.check(key, now);
        if let Some(wait) = clients.wait(key, now) {
            self.limited_until.fetch_max((now + wait).0, Ordering::Relaxed);
        }
    }
}

impl Clients {
    fn wait(&self, key: u64, now: Mono) -> Option<Duration> {
        let refill = self.budgets.quota(key, now).full_at.since(now);
        refill.checked_sub(self.refill_max).filter(|wait| !wait.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_in_flight_beyond_the_limit_lengthen_the_wait() {
        let (limit, client) = (ScanLimit::new(600, &seawall_testkit::host("links")), [203, 0, 113, 9].into());
        let now = Mono(0) + Duration::from_secs(3600);
        let waits = [0..599, 599..600, 600..700].map(|codes| {
            codes.for_each(|n| limit.count_unknown(client, &format!("c{n}"), now));
            limit.wait(client, now).map(|wait| wait.as_secs())
        });
        assert_eq!(waits, [None, Some(1), Some(101)]);
        assert_eq!(limit.wait(client, now + Duration::from_secs(101)), None);
    }
}
