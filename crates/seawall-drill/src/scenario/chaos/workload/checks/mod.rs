//! The checkers of the clients' data, as pure functions of the record.

mod chat;
mod reads;
mod registry;
mod stored;
#[cfg(test)]
mod tests;
mod transactions;

pub(super) use self::registry::require_enough_writes;
use super::history::{History, Operation, Outcome, Request, State, Subject, System};
use crate::scenario::chaos::record::{Check, Findings, Record, Span};
use crate::scenario::chaos::schedule::{Action, Kind};

/// With fewer successful operations of a kind in a system, finding nothing means little.
const OPERATIONS_MIN: usize = 5;

/// The checks that are complete only with the final state.
const NEED_FINAL_STATE: [Check; 6] =
    [Check::Lost, Check::Doubled, Check::Resurrected, Check::ChatOrder, Check::Revoked, Check::Restore];

pub(in crate::scenario::chaos) fn check(record: &Record) -> Findings {
    let mut findings = registry::check(record);
    findings.checked.extend(NEED_FINAL_STATE.into_iter().chain([Check::StaleRead]));
    findings.violations.extend(reads::check(record));
    findings.violations.extend(stored::doubled(record));
    findings.violations.extend(chat::out_of_order(record));
    transactions::check(record, &mut findings);

    let history = &record.history;
    match &history.final_state {
        Some(state) if state.error.is_none() => {
            findings.violations.extend(stored::wrongly_listed(record, state));
            findings.violations.extend(chat::against_history(record, state));
            match &history.restored_state {
                Some(restored) => findings.violations.extend(stored::differences(record, state, restored)),
                None => findings.not_measured(Check::Restore, "the restored state was not read"),
            }
        }
        state => {
            let cause =
                state.as_ref().and_then(|state| state.error.as_deref()).unwrap_or("the run ended early");
            for check in NEED_FINAL_STATE {
                findings.not_measured(check, format!("the final state was not read: {cause}"));
            }
        }
    }
    require_enough_operations(history, &mut findings);
    findings
}

pub(super) fn require_enough_operations(history: &History, findings: &mut Findings) {
    transactions::require_enough_turns(&history.transactions, findings);

    let mut require = |checks: &[Check], count: usize, min: usize, what: &str| {
        for &check in checks.iter().filter(|_| count < min) {
            findings.not_measured(check, format!("only {count} {what} could be checked"));
        }
    };
    for system in System::ALL {
        let counts = |r: &&Request| r.system == system && r.outcome == Outcome::Committed && !r.is_stale;
        let count =
            |operation| history.requests.iter().filter(counts).filter(|r| r.operation == operation).count();
        let name = system.name();
        let creates = [Check::Lost, Check::Doubled, Check::Restore];
        require(&creates, count(Operation::Create), OPERATIONS_MIN, &format!("creates in {name}"));
        require(&[Check::Resurrected], count(Operation::Delete), 1, &format!("deletes in {name}"));
        require(&[Check::StaleRead], count(Operation::Read), OPERATIONS_MIN, &format!("reads in {name}"));
    }

    let deliveries =
        history.requests.iter().filter(|r| r.operation == Operation::Deliver && r.error.is_none());
    require(&[Check::ChatOrder], deliveries.count(), OPERATIONS_MIN, "deliveries");
    let uses = history.all_requests().filter(|r| r.operation == Operation::Read && is_credential(r));
    let refusals = uses.filter(|request| request.state == Some(State::Absent)).count();
    require(&[Check::Revoked], refusals, OPERATIONS_MIN, "uses of revoked credentials");
}

fn is_credential(request: &Request) -> bool {
    matches!(request.subject, Some(Subject::Credential(_)))
}

/// The spans whose writes to `system` may be undone. A failover of the database takes nothing from the registry.
fn losses(record: &Record, system: System) -> impl Iterator<Item = Span> {
    record.loss_allowed.iter().copied().filter(move |loss| {
        let mut restores =
            record.events().filter(|played| played.event.kind == Kind::Action(Action::Restore));
        system != System::Registry || restores.any(|restore| restore.span.overlaps(*loss))
    })
}

/// Whether the write was acknowledged, and nothing was allowed to undo it.
fn is_durable(record: &Record, write: &Request) -> bool {
    write.outcome == Outcome::Committed
        && !losses(record, write.system).any(|loss| loss.overlaps(write.span()))
}
