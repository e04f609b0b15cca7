//! The agent: one per machine, so that applications register at `localhost:8500` without an address.
//!
//! Its services and checks live in a private registry ([`local`]), which also runs the checks. `heartbeat` keeps its
//! node alive on the servers (`membership` is their side), `callers` learns from them what a token may do,
//! `writes` lets them judge each change, and `sync` copies the services and checks there. `delegate` passes
//! every other request on. `reads` and `lookup` keep the responses in the `cache`, where `watches` keeps them current
//! and `outage` finds them when no server responds. [`files`] reads Consul's configuration directory, and `reload` applies it.

mod cache;
mod cache_file;
mod callers;
mod config;
mod delegate;
mod diff;
pub mod files;
mod heartbeat;
mod lookup;
mod members;
pub(crate) mod membership;
mod metrics;
mod outage;
mod reads;
mod reload;
mod request;
mod sync;
mod upstream;
mod watches;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_cluster::Deps;
use seawall_net::access::Tokens;
use seawall_net::host::{Fault, Host, Running, Starting, State as Readiness, chain};
use seawall_net::listeners::{Listeners, Purpose};
use seawall_net::tasks::Tasks;
use seawall_policy::inflight::Limit;
use tokio::sync::{RwLock, mpsc, watch};

use self::cache::Cache;
pub use self::config::Config;
use self::files::{Contents, FileError};
use self::heartbeat::Standing;
use self::metrics::Metrics;
use self::upstream::Upstream;
use crate::api::Api;
use crate::api::options::ParseOptions;
use crate::error::RegistryError;
use crate::machine::{Command, NodeSpec, Registration};
use crate::servers::node_id;
use crate::service::Registry;
use crate::start::local;
use crate::{StartError, dns};

/// In the data directory.
pub(crate) const DIR: &str = "agent";
pub(crate) const LOG_DIR: &str = "agent/log";
pub(crate) const CACHE_FILE: &str = "agent/cache";

struct Agent {
    config: Arc<Config>,
    /// As at the start. A reload may change its metadata: see [`Agent::node_meta`].
    node: NodeSpec,
    local: Arc<Registry>,
    /// The API of `local`, without this delegate.
    api: Arc<Api>,
    /// Read-locked while a client's change and its token are stored.
    writing: RwLock<()>,
    reloads: mpsc::Sender<reload::Reply>,
    /// The tokens of the configuration directory's checks, by id.
    check_tokens: Mutex<BTreeMap<String, String>>,
    upstream: Upstream,
    /// Whether connections to the servers use TLS.
    has_tls: bool,
    standing: watch::Sender<Standing>,
    /// The result of the last attempt to sync; `None` before the first.
    synced: watch::Sender<Option<Result<(), String>>>,
    rounds: sync::Rounds,
    /// Read-locked during each write to the servers, so that none follows the removal of the node.
    has_left: RwLock<bool>,
    cache: Cache,
    confirmations: callers::Confirmations,
    /// The datacenters that DNS has fallen back to.
    fallbacks: Mutex<BTreeSet<String>>,
    /// Clients' blocking queries.
    waiters: Limit,
    /// The agent's own.
    watches: Limit,
    tokens: Arc<Tokens>,
    tasks: Tasks,
    metrics: Metrics,
}

/// The agent as the HTTP and DNS ports see it.
struct Handle(Arc<Agent>);

/// Starts the agent; returns once it accepts connections, whether or not a server responds. The limits and the check
/// settings of `registry` apply to its private registry.
pub fn start(config: Config, registry: crate::Config, deps: Deps<Config>) -> Starting {
    Box::pin(run(config, registry, deps))
}

async fn run(config: Config, registry: crate::Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let Deps { host, files, config: hangups, .. } = deps;
    let (config, contents) = read_config_dir(config, &host).await?;

    let fault = |error: StartError| Fault::new(chain(&error));
    let bound = host.listeners.tcp("agent.listen", config.listen, Purpose::Api).map_err(|error| {
        Fault::new(format!("{} (a machine that runs a registry server needs no agent)", chain(&error)))
    })?;
    let (settings, data, now) = (config.clone(), files.data_dir().to_owned(), host.clock.wall());
    let prepare = move || {
        std::fs::create_dir_all(data.join(DIR))
            .map_err(|error| format!("cannot create the directory {DIR}: {error}"))?;
        let cache = Cache::new(settings.cache_max as usize);
        if let Err(error) = cache_file::load(&cache, &data.join(CACHE_FILE), now) {
            tracing::warn!(%error, "cannot read the saved cache, starting without it");
        }
        Ok::<_, String>((settings.resolve_node_name()?, settings.read_token()?, cache))
    };
    let prepared = host.tasks.blocking(prepare).await.map_err(|panic| Fault::new(panic.to_string()))?;
    let (node_name, token, cache) = prepared.map_err(Fault::new)?;

    let ip = host.node().advertise.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let (datacenter, advertise, dns) = (config.datacenter.clone(), ip.to_string(), config.dns.clone());
    let registry = crate::Config { listen: config.listen, advertise, node_name, datacenter, dns, ..registry };
    let addr = SocketAddr::new(ip, bound.addr.port());
    let opened = local::open(&registry, LOG_DIR, None, addr, &files, &host).await.map_err(fault)?;
    let node = register_node(&opened.registry, config.node_meta_with(&contents)).await;
    let node = node.map_err(StartError::CatchUp).map_err(fault)?;
    if !registry.federation.dns_fallback.is_empty() {
        tracing::warn!(
            "registry.federation.dns_fallback has no effect on an agent; the servers' setting applies"
        );
    }
    let options =
        ParseOptions { datacenter: config.datacenter.clone(), kv_value_max: registry.kv_value_max as usize };
    let (reloads, reload_requests) = mpsc::channel(reload::QUEUED_MAX);
    let agent = Arc::new(Agent {
        node,
        local: opened.registry.clone(),
        api: Api::new(opened.registry.clone(), options, None),
        writing: RwLock::default(),
        reloads,
        check_tokens: Mutex::default(),
        upstream: Upstream::new(config.servers.clone(), &host),
        has_tls: host.node().tls.is_some(),
        standing: watch::Sender::new(Standing::Unknown),
        synced: watch::Sender::new(None),
        rounds: sync::Rounds::default(),
        has_left: RwLock::new(false),
        cache,
        confirmations: callers::Confirmations::new(callers::CALLERS_MAX),
        fallbacks: Mutex::default(),
        waiters: Limit::new(registry.watchers_max),
        watches: Limit::new(watches::WATCHES_MAX),
        tokens: host.node().tokens.clone(),
        tasks: host.tasks.clone(),
        metrics: Metrics::new(&host.metrics),
        config,
    });
    agent.upstream.set_token(token);

    let loader = reload::Loader::start(agent.clone(), &contents).await;
    let loader = loader.map_err(|error| Fault::new(format!("agent.config_dir: {}", error.message)))?;
    agent.spawn("agent reloads", loader.run(reload_requests, hangups));

    let handle = Arc::new(Handle(agent.clone()));
    let dns = dns::start("agent.dns.listen", &registry, handle.clone(), &host).map_err(fault)?;
    opened.report_dns(dns.as_ref());
    let (ready, readiness) = watch::channel(Readiness::Starting("contacting the servers"));
    agent.spawn("agent heartbeats", agent.clone().run_heartbeats());
    agent.spawn("agent sync", agent.clone().run_sync());
    host.tasks.critical("agent readiness", agent.clone().track_readiness(ready));
    host.tasks.critical("agent cache", agent.clone().maintain_cache(files.data_dir().join(CACHE_FILE)));
    let serving = if agent.config.plain_http { without_tls(&host) } else { host.clone() };
    let http = opened.serve(&registry, bound, Some(handle), readiness.clone(), &serving);
    Ok(Running::new([http].into_iter().chain(dns).collect(), readiness, &host.tasks))
}

async fn read_config_dir(mut config: Config, host: &Host) -> Result<(Arc<Config>, Contents), Fault> {
    let has_tls = host.node().tls.is_some();
    let read = move || {
        let contents = config.read_files()?;
        contents.settings.fill(&mut config);
        config.check_contents(&contents)?;
        config.check_tls(&contents, has_tls)?;
        Ok::<_, FileError>((Arc::new(config), contents))
    };
    let result = host.tasks.blocking(read).await.map_err(|panic| Fault::new(panic.to_string()))?;
    result.map_err(|error| Fault::new(format!("agent.config_dir: {error}")))
}

/// The same host and tokens, for a port that speaks plain HTTP.
fn without_tls(host: &Host) -> Host {
    let mut node = host.node().clone();
    node.tls = None;
    Host { listeners: Listeners::for_node(host.listeners.exposure().clone(), node), ..host.clone() }
}

/// Gives the private registry's node the form that it has on the servers.
async fn register_node(local: &Registry, meta: BTreeMap<String, String>) -> Result<NodeSpec, RegistryError> {
    let mut node = local.me.node(&local.me.node_name);
    // The log's id is random and lasts as long as the data directory.
    node.id = node_id(&local.me.id, &node.name);
    node.meta.extend(meta);
    let checks = vec![membership::alive_check(&node)];
    let registration = Registration {
        node: node.clone(),
        skip_node_update: false,
        service: None,
        checks,
        replace_checks: false,
    };
    local.propose(Command::Register(Box::new(registration))).await?;
    Ok(node)
}

impl Agent {
    fn node_meta(&self) -> BTreeMap<String, String> {
        self.local.state.machine().node(&self.node.name).map_or(&self.node.meta, |node| &node.meta).clone()
    }

    /// Runs `task` until it ends or the agent has drained, so that heartbeats and changes still go out meanwhile.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let local = self.local.clone();
        self.tasks.critical(name, async move {
            tokio::select! {
                () = task => {}
                () = local.stopped() => {}
            }
        });
    }

    /// An agent without servers is degraded rather than unready: it still serves.
    async fn track_readiness(self: Arc<Self>, ready: watch::Sender<Readiness>) {
        let (mut is_away, mut synced) = (self.upstream.is_away.subscribe(), self.synced.subscribe());
        let mut log = self.local.log.node.status.clone();
        loop {
            let (away, result) = (*is_away.borrow_and_update(), synced.borrow_and_update().clone());
            let state = match result {
                _ if away => Readiness::Degraded("no server responds; serving cached reads".into()),
                Some(Err(reason)) => Readiness::Degraded(format!("not in sync: {reason}").into()),
                Some(Ok(())) => Readiness::Ready,
                None => Readiness::Starting("contacting the servers"),
            };
            self.metrics.servers_reachable.set((!away).into());
            self.metrics.in_sync.set((state == Readiness::Ready).into());
            ready.send_replace(self.local.read_only_state().unwrap_or(state));
            tokio::select! {
                _ = is_away.changed() => {}
                _ = synced.changed() => {}
                Ok(()) = log.changed() => {}
                () = ready.closed() => return,
            }
        }
    }
}

/// Encodes a name for a path or a query.
fn escape(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(name, RESERVED).to_string()
}
