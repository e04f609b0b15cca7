//! All that an operator knows about the regions at one moment. Decisions depend only on this and on the record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use super::holds::Statements;
use super::patroni::{ClusterState, Server};
use super::record::{Operation, Receipt, Record};
use super::topology::{Cluster, Database, Topology};

/// A region counts as reachable through a silence this long: one more round of probes.
const REACHABLE_SILENCE_MAX: Duration = Duration::from_secs(5);
/// One a second, for the longest `lag_max`.
const SAMPLES_MAX: usize = 4_096;
/// A longer pause between two readings of a cluster hides when its position changed.
const READING_GAP_MAX: Duration = Duration::from_secs(5);

pub(super) struct Observation {
    pub(super) topology: Topology,
    pub(super) databases: Vec<Database>,
    /// This operator's region and name.
    pub(super) site: String,
    pub(super) operator: String,
    pub(super) now: Mono,
    pub(super) wall: Wall,
    /// By scope. A cluster whose registry cannot be read is absent.
    pub(super) clusters: BTreeMap<String, ClusterState>,
    /// This operator's own, and one from each region that responds; by region.
    pub(super) reports: BTreeMap<String, Report>,
    pub(super) applied: BTreeSet<Receipt>,
    pub(super) holds: Statements,
    histories: BTreeMap<String, History>,
    /// The running operation, and when this operator first saw it at its current step.
    step_since: Option<(Operation, Mono)>,
}

/// What an operator can reach from where it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The regions in which no host responds, and for how many milliseconds.
    pub(super) silent_ms: BTreeMap<String, u64>,
    /// The regions that have responded since this operator started.
    pub(super) seen: BTreeSet<String>,
    /// For each cluster in doubt, whether any of its PostgreSQL servers responds.
    pub(super) postgres_responds: BTreeMap<String, bool>,
    /// The systems of its own region of which no instance is serving.
    pub(super) unready: Vec<String>,
    /// By database, while an operation is being verified.
    pub(super) writes: BTreeMap<String, ProbeWrite>,
}

/// The last attempt to commit a write on a database's primary.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ProbeWrite {
    pub(super) operation: u64,
    /// The timeline on which it was committed.
    pub(super) result: Result<u64, String>,
}

/// What the registry no longer shows of a cluster.
#[derive(Default)]
struct History {
    read_at: Mono,
    leaderless_since: Option<Mono>,
    /// The highest of any member. A standby that has lost its primary reports that of its last restartpoint.
    timeline: u64,
    /// When the leader was first seen at each position.
    positions: VecDeque<(Mono, u64)>,
}

impl Report {
    pub(super) fn silence(&self, region: &str) -> Duration {
        Duration::from_millis(self.silent_ms.get(region).copied().unwrap_or(0))
    }
}

impl History {
    fn update(&mut self, state: &ClusterState, now: Mono) {
        self.leaderless_since = state.leader.is_none().then(|| self.leaderless_since.unwrap_or(now));
        self.timeline = state.servers.values().map(|server| server.timeline).fold(self.timeline, u64::max);
        if self.positions.back().is_some_and(|(_, last)| *last > state.position) {
            self.positions.clear();
        }
        let read_at = std::mem::replace(&mut self.read_at, now);
        if let Some(&(_, last)) = self.positions.back()
            && last < state.position
            && now.since(read_at) > READING_GAP_MAX
        {
            // What was written during the gap may be as old as its start.
            self.positions.push_back((read_at, state.position));
            self.positions.push_back((now, state.position));
        }
        if self.positions.back().is_none_or(|(_, last)| *last < state.position) {
            self.positions.push_back((now, state.position));
        }
        self.positions.drain(..self.positions.len().saturating_sub(SAMPLES_MAX));
    }
}

impl Observation {
    pub(super) fn new(topology: Topology, site: String, operator: String) -> Observation {
        Observation {
            databases: topology.databases(),
            topology,
            site,
            operator,
            now: Mono::default(),
            wall: Wall::default(),
            clusters: BTreeMap::new(),
            reports: BTreeMap::new(),
            applied: BTreeSet::new(),
            holds: Statements::new(),
            histories: BTreeMap::new(),
            step_since: None,
        }
    }

    /// Call it with each record that is read.
    pub(super) fn note_step(&mut self, record: &Record) {
        self.step_since = record.running().map(|running| (running.clone(), self.step_start(running)));
    }

    /// For how long this operator has seen `operation` at its current step. Another's clock may be wrong.
    pub(super) fn waited(&self, operation: &Operation) -> Duration {
        self.now.since(self.step_start(operation))
    }

    fn step_start(&self, operation: &Operation) -> Mono {
        match &self.step_since {
            Some((noted, since))
                if noted.is_same(operation) && noted.steps.len() == operation.steps.len() =>
            {
                *since
            }
            _ => self.now,
        }
    }

    pub(super) fn update(&mut self, clusters: BTreeMap<String, ClusterState>, now: Mono, wall: Wall) {
        for (scope, state) in &clusters {
            self.histories.entry(scope.clone()).or_default().update(state, now);
        }
        for (_, history) in self.histories.iter_mut().filter(|(scope, _)| !clusters.contains_key(*scope)) {
            history.leaderless_since = None;
        }
        (self.clusters, self.now, self.wall) = (clusters, now, wall);
    }

    pub(super) fn state(&self, cluster: &Cluster) -> Option<&ClusterState> {
        self.clusters.get(&cluster.scope)
    }

    pub(super) fn database(&self, name: &str) -> Option<&Database> {
        self.databases.iter().find(|database| database.name == name)
    }

    /// For how long no host of the region has responded to this operator.
    pub(super) fn silence(&self, region: &str) -> Duration {
        self.reports.get(&self.site).map_or(Duration::ZERO, |own| own.silence(region))
    }

    pub(super) fn was_seen(&self, region: &str) -> bool {
        region == self.site || self.reports.get(&self.site).is_some_and(|own| own.seen.contains(region))
    }

    pub(super) fn is_reachable(&self, region: &str) -> bool {
        self.was_seen(region) && self.silence(region) < REACHABLE_SILENCE_MAX
    }

    pub(super) fn leaderless_for(&self, cluster: &Cluster) -> Option<Duration> {
        Some(self.now.since(self.histories.get(&cluster.scope)?.leaderless_since?))
    }

    /// The highest timeline that the cluster is known to have reached.
    pub(super) fn timeline(&self, cluster: &Cluster) -> u64 {
        let seen = self.histories.get(&cluster.scope).map_or(0, |history| history.timeline);
        seen.max(self.state(cluster).map_or(0, |state| state.timeline))
    }

    /// How much time the WAL spans that the cluster's leader has published beyond `position`. `None` if this operator
    /// has not watched for that long.
    pub(super) fn lag(&self, cluster: &Cluster, position: u64) -> Option<Duration> {
        let positions = &self.histories.get(&cluster.scope)?.positions;
        let had = positions.partition_point(|(_, sample)| *sample <= position);
        let last = positions.back().filter(|_| had > 0)?.0;
        Some(positions.get(had).map_or(Duration::ZERO, |(missed, _)| last.since(*missed)))
    }

    /// The cluster that is to take the database's writes: the recorded one, unless a person has moved them.
    pub(super) fn acting<'a>(&self, database: &'a Database, record: &Record) -> &'a Cluster {
        let home = record.homes.get(&database.name).and_then(|home| database.cluster_of(home));
        let recorded = home.unwrap_or(&database.clusters[0]);
        let is_open = |cluster: &&Cluster| self.state(cluster).is_some_and(ClusterState::is_open);
        match database.clusters.iter().filter(is_open).collect::<Vec<_>>()[..] {
            [only] if self.state(recorded).is_some_and(ClusterState::is_standby) => only,
            _ => recorded,
        }
    }

    /// Whether the database has a primary in a region that responds.
    pub(super) fn has_primary(&self, database: &Database, record: &Record) -> bool {
        let acting = self.acting(database, record);
        self.is_reachable(self.leading_region(acting))
            && self.state(acting).is_some_and(|state| state.is_open() && state.primary().is_some())
    }

    /// Whether the database's home is fenced, and must stay so because `region` may have been promoted unseen.
    pub(super) fn is_blocked_by(&self, database: &Database, record: &Record, region: &str) -> bool {
        self.state(self.acting(database, record)).is_some_and(ClusterState::is_standby)
            && database.cluster_of(region).is_some_and(|cluster| self.state(cluster).is_none())
    }

    /// Whether only a region that does not respond could continue `operation`.
    pub(super) fn is_abandoned(&self, operation: &Operation) -> bool {
        !self.topology.has_global_registry() && !self.is_reachable(&operation.site)
    }

    /// The region of the cluster's leader, or of its last one.
    pub(super) fn leading_region<'a>(&self, cluster: &'a Cluster) -> &'a str {
        let host = self.state(cluster).and_then(|state| state.leader.as_ref().or(state.sync_leader.as_ref()));
        let member = cluster.members.iter().find(|member| Some(&member.host) == host);
        member.map_or(&cluster.regions[0], |member| &member.region)
    }

    /// The cluster's members in `region` whose sessions are alive.
    pub(super) fn servers<'a>(&'a self, cluster: &'a Cluster, region: &str) -> Vec<(&'a str, &'a Server)> {
        let members = cluster.members.iter().filter(|member| member.region == region);
        members
            .filter_map(|member| Some((&*member.host, self.state(cluster)?.servers.get(&member.host)?)))
            .collect()
    }

    /// The running one of them with the most WAL.
    pub(super) fn best_server<'a>(
        &'a self,
        cluster: &'a Cluster,
        region: &str,
    ) -> Option<(&'a str, &'a Server)> {
        let running = self.servers(cluster, region).into_iter().filter(|(_, server)| server.is_running());
        running.max_by_key(|(_, server)| (server.timeline, server.position))
    }

    /// A running member in `region` that has every acknowledged commit.
    pub(super) fn synchronous_standby<'a>(&'a self, cluster: &'a Cluster, region: &str) -> Option<&'a str> {
        let names = &self.state(cluster)?.sync_standbys;
        let running = self.servers(cluster, region).into_iter().filter(|(_, server)| server.is_running());
        running.map(|(host, _)| host).find(|host| names.iter().any(|name| name.eq_ignore_ascii_case(host)))
    }
}
