//! Detects a lost region, confirms the loss from several places, and decides whether it needs approval.

use std::time::Duration;

use super::plan;
use crate::regions::holds;
use crate::regions::observation::Observation;
use crate::regions::record::{Kind, Mode, Move, Operation, Record};
use crate::regions::topology::{Cluster, Failover, OnLag};

/// A stall of 10 s is no loss. It ends before the leader key does, so it adds nothing to a failover.
const SILENCE_MIN: Duration = Duration::from_secs(15);
/// The sessions of a region's members end within a few seconds of each other, and Patroni needs as long to promote.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq)]
pub(in crate::regions) enum Verdict {
    Up,
    /// Silent, but its loss is not confirmed, or needs no action.
    Unreachable,
    /// Silent, and failed over.
    Lost,
    /// A database has no primary. The text says why the operator does not act by itself.
    NeedsApproval(String),
    FailOver(Operation),
}

pub(in crate::regions) fn assess(seen: &Observation, record: &Record, region: &str) -> Verdict {
    let is_silent = seen.silence(region) >= SILENCE_MIN;
    let has_no_primary = |cluster: &&Cluster| match seen.state(cluster) {
        Some(state) => {
            let is_lasting = |time| is_silent || time >= SILENCE_MIN;
            state.config.is_object() && seen.leaderless_for(cluster).is_some_and(is_lasting)
        }
        None => is_silent && !seen.topology.has_global_registry(),
    };
    let acting = seen.databases.iter().map(|database| seen.acting(database, record));
    let orphans: Vec<_> =
        acting.filter(|cluster| seen.leading_region(cluster) == region).filter(has_no_primary).collect();
    let is_under_way = record.running().is_some_and(|running| {
        let needs_region = running.mode == Mode::Planned && is_silent;
        running.region == region && !needs_region && !seen.is_abandoned(running)
    });
    if let Some(doubt) = interruption(seen, record, region).filter(|_| !is_under_way) {
        return Verdict::NeedsApproval(doubt);
    }
    let is_handled = is_under_way || (orphans.is_empty() && record.is_failed_over(region));
    let unconfirmed = match seen.is_reachable(region) {
        true => Verdict::Up,
        false if is_silent && is_handled => Verdict::Lost,
        false => Verdict::Unreachable,
    };
    if is_handled || (orphans.is_empty() && !is_silent) {
        return unconfirmed;
    }
    match automatic(seen, record, region, &orphans) {
        Ok(operation) => Verdict::FailOver(operation),
        Err(doubt) => {
            let has_settled =
                |cluster: &&Cluster| seen.leaderless_for(cluster).is_none_or(|time| time >= SETTLE_TIME);
            if orphans.iter().any(has_settled) { Verdict::NeedsApproval(doubt) } else { unconfirmed }
        }
    }
}

/// What the loss of `region` has left unfinished. With a global registry, the operators finish or undo it themselves.
fn interruption(seen: &Observation, record: &Record, region: &str) -> Option<String> {
    if record.running().is_some() && seen.silence(region) < SILENCE_MIN {
        return None;
    }
    if let Some(database) =
        seen.databases.iter().find(|database| seen.is_blocked_by(database, record, region))
    {
        return Some(format!(
            "the database {} is fenced here, and {region} may have been promoted",
            database.name
        ));
    }
    let running = record.running().filter(|running| running.site == region && seen.is_abandoned(running))?;
    Some(format!("{region} was running operation {}", running.id))
}

/// Whether no site reaches the region, and its sessions in the global registry have ended.
pub(super) fn is_confirmed_lost(seen: &Observation, region: &str) -> bool {
    seen.was_seen(region)
        && seen.silence(region) >= SILENCE_MIN
        && hearer(seen, region).is_none()
        && check_sessions_ended(seen, region).is_ok()
}

/// A site to which the region has responded lately.
fn hearer<'a>(seen: &'a Observation, region: &str) -> Option<&'a String> {
    seen.reports.iter().find(|(_, report)| report.silence(region) < SILENCE_MIN).map(|(site, _)| site)
}

fn check_sessions_ended(seen: &Observation, region: &str) -> Result<(), String> {
    if !seen.topology.has_global_registry() {
        return Err(format!("without a witness, a lost link to {region} looks like its loss"));
    }
    for cluster in seen.databases.iter().filter_map(|database| database.cluster_of(region)) {
        seen.state(cluster).ok_or("the global registry cannot be read")?;
        if let Some((host, _)) = seen.servers(cluster, region).first() {
            return Err(format!("Patroni on {host} still reaches the global registry"));
        }
    }
    Ok(())
}

/// The failover that needs no approval, or the first doubt.
fn automatic(
    seen: &Observation,
    record: &Record,
    region: &str,
    orphans: &[&Cluster],
) -> Result<Operation, String> {
    check_sessions_ended(seen, region)?;
    let moves = plan::failover(seen, record, region, None)?;
    if moves.is_empty() && !seen.was_seen(region) {
        return Err(format!("{region} has not been started yet"));
    }
    if let Some(site) = hearer(seen, region).filter(|_| orphans.is_empty()) {
        return Err(format!("{site} still reaches {region}"));
    }
    moves.iter().try_for_each(|change| check_promotion(seen, record, change))?;
    let sites: Vec<_> = seen.reports.keys().map(String::as_str).filter(|site| *site != region).collect();
    let confirmed = format!("from {}; its sessions in the global registry have ended", sites.join(", "));
    let reasons = vec![symptom(seen, region), confirmed, "automatic".to_owned()];
    Ok(plan::operation(seen, (Kind::Failover, Mode::Automatic), region, moves, reasons))
}

/// Passes if Patroni promotes by itself, or if the operator may.
fn check_promotion(seen: &Observation, record: &Record, change: &Move) -> Result<(), String> {
    let Move { database: name, to, .. } = change;
    let unknown = || format!("the state of the database {name} is unknown");
    let database = seen.database(name).ok_or_else(unknown)?;
    let (old, new) = (seen.acting(database, record), database.cluster_of(to).ok_or_else(unknown)?);
    let state = seen.state(old).ok_or_else(unknown)?;
    if old == new {
        let is_promoting = state.leader.is_some() || seen.synchronous_standby(old, to).is_some();
        return is_promoting
            .then_some(())
            .ok_or(format!("no synchronous standby of the database {name} is left"));
    }
    let responds = |site: &String| seen.reports.get(site)?.postgres_responds.get(&old.scope).copied();
    Err(if seen.topology.failover == Failover::Approval {
        "regions.toml has failover = \"approval\"".to_owned()
    } else if state.leader.is_some() || !state.servers.is_empty() {
        format!("members of {} still reach the global registry", old.scope)
    } else if state.ignores_lease() {
        format!("{} is paused or in failsafe mode, so its primary may still run", old.scope)
    } else if let Some(site) = seen.reports.keys().find(|site| responds(site) == Some(true)) {
        format!("a PostgreSQL server of {} still responds to {site}", old.scope)
    } else if responds(&seen.site).is_none() {
        format!("the PostgreSQL servers of {} have not been probed yet", old.scope)
    } else if seen.state(new).is_none_or(|new| new.running_leader().is_none()) {
        format!("{} has no leader", new.scope)
    } else if let Err(reason) = check_lag(seen, change, old, new) {
        format!("the standby of the database {name} in {to} may be more than lag_max behind ({reason})")
    } else {
        return Ok(());
    })
}

fn check_lag(seen: &Observation, change: &Move, old: &Cluster, new: &Cluster) -> Result<(), String> {
    if seen.timeline(new) < seen.timeline(old) {
        return Err("it is on an earlier timeline".to_owned());
    }
    if seen.topology.on_lag == OnLag::Hold {
        holds::check(seen, &change.database, seen.timeline(old), &change.to)?;
        // The WAL grows while writes are held. But the hold went by the region's best server, which may be gone.
        let running = seen.servers(new, &change.to).into_iter().filter(|(_, server)| server.is_running());
        if running.count() == new.members.iter().filter(|member| member.region == change.to).count() {
            return Ok(());
        }
    }

    let position = seen.best_server(new, &change.to).map_or(0, |(_, server)| server.position);
    match seen.lag(old, position) {
        Some(lag) if lag <= seen.topology.lag_max => Ok(()),
        Some(lag) => Err(format!("it lacks up to {} s of WAL", lag.as_secs())),
        None => Err("this operator has not seen it up to date".to_owned()),
    }
}

pub(super) fn symptom(seen: &Observation, region: &str) -> String {
    match seen.is_reachable(region) {
        true => format!("hosts in {region} respond, but its databases are taken as lost"),
        false => format!("no host in {region} has responded for {} s", seen.silence(region).as_secs()),
    }
}
