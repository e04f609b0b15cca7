//! Load balancer: a reverse proxy with health checks, retries and fast failover.
//!
//! `seawall-proxy` moves the bytes; this crate decides. Start reading at [`exchange`], which makes every
//! decision about a request without doing I/O. It finds the route in the [`table`], selects a member of the
//! [`pool`] with [`pick`], and records the outcome on that [`backend`]. [`live`] chooses the
//! configuration and `updater` applies it, `health` runs the active health checks, [`access_log`] logs each finished request, [`start`] wires the parts
//! together, and `service` backs the admin API, which has its own port.
//!
//! ## Invariants
//!
//! The traffic ports serve no endpoints of their own, because a backend may use paths such as `/-/ready` too. A
//! request meets no long-held lock, and no remote lookup or queue that its route does not configure. Changing the
//! configuration does not affect open connections.

pub mod access_log;
mod acme;
mod admin_port;
pub mod admission;
pub mod anycast;
pub mod api;
mod auth;
pub mod backend;
mod backend_metrics;
mod compress;
pub mod config;
mod descriptor;
mod dialogue;
pub mod error_page;
pub mod exchange;
mod file_check;
pub mod files;
#[cfg(test)]
mod fixture;
mod frontends;
pub mod geodns;
mod health;
pub mod import;
pub mod kernel_l4;
mod kubernetes;
mod latency;
pub mod live;
pub mod metrics;
mod own_services;
mod owner_hints;
pub mod pick;
pub mod pool;
mod probe_connection;
mod queue;
mod random_id;
mod resolver;
mod resumption;
mod service;
mod shared_rate;
mod spike;
mod stack;
mod stale;
mod static_files;
pub mod table;
mod traffic;
mod updater;
mod upgrade_pacer;
mod upgrade_window;

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_cluster::{Deps, Discovery};
use seawall_net::host::{Drained, End, Endpoint, Fault, Host, Running, Starting, State};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_policy::Rng;
use seawall_proxy::Engine;
use tokio::sync::{Notify, watch};

pub use config::Config;
pub use file_check::check_files;

use crate::access_log::AccessLog;
use crate::config::{DEFAULT_LISTENER, ListenerProtocol};
use crate::exchange::{Balancer, Router};
use crate::files::Files;
use crate::frontends::Frontends;
use crate::health::HealthChecker;
use crate::live::Controller;
use crate::metrics::Metrics;
use crate::service::Service;
use crate::table::TableBuilder;
use crate::traffic::overlap::Overlap;
use crate::updater::Updater;

/// Disk space for all buffered responses.
const BUFFER_FILES_BYTES_MAX: u64 = 1 << 30;

/// Starts the balancer and returns once all its ports accept connections.
///
/// # Errors
/// Fails if a port cannot be bound or a file cannot be opened.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    start_with_file_problems(config, deps, watch::channel(Vec::new()).1)
}

/// Like [`start`]. `file_problems` says why the last reload of the file never reached `deps.config`, so that the
/// balancer reports it as rejected. The sender empties it before it sends a valid configuration.
pub fn start_with_file_problems(
    config: Config,
    deps: Deps<Config>,
    file_problems: watch::Receiver<Vec<String>>,
) -> Starting {
    Box::pin(start_system(Arc::new(config), deps, file_problems))
}

async fn start_system(
    config: Arc<Config>,
    deps: Deps<Config>,
    file_problems: watch::Receiver<Vec<String>>,
) -> Result<Running, Fault> {
    let host = deps.host;
    // First, so that a start that fails here has accepted no traffic from sockets that a predecessor shares.
    let admin = host.listeners.tcp("balancer.admin.listen", config.admin.listen, Purpose::Api)?;
    let overlap = Arc::new(Overlap::join(admin.addr));
    kernel_l4::check(&config).await.map_err(Fault::new)?;
    anycast::prepare(&config)?;
    let admission = config.main.limits().admission(&host);
    let metrics = Metrics::new(&host.metrics);
    let log = AccessLog::start(&config, &host, &metrics).await?;
    // No listener is open until the updater has replaced this table.
    let empty = Arc::new(Config { route: Vec::new(), ..Config::default() });
    let table = TableBuilder::default().build(&empty, &Files::default(), host.clock.now());
    let mut balancer = Balancer::new(table, admission.clone(), metrics, Some(log.clone()));
    balancer.host = Some(host.clone());
    let balancer = Arc::new(balancer.with_tracer(host.node().tracer.clone()));

    let engine = start_engine(&config, &host, balancer.clone()).await?;
    // Not the temporary directory, which is often in memory.
    engine.set_buffer_files(deps.files.data_dir().to_owned(), BUFFER_FILES_BYTES_MAX);
    let frontends = Frontends::new(engine, &host);
    let table_changed = Arc::new(Notify::new());
    let discovery = Discovery::start(deps.discovery, &host).within(deps.files.installation());
    let mut controller = Controller::new(
        config.clone(),
        deps.config,
        file_problems,
        discovery.registries().clone(),
        deps.files.data_dir(),
        &host,
    );
    let acme_dir = deps.files.data_dir().join("balancer/acme");
    let mut updater =
        Updater::new(&host, balancer.clone(), frontends, discovery, table_changed.clone(), acme_dir);
    controller.start(&mut updater).await.map_err(|errors| Fault::new(errors.join("; ")))?;
    let mut endpoints =
        endpoints(&balancer.table().config, &updater.frontends, admin.addr, host.node().scheme());
    endpoints.extend(updater.dns_sockets.endpoints(&balancer.table().config));

    let (state, state_rx) = watch::channel(State::Ready);
    let state_rx = controller.readiness(state_rx);
    host.tasks
        .critical("balancer-health", HealthChecker::new(balancer.clone(), &host, table_changed, state).run());
    load::watch(&admission, &host);
    let kernel_l4 = kernel_l4::start(balancer.clone(), controller.directory(), &host);
    let (anycast, withdrawn) =
        anycast::start(&config, balancer.clone(), kernel_l4.clone(), controller.directory(), &host).await?;
    let edge = anycast::routes::router(anycast.clone()).merge(kernel_l4::api::router(kernel_l4));
    let edge = edge.merge(geodns::api::router(updater.geodns.clone()));
    let edge = edge.merge(shared_rate::start(balancer.clone(), &host)?);
    let service = Arc::new(Service::new(balancer, host.clock.clone()).with_overlap(overlap.clone()));
    let api = stack::admin(service, controller.operations(), edge, host.clock.clone());
    let running = Running::new(endpoints, state_rx.clone(), &host.tasks);
    host.tasks.clone().critical("balancer", async move {
        let admin = admin_port::serve(admin, api, state_rx, &host);
        let (drained, ()): (Drained, ()) = tokio::join!(updater.run(controller, withdrawn), admin);
        // Held until here, because the admin port closes before the last request ends.
        drop(overlap);
        log.close().await;
        host.tasks.finish(End::Stopped(drained));
    });
    if let Some(anycast) = anycast {
        anycast.decided().await;
    }
    Ok(running)
}

async fn start_engine(config: &Config, host: &Host, balancer: Arc<Balancer>) -> Result<Engine, Fault> {
    let workers = match (config.workers, host.workers) {
        (0, 1) => std::thread::available_parallelism().map_or(1, usize::from),
        // `up.workers` applies only above 1, which files of earlier releases list as the default.
        (0, workers) | (workers, _) => workers,
    };
    let seed = host.seed;
    let router = move |index| Router::new(balancer.clone(), Rng::new(seed ^ index as u64).next_u64());
    let engine = Engine::start(host, workers, frontends::connections_max(config), router).await;
    engine.map_err(|error| Fault::because("cannot start the proxy threads", error))
}

/// An application's public route, or else the first route with a host name.
fn example_route(config: &Config) -> Option<&config::Route> {
    let of_application = config.pinned.routes.iter().find(|route| route.listeners.is_empty());
    let named = config.route.iter().find(|route| !route.hosts()[0].contains('*'));
    of_application.or(named)
}

/// The default listener, the admin port, and then the other listeners.
fn endpoints(config: &Config, frontends: &Frontends, admin: SocketAddr, admin_scheme: &str) -> Vec<Endpoint> {
    let route = example_route(config);
    let host =
        route.filter(|route| route.hosts()[0] != "*").map(|route| route.hosts()[0].replace('*', "www"));
    let host = host.as_deref();
    // The shortener has no page at its root.
    let path =
        if route.is_some_and(|route| route.service.as_deref() == Some("links")) { "-/ready" } else { "" };
    let endpoint = |(listener, addr): (&config::Listener, SocketAddr)| {
        let port = addr.port();
        let (what, try_it) = match (listener.protocol, host) {
            (ListenerProtocol::Http, _) if listener.internal => {
                ("internal", format!("curl -i http://{addr}/  # {}", listener.name))
            }
            (ListenerProtocol::Http, None) => ("http", format!("curl -i http://{addr}/")),
            (ListenerProtocol::Http, Some(host)) => {
                ("http", format!("curl -i -H 'Host: {host}' http://{addr}/{path}"))
            }
            (ListenerProtocol::Https, host) => {
                ("https", format!("curl -i https://{}:{port}/", host.unwrap_or("localhost")))
            }
            (ListenerProtocol::Tcp, _) => ("tcp", format!("nc {} {port}", addr.ip())),
            (ListenerProtocol::Udp, _) => ("udp", format!("nc -u {} {port}", addr.ip())),
            (ListenerProtocol::TlsPassthrough, _) => ("tls", format!("openssl s_client -connect {addr}")),
        };
        Endpoint { what: if listener.name == DEFAULT_LISTENER { "traffic" } else { what }, addr, try_it }
    };
    let mut all: Vec<Endpoint> = frontends.addresses().map(endpoint).collect();
    all.insert(
        all.len().min(1),
        Endpoint { what: "admin", addr: admin, try_it: format!("curl {admin_scheme}://{admin}/backends") },
    );
    all
}
