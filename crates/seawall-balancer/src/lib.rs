//! L7 load balancer: an HTTP reverse proxy with health checks, retries and fast failover.
//!
//! Start reading at [`exchange`], which makes every decision about a request without doing I/O. It finds the
//! route in the [`table`], selects a backend with [`pick`], and records the outcome on that [`backend`].
//! `health` runs the active health checks, [`access_log`] logs each finished request, [`start`] wires the
//! parts together, and `service` backs the admin API, which has its own port.
//!
//! ## Invariants
//!
//! The data port serves no endpoints of its own, because a backend may use paths such as `/-/ready` too. A
//! request waits only for a backend: there are no remote lookups, long-held locks or queues. Changing the
//! routes does not affect open connections.

pub mod access_log;
pub mod admission;
pub mod api;
pub mod backend;
pub mod config;
pub mod exchange;
mod health;
pub mod metrics;
pub mod pick;
mod service;
mod stack;
pub mod table;
mod updater;

use std::sync::Arc;

use axum::Router;
use seawall_cluster::{Deps, Discovery};
use seawall_net::admission::Admission;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::{Drained, End, Endpoint, Fault, Running, Starting, State};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use tokio::sync::{Notify, watch};

pub use config::Config;

use crate::access_log::AccessLog;
use crate::exchange::Balancer;
use crate::health::HealthChecker;
use crate::metrics::Metrics;
use crate::service::Service;
use crate::updater::TableUpdater;

/// Concurrency limit of the admin port, which serves only a few operators and tools.
const ADMIN_IN_FLIGHT_MAX: usize = 64;

/// Starts the balancer and returns once both ports accept connections.
///
/// # Errors
/// Fails if a port cannot be bound or the access log cannot be opened.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    let data = host.listeners.tcp("balancer.listen", config.listener.listen, Purpose::Proxy)?;
    let admin = host.listeners.tcp("balancer.admin.listen", config.admin.listen, Purpose::Api)?;
    let endpoints = endpoints(&config, data.addr, admin.addr);
    // As in nginx, a client that half-closes counts as disconnected, so no backend keeps working for it.
    let limits = Limits { half_close: false, ..config.listener.limits() };
    let admission = config.listener.admission(&host);

    let metrics = Metrics::new(&host.metrics);
    let log = AccessLog::start(&config, &host, &metrics).await?;
    let table_changed = Arc::new(Notify::new());
    let discovery = Discovery::start(deps.discovery, &host);
    let mut updater = TableUpdater::new(discovery, deps.config, Arc::new(config), &host);
    let balancer = Balancer::new(updater.initial_table().await, metrics.clone(), host.seed);
    let balancer = Arc::new(balancer.with_access_log(log.clone()));
    let (state, state_rx) = watch::channel(State::Ready);
    let health = HealthChecker::new(balancer.clone(), &host, metrics, table_changed.clone(), state);
    host.tasks.critical("balancer-table", updater.run(balancer.clone(), table_changed));
    host.tasks.critical("balancer-health", health.run());

    load::watch(&admission, &host);
    let service = Arc::new(Service::new(balancer.clone(), host.clock.clone()));
    let data_server =
        Server { exchange: balancer, general: Router::new(), admission, limits: limits.clone(), ops: None };
    let admin_server = Server {
        exchange: Arc::new(RouterOnly),
        general: stack::admin(service, host.clock.clone()),
        admission: Admission::new(ADMIN_IN_FLIGHT_MAX, &host.metrics),
        limits,
        ops: Some(Ops::new("balancer", state_rx.clone(), &host)),
    };
    let tasks = host.tasks.clone();
    let running = Running::new(endpoints, state_rx, &tasks);
    host.tasks.clone().critical("balancer-http", async move {
        // Drain both ports concurrently; shutdown completes when the slower one finishes.
        let (data, admin) = tokio::join!(data_server.serve(data, &host), admin_server.serve(admin, &host));
        log.close().await;
        tasks.finish(End::Stopped(Drained { left: data.left + admin.left }));
    });
    Ok(running)
}

fn endpoints(config: &Config, data: std::net::SocketAddr, admin: std::net::SocketAddr) -> Vec<Endpoint> {
    let host =
        config.route.iter().map(|r| r.host.as_str()).find(|h| !h.starts_with('*')).unwrap_or("localhost");
    vec![
        Endpoint { what: "traffic", addr: data, try_it: format!("curl -i -H 'Host: {host}' http://{data}/") },
        Endpoint { what: "admin", addr: admin, try_it: format!("curl http://{admin}/backends") },
    ]
}
