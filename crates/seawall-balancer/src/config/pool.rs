//! `[balancer.pool.NAME]`: backends, and how to choose, reach and protect them.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_policy::retry::hedge;
use seawall_policy::{adaptive, breaker, duration, retry};
use seawall_proxy::{fields, proxy_protocol};
use serde::{Deserialize, Deserializer, Serialize};

use super::ProbeOverrides;
use super::host::is_host_name;
use super::units::Timeout;

pub const WEIGHT_MAX: u32 = 1_000;
/// Longest path of a Unix socket: `sun_path` less its terminator.
const UNIX_PATH_MAX: usize = 107;
/// As in Envoy.
const QUEUE_MAX: u32 = 1_024;
/// Below the 60 s after which common clients and cloud balancers give up.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// A key that is not set takes its value from `[balancer]`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Pool {
    /// A service in the registry or `kubernetes:[NAMESPACE/]NAME[:PORT]`, instead of `backends`.
    pub service: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<Backend>,
    pub algorithm: Algorithm,
    /// What `hash` and `maglev` hash. The client's address unless set.
    pub hash_on: Option<HashKey>,
    /// With `hash`, a backend above this multiple of the mean load passes requests on; 0 disables that.
    pub hash_bound: f64,
    /// The name of a cookie that keeps a client on its backend.
    pub sticky_cookie: Option<String>,
    /// Time over which a backend that has come up rises to its full weight.
    #[serde(with = "duration")]
    pub slow_start: Duration,
    /// Whether a backend that is much slower than the others loses weight.
    pub latency_weighting: bool,
    pub protocol: PoolProtocol,
    pub tls: Option<PoolTls>,
    /// Starts each connection to a backend with a PROXY header that names the client.
    pub proxy_protocol: Option<ProxyProtocol>,
    pub connect_timeout: Option<Timeout>,
    pub try_timeout: Option<Timeout>,
    pub backend_keepalive: Option<Timeout>,
    pub panic_threshold: Option<f64>,
    pub probe: ProbeOverrides,
    /// Whether a backend that fails its probe loses its open requests and connections.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub close_on_down: bool,
    /// Requests, streams and TCP connections at each backend. Further ones are queued.
    pub backend_in_flight_max: Option<NonZeroU32>,
    pub queue_max: Option<u32>,
    pub queue_timeout: Option<Timeout>,
    #[serde(deserialize_with = "some_breaker")]
    pub breaker: Option<breaker::Policy>,
    pub retry: Option<retry::Policy>,
    pub retry_connect: Option<retry::Policy>,
    pub retry_timeout: Option<retry::Policy>,
    pub retry_budget: Option<retry::BudgetPolicy>,
    pub hedge: Option<hedge::Policy>,
    pub adaptive: Option<adaptive::Policy>,
    /// How long past its freshness a copy of a response is served when no backend can answer. Zero keeps none.
    #[serde(with = "duration")]
    pub stale_if_error: Duration,
    pub error_page: Option<PathBuf>,
    /// The percentage of requests that should succeed. Only alerts and charts use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availability: Option<f64>,
    /// The p95 latency above which an alert fires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_objective: Option<Timeout>,
}

impl Pool {
    pub(crate) fn limits_backends(&self) -> bool {
        self.backend_in_flight_max.is_some()
            || self.backends.iter().any(|backend| backend.in_flight_max.is_some())
    }

    pub(crate) fn queue_max(&self) -> usize {
        self.queue_max.unwrap_or(QUEUE_MAX) as usize
    }

    pub(crate) fn queue_timeout(&self) -> Duration {
        Timeout::or(self.queue_timeout, QUEUE_TIMEOUT)
    }
}

fn some_breaker<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<breaker::Policy>, D::Error> {
    super::breaker_policy::deserialize_breaker(deserializer).map(Some)
}

impl Default for Pool {
    fn default() -> Pool {
        Pool {
            service: None,
            backends: Vec::new(),
            algorithm: Algorithm::default(),
            hash_on: None,
            hash_bound: 1.25,
            sticky_cookie: None,
            slow_start: Duration::ZERO,
            latency_weighting: true,
            protocol: PoolProtocol::default(),
            tls: None,
            proxy_protocol: None,
            connect_timeout: None,
            try_timeout: None,
            backend_keepalive: None,
            panic_threshold: None,
            probe: ProbeOverrides::default(),
            close_on_down: false,
            backend_in_flight_max: None,
            queue_max: None,
            queue_timeout: None,
            breaker: None,
            retry: None,
            retry_connect: None,
            retry_timeout: None,
            retry_budget: None,
            hedge: None,
            adaptive: None,
            stale_if_error: Duration::ZERO,
            error_page: None,
            availability: None,
            latency_objective: None,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Algorithm {
    /// The less busy of two random backends.
    #[default]
    P2c,
    RoundRobin,
    LeastConnections,
    /// A consistent-hash ring with bounded load.
    Hash,
    Maglev,
}

impl Algorithm {
    #[must_use]
    pub fn is_hashed(self) -> bool {
        matches!(self, Algorithm::Hash | Algorithm::Maglev)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolProtocol {
    #[default]
    Http1,
    /// Required for gRPC.
    Http2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    V1,
    V2,
}

impl From<ProxyProtocol> for proxy_protocol::Version {
    fn from(version: ProxyProtocol) -> proxy_protocol::Version {
        match version {
            ProxyProtocol::V1 => proxy_protocol::Version::V1,
            ProxyProtocol::V2 => proxy_protocol::Version::V2,
        }
    }
}

/// TLS to the backends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PoolTls {
    /// The authorities to trust. The system's unless set.
    pub ca_file: Option<PathBuf>,
    /// The name to send and verify. The backend's host unless set.
    pub server_name: Option<String>,
    /// A client certificate.
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub insecure_skip_verify: bool,
}

/// The part of a request that decides its backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum HashKey {
    Client,
    Path,
    Header(String),
    Cookie(String),
    Query(String),
}

impl TryFrom<String> for HashKey {
    type Error = String;

    fn try_from(text: String) -> Result<HashKey, String> {
        Ok(match text.split_once(':').filter(|(_, name)| fields::is_token(name.as_bytes())) {
            None if text == "client" => HashKey::Client,
            None if text == "path" => HashKey::Path,
            Some(("header", name)) => HashKey::Header(name.to_owned()),
            Some(("cookie", name)) => HashKey::Cookie(name.to_owned()),
            Some(("query", name)) => HashKey::Query(name.to_owned()),
            _ => {
                return Err(format!(
                    "invalid key {text:?}; use client, path, header:NAME, cookie:NAME or query:NAME"
                ));
            }
        })
    }
}

impl From<HashKey> for String {
    fn from(key: HashKey) -> String {
        match key {
            HashKey::Client => "client".to_owned(),
            HashKey::Path => "path".to_owned(),
            HashKey::Header(name) => format!("header:{name}"),
            HashKey::Cookie(name) => format!("cookie:{name}"),
            HashKey::Query(name) => format!("query:{name}"),
        }
    }
}

/// An entry of `backends`: an address, or a table with more.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "BackendForm", into = "BackendForm")]
pub struct Backend {
    /// `HOST:PORT` or `unix:PATH`.
    pub address: String,
    pub weight: u32,
    pub zone: Option<String>,
    /// Used only while no other backend works.
    pub backup: bool,
    /// Replaces the pool's `backend_in_flight_max`.
    pub in_flight_max: Option<NonZeroU32>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(
    expecting = "invalid backend; use \"HOST:PORT\" or { address = \"HOST:PORT\", weight = 2, zone = \"a\", backup = true, in_flight_max = 8 }"
)]
enum BackendForm {
    Address(String),
    Table {
        address: String,
        weight: Option<u32>,
        zone: Option<String>,
        backup: Option<bool>,
        in_flight_max: Option<NonZeroU32>,
    },
}

impl From<BackendForm> for Backend {
    fn from(form: BackendForm) -> Backend {
        match form {
            BackendForm::Address(address) => Backend::at(address),
            BackendForm::Table { address, weight, zone, backup, in_flight_max } => Backend {
                address,
                weight: weight.unwrap_or(1),
                zone,
                backup: backup.unwrap_or(false),
                in_flight_max,
            },
        }
    }
}

impl From<Backend> for BackendForm {
    fn from(backend: Backend) -> BackendForm {
        match backend {
            Backend { address, weight: 1, zone: None, backup: false, in_flight_max: None } => {
                BackendForm::Address(address)
            }
            Backend { address, weight, zone, backup, in_flight_max } => BackendForm::Table {
                address,
                weight: Some(weight),
                zone,
                backup: backup.then_some(true),
                in_flight_max,
            },
        }
    }
}

/// A parsed backend address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location<'a> {
    Ip(SocketAddr),
    Name(&'a str, u16),
    Unix(&'a Path),
}

impl Backend {
    /// A backend with weight 1 and no zone.
    pub fn at(address: impl ToString) -> Backend {
        Backend { address: address.to_string(), weight: 1, zone: None, backup: false, in_flight_max: None }
    }

    /// `None` if the address is not one that can be connected to.
    #[must_use]
    pub fn location(&self) -> Option<Location<'_>> {
        if let Some(path) = self.address.strip_prefix("unix:") {
            return (1..=UNIX_PATH_MAX).contains(&path.len()).then(|| Location::Unix(Path::new(path)));
        }
        if let Ok(addr) = self.address.parse::<SocketAddr>() {
            return (addr.port() != 0 && !addr.ip().is_unspecified()).then_some(Location::Ip(addr));
        }
        let (host, port) = self.address.rsplit_once(':')?;
        let name = host.strip_suffix('.').unwrap_or(host);
        // A numeric last label is a mistyped IPv4 address.
        let is_name = is_host_name(name) && name.rsplit('.').next()?.parse::<u32>().is_err();
        Some(Location::Name(host, port.parse().ok().filter(|port| *port != 0 && is_name)?))
    }
}
