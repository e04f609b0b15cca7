//! Cache entry expiry with jittered refresh-ahead.
//!
//! ```text
//! Fresh ── random point at 70 to 90 % of the TTL ──> Ageing ── TTL ──> Over
//! ```
//!
//! A fresh entry is served. An ageing entry is served while one request refreshes it, so requests for hot
//! keys never wait. An expired (`Over`) entry is only served when the source is unavailable.
//!
//! ## Jitter is drawn once per entry
//!
//! Without jitter, entries loaded in the same second (after a start or a flush) would be refreshed in the
//! same second by every process. XFetch draws on each lookup, which puts a logarithm and a random number on
//! the request path. Drawing once per entry costs one comparison per lookup and still spreads the refreshes
//! over a fifth of the TTL.
//!
//! ## Limits
//!
//! This module cannot tell whether a value has changed. Versions do that; the TTL is the backstop for changes
//! that no invalidation reports.

use std::time::Duration;

use crate::{Mono, Rng};

/// Refresh starts at a random fraction of the TTL: (minimum, width of the range).
const REFRESH_RANGE: (f64, f64) = (0.7, 0.2);

/// Time a refresh gets before another request may start one. Far longer than any load, yet short enough to
/// retry a failed refresh before the entry expires.
pub const RENEWAL_MAX: Duration = Duration::from_secs(1);

/// The freshness of a cache entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    /// Serve it.
    Fresh,
    /// Serve it and refresh it.
    Ageing,
    /// Expired: serve it only if the source is unavailable.
    Over,
}

/// The refresh and expiry times of one cache entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    refresh_at: Mono,
    expires_at: Mono,
}

impl Expiry {
    /// Expiry for an entry stored at `now` with the given `ttl`.
    #[must_use]
    pub fn new(now: Mono, ttl: Duration, rng: &mut Rng) -> Expiry {
        let (min, width) = REFRESH_RANGE;
        Expiry { refresh_at: now + ttl.mul_f64(min + width * rng.unit()), expires_at: now + ttl }
    }

    /// The entry's freshness at `now`. Costs one comparison while it is fresh.
    #[inline]
    #[must_use]
    pub fn age(&self, now: Mono) -> Age {
        if now < self.refresh_at {
            Age::Fresh
        } else if now < self.expires_at {
            Age::Ageing
        } else {
            Age::Over
        }
    }

    /// Marks a refresh as started: other requests see the entry as fresh for [`RENEWAL_MAX`], but never past
    /// its expiry.
    #[must_use]
    pub fn renewing(self, now: Mono) -> Expiry {
        Expiry { refresh_at: (now + RENEWAL_MAX).min(self.expires_at), ..self }
    }
}

/// Shortens `ttl` by a random amount of up to 10 %, so that entries do not expire together. For stores that
/// expire entries themselves.
#[must_use]
pub fn jitter_ttl(ttl: Duration, rng: &mut Rng) -> Duration {
    ttl.mul_f64(1.0 - rng.unit() / 10.0)
}

#[doc(hidden)]
#[deprecated = "use `Expiry`"]
pub type Life = Expiry;

#[doc(hidden)]
#[deprecated = "use `jitter_ttl`"]
pub fn spread(ttl: Duration, rng: &mut Rng) -> Duration {
    jitter_ttl(ttl, rng)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(5_000_000_000);
    const TTL: Duration = Duration::from_secs(300);

    fn after(seconds: u64) -> Mono {
        NOW + Duration::from_secs(seconds)
    }

    #[test]
    fn entry_is_fresh_then_ageing_then_expired() {
        let mut rng = Rng::new(1);
        for _ in 0..1000 {
            let expiry = Expiry::new(NOW, TTL, &mut rng);
            assert_eq!([0, 209].map(|s| expiry.age(after(s))), [Age::Fresh; 2]);
            assert_eq!([270, 299].map(|s| expiry.age(after(s))), [Age::Ageing; 2]);
            assert_eq!([300, 100_000].map(|s| expiry.age(after(s))), [Age::Over; 2]);
        }
    }

    #[test]
    fn entries_loaded_together_refresh_at_different_times() {
        let mut rng = Rng::new(2);
        let expiries: Vec<_> = (0..6000).map(|_| Expiry::new(NOW, TTL, &mut rng)).collect();
        let due = |s| expiries.iter().filter(|expiry| expiry.age(after(s)) == Age::Ageing).count();
        // All 6000 come due in the 60 s from second 210: about 100 per second, with no spike.
        for second in 210..270 {
            let new = due(second + 1) - due(second);
            assert!((50..200).contains(&new), "{new} in second {second}");
        }
    }

    #[test]
    fn failed_refresh_is_retried_after_one_second() {
        let expiry = Expiry::new(NOW, TTL, &mut Rng::new(3)).renewing(after(280));
        assert_eq!(expiry.age(after(280)), Age::Fresh);
        assert_eq!(expiry.age(after(281)), Age::Ageing);
        // A refresh in progress does not extend the TTL.
        let expiry = expiry.renewing(Mono(after(300).0 - 1));
        assert_eq!(expiry.age(after(300)), Age::Over);
    }

    #[test]
    fn jitter_shortens_ttl_by_at_most_a_tenth() {
        let mut rng = Rng::new(4);
        let ttls: Vec<_> = (0..1000).map(|_| jitter_ttl(TTL, &mut rng).as_secs()).collect();
        assert!(ttls.iter().all(|t| (270..=300).contains(t)));
        assert!(ttls.iter().any(|t| *t < 275) && ttls.iter().any(|t| *t > 295));
    }
}
