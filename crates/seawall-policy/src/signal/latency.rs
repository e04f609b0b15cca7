//! The latency quantile signal.

use std::time::Duration;

use crate::Mono;
use crate::quantile::{MIN_SAMPLES, Window};

/// The highest supported quantile, p99.9.
const QUANTILE_MAX: f64 = 0.999;

/// A latency quantile, such as the p95, over a sliding window. Accurate to 3 %.
///
/// Record a timed-out call with its timeout as the latency; otherwise an unresponsive callee would look
/// fastest of all. A quantile therefore never exceeds the timeout, so a 100 ms threshold needs a longer
/// timeout.
#[derive(Debug, Clone)]
pub struct Latency {
    histogram: Window,
    quantile: f64,
    min_samples: u64,
}

impl Latency {
    /// Tracks `quantile` (0.95 for p95, at most 0.999) over `window`. It needs enough calls for one to exceed
    /// the quantile, 20 for p95 and 100 for p99; with fewer it would just be the slowest call.
    #[must_use]
    pub fn new(window: Duration, quantile: f64) -> Latency {
        let quantile = quantile.clamp(0.0, QUANTILE_MAX);
        let min_samples = (1.0 / (1.0 - quantile)).ceil() as u64;
        Latency { histogram: Window::new(window), quantile, min_samples: min_samples.max(MIN_SAMPLES) }
    }

    /// Records a call that completed or timed out after `latency`.
    pub fn record(&mut self, now: Mono, latency: Duration) {
        self.histogram.record(now, latency);
    }

    /// The quantile in seconds, or `None` with too few calls.
    #[must_use]
    pub fn at(&self, now: Mono) -> Option<f64> {
        let enough = self.histogram.count(now) >= self.min_samples;
        enough.then(|| self.histogram.at(now, self.quantile))?.map(|time| time.as_secs_f64())
    }
}
