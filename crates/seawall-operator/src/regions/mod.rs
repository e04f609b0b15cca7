//! Regions: which exist, and the failover from one to another.
//!
//! ```text
//! probe (other operators, PostgreSQL) ─┐                        ┌─► registries (the record, then Patroni's keys)
//! registries (Patroni's keys, record) ─┴─► observation ─► decide ┴─► name_servers (GeoDNS drains)
//! ```
//!
//! Every operator observes and accepts requests. The holder of the lease in the global registry acts.

mod api;
mod controller;
mod decide;
mod holds;
mod metrics;
mod name_servers;
mod observation;
pub(crate) mod patroni;
mod probe;
mod record;
mod registries;
mod status;
pub mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{join_all, join3};
use parking_lot::{Mutex, MutexGuard};
use seawall_net::host::Fault;
use seawall_store::Files;
use tokio::sync::{mpsc, watch};

use self::controller::{Call, Controller};
use self::observation::Observation;
use self::probe::Probes;
use self::record::{Drain, Receipt, Record};
pub use self::record::{Kind, Mode, Move, Operation, Progress, Step, StepName, name};
use self::registries::Sites;
pub use self::status::{DatabaseStatus, MemberStatus, RegionState, RegionStatus, Status};
use self::topology::Topology;
use crate::{Config, Context};

/// Requests that wait for the controller.
const CALLS_MAX: usize = 8;

/// The registry key that records the failovers.
#[must_use]
pub fn record_key() -> String {
    format!("{}{}", crate::records::PREFIX, record::KEY)
}

/// Cheap to clone. Empty in a cluster without regions.
#[derive(Clone)]
pub struct Regions(Option<Running>);

#[derive(Clone)]
struct Running {
    shared: Arc<Shared>,
    calls: mpsc::Sender<Call>,
    status: watch::Receiver<Arc<Status>>,
}

struct Shared {
    context: Context,
    sites: Sites,
    probes: Probes,
    routing: Mutex<Routing>,
}

/// Passes drains from the controller to the name servers' loops, and back.
#[derive(Default)]
struct Routing {
    wanted: BTreeMap<String, Drain>,
    applied: BTreeSet<Receipt>,
}

/// The topology that `config` names, if any, or its problems as `KEY: advice`.
pub(crate) fn load(config: &Config) -> Result<Option<Topology>, Vec<String>> {
    if config.regions_file.as_os_str().is_empty() {
        return Ok(None);
    }
    let located = |problems: Vec<String>| {
        problems.iter().map(|text| format!("operator.regions_file: {text}")).collect::<Vec<_>>()
    };
    let topology = Topology::read(&config.regions_file).map_err(located)?;
    match topology.region(&config.region) {
        Some(_) => Ok(Some(topology)),
        None => {
            Err(vec![format!("operator.region: operator.regions_file has no region {:?}", config.region)])
        }
    }
}

/// # Errors
/// The file is unreadable or invalid.
pub fn start(config: &Config, context: &Context, files: &Files) -> Result<Regions, Fault> {
    let Some(topology) = load(config).map_err(|problems| Fault::new(problems.join("; ")))? else {
        return Ok(Regions(None));
    };
    let (site, tasks) = (config.region.clone(), &context.host.tasks);
    let sites = Sites::new(context, &topology, &site);
    sites.lease.contend();
    let probes = Probes::new(context);
    let shared = Arc::new(Shared { context: context.clone(), sites, probes, routing: Mutex::default() });
    let seen = Observation::new(topology.clone(), site.clone(), context.lease.name().to_owned());
    let (record, unread) = (Record::default(), Some("the registry has not been read yet".to_owned()));
    let (publish, status) = watch::channel(Arc::new(Status::new(&seen, &record, None, unread)));
    let (calls, received) = mpsc::channel(CALLS_MAX);
    let controller = Controller { shared: shared.clone(), seen, record, status: publish };
    tasks.critical("operator-regions", Box::pin(controller.run(received)));
    tasks.critical(
        "operator-region-calls",
        Box::pin(shared.clone().call_others(topology, site, files.clone())),
    );
    Ok(Regions(Some(Running { shared, calls, status })))
}

impl Regions {
    /// `None` without regions.
    pub fn status(&self) -> Option<Arc<Status>> {
        Some(self.0.as_ref()?.status.borrow().clone())
    }

    /// Hands the lease over. Call it once the system is stopping.
    pub(crate) async fn release(&self) {
        if let Some(running) = &self.0 {
            running.shared.sites.lease.release().await;
        }
    }
}

impl Shared {
    fn routing(&self) -> MutexGuard<'_, Routing> {
        self.routing.lock()
    }

    /// One loop for each other region, database and name server, so that a silent one delays no other.
    async fn call_others(self: Arc<Self>, topology: Topology, site: String, files: Files) {
        let (databases, servers) = (topology.databases(), topology.name_servers());
        let regions = topology.regions.iter().filter(|region| region.name != site);
        let regions = join_all(regions.map(|region| self.probes.watch_region(region)));
        let databases = join_all(databases.iter().map(|database| {
            join3(
                self.probes.watch_database(database),
                self.probes.watch_writes(&files, database),
                holds::publish(&self, &files, &topology, &site, database),
            )
        }));
        join3(regions, databases, join_all(servers.iter().map(|server| name_servers::run(&self, server))))
            .await;
    }
}

impl Routing {
    fn set_wanted(&mut self, drains: BTreeMap<String, Drain>) {
        self.applied.retain(|receipt| {
            let Receipt { host, region, .. } = receipt;
            drains
                .get(region)
                .is_some_and(|drain| drain.pending.contains(host) && drain.receipt(host, region) == *receipt)
        });
        self.wanted = drains;
    }
}
