//! Decides which instances should exist.
//!
//! The registry alone is not enough: balancers do not register, and an instance that has stopped is soon removed. So
//! if the configuration binds the registry to all interfaces, as one from `seawall cluster init` does, every registry's
//! host is expected to run each system that is bound in that way.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use seawall_net::resolve::with_port;

use super::catalog::{Catalog, Registered, split};
use crate::peers::PeerClient;

/// Name lookups at a time. Each takes a thread.
const LOOKUPS_MAX: usize = 128;

/// What one host's configuration says about the cluster.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    /// The systems to look for.
    pub listeners: Vec<Listener>,
    /// The host's name, or empty.
    pub advertise: String,
    /// `discovery.registry`, as `HOST:PORT`.
    pub registries: Vec<String>,
    /// Whether the registry is bound to all interfaces.
    pub are_hosts_alike: bool,
    pub has_tls: bool,
    /// The databases of those systems.
    pub databases: Vec<seawall_store::Server>,
}

/// The configured address of a system's `/-/ready`.
#[derive(Debug, Clone)]
pub struct Listener {
    pub system: &'static str,
    pub addr: SocketAddr,
    /// If not, the system may well not run on this host, and another program may have its port.
    pub is_required: bool,
}

#[derive(Debug, Clone)]
pub struct Target {
    pub system: &'static str,
    /// A name if one is known, otherwise an IP address.
    pub host: String,
    pub port: u16,
    /// Whether the configuration says that it exists, whatever the registry says.
    pub is_required: bool,
    /// Whether it may get a token. Any service can register an address, and only TLS proves that a peer listens there.
    pub is_trusted: bool,
    /// An error if the name does not resolve.
    pub addr: Result<SocketAddr, String>,
    /// Other addresses under which it may be registered.
    aliases: Vec<IpAddr>,
}

impl Target {
    pub fn address(&self) -> String {
        self.addr.as_ref().map_or_else(|_| with_port(&self.host, self.port), ToString::to_string)
    }

    fn is_registered_as(&self, instance: &Registered) -> bool {
        let is_alias = instance.host.parse().is_ok_and(|ip| self.aliases.contains(&ip));
        (self.system, self.port) == (instance.system, instance.port)
            && (is_alias || self.host == instance.host)
    }

    /// Whether it is passing in the registry; `None` if it is not registered.
    pub fn is_passing(&self, catalog: &Catalog) -> Option<bool> {
        catalog.instances.iter().filter(|i| self.is_registered_as(i)).map(|i| i.is_passing).max()
    }

    fn is_on_host_of(&self, other: &Target) -> bool {
        self.host == other.host || self.aliases.iter().any(|ip| other.aliases.contains(ip))
    }
}

/// A reason to look for a system at an address.
struct Mention {
    system: &'static str,
    host: String,
    port: u16,
    is_required: bool,
}

impl Layout {
    /// The configured host's instances, then those of the other hosts.
    pub async fn targets(&self, client: &PeerClient, catalog: Option<&Catalog>) -> Vec<Target> {
        let mentions = self.mentions(catalog);
        let hosts = Vec::from_iter(BTreeSet::from_iter(mentions.iter().map(|mention| mention.host.as_str())));
        let mut resolved = BTreeMap::new();
        for hosts in hosts.chunks(LOOKUPS_MAX) {
            let lookups: Vec<_> = hosts.iter().map(|host| client.resolve(host)).collect();
            resolved.extend(hosts.iter().copied().zip(join_all(lookups).await));
        }
        // Listing them takes several sockets, and most clusters have no address that needs it.
        let interfaces = LazyCell::new(|| if_addrs::get_if_addrs().unwrap_or_default());

        let mut targets: Vec<Target> = Vec::new();
        for (index, &Mention { system, ref host, port, is_required }) in mentions.iter().enumerate() {
            let ips = &resolved[host.as_str()];
            let mut aliases = ips.clone().unwrap_or_default();
            // Debian and Ubuntu map the machine's own name to 127.0.1.1.
            let is_name = host.parse::<IpAddr>().is_err();
            if aliases.iter().any(|ip| ip.is_unspecified() || (is_name && ip.is_loopback())) {
                aliases.extend(interfaces.iter().map(if_addrs::Interface::ip));
            }
            let addr = ips.clone().map(|ips| SocketAddr::new(ips[0], port));
            let is_trusted = self.has_tls || index < self.listeners.len();
            let mut target =
                Target { system, host: host.clone(), port, is_required, is_trusted, addr, aliases };
            let name =
                targets.iter().find(|known| known.is_on_host_of(&target)).map(|known| known.host.clone());
            let is_same = |known: &&mut Target| {
                (known.system, known.port) == (system, port) && known.is_on_host_of(&target)
            };
            match targets.iter_mut().find(is_same) {
                Some(known) => known.is_required |= is_required,
                None => {
                    target.host = name.unwrap_or(target.host);
                    targets.push(target);
                }
            }
        }
        targets
    }

    /// Starts with the configured listeners. An instance may appear several times, first under its host's name.
    fn mentions(&self, catalog: Option<&Catalog>) -> Vec<Mention> {
        let own = self.listeners.iter().map(|&Listener { system, addr, is_required }| {
            let is_advertised = addr.ip().is_unspecified() && !self.advertise.is_empty();
            let host = if is_advertised { self.advertise.clone() } else { addr.ip().to_string() };
            Mention { system, host, port: addr.port(), is_required }
        });
        let mut mentions: Vec<_> = own.collect();
        let Some(catalog) = catalog else { return mentions };
        let members = catalog.members.iter().map(|member| member.host.as_str());
        // The configuration also knows the hosts that have not joined yet.
        let hosts = members.chain(self.registries.iter().filter_map(|address| Some(split(address)?.0)));
        let is_loopback = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        for host in hosts.filter(|host| self.are_hosts_alike && !is_loopback(host)) {
            for Listener { system, addr, .. } in
                self.listeners.iter().filter(|l| l.addr.ip().is_unspecified())
            {
                mentions.push(Mention {
                    system,
                    host: host.to_owned(),
                    port: addr.port(),
                    is_required: true,
                });
            }
        }
        for Registered { system, host, port, .. } in &catalog.instances {
            mentions.push(Mention { system, host: host.clone(), port: *port, is_required: false });
        }
        mentions
    }
}
