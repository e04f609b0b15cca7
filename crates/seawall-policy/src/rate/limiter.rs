//! Lock-free rate limiter: a load and a compare-and-swap to admit, a load to reject.

use super::core::{Exhausted, Gcra};
use super::policy::Policy;
use crate::Mono;
use crate::inflight::{Limit, SpareWord};
use crate::sync::{AtomicU64, CachePadded, Ordering, spin_loop};

/// Spin iterations (0.4 µs in total) after a failed compare-and-swap, enough for the winner to admit several
/// requests. Retrying immediately bounces the cache line between two threads and costs 35 ns per admission;
/// with this backoff it is 11 ns. One iteration is enough under loom.
const BACKOFF_SPINS: u32 = if cfg!(loom) { 1 } else { 16 };

/// Rate limiter shared by threads. See [`super`] for the algorithm.
#[derive(Debug)]
pub struct Limiter {
    tat: TatCell,
    gcra: Gcra,
}

/// Where the TAT is stored.
#[derive(Debug)]
enum TatCell {
    Owned(CachePadded<AtomicU64>),
    /// On a concurrency limit's cache line; see [`Limiter::colocate_with`].
    Colocated(SpareWord),
}

impl TatCell {
    #[inline]
    fn get(&self) -> &AtomicU64 {
        match self {
            TatCell::Owned(padded) => &padded.0,
            TatCell::Colocated(spare) => spare.word(),
        }
    }
}

impl Limiter {
    /// Starts with the full burst available.
    #[must_use]
    pub fn new(policy: &Policy) -> Limiter {
        Limiter { tat: TatCell::Owned(CachePadded(AtomicU64::new(0))), gcra: Gcra::new(policy) }
    }

    /// Moves the TAT onto the cache line of `limit`, which admitted requests write next, so that one line
    /// moves between cores instead of two. Does nothing if another limiter is already there.
    pub(crate) fn colocate_with(self, limit: &Limit) -> Limiter {
        let Some(spare) = limit.claim_spare() else { return self };
        spare.word().store(self.tat.get().load(Ordering::Relaxed), Ordering::Relaxed);
        Limiter { tat: TatCell::Colocated(spare), gcra: self.gcra }
    }

    /// Admits one request.
    #[inline]
    pub fn check(&self, now: Mono) -> Result<(), Exhausted> {
        self.check_n(1, now)
    }

    /// Admits all `n` requests or none. Always succeeds if `n` is 0.
    ///
    /// # Errors
    /// [`Exhausted`] if the limit is exceeded, and always if `n` exceeds the burst.
    #[inline]
    pub fn check_n(&self, n: u32, now: Mono) -> Result<(), Exhausted> {
        if n == 0 {
            return Ok(());
        }
        let word = self.tat.get();
        let mut tat = word.load(Ordering::Relaxed);
        // Each retry means that another thread was admitted, so the burst bounds this loop. Relaxed, because
        // the TAT is the only shared state.
        loop {
            let next = self.gcra.next(tat, now, n)?;
            match word.compare_exchange_weak(tat, next, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Ok(()),
                Err(_) => {
                    (0..BACKOFF_SPINS).for_each(|_| spin_loop());
                    tat = word.load(Ordering::Relaxed);
                }
            }
        }
    }

    /// How many requests would be admitted immediately: the `r` of a `RateLimit` header.
    #[must_use]
    pub fn remaining(&self, now: Mono) -> u32 {
        self.gcra.remaining(self.tat.get().load(Ordering::Relaxed), now)
    }

    /// Seconds until the full burst is available, rounded up: the `t` of a `RateLimit` header.
    #[must_use]
    pub fn reset(&self, now: Mono) -> u64 {
        Gcra::reset(self.tat.get().load(Ordering::Relaxed), now)
    }
}
