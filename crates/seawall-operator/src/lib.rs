//! The operator: collects the cluster's state and metrics, shows them in a console, evaluates alerts and scales.
//!
//! Start at [`Context`], which all parts share. [`collect`] fills its cluster state and its series ([`tsdb`]), and
//! [`promql`] reads the series for charts, alerts, scaling and planning.
//!
//! Every operator collects and serves; only the holder of the [`Lease`] acts. It needs no database, because it must work
//! when the database is down, and no other system depends on it.

pub mod alerts;
mod api;
pub mod backups;
pub mod collect;
mod config;
mod console;
mod descriptor;
pub mod drills;
pub mod health;
mod inventory;
mod lease;
mod lifecycle;
mod metrics;
pub mod peers;
pub mod plan;
pub mod promql;
pub mod records;
pub mod regions;
pub mod scaling;
mod service;
pub mod simulate;
mod stack;
pub mod traffic;
pub mod tsdb;

use std::net::SocketAddr;
use std::time::Duration;

use seawall_cluster::{Deps, Discovery, Registration};
use seawall_net::host::{End, Endpoint, Fault, Host, Running, Starting, State};
use seawall_net::listeners::Purpose;
use tokio::sync::watch;

use crate::collect::{Collector, Layout};
pub use crate::config::Config;
pub use crate::lease::Lease;
pub use crate::lifecycle::{Lifecycle, ReloadHold, ReloadPostponed, StopCause};
pub use crate::peers::Peers;
pub use crate::records::Records;
pub use crate::service::Context;
use crate::tsdb::History;

/// The system's name in scopes, metrics and the configuration.
pub const NAME: &str = "operator";
/// The configuration key of its port.
pub const LISTEN_KEY: &str = "operator.listen";
/// As for the other systems.
const HEARTBEAT_TTL: Duration = Duration::from_secs(10);

/// Starts the system and returns once its port accepts connections. It waits for no other system.
///
/// # Errors
/// The address cannot be bound.
pub fn start(config: Config, layout: Layout, lifecycle: Lifecycle, deps: Deps<Config>) -> Starting {
    Box::pin(async move { start_system(&config, layout, lifecycle, deps) })
}

fn start_system(
    config: &Config,
    mut layout: Layout,
    lifecycle: Lifecycle,
    deps: Deps<Config>,
) -> Result<Running, Fault> {
    lifecycle.end_reload();
    let host = deps.host;
    let bound = host.listeners.tcp(LISTEN_KEY, config.listener.listen, Purpose::Api)?;
    let addr = host.node().advertised(bound.addr);
    // The port may have been chosen by the kernel.
    layout.listeners.iter_mut().filter(|own| own.system == NAME).for_each(|own| own.addr = bound.addr);

    let discovery = Discovery::start(deps.discovery, &host);
    // For the balancers of a cluster from `seawall cluster init`.
    if layout.are_hosts_alike && layout.has_tls && bound.addr.ip().is_unspecified() {
        discovery.register(Registration::new(NAME, addr, HEARTBEAT_TTL));
    }

    let peers = Peers::new(&host, discovery.registries().clone());
    let databases = layout.databases.clone();
    let collector = Collector::start(config, layout, &host, peers.clone(), &lifecycle);
    let lease = Lease::resume(&host, peers.clone(), addr.to_string(), &lifecycle);
    let history = History::open(&config.series, deps.files.data_dir(), &host, &lifecycle);
    let context = Context {
        host: host.clone(),
        tsdb: history.tsdb(),
        health: health::monitor::Monitor::new(&config.ignore_findings, &lifecycle),
        cluster: collector.subscribe(),
        records: Records::new(peers.clone(), lease.clone()),
        lease: lease.clone(),
        lifecycle: lifecycle.clone(),
        peers,
    };
    let interval = config.scrape_interval;
    let jobs = config.scrape.iter().map(|job| job.job.clone()).collect();
    host.tasks.critical("operator-scrape", collect::scrape::run(context.clone(), jobs, interval));
    host.tasks.critical("operator-health", health::monitor::run(context.clone(), databases, interval));
    for job in &config.scrape {
        host.tasks
            .critical("operator-scrape", collect::external::run(context.clone(), job.clone(), interval));
    }
    let scaling = scaling::start(&config.scaling, &context)?;
    let alerts = alerts::start(&config.alerts, &context, deps.files.data_dir())?;
    let regions = regions::start(config, &context, &deps.files)?;
    let routes = api::routes(&context, collector).merge(alerts.routes()).merge(scaling.routes());
    let routes = routes.merge(regions.routes());
    let routes = routes.merge(plan::routes(&context, &scaling, deps.files.data_dir()));
    let parts = (alerts, scaling.clone(), regions.clone());
    let routes = routes.merge(console::routes(&context, parts, config, deps.files.data_dir())?);

    // Always ready: it is needed most when other systems are not.
    let (_, state) = watch::channel(State::Ready);
    let (server, server_host) = (stack::http(routes, config, state.clone(), &host), host.clone());
    host.tasks.critical("operator-serve", async move {
        let release = async {
            // An earlier incarnation may have had a use for the lease.
            if !lease.is_contending() {
                lease.release().await;
            }

            server_host.tasks.stopping().await;
            if lifecycle.stop_cause() == StopCause::Reload {
                regions.release().await;
            } else {
                tokio::join!(lease.release(), regions.release(), scaling.stopped());
            }
        };
        let (drained, ..) = tokio::join!(server.serve(bound, &server_host), release, history.run());
        server_host.tasks.finish(End::Stopped(drained));
    });
    Ok(Running::new(vec![endpoint(addr, &host)], state, &host.tasks))
}

fn endpoint(addr: SocketAddr, host: &Host) -> Endpoint {
    Endpoint {
        what: "console",
        addr,
        try_it: format!("open {}://{addr}/ in a browser", host.node().scheme()),
    }
}
