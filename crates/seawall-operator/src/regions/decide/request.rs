//! Turns a person's request into an operation, or refuses it.

use http::StatusCode;
use seawall_net::problem::Problem;

use super::{Verdict, assess, plan};
use crate::regions::observation::Observation;
use crate::regions::record::{Kind, Mode, Move, Operation, Progress, Record, StepName};

#[derive(Debug, Clone)]
pub(in crate::regions) struct Request {
    pub(in crate::regions) kind: Kind,
    pub(in crate::regions) region: String,
    pub(in crate::regions) to: Option<String>,
    pub(in crate::regions) is_approved: bool,
}

/// Adds the operation to `record`. A repeated request gets the operation that is under way or done.
pub(in crate::regions) fn accept(
    seen: &Observation,
    record: &mut Record,
    request: &Request,
) -> Result<Operation, Problem> {
    check_names(seen, request)?;
    begin(seen, record, request).map_err(|refusal| {
        let mut others =
            seen.topology.regions.iter().map(|region| &region.name).filter(|name| **name != request.region);
        match others.find(|name| matches!(assess(seen, record, name), Verdict::NeedsApproval(_))) {
            Some(lost) if refusal.code != "busy" || !request.is_approved => conflict(
                "needs_approval",
                format!("{lost} comes first: once its databases are stopped, approve a failover of {lost}"),
            ),
            _ => refusal,
        }
    })
}

/// Whether an approved failover of `region` ends `running`, which it does unless that can go on without the region.
fn is_replaced(seen: &Observation, running: &Operation, region: &str) -> bool {
    running.mode == Mode::Planned
        || running.site == region
        || seen.is_abandoned(running)
        || running.moves.iter().any(|change| change.to == region)
}

fn begin(seen: &Observation, record: &mut Record, request: &Request) -> Result<Operation, Problem> {
    let Request { kind, region, to, is_approved } = request;
    let is_same = |operation: &&Operation| operation.kind == *kind && operation.region == *region;
    if let Some(running) = record.running() {
        let goes_elsewhere =
            to.as_ref().is_some_and(|to| running.moves.iter().any(|change| change.to != *to));
        let needs_approval = running.mode == Mode::Planned || seen.is_abandoned(running);
        if is_same(&running) && !goes_elsewhere && !(*is_approved && needs_approval) {
            return Ok(running.clone());
        }
        let may_replace = *is_approved && is_replaced(seen, running, region);
        if !may_replace && running.next_step() < Some(StepName::Verify) {
            return Err(conflict("busy", format!("operation {} is running; wait for its end", running.id)));
        }
    }
    let moves = match kind {
        Kind::Failover => plan::failover(seen, record, region, to.as_deref()),
        Kind::Failback => Ok(plan::failback(seen, record, region).into_iter().collect()),
    };
    let moves = moves.map_err(|reason| conflict("no_target", reason))?;
    if moves.is_empty() && record.is_failed_over(region) == (*kind == Kind::Failover) {
        let last = record.operations.iter().find(|operation| operation.region == *region).filter(is_same);
        let is_settled =
            record.running().is_none_or(|running| !is_approved || !is_replaced(seen, running, region))
                && seen.databases.iter().all(|database| seen.has_primary(database, record));
        // Otherwise a new operation repeats the checks.
        match last {
            Some(last) if last.state == Progress::Done && is_settled => return Ok(last.clone()),
            None if is_settled || !is_approved => {
                let already =
                    if *kind == Kind::Failover { "is already failed over" } else { "is not failed over" };
                return Err(conflict("nothing_to_do", format!("{region} {already}")));
            }
            _ => {}
        }
    }
    let (mode, reasons) = if *is_approved {
        let asserted = format!("a person has asserted that the databases in {region} are stopped");
        (Mode::Approved, vec![assess::symptom(seen, region), asserted, "approved".to_owned()])
    } else {
        moves.iter().try_for_each(|change| check_lossless(seen, record, change))?;
        (Mode::Planned, Vec::new())
    };
    let others = || seen.topology.regions.iter().filter(|other| other.name != *region);
    if *kind == Kind::Failover && !others().any(|other| seen.is_reachable(&other.name)) {
        return Err(conflict("no_target", format!("no region other than {region} is reachable")));
    }
    Ok(record.begin(plan::operation(seen, (*kind, mode), region, moves, reasons)))
}

fn check_names(seen: &Observation, Request { region, to, .. }: &Request) -> Result<(), Problem> {
    let find = |name: &String| {
        let names: Vec<_> = seen.topology.regions.iter().map(|region| region.name.as_str()).collect();
        let unknown = || Problem::not_found(format!("there is no region {name:?}; use {}", names.join(", ")));
        seen.topology.region(name).ok_or_else(unknown)
    };
    find(region)?;
    match to.as_ref().map(find).transpose()? {
        Some(to) if to.name == *region => Err(Problem::bad_request("name another region to move to")),
        Some(to) if to.follower_only => {
            Err(Problem::bad_request(format!("{} is follower-only, so it cannot be a home", to.name)))
        }
        _ => Ok(()),
    }
}

fn check_lossless(seen: &Observation, record: &Record, change: &Move) -> Result<(), Problem> {
    let Move { database: name, from, .. } = change;
    let acting = seen.database(name).map(|database| seen.acting(database, record));
    let state = acting.and_then(|acting| seen.state(acting));
    if state.is_some_and(|state| state.is_paused()) {
        return Err(conflict(
            "paused",
            format!("Patroni is paused for the database {name}; resume it first"),
        ));
    }
    let is_reachable = acting.is_some_and(|acting| seen.is_reachable(seen.leading_region(acting)));
    if is_reachable && state.is_some_and(|state| state.primary().is_some()) {
        return Ok(());
    }
    let message = format!(
        "the primary of the database {name} is unreachable, so a move may lose writes; \
         once the databases in {from} are stopped, approve a failover of {from}"
    );
    Err(conflict("needs_approval", message))
}

fn conflict(code: &'static str, message: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, code, message)
}
