//! The checkers of the service: who leads, what serves, and what `seawall status` says about it.

mod availability;
mod damage;
mod model;
mod status;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use super::observe::{Group, Leadership};
use super::record::{Check, Findings, Record, Violation};
use super::schedule::Topology;
use super::site;
use super::workload::{Operation, Request, System};

pub(super) use self::model::explain;

/// A probe that has seen nothing this close to the end of a round has stopped working.
const BLIND_MAX: Duration = Duration::from_secs(10);

pub(super) fn all(record: &Record) -> Findings {
    let mut findings = Findings::default();
    check_leaders(record, &mut findings);
    availability::check(record, &mut findings);
    status::check(record, &mut findings);
    findings
}

fn check_leaders(record: &Record, findings: &mut Findings) {
    // SQLite has no second server.
    findings.add(Check::SinglePrimary, Vec::new());
    for group in Group::all(record.topology) {
        let check = if group == Group::Database { Check::SinglePrimary } else { Check::SingleRegistry };
        let leaders =
            Vec::from_iter(record.samples.leaderships.iter().filter(|leader| leader.group == group));
        findings.add(check, rivals(&leaders, check));

        for (number, round) in (1..).zip(&record.rounds) {
            let end = round.span.end;
            if !leaders
                .iter()
                .any(|seen| seen.first.start <= end + BLIND_MAX && end <= seen.last.end + BLIND_MAX)
            {
                findings
                    .not_measured(check, format!("no leader of the {group} was seen after round {number}"));
            }
        }
    }
}

/// Two servers are rivals if each passed a probe that began after the other had passed one. A handover cannot look like
/// that, however late a response arrives.
fn rivals(leaders: &[&Leadership], check: Check) -> Vec<Violation> {
    let mut pairs = BTreeMap::new();
    for (index, b) in leaders.iter().enumerate() {
        for a in &leaders[..index] {
            if a.host != b.host && a.first.end < b.last.start && b.first.end < a.last.start {
                let description = format!(
                    "{} (term {}) and {} (term {}) both led the {}",
                    a.host, a.term, b.host, b.term, a.group
                );
                pairs.entry(description).or_insert(b.first.end);
            }
        }
    }
    pairs.into_iter().map(|(description, at)| Violation { check, at, description }).collect()
}

fn initial_members(topology: Topology) -> &'static [&'static str] {
    &site::hosts(topology)[..site::initial_members(topology)]
}

/// The only host that the request could use. `None` if its client retries on another.
fn entry_host(topology: Topology, request: &Request) -> Option<&str> {
    request.via.as_deref().or(match topology {
        Topology::ThreeHosts => None,
        _ if topology.has_regions() && request.system != System::Registry => request.resolved.as_deref(),
        _ => initial_members(topology).last().copied(),
    })
}

/// The requests of each reader, writer and chat session, in the order of their start.
fn by_client(record: &Record) -> Vec<Vec<&Request>> {
    let mut requests = Vec::from_iter(&record.history.requests);
    requests.sort_by_key(|request| request.start);

    let mut clients: BTreeMap<_, Vec<&Request>> = BTreeMap::new();
    for request in requests {
        let role = if request.operation.is_write() { Operation::Create } else { request.operation };
        clients.entry((request.system, role, &request.via)).or_default().push(request);
    }
    clients.into_values().collect()
}

fn describe(request: &Request) -> String {
    format!(
        "{}: {request}: {}",
        request.system.name(),
        request.error.as_deref().unwrap_or("a stale response")
    )
}
