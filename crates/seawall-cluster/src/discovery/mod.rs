//! Service discovery client: keeps a live list of each service's instances, and survives registry outages.
//!
//! ## Fallback order
//!
//! Callers get, in order of preference: the registry's live response; the last response, cached in memory and
//! in a file for cold starts; the static list from the configuration; an empty list. Every list carries its
//! [`Freshness`], because "the service has no instances" and "the registry is unreachable" need different
//! reactions.
//!
//! Only [`Discovery::watch_with_fallback`] ever reaches another datacenter. Registrations, keys and all other watches
//! use the local registries, because another datacenter has its own store, leaders and tokens.
//!
//! ## Not covered
//!
//! Picking instances and tracking their health is the job of a [`Pool`](crate::pool::Pool) or a balancer.

mod cache;
mod fallback;
mod fresh;
mod generations;
mod keys;
mod register;
pub(crate) mod registries;
mod rivals;
mod same_store;
mod section;
mod shared_probes;
mod watch_loop;
mod wire;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_net::node::ServiceOptions;
use seawall_net::resolve::Resolver;
use seawall_policy::Wall;
use seawall_store::installation::Installation;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use crate::registry::KeyValue;
use cache::CachedInstances;
pub(crate) use cache::write_json_atomically;
pub use keys::Keys;
pub use register::{PEER_TLS_KEY, Registration};
use registries::RegistryList;
pub use registries::{DATACENTER_HEADER, REMOTE_HEADER, Registries};
use same_store::StoreGuard;
pub use section::Section;
#[doc(hidden)]
pub use shared_probes::SharedProbes;
use watch_loop::Watch;
use wire::Listed;

/// In the metadata of an instance in another datacenter: that datacenter's name.
pub const DATACENTER_KEY: &str = "seawall-datacenter";

/// Services one client can watch. Further watches get the static list and log a warning.
const SERVICES_MAX: usize = 1_024;

/// The `[discovery]` section, shared by all systems in the process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Registry addresses, tried in order.
    pub registry: Vec<SocketAddr>,
    /// What to do when no registry has responded for longer than `stale_max`.
    pub when_unreachable: WhenUnreachable,
    /// How old a list may get before `fail-closed` drops it. The default of one hour covers a registry
    /// recovery of 30 to 60 minutes.
    #[serde(with = "seawall_policy::duration")]
    pub stale_max: Duration,
    /// File with the token for a registry that other machines can reach. Empty means no token.
    pub token_file: PathBuf,
    /// Static addresses for services that neither a registry nor the cache knows: `links =
    /// ["127.0.0.1:7010"]`.
    #[serde(rename = "static")]
    pub fixed: BTreeMap<String, Vec<SocketAddr>>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            registry: vec![SocketAddr::from(([127, 0, 0, 1], 8500))],
            when_unreachable: WhenUnreachable::FailOpen,
            stale_max: Duration::from_secs(3600),
            token_file: PathBuf::new(),
            fixed: BTreeMap::new(),
        }
    }
}

impl Config {
    /// Validates the section. Returns one message per problem, each with a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.registry.is_empty() {
            problems
                .push("discovery.registry: list at least one registry, such as \"127.0.0.1:8500\"".into());
        }
        if self.stale_max < Duration::from_secs(1) {
            problems.push("discovery.stale_max: use 1s or more; a registry restart takes that long".into());
        }
        for (service, addrs) in &self.fixed {
            if addrs.is_empty() {
                problems.push(format!(
                    "discovery.static.{service}: list at least one address, or remove the service"
                ));
            }
        }
        problems
    }
}

/// What callers get when the registry is unreachable and the cached list is older than `stale_max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhenUnreachable {
    /// Keep using the last list: most instances are probably still there.
    FailOpen,
    /// Return no instances: for callers to which a wrong instance is worse than none.
    FailClosed,
}

/// The `[discovery]` section with its token and cache directory resolved.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The section as configured.
    pub config: Config,
    /// The registry token.
    pub token: Option<String>,
    /// Directory for cached registry responses.
    pub cache_dir: PathBuf,
}

/// One instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Unique among the instances of all services.
    pub id: String,
    /// Listen address.
    pub addr: SocketAddr,
    /// Relative share of traffic; 1 unless registered otherwise.
    pub weight: u32,
    /// Tags from the registration.
    pub tags: Vec<String>,
    /// Metadata from the registration.
    pub meta: BTreeMap<String, String>,
}

/// A service's instances, and how fresh the list is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Instances that pass their health checks, sorted by id.
    pub instances: Arc<[Instance]>,
    /// Where the list came from.
    pub freshness: Freshness,
}

/// Where an instance list came from, and so how reliable it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// The registry's latest response. An empty list means that the service has no instances.
    Fresh,
    /// An earlier response; the registry is currently unreachable.
    Cached {
        /// When the registry last confirmed the list.
        since: Wall,
    },
    /// From the configuration; no registry has responded yet.
    Static,
    /// No information. The list is empty, but the service may have instances.
    Unknown,
    /// The last list exceeded `stale_max` and `fail-closed` dropped it. No instance may be used.
    Expired,
}

/// The discovery client of a system, created at each start. Cheap to clone.
#[derive(Clone)]
pub struct Discovery {
    inner: Arc<Inner>,
    /// Set by [`Discovery::for_store`].
    store: Option<Arc<StoreGuard>>,
    /// Set by [`Discovery::within`].
    installation: Option<Installation>,
}

struct Inner {
    settings: Settings,
    host: Host,
    registries: Registries,
    /// The registries of other datacenters.
    fallback_registries: Option<Registries>,
    resolver: Resolver,
    /// By service, and whether the watch is from [`Discovery::watch_with_fallback`].
    watched: Mutex<HashMap<(String, bool), watch::Receiver<Snapshot>>>,
}

impl Discovery {
    /// Creates a client. It sends no requests until a service is watched or registered.
    #[must_use]
    pub fn start(settings: Settings, host: &Host) -> Discovery {
        let list = RegistryList::new(&settings, host.node(), host.clock.clone(), host.seed);
        let (resolver, registries) = (list.resolver.clone(), Registries::new(list, Client::for_peers(host)));
        let addresses = host.node().fallback_registries.clone();
        let fallback_registries = (!addresses.is_empty()).then(|| {
            let list = RegistryList::at(
                addresses,
                settings.token.clone(),
                host.node(),
                host.clock.clone(),
                host.seed,
            );
            Registries::new(list, Client::for_peers(host))
        });
        let (host, watched) = (host.clone(), Mutex::default());
        let inner = Inner { settings, host, registries, fallback_registries, resolver, watched };
        Discovery { inner: Arc::new(inner), store: None, installation: None }
    }

    /// The client for any other request or blocking query.
    #[must_use]
    pub fn registries(&self) -> &Registries {
        &self.inner.registries
    }

    /// Watches the instances of `service` in this datacenter. Callers that watch the same service share one watch.
    #[must_use]
    pub fn watch(&self, service: &str) -> watch::Receiver<Snapshot> {
        self.start_watch(service, false)
    }

    /// Like [`Discovery::watch`], for a caller that can use any instance of the service. With
    /// [`ServiceOptions::fallback`], it gets another datacenter's instances while this one has no passing instance
    /// or no registry. The use of a cached or static list, or of none, is logged.
    #[must_use]
    pub fn watch_with_fallback(&self, service: &str) -> watch::Receiver<Snapshot> {
        self.start_watch(service, true)
    }

    fn start_watch(&self, service: &str, with_fallback: bool) -> watch::Receiver<Snapshot> {
        let mut watched = self.inner.watched.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (service.to_owned(), with_fallback);
        if let Some(existing) = watched.get(&key) {
            return existing.clone();
        }
        let (sender, receiver) = watch::channel(self.inner.settings.fallback(service));
        if watched.len() >= SERVICES_MAX {
            tracing::warn!(service, SERVICES_MAX, "too many services watched, using the static list");
            return receiver;
        }
        watched.insert(key, receiver.clone());
        if self.inner.host.node().is_isolated {
            // Only the static list, for as long as the system runs: a restored catalog names live instances.
            self.inner.host.tasks.critical("discovery-watch", async move { sender.closed().await });
            return receiver;
        }
        let watch = Watch::new(self.clone(), service, with_fallback, sender);
        self.inner.host.tasks.critical("discovery-watch", watch.run());
        receiver
    }

    /// Registers this process as an instance, keeps it passing, and deregisters it when the system stops.
    pub fn register(&self, registration: Registration) {
        if self.inner.host.node().is_isolated {
            return;
        }
        let this = self.clone();
        let task = async move { this.keep_registered(registration).await };
        self.inner.host.tasks.critical("discovery-register", task);
    }
}

/// Wakes the receivers only if the value differs, and returns whether it did.
fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, next: T) -> bool {
    sender.send_if_modified(|current| {
        let changed = *current != next;
        *current = next;
        changed
    })
}

impl Settings {
    /// The snapshot to publish while no registry responds.
    fn without_registry(&self, options: &ServiceOptions, cached: &CachedInstances, now: Wall) -> Snapshot {
        let age_ms = u128::try_from(now.0.saturating_sub(cached.since)).unwrap_or(0);
        let is_too_old = age_ms > options.stale_max.unwrap_or(self.config.stale_max).as_millis();
        if is_too_old
            && options.fail_closed.unwrap_or(self.config.when_unreachable == WhenUnreachable::FailClosed)
        {
            return Snapshot { instances: Arc::default(), freshness: Freshness::Expired };
        }
        Snapshot {
            instances: cached.instances.as_slice().into(),
            freshness: Freshness::Cached { since: Wall(cached.since) },
        }
    }

    /// The snapshot to publish until a registry has responded for the first time.
    fn fallback(&self, service: &str) -> Snapshot {
        let addrs = self.config.fixed.get(service).into_iter().flatten();
        static_snapshot(addrs.map(|addr| Listed::fixed(service, addr.to_string()).at(*addr)).collect())
    }
}

fn static_snapshot(instances: Vec<Instance>) -> Snapshot {
    let freshness = if instances.is_empty() { Freshness::Unknown } else { Freshness::Static };
    Snapshot { instances: instances.into(), freshness }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[tokio::test]
    async fn watch_sends_the_token() {
        use tokio::io::{AsyncBufReadExt, BufReader};

        let registry = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Config { registry: vec![registry.local_addr().unwrap()], ..Config::default() };
        let cache = tempfile::tempdir().unwrap();
        let settings = Settings { config, token: Some("s3cret".into()), cache_dir: cache.path().to_owned() };
        let host = seawall_testkit::host("test");
        let _instances = Discovery::start(settings, &host).watch("web");
        let mut lines = BufReader::new(registry.accept().await.unwrap().0).lines();
        let mut request_head = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            request_head.push(line);
        }
        assert!(request_head.contains(&"authorization: Bearer s3cret".to_owned()), "{request_head:?}");
    }

    #[test]
    fn only_fail_closed_drops_an_expired_list() {
        let instance = Instance {
            id: "web-1".into(),
            addr: SocketAddr::from(([127, 0, 0, 1], 1)),
            weight: 1,
            tags: Vec::new(),
            meta: BTreeMap::new(),
        };
        let entry = CachedInstances::new(Wall(0), vec![instance]);
        let cached = Freshness::Cached { since: Wall(0) };
        let (open, closed) = (WhenUnreachable::FailOpen, WhenUnreachable::FailClosed);
        for (when_unreachable, age_ms, instances, freshness) in [
            (open, HOUR_MS, 1, cached),
            (open, HOUR_MS + 1, 1, cached),
            (closed, HOUR_MS, 1, cached),
            (closed, HOUR_MS + 1, 0, Freshness::Expired),
            // A clock that stepped backwards does not expire the list.
            (closed, -HOUR_MS, 1, cached),
        ] {
            let config = Config { when_unreachable, ..Config::default() };
            let settings = Settings { config, token: None, cache_dir: PathBuf::new() };
            let snapshot = settings.without_registry(&ServiceOptions::default(), &entry, Wall(age_ms));
            let found = (snapshot.instances.len(), snapshot.freshness);
            assert_eq!(found, (instances, freshness), "after {age_ms} ms");
            assert_eq!(settings.fallback("web").freshness, Freshness::Unknown);
        }
    }
}
