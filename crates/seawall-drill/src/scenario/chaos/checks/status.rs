//! `seawall status` reports an outage, and stops reporting it afterwards.

use std::time::Duration;

use super::{by_client, describe, entry_host};
use crate::scenario::chaos::observe::{Group, Status};
use crate::scenario::chaos::record::{Check, Findings, Record, Span, Violation};
use crate::scenario::chaos::workload::Request;

/// How long a client may fail before `status` has to know.
const UNNOTICED_MAX: Duration = Duration::from_secs(15);
/// A client's failures that are this close are one outage. With a lost range or shard, some of its requests succeed.
const OUTAGE_GAP: Duration = Duration::from_secs(5);

pub(super) fn check(record: &Record, findings: &mut Findings) {
    let statuses = &record.samples.statuses;
    let clients = by_client(record);
    let missed = Vec::from_iter(statuses.iter().map(|status| {
        let failure = clients.iter().find_map(|client| missed_failure(record, status, client))?;
        let description =
            format!("{}, although a client had been failing since {}", status.describe(), describe(failure));
        Some(Violation { check: Check::StatusTruth, at: status.span.start, description })
    }));
    // Consecutive samples are one violation.
    let runs = missed.chunk_by(|a, b| a.is_some() == b.is_some());
    findings.add(Check::StatusTruth, runs.filter_map(|run| run[0].clone()).collect());

    let ends = [record.load.start].into_iter().chain(statuses.iter().map(|status| status.span.end));
    let starts = statuses.iter().map(|status| status.span.start).chain([record.load.end]);
    if let Some(gap) = starts.zip(ends).map(|(start, end)| start.since(end)).find(|gap| *gap > UNNOTICED_MAX)
    {
        findings.not_measured(Check::StatusTruth, format!("status did not run for {gap:.0?}"));
    }

    let mut red = Vec::new();
    for (number, round) in (1..).zip(&record.rounds) {
        let recovery = Span { start: round.repaired, end: round.span.end };
        match record.samples.last_statuses(record.topology, recovery) {
            Some(last) => red.extend(last.iter().find(|status| !status.is_green())),
            None => {
                findings.not_measured(Check::StatusGreen, format!("status did not run after round {number}"))
            }
        }
    }
    let violation = |status: &Status| Violation {
        check: Check::StatusGreen,
        at: status.span.start,
        description: status.describe(),
    };
    findings.add(Check::StatusGreen, red.into_iter().map(violation).collect());
}

/// The first request of an outage that began long before `status` ran, outlasted it, and was not reported.
fn missed_failure<'a>(record: &Record, status: &Status, client: &[&'a Request]) -> Option<&'a Request> {
    let counts = |request: &Request| {
        let is_covered =
            !record.topology.has_regions() || entry_host(record.topology, request) == Some(&status.host);
        request.error.is_some() && is_covered
    };
    let failures =
        Vec::from_iter(client.iter().copied().filter(|request| status.says_serving() && counts(request)));
    let mut outages = failures.chunk_by(|a, b| b.start <= a.end + OUTAGE_GAP);
    let outage = outages.find(|outage| outage[outage.len() - 1].start >= status.span.end)?;
    let before = outage.iter().rfind(|request| request.start <= status.span.start)?;
    let after = outage.iter().find(|request| request.start >= status.span.end)?;

    // The client may have been served between one event and the next.
    let pause = Span { start: before.start, end: after.end };
    let is_new_outage = record.events().any(|played| pause.contains(played.span.start));

    // Or it was served again. Then one more request failed as the system recovered, or an action that had waited for
    // the recovery stopped the primary.
    let was_served = client.iter().any(|request| request.error.is_none() && pause.contains(request.start));
    let loses_primary = |span: Span| {
        let mut primaries =
            record.samples.leaderships.iter().filter(|leader| leader.group == Group::Database);
        primaries.any(|primary| span.contains(primary.last.start))
    };
    let has_ended = was_served && (loses_primary(pause) || after.start == outage[outage.len() - 1].start);

    // Or the primary stopped after `status` began and before the client's next request, whose failure then shows nothing.
    let is_too_late = loses_primary(Span { start: status.span.start, end: after.start });
    (!is_new_outage && !has_ended && !is_too_late && outage[0].start + UNNOTICED_MAX <= status.span.start)
        .then_some(outage[0])
}
