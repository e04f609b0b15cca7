//! Takes the running operation through its steps. Each step compares what is with what should be, so repeating it is
//! harmless.

mod databases;
mod verify;

use std::collections::BTreeSet;
use std::time::Duration;

use self::databases::Moving;
use super::{drains, plan};
use crate::regions::observation::Observation;
use crate::regions::patroni::Write;
use crate::regions::record::{self, Kind, Mode, Operation, Progress, Record, StepName};

/// Time limit of each step. It spans a lease, a change of the acting operator, and a crash recovery.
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
        let is_waiting = matches!(outcome, Err(Stop::Wait(_))) && seen.waited(&operation) < STEP_TIMEOUT;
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

fn run(
    seen: &Observation,
    record: &mut Record,
    operation: &mut Operation,
    step: StepName,
    writes: &mut Vec<Write>,
) -> Outcome {
    if step == StepName::Fence && operation.mode != Mode::Planned {
        // The loss is confirmed, so cached answers can expire during the promotion.
        drains::follow_operation(seen, record, operation);
    }
    if step == StepName::Fence && operation.mode == Mode::Approved && !seen.topology.has_global_registry() {
        // The other region may have been promoted unseen. A recorded home gets it fenced when it returns.
        for database in &seen.databases {
            record.homes.entry(database.name.clone()).or_insert_with(|| database.name.clone());
        }
    }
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
            for database in seen.databases.iter().filter(|_| operation.moves.is_empty()) {
                details.push(format!(
                    "{}: {}",
                    database.name,
                    verify::write(seen, record, operation, database)?
                ));
            }
            for region in drains::destinations(seen, record, operation) {
                check_serving(seen, region)?;
                details.push(format!("every system serves in {region}"));
            }
        }
        _ => {}
    }
    Ok(if details.is_empty() { "no database moves".to_owned() } else { details.join("; ") })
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
    drains::follow_operation(seen, record, operation);
    let own = record.drains.values().filter(|drain| drain.operation == operation.id);
    let pending: BTreeSet<_> = own.flat_map(|drain| &drain.pending).collect();
    let is_lost = |region: &str| operation.mode != Mode::Planned && region == operation.region;
    let mut expected =
        servers.iter().filter(|server| seen.is_reachable(&server.region) && !is_lost(&server.region));
    if expected.any(|server| pending.contains(&server.host)) && seen.waited(operation) < ROUTE_WAIT {
        return Err(Stop::Wait("name servers have not applied the change yet".to_owned()));
    }
    let verb = if operation.kind == Kind::Failover { "drained" } else { "in service" };
    let total = servers.len();
    let applied = total.saturating_sub(pending.len());
    let rest = if pending.is_empty() { "" } else { "; the others follow when they respond" };
    Ok(format!("{} is {verb} on {applied} of {total} name servers{rest}", operation.region))
}
