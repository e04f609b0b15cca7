//! Checks that the calls on the contended keys are linearizable.

use std::collections::BTreeMap;

use super::{OPERATIONS_MIN, losses};
use crate::check::linearizable::key::{Key, KeyResponse};
use crate::check::linearizable::{Call, History, Outcome};
use crate::scenario::chaos::record::{Check, Findings, Record, Violation};
use crate::scenario::chaos::workload::history::System;

const NANOS_PER_MICRO: u64 = 1000;

pub(super) fn check(record: &Record) -> Findings {
    let mut history = History::<Key>::default();
    let mut first_used = BTreeMap::new();
    let mut writes = 0;
    for call in &record.history.registry {
        let first = *first_used.entry(&call.key).or_insert(call.span.start);
        // A restore may take a key back to an earlier value, so its responses from then on prove nothing.
        let is_void =
            losses(record, System::Registry).any(|loss| first <= loss.end && loss.start <= call.span.end);
        let outcome = if is_void { Outcome::Unknown } else { call.outcome.clone() };
        writes += usize::from(outcome == Outcome::Completed(KeyResponse::Done));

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
    if writes < OPERATIONS_MIN {
        findings.not_measured(Check::Linearizable, format!("only {writes} writes could be checked"));
    }
    findings
}
