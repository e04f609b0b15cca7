//! Checks what the audits found: no item twice, lists that agree with the writes, and the same after a restore.

use std::collections::{BTreeMap, BTreeSet};

use super::is_durable;
use crate::scenario::chaos::record::{Check, Record, Violation};
use crate::scenario::chaos::workload::history::{
    Operation, Outcome, ReadBack, Request, State, Stored, Subject,
};

fn durable(record: &Record, operation: Operation) -> impl Iterator<Item = Stored> {
    let requests = record.history.all_requests();
    requests.filter(move |r| r.operation == operation && is_durable(record, r)).filter_map(Request::item)
}

fn attempts<'a>(record: &'a Record, item: &Stored) -> impl Iterator<Item = &'a Request> {
    let subject = Some(Subject::Item(item.number));
    record.history.all_requests().filter(move |r| r.system == item.system && r.subject == subject)
}

/// Dated at the item's first request.
fn violation(record: &Record, check: Check, item: &Stored, problem: &str) -> Violation {
    let at = attempts(record, item).map(|request| request.start).min().unwrap_or(record.load.end);
    Violation { check, at, description: format!("{item} {problem}") }
}

/// Finds idempotency keys that led to two ids. After lost commits, a repeat may write its item again.
pub(super) fn doubled(record: &Record) -> Vec<Violation> {
    let listed = record.history.final_state.iter().flat_map(|state| state.listed.iter().cloned());
    let items: BTreeSet<Stored> = durable(record, Operation::Create).chain(listed).collect();
    let neighbours = items.iter().zip(items.iter().skip(1));
    neighbours
        .filter(|(a, b)| a.system == b.system && a.number == b.number)
        .map(|(a, b)| violation(record, Check::Doubled, a, &format!("was also stored as {}", b.id)))
        .collect()
}

/// Finds what reading by id cannot: a list that is wrong by itself, and the effect of a rejected create.
pub(super) fn wrongly_listed(record: &Record, state: &ReadBack) -> Vec<Violation> {
    let read: BTreeMap<Stored, State> =
        state.reads.iter().filter_map(|read| read.item().zip(read.state)).collect();
    let mut violations = Vec::new();
    let mut add = |check, item: &Stored, problem| violations.push(violation(record, check, item, problem));

    for item in durable(record, Operation::Create).collect::<BTreeSet<_>>() {
        let is_unlisted = read.get(&item) == Some(&State::Present) && !state.listed.contains(&item);
        // A delete that was not acknowledged may be half done.
        if is_unlisted && attempts(record, &item).all(|request| request.operation != Operation::Delete) {
            add(Check::Lost, &item, "can be read, but is not listed");
        }
    }
    for item in durable(record, Operation::Delete) {
        if read.get(&item) == Some(&State::Absent) && state.listed.contains(&item) {
            add(Check::Resurrected, &item, "was deleted, but is listed");
        }
    }
    for item in state.listed.iter().filter(|item| !read.contains_key(item)) {
        if attempts(record, item).all(|request| request.outcome == Outcome::Rejected) {
            add(Check::Resurrected, item, "was rejected, but is listed");
        }
    }
    violations
}

pub(super) fn differences(record: &Record, before: &ReadBack, restored: &ReadBack) -> Vec<Violation> {
    let violation = |description| Violation { check: Check::Restore, at: record.load.end, description };
    if let Some(error) = &restored.error {
        return vec![violation(format!("the restored installation does not serve: {error}"))];
    }
    let before = facts(before);
    let restored = facts(restored);
    let lost = before.difference(&restored).map(|fact| format!("only before the restore: {fact}"));
    let gained = restored.difference(&before).map(|fact| format!("only after the restore: {fact}"));
    lost.chain(gained).map(violation).collect()
}

fn facts(state: &ReadBack) -> BTreeSet<String> {
    let reads = state.reads.iter().filter_map(|read| match (read.state?, read.item()) {
        (State::Absent, _) => None,
        (State::Present, Some(item)) => Some(format!("{item} can be read")),
        (State::Different, Some(item)) => Some(format!("{item} has other content")),
        (_, None) => Some(format!("{} credential {} is valid", read.system.name(), read.id)),
    });
    reads.chain(state.listed.iter().map(|item| format!("{item} is listed"))).collect()
}
