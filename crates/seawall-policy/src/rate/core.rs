//! The GCRA arithmetic and a single-threaded rate limiter.

use std::time::Duration;

use super::policy::Policy;
use crate::Mono;

/// The rate limit is exceeded. Respond with 429 and `Retry-After`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the rate limit is exhausted")]
pub struct Exhausted {
    /// When the same request would be admitted if no others arrive first. `u64::MAX` for a batch larger than
    /// the burst, which is never admitted.
    pub retry_at: Mono,
}

/// The quota left after an admission. Concurrent admissions never get the same `remaining`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// How many more requests would be admitted immediately.
    pub remaining: u32,
    /// When the full burst is available again if no more requests arrive.
    pub full_at: Mono,
}

/// The GCRA parameters and TAT update rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Gcra {
    /// Nanoseconds by which each request advances the TAT.
    interval: u64,
    /// Nanoseconds the TAT may run ahead of the clock.
    tolerance: u64,
}

impl Gcra {
    pub(super) fn new(policy: &Policy) -> Gcra {
        let interval = policy.rate.interval_ns();
        Gcra { interval, tolerance: interval.saturating_mul(u64::from(policy.burst())) }
    }

    /// The same rate, with a TAT that may run further ahead by `debt`.
    pub(super) fn with_debt(self, debt: Duration) -> Gcra {
        // The cap keeps a TAT below `u64::MAX`, which `Keyed` reserves.
        let tolerance = (u128::from(self.tolerance) + debt.as_nanos()).min(u128::from(u64::MAX / 2));
        Gcra { tolerance: tolerance as u64, ..self }
    }

    /// The TAT after admitting `n` requests; always later than `tat` if `n` is not 0. A clock that appears to
    /// go backwards only makes the limit stricter.
    #[inline]
    pub(super) fn next(self, tat: u64, now: Mono, n: u32) -> Result<u64, Exhausted> {
        let cost = self.interval.saturating_mul(u64::from(n));
        let next = tat.max(now.0).saturating_add(cost);
        if next <= now.0.saturating_add(self.tolerance) {
            return Ok(next);
        }
        let exceeds_burst = cost > self.tolerance;
        Err(Exhausted { retry_at: Mono(if exceeds_burst { u64::MAX } else { next - self.tolerance }) })
    }

    pub(super) fn remaining(self, tat: u64, now: Mono) -> u32 {
        let ahead = tat.saturating_sub(now.0);
        u32::try_from(self.tolerance.saturating_sub(ahead) / self.interval).unwrap_or(u32::MAX)
    }

    pub(super) fn quota(self, tat: u64, now: Mono) -> Quota {
        Quota { remaining: self.remaining(tat, now), full_at: Mono(tat.max(now.0)) }
    }

    /// The quota left after an admission at `now`. Threads read the clock slightly before they get here, so
    /// the previous admission may have used a later `now`. A slack of 1/64 interval keeps the two from
    /// reporting the same number.
    pub(super) fn quota_after_admission(self, tat: u64, now: Mono) -> Quota {
        self.quota(tat, Mono(now.0.saturating_add(self.interval / 64)))
    }

    pub(super) fn reset(tat: u64, now: Mono) -> u64 {
        tat.saturating_sub(now.0).div_ceil(1_000_000_000)
    }
}

/// Single-threaded rate limiter. [`Limiter`](super::Limiter) is the thread-safe equivalent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Core {
    gcra: Gcra,
    tat: u64,
}

impl Core {
    /// Starts with the full burst available.
    #[must_use]
    pub fn new(policy: &Policy) -> Core {
        Core { gcra: Gcra::new(policy), tat: 0 }
    }

    /// Admits one request.
    pub fn check(&mut self, now: Mono) -> Result<(), Exhausted> {
        self.check_n(1, now)
    }

    /// Admits all `n` requests or none. Always succeeds if `n` is 0.
    ///
    /// # Errors
    /// [`Exhausted`] if the limit is exceeded, and always if `n` exceeds the burst.
    pub fn check_n(&mut self, n: u32, now: Mono) -> Result<(), Exhausted> {
        if n > 0 {
            self.tat = self.gcra.next(self.tat, now, n)?;
        }
        Ok(())
    }

    /// How many requests would be admitted immediately: the `r` of a `RateLimit` header.
    #[must_use]
    pub fn remaining(&self, now: Mono) -> u32 {
        self.gcra.remaining(self.tat, now)
    }

    /// Seconds until the full burst is available, rounded up: the `t` of a `RateLimit` header.
    #[must_use]
    pub fn reset(&self, now: Mono) -> u64 {
        Gcra::reset(self.tat, now)
    }
}

#[doc(hidden)]
#[deprecated = "use `Quota`"]
pub type Left = Quota;
