//! The event rate signal.

use std::time::Duration;

use super::buckets::Buckets;
use crate::Mono;

/// Events per second over a sliding window. No events is a known rate of zero; the rate is unknown only until
/// the first window has passed.
#[derive(Debug, Clone)]
pub struct Rate {
    counts: Buckets<1>,
    known_from: Mono,
}

impl Rate {
    /// Creates a rate whose first `window` starts at `now`.
    #[must_use]
    pub fn new(window: Duration, now: Mono) -> Rate {
        Rate { counts: Buckets::new(window), known_from: now + window }
    }

    /// Adds the events since the previous call.
    pub fn add(&mut self, now: Mono, events: u64) {
        self.counts.add(now, [events]);
    }

    /// Events per second, or `None` until a full window has passed.
    #[must_use]
    pub fn at(&self, now: Mono) -> Option<f64> {
        let ([events], time) = self.counts.sums(now);
        (now >= self.known_from && !time.is_zero()).then(|| events as f64 / time.as_secs_f64())
    }
}
