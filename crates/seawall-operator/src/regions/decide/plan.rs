//! Chooses the databases that a failover or failback moves, and where to.

use crate::regions::observation::Observation;
use crate::regions::patroni::ClusterState;
use crate::regions::record::{Kind, Mode, Move, Operation, Progress, Record, Step, StepName};
use crate::regions::topology::{Cluster, Database};

/// The moves that take every primary out of `region`, to `to` or else to the best region.
pub(super) fn failover(
    seen: &Observation,
    record: &Record,
    region: &str,
    to: Option<&str>,
) -> Result<Vec<Move>, String> {
    let mut moves = Vec::new();
    for database in &seen.databases {
        let acting = seen.acting(database, record);
        if !acting.regions.iter().any(|own| own == region) {
            if let Some(lost) =
                database.cluster_of(region).filter(|_| seen.is_blocked_by(database, record, region))
            {
                moves.push(moving(seen, database, lost, region, seen.leading_region(acting)));
            }
            continue;
        }
        let leading = seen.leading_region(acting);
        let has_leader = seen.state(acting).is_some_and(|state| state.leader.is_some());
        if leading != region && has_leader && seen.is_reachable(leading) {
            // Patroni has already promoted a synchronous standby.
            if record.homes.get(&database.name).unwrap_or(&database.name) == region {
                let (database, from, to) = (database.name.clone(), region.to_owned(), leading.to_owned());
                moves.push(Move { database, from, to, ..Move::default() });
            }
            continue;
        }
        let name = &database.name;
        let target = target(seen, record, database, region, to).ok_or_else(|| match to {
            Some(to) => format!("{to} is unreachable, or has no running standby of the database {name}"),
            None => {
                format!("no reachable region that can be a home has a running standby of the database {name}")
            }
        })?;
        moves.push(moving(seen, database, acting, region, target));
    }
    Ok(moves)
}

/// The move that returns the database of `region`, if it has one and that is elsewhere.
pub(super) fn failback(seen: &Observation, record: &Record, region: &str) -> Option<Move> {
    let database = seen.database(region)?;
    let acting = seen.acting(database, record);
    let from = seen.leading_region(acting);
    (from != region).then(|| moving(seen, database, acting, from, region))
}

fn moving(seen: &Observation, database: &Database, acting: &Cluster, from: &str, to: &str) -> Move {
    let state = seen.state(acting);
    Move {
        database: database.name.clone(),
        from: from.to_owned(),
        to: to.to_owned(),
        primary: state.and_then(ClusterState::primary).map(|(host, _)| host.to_owned()),
        timeline: seen.timeline(acting),
        position: state.map_or(0, |state| state.position),
    }
}

/// Prefers a synchronous standby, then the most WAL, then the file's order. While the primary runs, standbys differ
/// only by when they last reported, so the file's order decides.
fn target<'a>(
    seen: &'a Observation,
    record: &Record,
    database: &Database,
    from: &str,
    to: Option<&str>,
) -> Option<&'a str> {
    let acting = seen.acting(database, record);
    let is_live =
        seen.is_reachable(from) && seen.state(acting).is_some_and(|state| state.primary().is_some());
    let rank = |name: &str| {
        let cluster = database.cluster_of(name)?;
        let (state, (_, server)) = (seen.state(cluster)?, seen.best_server(cluster, name)?);
        let is_other = cluster != acting;
        if state.is_paused() {
            return None;
        }
        let is_synchronous = !is_other && seen.synchronous_standby(cluster, name).is_some();
        let wal = if is_live { (0, 0) } else { (seen.timeline(cluster), server.position) };
        let is_ready = !is_other || state.running_leader().is_some();
        Some((is_synchronous, is_ready, wal, !record.is_failed_over(name), !is_other))
    };
    let regions = seen.topology.regions.iter().rev().filter(|region| !region.follower_only);
    let names = regions.map(|region| region.name.as_str());
    let names =
        names.filter(|name| *name != from && to.is_none_or(|to| to == *name) && seen.is_reachable(name));
    names.filter_map(|name| Some((name, rank(name)?))).max_by_key(|(_, rank)| *rank).map(|(name, _)| name)
}

/// `reasons` are the details of the steps detect, confirm and decide.
pub(super) fn operation(
    seen: &Observation,
    (kind, mode): (Kind, Mode),
    region: &str,
    moves: Vec<Move>,
    reasons: Vec<String>,
) -> Operation {
    let names = [StepName::Detect, StepName::Confirm, StepName::Decide];
    Operation {
        id: 0,
        kind,
        region: region.to_owned(),
        mode,
        state: Progress::Running,
        waiting: String::new(),
        site: seen.site.clone(),
        started_at: seen.wall.0,
        moves,
        steps: names.into_iter().zip(reasons).map(|(name, detail)| step(seen, name, detail)).collect(),
    }
}

pub(super) fn step(seen: &Observation, name: StepName, detail: String) -> Step {
    Step { name, at: seen.wall.0, by: seen.operator.clone(), detail }
}
