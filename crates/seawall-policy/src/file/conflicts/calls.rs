//! Checks for conflicts within one call.

use super::ResolvedCall;
use crate::duration;
use crate::file::call::FallbackTarget;
use crate::file::problem::Finding;
use crate::file::worst_case::WorstCase;
use crate::retry::{Class, hedge};

/// Finds retries that cannot happen because the deadline has passed.
///
/// Applies only to policies that retry timeouts: other failures may be immediate.
pub(super) fn attempts_exceed_deadline(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, retry, .. } = resolved;
    let retry = retry.as_ref().filter(|retry| retry.on.contains(&Class::Timeout) && retry.attempts > 1)?;
    let worst = WorstCase::of(call, Some(retry));
    let [total, deadline] = [worst.total(), call.deadline].map(duration::format);
    if call.timeout.is_none() {
        let message = format!(
            "set a timeout per attempt: without one the first attempt runs until the deadline \
                 ({deadline}), so none of the {} retries after a timeout can happen",
            worst.attempts - 1
        );
        return Some(Finding::error(format!("{key}.timeout"), message));
    }
    (worst.total() > call.deadline).then(|| {
        let message = format!(
            "use fewer or shorter attempts, or a deadline of {total}: {} take {total}, but the \
                 deadline is {deadline}",
            worst.describe()
        );
        Finding::error(format!("{key}.retry"), message)
    })
}

/// Finds a fallback that would send all traffic to a callee that is not sized for it.
pub(super) fn fallback_without_bulkhead(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, name, call, .. } = resolved;
    let FallbackTarget { to, bulkhead: None } = call.fallback_to()? else { return None };
    let message = format!(
        "use {{ to = \"{to}\", bulkhead = \"{to}-fallback\" }} and set its limit in \
             [policy.bulkhead.{to}-fallback]: with {name} down, 1,000 calls per second to it become 1,000 \
             more to {to}"
    );
    Some(Finding::error(format!("{key}.fallback"), message))
}

/// Finds unlimited retries on overload, which add to the overload.
pub(super) fn overload_retry_without_budget(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, retry, .. } = resolved;
    let retry = retry.as_ref().filter(|retry| retry.on.contains(&Class::Overloaded) && retry.attempts > 1)?;
    call.budget.is_none().then(|| {
        let (n, calls) = (retry.amplification(), retry.amplification() * 1_000);
        let message = format!(
            "use a budget, or a retry policy without \"overloaded\": at 1,000 requests per second, {n} \
                 attempts each send {calls} calls to an overloaded callee"
        );
        Finding::error(format!("{key}.budget"), message)
    })
}

/// Finds retries and hedges that may execute a non-idempotent call twice.
pub(super) fn non_idempotent_repeats(resolved: &ResolvedCall) -> Vec<Finding> {
    let ResolvedCall { key, call, retry, hedge, .. } = resolved;
    let mut findings = Vec::new();
    if call.idempotent {
        return findings;
    }
    if let Some(retry) = retry.as_ref().filter(|retry| !retry.idempotent_only && retry.attempts > 1)
        && let Some(ambiguous) = retry.on.iter().find(|class| matches!(class, Class::Timeout | Class::Failed))
    {
        let message = format!(
            "use a retry policy with idempotent_only = true, or set idempotent = true: after {:?} the \
                 outcome is unknown, so up to {} attempts may all take effect",
            ambiguous.as_str(),
            retry.amplification()
        );
        findings.push(Finding::error(format!("{key}.retry"), message));
    }
    if let Some(hedge) = hedge.as_ref().filter(|hedge| !hedge.idempotent_only) {
        let message = format!(
            "use a hedge policy with idempotent_only = true, or set idempotent = true: one call is \
                 sent up to {} times",
            hedge.amplification()
        );
        findings.push(Finding::error(format!("{key}.hedge"), message));
    }
    findings
}

/// Finds unlimited hedging, which multiplies the load when the callee slows down.
pub(super) fn hedge_without_budget(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, hedge, .. } = resolved;
    let copies = hedge.as_ref()?.amplification();
    call.budget.is_none().then(|| {
        let message = format!(
            "use a budget: when the callee slows down every call is hedged, and 1,000 requests per \
                 second become {} calls",
            copies * 1_000
        );
        Finding::error(format!("{key}.budget"), message)
    })
}

/// Finds a hedge that would be sent only after the first attempt has timed out.
pub(super) fn hedge_after_timeout(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, hedge, .. } = resolved;
    let hedge::After::Fixed(after) = hedge.as_ref()?.after else { return None };
    let timeout = call.attempt_timeout();
    (after >= timeout).then(|| {
        let [after, timeout] = [after, timeout].map(duration::format);
        let message = format!(
            "use a hedge delay below {timeout}: no call is still in flight after {after}, because each \
                 attempt times out at {timeout}"
        );
        Finding::error(format!("{key}.hedge"), message)
    })
}
