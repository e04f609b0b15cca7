//! Chat's order: ids follow the order of the writes, and a session gets a channel's messages in that order, once each
//! and without a gap.

use std::collections::{BTreeMap, BTreeSet};

use seawall_policy::Mono;

use super::losses;
use crate::scenario::chaos::record::{Check, Record, Violation};
use crate::scenario::chaos::workload::history::{Delivery, Operation, ReadBack, Stored, Subject, System};
use crate::scenario::chaos::workload::users::AUTHORS;

/// The message's channel, then its id.
fn position(message: &Stored) -> (u64, u64) {
    (message.number % AUTHORS, message.id.parse().unwrap_or_default())
}

/// Each delivery with its session's host and the previous delivery of its session and channel.
fn successions(record: &Record) -> Vec<(&str, &Stored, &Delivery)> {
    let mut all = Vec::new();
    for session in &record.history.sessions {
        let mut latest = BTreeMap::new();
        for delivery in &session.deliveries {
            let previous = latest.insert(position(&delivery.message).0, &delivery.message);
            all.extend(previous.map(|previous| (session.via.as_str(), previous, delivery)));
        }
    }
    all
}

fn violation(at: Mono, description: String) -> Violation {
    Violation { check: Check::ChatOrder, at, description }
}

pub(super) fn out_of_order(record: &Record) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (via, previous, Delivery { message, at }) in successions(record) {
        if position(message) <= position(previous) {
            violations
                .push(violation(*at, format!("a session through {via} got {message} after {previous}")));
        }
    }
    violations
}

pub(super) fn against_history(record: &Record, state: &ReadBack) -> Vec<Violation> {
    let messages = state.listed.iter().filter(|item| matches!(item.system, System::Chat | System::Files));
    let stored: BTreeMap<_, _> = messages.map(|message| (position(message), message)).collect();
    let mut violations = stored_out_of_order(record, stored.values().copied());
    violations.extend(delivered_but_not_stored(record, state));

    for (via, previous, Delivery { message, at }) in successions(record) {
        let next = stored.range(position(previous)..).find(|(_, next)| **next != previous);
        if let Some((_, skipped)) = next.filter(|(next, _)| **next < position(message)) {
            violations
                .push(violation(*at, format!("a session through {via} got {message} without {skipped}")));
        }
    }
    violations
}

/// Finds messages that follow one which was first sent after they were acknowledged.
fn stored_out_of_order<'a>(record: &Record, stored: impl Iterator<Item = &'a Stored>) -> Vec<Violation> {
    let mut first_sent = BTreeMap::new();
    let mut acknowledged = BTreeMap::new();
    for create in record.history.all_requests().filter(|request| request.operation == Operation::Create) {
        first_sent.entry((create.system, create.subject)).or_insert(create.start);
        acknowledged.entry(create.item()).or_insert(create.end);
    }

    let mut violations = Vec::new();
    let mut sent_last = BTreeMap::new();
    for message in stored {
        let Some(&sent) = first_sent.get(&(message.system, Some(Subject::Item(message.number)))) else {
            continue;
        };
        let latest = sent_last.entry(position(message).0).or_insert((sent, message));
        let (at, newer) = *latest;
        if acknowledged.get(&Some(message.clone())).is_some_and(|end| *end < at) {
            violations.push(violation(at, format!("{newer} was sent after {message}, but precedes it")));
        }
        *latest = (at, newer).max((sent, message));
    }
    violations
}

/// A dispatch follows the commit, so it acknowledges a message whose sender got no response.
fn delivered_but_not_stored(record: &Record, state: &ReadBack) -> Vec<Violation> {
    let mut known: BTreeSet<Stored> = state.reads.iter().filter_map(|read| read.item()).collect();
    known.extend(state.listed.iter().cloned());

    let mut violations = Vec::new();
    for Delivery { message, at } in record.history.sessions.iter().flat_map(|session| &session.deliveries) {
        if !losses(record, message.system).any(|loss| loss.contains(*at)) && known.insert(message.clone()) {
            let description = format!("{message} was delivered, but is not in the history");
            violations.push(Violation { check: Check::Lost, at: *at, description });
        }
    }
    violations
}
