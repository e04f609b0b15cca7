//! The two questions of a rolling restart. Neither needs a process's facts, which release 0.2.0 lacks, and neither looks
//! at backups or at differences between hosts, which the restart may be meant to repair.

use std::time::Duration;

use super::database::{Database, Server};
use super::patroni::{Member, SynchronousCluster};
use super::{Observation, assess, checks};
use crate::collect::{Instance, registers};

/// Commits wait for as long as a new synchronous standby needs to catch up.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A primary, and a standby that confirms its commits.
const SERVERS_MIN: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    MayStop,
    IsBack,
}

/// The reasons against, for whatever `seen` has on `host`. Empty means yes.
pub fn objections(seen: &Observation, question: Question, host: &str) -> Vec<String> {
    let instances = Vec::from_iter(seen.cluster.instances.iter().filter(|instance| instance.is_on(host)));
    let has_server = |database: &&Database| database.servers.iter().any(|server| server.host == host);
    let databases = Vec::from_iter(seen.databases.iter().filter(has_server));
    if instances.is_empty() && databases.is_empty() {
        return vec![format!("nothing is known to run on {host}; name it as `seawall status` does")];
    }

    let mut reasons = match question {
        _ if instances.is_empty() => Vec::new(),
        Question::MayStop => against_stopping(seen, &instances),
        Question::IsBack => still_missing(seen, &instances),
    };
    for database in databases {
        reasons.extend(of_database(database, question, host));
        if question == Question::MayStop
            && seen.patroni.iter().any(|cluster| lacks_successor(database, cluster, host))
        {
            let name = &database.name;
            reasons.push(format!(
                "{host} is the primary of the database {name}, and Patroni has no synchronous standby to promote"
            ));
        }
    }
    reasons
}

fn against_stopping(seen: &Observation, instances: &[&Instance]) -> Vec<String> {
    let host = instances[0].host.as_str();
    if let Some(error) = &seen.cluster.error {
        return vec![format!("cannot read the registry: {error}")];
    }

    let mut reasons = Vec::new();
    // The leader may reach a voter that the observer does not.
    let is_voting =
        seen.cluster.members.iter().any(|member| member.is_on(host) && member.voter && member.alive);
    if let Some(quorum) = seen.quorum().filter(|_| is_voting) {
        let others = seen.live_voters().filter(|member| !member.is_on(host)).count();
        // Two voters never have one to spare, and must still be upgraded.
        if others < (quorum.voters / 2 + 1).min(quorum.voters - 1) {
            reasons.push(format!("the registry needs {host}: {quorum}"));
        }
    }

    for Instance { system, .. } in instances.iter().filter(|own| own.is_up() && own.system != crate::NAME) {
        let others = Vec::from_iter(seen.cluster.instances_of(system).filter(|other| other.host != host));
        let takes_traffic =
            |other: &&Instance| other.is_up() && (!registers(system) || other.is_passing == Some(true));
        if !others.is_empty() && !others.iter().any(takes_traffic) {
            reasons.push(format!("{system} serves only on {host}"));
        }
    }
    reasons
}

fn still_missing(seen: &Observation, instances: &[&Instance]) -> Vec<String> {
    let host = instances[0].host.as_str();
    let waiting = instances.iter().filter(|instance| !instance.is_up());
    let mut reasons = Vec::from_iter(waiting.map(|own| format!("{} on {host}: {}", own.system, own.state)));

    for finding in assess(seen, &[]).findings {
        let is_shared = [checks::REGISTRY_UNREADABLE, checks::REGISTRY_NO_LEADER].contains(&finding.check);
        let is_per_host =
            [checks::INSTANCE_NOT_ROUTED, checks::SETTINGS_NOT_APPLIED].contains(&finding.check);
        if is_shared || (is_per_host && finding.subject == host) {
            reasons.push(finding.message);
        }
    }

    let members = &seen.cluster.members;
    if let Some(server) = instances.iter().find(|instance| instance.system == "registry")
        && members.len() > 1
        && !members.iter().any(|member| member.alive && (member.is_on(host) || server.is_on(&member.host)))
    {
        reasons.push(format!("{host} is not a live member of the registry"));
    }
    reasons
}

fn of_database(database: &Database, question: Question, host: &str) -> Vec<String> {
    let (own, others): (Vec<&Server>, Vec<&Server>) =
        database.servers.iter().partition(|server| server.host == host);
    let faults = |servers: &[&Server]| {
        Vec::from_iter(servers.iter().filter_map(|server| database.fault(server, LAG_MAX)))
    };
    let primaries = database.primaries().len();
    if primaries != 1 {
        let reason = format!("the database {} has {primaries} reachable primaries", database.name);
        return [vec![reason], faults(&own)].concat();
    }
    if question == Question::IsBack {
        return faults(&own);
    }

    let reasons = faults(&others);
    let has_enough = others.len() - reasons.len() >= SERVERS_MIN;
    if has_enough || is_unused(database, &own) { Vec::new() } else { reasons }
}

/// Whether the primary of `cluster` is on `host`, and Patroni would promote none of the standbys that it could name.
fn lacks_successor(database: &Database, cluster: &SynchronousCluster, host: &str) -> bool {
    let server_of =
        |member: &Member| database.servers.iter().find(|server| server.address() == member.address);
    let (own, others): (Vec<&Member>, Vec<&Member>) = cluster
        .members
        .iter()
        .partition(|member| server_of(member).is_some_and(|server| server.host == host));
    let has_primary = own.into_iter().filter_map(server_of).any(Server::is_primary);
    if !has_primary || others.iter().all(|member| member.is_excluded) {
        return false;
    }

    let is_receiving = |server: &Server| server.reading().is_some_and(|reading| reading.is_receiving);
    // For a standby that the configuration does not list, Patroni's word must do.
    !others.iter().any(|member| member.is_synchronous && server_of(member).is_none_or(is_receiving))
}

/// Whether none of `servers` is the primary or replicates, even out of the observer's sight.
fn is_unused(database: &Database, servers: &[&Server]) -> bool {
    let readings = || database.servers.iter().filter_map(Server::reading);
    let senders: usize = readings().map(|reading| reading.senders).sum();
    let has_hidden_standby = senders > readings().filter(|reading| reading.is_receiving).count();
    servers.iter().all(|server| match server.reading() {
        Some(reading) => reading.is_standby && !reading.is_receiving,
        None => !has_hidden_standby,
    })
}
