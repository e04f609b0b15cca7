//! Service discovery client: keeps a live list of each service's instances, and survives registry outages.
//!
//! ## Fallback order
//!
//! Callers get, in order of preference: the registry's live response; the last response, cached in memory and
//! in a file for cold starts; the static list from the configuration; an empty list. Every list carries its
//! [`Freshness`], because "the service has no instances" and "the registry is unreachable" need different
//! reactions.
//!
//! ## Not covered
//!
//! Picking instances and tracking their health is the job of a [`Pool`] or a balancer. The registries
//! themselves are in a pool, so all watches in this process stop calling one that does not respond.

mod cache;
mod register;
mod watch_loop;
mod wire;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::header::{AUTHORIZATION, HOST};
use http::{Method, Request, request};
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_policy::{Wall, breaker};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::pool::Pool;
use cache::CachedInstances;
pub(crate) use cache::write_json_atomically;
pub use register::Registration;
pub(crate) use watch_loop::back_off;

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
pub struct Discovery(Arc<Inner>);

struct Inner {
    settings: Settings,
    host: Host,
    client: Client,
    registries: Pool,
    watched: Mutex<HashMap<String, watch::Receiver<Snapshot>>>,
}

impl Discovery {
    /// Creates a client. It sends no requests until a service is watched or registered.
    #[must_use]
    pub fn start(settings: Settings, host: &Host) -> Discovery {
        let client = Client::for_peers(host);
        let registries = Pool::new(breaker::Policy::ratio_or_consecutive());
        registries.set(settings.config.registry.iter().copied());
        let (host, watched) = (host.clone(), Mutex::default());
        Discovery(Arc::new(Inner { settings, host, client, registries, watched }))
    }

    /// Watches the instances of `service`. Callers that watch the same service share one watch.
    #[must_use]
    pub fn watch(&self, service: &str) -> watch::Receiver<Snapshot> {
        let mut watched = self.0.watched.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(existing) = watched.get(service) {
            return existing.clone();
        }
        let (sender, receiver) = watch::channel(self.0.settings.fallback(service));
        if watched.len() >= SERVICES_MAX {
            tracing::warn!(service, SERVICES_MAX, "too many services watched, using the static list");
            return receiver;
        }
        watched.insert(service.to_owned(), receiver.clone());
        let this = self.clone();
        let service = service.to_owned();
        self.0.host.tasks.critical("discovery-watch", async move { this.run_watch(service, sender).await });
        receiver
    }

    /// Registers this process as an instance, keeps it passing, and deregisters it when the system stops.
    pub fn register(&self, registration: Registration) {
        let this = self.clone();
        let task = async move { this.keep_registered(registration).await };
        self.0.host.tasks.critical("discovery-register", task);
    }
}

impl Settings {
    /// Starts a request to a registry. Every request carries the token, because a registry may require one for reads.
    pub(crate) fn request(&self, method: Method, registry: SocketAddr, path: &str) -> request::Builder {
        let request = Request::builder().method(method).uri(path).header(HOST, registry.to_string());
        match &self.token {
            Some(token) => request.header(AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        }
    }

    /// The snapshot to publish while no registry responds.
    fn without_registry(&self, service: &str, cached: Option<&CachedInstances>, now: Wall) -> Snapshot {
        let Some(cached) = cached else { return self.fallback(service) };
        let age_ms = u128::try_from(now.0.saturating_sub(cached.since)).unwrap_or(0);
        let is_too_old = age_ms > self.config.stale_max.as_millis();
        if is_too_old && self.config.when_unreachable == WhenUnreachable::FailClosed {
            return Snapshot { instances: Arc::default(), freshness: Freshness::Expired };
        }
        Snapshot {
            instances: cached.instances.as_slice().into(),
            freshness: Freshness::Cached { since: Wall(cached.since) },
        }
    }

    /// The snapshot to publish until a registry has responded for the first time.
    fn fallback(&self, service: &str) -> Snapshot {
        let Some(addrs) = self.config.fixed.get(service) else {
            return Snapshot { instances: Arc::default(), freshness: Freshness::Unknown };
        };
        let instance = |addr: &SocketAddr| Instance {
            id: format!("{service}-{addr}"),
            addr: *addr,
            weight: 1,
            tags: Vec::new(),
            meta: BTreeMap::new(),
        };
        Snapshot { instances: addrs.iter().map(instance).collect(), freshness: Freshness::Static }
    }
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
            let snapshot = settings.without_registry("web", Some(&entry), Wall(age_ms));
            let found = (snapshot.instances.len(), snapshot.freshness);
            assert_eq!(found, (instances, freshness), "after {age_ms} ms");
            assert_eq!(settings.without_registry("web", None, Wall(0)).freshness, Freshness::Unknown);
        }
    }
}
