//! What a fault does not touch keeps serving, and the rest serves soon after the repair.

use std::time::Duration;

use super::{by_client, describe, explain};
use crate::scenario::chaos::record::{Check, Findings, PlayedRound, RECOVERY_MAX, Record, Span, Violation};
use crate::scenario::chaos::schedule::{Action, Kind};
use crate::scenario::chaos::workload::{Request, System};

/// Failures of one system that are closer than this count as one outage.
const OUTAGE_GAP: Duration = Duration::from_secs(10);

pub(super) fn check(record: &Record, findings: &mut Findings) {
    let clients = by_client(record);
    for system in System::ALL {
        findings.add(Check::Untouched, unexplained_outages(record, system));

        let clients = Vec::from_iter(clients.iter().filter(|client| client[0].system == system));
        let mut late = Vec::new();
        for (number, round) in (1..).zip(&record.rounds) {
            late.extend(clients.iter().find_map(|client| late_recovery(round, client)));

            let recovery = Span { start: round.repaired, end: round.span.end };
            if !clients.iter().copied().flatten().any(|request| recovery.contains(request.start)) {
                let reason = format!("{} got no request after the repairs of round {number}", system.name());
                findings.not_measured(Check::Untouched, &reason);
                findings.not_measured(Check::Recovery, reason);
            }
        }
        findings.add(Check::Recovery, late);
    }
}

fn unexplained_outages(record: &Record, system: System) -> Vec<Violation> {
    let mut failures = Vec::from_iter(record.history.requests.iter().filter(|request| {
        let is_judged = request.system == system && record.load.contains(request.start);
        is_judged && request.error.is_some() && explain(record, request).is_none()
    }));
    failures.sort_by_key(|request| request.start);

    let violation = |outage: &[&Request]| {
        let at = outage[0].start;
        let length = outage[outage.len() - 1].end.since(at);
        let description = format!("{} failed in {length:.1?}, first {}", outage.len(), describe(outage[0]));
        Violation { check: Check::Untouched, at, description }
    };
    failures.chunk_by(|a, b| b.start <= a.end + OUTAGE_GAP).map(violation).collect()
}

/// A client has recovered with its first success after its last failure or stale response in the round.
fn late_recovery(round: &PlayedRound, client: &[&Request]) -> Option<Violation> {
    let has_left = round.events.iter().any(|played| {
        matches!(played.event.kind, Kind::Action(Action::Remove | Action::Replace))
            && client[0].via.as_ref().is_some_and(|host| played.hosts.contains(host))
    });
    let is_served = |request: &Request| request.error.is_none() && !request.is_stale;
    let last = client.iter().rposition(|request| !is_served(request) && round.span.contains(request.end))?;
    let deadline = round.repaired + RECOVERY_MAX;
    let success = client[last..].iter().find(|request| is_served(request));
    if has_left || success.is_some_and(|success| success.end <= deadline) {
        return None;
    }

    let delay = client[last].end.since(round.repaired);
    let description = format!("still failing {delay:.0?} after the last repair, {}", describe(client[last]));
    Some(Violation { check: Check::Recovery, at: deadline.min(round.span.end), description })
}
