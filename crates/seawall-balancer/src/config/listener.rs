//! `[[balancer.listener]]` and `[[balancer.certificate]]`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::listeners::Purpose;
use serde::{Deserialize, Serialize};

use super::check::Report;
use super::{Config, Timeout};

/// The name of the listener at `balancer.listen`.
pub const DEFAULT_LISTENER: &str = "default";
const LISTENERS_MAX: usize = 256;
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
    /// The authorities that client certificates are verified against.
    pub client_ca_file: Option<PathBuf>,
    /// `required` unless set.
    pub client_auth: Option<ClientAuth>,
    /// Where a layer 4 listener sends its traffic. With `sni`, the pool for all other names.
    pub pool: Option<String>,
    /// Pools by the server name that the client asks for: `a.example.org` or `*.example.org`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sni: BTreeMap<String, String>,
    /// How long a layer 4 connection or a UDP session lasts without data.
    pub idle_timeout: Option<Timeout>,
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
            client_ca_file: None,
            client_auth: None,
            pool: None,
            sni: BTreeMap::new(),
            idle_timeout: None,
            proxy_protocol: false,
        }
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

impl Config {
    /// All listeners, each with the key of its address: the default one, then the others.
    #[must_use]
    pub fn listeners(&self) -> Vec<(String, Listener)> {
        let configured = self.listener.iter().enumerate();
        let mut all: Vec<_> =
            configured.map(|(i, l)| (format!("balancer.listener[{i}].listen"), l.clone())).collect();
        match all.iter().position(|(_, listener)| listener.name == DEFAULT_LISTENER) {
            Some(at) => all[..=at].rotate_right(1),
            None => all
                .insert(0, ("balancer.listen".to_owned(), Listener::new(DEFAULT_LISTENER, self.main.listen))),
        }
        all
    }

    pub(super) fn check_listeners(&self, report: &mut Report<'_>) {
        if self.listener.len() > LISTENERS_MAX {
            return report
                .error(format!("listener: use at most {LISTENERS_MAX}; there are {}", self.listener.len()));
        }
        let all = self.listeners();
        if let Some((key, _)) =
            all.iter().find(|(_, listener)| !listener.is_udp() && overlap(listener.listen, self.admin.listen))
        {
            report.error(format!(
                "admin.listen: use a different address from {key}; the admin API needs its own port"
            ));
        }
        // TLS needs no `exposure.insecure`, so nothing else would stop a copied listener from publishing them.
        let is_exposed = |l: &Listener| l.protocol == ListenerProtocol::Https && !l.listen.ip().is_loopback();
        report.require(
            self.route != Config::default().route || !self.listener.iter().any(is_exposed),
            "route: an \"https\" listener would expose the default routes to Seawall's own systems; list the routes to serve",
        );
        let has_https = self.listener.iter().any(|listener| listener.protocol == ListenerProtocol::Https);
        for (i, listener) in self.listener.iter().enumerate() {
            let mut report = report.within(&format!("listener[{i}]"));
            let Listener { name, listen, protocol, .. } = listener;
            report.check_name("name", name);
            report.require(
                self.listener[..i].iter().all(|earlier| earlier.name != *name),
                format_args!("name: an earlier listener is also named {name:?}; choose another name"),
            );
            let mut earlier = all.iter().take_while(|(_, other)| other.name != *name);
            if let Some((key, other)) = earlier
                .find(|(_, other)| other.is_udp() == listener.is_udp() && overlap(other.listen, *listen))
            {
                let advice = if key == "balancer.listen" {
                    ", or name this listener \"default\" to replace it"
                } else {
                    ""
                };
                report.error(format!(
                    "listen: {listen} overlaps {key} ({}); use another port{advice}",
                    other.listen
                ));
            }
            let is_https = *protocol == ListenerProtocol::Https;
            report.require(
                !is_https || self.has_certificates(),
                "protocol: \"https\" needs a certificate; add a [[balancer.certificate]] section or [balancer.acme]",
            );
            report.require(
                !listener.redirect_to_https || (*protocol == ListenerProtocol::Http && has_https),
                "redirect_to_https: set it on an \"http\" listener, and add an \"https\" listener to redirect to",
            );
            report.require(
                is_https || listener.client_ca_file.is_none(),
                "client_ca_file: client certificates need protocol = \"https\"",
            );
            report.require(
                listener.client_auth.is_none() || listener.client_ca_file.is_some(),
                "client_auth: also set client_ca_file, the authorities to verify clients against",
            );
            listener.check_l4(self, &mut report);
        }
        self.check_route_listeners(report);
    }

    fn has_certificates(&self) -> bool {
        !self.certificate.is_empty() || self.acme.is_some()
    }
}
