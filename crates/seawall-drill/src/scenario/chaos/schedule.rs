//! What a run plays: a topology and rounds of overlapping events.

use std::fmt;
use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

/// The hosts of a run and what they run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topology {
    /// One host on SQLite.
    #[default]
    OneMachine,
    /// Three hosts with Patroni, and Redis and S3 beside them.
    ThreeHosts,
    /// Two regions and a witness.
    TwoRegions,
    /// Two regions without a witness, so that a failover needs approval.
    TwoSites,
    /// Two synchronous regions and an asynchronous one. Only for written schedules.
    ThreeRegions,
}

impl Topology {
    /// Those for which schedules are drawn.
    pub const ALL: [Topology; 4] =
        [Topology::OneMachine, Topology::ThreeHosts, Topology::TwoRegions, Topology::TwoSites];

    pub(super) fn has_regions(self) -> bool {
        matches!(self, Topology::TwoRegions | Topology::TwoSites | Topology::ThreeRegions)
    }
}

/// How the other region takes over. Only `two-regions` has a choice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Regions {
    /// It is asynchronous, and promoted after an approval.
    #[default]
    Approval,
    /// It is asynchronous, and the operator promotes it.
    Automatic,
    /// The same, and the home holds writes while it lags by more than 5 s.
    Hold,
    Synchronous,
}

/// Where PostgreSQL runs. Only `three-hosts` has a choice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Database {
    /// Under Patroni, on the Seawall hosts.
    #[default]
    Members,
    /// Under Patroni, on three further hosts.
    Apart,
    /// One server, which the cluster does not manage.
    Provider,
}

/// How the ordinary clients behave: those that are not tied to one host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Clients {
    /// A request every few seconds, retried on another host after 1 s.
    #[default]
    Light,
    /// Enough requests to time an outage, and a shorter timeout.
    Dense,
    /// As many requests, each sent once and awaited for longer than any system's deadline.
    Patient,
    /// A request every second, with two attempts that each outlast a switchover.
    Persistent,
}

/// The events of one run. Its `Display` form is the schedule file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    pub(super) topology: Topology,
    #[serde(default)]
    pub(super) regions: Regions,
    #[serde(default)]
    pub(super) database: Database,
    /// Runs each host's operator in a process of its own, so that it can fail alone.
    #[serde(default)]
    pub(super) separate_operator: bool,
    /// Sections for the cluster's `settings.toml`.
    #[serde(default)]
    pub(super) settings: String,
    #[serde(default)]
    pub(super) clients: Clients,
    /// Ends the run without restoring a backup.
    #[serde(default)]
    pub(super) skip_restore: bool,
    /// Seed of the load.
    #[serde(default)]
    pub(super) seed: u64,
    #[serde(default, rename = "round")]
    pub(super) rounds: Vec<Round>,
}

/// Events that may overlap. Everything is repaired and serves again before the next round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Round {
    pub(super) events: Vec<Event>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "super::file::EventKeys", into = "super::file::EventKeys")]
pub(super) struct Event {
    /// Offset from the start of the round.
    pub(super) at: Duration,
    pub(super) kind: Kind,
    /// Set for every fault, and for an action that [takes a host](Action::takes_host).
    pub(super) on: Option<Selector>,
    /// The other side of a partition or one-way cut. By default, every other host except the clients'.
    pub(super) peer: Option<Selector>,
    /// How long a fault lasts. Zero for an action.
    pub(super) duration: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Fault(Fault),
    Action(Action),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fault {
    /// SIGKILL. The process stays down until the repair.
    Kill(Process),
    /// The process gets no CPU time until the repair.
    Freeze(Process),
    /// Drops every packet from and to the hosts, also those of clients.
    Silence,
    /// Drops the packets between the hosts and their peers. Clients reach both sides.
    Partition,
    /// Drops the packets from the hosts to their peers.
    OneWayCut,
    /// Drops this percentage of the hosts' packets.
    PacketLoss(u8),
    Delay(#[serde(with = "duration")] Duration),
    /// Restarts Seawall with a wall clock that is this many seconds ahead. The repair steps it back.
    ClockOffset(i64),
    /// Steps the wall clock of the running processes by this many seconds. The repair steps it back.
    ClockStep(i64),
    DiskFull,
    DiskStall,
    /// Stops the machines and drops what they have not synced. The repair boots them.
    PowerCut,
    /// Stops the provider's database cleanly. The repair starts it.
    Shutdown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Process {
    Seawall,
    /// Needs `separate_operator`.
    Operator,
    /// Patroni together with its PostgreSQL.
    Database,
    /// PostgreSQL alone. After a kill, Patroni starts it again without waiting for the repair.
    Postgres,
    /// Patroni alone. After a kill, systemd starts it again without waiting for the repair.
    Patroni,
    /// Every service of the host. The only choice for Redis, S3 and the witness.
    All,
}

/// What an administrator does, by the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    /// Restarts Seawall on the hosts, one at a time.
    Restart,
    Upgrade,
    /// Adds a new machine as the last member.
    Add,
    Remove,
    /// A new machine takes the host's roles and its position among the members.
    Replace,
    /// Installs the host again under its name, on an empty disk.
    Reinstall,
    /// Splits shards.
    Split,
    /// Moves shards to another database.
    Move,
    Switchover,
    Failover,
    Failback,
    Backup,
    /// Loses the hosts until a later restore in the same round.
    Destroy,
    /// Restores the installation from its last backup.
    Restore,
    Rotate(Secret),
    /// Revokes a credential of the load.
    Revoke,
    /// Erases a user of the load.
    Erase,
}

impl Action {
    pub(super) fn takes_host(self) -> bool {
        matches!(
            self,
            Action::Restart | Action::Remove | Action::Replace | Action::Reinstall | Action::Destroy
        )
    }
}

/// Its `Display` form is the argument of `seawall cluster rotate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Secret {
    Ca,
    RaftKey,
    Tokens,
    Database,
    All,
}

/// The hosts of an event, resolved when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Selector {
    /// A position among the current Seawall hosts, from 1.
    Host(usize),
    /// The Seawall host that was added last.
    Added,
    /// Every Seawall host.
    All,
    Primary,
    /// A synchronous standby if there is one, otherwise any.
    Standby,
    /// Every database host except the primary.
    Standbys,
    /// The provider's database.
    Provider,
    /// The host whose operator has the lease.
    LeaseHolder,
    /// With regions, the leader of the home's registry.
    RegistryLeader,
    /// Every host of the region that has the primary.
    HomeRegion,
    OtherRegion,
    Witness,
    Redis,
    S3,
}

impl Kind {
    /// The name without its argument, such as `kill`.
    pub(super) fn name(self) -> String {
        self.to_string().split(' ').next().unwrap_or_default().to_owned()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Fault(fault) => fault.fmt(f),
            Kind::Action(action) => action.fmt(f),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if let Some(on) = self.on {
            write!(f, " on {on}")?;
        }
        if let Some(peer) = self.peer {
            write!(f, " towards {peer}")?;
        }
        Ok(())
    }
}

/// Displays a variant by the words of its serialized form, such as `kill seawall`.
macro_rules! display_as_words {
    ($($type:ty),*) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let json = serde_json::to_string(self).map_err(|_| fmt::Error)?;
                f.pad(&json.replace(['{', '}', '"'], "").replace(':', " "))
            }
        }
    )*};
}

display_as_words!(Topology, Regions, Database, Clients, Fault, Action, Secret, Selector);
