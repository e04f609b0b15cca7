//! Keeps the DNS sockets equal to `geodns.listen`. An address keeps its sockets across reloads.

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_dns::{Port, UdpSockets, close};
use seawall_net::host::{End, Endpoint, Fault, Host, chain};
use seawall_net::listeners::{Purpose, check_exposure};
use seawall_policy::Rng;

use super::Steering;
use super::port::serve;
use crate::config::{Config, overlap};

/// UDP threads per address.
const THREADS_MAX: usize = 8;
const WILDCARD_ADDRESSES_MAX: usize = 32;

pub(crate) struct Sockets {
    host: Host,
    steering: Arc<Steering>,
    udp: UdpSockets,
    rng: Rng,
    open: Vec<Port>,
}

/// The sockets that a configuration needs and that are not yet served.
#[must_use = "pass it to `commit` or `release`"]
pub(crate) struct Bound(Vec<Port>);

impl Sockets {
    pub(crate) fn new(host: &Host, steering: Arc<Steering>, workers: usize) -> Sockets {
        let udp = UdpSockets { per_address: workers.min(THREADS_MAX), addresses_max: WILDCARD_ADDRESSES_MAX };
        Sockets { host: host.clone(), steering, udp, rng: Rng::new(!host.seed), open: Vec::new() }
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
        let result: Result<(), String> =
            config.geodns.iter().flat_map(|geodns| geodns.addresses()).try_for_each(|(key, addr)| {
                check_exposure(self.host.listeners.exposure().insecure, true, &key, addr, Purpose::Proxy)?;
                if self.open.iter().any(|port| port.configured == addr) {
                    return Ok(());
                }
                bound.0.push(Port::bind(&key, addr, self.udp, &self.host).map_err(|error| chain(&error))?);
                Ok(())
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
        bound.0.iter().for_each(Port::release);
    }

    /// Serves the new sockets, and closes those that `config` no longer has.
    pub(crate) async fn commit(&mut self, config: &Config, bound: Bound) {
        let wanted = config.geodns.as_ref().map_or(&[][..], |geodns| &geodns.listen);
        let removed = self.open.extract_if(.., |port| !wanted.contains(&port.configured)).collect();
        self.open.extend(bound.0);
        self.serve_new();
        close(removed).await;
    }

    /// Serves the addresses that the machine has gained, if a wildcard is configured.
    pub(crate) fn scan(&mut self) {
        for port in self.open.iter_mut().filter(|port| port.bound.ip().is_unspecified()) {
            if let Err(error) = port.bind_new_addresses("balancer.geodns.listen") {
                tracing::warn!(error = chain(&error), "not serving DNS on a new address");
            }
        }
        self.serve_new();
    }

    pub(crate) async fn close_all(&mut self) {
        close(std::mem::take(&mut self.open)).await;
    }

    fn serve_new(&mut self) {
        for port in &mut self.open {
            if let Err(error) = serve(port, &self.host, &self.steering, &mut self.rng) {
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
