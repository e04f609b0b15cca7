//! Checks degradation levels against the calls they monitor.

use std::time::Duration;

use super::ResolvedCall;
use crate::degradation;
use crate::degradation::condition::{Clause, Op, Signal, Unit, Value};
use crate::duration;
use crate::file::problem::Finding;
use crate::file::set::Set;
use crate::file::worst_case::WorstCase;

/// Finds enter conditions that can never be true: a latency above the call's timeout, or the state of a
/// missing breaker.
///
/// An error if no other alternative can enter the level, otherwise a warning.
pub(super) fn unreachable(set: &Set, calls: &[ResolvedCall]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, policy) in set.defined::<degradation::Policy>() {
        for (i, level) in policy.rung.iter().enumerate() {
            let Some(enter) = &level.enter else { continue };
            let first_reason =
                |all: &Vec<Clause>| all.iter().find_map(|clause| unreachable_reason(clause, calls));
            let reasons: Vec<_> = enter.any.iter().map(first_reason).collect();
            let finding = if reasons.iter().all(Option::is_some) { Finding::error } else { Finding::warning };
            for reason in reasons.into_iter().flatten() {
                findings.push(finding(format!("degradation.{name}.level[{i}].enter"), reason));
            }
        }
    }
    findings
}

/// Why this clause can never be true, or `None` if it can.
fn unreachable_reason(clause: &Clause, calls: &[ResolvedCall]) -> Option<String> {
    let callee = clause.signal.of.as_ref()?;
    let resolved = calls.iter().find(|resolved| resolved.name == *callee)?;
    match (&clause.value, clause.unit) {
        (Value::Number(seconds), Unit::Seconds) if is_latency(&clause.signal) => {
            exceeds_timeout(clause, *seconds, resolved)
        }
        _ if clause.signal.what == "breaker" && resolved.call.breaker.is_none() => Some(format!(
            "add a breaker to [{}], or remove this clause: {} can never be true, because calls to \
                 {callee} have no breaker",
            resolved.key,
            without_duration(clause)
        )),
        _ => None,
    }
}

/// Whether the signal is a latency percentile, such as p95 or p99.9. Other durations, such as the age of
/// cached data, may exceed the timeout.
fn is_latency(signal: &Signal) -> bool {
    let percent = signal.what.strip_prefix('p').and_then(|digits| digits.parse::<f64>().ok());
    percent.is_some_and(|percent| (0.0..100.0).contains(&percent))
}

/// Why this latency cannot occur, if calls time out before reaching it.
fn exceeds_timeout(clause: &Clause, seconds: f64, resolved: &ResolvedCall) -> Option<String> {
    let ResolvedCall { name, call, retry, .. } = resolved;
    let bound = Duration::try_from_secs_f64(seconds).ok()?;
    let worst = WorstCase::of(call, retry.as_ref());
    let max_latency = worst.total().min(call.deadline);
    let is_never = match clause.op {
        Op::Above => bound >= max_latency,
        Op::AtLeast | Op::Is => bound > max_latency,
        Op::Below | Op::AtMost | Op::IsNot => false,
    };
    let max_latency = duration::format(max_latency);
    let reason = match worst.attempts {
        _ if worst.total() > call.deadline => format!("at their deadline of {max_latency}"),
        1 => format!("at {max_latency}"),
        _ => format!("at {max_latency} ({})", worst.describe()),
    };
    is_never.then(|| {
        format!(
            "use a threshold below {max_latency}, or a longer timeout: {} can never be true, because \
                 calls to {name} time out {reason}",
            without_duration(clause)
        )
    })
}

/// The clause without its `for` duration: `p95(ranking) > 100ms`.
fn without_duration(clause: &Clause) -> String {
    Clause { for_: Duration::ZERO, ..clause.clone() }.to_string()
}
