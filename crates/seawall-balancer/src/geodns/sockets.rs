//! Keeps the DNS sockets equal to `geodns.listen`. An address keeps its sockets across reloads.

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_net::host::{End, Endpoint, Fault, Host, chain};
use seawall_net::listeners::{Purpose, check_exposure};
use seawall_policy::Rng;

use super::Steering;
use super::port::{Port, close};
use crate::config::{Config, overlap};

/// UDP threads per address.
const THREADS_MAX: usize = 8;

pub(crate) struct Sockets {
    host: Host,
    steering: Arc<Steering>,
    threads: usize,
    rng: Rng,
    open: Vec<Port>,
}

/// The sockets that a configuration needs and that are not yet served.
#[must_use = "pass it to `commit` or `release`"]
pub(crate) struct Bound(Vec<Port>);

impl Sockets {
    pub(crate) fn new(host: &Host, steering: Arc<Steering>, workers: usize) -> Sockets {
        let threads = workers.min(THREADS_MAX);
        Sockets { host: host.clone(), steering, threads, rng: Rng::new(!host.seed), open: Vec::new() }
    }

    pub(crate) fn endpoints(&self, config: &Config) -> Vec<Endpoint> {
        let zone = config.geodns.iter().flat_map(|geodns| &geodns.zone).next().map_or("", |zone| &zone.name);
        let endpoint = |addr: SocketAddr| Endpoint {
            what: "dns",
            addr,
            try_it: format!("dig @{} -p {} {zone} SOA", addr.ip(), addr.port()),
        };
        self.open.iter().map(|port| endpoint(port.bound)).collect()
    }

    /// Binds the new addresses of `config`: all of them, or none. `current` is the configuration in use, if any.
    pub(crate) fn bind(&self, config: &Config, current: Option<&Config>) -> Result<Bound, String> {
        // Both would get the same sockets, and closing the old one would take them from the process.
        let moved = |current| shared_address(config, current).or_else(|| shared_address(current, config));
        if let Some(addr) = current.and_then(moved) {
            return Err(format!(
                "balancer.geodns.listen: {addr} moves to or from a listener; free it in one change, and use it in the next"
            ));
        }
        let mut bound = Bound(Vec::new());
        let result =
            config.geodns.iter().flat_map(|geodns| geodns.addresses()).try_for_each(|(key, addr)| {
                check_exposure(self.host.listeners.exposure().insecure, true, &key, addr, Purpose::Proxy)?;
                if self.open.iter().any(|port| port.configured == addr) {
                    return Ok(());
                }
                let group =
                    self.host.listeners.tcp_group(&key, addr, Purpose::Proxy, 1).map_err(|e| chain(&e))?;
                let mut port = Port::new(addr, group.addr, group.sockets);
                let result = port.bind_udp(&key, &self.host, self.threads);
                bound.0.push(port);
                result
            });
        match result {
            Ok(()) => Ok(bound),
            Err(error) => {
                self.release(bound);
                Err(error)
            }
        }
    }

    pub(crate) fn release(&self, bound: Bound) {
        bound.0.iter().for_each(|port| port.release(&self.host));
    }

    /// Serves the new sockets, and closes those that `config` no longer has.
    pub(crate) async fn commit(&mut self, config: &Config, bound: Bound) {
        let wanted = config.geodns.as_ref().map_or(&[][..], |geodns| &geodns.listen);
        let removed = self.open.extract_if(.., |port| !wanted.contains(&port.configured)).collect();
        self.open.extend(bound.0);
        self.serve_new();
        close(removed, &self.host).await;
    }

    /// Serves the addresses that the machine has gained, if a wildcard is configured.
    pub(crate) fn scan(&mut self) {
        for port in self.open.iter_mut().filter(|port| port.bound.ip().is_unspecified()) {
            if let Err(error) = port.bind_udp("balancer.geodns.listen", &self.host, self.threads) {
                tracing::warn!(error, "not serving DNS on a new address");
            }
        }
        self.serve_new();
    }

    pub(crate) async fn close_all(&mut self) {
        close(std::mem::take(&mut self.open), &self.host).await;
    }

    fn serve_new(&mut self) {
        for port in &mut self.open {
            if let Err(error) = port.serve(&self.host, &self.steering, &mut self.rng) {
                self.host.tasks.finish(End::Failed(Fault::because("cannot serve DNS", error)));
            }
        }
    }
}

fn shared_address(dns: &Config, proxy: &Config) -> Option<SocketAddr> {
    let is_listener =
        |addr: &SocketAddr| proxy.listeners().iter().any(|(_, other)| overlap(other.listen, *addr));
    dns.geodns.iter().flat_map(|geodns| &geodns.listen).copied().find(is_listener)
}
