//! Single-threaded state machine of the adaptive limit.

use std::time::Duration;

use super::policy::Policy;
use super::stats::{self, WindowStats};
use crate::{Mono, Outcome};

/// The reductions for latency and for overload each at most halve the limit per window; they can compound.
const SHRINK_MAX: f64 = 0.5;

/// A window lasts at least this many baseline latencies. Otherwise most of its samples would have started
/// under the previous limit.
const WINDOW_BASELINES_MIN: f64 = 4.0;

/// Tells queueing from a slower callee. After the limit is halved, latency falls to 1/2 of its earlier worst
/// if the callee is still saturated, to 10/11 if the limit was right (tolerance 1.1), and not at all if there
/// was no queue. A ratio below this threshold means that queueing caused the earlier latency.
const QUEUEING_THRESHOLD: f64 = 2.0 / 3.0;

/// One completed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The call's latency.
    pub took: Duration,
    /// Calls in flight when it ended, including itself.
    pub in_flight: usize,
    /// The call's outcome.
    pub outcome: Outcome,
}

/// The single-threaded state machine. [`Adaptive`](super::Adaptive) is its thread-safe wrapper.
#[derive(Debug, Clone, PartialEq)]
pub struct Core {
    policy: Policy,
    /// The limit outside of probes. Fractional, so that small steps accumulate.
    limit: f64,
    /// Mean unloaded latency in microseconds; `None` before the first window ends.
    baseline: Option<f64>,
    /// The highest limit and the worst latency since the baseline was last measured.
    highest_limit: f64,
    worst_latency: f64,
    probing: bool,
    probe_at: Mono,
    window_end: Mono,
    stats: WindowStats,
}

impl Core {
    /// Starts at the initial limit with no baseline. The first window ends once it has enough samples, and
    /// the second is a probe.
    #[must_use]
    pub fn new(policy: &Policy) -> Core {
        let policy = policy.clamped();
        Core {
            limit: policy.initial as f64,
            baseline: None,
            highest_limit: policy.initial as f64,
            worst_latency: 0.0,
            probing: false,
            probe_at: Mono::default(),
            window_end: Mono::default(),
            stats: WindowStats::default(),
            policy,
        }
    }

    /// Records a completed call. Returns the new limit if it changed.
    pub fn step(&mut self, now: Mono, sample: Sample) -> Option<usize> {
        self.stats.add(sample);
        if !self.is_window_over(now, &self.stats) {
            return None;
        }
        let stats = std::mem::take(&mut self.stats);
        self.end_window(now, &stats)
    }

    /// The current concurrency limit.
    #[must_use]
    pub fn limit(&self) -> usize {
        let limit = if self.probing { self.limit / 2.0 } else { self.limit };
        (limit as usize).clamp(self.policy.min, self.policy.max)
    }

    /// The earliest time the window can end, given enough samples.
    pub(super) fn window_end(&self) -> Mono {
        self.window_end
    }

    pub(super) fn is_window_over(&self, now: Mono, stats: &WindowStats) -> bool {
        let enough = stats.sample_count() >= u64::from(self.policy.samples);
        (now >= self.window_end && enough) || stats::is_full(stats.successes)
    }

    /// Evaluates the finished window and starts the next.
    pub(super) fn end_window(&mut self, now: Mono, stats: &WindowStats) -> Option<usize> {
        let before = self.limit();
        if let Some(latency) = stats.mean_us() {
            self.update_baseline(latency, now);
            if !self.probing {
                self.adjust(latency, stats.peak);
            }
        }
        self.limit *= (1.0 - stats.overloaded_ratio()).max(SHRINK_MAX);
        self.limit = self.limit.clamp(self.policy.min as f64, self.policy.max as f64);
        self.start_window(now);
        let after = self.limit();
        (before != after).then_some(after)
    }

    /// Adopts this window's latency as the baseline if it reflects an unloaded callee.
    fn update_baseline(&mut self, latency: f64, now: Mono) {
        self.highest_limit = self.highest_limit.max(self.limit);
        self.worst_latency = self.worst_latency.max(latency);
        let Some(baseline) = self.baseline else {
            self.baseline = Some(latency);
            return;
        };
        let lowered = self.probing || self.limit <= self.highest_limit / 2.0;
        let is_baseline = if latency < baseline {
            // Queueing only adds latency, so a lower value is plausible. Outside a probe require a clear
            // drop, because about half of all windows are slightly faster by chance.
            lowered || latency * self.policy.tolerance < baseline
        } else {
            lowered && latency > QUEUEING_THRESHOLD * self.worst_latency
        };
        if is_baseline {
            self.baseline = Some(latency);
        }
        if lowered {
            (self.highest_limit, self.worst_latency) = (self.limit, latency);
            self.probe_at = now + self.policy.probe_every;
        }
    }

    /// Adjusts the limit from the window's mean latency.
    fn adjust(&mut self, latency: f64, peak: usize) {
        let baseline = self.baseline.unwrap_or(latency);
        let gradient = (self.policy.tolerance * baseline / latency).clamp(SHRINK_MAX, 1.0);
        let saturated = peak >= self.limit();
        let target = match gradient {
            shrink if shrink < 1.0 => self.limit * shrink,
            _ if saturated => self.limit + self.limit.sqrt(),
            _ => return,
        };
        self.limit += self.policy.smoothing * (target - self.limit);
    }

    /// Starts the next window, as a probe if one is due.
    fn start_window(&mut self, now: Mono) {
        self.probing = !self.probing && now >= self.probe_at;
        let min_secs = self.baseline.map_or(0.0, |us| us * WINDOW_BASELINES_MIN / 1e6);
        self.window_end = now + self.policy.window.max(Duration::from_secs_f64(min_secs));
    }
}
