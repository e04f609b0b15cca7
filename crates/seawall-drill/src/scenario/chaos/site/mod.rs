//! An installation on machines with systemd and sshd, and its administrator.
//!
//! [`install`] creates it, [`commands`] runs the administrator's commands, and [`access`] tells clients where to connect.
//! [`roles`] finds the hosts of an event. [`steps`] carries actions out, and [`runbook`] answers the operator's alerts.

mod access;
mod commands;
mod install;
mod resolver;
mod roles;
mod runbook;
mod steps;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_rig::hosts::{Host, Machine, Machines, Network, Postgres, Redis, RigError, S3};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(in crate::scenario) use self::access::Access;
pub(super) use self::commands::COMMAND_TIMEOUT;
use self::install::Services;
use self::runbook::Runbook;
use self::steps::Progress;
pub(super) use self::steps::Step;
use super::schedule::{Database, Schedule, Topology};
use crate::scenario::{DrillError, RunContext};

/// The host of the clients and the administrator.
pub(super) const CLIENT: &str = "client";
/// Machines for additions and replacements.
pub(super) const SPARES: usize = 4;
/// Each has one member, in this order. The first is the home, and the nearest to the clients.
pub(super) const REGIONS: [&str; 3] = ["east", "west", "south"];
/// Between two sites, one way. The clients are close to all.
pub(super) const DELAY: Duration = Duration::from_millis(40);
/// The lag at which a schedule with `regions = "hold"` holds writes.
pub(super) const HOLD_LAG_MAX: Duration = Duration::from_secs(5);
pub(super) const WITNESS: &str = "witness";
pub(super) const REDIS: &str = "redis";
pub(super) const STORAGE: &str = "s3";
/// A provider's PostgreSQL. One machine only moves its data there.
pub(super) const DATABASE: &str = "db";
/// The hosts of a database that runs apart from the members.
pub(super) const DATABASE_HOSTS: [&str; 3] = ["pg1", "pg2", "pg3"];
/// The systemd service of an operator that has its own process.
pub(super) const OPERATOR_SERVICE: &str = "seawall-operator";

/// The hosts of the network, beginning with the members.
pub(super) fn hosts(topology: Topology) -> &'static [&'static str] {
    match topology {
        Topology::OneMachine => &["node1", DATABASE, CLIENT],
        Topology::ThreeHosts => {
            &["node1", "node2", "node3", "node4", "node5", "node6", "node7", REDIS, STORAGE, CLIENT]
        }
        Topology::TwoRegions => &["east1", "west1", WITNESS, STORAGE, CLIENT],
        Topology::ThreeRegions => &["east1", "west1", "south1", STORAGE, CLIENT],
        Topology::TwoSites => &["east1", "west1", STORAGE, CLIENT],
    }
}

/// Where the members have no database, there are no spares, and a shared directory replaces S3.
pub(super) fn hosts_of(schedule: &Schedule) -> Vec<&'static str> {
    let all = hosts(schedule.topology);
    let databases: &[&str] = match schedule.database {
        Database::Members => return all.to_vec(),
        Database::Apart => &DATABASE_HOSTS,
        Database::Provider => &[DATABASE],
    };
    [&all[..initial_members(schedule.topology)], databases, &[REDIS, CLIENT]].concat()
}

pub(super) fn initial_members(topology: Topology) -> usize {
    match topology {
        Topology::OneMachine => 1,
        Topology::ThreeHosts | Topology::ThreeRegions => 3,
        Topology::TwoRegions | Topology::TwoSites => 2,
    }
}

pub(in crate::scenario) struct Site<'a> {
    ctx: &'a RunContext,
    pub(super) network: &'a Network,
    pub(super) topology: Topology,
    database: Database,
    /// The cluster's directory.
    pub(in crate::scenario) dir: PathBuf,
    /// Removed hosts keep running.
    machines: RefCell<BTreeMap<String, Arc<Machine>>>,
    pub(super) admin: Machines,
    services: Services,
    access: watch::Sender<Arc<Access>>,
    /// The last known holder of each role.
    roles: RefCell<BTreeMap<String, String>>,
    progress: RefCell<Progress>,
    runbook: RefCell<Runbook>,
}

impl<'a> Site<'a> {
    pub(super) fn network(&self) -> &'a Network {
        self.network
    }

    pub(in crate::scenario) fn host(&self, name: &str) -> &'a Host {
        find(self.network, name).expect("every name comes from the network")
    }

    /// `None` for a provider's service, and for a spare that is not in use.
    pub(in crate::scenario) fn machine(&self, name: &str) -> Option<Arc<Machine>> {
        self.machines.borrow().get(name).cloned()
    }

    /// The members, the witness and the hosts that only run Patroni.
    pub(super) fn machine_names(&self) -> Vec<String> {
        let mut names = self.members();
        let others = DATABASE_HOSTS.into_iter().chain([WITNESS]);
        names.extend(others.filter(|name| find(self.network, name).is_some()).map(str::to_owned));
        names
    }

    /// The hosts that run Patroni.
    pub(super) fn database_hosts(&self) -> Vec<String> {
        match self.database {
            Database::Members => self.members(),
            Database::Apart => DATABASE_HOSTS.map(str::to_owned).to_vec(),
            Database::Provider => Vec::new(),
        }
    }

    pub(super) fn postgres(&self, name: &str) -> Option<Arc<Mutex<Postgres>>> {
        self.services.postgres.clone().filter(|_| name == DATABASE)
    }

    pub(super) fn redis(&self, name: &str) -> Option<Arc<Mutex<Redis>>> {
        self.services.redis.clone().filter(|_| name == REDIS)
    }

    pub(super) fn s3(&self) -> Option<Arc<Mutex<S3>>> {
        self.services.s3.clone()
    }

    /// The administrator's copy of a member's configuration.
    pub(super) fn config(&self, name: &str) -> PathBuf {
        self.dir.join(name).join("seawall.toml")
    }
}

fn find<'a>(network: &'a Network, name: &str) -> Option<&'a Host> {
    network.hosts().iter().find(|host| host.name() == name)
}

/// A script that waits until a part of `host` may stop, or is back.
pub(super) fn doctor(question: &str, host: &str, part: &str) -> String {
    format!("seawall doctor --config /etc/seawall/seawall.toml {question} {host} --only {part} --wait 2m")
}

/// Calls the rig on another thread, so that the load goes on.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RigError> + Send + 'static,
) -> Result<T, DrillError> {
    let mut task = JoinSet::new();
    task.spawn_blocking(work);
    Ok(task.join_next().await.expect("the set has a task")??)
}
