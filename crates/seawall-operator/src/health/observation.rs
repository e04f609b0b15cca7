//! Everything that an assessment is based on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::systems;
use seawall_policy::Wall;
use serde::Serialize;

use super::database::Database;
use super::facts::{HostFacts, Process};
use super::patroni::SynchronousCluster;
use super::services::Kind;
use super::signals::Signals;
use crate::backups::Backups;
use crate::collect::{Cluster, Health, Instance, Member};

#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// By the observer's clock.
    pub now: Wall,
    pub cluster: Arc<Cluster>,
    /// Whether only one host was examined, although there may be others.
    pub is_partial: bool,
    /// By host.
    pub facts: BTreeMap<String, HostFacts>,
    /// By the instance's address. Absent if its metrics cannot be read.
    pub signals: BTreeMap<String, Signals>,
    pub databases: Vec<Database>,
    /// Read only to decide whether a primary may stop.
    pub patroni: Vec<SynchronousCluster>,
}

/// How far a clock is ahead of another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offset {
    pub millis: i64,
    /// The true offset is within this of `millis`, so a slow response is never taken for a wrong clock.
    pub error_millis: i64,
}

impl Offset {
    /// Of a clock that showed `time` at some point of a request.
    pub(super) fn measure(sent: Wall, round_trip: Duration, time: Wall) -> Offset {
        let error_millis = round_trip.as_millis() as i64 / 2;
        Offset { millis: time.0.saturating_sub(sent.0 + error_millis), error_millis }
    }
}

/// The registry's voters.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Quorum {
    pub voters: usize,
    pub alive: usize,
    /// How many more may fail. Negative without a majority.
    pub margin: isize,
}

impl std::fmt::Display for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} voters are up", self.alive, self.voters)?;
        match self.margin {
            ..0 => write!(f, ", which is no majority"),
            0 => write!(f, ", and none may fail"),
            margin => write!(f, ", and {margin} may fail"),
        }
    }
}

impl Observation {
    pub fn hosts(&self) -> BTreeSet<&str> {
        self.cluster.instances.iter().map(|instance| instance.host.as_str()).collect()
    }

    /// Whether the registry was asked, and not everything is on one machine.
    pub fn is_cluster(&self) -> bool {
        let Cluster { members, error, .. } = &*self.cluster;
        error.is_some() || members.len() > 1 || (!members.is_empty() && self.hosts().len() > 1)
    }

    /// `None` unless the registry has several voters.
    pub fn quorum(&self) -> Option<Quorum> {
        let voters = self.cluster.members.iter().filter(|member| member.voter).count();
        let alive = self.live_voters().count();
        let margin = alive.cast_signed() - (voters / 2 + 1).cast_signed();
        (voters > 1).then_some(Quorum { voters, alive, margin })
    }

    /// The leader takes a while to notice a failure, so a server's own response counts too.
    pub(super) fn live_voters(&self) -> impl Iterator<Item = &Member> {
        let has_failed = |member: &Member| {
            self.cluster
                .instances_of("registry")
                .any(|server| member.is_on(&server.host) && server.has_failed())
        };
        self.cluster.members.iter().filter(move |member| member.voter && member.alive && !has_failed(member))
    }

    /// The hosts on which `system` serves.
    pub(super) fn serving_hosts<'a>(&'a self, system: &'a str) -> BTreeSet<&'a str> {
        let serving = self.cluster.instances_of(system).filter(|instance| instance.is_up());
        serving.map(|instance| instance.host.as_str()).collect()
    }

    /// Whether `instance` is only a configured address on a single machine: Seawall runs there, but no process, registry
    /// or balancer knows of that system.
    pub fn was_never_started(&self, instance: &Instance) -> bool {
        let system = instance.system;
        let mut pools = self.signals.values().flat_map(|signals| signals.services.pools.values());
        let is_known = instance.health != Health::Down
            || instance.is_passing.is_some()
            || self.processes().any(|(_, process)| process.systems.contains_key(system))
            || pools.any(|pool| pool.kind == Kind::System && pool.service == system);

        !is_known
            && systems::find(system).is_some()
            && !self.is_cluster()
            && self.processes().next().is_some()
    }

    /// Each with its host.
    pub fn processes(&self) -> impl Iterator<Item = (&str, &Process)> {
        self.facts
            .iter()
            .flat_map(|(host, facts)| facts.processes.iter().map(|process| (host.as_str(), process)))
    }

    pub fn instance_signals(&self) -> impl Iterator<Item = (&Instance, &Signals)> {
        self.cluster
            .instances
            .iter()
            .filter_map(|instance| Some((instance, self.signals.get(&instance.address)?)))
    }

    /// One for each host and source, although every system of a process reports it.
    pub fn backups(&self) -> Vec<&Backups> {
        let mut all: Vec<&Backups> =
            self.instance_signals().flat_map(|(_, signals)| &signals.backups).collect();
        all.sort();
        all.dedup_by_key(|backups| (backups.host.clone(), backups.source));
        all
    }

    /// When the first of a host's certificates expires.
    pub fn certificate_expiry(&self, host: &str) -> Option<Wall> {
        let on_host = self.instance_signals().filter(|(instance, _)| instance.host == host);
        on_host.filter_map(|(_, signals)| signals.certificate_expiry).min()
    }

    /// The clock of each host and database server, relative to their median. The observer's only breaks a tie.
    pub fn clocks(&self) -> BTreeMap<&str, Offset> {
        let servers = self.databases.iter().flat_map(|database| &database.servers);
        let servers = servers.filter_map(|server| Some((server.host.as_str(), server.reading()?.clock)));
        let hosts = self.facts.iter().filter_map(|(host, facts)| Some((host.as_str(), facts.clock?)));
        let mut clocks: BTreeMap<&str, Offset> = servers.chain(hosts).collect();

        let mut sorted: Vec<Offset> = clocks.values().copied().collect();
        if sorted.len().is_multiple_of(2) {
            sorted.push(Offset::default());
        }
        sorted.sort_by_key(|offset| offset.millis);
        let median = sorted[sorted.len() / 2];

        for offset in clocks.values_mut() {
            offset.millis = offset.millis.saturating_sub(median.millis);
            offset.error_millis += median.error_millis;
        }
        clocks
    }
}
