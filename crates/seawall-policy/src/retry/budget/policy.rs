//! Retry budget configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration;

/// Balance units per call.
pub(super) const UNITS_PER_CALL: i64 = 1_000_000;

/// Largest `per_second`. A higher value would not protect any callee.
const PER_SECOND_MAX: u32 = 1_000_000;
/// Longest window. With a longer one, calls from a quiet night would pay for retries during a morning outage.
/// It also keeps the balance within 64 bits at up to two billion calls per second.
const WINDOW_MAX: Duration = Duration::from_secs(3_600);
/// Shortest window. A shorter one would end before a retry starts.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// Largest `min_concurrency`, which is meant for callers with few calls in flight.
const MIN_CONCURRENCY_MAX: u32 = 1_000;

/// A retry budget's configuration. The default is 20 % plus 10 per second over 10 s, as in Finagle, Linkerd
/// and tower, plus failsafe-go's 3 for callers with few calls in flight.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BudgetPolicy {
    /// Retries per call, 0 to 1.
    pub ratio: f64,
    /// Retries per second allowed regardless of call volume. At most a million.
    pub per_second: u32,
    /// The sliding window, 1 s to 1 h. A whole window's allowance may be spent at once.
    #[serde(with = "duration")]
    pub window: Duration,
    /// Extra retries allowed in any window, however short, so that this many concurrent calls can each be
    /// retried once without other traffic. At most 1,000.
    pub min_concurrency: u32,
}

impl Default for BudgetPolicy {
    fn default() -> BudgetPolicy {
        BudgetPolicy { ratio: 0.2, per_second: 10, window: Duration::from_secs(10), min_concurrency: 3 }
    }
}

impl BudgetPolicy {
    /// Validates the policy. Returns one message, with a fix, per problem. A budget built from an invalid
    /// policy uses the nearest valid values.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |ok: bool, message: String| problems.extend((!ok).then_some(message));
        let BudgetPolicy { ratio, per_second, window, min_concurrency } = *self;
        require((0.0..=1.0).contains(&ratio), format!("ratio: use 0 to 1, such as 0.2; got {ratio}"));
        require(
            per_second <= PER_SECOND_MAX,
            format!("per_second: use at most {PER_SECOND_MAX}, such as 10; got {per_second}"),
        );
        let window_text = duration::format(window);
        require(
            window >= WINDOW_MIN,
            format!(
                "window: use 1s or more, such as 10s; got {window_text}, which ends before a retry starts"
            ),
        );
        require(
            window <= WINDOW_MAX,
            format!("window: use 1h or less, such as 10s; got {window_text}, which includes outdated calls"),
        );
        require(
            min_concurrency <= MIN_CONCURRENCY_MAX,
            format!("min_concurrency: use at most {MIN_CONCURRENCY_MAX}, such as 3; got {min_concurrency}"),
        );
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let BudgetPolicy { per_second, min_concurrency, .. } = *self;
        let (window, seconds) = (duration::format(self.window()), self.window().as_secs_f64());
        let ratio = self.deposit_units() as f64 / UNITS_PER_CALL as f64;
        let percent = (ratio * 10_000.0).round() / 100.0;
        let reserve = f64::from(per_second) * seconds;
        // Uses 1,000 calls per second as an example rate.
        let outage_rate =
            1_000.0 + ratio * 1_000.0 + f64::from(per_second) + f64::from(min_concurrency) / seconds;
        vec![
            format!(
                "Retries and hedges (duplicates of slow calls) share one budget over a window of {window}."
            ),
            format!("Within any {window}, they may add {percent} % to the number of calls."),
            format!(
                "Another {per_second} a second, {reserve:.0} in {window}, are allowed regardless of \
                     call volume."
            ),
            format!(
                "Another {min_concurrency} are allowed in any {window}, for callers with little traffic."
            ),
            format!("The whole budget for {window} may be spent at once."),
            format!(
                "A callee that is down and called 1000 times a second sees about {outage_rate:.0} calls a second."
            ),
            "A retry on another callee after an overload response costs double.".to_owned(),
            "When the budget is exhausted, callers get the original failure without a retry.".to_owned(),
        ]
    }

    /// Balance units added per call. Rounded down, towards fewer retries.
    pub(super) fn deposit_units(&self) -> i64 {
        // In floating point 0.29 × 1,000,000 is just below 290,000; the 0.001 compensates.
        (self.ratio.clamp(0.0, 1.0) * UNITS_PER_CALL as f64 + 0.001).floor() as i64
    }

    /// The balance with no calls or retries in the window, rounded down.
    pub(super) fn initial_balance(&self) -> i64 {
        let reserve = i128::from(self.per_second.min(PER_SECOND_MAX)) * self.window().as_nanos() as i128;
        let reserve = reserve * i128::from(UNITS_PER_CALL) / 1_000_000_000;
        // At most 3.6 × 10^15.
        reserve as i64 + i64::from(self.min_concurrency.min(MIN_CONCURRENCY_MAX)) * UNITS_PER_CALL
    }

    /// The window, clamped to its valid range.
    pub(super) fn window(&self) -> Duration {
        self.window.clamp(WINDOW_MIN, WINDOW_MAX)
    }
}
