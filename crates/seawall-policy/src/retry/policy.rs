//! Retry policy: which failures to retry, and the backoff between attempts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::attempt::Attempt;
pub use crate::outcome::Class;
use crate::{Outcome, Rng, duration};

/// Most attempts a policy may allow. The presets use at most 4.
pub const ATTEMPTS_MAX: u32 = 10;

/// Budget cost of a retry or a hedge.
pub const COST: u32 = 1;
/// Budget cost of a retry after an overload response. Higher, because it shifts load onto the remaining
/// callees.
const COST_OVERLOADED: u32 = 2;

/// A retry configuration. The default is three attempts for idempotent calls, on any failure, with a backoff
/// of 100 ms doubling to 5 s and full jitter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Total attempts, including the first; 1 disables retries.
    pub attempts: u32,
    /// The delay between attempts.
    pub backoff: Backoff,
    /// How delays are randomized.
    pub jitter: Jitter,
    /// The failure classes to retry.
    pub on: Vec<Class>,
    /// Whether only idempotent calls are retried.
    pub idempotent_only: bool,
    /// No attempt starts later than this after the first. Without this limit, retries can outlive their
    /// caller.
    #[serde(with = "duration")]
    pub within: Duration,
    /// Each attempt's timeout is this many times the previous one.
    pub timeout_growth: f64,
    /// Whether to retry while serving a request that is itself a retry, which multiplies attempts across
    /// layers. See [`Policy::retries_below`].
    pub below_a_retry: bool,
}

/// Delays between attempts: an explicit schedule, or exponential backoff.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backoff {
    /// Explicit delays, of which the last repeats. If empty, the other three fields apply.
    #[serde(with = "duration::list")]
    pub schedule: Vec<Duration>,
    /// The first delay; 0 retries immediately.
    #[serde(with = "duration")]
    pub base: Duration,
    /// Each delay is this many times the previous one.
    pub factor: f64,
    /// The longest delay, before jitter.
    #[serde(with = "duration")]
    pub max: Duration,
}

/// How a delay is randomized, so that clients that fail together do not retry together.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Jitter {
    /// Uniform between zero and the full delay.
    Full,
    /// No jitter.
    None,
    /// The delay plus or minus up to this fraction of it.
    Symmetric {
        /// 0 to 1.
        ratio: f64,
    },
    /// The delay plus up to this fraction of it.
    Additive {
        /// 0 to 1.
        ratio: f64,
    },
}

/// A finished attempt: the input to the retry decision.
#[derive(Debug, Clone, Copy)]
pub struct AttemptResult {
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The attempt's outcome.
    pub outcome: Outcome,
    /// Whether the call is safe to repeat, inherently or through an idempotency key.
    pub idempotent: bool,
    /// Time since the first attempt started.
    pub elapsed: Duration,
    /// Time until the deadline; [`Duration::MAX`] without one.
    pub deadline_left: Duration,
    /// The callee's `Retry-After`. The next attempt waits at least this long, or is skipped if that would
    /// pass the deadline. Use `None` if the next attempt goes to a callee that it does not apply to.
    pub retry_after: Option<Duration>,
}

/// The retry decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Do not retry; return the last result.
    Stop(Reason),
    /// Retry if the budget allows, preferably on another callee.
    Again {
        /// The delay before the retry.
        after: Duration,
        /// The amount to withdraw from the budget.
        cost: u32,
    },
    /// Retry if the budget allows, but only on another callee. Stop if there is none.
    Elsewhere {
        /// The delay before the retry.
        after: Duration,
        /// The amount to withdraw from the budget.
        cost: u32,
    },
}

/// Why a call is not retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The call succeeded or was abandoned.
    Done,
    /// The policy does not retry this failure class.
    Class,
    /// The call is not idempotent and may have taken effect.
    NotIdempotent,
    /// All attempts are used.
    Attempts,
    /// The next attempt would start after the deadline or the policy's `within`.
    Deadline,
}

impl Reason {
    /// The name used in metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Done => "done",
            Reason::Class => "class",
            Reason::NotIdempotent => "not-idempotent",
            Reason::Attempts => "attempts",
            Reason::Deadline => "deadline",
        }
    }
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            attempts: 3,
            backoff: Backoff::default(),
            jitter: Jitter::Full,
            on: Class::ALL.to_vec(),
            idempotent_only: true,
            within: Duration::from_secs(10),
            timeout_growth: 1.0,
            below_a_retry: false,
        }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            schedule: Vec::new(),
            base: Duration::from_millis(100),
            factor: 2.0,
            max: Duration::from_secs(5),
        }
    }
}

impl Backoff {
    /// The delay after attempt number `attempt` (from 1), before jitter.
    pub(crate) fn delay(&self, attempt: u32) -> Duration {
        let retry = attempt.max(1) - 1;
        if let Some(last) = self.schedule.last() {
            return *self.schedule.get(retry as usize).unwrap_or(last);
        }
        let grown = self.base.as_secs_f64() * self.factor.max(1.0).powf(f64::from(retry));
        Duration::try_from_secs_f64(grown).map_or(self.max, |grown| grown.min(self.max))
    }
}

impl Jitter {
    fn apply(self, delay: Duration, rng: &mut Rng) -> Duration {
        let factor = match self {
            Jitter::None => return delay,
            Jitter::Full => rng.unit(),
            Jitter::Symmetric { ratio } => 1.0 + ratio.clamp(0.0, 1.0) * (2.0 * rng.unit() - 1.0),
            Jitter::Additive { ratio } => 1.0 + ratio.clamp(0.0, 1.0) * rng.unit(),
        };
        Duration::try_from_secs_f64(delay.as_secs_f64() * factor).unwrap_or(delay)
    }
}

impl Policy {
    /// Decides whether to retry after attempt number `attempt` (from 1) ended with `outcome`. See
    /// [`AttemptResult`] for the parameters.
    #[must_use]
    pub fn next(
        &self,
        attempt: u32,
        outcome: Outcome,
        idempotent: bool,
        elapsed: Duration,
        deadline_left: Duration,
        rng: &mut Rng,
    ) -> Next {
        let result =
            AttemptResult { attempt, outcome, idempotent, elapsed, deadline_left, retry_after: None };
        self.next_after(&result, rng)
    }

    /// Decides whether and when to retry after an attempt.
    #[must_use]
    pub fn next_after(&self, result: &AttemptResult, rng: &mut Rng) -> Next {
        let Some(class) = Class::of(result.outcome) else { return Next::Stop(Reason::Done) };
        if !self.on.contains(&class) {
            return Next::Stop(Reason::Class);
        }
        if self.idempotent_only && !result.idempotent {
            return Next::Stop(Reason::NotIdempotent);
        }
        if result.attempt >= self.amplification() {
            return Next::Stop(Reason::Attempts);
        }
        let delay = self.jitter.apply(self.backoff.delay(result.attempt), rng);
        // Add the backoff to `Retry-After`, or all clients given the same value would retry together.
        let after = result.retry_after.unwrap_or(Duration::ZERO).saturating_add(delay);
        if after >= result.deadline_left || result.elapsed.saturating_add(after) >= self.within {
            return Next::Stop(Reason::Deadline);
        }
        match class {
            Class::Overloaded => Next::Elsewhere { after, cost: COST_OVERLOADED },
            Class::Failed | Class::Timeout | Class::Unreachable => Next::Again { after, cost: COST },
        }
    }

    /// Whether calls may be retried while serving a request that arrived as attempt `serving`. False if that
    /// request is a retry and `below_a_retry` is off, since its sender is already retrying.
    #[must_use]
    pub fn retries_below(&self, serving: Attempt) -> bool {
        self.below_a_retry || !serving.is_retry()
    }

    /// Worst-case number of calls per original call. For several layers, see
    /// [`amplification`](super::amplification()).
    #[must_use]
    pub fn amplification(&self) -> u32 {
        self.attempts.clamp(1, ATTEMPTS_MAX)
    }

    /// The timeout of attempt number `attempt` (from 1), given the first attempt's. The caller must still cap
    /// it at the deadline.
    #[must_use]
    pub fn timeout(&self, attempt: u32, first: Duration) -> Duration {
        let factor = self.timeout_growth.clamp(1.0, 10.0).powf(f64::from(attempt.clamp(1, ATTEMPTS_MAX) - 1));
        Duration::try_from_secs_f64(first.as_secs_f64() * factor).unwrap_or(Duration::MAX)
    }

    /// Validates the policy. Returns one message, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !(1..=ATTEMPTS_MAX).contains(&self.attempts) {
            problems.push(format!("attempts: use 1 (no retry) to {ATTEMPTS_MAX}; got {}", self.attempts));
        }
        let Backoff { schedule, base, factor, max } = &self.backoff;
        let delays_max = ATTEMPTS_MAX as usize - 1;
        if schedule.len() > delays_max {
            let len = schedule.len();
            problems.push(format!(
                "backoff.schedule: use at most {delays_max} delays, one per possible retry; got {len}"
            ));
        }
        if schedule.is_empty() && max < base {
            let [base, max] = [*base, *max].map(duration::format);
            problems.push(format!("backoff.max: use at least backoff.base, {base}; got {max}"));
        }
        if !(1.0..=10.0).contains(factor) {
            problems.push(format!("backoff.factor: use 1 (constant) to 10; got {factor}"));
        }
        if let Jitter::Symmetric { ratio } | Jitter::Additive { ratio } = self.jitter
            && !(0.0..=1.0).contains(&ratio)
        {
            problems.push(format!("jitter.ratio: use 0 to 1, or kind = \"full\"; got {ratio}"));
        }
        if self.attempts > 1 && self.on.is_empty() {
            problems.push(
                "on: use at least one failure class, such as [\"timeout\"], or attempts = 1; got []"
                    .to_owned(),
            );
        }
        let total_delay: Duration = (1..self.attempts.min(ATTEMPTS_MAX))
            .map(|n| self.backoff.delay(n))
            .fold(Duration::ZERO, Duration::saturating_add);
        if total_delay >= self.within {
            let [total_delay, within] = [total_delay, self.within].map(duration::format);
            problems.push(format!(
                "within: use more than the total delay, {total_delay}; got {within}, so the last \
                     attempt would not start"
            ));
        }
        if !(1.0..=10.0).contains(&self.timeout_growth) {
            problems.push(format!("timeout_growth: use 1 (constant) to 10; got {}", self.timeout_growth));
        }
        problems
    }
}

#[doc(hidden)]
#[deprecated = "use `AttemptResult`"]
pub type Tried = AttemptResult;
