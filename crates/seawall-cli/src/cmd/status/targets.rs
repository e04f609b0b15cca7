//! Decides which instances should exist.
//!
//! The registry alone is not enough: balancers do not register, and an instance that has stopped is soon removed. So
//! if the configuration binds the registry to all interfaces, as one from `seawall cluster init` does, every registry's
//! host is expected to run each system that is bound in that way.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use futures_util::{StreamExt, stream};

use super::CONCURRENT_REQUESTS_MAX;
use super::catalog::{Catalog, Instance};
use crate::cmd::peers::{self, PeerClient, with_port};
use crate::config::Config;
use crate::up::System;

pub(super) struct Target {
    pub(super) system: System,
    /// A name if one is known, otherwise an IP address.
    pub(super) host: String,
    port: u16,
    /// Whether the address comes from the configuration's own listener.
    pub(super) is_configured: bool,
    /// An error if the name does not resolve.
    pub(super) addr: Result<SocketAddr, String>,
    /// Other addresses under which it may be registered.
    aliases: Vec<IpAddr>,
}

impl Target {
    pub(super) fn address(&self) -> String {
        self.addr.as_ref().map_or_else(|_| with_port(&self.host, self.port), ToString::to_string)
    }

    pub(super) fn is_registered_as(&self, instance: &Instance) -> bool {
        let is_alias = instance.host.parse().is_ok_and(|ip| self.aliases.contains(&ip));
        (self.system, self.port) == (instance.system, instance.port)
            && (is_alias || self.host == instance.host)
    }

    fn is_on_host_of(&self, other: &Target) -> bool {
        self.host == other.host || self.aliases.iter().any(|ip| other.aliases.contains(ip))
    }
}

/// The configured host's instances, then those of the other hosts.
pub(super) async fn list(
    client: &PeerClient,
    config: &Config,
    systems: &[System],
    catalog: Option<&Catalog>,
) -> Vec<Target> {
    let expected = expected(config, systems, catalog);
    let hosts: BTreeSet<&str> = expected.iter().map(|(_, host, _)| host.as_str()).collect();
    let lookups = stream::iter(hosts).map(async |host| (host, client.resolve(host).await));
    let resolved: BTreeMap<_, _> = lookups.buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();

    let mut targets: Vec<Target> = Vec::new();
    for (index, (system, host, port)) in expected.iter().enumerate() {
        let ips = &resolved[host.as_str()];
        let mut aliases = ips.clone().unwrap_or_default();
        // Debian and Ubuntu map the machine's own name to 127.0.1.1.
        let is_name = host.parse::<IpAddr>().is_err();
        if aliases.iter().any(|ip| ip.is_unspecified() || (is_name && ip.is_loopback())) {
            aliases.extend(interfaces.iter().map(if_addrs::Interface::ip));
        }
        let addr = ips.clone().map(|ips| SocketAddr::new(ips[0], *port));
        let mut target = Target {
            system: *system,
            host: host.clone(),
            port: *port,
            is_configured: index < systems.len(),
            addr,
            aliases,
        };
        let mut neighbours = targets.iter().filter(|known| known.is_on_host_of(&target)).peekable();
        let name = neighbours.peek().map(|known| known.host.clone());
        if !neighbours.any(|known| (known.system, known.port) == (*system, *port)) {
            target.host = name.unwrap_or(target.host);
            targets.push(target);
        }
    }
    targets
}

/// Systems with their hosts and ports, starting with the configured listener of each. An instance may appear several
/// times, first under its host's name.
fn expected(config: &Config, systems: &[System], catalog: Option<&Catalog>) -> Vec<(System, String, u16)> {
    let listeners = || systems.iter().map(|system| (*system, system.ops_addr(config)));
    let own = listeners().map(|(system, listen)| {
        let is_advertised = listen.ip().is_unspecified() && !config.up.advertise.is_empty();
        (
            system,
            if is_advertised { config.up.advertise.clone() } else { listen.ip().to_string() },
            listen.port(),
        )
    });
    let mut expected: Vec<_> = own.collect();
    let Some(catalog) = catalog else { return expected };
    let members = catalog.members.iter().map(|member| member.host.clone());
    // The configuration also knows the hosts that have not joined yet.
    let hosts = members.chain(peers::registries(config).into_iter().map(|(host, _)| host));
    let are_hosts_alike = config.registry.listen.ip().is_unspecified();
    let is_loopback = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    for host in hosts.filter(|host| are_hosts_alike && !is_loopback(host)) {
        let everywhere = listeners().filter(|(_, listen)| listen.ip().is_unspecified());
        expected.extend(everywhere.map(|(system, listen)| (system, host.clone(), listen.port())));
    }
    expected.extend(catalog.instances.iter().map(|i| (i.system, i.host.clone(), i.port)));
    expected
}
