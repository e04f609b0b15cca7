//! Detects conflicts between policies that are each valid on their own.
//!
//! Each function checks for one kind of conflict. The [parent module](super) explains which are errors and
//! which are warnings.

mod breakers;
mod calls;
mod graph;
mod levels;
mod names;
mod schedules;

use std::collections::BTreeSet;

pub use self::graph::CALLS_DEPTH_MAX;
pub(super) use self::graph::CallGraph;
use super::call::Call;
use super::problem::Finding;
use super::set::Set;
use crate::breaker;
use crate::retry::{self, hedge};

/// A call with the policies it refers to, where they exist.
struct ResolvedCall {
    /// The key of its table, such as `policy.call.ranking`.
    key: String,
    name: String,
    call: Call,
    breaker: Option<breaker::Policy>,
    retry: Option<retry::Policy>,
    hedge: Option<hedge::Policy>,
}

impl ResolvedCall {
    fn all(set: &Set) -> Vec<ResolvedCall> {
        let resolve = |(name, call): (String, Call)| ResolvedCall {
            key: format!("policy.call.{name}"),
            breaker: call.breaker.as_ref().and_then(|name| set.get(name)),
            retry: call.retry.as_ref().and_then(|name| set.get(name)),
            hedge: call.hedge.as_ref().and_then(|name| set.get(name)),
            name,
            call,
        };
        set.defined::<Call>().map(resolve).collect()
    }
}

/// Runs all checks. `invalid` holds the full names of policies that failed to parse; references to them are
/// not reported. `is_explicit` returns whether a key is set in the file itself.
pub(super) fn find(
    set: &Set,
    invalid: &BTreeSet<String>,
    is_explicit: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let calls = ResolvedCall::all(set);
    let mut findings = names::unknown(set, &calls, invalid);
    for call in &calls {
        findings.extend(calls::attempts_exceed_deadline(call));
        findings.extend(calls::fallback_without_bulkhead(call));
        findings.extend(calls::overload_retry_without_budget(call));
        findings.extend(calls::non_idempotent_repeats(call));
        findings.extend(calls::hedge_without_budget(call));
        findings.extend(calls::hedge_after_timeout(call));
        findings.extend(breakers::window_shorter_than_two_attempts(call));
        findings.extend(breakers::probe_longer_than_open_time(call));
    }
    findings.extend(breakers::open_time_shorter_than_window(set));
    findings.extend(schedules::length_mismatch(set, is_explicit));
    findings.extend(levels::unreachable(set, &calls));
    let graph = CallGraph::of(set);
    findings.extend(graph::cycles(&graph));
    findings.extend(graph::amplification(&graph));
    findings
}
