//! Validation of pools, their backends, and the peers of this balancer.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rustls::pki_types::ServerName;
use seawall_cluster::kubernetes::{self, Service};
use seawall_net::resolve::is_host_and_port;
use seawall_policy::placement::ring::Bound;
use seawall_policy::retry::hedge;
use seawall_policy::{adaptive, breaker, retry};
use seawall_proxy::fields;

use crate::config::Config;
use crate::config::listener::overlap;
use crate::config::pool::{Backend, Location, Pool, PoolProtocol, WEIGHT_MAX};
use crate::config::probe::{ProbeKind, ProbeOverrides};
use crate::config::report::Report;
use crate::shared_rate::PEERS_MAX;

/// Maximum backends in a static list. Larger pools belong in the registry.
const BACKENDS_MAX: usize = 1_000;

impl Pool {
    pub(in crate::config) fn check(
        &self,
        config: &Config,
        listening: &[SocketAddr],
        report: &mut Report<'_>,
    ) {
        check_source(self.service.as_deref(), &self.backends, listening, report);
        report.require(
            self.hash_on.is_none() || self.algorithm.is_hashed(),
            "hash_on: also set algorithm = \"hash\" or \"maglev\"",
        );
        report.require(
            self.hash_bound == 0.0 || Bound::new(self.hash_bound).is_ok(),
            format_args!("hash_bound: use 1 to 10, or 0 for no bound; got {}", self.hash_bound),
        );
        if let Some(name) = self.sticky_cookie.as_ref().filter(|name| !fields::is_token(name.as_bytes())) {
            report.error(format!(
                "sticky_cookie: invalid cookie name {name:?}; use letters, digits, '-' and '_'"
            ));
        }
        if let Some(threshold) = self.panic_threshold.filter(|threshold| !(0.0..=1.0).contains(threshold)) {
            report.error(format!("panic_threshold: use 0 (never) to 1, such as 0.5; got {threshold}"));
        }
        report.require(
            self.availability.is_none_or(|percent| (50.0..100.0).contains(&percent)),
            "availability: use a percentage from 50 to below 100, such as 99.9",
        );
        report.positive("latency_objective", self.latency_objective);
        report.positive("connect_timeout", self.connect_timeout);
        if let Some(ProbeKind::Postgres | ProbeKind::Mysql | ProbeKind::Redis | ProbeKind::Expect) =
            self.probe.kind
        {
            report.require(
                self.probe.path.is_none(),
                "probe.path: this kind of probe has no path; remove path or kind",
            );
        }
        report.positive("queue_timeout", self.queue_timeout);
        report.require(
            self.limits_backends() || (self.queue_max.is_none() && self.queue_timeout.is_none()),
            "backend_in_flight_max: nothing is queued without it; set it, or remove queue_max and queue_timeout",
        );
        if let Some(tls) = &self.tls {
            if let Some(name) = tls.server_name.as_deref().filter(|name| ServerName::try_from(*name).is_err())
            {
                report
                    .error(format!("tls.server_name: invalid name {name:?}; use a host name without a port"));
            }
            report.require(
                tls.key_file.is_none() || tls.cert_file.is_some(),
                "tls.key_file: also set cert_file",
            );
            report.require(
                !tls.insecure_skip_verify || tls.ca_file.is_none(),
                "tls.insecure_skip_verify: it would ignore ca_file; remove one of them",
            );
        }
        if self.probe != ProbeOverrides::default() {
            let probe = config.probe.for_pool(&self.probe, None);
            probe.check(report);
            report.require(
                probe.kind != ProbeKind::Grpc || self.protocol == PoolProtocol::Http2,
                "probe.kind: \"grpc\" needs protocol = \"http2\" in this pool",
            );
        }
        let own = [&self.retry, &self.retry_connect, &self.retry_timeout].map(Option::as_ref);
        if own.iter().any(Option::is_some) {
            report.retries(own, config);
        }
        report.policy("retry_budget", self.retry_budget.iter().flat_map(retry::BudgetPolicy::check));
        report.policy("breaker", self.breaker.iter().flat_map(breaker::Policy::check));
        report.policy("hedge", self.hedge.iter().flat_map(hedge::Policy::check));
        report.policy("adaptive", self.adaptive.iter().flat_map(adaptive::Policy::check));
    }
}

pub(super) fn check_rate_peers(peers: &[String], report: &mut Report<'_>) {
    report.require(peers.len() <= PEERS_MAX, format_args!("rate_peers: use at most {PEERS_MAX}"));
    for peer in peers {
        report.require(
            peer.parse::<SocketAddr>().is_ok() || is_host_and_port(peer),
            format_args!(
                "rate_peers: invalid address {peer:?}; use the \"HOST:PORT\" of a balancer's admin API"
            ),
        );
    }
}

/// Checks the `service` and `backends` keys of a pool or a route.
pub(super) fn check_source(
    service: Option<&str>,
    backends: &[Backend],
    listening: &[SocketAddr],
    report: &mut Report<'_>,
) {
    match (service, backends) {
        (Some(_), [_, ..]) => report.error("service: set either service or backends, not both"),
        (None, []) => report.error("service: set either service (service = \"links\") or backends"),
        (Some(service), []) if service.starts_with(kubernetes::PREFIX) => {
            report.require(
                Service::parse_prefixed(service).is_some(),
                format_args!("service: {}", Service::SYNTAX),
            );
        }
        (Some(service), []) => report.check_name("service", service),
        (None, _) if backends.len() > BACKENDS_MAX => {
            report.error("backends: use at most 1000; register larger pools in the registry and set service");
        }
        (None, _) => {
            let mut seen = BTreeSet::new();
            for backend in backends {
                if seen.insert(&backend.address) {
                    check_backend(backend, listening, report);
                } else {
                    report.error(format!(
                        "backends: {} is listed twice; remove the duplicate",
                        backend.address
                    ));
                }
            }
        }
    }
}

fn check_backend(backend: &Backend, listening: &[SocketAddr], report: &mut Report<'_>) {
    let Backend { address, weight, .. } = backend;
    let addr = match backend.location() {
        None => {
            let advice = match address.split_once("://") {
                Some(("https", _)) => "omit the scheme, and set tls in a pool",
                Some(_) => "omit the scheme and the path",
                None => "use \"HOST:PORT\" with a specific address and a non-zero port, or \"unix:PATH\"",
            };
            return report.error(format!("backends: invalid address {address:?}; {advice}"));
        }
        Some(Location::Ip(addr)) => Some(addr),
        Some(Location::Name("localhost", port)) => Some(SocketAddr::from(([127, 0, 0, 1], port))),
        Some(_) => None,
    };
    // Behind a wildcard listener, only loopback is known to be this machine.
    let is_own =
        |addr: SocketAddr, own: SocketAddr| addr == own || (addr.ip().is_loopback() && overlap(addr, own));
    report.require(
        !addr.is_some_and(|addr| listening.iter().any(|own| is_own(addr, *own))),
        format_args!("backends: {address} is this balancer's own port, so requests would loop; use the application's port"),
    );
    report.require(
        *weight <= WEIGHT_MAX,
        format_args!("backends: {address} has weight {weight}; use 0 to {WEIGHT_MAX}"),
    );
}
