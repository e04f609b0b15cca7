//! Compares every read with the writes before it.
//!
//! An item or a credential is present from its create until its delete. A read that contradicts this is stale if a
//! later read is right again. Otherwise the subject was lost or resurrected.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;

use super::{is_credential, is_durable, losses};
use crate::scenario::chaos::record::{Check, Record, Span, Violation};
use crate::scenario::chaos::schedule::{Kind, Selector};
use crate::scenario::chaos::workload::history::{Operation, Outcome, Request, State, System};

/// At most one violation for each subject.
pub(super) fn check(record: &Record) -> Vec<Violation> {
    let mut subjects: BTreeMap<_, Vec<&Request>> = BTreeMap::new();
    for request in record.history.all_requests() {
        // A mark does not excuse the acceptance of a revoked credential.
        let is_excused = request.is_stale && request.operation == Operation::Read && !is_credential(request);
        if request.subject.is_some() && request.outcome != Outcome::Rejected && !is_excused {
            subjects.entry((request.system, request.subject, &request.id)).or_default().push(request);
        }
    }
    subjects.values().filter_map(|requests| check_subject(record, requests)).collect()
}

fn check_subject(record: &Record, requests: &[&Request]) -> Option<Violation> {
    let reads = || requests.iter().copied().filter(|r| r.operation == Operation::Read && r.state.is_some());
    let last = reads().max_by_key(|read| read.start)?;
    let wrong: Vec<_> =
        reads().filter_map(|read| Some((read, contradicted(record, requests, read)?))).collect();
    let &(read, proof) = wrong.first()?;

    let (check, found) = match read.state? {
        State::Present if is_credential(read) => (Check::Revoked, "valid"),
        State::Different => (Check::Lost, "with other content"),
        State::Present if last.state == read.state => (Check::Resurrected, "present"),
        State::Present => (Check::StaleRead, "present"),
        State::Absent if reads().any(|r| r.start > read.end && r.state != read.state) => {
            (Check::StaleRead, "absent")
        }
        State::Absent => (Check::Lost, "absent"),
    };
    let description = format!(
        "{} {} {}: {read} found it {found}, {:.1?} after {proof} (wrong reads: {})",
        read.system.name(),
        if is_credential(read) { "credential" } else { "item" },
        read.id,
        read.start.since(proof.end),
        wrong.len()
    );
    Some(Violation { check, at: read.start, description })
}

/// The earlier request that `read` contradicts.
fn contradicted<'a>(record: &Record, requests: &[&'a Request], read: &Request) -> Option<&'a Request> {
    let all = || requests.iter().copied();
    let operation = match read.state? {
        // Not even the id of a lost item may be used again.
        State::Different => return all().find(|request| request.operation == Operation::Create),
        State::Absent if all().any(|r| r.operation == Operation::Delete && r.start <= read.end) => {
            return None;
        }
        State::Absent => Operation::Create,
        State::Present => Operation::Delete,
    };
    let writes = || all().filter(|write| write.operation == operation && write.outcome == Outcome::Committed);
    let first = writes().next()?;

    // A write that was allowed to be lost must stay once it was seen to have survived.
    let survivals = all().filter(|seen| {
        let may_be_outdated =
            |loss: Span| Span { end: loss.end + lag_max(seen), ..loss }.overlaps(seen.span());
        seen.state == first.state
            && seen.start > first.end
            && !losses(record, seen.system).any(may_be_outdated)
    });
    let mut proofs = writes().filter(|write| is_durable(record, write)).chain(survivals);
    proofs.find(|proof| visible_from(record, proof) < read.start)
}

/// When every unmarked response must reflect `proof`.
fn visible_from(record: &Record, proof: &Request) -> Mono {
    let mut known = proof.end;
    match (proof.system, is_credential(proof)) {
        // The primary confirms that a link does not exist.
        (System::Links, false) if proof.operation == Operation::Create => return known,
        // A host that cannot reach the registry accepts the tokens that it last read.
        (System::Registry, true) => {
            let spreading = Span { start: proof.start, end: proof.end + lag_max(proof) };
            for round in record.rounds.iter().filter(|round| round.span.overlaps(spreading)) {
                let mut faults =
                    round.events.iter().filter(|played| matches!(played.event.kind, Kind::Fault(_)));
                if faults.any(|fault| !matches!(fault.event.on, Some(Selector::Redis | Selector::S3))) {
                    known = round.span.end;
                }
            }
        }
        _ => {}
    }
    known + lag_max(proof)
}

/// How long the manual lets an unmarked response miss a write.
fn lag_max(request: &Request) -> Duration {
    Duration::from_secs(match (request.system, is_credential(request)) {
        // Reads of the registry are linearizable, and links does not cache its keys.
        (System::Registry, false) | (System::Links, true) => 0,
        // A follower that has not confirmed the change stream for this long marks or refuses reads.
        (System::Graph, _) | (System::Feed, false) => 1,
        // "Within about a second".
        (System::Registry, true) => 2,
        // The time in which these notice a silent database.
        (System::Chat | System::Files, false) => 3,
        (System::Links, false) => 5,
        // The lifetime of a cached token in a process that is cut off.
        (System::Chat | System::Files | System::Feed, true) => 10,
    })
}
