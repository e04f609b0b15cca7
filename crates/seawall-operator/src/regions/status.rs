//! The regions' state for the API, the command line, the console and the metrics.

use serde::{Deserialize, Serialize};

use super::decide::{Verdict, assess};
use super::observation::Observation;
use super::patroni::ClusterState;
use super::record::{Operation, Record};
use super::topology::{Cluster, Database, Failover, Member};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    pub failover: Failover,
    /// The region of the operator that reports this.
    pub site: String,
    pub lease_holder: Option<String>,
    /// Why the registry cannot be read or changed. `operations` and `failed_over` are then as last read.
    pub error: Option<String>,
    pub regions: Vec<RegionStatus>,
    pub databases: Vec<DatabaseStatus>,
    /// Newest first.
    pub operations: Vec<Operation>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegionStatus {
    pub name: String,
    pub state: RegionState,
    /// Drained in GeoDNS until a failback.
    pub failed_over: bool,
    /// Failed over, or drained in GeoDNS until it responds again.
    #[serde(default)]
    pub drained: bool,
    /// Why the operator does not fail over by itself.
    pub awaiting_approval: Option<String>,
    /// The name servers that have not applied its drain, or the end of it.
    pub pending_name_servers: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionState {
    Up,
    Unreachable,
    Lost,
    /// Not probed yet.
    Unknown,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DatabaseStatus {
    pub name: String,
    /// The primary's host and region. `None` without one, or if that is unknown.
    pub primary: Option<String>,
    pub region: Option<String>,
    pub members: Vec<MemberStatus>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MemberStatus {
    pub host: String,
    pub region: String,
    /// `primary`, `sync_standby`, or as Patroni calls it.
    pub role: Option<String>,
    /// As Patroni calls it; `absent` without a session, and `unknown` if its registry cannot be read.
    pub state: String,
    pub timeline: Option<u64>,
    /// Whether its cluster is a standby cluster. `None` if that is unknown.
    pub fenced: Option<bool>,
    /// Only on the primary's timeline.
    pub lag_bytes: Option<u64>,
}

impl Status {
    pub(super) fn new(
        seen: &Observation,
        record: &Record,
        lease_holder: Option<String>,
        error: Option<String>,
    ) -> Status {
        Status {
            failover: seen.topology.failover,
            site: seen.site.clone(),
            lease_holder,
            error,
            regions: seen.topology.regions.iter().map(|found| region(seen, record, &found.name)).collect(),
            databases: seen.databases.iter().map(|found| database(seen, record, found)).collect(),
            operations: record.operations.clone(),
        }
    }
}

fn region(seen: &Observation, record: &Record, name: &str) -> RegionStatus {
    let verdict = assess(seen, record, name);
    let state = match verdict {
        _ if seen.is_reachable(name) => RegionState::Up,
        _ if !seen.was_seen(name) && seen.silence(name).is_zero() => RegionState::Unknown,
        Verdict::Lost | Verdict::FailOver(_) => RegionState::Lost,
        _ => RegionState::Unreachable,
    };
    RegionStatus {
        name: name.to_owned(),
        state,
        failed_over: record.is_failed_over(name),
        drained: record.is_drained(name),
        awaiting_approval: if let Verdict::NeedsApproval(reason) = verdict { Some(reason) } else { None },
        pending_name_servers: record
            .drains
            .get(name)
            .into_iter()
            .flat_map(|drain| drain.pending.clone())
            .collect(),
    }
}

fn database(seen: &Observation, record: &Record, database: &Database) -> DatabaseStatus {
    let acting = seen.acting(database, record);
    let primary = seen.state(acting).and_then(ClusterState::primary);
    let member = |(cluster, Member { host, region }): (&Cluster, &Member)| {
        let state = seen.state(cluster);
        let server = state.and_then(|state| state.servers.get(host));
        let is_synchronous = state.is_some_and(|state| state.is_open() && state.sync_standbys.contains(host));
        let role = server.map(|server| match server.is_primary() {
            true => "primary",
            false if is_synchronous => "sync_standby",
            false => server.role.as_str(),
        });
        let absent = if state.is_some() { "absent" } else { "unknown" };
        let comparable = primary.zip(server).filter(|((_, primary), own)| own.timeline == primary.timeline);
        MemberStatus {
            host: host.clone(),
            region: region.clone(),
            role: role.map(str::to_owned),
            state: server.map_or(absent, |server| &server.state).to_owned(),
            timeline: server.map(|server| server.timeline).filter(|timeline| *timeline > 0),
            fenced: state.map(ClusterState::is_standby),
            lag_bytes: comparable.map(|((_, primary), own)| primary.position.saturating_sub(own.position)),
        }
    };
    let members =
        database.clusters.iter().flat_map(|cluster| cluster.members.iter().map(move |one| (cluster, one)));
    DatabaseStatus {
        name: database.name.clone(),
        primary: primary.map(|(host, _)| host.to_owned()),
        region: primary.map(|_| seen.leading_region(acting).to_owned()),
        members: members.map(member).collect(),
    }
}
