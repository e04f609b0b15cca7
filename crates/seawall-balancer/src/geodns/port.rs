//! The sockets of one entry of `geodns.listen`, and the threads and tasks that serve them.
//! A wildcard gets UDP sockets for each address of the machine.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use seawall_net::dns::{is_tentative, local_addresses};
use seawall_net::host::{Host, chain};
use seawall_net::listeners::Purpose;
use seawall_policy::Rng;
use tokio::sync::{mpsc, watch};

use super::{Steering, tcp, udp};

/// Addresses that one wildcard serves. One that goes away keeps its sockets, in case it returns.
const WILDCARD_ADDRESSES_MAX: usize = 32;

/// Dropping it stops its threads and tasks.
pub(super) struct Port {
    pub configured: SocketAddr,
    /// With the kernel's choice for port 0.
    pub bound: SocketAddr,
    udp_addresses: Vec<SocketAddr>,
    /// Those that are not yet served, like the next.
    listeners: Vec<TcpListener>,
    udp_sockets: Vec<UdpSocket>,
    open: watch::Sender<()>,
    /// Every thread and task holds a sender until it has dropped its socket.
    running: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

impl Port {
    pub(super) fn new(configured: SocketAddr, bound: SocketAddr, listeners: Vec<TcpListener>) -> Port {
        let (udp_addresses, udp_sockets, open) = Default::default();
        Port { configured, bound, udp_addresses, listeners, udp_sockets, open, running: mpsc::channel(1) }
    }

    /// Binds the addresses that have no UDP sockets yet. One that another process holds is not tried again.
    pub(super) fn bind_udp(&mut self, key: &str, host: &Host, threads: usize) -> Result<(), String> {
        let is_wildcard = self.bound.ip().is_unspecified();
        let addresses = if is_wildcard {
            local_addresses(self.bound).map_err(|error| format!("{key}: cannot list addresses: {error}"))?
        } else {
            vec![self.bound]
        };
        for addr in addresses {
            if self.udp_addresses.contains(&addr) || self.udp_addresses.len() == WILDCARD_ADDRESSES_MAX {
                continue;
            }
            let result = host.listeners.udp_group(key, addr, Purpose::Proxy, threads);
            if !(is_wildcard && result.as_ref().is_err_and(is_tentative)) {
                self.udp_addresses.push(addr);
                self.udp_sockets.extend(result.map_err(|error| chain(&error))?.sockets);
            }
        }
        Ok(())
    }

    /// Starts to serve the sockets that were bound since the last call.
    pub(super) fn serve(&mut self, host: &Host, steering: &Arc<Steering>, rng: &mut Rng) -> io::Result<()> {
        for listener in std::mem::take(&mut self.listeners) {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let accepting = tcp::accept(listener, steering.clone(), host.tasks.clone(), rng.next_u64());
            let (mut open, running) = (self.open.subscribe(), self.running.0.clone());
            host.tasks.critical("geodns-tcp", async move {
                tokio::select! {
                    () = accepting => {}
                    _ = open.changed() => {}
                }
                drop(running);
            });
        }
        for socket in std::mem::take(&mut self.udp_sockets) {
            let (steering, clock, rng) = (steering.clone(), host.clock.clone(), Rng::new(rng.next_u64()));
            let (open, running) = (self.open.subscribe(), self.running.0.clone());
            host.tasks.critical_thread("geodns-udp", move || {
                udp::serve(socket, &steering.snapshot, &*clock, rng, &|| open.has_changed().is_ok());
                drop(running);
            })?;
        }
        Ok(())
    }

    /// Drops the process's copies of the sockets.
    pub(super) fn release(&self, host: &Host) {
        host.listeners.release_tcp(self.bound);
        self.udp_addresses.iter().for_each(|addr| host.listeners.release_udp(*addr));
    }
}

/// Returns once the ports are free.
pub(super) async fn close(ports: Vec<Port>, host: &Host) {
    ports.iter().for_each(|port| port.release(host));
    let ends: Vec<_> = ports.into_iter().map(|port| port.running.1).collect();
    for mut end in ends {
        end.recv().await;
    }
}
