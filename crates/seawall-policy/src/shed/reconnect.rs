//! Smooths reconnect storms by giving each rejected client its own retry time.
//!
//! A rate limit alone gives every rejected client the same retry time, so the thundering herd returns and
//! almost all of it is rejected again. With 80,000 clients retrying each second and a burst of 200, the
//! effective rate falls from 2,000/s to 200/s, and recovery takes 400 s instead of 40.
//!
//! Each rejected client is therefore assigned the next free time slot, so clients return evenly at the
//! admitted rate.

use super::policy::Policy;
use crate::Mono;
use crate::rate::{Exhausted, Limiter};
use crate::sync::{AtomicU64, Ordering};

/// Slots are at most one minute ahead. If more clients are waiting, assignment wraps around, and some are
/// rejected twice.
const HORIZON_NS: u64 = 60_000_000_000;

/// Rate-limits reconnects and assigns retry slots.
#[derive(Debug)]
pub(super) struct ReconnectLimiter {
    limiter: Limiter,
    /// Time between slots.
    interval_ns: u64,
    /// The last slot assigned, in clock nanoseconds.
    last_slot: AtomicU64,
}

impl ReconnectLimiter {
    pub(super) fn new(policy: &Policy) -> Self {
        let interval_ns = policy.reconnect.rate.interval_ns();
        Self { limiter: Limiter::new(&policy.reconnect), interval_ns, last_slot: AtomicU64::new(0) }
    }

    pub(super) fn check(&self, now: Mono) -> Result<(), Exhausted> {
        let Err(Exhausted { retry_at: Mono(earliest) }) = self.limiter.check(now) else { return Ok(()) };
        let mut last_slot = self.last_slot.load(Ordering::Relaxed);
        // Repeats only if another thread assigned a slot concurrently.
        loop {
            let free = last_slot.saturating_add(self.interval_ns).max(earliest);
            let next = if free - earliest > HORIZON_NS { earliest } else { free };
            match self.last_slot.compare_exchange_weak(last_slot, next, Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return Err(Exhausted { retry_at: Mono(next) }),
                Err(actual) => last_slot = actual,
            }
        }
    }
}
