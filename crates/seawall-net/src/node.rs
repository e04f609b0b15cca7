//! This process as a member of a cluster: its certificate, the tokens it accepts and presents, and its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::access::{Network, Tokens};
use crate::facts::Facts;
use crate::tls::NodeTls;
use crate::trace::Tracer;
use crate::transport::Connector;

/// Settings that all systems of a process share. The default has no TLS and no tokens.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Node {
    /// If set, every HTTP and RESP port of a system speaks TLS, and so does every call to another system.
    pub tls: Option<Arc<NodeTls>>,
    /// The tokens that this process accepts, and the one that it presents.
    pub tokens: Arc<Tokens>,
    /// Whether callers on other machines may read without a token.
    pub anonymous_reads: bool,
    /// Whether a balancer listener with TLS closes anonymous reads once it is bound. See
    /// [`crate::listeners::Listeners::anonymous_reads`].
    pub close_reads_behind_tls: bool,
    /// The proxies whose `X-Forwarded-For` is believed, besides this machine and peers.
    pub trusted_proxies: Arc<[Network]>,
    /// The address at which other machines reach this one.
    pub advertise: Option<IpAddr>,
    /// The registries as `host:port`. Unless empty, they replace the IP addresses in the discovery settings.
    pub registries: Vec<String>,
    /// The same for each service's static addresses.
    pub static_services: BTreeMap<String, Vec<String>>,
    /// Registries of other datacenters as `host:port`, for look-ups while none of `registries` responds.
    pub fallback_registries: Vec<String>,
    /// Discovery settings by service name.
    pub services: BTreeMap<String, ServiceOptions>,
    /// If set, requests are traced, and calls to other Seawall processes carry their trace context.
    pub tracer: Option<Tracer>,
    /// The process serves a copy of a backup: it refuses users' writes, and sends nothing to outside services.
    pub is_isolated: bool,
    /// What `/-/facts` reports.
    pub facts: Facts,
    /// Shared settings whose types belong to higher crates, such as those of single sign-on.
    pub extensions: http::Extensions,
}

/// How one service is discovered. `None` means the setting of the whole process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceOptions {
    /// Whether instances in other datacenters may be used.
    pub fallback: bool,
    /// Whether a cached instance list is dropped after `stale_max`.
    pub fail_closed: Option<bool>,
    /// How old a cached instance list may get.
    pub stale_max: Option<Duration>,
}

impl Default for Node {
    fn default() -> Node {
        Node {
            tls: None,
            tokens: Arc::default(),
            anonymous_reads: true,
            close_reads_behind_tls: false,
            trusted_proxies: Arc::default(),
            advertise: None,
            registries: Vec::new(),
            static_services: BTreeMap::new(),
            fallback_registries: Vec::new(),
            services: BTreeMap::new(),
            tracer: None,
            is_isolated: false,
            facts: Facts::default(),
            extensions: http::Extensions::new(),
        }
    }
}

impl Node {
    /// Opens connections to other Seawall processes.
    #[must_use]
    pub fn connector(&self) -> Connector {
        Connector::peers(self.tls.clone()).with_trace_context(self.tracer.is_some())
    }

    /// The URL scheme of this process's HTTP ports.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The address to give other processes for a port that is bound to `bound`.
    #[must_use]
    pub fn advertised(&self, bound: SocketAddr) -> SocketAddr {
        match self.advertise {
            Some(ip) if !bound.ip().is_loopback() => SocketAddr::new(ip, bound.port()),
            _ => bound,
        }
    }
}
