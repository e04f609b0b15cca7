//! Turns the faults of a schedule into those of the rig, which may overlap and end in any order.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use seawall_net::clock::SystemClock;
use seawall_rig::hosts::{
    Host, LinkFault, Machine, MachineFault, Network, Postgres, Processes, Redis, RigError, S3,
};

use super::schedule::{Fault, Process};
use super::site::{CLIENT, OPERATOR_SERVICE, Site, blocking};
use crate::scenario::DrillError;

const SEAWALL: &str = "seawall";
const PATRONI: &str = "patroni";
const ALL_SERVICES: [&str; 8] = [
    SEAWALL,
    OPERATOR_SERVICE,
    PATRONI,
    "seawall-global",
    "seawall-relay",
    "seawall-backup",
    "seawall-backup-east",
    "seawall-renew",
];

type Repair = Box<dyn FnOnce() -> Result<(), RigError> + Send>;

/// A fault that lasts until it is repaired, or the site is dropped.
#[must_use]
pub(super) struct Injected(Vec<Repair>);

impl Injected {
    /// Repairs all hosts at once, also if one fails.
    pub(super) async fn repair(self) -> Result<(), DrillError> {
        join_all(self.0.into_iter().map(blocking)).await.into_iter().collect()
    }
}

/// Injects `fault` on all `hosts` at once. Without `peers`, a network fault is towards all other hosts.
pub(super) async fn inject(
    site: &Site<'_>,
    fault: &Fault,
    hosts: &[String],
    peers: &[String],
) -> Result<Injected, DrillError> {
    let fault = *fault;
    let injections = hosts.iter().map(|name| {
        let others = site.network().hosts().iter().filter(|other| other.name() != name);
        let target = Target {
            network: site.network().clone(),
            host: site.host(name).clone(),
            peers: others.filter(|other| is_peer(other.name(), fault, hosts, peers)).cloned().collect(),
            machine: site.machine(name),
            redis: site.redis(name),
            postgres: site.postgres(name),
            s3: site.s3(),
        };
        blocking(move || target.inject(fault))
    });

    let mut injected = Injected(Vec::new());
    let mut failure = None;
    for outcome in join_all(injections).await {
        match outcome {
            Ok(repairs) => injected.0.extend(repairs),
            Err(error) => failure = Some(error),
        }
    }
    let Some(error) = failure else { return Ok(injected) };
    // The first failure explains any that follows.
    drop(injected.repair().await);
    Err(error)
}

/// Whether a network fault of `hosts` affects their packets to `other`.
fn is_peer(other: &str, fault: Fault, hosts: &[String], peers: &[String]) -> bool {
    let is_in = |names: &[String]| names.iter().any(|name| name == other);
    match fault {
        _ if !peers.is_empty() => is_in(peers),
        Fault::Partition | Fault::OneWayCut => other != CLIENT && !is_in(hosts),
        _ => true,
    }
}

/// One host of a fault, in a form that a blocking thread can take.
struct Target {
    network: Network,
    host: Host,
    peers: Vec<Host>,
    /// `None` for a provider's host.
    machine: Option<Arc<Machine>>,
    redis: Option<Arc<Mutex<Redis>>>,
    postgres: Option<Arc<Mutex<Postgres>>>,
    s3: Option<Arc<Mutex<S3>>>,
}

impl Target {
    fn inject(self, fault: Fault) -> Result<Vec<Repair>, RigError> {
        let network = &self.network;
        let host = &[&self.host][..];
        let peers = &Vec::from_iter(&self.peers)[..];
        let both_ways = [(host, peers), (peers, host)].into_iter();
        let lose =
            |percent| both_ways.clone().map(move |(from, to)| LinkFault::loss(network, from, to, percent));

        match fault {
            Fault::Silence | Fault::Partition => link_repairs(lose(100)),
            Fault::OneWayCut => link_repairs([LinkFault::loss(network, host, peers, 100)]),
            Fault::PacketLoss(percent) => link_repairs(lose(percent)),
            // In one direction, so it is what a round trip gains.
            Fault::Delay(delay) => {
                link_repairs([LinkFault::delay(network, host, peers, delay, Arc::new(SystemClock::new()))])
            }

            Fault::Shutdown => self.stop_postgres(Postgres::stop),
            Fault::Kill(_) if self.postgres.is_some() => self.stop_postgres(Postgres::crash),
            Fault::Kill(_) if self.machine.is_none() => Ok(vec![self.kill_provider()?]),
            Fault::Kill(process) => self.kill(process),
            Fault::Freeze(_) if self.machine.is_none() => {
                let host = self.host.clone();
                host.freeze(Processes::All)?;
                Ok(vec![Box::new(move || host.thaw(Processes::All))])
            }
            Fault::Freeze(process) => self.begin(MachineFault::Freeze(processes(process))),

            Fault::ClockOffset(seconds) => {
                let repairs = self.begin(MachineFault::ClockShift(seconds))?;
                self.host.kill_processes(Processes::Service(SEAWALL))?;
                Ok(repairs)
            }
            Fault::ClockStep(seconds) => self.begin(MachineFault::ClockShift(seconds)),
            Fault::DiskFull => self.begin(MachineFault::DiskFull),
            Fault::DiskStall => self.begin(MachineFault::DiskStall),
            Fault::PowerCut => self.begin(MachineFault::PowerCut),
        }
    }

    fn begin(&self, fault: MachineFault) -> Result<Vec<Repair>, RigError> {
        let Some(machine) = self.machine.clone() else {
            return Err(RigError::Invalid(format!(
                "{fault:?} needs a machine, and {} is none",
                self.host.name()
            )));
        };
        machine.begin(&fault)?;
        Ok(vec![Box::new(move || machine.end(&fault))])
    }

    /// The repair starts nothing: the unit's `Restart=` must, and a host that was removed meanwhile stays stopped.
    fn kill(&self, process: Process) -> Result<Vec<Repair>, RigError> {
        let services: &[&'static str] = match process {
            Process::Seawall => &[SEAWALL],
            Process::Operator => &[OPERATOR_SERVICE],
            Process::Database => &[PATRONI],
            Process::All => &ALL_SERVICES,
            Process::Postgres | Process::Patroni => {
                self.host.kill_processes(processes(process))?;
                &[]
            }
        };
        let mut repairs = Vec::new();
        for service in services {
            repairs.extend(self.begin(MachineFault::BlockStart(service))?);
            self.host.kill_processes(Processes::Service(service))?;
        }
        Ok(repairs)
    }

    fn stop_postgres(
        &self,
        stop: fn(&mut Postgres) -> Result<(), RigError>,
    ) -> Result<Vec<Repair>, RigError> {
        let Some(postgres) = self.postgres.clone() else {
            return Err(RigError::Invalid(format!("{} is not the provider's database", self.host.name())));
        };
        stop(&mut postgres.lock())?;
        Ok(vec![Box::new(move || postgres.lock().start())])
    }

    fn kill_provider(&self) -> Result<Repair, RigError> {
        if let Some(redis) = self.redis.clone() {
            redis.lock().begin_outage();
            return Ok(Box::new(move || redis.lock().end_outage()));
        }
        let s3 =
            self.s3.clone().ok_or_else(|| RigError::Invalid(format!("{} runs nothing", self.host.name())))?;
        s3.lock().begin_outage();
        Ok(Box::new(move || s3.lock().end_outage()))
    }
}

fn processes(process: Process) -> Processes {
    match process {
        Process::Seawall => Processes::Service(SEAWALL),
        Process::Operator => Processes::Service(OPERATOR_SERVICE),
        Process::Database => Processes::Service(PATRONI),
        Process::Postgres => Processes::Program("postgres"),
        Process::Patroni => Processes::Program(PATRONI),
        Process::All => Processes::All,
    }
}

fn link_repairs(
    faults: impl IntoIterator<Item = Result<LinkFault, RigError>>,
) -> Result<Vec<Repair>, RigError> {
    let mut repairs: Vec<Repair> = Vec::new();
    for fault in faults {
        let fault = fault?;
        repairs.push(Box::new(move || fault.end()));
    }
    Ok(repairs)
}
