//! Per-window statistics, packed so that many threads can update them atomically.

use std::time::Duration;

use super::core::Sample;
use crate::Outcome;

/// The low bits of `successes` hold the latency sum in microseconds, and the high bits hold the count.
const SUM_BITS: u32 = 44;

/// Latencies are capped at 16.8 s, so that the sum of 2^19 of them stays below 2^43.
const LATENCY_US_MAX: u64 = (1 << 24) - 1;

/// Number of successes that ends a window early. The count has room for twice as many, which leaves half a
/// million calls of slack for the thread that ends the window.
const SUCCESSES_MAX: u64 = 1 << 19;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct WindowStats {
    /// Count and latency sum of successful calls, in one word so that they are read consistently.
    pub(super) successes: u64,
    /// Calls that timed out or reported overload.
    pub(super) overloaded: u64,
    /// Peak number of calls in flight.
    pub(super) peak: usize,
}

/// What a sample adds to the statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Increment {
    /// Add this packed value to `successes`.
    Success(u64),
    /// Add one to `overloaded`.
    Overload,
    /// The sample says nothing about capacity.
    None,
}

impl Increment {
    #[inline]
    pub(super) fn of(latency: Duration, outcome: Outcome) -> Increment {
        match outcome {
            Outcome::Success => {
                let us = u64::try_from(latency.as_nanos().div_ceil(1_000)).unwrap_or(LATENCY_US_MAX);
                Increment::Success((1 << SUM_BITS) + us.min(LATENCY_US_MAX))
            }
            // A timeout is a latency too long to measure.
            Outcome::Overloaded | Outcome::Timeout => Increment::Overload,
            // Errors can be fast, which would make the callee look idle.
            Outcome::Failed | Outcome::Unreachable | Outcome::Abandoned => Increment::None,
        }
    }
}

/// Whether the packed count has reached [`SUCCESSES_MAX`].
#[inline]
pub(super) fn is_full(successes: u64) -> bool {
    successes >> SUM_BITS >= SUCCESSES_MAX
}

impl WindowStats {
    pub(super) fn add(&mut self, sample: Sample) {
        self.peak = self.peak.max(sample.in_flight);
        match Increment::of(sample.took, sample.outcome) {
            Increment::Success(packed) => self.successes += packed,
            Increment::Overload => self.overloaded += 1,
            Increment::None => {}
        }
    }

    /// Number of calls that say something about capacity.
    pub(super) fn sample_count(&self) -> u64 {
        (self.successes >> SUM_BITS).saturating_add(self.overloaded)
    }

    /// Mean latency in microseconds. Never 0, because it is used as a divisor.
    pub(super) fn mean_us(&self) -> Option<f64> {
        let (count, sum) = (self.successes >> SUM_BITS, self.successes & ((1 << SUM_BITS) - 1));
        (count > 0).then(|| (sum as f64 / count as f64).max(1.0))
    }

    /// The fraction of calls that timed out or reported overload, 0 to 1.
    pub(super) fn overloaded_ratio(&self) -> f64 {
        self.overloaded as f64 / self.sample_count().max(1) as f64
    }
}
