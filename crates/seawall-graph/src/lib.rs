//! A TAO-style graph store: objects and associations behind a write-through cache, served over RESP (any
//! Redis client) and HTTP.
//!
//! ```text
//!  RESP ─┐                                        ┌─ fill, range, write ─►  leader: cache ──► storage (commit)
//!        ├─ api ──► service ──► follower: cache ──┤                                                │
//!  HTTP ─┘                                        └─◄──────── change stream, in commit order ──────┘
//! ```
//!
//! ## Where to start reading
//!
//! A read: [`api`] parses it, [`service`] holds the schema, and the [`follower`] serves it from its
//! [`cache`]. A miss goes to the [`leader`], and a miss there goes to [`storage`]. A write takes the same
//! path. [`storage`] commits one batch with the association, its inverse, both counts and both change events.
//! The resulting changeset ([`message`]) is applied to both caches before the client gets a response.
//!
//! "Shard" means one database. Each holds a range of the 65,536 logical shards that ids encode ([`id`]).
//!
//! ## What is absent
//!
//! No lock service: each hash range has one [`leader`], and the store fences writes from a deposed one. Only a
//! transaction that takes several commits locks its rows, in the store.
//! No invalidation that can be lost: followers read the store's change stream and track their position in it.
//! No query language: a query that spans two association lists takes two calls.

pub mod api;
pub mod cache;
pub mod call;
mod config;
mod cursor;
pub mod degradation;
mod descriptor;
pub mod edges;
pub mod follower;
pub mod id;
pub mod leader;
pub mod limits;
pub mod message;
pub mod metrics;
mod peer;
pub mod schema;
pub mod service;
mod stack;
pub mod storage;
pub mod ticket;
mod time;
mod transaction;
mod unique;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::relay::Relay;
use seawall_cluster::{Deps, Discovery, Registration};
use seawall_net::host::{Drained, End, Endpoint, Fault, Host, Running, Starting, State};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::tasks::Tasks;
use seawall_store::{Files, ShardSet};

use crate::degradation::Degradation;
use crate::follower::Follower;
use crate::leader::{Leader, Upstream};
use crate::metrics::{CacheTier, Metrics};
use crate::schema::Schema;
use crate::service::Service;
use crate::storage::Storage;

pub use config::Config;

/// The system's name in the service registry and in the configuration.
pub const NAME: &str = "graph";
/// The RESP port's name in the service registry. `graph` itself resolves to the HTTP port.
pub const RESP_NAME: &str = "graph-resp";

/// How often the cache and lag metrics are updated.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// The running system without its listeners.
struct Components {
    service: Arc<Service>,
    degradation: Degradation,
}

/// Starts the system and returns once its listeners accept connections.
///
/// # Errors
/// An address cannot be bound, the store cannot be opened, or the schema is unusable.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    let http = host.listeners.tcp("graph.listen", config.listener.listen, Purpose::Api)?;
    let resp = host.listeners.tcp("graph.resp_listen", config.resp_listen, Purpose::Api)?;
    let (http_addr, resp_addr) = (host.node().advertised(http.addr), host.node().advertised(resp.addr));
    let Components { service, degradation } =
        build(&config, &host, deps.files, format!("{http_addr} {resp_addr}")).await?;
    let ownership = service.upstream().ownership().clone();
    let discovery = Discovery::start(deps.discovery, &host);
    let (discovery, state) =
        discovery.for_store(NAME, http_addr, service.upstream().shard_set(), degradation.state()).await?;

    let admission = config.listener.admission(&host);
    load::watch(&admission, &host);
    let http_server = stack::http(&service, &config, &admission, &degradation, state.clone(), &host);
    let relay = Relay::new(service.upstream().shard_set(), &host).with_client_keys_on(stack::accepts_key);
    let resp_server = api::resp::server(service, admission, &config);
    let server_host = host.clone();
    host.tasks.critical("graph-serve", async move {
        let (http_drained, resp_drained) =
            tokio::join!(relay.serve(http_server, http), resp_server.serve(resp, &server_host));
        // Without another member to hand over to, the ranges were kept until now.
        ownership.resign().await;
        server_host.tasks.finish(End::Stopped(Drained { left: http_drained.left + resp_drained.left }));
    });

    // Register last: clients should not be routed here before this process is ready.
    let (mut first_ready, tasks) = (state.clone(), host.tasks.clone());
    host.tasks.critical("graph-register", async move {
        tokio::select! {
            _ = first_ready.wait_for(State::is_ready) => {
                discovery.register(Registration::new(NAME, http_addr, config.heartbeat_ttl));
                discovery.register(Registration::new(RESP_NAME, resp_addr, config.heartbeat_ttl));
            }
            _ = tasks.stopping() => {}
        }
    });
    Ok(Running::new(endpoints(http_addr, resp_addr, &host), state, &host.tasks))
}

/// Builds the system without listeners. On return this process leads all ranges, if it is the only one.
///
/// # Errors
/// The store cannot be opened, or the schema is unusable.
pub async fn open(config: &Config, host: &Host, files: Files) -> Result<Arc<Service>, Fault> {
    Ok(build(config, host, files, placeholder_address()?).await?.service)
}

/// Starts only a leader, for followers that are built separately.
///
/// # Errors
/// As [`open`].
pub async fn start_leader(config: &Config, host: &Host, files: Files) -> Result<Upstream, Fault> {
    let metrics = Metrics::new(&host.metrics);
    let (leader, _) = open_leader(config, host, files, placeholder_address()?, &metrics).await?;
    Ok(leader.upstream())
}

async fn build(config: &Config, host: &Host, files: Files, address: String) -> Result<Components, Fault> {
    let metrics = Metrics::new(&host.metrics);
    let (leader, degradation) = open_leader(config, host, files, address, &metrics).await?;
    let upstream = leader.upstream();
    // Other processes judge the age of this one's tickets, and sort by its associations' times.
    let clock = upstream.ownership().clock();
    let drop_invalidations = host.plants.has("drop-invalidation");
    let follower =
        Follower::new(config, upstream.clone(), clock.clone(), metrics.clone(), drop_invalidations);
    for shard in 0..upstream.shards() {
        host.tasks.critical("graph-follow", follower.clone().follow(shard));
    }
    host.tasks.critical("graph-audit", follower.clone().audit(host.tasks.clone()));
    let metrics_task =
        report_metrics(leader, follower.clone(), degradation.clone(), metrics.clone(), host.tasks.clone());
    host.tasks.critical("graph-metrics", metrics_task);
    let parts = service::ServiceDeps { follower, upstream, clock, metrics };
    Ok(Components { service: Service::new(parts), degradation })
}

/// Opens the store, chooses the schema, and joins the other processes.
async fn open_leader(
    config: &Config,
    host: &Host,
    files: Files,
    address: String,
    metrics: &Metrics,
) -> Result<(Arc<Leader>, Degradation), Fault> {
    let (shards, path) = (config.shards, config.schema.clone());
    let opening = host
        .tasks
        .blocking(move || (files.open(storage::SET, shards, storage::SCHEMA), read_schema_file(&path)));
    let (set, file) = opening.await.map_err(|e| Fault::because("cannot open the graph", e))?;
    let set: ShardSet = set.map_err(|e| Fault::because("cannot open the graph", e))?;
    let degradation = Degradation::new(config, set.len(), &host.clock, metrics);
    let mut storage = Storage::new(set, host.clock.clone());
    storage.skips_fencing = host.plants.has("no-fencing");
    storage.skips_validation = host.plants.has("no-validation");
    let file = file?;
    let is_from_file = file.is_some();
    let schema = leader::choose_schema(&storage, file).await;
    let schema = schema.map_err(|error| {
        let is_transient = matches!(error, leader::SchemaError::Store(_));
        let fault = Fault::because("cannot use the schema of the graph", error);
        if is_transient { fault.and_transient() } else { fault }
    })?;
    let leader =
        Arc::new(Leader::new(config, storage, schema.clone(), degradation.clone(), host, metrics.clone())?);
    let reconciled = leader.reconcile_schema(schema, is_from_file).await;
    reconciled
        .map_err(|error| Fault::because("cannot store the schema of the graph", error).and_transient())?;
    leader.join(address, config.follower_only, host).await?;
    leader.start(host);
    host.tasks.critical("graph-degradation", degradation.clone().run(host.tasks.clone()));
    Ok((leader, degradation))
}

fn read_schema_file(path: &Path) -> Result<Option<Schema>, Fault> {
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let name = path.display();
    let text = std::fs::read_to_string(path)
        .map_err(|e| Fault::because(format!("cannot read graph.schema = {name:?}"), e))?;
    let parsed = Schema::parse(&text);
    parsed.map(Some).map_err(|errors| Fault::new(format!("graph.schema = {name:?}: {}", errors.join("; "))))
}

/// A unique stand-in address for an instance without listeners.
fn placeholder_address() -> Result<String, Fault> {
    Ok(format!("nowhere: {}", seawall_net::random::hex_id()?))
}

/// Periodically exports the usage of both caches and the follower's lag, and reports the follower's health.
async fn report_metrics(
    leader: Arc<Leader>,
    follower: Arc<Follower>,
    degradation: Degradation,
    metrics: Metrics,
    tasks: Tasks,
) {
    let upstream = leader.upstream();
    loop {
        degradation.set_follower_problem(follower.problem());
        upstream.ownership().set_healthy(follower.unconfirmed_shard().is_none());
        metrics.set_usage(CacheTier::Follower, follower.usage());
        metrics.set_usage(CacheTier::Leader, leader.usage());
        for shard in 0..upstream.shards() {
            let position = upstream.watch_position(shard).borrow().0;
            let lag = position.saturating_sub(follower.applied(shard).0);
            metrics.set_lag(shard, lag, follower.lag(shard));
        }
        if !tasks.tick(METRICS_INTERVAL).await {
            return;
        }
    }
}

fn endpoints(http: SocketAddr, resp: SocketAddr, host: &Host) -> Vec<Endpoint> {
    let (scheme, tls) = (host.node().scheme(), host.node().tls.as_ref());
    let ca = tls.map(|tls| format!(" --cacert {}", tls.files().ca_file.display())).unwrap_or_default();
    let secure = tls.map(|_| format!(" --tls{ca} -a TOKEN")).unwrap_or_default();
    let redis_example =
        format!("redis-cli{secure} -h {} -p {} OBJ.ADD user FIELDS name ann", resp.ip(), resp.port());
    vec![
        Endpoint { what: "graph, HTTP", addr: http, try_it: format!("curl{ca} {scheme}://{http}/v1/schema") },
        Endpoint { what: "graph, RESP", addr: resp, try_it: redis_example },
    ]
}
