//! Takes the running operation through its steps. Each step compares what is with what should be, so repeating it is
//! harmless.

mod databases;

use std::collections::BTreeSet;
use std::time::Duration;

use self::databases::Moving;
use super::plan;
use crate::regions::observation::Observation;
use crate::regions::patroni::Write;
use crate::regions::record::{self, Drain, Kind, Mode, Operation, Progress, Record, StepName};

/// Of each step. It spans a lease, a change of the acting operator, and a crash recovery.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Name servers that take longer get the change in the background.
const ROUTE_WAIT: Duration = Duration::from_secs(4);

/// Why a step is not complete.
enum Stop {
    Wait(String),
    Fail(String),
}

/// A step's detail, for the record.
type Outcome = Result<String, Stop>;

impl From<String> for Stop {
    fn from(awaited: String) -> Stop {
        Stop::Wait(awaited)
    }
}

pub(super) fn advance(seen: &Observation, record: &mut Record, writes: &mut Vec<Write>) {
    while let Some(mut operation) = record.running().cloned() {
        let Some(step) = operation.next_step() else {
            (record.operations[0].state, record.operations[0].waiting) = (Progress::Done, String::new());
            return;
        };
        let mut own_writes = Vec::new();
        let outcome = run(seen, record, &mut operation, step, &mut own_writes);
        let is_waiting = matches!(outcome, Err(Stop::Wait(_))) && waited(seen, &operation) < STEP_TIMEOUT;
        match outcome {
            Ok(detail) => operation.steps.push(plan::step(seen, step, detail)),
            Err(Stop::Wait(awaited)) if is_waiting => operation.waiting = awaited,
            Err(Stop::Wait(reason) | Stop::Fail(reason)) => {
                operation.state = Progress::Failed;
                operation.waiting = format!("{} failed: {reason}", record::name(&step));
            }
        }
        record.operations[0] = operation;
        if is_waiting {
            return writes.append(&mut own_writes);
        }
    }
}

/// How long the current step has taken. Operators' clocks may differ, so no guarantee rests on it.
fn waited(seen: &Observation, operation: &Operation) -> Duration {
    Duration::from_millis(seen.wall.0.saturating_sub(operation.advanced_at()).try_into().unwrap_or(0))
}

fn run(
    seen: &Observation,
    record: &mut Record,
    operation: &mut Operation,
    step: StepName,
    writes: &mut Vec<Write>,
) -> Outcome {
    match step {
        StepName::Route => return route(seen, record, operation),
        StepName::Notify if operation.kind == Kind::Failover => {
            return Ok("SeawallRegionFailedOver fires".into());
        }
        StepName::Notify => return Ok("SeawallRegionFailedOver resolves".into()),
        StepName::Prepare if operation.kind == Kind::Failback => {
            check_serving(seen, &operation.region)?;
            for database in &seen.databases {
                databases::check_following(seen, record, database, &operation.region)?;
            }
        }
        _ => {}
    }
    // Every database gets its writes, even while another waits.
    let outcomes: Vec<_> = (operation.moves.iter())
        .map(|change| Moving::new(seen, record, operation, change)?.run(step, writes))
        .collect();
    let mut details = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
    match step {
        StepName::Fence | StepName::Promote => {
            for change in &mut operation.moves {
                let cluster = seen.database(&change.database).and_then(|found| found.cluster_of(&change.to));
                // Patroni may have chosen another synchronous region.
                if let Some(cluster) = cluster.filter(|_| step == StepName::Promote) {
                    change.to = seen.leading_region(cluster).to_owned();
                }
                record.homes.insert(change.database.clone(), change.to.clone());
            }
        }
        StepName::Verify => {
            for region in destinations(seen, record, operation) {
                check_serving(seen, region)?;
                details.push(format!("every system serves in {region}"));
            }
        }
        _ => {}
    }
    Ok(if details.is_empty() { "no database moves".to_owned() } else { details.join("; ") })
}

/// The regions that get the traffic.
fn destinations<'a>(seen: &'a Observation, record: &Record, operation: &'a Operation) -> BTreeSet<&'a str> {
    if operation.kind == Kind::Failback {
        return [operation.region.as_str()].into();
    }
    if !operation.moves.is_empty() {
        return operation.moves.iter().map(|change| change.to.as_str()).collect();
    }
    let names = seen.topology.regions.iter().map(|region| region.name.as_str());
    let reachable = names.filter(|name| *name != operation.region && seen.is_reachable(name));
    reachable.min_by_key(|name| record.is_failed_over(name)).into_iter().collect()
}

fn check_serving(seen: &Observation, region: &str) -> Result<(), String> {
    match seen.reports.get(region).map(|report| &report.unready[..]) {
        None => Err(format!("no operator in {region} responds")),
        Some([]) => Ok(()),
        Some(systems) => Err(format!("not serving in {region}: {}", systems.join(", "))),
    }
}

fn route(seen: &Observation, record: &mut Record, operation: &Operation) -> Outcome {
    let servers = seen.topology.name_servers();
    let undrained = destinations(seen, record, operation).into_iter().map(|region| (region, false));
    let drained = (operation.kind == Kind::Failover).then_some((operation.region.as_str(), true));
    for (region, is_drained) in undrained.chain(drained) {
        if record.is_failed_over(region) != is_drained {
            let pending = servers.iter().map(|server| server.host.clone()).collect();
            record.drains.insert(region.to_owned(), Drain { is_drained, operation: operation.id, pending });
        }
    }
    let own = record.drains.values().filter(|drain| drain.operation == operation.id);
    let pending: BTreeSet<_> = own.flat_map(|drain| &drain.pending).collect();
    let is_lost = |region: &str| operation.mode != Mode::Planned && region == operation.region;
    let mut expected =
        servers.iter().filter(|server| seen.is_reachable(&server.region) && !is_lost(&server.region));
    if expected.any(|server| pending.contains(&server.host)) && waited(seen, operation) < ROUTE_WAIT {
        return Err(Stop::Wait("name servers have not applied the change yet".to_owned()));
    }
    let (verb, total) = (if drained.is_some() { "drained" } else { "in service" }, servers.len());
    let applied = total.saturating_sub(pending.len());
    let rest = if pending.is_empty() { "" } else { "; the others follow when they respond" };
    Ok(format!("{} is {verb} on {applied} of {total} name servers{rest}", operation.region))
}
