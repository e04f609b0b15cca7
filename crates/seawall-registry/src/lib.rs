//! Service discovery: who offers what, where, and whether it is well.
//!
//! Speaks Consul's HTTP API, so that existing clients, templates and load balancers work unchanged.
//!
//! ## The life of a registration
//!
//! `api` reads the bytes into a call; `service` turns it into a command; `storage` puts the command in order,
//! on disk, and applies it to the `machine`; `state` sets the deadlines that follow (`leases`) and wakes
//! whoever waits (`watch`); `api` answers, and gives all who asked the same one and the same encoded answer.
//!
//! Start reading at [`machine`]: it is what everything else serves.
//!
//! ## What is absent
//!
//! Per-agent state (every server has the whole catalog), heartbeats on disk, and anything that
//! depends on who orders the commands: that is `seawall-consensus`'s business.

pub mod api;
mod backup;
mod cluster;
pub mod config;
mod earlier;
pub mod leases;
pub mod machine;
pub mod metrics;
pub mod read;
pub mod recovery;
pub mod servers;
pub mod service;
pub mod stack;
pub mod state;
pub mod storage;
pub mod watch;

use std::path::Path;
use std::time::Duration;

use seawall_cluster::Deps;
use seawall_consensus::{Part, Secret, Timing};
use seawall_net::host::{End, Endpoint, Host, Running, Starting, State};
use seawall_net::listeners::{BindError, Bound, Purpose};
use seawall_policy::Rng;

use api::parse::Rules;
pub use config::Config;
use machine::Machine;
use metrics::Metrics;
use service::{Bounds, Denied, Registry};

/// Bytes a secret must have.
const KEY_BYTES_MIN: usize = 16;

/// A leader that is silent for this long, and for two rounds of election, is lost and not being replaced.
const LEADER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Why the registry did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The port.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data.
    #[error(transparent)]
    Storage(#[from] storage::OpenError),
    /// The file with the nodes' secret.
    #[error("registry.cluster.key_file: {0}")]
    Key(String),
    /// It does not come to know what it knew.
    #[error("cannot catch up with the registry's own log: {0:?}")]
    Behind(Denied),
}

/// Starts the registry; returns once it accepts connections.
///
/// # Errors
/// See [`StartError`].
pub fn start(config: Config, deps: Deps<Config>) -> Starting<StartError> {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, StartError> {
    let Deps { host, files, .. } = deps;
    // The port first: whoever finds it taken must not take the data from its holder either.
    let bound = host.listeners.tcp("registry.listen", config.listen, Purpose::Api)?;
    let addr = bound.addr;
    let metrics = Metrics::new(&host.metrics);
    let hub = watch::Hub::new(config.watchers_max, host.plants.has("forget-watchers"));
    let state = state::State::new(Machine::new(), hub, host.clock.clone());
    let part = peers(&config, &host).await?;
    let (member_name, peer_address) = (part.0.name.clone(), part.0.address.clone());
    let (log, asked) = storage::open(&state, &files, part, &host, &metrics).await?;
    let me = servers::Server {
        id: log.node.status.borrow().me.to_string(),
        node_name: config.node_name.clone(),
        member_name,
        peer_address,
        address: config.advertise.to_string(),
        port: addr.port(),
        datacenter: config.datacenter.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let bounds = Bounds { instances_max: config.instances_max, kv_bytes_max: config.kv_total_max };
    let registry = Registry::new((state, log), me, bounds, &host, metrics);
    let (ready, readiness) = tokio::sync::watch::channel(State::Starting("reading the log"));
    let (leave, left) = tokio::sync::oneshot::channel::<()>();
    host.tasks.vital("registry errands", registry.clone().run_errands(asked, left));
    let leader_timeout = LEADER_TIMEOUT_MIN.max(config.cluster.election * 4);
    host.tasks.vital("registry clock", registry.clone().keep_time(leader_timeout));
    host.tasks.vital("registry heartbeats", registry.clone().keep_listed());
    if !config.backup.folder.as_os_str().is_empty() {
        host.tasks.vital("registry backups", registry.clone().keep_backups(config.backup.clone()));
    }
    let is_alone = config.cluster.join.is_empty() && registry.cluster().members.0.len() <= 1;
    if is_alone {
        // It needs nobody to know all it knew, and to be in its own list before anybody looks.
        registry.catch_up().await.map_err(StartError::Behind)?;
        registry.announce().await.map_err(StartError::Behind)?;
    }
    host.tasks.vital("registry cluster", registry.clone().take_part(ready, is_alone, config.cluster.votes));

    let node = registry.clone();
    let rules = Rules { datacenter: config.datacenter.clone(), kv_value_max: config.kv_value_max as usize };
    let server = stack::server(&config, api::Api::new(registry, rules), readiness.clone(), &host);
    let serving = host.clone();
    host.tasks.vital("registry http", async move {
        let drained = server.serve(bound, &serving).await;
        // Last of all, and to the end: whoever starts next needs the folder.
        drop(leave);
        node.ended().await;
        serving.tasks.finish(End::Stopped(drained));
    });
    let try_it = format!("curl http://{addr}/v1/catalog/services");
    let endpoints = vec![Endpoint { what: "Consul HTTP API", addr, try_it }];
    Ok(Running::new(endpoints, readiness, &host.tasks))
}

/// How this node takes part in its cluster, and the port where the others reach it.
async fn peers(config: &Config, host: &Host) -> Result<(Part, Bound, Option<Secret>), StartError> {
    let cluster = &config.cluster;
    let secret = match cluster.key_file.as_os_str().is_empty() {
        true => None,
        false => Some(secret(&cluster.key_file, host).await.map_err(StartError::Key)?),
    };
    let purpose = if secret.is_some() { Purpose::Sealed } else { Purpose::Proxy };
    let bound = host.listeners.tcp("registry.cluster.listen", cluster.listen, purpose)?;
    let (name, address) = config.member(bound.addr.port());
    let part = Part {
        name,
        address,
        others: cluster.join.clone(),
        votes: cluster.votes,
        founds: false,
        timing: Timing { heartbeat: cluster.heartbeat, election: cluster.election },
        log_bytes_max: cluster.log_max,
    };
    Ok((part, bound, secret))
}

/// Reads the nodes' shared secret.
async fn secret(path: &Path, host: &Host) -> Result<Secret, String> {
    let (file, shown) = (path.to_owned(), path.display().to_string());
    let read = host.tasks.blocking(move || std::fs::read_to_string(file)).await.map_err(|e| e.to_string())?;
    let text = read.map_err(|error| format!("cannot read {shown}: {error}"))?;
    match text.trim().len() {
        0..KEY_BYTES_MIN => {
            Err(format!("{shown} has fewer than {KEY_BYTES_MIN} bytes; a short secret can be guessed"))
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
