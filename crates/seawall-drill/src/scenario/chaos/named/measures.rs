//! The measures that all named drills share, as pure functions of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;

use crate::scenario::chaos::record::{Check, Record, Run, Span};
use crate::scenario::chaos::workload::{Operation, Probe, Request, System};
use crate::scenario::{Repeat, Target, Value, common};

pub(super) const LOST: Target =
    Target::at_most(common::LOST, 0.0, "writes", "acknowledged writes are durable");
pub(super) const DUPLICATED: Target =
    Target::at_most(common::DUPLICATED, 0.0, "writes", "a retry with the same key is applied once");
pub(super) const WRONG: Target =
    Target::at_most("wrong responses", 0.0, "responses", "no response contradicts an acknowledged write");
pub(super) const ACKNOWLEDGED: Target =
    Target::informational("acknowledged", "writes", "all of them are verified");
pub(super) const FAILED_REQUESTS: &str = "failed requests";

pub(super) const BALANCER: &str = "outage, balancer";
pub(super) const REGISTRY: &str = "outage, registry";
pub(super) const LINKS: &str = "outage, links";
pub(super) const CHAT: &str = "outage, chat";
pub(super) const GRAPH: &str = "outage, graph";
pub(super) const FEED: &str = "outage, feed";

/// The checks whose violations are wrong responses.
const CONTRADICTIONS: [Check; 7] = [
    Check::Resurrected,
    Check::ChatOrder,
    Check::StaleRead,
    Check::Linearizable,
    Check::Sum,
    Check::Unique,
    Check::Revoked,
];

/// The time from a fault, or from its repair, until a system serves every operation again.
pub(super) const fn outage_target(name: &'static str, at_most: Option<f64>) -> Target {
    Target { name, unit: "s", at_most, rationale: "until every operation succeeds again" }
}

/// The checks that count towards a measure.
pub(super) fn checks() -> impl Iterator<Item = Check> {
    [Check::Lost, Check::Doubled, Check::SinglePrimary].into_iter().chain(CONTRADICTIONS)
}

pub(super) fn record_common(run: &Run, repeat: &mut Repeat) {
    let record = &run.record;
    let acknowledged = record.history.all_requests().filter(|r| r.operation.is_write() && r.state.is_some());
    let wrong = CONTRADICTIONS.map(|check| run.findings.value(check));
    repeat.record(ACKNOWLEDGED.name, count(acknowledged));
    repeat.record(LOST.name, run.findings.value(Check::Lost));
    repeat.record(DUPLICATED.name, run.findings.value(Check::Doubled));
    repeat.record(WRONG.name, sum(wrong.into_iter().chain([count(wrong_responses(record))])));
    repeat.record(FAILED_REQUESTS, failed(ordinary(record).chain(probes(record, Probe::Unrouted))));

    for (name, requests) in by_system(record) {
        let outages = phases(record).into_iter().map(|phase| outage(requests.iter().copied(), phase));
        if !requests.is_empty() {
            repeat.record(&format!("outage, {name}"), Value::longest(outages));
        }
    }
}

/// The requests of the clients that retry or follow GeoDNS, from when everything first served.
pub(super) fn ordinary(record: &Record) -> impl Iterator<Item = &Request> + Clone {
    record.history.requests.iter().filter(|request| request.is_ordinary() && request.end >= record.load.start)
}

pub(super) fn probes(record: &Record, probe: Probe) -> impl Iterator<Item = &Request> + Clone {
    let sent = record.history.probes.iter().filter(move |(kind, _)| *kind == probe);
    sent.map(|(_, request)| request).filter(|request| request.end >= record.load.start)
}

pub(super) fn count(items: impl Iterator) -> Value {
    Value::Measured(items.count() as f64)
}

/// Zero only if every part was measured.
pub(super) fn sum(parts: impl IntoIterator<Item = Value>) -> Value {
    let mut total = 0.0;
    let mut unknown = None;
    for part in parts {
        match part {
            Value::Measured(value) => total += value,
            other => unknown = Some(other),
        }
    }
    unknown.filter(|_| total == 0.0).unwrap_or(Value::Measured(total))
}

/// A session that identifies again may miss messages, so deliveries count only towards chat's outage.
pub(super) fn has_failed(request: &Request) -> bool {
    request.error.is_some() && request.operation != Operation::Deliver
}

pub(super) fn failed<'a>(requests: impl Iterator<Item = &'a Request>) -> Value {
    count(requests.filter(|request| has_failed(request)))
}

/// The time from the start of `span` until each operation has succeeded after its last failure in the span. Zero if
/// none failed, and `None` if one never succeeded again.
pub(super) fn outage<'a>(requests: impl Iterator<Item = &'a Request>, span: Span) -> Option<Duration> {
    let mut operations: BTreeMap<_, Vec<&Request>> = BTreeMap::new();
    for request in requests {
        // Deletes are too rare to time an outage by.
        let operation = if request.operation.is_write() { Operation::Create } else { request.operation };
        operations.entry((request.system, operation)).or_default().push(request);
    }

    let mut recovered = span.start;
    for requests in operations.values() {
        let failures = requests.iter().filter(|r| r.error.is_some() && span.contains(r.end));
        // While one session waits for a message, the others' deliveries prove nothing.
        let known_down = |r: &&Request| if r.operation == Operation::Deliver { r.end } else { r.start };
        let Some(last_failed) = failures.map(known_down).max() else { continue };
        let successes = requests.iter().filter(|r| r.error.is_none() && r.start > last_failed);
        recovered = recovered.max(successes.map(|request| request.end).min()?);
    }
    Some(recovered.since(span.start))
}

/// Those that the checkers allow: a malformed one, and a brief miss of an item.
fn wrong_responses(record: &Record) -> impl Iterator<Item = &Request> {
    let malformed = ordinary(record).filter(|request| {
        let kind = request.error.as_deref().and_then(|error| error.split(' ').next());
        has_failed(request) && !matches!(kind, Some("connect" | "timeout" | "broken" | "status"))
    });
    let missed = record.history.missed_items();
    malformed.chain(missed.filter(|read| record.loss_allowed.iter().all(|loss| read.end < loss.start)))
}

fn by_system(record: &Record) -> Vec<(&'static str, Vec<&Request>)> {
    let mut all = vec![("balancer", Vec::from_iter(probes(record, Probe::Unrouted)))];
    for system in System::ALL {
        all.push((system.name(), ordinary(record).filter(|request| request.system == system).collect()));
    }
    all
}

/// Each lasts from the start of an event or of a repair until the next.
fn phases(record: &Record) -> Vec<Span> {
    let mut starts =
        Vec::from_iter(record.events().flat_map(|played| [played.span.start, played.held().end]));
    starts.push(Mono(u64::MAX));
    starts.sort_unstable();
    starts.dedup();
    starts.windows(2).map(|pair| Span { start: pair[0], end: pair[1] }).collect()
}

/// Timeline entries for the first and the last failure of each system in each phase, and the first wrong response.
pub(super) fn describe_failures(record: &Record) -> Vec<(Mono, String)> {
    let entry = |label: String, request: &Request| {
        let error = request.error.as_deref().unwrap_or("acknowledged item not found");
        (request.end, format!("  {label}: {:?}: {error}", request.operation))
    };
    let wrong = wrong_responses(record).next();
    let mut entries = Vec::from_iter(wrong.map(|r| entry(format!("{}, wrong response", r.system.name()), r)));

    let mut groups = by_system(record);
    groups.push(("cached reads", probes(record, Probe::CachedRead).collect()));
    groups.push(("uncached reads", probes(record, Probe::UncachedRead).collect()));
    for (name, requests) in groups {
        for phase in phases(record) {
            let failed =
                Vec::from_iter(requests.iter().filter(|r| r.error.is_some() && phase.contains(r.end)));
            if let [first, _, ..] = failed[..] {
                entries.push(entry(format!("{name}, first failure"), first));
            }
            if let Some(last) = failed.last() {
                entries.push(entry(format!("{name}, last of {} failures", failed.len()), last));
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::Operation::{Create, Deliver, Read};
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    fn request(&(operation, start, end, is_ok): &(Operation, u64, u64, bool)) -> Request {
        let error = (!is_ok).then(|| "timeout []".to_owned());
        Request { operation, start: at(start), end: at(end), error, ..Request::default() }
    }

    #[test]
    fn outage_lasts_until_every_operation_succeeds_after_its_last_failure() {
        for (case, requests, expected) in [
            ("no failure", &[(Read, 11, 12, true)][..], Some(0)),
            ("in flight at the fault", &[(Read, 9, 11, false), (Read, 12, 13, true)], Some(3)),
            ("relapse", &[(Read, 11, 12, true), (Read, 15, 16, false), (Read, 16, 17, true)], Some(7)),
            ("only reads work", &[(Create, 11, 12, false), (Read, 13, 14, true)], None),
            ("recovery after the phase", &[(Read, 18, 19, false), (Read, 24, 25, true)], Some(15)),
            ("failure of the next phase", &[(Read, 19, 21, false)], Some(0)),
            ("another session", &[(Deliver, 11, 14, false), (Deliver, 12, 13, true)], None),
            ("delivery", &[(Deliver, 11, 13, false), (Deliver, 14, 15, true)], Some(5)),
        ] {
            let requests = Vec::from_iter(requests.iter().map(request));
            let found = outage(requests.iter(), Span { start: at(10), end: at(20) });
            assert_eq!(found, expected.map(Duration::from_secs), "{case}");
        }
    }

    #[test]
    fn only_ordinary_requests_count_as_failed_and_only_malformed_responses_as_wrong() {
        let timed_out = request(&(Read, 1, 2, false));
        let mut record = Record::default();
        record.history.requests = vec![
            Request { via: Some("node1".to_owned()), ..timed_out.clone() },
            Request { error: Some("item without content []".to_owned()), ..timed_out.clone() },
            request(&(Deliver, 1, 2, false)),
            timed_out,
        ];
        assert_eq!(failed(ordinary(&record)), Value::Measured(2.0));
        assert_eq!(wrong_responses(&record).count(), 1);
    }

    #[test]
    fn unmeasured_part_hides_no_violation_and_allows_no_pass() {
        let unknown = Value::NotMeasured(String::new());
        assert_eq!(sum([Value::Measured(0.0), unknown.clone()]), unknown);
        assert_eq!(sum([Value::Measured(2.0), unknown]), Value::Measured(2.0));
    }
}
