//! Validation of layer 4 listeners, of the pools that they use, and of the PROXY protocol.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::host::{HostPattern, is_host_name};
use super::report::Report;
use super::{
    Config, HashKey, Listener, ListenerProtocol, Location, Pool, PoolProtocol, ProbeKind, Transport,
};

const SERVER_NAMES_MAX: usize = 10_000;

impl Listener {
    /// The pools that it names, each with its key.
    fn pools(&self) -> impl Iterator<Item = (&'static str, &String)> {
        self.pool.iter().map(|name| ("pool", name)).chain(self.sni.values().map(|name| ("sni", name)))
    }

    pub(super) fn check_l4(&self, config: &Config, report: &mut Report<'_>) {
        let protocol = self.protocol;
        if protocol.is_http() {
            for (key, is_set) in [
                ("pool", self.pool.is_some()),
                ("idle_timeout", self.idle_timeout.is_some()),
                ("access", !self.access.is_empty()),
            ] {
                report.require(
                    !is_set,
                    format_args!("{key}: an HTTP listener takes it from its routes; set it there, or set protocol = \"tcp\""),
                );
            }
        } else {
            self.access.check(report);
            report.positive("idle_timeout", self.idle_timeout);
            let alternative = if protocol == ListenerProtocol::TlsPassthrough { ", or set sni" } else { "" };
            report.require(
                self.pools().next().is_some(),
                format_args!("pool: name the [balancer.pool.NAME] that gets the traffic{alternative}"),
            );
        }
        for (key, name) in self.pools().filter(|(_, name)| !config.pool.contains_key(*name)) {
            report.error(format!("{key}: no pool is named {name:?}; add a [balancer.pool.{name}] section"));
        }
        self.check_sni(report);
        if protocol == ListenerProtocol::Udp {
            report.require(!self.proxy_protocol, "proxy_protocol: it needs TCP; remove it");
            report.require(
                !self.listen.ip().is_unspecified(),
                format_args!(
                    "listen: replies from {} could leave from another address than the client used; add one \"udp\" listener for each address",
                    self.listen
                ),
            );
        } else {
            report.require(
                !self.proxy_protocol || !config.trusted_proxies.is_empty(),
                "proxy_protocol: list the proxies that may send the header in balancer.trusted_proxies",
            );
        }
    }

    fn check_sni(&self, report: &mut Report<'_>) {
        report.require(
            self.sni.is_empty() || self.protocol == ListenerProtocol::TlsPassthrough,
            "sni: it needs protocol = \"tls-passthrough\"",
        );
        report.require(
            self.sni.len() <= SERVER_NAMES_MAX,
            format_args!("sni: use at most {SERVER_NAMES_MAX} names; there are {}", self.sni.len()),
        );
        let mut seen = BTreeSet::new();
        for name in self.sni.keys() {
            // A client never sends an address as the server name.
            let is_name = is_host_name(name.strip_prefix("*.").unwrap_or(name))
                && name.parse::<std::net::IpAddr>().is_err();
            if is_name {
                report.require(
                    seen.insert(HostPattern::parse(name)),
                    format_args!("sni: {name:?} is listed twice; remove one of them"),
                );
            } else {
                report.error(format!(
                    "sni: invalid name {name:?}; use a form like \"a.example.org\" or \"*.example.org\", and pool for all others"
                ));
            }
        }
    }
}

/// Who sends traffic to a pool.
#[derive(Clone, Copy)]
struct PoolUse {
    tcp: bool,
    passthrough: bool,
    udp: bool,
    /// Layer 4 listeners do, and no route does.
    only_l4: bool,
}

impl PoolUse {
    fn is_l4(self) -> bool {
        self.tcp || self.passthrough || self.udp
    }

    fn is_only_udp(self) -> bool {
        self.only_l4 && !self.tcp && !self.passthrough
    }
}

impl Config {
    fn pool_use(&self, name: &str) -> PoolUse {
        let is_used_by = |protocol| {
            let mut listeners = self.listener.iter().filter(|listener| listener.protocol == protocol);
            listeners.any(|listener| listener.pools().any(|(_, pool)| pool == name))
        };
        let [tcp, passthrough, udp] =
            [ListenerProtocol::Tcp, ListenerProtocol::TlsPassthrough, ListenerProtocol::Udp].map(is_used_by);
        let in_kernel = |protocol| self.kernel_l4.iter().any(|s| s.protocol == protocol && s.pool == name);
        let (tcp, udp) = (tcp || in_kernel(Transport::Tcp), udp || in_kernel(Transport::Udp));
        let mut routed = (self.route.iter())
            .flat_map(|route| route.pool.iter().chain(route.split.iter().map(|split| &split.pool)));
        let only_l4 = (tcp || passthrough || udp) && !routed.any(|pool| pool == name);
        PoolUse { tcp, passthrough, udp, only_l4 }
    }

    /// Whether the user has configured the probe of the named pool, or of the pools without a name.
    pub(crate) fn has_configured_probe(&self, name: Option<&String>) -> bool {
        let Some(name) = name else { return self.probe.is_configured() };
        if self.pool.get(name).is_some_and(|pool| pool.probe.is_configured()) {
            return true;
        }
        // A layer 4 pool does not inherit an HTTP or gRPC probe.
        let suits_l4 = self.probe.kind.suits_l4() || self.probe.port.is_some();
        self.probe.is_configured() && (suits_l4 || !self.pool_use(name).only_l4)
    }

    /// The section of a pool, with the probe that suits its listeners unless it chooses one. A backend that
    /// only they use need not speak HTTP or, for UDP, have a TCP port.
    pub(crate) fn pool_section(&self, name: &str) -> Pool {
        let (mut pool, used) = (self.pool.get(name).cloned().unwrap_or_default(), self.pool_use(name));
        // Such a probe usually tells a primary from its replicas, so most members fail it by design.
        if used.only_l4 && (pool.probe.path.is_some() || pool.probe.kind == Some(ProbeKind::Http)) {
            pool.panic_threshold.get_or_insert(0.0);
        }
        // The kernel ignores the threshold, so its pool is not reported as in panic mode.
        if used.only_l4 && self.kernel_l4.iter().any(|service| service.pool == name) {
            pool.panic_threshold.get_or_insert(0.0);
        }
        if used.only_l4 && pool.probe.kind.is_none() && pool.probe.path.is_none() {
            let is_unprobed = used.is_only_udp() || self.probe.kind == ProbeKind::None;
            let inherited = if self.probe.kind.suits_l4() { self.probe.kind } else { ProbeKind::Tcp };
            pool.probe.kind = Some(if is_unprobed { ProbeKind::None } else { inherited });
        }
        pool
    }

    /// The addresses that listen for TCP or, if `is_udp`, for UDP.
    pub(super) fn listening(&self, is_udp: bool) -> Vec<SocketAddr> {
        let all = self.listeners().into_iter().map(|(_, listener)| listener);
        all.filter(|listener| listener.is_udp() == is_udp).map(|listener| listener.listen).collect()
    }

    /// Checks a pool, for each protocol that uses it. `tcp` has this balancer's own TCP addresses.
    pub(super) fn check_pool(&self, name: &str, pool: &Pool, tcp: &[SocketAddr], report: &mut Report<'_>) {
        let used = self.pool_use(name);
        let mut own = if used.udp { self.listening(true) } else { Vec::new() };
        own.extend(tcp.iter().filter(|_| !used.is_only_udp()));
        pool.check(self, &own, report);

        let (is_http2, sends_header) = (pool.protocol == PoolProtocol::Http2, pool.proxy_protocol.is_some());
        let is_unix = |backend: &super::Backend| matches!(backend.location(), Some(Location::Unix(_)));
        let authenticates = || {
            self.route.iter().filter_map(|route| route.forward_auth.as_ref()).any(|auth| auth.pool == name)
        };
        let hashes_request = pool.hash_on.as_ref().is_some_and(|key| *key != HashKey::Client);
        for (is_invalid, message) in [
            (
                sends_header && is_http2,
                "proxy_protocol: clients share HTTP/2 connections; use protocol = \"http1\"",
            ),
            (
                sends_header && used.udp,
                "proxy_protocol: it needs TCP; give the \"udp\" listener a pool without it",
            ),
            (
                sends_header && pool.backend_keepalive.is_some(),
                "backend_keepalive: connections with proxy_protocol are not reused; remove it",
            ),
            (
                is_http2 && used.is_l4(),
                "protocol: a layer 4 listener relays bytes unchanged; give it a pool without this",
            ),
            (
                hashes_request && used.is_l4(),
                "hash_on: a layer 4 listener knows only the client's address; use \"client\"",
            ),
            (
                pool.tls.is_some() && (used.udp || used.passthrough),
                "tls: \"udp\" and \"tls-passthrough\" listeners cannot add TLS; give them a pool without it",
            ),
            (
                used.udp && pool.backends.iter().any(is_unix),
                "backends: a \"udp\" listener cannot use a Unix socket; use \"HOST:PORT\"",
            ),
            (
                used.udp && pool.limits_backends(),
                "backend_in_flight_max: datagrams cannot be queued; give UDP a pool without limits",
            ),
            (
                pool.limits_backends() && authenticates(),
                "backend_in_flight_max: calls of forward_auth are not queued; give it a pool without limits",
            ),
            (
                pool.close_on_down
                    && pool.probe.kind.unwrap_or(self.probe.kind) == ProbeKind::None
                    && pool.probe.path.is_none(),
                "close_on_down: without a probe no backend goes down; set probe.kind",
            ),
            (
                used.is_only_udp() && pool.connect_timeout.is_some(),
                "connect_timeout: UDP has no connections; remove it",
            ),
        ] {
            report.require(!is_invalid, message);
        }
        for (key, is_set) in [
            ("sticky_cookie", pool.sticky_cookie.is_some()),
            ("try_timeout", pool.try_timeout.is_some()),
            ("backend_keepalive", pool.backend_keepalive.is_some()),
            ("retry", pool.retry.is_some()),
            ("retry_timeout", pool.retry_timeout.is_some()),
            ("hedge", pool.hedge.is_some()),
            ("adaptive", pool.adaptive.is_some()),
        ] {
            report.require(
                !(is_set && used.only_l4),
                format_args!("{key}: it applies to HTTP requests, and no route uses this pool; remove it"),
            );
        }
    }

    /// Checks that no route names a layer 4 listener.
    pub(super) fn check_route_listeners(&self, report: &mut Report<'_>) {
        for Listener { name, .. } in self.listener.iter().filter(|listener| !listener.protocol.is_http()) {
            for (i, _) in self.route.iter().enumerate().filter(|(_, route)| route.listeners.contains(name)) {
                report.error(format!(
                    "route[{i}].listeners: {name:?} is not an HTTP listener; remove it here and set its pool"
                ));
            }
        }
    }
}
