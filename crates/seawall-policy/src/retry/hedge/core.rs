//! Single-threaded state machine for hedging.

use std::time::Duration;

use super::policy::{After, Policy};
use crate::Mono;
use crate::quantile::Window;

/// Maximum percentile recomputations per window: every 600 ms for a one-minute window.
const REFRESHES: u32 = 100;

/// The single-threaded state machine. [`Hedge`](super::Hedge) is its thread-safe wrapper.
#[derive(Debug, Clone)]
pub struct Core {
    policy: Policy,
    latencies: Window,
    cached: CachedDelay,
    /// When the percentile is next recomputed.
    refresh_at: Mono,
}

/// The most recently computed percentile.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct CachedDelay {
    /// `None` while there are too few samples.
    pub(super) delay: Option<Duration>,
    /// When all samples behind this value will have left the window.
    pub(super) expires_at: Mono,
}

impl Core {
    /// Starts with no samples.
    #[must_use]
    pub fn new(policy: Policy) -> Core {
        let latencies = Window::new(policy.window());
        Core { policy, latencies, cached: CachedDelay::default(), refresh_at: Mono::default() }
    }

    /// How long to wait for a response before sending another copy. `sent` includes the original call. `None`
    /// means send no more.
    #[must_use]
    pub fn wait(&self, now: Mono, sent: u32, idempotent: bool) -> Option<Duration> {
        if !self.policy.may_hedge(sent, idempotent) {
            return None;
        }
        match self.policy.after {
            After::Fixed(delay) => Some(delay),
            After::Percentile(_) => self.cached.delay.filter(|_| now < self.cached.expires_at),
        }
    }

    /// Records a call's latency from the first send to the first response, or its full timeout if there was
    /// none.
    pub fn record(&mut self, now: Mono, latency: Duration) {
        let After::Percentile(percent) = self.policy.after else { return };
        self.latencies.record(now, latency);
        if now >= self.refresh_at {
            let window = self.policy.window();
            self.cached =
                CachedDelay { delay: self.latencies.at(now, percent / 100.0), expires_at: now + window };
            self.refresh_at = now + window / REFRESHES;
        }
    }

    pub(super) fn cached(&self) -> CachedDelay {
        self.cached
    }
}
