//! `[[balancer.listener]]` and `[[balancer.certificate]]`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::listeners::Purpose;
use seawall_net::tls::{HandshakePolicy, Version};
use serde::{Deserialize, Serialize};

use super::AccessRules;
use super::units::Timeout;

/// The name of the listener at `balancer.listen`.
pub const DEFAULT_LISTENER: &str = "default";
/// As in Envoy. Database clients keep idle connections for up to half an hour; keep-alive probes find dead peers.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// As in Envoy: above the timeouts of DNS resolvers and the 25 to 30 s between common keep-alive datagrams.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    /// For routes to refer to. `default` replaces the listener at `balancer.listen`.
    pub name: String,
    pub listen: SocketAddr,
    #[serde(default)]
    pub protocol: ListenerProtocol,
    /// Answer every request with a redirect to the first `https` listener.
    #[serde(default)]
    pub redirect_to_https: bool,
    /// Ignore the request's host, and serve only the routes for `*` that name this listener.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// The authorities that client certificates are verified against.
    pub client_ca_file: Option<PathBuf>,
    /// `required` unless set.
    pub client_auth: Option<ClientAuth>,
    /// All unless set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_versions: Option<Vec<Version>>,
    /// Refuse a handshake unless a certificate covers its server name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict_sni: bool,
    /// Where a layer 4 listener sends its traffic. With `sni`, the pool for all other names.
    pub pool: Option<String>,
    /// Pools by the server name that the client asks for: `a.example.org` or `*.example.org`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sni: BTreeMap<String, String>,
    /// How long a layer 4 connection or a UDP session lasts without data.
    pub idle_timeout: Option<Timeout>,
    /// Which clients a layer 4 listener serves.
    #[serde(default, skip_serializing_if = "AccessRules::is_empty")]
    pub access: AccessRules,
    /// Require a PROXY header, from one of `trusted_proxies`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ListenerProtocol {
    /// HTTP/1.1, and HTTP/2 with prior knowledge.
    #[default]
    Http,
    /// TLS, with the HTTP version chosen by ALPN.
    Https,
    Tcp,
    /// TCP, with the pool chosen by the server name in the TLS ClientHello.
    TlsPassthrough,
    Udp,
}

impl ListenerProtocol {
    /// Whether routes apply. The other protocols are layer 4.
    #[must_use]
    pub fn is_http(self) -> bool {
        matches!(self, ListenerProtocol::Http | ListenerProtocol::Https)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    Required,
    /// A client may send no certificate, but not an invalid one.
    Optional,
}

/// A certificate for all `https` listeners, chosen by the names in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    /// PEM: the certificate, then its intermediates.
    pub cert_file: PathBuf,
    /// PEM. Unless set, the key is in `cert_file`.
    pub key_file: Option<PathBuf>,
}

impl Listener {
    /// A plain HTTP listener.
    #[must_use]
    pub fn new(name: &str, listen: SocketAddr) -> Listener {
        Listener {
            name: name.to_owned(),
            listen,
            protocol: ListenerProtocol::Http,
            redirect_to_https: false,
            internal: false,
            client_ca_file: None,
            client_auth: None,
            tls_versions: None,
            strict_sni: false,
            pool: None,
            sni: BTreeMap::new(),
            idle_timeout: None,
            access: AccessRules::default(),
            proxy_protocol: false,
        }
    }

    pub(crate) fn handshake_policy(&self) -> HandshakePolicy {
        HandshakePolicy { versions: self.tls_versions.clone(), strict_sni: self.strict_sni }
    }

    /// UDP and TCP have separate ports.
    #[must_use]
    pub fn is_udp(&self) -> bool {
        self.protocol == ListenerProtocol::Udp
    }

    /// `idle_timeout`, or the default of its layer 4 protocol.
    #[must_use]
    pub fn flow_idle_timeout(&self) -> Duration {
        Timeout::or(self.idle_timeout, if self.is_udp() { UDP_IDLE_TIMEOUT } else { TCP_IDLE_TIMEOUT })
    }

    /// A listener that carries no application data in the clear may be exposed without `exposure.insecure`.
    #[must_use]
    pub fn purpose(&self) -> Purpose {
        if matches!(self.protocol, ListenerProtocol::Https | ListenerProtocol::TlsPassthrough)
            || self.redirect_to_https
        {
            Purpose::Sealed
        } else {
            Purpose::Proxy
        }
    }
}

/// Whether two sockets cannot both be bound.
pub(crate) fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let any = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && a.port() != 0 && a.is_ipv4() == b.is_ipv4() && (any || a.ip() == b.ip())
}
