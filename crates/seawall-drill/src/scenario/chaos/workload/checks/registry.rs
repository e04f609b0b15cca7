//! Checks that the calls on the contended keys are linearizable.

use std::collections::BTreeMap;

use super::{OPERATIONS_MIN, losses};
use crate::check::linearizable::key::{Key, KeyResponse};
use crate::check::linearizable::{Call, History, Outcome};
use crate::scenario::chaos::record::{Check, Findings, Record, Span, Violation};
use crate::scenario::chaos::workload::history::{RegistryCall, System};

const NANOS_PER_MICRO: u64 = 1000;

pub(super) fn check(record: &Record) -> Findings {
    let mut history = History::<Key>::default();
    let mut first_used = BTreeMap::new();
    let calls = &record.history.registry;
    let losses = Vec::from_iter(losses(record, System::Registry));
    for (call, outcome) in calls.iter().zip(outcomes(calls, &losses)) {
        first_used.entry(&call.key).or_insert(call.span.start);
        let start = call.span.start.0 / NANOS_PER_MICRO;
        let end = call.span.end.0 / NANOS_PER_MICRO;
        history.push(&call.key, Call { client: call.client, operation: call.operation, outcome, start, end });
    }

    let result = history.check();
    let violations = result.violations.iter().map(|violation| Violation {
        check: Check::Linearizable,
        at: first_used[&violation.key],
        description: violation.to_string(),
    });
    let mut findings = Findings::default();
    findings.add(Check::Linearizable, violations.collect());
    if let Some(undecided) = result.undecided.first() {
        findings.not_measured(Check::Linearizable, undecided.to_string());
    }
    require_enough_writes(calls, &losses, &mut findings);
    findings
}

pub(in crate::scenario::chaos::workload) fn require_enough_writes(
    calls: &[RegistryCall],
    losses: &[Span],
    findings: &mut Findings,
) {
    let writes =
        outcomes(calls, losses).filter(|outcome| *outcome == Outcome::Completed(KeyResponse::Done)).count();
    if writes < OPERATIONS_MIN {
        findings.not_measured(Check::Linearizable, format!("only {writes} writes could be checked"));
    }
}

/// A restore may take a key back to an earlier value, so its responses from then on prove nothing.
fn outcomes(calls: &[RegistryCall], losses: &[Span]) -> impl Iterator<Item = Outcome<KeyResponse>> {
    let mut first_used = BTreeMap::new();
    calls.iter().map(move |call| {
        let first = *first_used.entry(&call.key).or_insert(call.span.start);
        let is_void = losses.iter().any(|loss| first <= loss.end && loss.start <= call.span.end);
        if is_void { Outcome::Unknown } else { call.outcome.clone() }
    })
}
