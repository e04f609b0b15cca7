//! Worst-case duration and load of a call whose callee hangs or is down.

use std::time::Duration;

use super::call::Call;
use super::conflicts::CallGraph;
use super::set::Set;
use crate::duration;
use crate::retry::{self, Jitter};

/// The request rate used in explanations.
pub(super) const CALLS_PER_SECOND: f64 = 1_000.0;

/// A call in which every attempt times out.
pub(super) struct WorstCase {
    /// Including the first.
    pub(super) attempts: u32,
    /// Total time spent in attempts.
    pub(super) attempt_time: Duration,
    /// Total backoff between attempts, with maximum jitter.
    pub(super) backoff_time: Duration,
}

impl WorstCase {
    pub(super) fn of(call: &Call, retry: Option<&retry::Policy>) -> WorstCase {
        let first = call.attempt_timeout();
        let Some(retry) = retry else {
            return WorstCase { attempts: 1, attempt_time: first, backoff_time: Duration::ZERO };
        };
        let attempts = retry.amplification();
        let sum =
            |times: &mut dyn Iterator<Item = Duration>| times.fold(Duration::ZERO, Duration::saturating_add);
        WorstCase {
            attempts,
            attempt_time: sum(&mut (1..=attempts).map(|n| retry.timeout(n, first))),
            backoff_time: sum(&mut (1..attempts).map(|n| max_jittered(retry.jitter, retry.backoff.delay(n)))),
        }
    }

    pub(super) fn total(&self) -> Duration {
        self.attempt_time.saturating_add(self.backoff_time)
    }

    /// For example `3 attempts totalling 9s and 300ms of backoff`.
    pub(super) fn describe(&self) -> String {
        let [attempt_time, backoff_time] = [self.attempt_time, self.backoff_time].map(duration::format);
        match self.attempts {
            1 => format!("a single attempt of {attempt_time}"),
            n if self.backoff_time.is_zero() => format!("{n} attempts totalling {attempt_time}"),
            n => format!("{n} attempts totalling {attempt_time} and {backoff_time} of backoff"),
        }
    }
}

/// The longest delay that jitter can produce from `wait`.
fn max_jittered(jitter: Jitter, wait: Duration) -> Duration {
    match jitter {
        Jitter::None | Jitter::Full => wait,
        Jitter::Symmetric { ratio } | Jitter::Additive { ratio } => {
            let longest = wait.as_secs_f64() * (1.0 + ratio.clamp(0.0, 1.0));
            // TOML allows `nan`. Validation rejects it, but this code runs first and must not panic.
            Duration::try_from_secs_f64(longest).unwrap_or(wait)
        }
    }
}

/// Calls per request that reach a failed callee: all attempts, or as many as the budget allows.
pub(super) fn calls_per_request(attempts: u32, budget: Option<&retry::BudgetPolicy>) -> f64 {
    let attempts = f64::from(attempts);
    match budget {
        Some(budget) => {
            let allowed = budget.ratio.clamp(0.0, 1.0) + f64::from(budget.per_second) / CALLS_PER_SECOND;
            attempts.min(1.0 + allowed)
        }
        None => attempts,
    }
}

/// Describes the combined effect of the policies that a call refers to.
pub(super) fn explain(set: &Set, name: &str, call: &Call) -> Vec<String> {
    let retry: Option<retry::Policy> = call.retry.as_ref().and_then(|name| set.get(name));
    let worst = WorstCase::of(call, retry.as_ref());
    let [total, deadline] = [worst.total(), call.deadline].map(duration::format);
    let mut sentences = vec![if worst.total() > call.deadline {
        format!(
            "In the worst case a call ends at its deadline of {deadline}: {} would take {total}.",
            worst.describe()
        )
    } else {
        format!("In the worst case a call takes {total}: {}.", worst.describe())
    }];
    let graph = CallGraph::of(set);
    let calls = graph.calls_per_request(name) * CALLS_PER_SECOND;
    let until = if call.breaker.is_some() { " until the breaker opens" } else { "" };
    sentences.push(format!(
        "At 1,000 requests per second, a failed callee receives {calls:.0} calls per second{until}."
    ));
    if let Some(path) = graph.path_from(name).filter(|path| path.len() > 1 && path.amplifies()) {
        sentences.push(format!("One request may become {}.", path.describe()));
    }
    sentences
}
