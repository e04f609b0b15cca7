//! Starts a gossip node.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_cluster::Deps;
use seawall_consensus::gossip::{Gossip, GossipConfig};
use seawall_net::host::{Host, Running, Starting};
use seawall_net::listeners::Purpose;
use seawall_net::resolve::Resolver;
use tokio::net::UdpSocket;

use super::Mode;
use super::api::GossipApi;
use super::exchange::{Exchange, PEERS_KEY, READS_PER_INTERVAL, WAITING, resolve};
use super::members::Members;
use super::node::Node;
use crate::api::Api;
use crate::api::options::ParseOptions;
use crate::eureka::api::Eureka;
use crate::machine::{Command, Machine};
use crate::service::Registry;
use crate::start::{local, registration, server};
use crate::state::State;
use crate::storage::RAFT_DIR;
use crate::watch::WatchHub;
use crate::{Config, StartError, dns, preservation, reload, servers};

/// The private registry's subdirectory.
pub(crate) const DIR: &str = "registry-gossip";
/// The key in the private registry with the generation and the first index of the last start.
const START_KEY: &str = "start";
/// Indexes reserved for one run, in case the clock is behind at the next start.
const INDEXES_PER_START: u64 = 1 << 32;
/// How long a node refuses reads while none of its seeds responds, as in Eureka.
const SEED_PATIENCE: Duration = Duration::from_secs(300);
/// The same, in intervals, for a node without seeds that had peers before it stopped.
const PEER_PATIENCE_INTERVALS: u32 = 10;
/// A silent node is forgotten after this long, or after four maximum holds if that is longer.
const FORGET_AFTER_MIN: Duration = Duration::from_secs(3600);

/// Starts the registry in the configured mode, unless the data directory has the other mode's data.
pub(crate) fn start(
    config: Config,
    deps: Deps<Config>,
    reloads: Option<reload::Sender>,
) -> Starting<StartError> {
    let has_data = |name: &Path| name.is_file() || !seawall_consensus::recovery::is_empty(name);
    let (others, other_mode) = match config.mode {
        Mode::Raft => (&[DIR][..], "gossip"),
        Mode::Gossip => (&[RAFT_DIR, "registry-0.db"][..], "raft"),
    };
    if let Some(path) = others.iter().map(|name| deps.files.data_dir().join(name)).find(|path| has_data(path))
    {
        let path = path.display();
        let advice =
            format!("{path} has data that this mode would hide; use \"{other_mode}\", or move it away");
        return Box::pin(std::future::ready(Err(failure("registry.mode", advice))));
    }
    match config.mode {
        Mode::Raft => Box::pin(server::start(config, deps, reloads)),
        Mode::Gossip => Box::pin(start_node(config, deps)),
    }
}

fn failure(subject: &str, error: impl std::fmt::Display) -> StartError {
    StartError::Gossip(format!("{subject}: {error}"))
}

async fn start_node(mut config: Config, deps: Deps<Config>) -> Result<Running, StartError> {
    let Deps { host, files, discovery, .. } = deps;
    let bound = host.listeners.tcp("registry.listen", config.listen, Purpose::Api)?;
    let addr = host.node().advertised(bound.addr);
    let (secret, purpose) = server::peer_secret(&config, &host).await?;
    let resolver = Resolver::new(host.clock.clone());
    let (socket, address) = bind(&mut config, purpose, &resolver, &host).await?;
    config.self_preservation = config.self_preservation.or_mode(preservation::Mode::Full);

    let catalog = State::new(Machine::new(), WatchHub::new(config.watchers_max, false), host.clock.clone());
    let opened = local::open(&config, DIR, Some(catalog), addr, &files, &host).await?;
    let registry = opened.registry.clone();
    let own =
        if config.cluster.address.is_empty() { address.to_string() } else { config.cluster.address.clone() };
    super::restored::check_address(&registry, &own, &config.cluster.join).await?;
    let generation = begin_generation(&registry).await?;
    let feed = registry.state.follow();
    let node = Node::open(registry.clone(), config.instances_max).await;
    let node = node.map_err(|error| failure("cannot restore the gossip entries", error.message))?;
    let members = Members::new(config.node_name.clone(), config.self_preservation);
    let health = members.health(&node.view());
    node.view().set_health(health);

    let interval = config.gossip.interval;
    let gossip = GossipConfig {
        id: registry.me.id.clone(),
        generation,
        cluster: config.datacenter.clone(),
        address,
        interval,
        forget_after: FORGET_AFTER_MIN.max(config.self_preservation.hold_max.saturating_mul(4)),
        secret,
    };
    let gossip = Gossip::start(gossip, socket, host.clock.clone())
        .await
        .map_err(|e| failure("cannot start gossip", e))?;
    let exchange =
        Arc::new(Exchange { node: node.clone(), gossip, members: Mutex::new(members), address, interval });

    let stored = registry.state.machine().key(PEERS_KEY).filter(|_| !host.node().is_isolated);
    let peers: Vec<String> =
        stored.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default();
    let (seeds, has_all) = resolve(&resolver, &config.cluster.join).await;
    let is_other = |seed: &SocketAddr| *seed != address && seed.is_ipv4() == address.is_ipv4();
    let patience = match () {
        () if !has_all || seeds.iter().any(is_other) => SEED_PATIENCE,
        () if !peers.is_empty() => interval * PEER_PATIENCE_INTERVALS,
        () => Duration::ZERO,
    };
    node.has_joined.store(patience.is_zero(), std::sync::atomic::Ordering::Release);
    node.view().commit(registry.now());

    let (ready, readiness) = tokio::sync::watch::channel(WAITING);
    let seeds = config.cluster.join.iter().cloned().chain(peers).collect();
    let running = exchange.clone().run(ready.clone(), patience, host.clone());
    let (left, has_left) = tokio::sync::oneshot::channel::<()>();
    host.tasks.critical("gossip", async move {
        running.await;
        drop(left);
        // Dropping the sender would mark this system's state as unknown.
        ready.closed().await;
    });
    host.tasks.critical("gossip seeds", exchange.clone().run_seeds(seeds, host.clone()));
    host.tasks.critical("gossip claims", node.clone().run(feed, interval / READS_PER_INTERVAL));
    registration::register_api(&registry, addr, discovery, &host);

    let options = ParseOptions { datacenter: config.datacenter.clone(), kv_value_max: 0 };
    let api = GossipApi {
        exchange,
        inner: Api::new(registry, options, None),
        eureka: Arc::new(Eureka::new(node.registry.clone(), node.clone())),
    };
    let mut dns = dns::start(dns::REGISTRY_KEY, &config, node, &host)?;
    opened.report_dns(dns.as_ref());
    if let Some(dns) = &mut dns {
        // This mode has no service `consul`.
        dns.try_it = dns.try_it.replace("consul.service", &format!("{}.node", config.node_name));
    }
    let http =
        opened.stop_after(has_left).serve(&config, bound, Some(Arc::new(api)), readiness.clone(), &host);
    Ok(Running::new([http].into_iter().chain(dns).collect(), readiness, &host.tasks))
}

/// Binds the gossip port and returns where other nodes reach it. Gives the node a name of its own if it has the default.
async fn bind(
    config: &mut Config,
    purpose: Purpose,
    resolver: &Resolver,
    host: &Host,
) -> Result<(UdpSocket, SocketAddr), StartError> {
    const KEY: &str = "registry.cluster.listen";
    let group = host.listeners.udp_group(KEY, config.cluster.listen, purpose, 1);
    let mut group = group.map_err(|error| StartError::Gossip(error.to_string()))?;
    let (name, address) = config.member_identity(host.node().advertised(group.addr));
    // The configuration files of 0.2.0 spell the default out.
    if config.node_name.is_empty() || config.node_name == servers::DEFAULT_NAME {
        // A name is also a DNS label.
        config.node_name =
            if name == address { name.replace(['.', ':'], "-").replace(['[', ']'], "") } else { name };
    }
    let mut addresses =
        resolver.resolve(&address).await.map_err(|error| failure("registry.cluster.address", error))?;
    // A machine's own name often resolves to loopback too.
    addresses.sort_by_key(|address| (address.is_ipv4() != group.addr.is_ipv4(), address.ip().is_loopback()));
    let address =
        addresses.first().ok_or_else(|| failure("registry.cluster.address", "it has no IP address"))?;
    let socket = group.sockets.swap_remove(0);
    let socket = socket.set_nonblocking(true).and_then(|()| UdpSocket::from_std(socket));
    Ok((socket.map_err(|error| failure(KEY, error))?, *address))
}

/// Returns a generation above all earlier ones, and starts the catalog's indexes above all that were issued.
async fn begin_generation(registry: &Registry) -> Result<u64, StartError> {
    let stored = registry.state.machine().key(START_KEY);
    let (generation, index): (u64, u64) =
        stored.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default();
    let now_ms = registry.wall().0.max(0).unsigned_abs();
    // Nodes must not issue equal indexes, even if they start together. The sum stays below 2^53, for JavaScript.
    let offset = xxhash_rust::xxh3::xxh3_64(registry.me.id.as_bytes()) % (1 << 44);
    let (generation, index) =
        (now_ms.max(generation + 1), (now_ms * 1000 + offset).max(index + INDEXES_PER_START));
    let value = serde_json::to_vec(&(generation, index)).unwrap_or_default();
    registry
        .propose(Command::Put { key: START_KEY.to_owned(), value, flags: 0, cas: None })
        .await
        .map_err(StartError::CatchUp)?;
    let mut machine = Machine::new();
    machine.skip_to(index);
    registry.catalog.replace(machine);
    Ok(generation)
}
