//! The ratio signal.

use std::time::Duration;

use super::buckets::Buckets;
use crate::Mono;

/// A ratio of events over a sliding window, such as failed calls or cache hits.
#[derive(Debug, Clone)]
pub struct Share {
    counts: Buckets<2>,
    min: u64,
}

impl Share {
    /// Creates a ratio over `window` that needs at least `min` events (and at least one).
    #[must_use]
    pub fn new(window: Duration, min: u64) -> Share {
        Share { counts: Buckets::new(window), min: min.max(1) }
    }

    /// Adds the events since the previous call: `part` out of `total`.
    pub fn add(&mut self, now: Mono, part: u64, total: u64) {
        self.counts.add(now, [part.min(total), total]);
    }

    /// The ratio from 0 to 1, or `None` with too few events.
    #[must_use]
    pub fn at(&self, now: Mono) -> Option<f64> {
        let ([part, total], _) = self.counts.sums(now);
        (total >= self.min).then(|| part as f64 / total as f64)
    }
}
