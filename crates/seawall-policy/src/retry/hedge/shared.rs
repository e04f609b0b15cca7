//! Thread-safe hedging: two atomic loads to get the delay, and a try-lock to record a latency.

use std::time::Duration;

use super::core::Core;
use super::policy::{After, Policy};
use crate::Mono;
use crate::sync::{AtomicU64, CachePadded, Mutex, Ordering};

/// Hedging state for one callee, shared by threads. Takes 19 KB, and a third of a microsecond 100 times per
/// window to recompute the percentile. See [`super`] for usage.
#[derive(Debug)]
pub struct Hedge {
    policy: Policy,
    /// The core's cached delay in nanoseconds, or zero if there is none.
    delay_ns: AtomicU64,
    /// When `delay_ns` expires, in clock nanoseconds. The two are not read atomically, but a mismatch only
    /// yields a delay that was valid a moment ago.
    expires_at: AtomicU64,
    /// Written by every completed call, while the fields above change only 100 times per window.
    recorder: CachePadded<Mutex<Core>>,
}

impl Hedge {
    /// Starts with no samples, so a percentile policy does not hedge yet.
    #[must_use]
    pub fn new(policy: Policy) -> Hedge {
        let recorder = CachePadded(Mutex::new(Core::new(policy.clone())));
        Hedge { policy, delay_ns: AtomicU64::new(0), expires_at: AtomicU64::new(0), recorder }
    }

    /// How long to wait for a response before sending another copy. `sent` includes the original call. The
    /// caller must still pay for the copy with [`Budget::withdraw`](crate::retry::Budget::withdraw) of
    /// [`COST`](crate::retry::COST).
    ///
    /// `None` means send no more: the policy's `max` is reached, the call is not idempotent, or there are
    /// fewer than [`MIN_SAMPLES`](crate::quantile::MIN_SAMPLES) samples.
    #[inline]
    #[must_use]
    pub fn wait(&self, now: Mono, sent: u32, idempotent: bool) -> Option<Duration> {
        if !self.policy.may_hedge(sent, idempotent) {
            return None;
        }
        if let After::Fixed(delay) = self.policy.after {
            return Some(delay);
        }
        let delay = self.delay_ns.load(Ordering::Relaxed);
        (delay > 0 && now.0 < self.expires_at.load(Ordering::Relaxed)).then(|| Duration::from_nanos(delay))
    }

    /// Records a call's latency from the first send to the first response, or its full timeout if there was
    /// none.
    ///
    /// The sample is dropped if another thread is recording. This does not bias the percentile, because lock
    /// contention is independent of the call's latency.
    pub fn record(&self, now: Mono, latency: Duration) {
        if matches!(self.policy.after, After::Fixed(_)) {
            return;
        }
        let Ok(mut core) = self.recorder.0.try_lock() else { return };
        let before = core.cached();
        core.record(now, latency);
        let cached = core.cached();
        if cached != before {
            // At most an hour, so the cast is safe.
            self.delay_ns.store(cached.delay.map_or(0, |delay| delay.as_nanos() as u64), Ordering::Relaxed);
            self.expires_at.store(cached.expires_at.0, Ordering::Relaxed);
        }
    }

    /// The hedging policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }
}
