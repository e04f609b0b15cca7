//! Service discovery: a Raft-replicated catalog of services and health checks, with a KV store and sessions.
//!
//! Implements Consul's HTTP API, so existing clients, templates and load balancers work unchanged.
//!
//! ## Path of a registration
//!
//! `api` parses the request; `service` turns it into a command; `storage` commits the command to the Raft log
//! and applies it to the state `machine`; `state` updates TTL deadlines (`leases`) and wakes blocking queries
//! (`watch`); `api` responds, sharing one encoded response among identical queries.
//!
//! Start reading at [`machine`].
//!
//! ## Not in this crate
//!
//! Per-agent state (every server has the whole catalog), persisted heartbeats, and Raft itself (see
//! `seawall-consensus`).

pub mod api;
mod backup;
mod cluster;
pub mod config;
pub mod leases;
mod legacy;
pub mod machine;
pub mod metrics;
pub mod recovery;
pub mod result;
pub mod servers;
pub mod service;
pub mod stack;
pub mod state;
pub mod storage;
pub mod watch;

use std::path::Path;
use std::time::Duration;

use seawall_cluster::{Deps, Discovery, Registration};
use seawall_consensus::{NodeConfig, Secret, Timing};
use seawall_net::host::{End, Endpoint, Host, Running, Starting, State};
use seawall_net::listeners::{BindError, Bound, Purpose};
use seawall_policy::Rng;

use api::parse::ParseOptions;
pub use config::Config;
use machine::Machine;
use metrics::Metrics;
use service::{CapacityLimits, Registry, RegistryError};

/// The service under which the HTTP API is registered, for routes of the balancer.
const NAME: &str = "registry";
/// The TTL of that registration, as for the other systems.
const HEARTBEAT_TTL: Duration = Duration::from_secs(10);

/// Minimum length of the cluster secret.
const KEY_BYTES_MIN: usize = 16;

/// The leader counts as lost after this long without contact, or two election rounds if that is longer.
const LEADER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Storage(#[from] storage::OpenError),
    /// The cluster key file is missing, unreadable or too short.
    #[error("registry.cluster.key_file: {0}")]
    Key(String),
    /// A single-node cluster could not catch up with its own log.
    #[error("cannot catch up with the registry's own log: {0:?}")]
    CatchUp(RegistryError),
}

/// Starts the registry; returns once it accepts connections.
pub fn start(config: Config, deps: Deps<Config>) -> Starting<StartError> {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, StartError> {
    let Deps { host, files, discovery, .. } = deps;
    // Bind first: a second process must fail on the port before it touches the data directory.
    let bound = host.listeners.tcp("registry.listen", config.listen, Purpose::Api)?;
    let addr = host.node().advertised(bound.addr);
    let metrics = Metrics::new(&host.metrics);
    let hub = watch::WatchHub::new(config.watchers_max, host.plants.has("forget-watchers"));
    let state = state::State::new(Machine::new(), hub, host.clock.clone());
    let raft = prepare_raft(&config, &host).await?;
    let (member_name, peer_address) = (raft.0.name.clone(), raft.0.address.clone());
    let (log, incoming_calls) = storage::open(&state, &files, raft, &host, &metrics).await?;
    let me = servers::ServerInfo {
        id: log.node.status.borrow().me.to_string(),
        node_name: config.node_name.clone(),
        member_name,
        peer_address,
        address: config.advertised_host(addr),
        port: addr.port(),
        datacenter: config.datacenter.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let limits = CapacityLimits { instances_max: config.instances_max, kv_bytes_max: config.kv_total_max };
    let registry = Registry::new((state, log), me, limits, &host, metrics);
    let (ready, readiness) = tokio::sync::watch::channel(State::Starting("reading the log"));
    let (stop_tx, stop_rx) = tokio::sync::oneshot::channel::<()>();
    host.tasks
        .critical("registry forwarded requests", registry.clone().serve_forwarded(incoming_calls, stop_rx));
    let leader_timeout = LEADER_TIMEOUT_MIN.max(config.cluster.election * 4);
    host.tasks.critical("registry timers", registry.clone().run_timers(leader_timeout));
    host.tasks.critical("registry heartbeats", registry.clone().run_heartbeats());
    if !config.backup.dir.as_os_str().is_empty() {
        host.tasks.critical("registry backups", registry.clone().run_backups(config.backup.clone()));
    }
    let is_single_node = config.cluster.join.is_empty() && registry.cluster().members.0.len() <= 1;
    if is_single_node {
        // A single node needs no peers, so it catches up and registers itself before serving.
        registry.catch_up().await.map_err(StartError::CatchUp)?;
        registry.send_heartbeat().await.map_err(StartError::CatchUp)?;
    }
    host.tasks.critical(
        "registry cluster",
        registry.clone().track_readiness(ready, is_single_node, config.cluster.votes),
    );

    // Otherwise the catalog starts as Consul's does, and `consul` is the only name for the API.
    if host.node().advertise.is_some() || host.node().tls.is_some() {
        let mut registration = Registration::new(NAME, addr, HEARTBEAT_TTL);
        registration.meta.insert(servers::ID.to_owned(), registry.me.id.clone());
        Discovery::start(discovery, &host).register(registration);
    }

    let node = registry.clone();
    let parse_options =
        ParseOptions { datacenter: config.datacenter.clone(), kv_value_max: config.kv_value_max as usize };
    let server = stack::server(&config, api::Api::new(registry, parse_options), readiness.clone(), &host);
    let serving = host.clone();
    host.tasks.critical("registry http", async move {
        let (drained, ()) = tokio::join!(server.serve(bound, &serving), node.hand_over_on_stop());
        // Stop Raft last and wait for it, so the next process can lock the data directory.
        drop(stop_tx);
        node.stopped().await;
        serving.tasks.finish(End::Stopped(drained));
    });
    let try_it = format!("curl {}://{addr}/v1/catalog/services", host.node().scheme());
    let endpoints = vec![Endpoint { what: "Consul HTTP API", addr, try_it }];
    Ok(Running::new(endpoints, readiness, &host.tasks))
}

/// Builds this node's Raft configuration, binds the peer port and loads the cluster secret.
async fn prepare_raft(
    config: &Config,
    host: &Host,
) -> Result<(NodeConfig, Bound, Option<Secret>), StartError> {
    let cluster = &config.cluster;
    let secret = match cluster.key_file.as_os_str().is_empty() {
        true => None,
        false => Some(read_secret(&cluster.key_file, host).await.map_err(StartError::Key)?),
    };
    // `[tls]` admits other ports without `exposure.insecure`, but does not protect this one.
    let is_exposed = !cluster.listen.ip().is_loopback() && !host.listeners.exposure().insecure;
    if secret.is_none() && is_exposed && host.node().tls.is_some() {
        let advice =
            "set it, because other machines can reach registry.cluster.listen and [tls] does not cover Raft";
        return Err(StartError::Key(advice.to_owned()));
    }
    let purpose = if secret.is_some() { Purpose::Sealed } else { Purpose::Proxy };
    let bound = host.listeners.tcp("registry.cluster.listen", cluster.listen, purpose)?;
    let (name, address) = config.member_identity(host.node().advertised(bound.addr));
    let raft_config = NodeConfig {
        name,
        address,
        seeds: cluster.join.clone(),
        wants_vote: cluster.votes,
        force_bootstrap: false,
        timing: Timing { heartbeat: cluster.heartbeat, election: cluster.election },
        log_bytes_max: cluster.log_max,
    };
    Ok((raft_config, bound, secret))
}

async fn read_secret(path: &Path, host: &Host) -> Result<Secret, String> {
    let (file, display_path) = (path.to_owned(), path.display().to_string());
    let result =
        host.tasks.blocking(move || std::fs::read_to_string(file)).await.map_err(|e| e.to_string())?;
    let text = result.map_err(|error| format!("cannot read {display_path}: {error}"))?;
    match text.trim().len() {
        0..KEY_BYTES_MIN => {
            Err(format!("{display_path} has fewer than {KEY_BYTES_MIN} bytes; use a longer secret"))
        }
        _ => Ok(Secret::new(&text)),
    }
}

/// A random (version 4) UUID.
fn uuid(rng: &mut Rng) -> String {
    let bits = (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
    let versioned = (bits & !(0xf << 76) & !(0b11 << 62)) | (4 << 76) | (0b10 << 62);
    let hex = format!("{versioned:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}
