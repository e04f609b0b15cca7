//! Configuration of the adaptive limit.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration;
use crate::inflight::PERMITS_MAX;

/// Maximum value of [`Policy::samples`].
pub const SAMPLES_MAX: u32 = 100_000;

/// Minimum number of windows between probes, since each probe halves the limit for one window.
const WINDOWS_PER_PROBE_MIN: u32 = 10;

/// An adaptive limit's configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Lower bound of the limit.
    pub min: usize,
    /// Upper bound of the limit.
    pub max: usize,
    /// Initial limit. Prefer a low value, because the first baseline is measured at this load.
    pub initial: usize,
    /// Acceptable latency, as a multiple of the baseline.
    pub tolerance: f64,
    /// Fraction of each latency-driven adjustment that is applied, 0.01 to 1.
    pub smoothing: f64,
    /// How long samples are collected before each adjustment. Extended if one call takes more than a quarter
    /// of it.
    #[serde(with = "duration")]
    pub window: Duration,
    /// Minimum samples per window, up to [`SAMPLES_MAX`].
    pub samples: u32,
    /// How often the limit is halved for one window to measure the baseline.
    #[serde(with = "duration")]
    pub probe_every: Duration,
}

impl Default for Policy {
    /// A limit of 1 to 200 starting at 20, as in failsafe-go. A tolerance of 1.1 settles 10 % plus half a
    /// growth step (3 permits at a knee of 40) above the knee; Envoy's 1.25 would be 25 % above. 100 samples
    /// estimate the mean to within 10 % even for exponentially distributed latency. Probing every 30 s is
    /// twice as often as Envoy but cheaper: half the permits for half a second, not nearly all of them for 50
    /// responses.
    fn default() -> Policy {
        Policy {
            min: 1,
            max: 200,
            initial: 20,
            tolerance: 1.1,
            smoothing: 0.5,
            window: Duration::from_millis(500),
            samples: 100,
            probe_every: Duration::from_secs(30),
        }
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem. A limit built from an invalid
    /// policy uses the nearest valid values.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |ok: bool, message: String| problems.extend((!ok).then_some(message));
        let Policy { min, max, initial, tolerance, smoothing, samples, .. } = *self;
        require(min >= 1, "min: use 1 or more; a limit of 0 could never detect recovery".to_owned());
        require(max <= PERMITS_MAX, format!("max: use at most {PERMITS_MAX}; got {max}"));
        require(max >= min.max(1), format!("max: use at least min ({}); got {max}", min.max(1)));
        require(
            (min..=max.max(min)).contains(&initial),
            format!("initial: use min ({min}) to max ({max}); got {initial}"),
        );
        require(
            (1.01..=10.0).contains(&tolerance),
            format!("tolerance: use 1.01 to 10, such as 1.1; got {tolerance}"),
        );
        require(
            (0.01..=1.0).contains(&smoothing),
            format!("smoothing: use 0.01 (heavy smoothing) to 1 (none); got {smoothing}"),
        );
        require(
            !self.window.is_zero(),
            "window: use about 500ms; a window of 0 collects no samples".to_owned(),
        );
        require(
            (1..=SAMPLES_MAX).contains(&samples),
            format!("samples: use 1 to {SAMPLES_MAX}, such as 100; got {samples}"),
        );
        let probe_every_min = self.window.saturating_mul(WINDOWS_PER_PROBE_MIN);
        let [probe_every, ten_windows] = [self.probe_every, probe_every_min].map(duration::format);
        require(
            self.probe_every >= probe_every_min,
            format!(
                "probe_every: use at least ten windows ({ten_windows}), since each probe halves the \
                     limit for one; got {probe_every}"
            ),
        );
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let clamped = self.clamped();
        let Policy { min, max, initial, tolerance, smoothing, window, samples, probe_every } = clamped;
        let [window, probe_every] = [window, probe_every].map(duration::format);
        let excess_percent = (tolerance - 1.0) * 100.0;
        vec![
            format!("Starts at {initial} concurrent calls and adapts the limit between {min} and {max}."),
            format!(
                "Evaluates the mean latency of at least {samples} responses every {window}, or less \
                     often if responses are few or slow."
            ),
            format!(
                "While latency is at most {excess_percent:.0} % above the unloaded baseline and the \
                     limit is being reached, the limit grows by its square root."
            ),
            "At higher latency it shrinks in proportion, by at most half.".to_owned(),
            format!("Each adjustment is smoothed to {:.0} % of its size.", smoothing * 100.0),
            "The limit also shrinks by the fraction of calls that time out or report overload, by at \
                 most half."
                .to_owned(),
            format!(
                "Every {probe_every} the limit is halved for one window to measure the baseline latency."
            ),
        ]
    }

    /// A copy with each invalid value replaced by the nearest valid one.
    pub(super) fn clamped(&self) -> Policy {
        let min = self.min.clamp(1, PERMITS_MAX);
        let max = self.max.clamp(min, PERMITS_MAX);
        let window = self.window.max(Duration::from_nanos(1));
        Policy {
            min,
            max,
            initial: self.initial.clamp(min, max),
            tolerance: clamp_or_min(self.tolerance, 1.01, 10.0),
            smoothing: clamp_or_min(self.smoothing, 0.01, 1.0),
            window,
            samples: self.samples.clamp(1, SAMPLES_MAX),
            probe_every: self.probe_every.max(window.saturating_mul(WINDOWS_PER_PROBE_MIN)),
        }
    }
}

/// Like `clamp`, but maps NaN to `min`.
fn clamp_or_min(value: f64, min: f64, max: f64) -> f64 {
    value.max(min).min(max)
}
