//! Checks for references to undefined names.

use std::collections::BTreeSet;

use super::ResolvedCall;
use crate::file::call::FallbackTarget;
use crate::file::problem::Finding;
use crate::file::set::Set;
use crate::file::suggest::{did_you_mean, nearest};

/// Finds references to a policy or call that is neither defined in the file nor a preset.
pub(super) fn unknown(set: &Set, calls: &[ResolvedCall], invalid: &BTreeSet<String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut look_up = |kind: &str, key: String, name: &str| {
        if set.entry(kind, name).is_none() && !invalid.contains(&format!("{kind}.{name}")) {
            let known = set.names(kind);
            let suggestion = did_you_mean(&nearest(name, known.iter().map(String::as_str)));
            let section = if kind == "call" { "call" } else { &format!("{kind} policy") };
            let message = format!(
                "unknown {section}; use an existing name or define [policy.{kind}.{name}]{suggestion}"
            );
            findings.push(Finding::error(key, message));
        }
    };
    for ResolvedCall { key, call, .. } in calls {
        for (kind, name) in [
            ("breaker", &call.breaker),
            ("retry", &call.retry),
            ("budget", &call.budget),
            ("hedge", &call.hedge),
            ("bulkhead", &call.bulkhead),
        ] {
            if let Some(name) = name {
                look_up(kind, format!("{key}.{kind}"), name);
            }
        }
        for (i, name) in call.calls.iter().enumerate() {
            look_up("call", format!("{key}.calls[{i}]"), name);
        }
        if let Some(FallbackTarget { to, bulkhead }) = call.fallback_to() {
            look_up("call", format!("{key}.fallback.to"), to);
            if let Some(bulkhead) = bulkhead {
                look_up("bulkhead", format!("{key}.fallback.bulkhead"), bulkhead);
            }
        }
    }
    findings
}
