//! The `[balancer]` section of the configuration file.
//!
//! Everything can change at run time except `workers`, `admin.listen`, `in_flight_max`, `shed`, `config_key` and `anycast`.

mod access;
mod acme;
mod anycast;
mod auth;
mod breaker_policy;
mod check;
mod geodns;
mod host;
mod kernel_l4;
mod l4;
mod listener;
mod main_settings;
mod pinned;
mod pool;
mod probe;
mod report;
mod rewrite;
mod route;
mod serving;
mod spike;
mod template;
#[cfg(test)]
mod tests;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_cluster::kubernetes::Access;
use seawall_net::systems::{BALANCER, ROUTED};
use seawall_policy::retry::Class;
use seawall_policy::{breaker, duration, retry};
use serde::{Deserialize, Serialize};

pub use self::access::AccessRules;
pub use self::acme::{Acme, Challenge};
pub(crate) use self::anycast::parse_community;
pub use self::anycast::{Anycast, Neighbor, WhenUnhealthy};
pub use self::auth::{BasicAuth, ForwardAuth, Satisfy};
use self::breaker_policy::{default_breaker, deserialize_breaker};
pub use self::host::HostPattern;
pub use self::kernel_l4::{Forwarding, KernelL4, Transport};
pub(crate) use self::listener::overlap;
pub use self::listener::{Certificate, ClientAuth, DEFAULT_LISTENER, Listener, ListenerProtocol};
pub use self::main_settings::MainSettings;
pub use self::pinned::Pinned;
pub use self::pool::{
    Algorithm, Backend, HashKey, Location, Pool, PoolProtocol, PoolTls, ProxyProtocol, WEIGHT_MAX,
};
pub use self::probe::{Probe, ProbeKind, ProbeOverrides};
pub use self::rewrite::{LocationRewrite, Pattern, Rewrite};
pub use self::route::{HeaderChanges, Redirect, Respond, Route, Split};
pub use self::serving::{AccessLog, Compress, Encoding, LogFormat, StaticFiles};
pub use self::spike::Spike;
pub use self::template::{Template, Variable};
pub use self::units::{Size, Timeout};
pub use seawall_net::access::Network;

/// The default of [`Config::connect_timeout`].
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The default of [`Config::panic_threshold`].
pub(crate) const PANIC_THRESHOLD: f64 = 0.5;

/// The `[balancer]` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The default listener's address, and the limits on requests of all listeners. A zero `deadline` means
    /// none.
    #[serde(flatten)]
    pub main: MainSettings,
    /// A registry key with a `[balancer]` section whose keys replace these. Empty means none.
    pub config_key: String,
    /// Proxy threads; 0 means one per core.
    pub workers: usize,
    /// Client connections; 0 means as many as the limit on open files allows.
    pub connections_max: usize,
    /// Timeout for connecting to a backend. The kernel retransmits a SYN after 1 s; within a data centre that
    /// means the first was lost, or that the backend's listen queue is full. With the default, a request waits for that queue.
    #[serde(with = "duration")]
    pub connect_timeout: Duration,
    /// Per-attempt timeout until the response head arrives, including connecting. Zero means none, because
    /// only the operator knows how slow a healthy backend may be, and a timeout runs the request twice.
    #[serde(with = "duration")]
    pub try_timeout: Duration,
    /// The longest silence during a request, stream or tunnel.
    #[serde(with = "duration")]
    pub idle_timeout: Duration,
    /// Limit for a TLS handshake, and for a request head.
    #[serde(with = "duration")]
    pub head_timeout: Duration,
    /// How long a client's connection stays open between requests. Above the 60 s of common cloud balancers.
    #[serde(with = "duration")]
    pub client_keepalive: Duration,
    /// How long an idle backend connection is reused. Common servers close theirs after 1 to 5 s, and a POST
    /// that meets the close cannot be retried.
    #[serde(with = "duration")]
    pub backend_keepalive: Duration,
    /// How often backends' host names are resolved.
    #[serde(with = "duration")]
    pub resolve_interval: Duration,
    /// If less than this fraction of a pool is usable, health is ignored and all backends get traffic; 0
    /// disables this. The default is 0.5, as in Envoy: below that the remaining backends would be overloaded.
    /// The default does not apply to a pool whose probe the user has configured.
    pub panic_threshold: f64,
    /// The rate at which a burst of WebSocket connections starts to reach each of chat's gateways over TLS; 0 for no pacing.
    /// `None` paces by their response time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway_upgrades_per_second: Option<u32>,
    /// Peers whose `X-Forwarded-*` headers and PROXY headers are believed.
    pub trusted_proxies: Vec<Network>,
    /// The admin addresses of the balancers across which each route's `rate` holds. This one may be among them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rate_peers: Vec<String>,
    /// This balancer's zone, whose backends it prefers. Empty means no preference.
    pub zone: String,
    /// The secret that TLS session tickets derive from. Empty means a random one for this process.
    pub ticket_key_file: PathBuf,
    /// An HTML file that browsers get instead of the balancer's own 502, 503 and 504. Empty means none.
    pub error_page: PathBuf,
    /// The admin API's listener.
    pub admin: Admin,
    pub access_log: AccessLog,
    /// Retries on another backend after a 502, 503 or 504, or a broken connection.
    pub retry: retry::Policy,
    /// Retries after a failure to connect.
    pub retry_connect: retry::Policy,
    /// Retries after `try_timeout`.
    pub retry_timeout: retry::Policy,
    /// Retry budget shared by all requests to one pool.
    pub retry_budget: retry::BudgetPolicy,
    pub spike: Spike,
    /// Active health checks.
    pub probe: Probe,
    /// Per-backend circuit breaker. By default it opens for 30 s when 50 % of at least 20 requests in 10 s
    /// get no response, and closes when 3 of 5 probes succeed.
    #[serde(deserialize_with = "deserialize_breaker")]
    pub breaker: breaker::Policy,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub anycast: Option<Anycast>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kernel_l4: Vec<KernelL4>,
    /// Listeners beside the default one; see [`Config::listeners`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listener: Vec<Listener>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificate: Vec<Certificate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// How to reach the Kubernetes API from outside a pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Access>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub geodns: Option<crate::geodns::config::GeoDns>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pool: BTreeMap<String, Pool>,
    pub route: Vec<Route>,
    #[serde(skip)]
    pub pinned: Pinned,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Admin {
    /// Listen address for the admin API, `/metrics` and the health endpoints.
    pub listen: SocketAddr,
    /// Days for which the audit log keeps an entry; 0 keeps it forever.
    pub audit_days: u32,
}

impl Default for Admin {
    fn default() -> Admin {
        Admin { listen: SocketAddr::from(([127, 0, 0, 1], BALANCER.port)), audit_days: 90 }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            main: MainSettings::default(),
            config_key: String::new(),
            workers: 0,
            connections_max: 0,
            connect_timeout: CONNECT_TIMEOUT,
            try_timeout: Duration::ZERO,
            idle_timeout: Duration::from_secs(60),
            head_timeout: Duration::from_secs(30),
            client_keepalive: Duration::from_secs(75),
            backend_keepalive: Duration::from_millis(900),
            resolve_interval: Duration::from_secs(5),
            panic_threshold: PANIC_THRESHOLD,
            gateway_upgrades_per_second: None,
            trusted_proxies: Vec::new(),
            rate_peers: Vec::new(),
            zone: String::new(),
            ticket_key_file: PathBuf::new(),
            error_page: PathBuf::new(),
            admin: Admin::default(),
            access_log: AccessLog::default(),
            retry: retry::Policy {
                on: vec![Class::Failed, Class::Unreachable, Class::Overloaded],
                // As long as `idle_timeout`, so that a long poll survives the death of its backend.
                within: Duration::from_secs(60),
                ..retry::Policy::server_error()
            },
            retry_connect: retry::Policy::connect_failure(),
            retry_timeout: retry::Policy::timeout_once(),
            retry_budget: retry::BudgetPolicy::default(),
            spike: Spike::default(),
            probe: Probe::default(),
            breaker: default_breaker(),
            anycast: None,
            kernel_l4: Vec::new(),
            listener: Vec::new(),
            certificate: Vec::new(),
            acme: None,
            kubernetes: None,
            geodns: None,
            pool: BTreeMap::new(),
            route: ROUTED.iter().map(|system| Route::to_service(system.name)).collect(),
            pinned: Pinned::default(),
        }
    }
}

impl Config {
    /// The services, of the registry and of Kubernetes, that routes and pools use.
    #[must_use]
    pub fn services(&self) -> BTreeSet<&str> {
        let services =
            self.route.iter().map(|route| &route.service).chain(self.pool.values().map(|pool| &pool.service));
        services.filter_map(Option::as_deref).collect()
    }

    /// The host names among the backends.
    #[must_use]
    pub fn host_names(&self) -> BTreeSet<&str> {
        let lists = self
            .route
            .iter()
            .map(|route| &route.backends)
            .chain(self.pool.values().map(|pool| &pool.backends));
        let name = |location| if let Location::Name(name, _) = location { Some(name) } else { None };
        lists.flatten().filter_map(Backend::location).filter_map(name).collect()
    }

    /// The challenges to try, in order. HTTP-01 is first if a listener is on its port, because it also works
    /// behind a proxy that terminates TLS.
    pub(crate) fn acme_challenges(&self) -> Vec<Challenge> {
        let mut listeners = self.listeners();
        listeners.retain(|(_, listener)| !listener.internal);
        let of = |protocol| listeners.iter().map(|(_, l)| l).filter(move |l| l.protocol == protocol);
        let only = self.acme.as_ref().and_then(|acme| acme.challenge);
        let mut all =
            [(Challenge::TlsAlpn01, ListenerProtocol::Https), (Challenge::Http01, ListenerProtocol::Http)];
        if of(ListenerProtocol::Http).any(|listener| listener.listen.port() == 80) {
            all.reverse();
        }
        let answerable = all.into_iter().filter(|(_, protocol)| of(*protocol).next().is_some());
        answerable.map(|(challenge, _)| challenge).filter(|c| only.is_none_or(|only| only == *c)).collect()
    }

    /// Whether a public HTTPS listener would serve the default routes, which lead to Seawall's own systems.
    fn exposes_default_routes(&self) -> bool {
        let is_exposed = |l: &Listener| l.protocol == ListenerProtocol::Https && !l.listen.ip().is_loopback();
        let own_routes = self.route.iter().filter(|route| !self.pinned.routes.contains(route));
        own_routes.eq(&Config::default().route) && self.listener.iter().any(is_exposed)
    }

    /// Limits the default routes to the loopback listeners if [`Config::check`] would refuse them.
    pub fn keep_default_routes_private(&mut self) {
        if !self.exposes_default_routes() {
            return;
        }

        let listeners = self.listeners().into_iter().map(|(_, listener)| listener);
        let local = listeners.filter(|l| l.protocol.is_http() && !l.internal && l.listen.ip().is_loopback());
        let names: Vec<String> = local.map(|listener| listener.name).collect();
        if names.is_empty() {
            self.route.clear();
        }
        for route in &mut self.route {
            route.listeners.clone_from(&names);
        }
    }

    /// All listeners, each with the key of its address: the default one, then the others.
    #[must_use]
    pub fn listeners(&self) -> Vec<(String, Listener)> {
        let configured = self.listener.iter().enumerate();
        let mut all: Vec<_> =
            configured.map(|(i, l)| (format!("balancer.listener[{i}].listen"), l.clone())).collect();
        match all.iter().position(|(_, listener)| listener.name == DEFAULT_LISTENER) {
            Some(at) => all[..=at].rotate_right(1),
            None => {
                if let Some(addr) = self.main.listen {
                    all.insert(0, ("balancer.listen".to_owned(), Listener::new(DEFAULT_LISTENER, addr)));
                }
            }
        }
        all
    }
}
