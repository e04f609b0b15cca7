//! The TCP and UDP sockets of one address, and the tasks and threads that serve them.

use std::error::Error as _;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use bytes::BytesMut;
use seawall_net::host::Host;
use seawall_net::listeners::{GroupError, Purpose};
use tokio::sync::{mpsc, watch};

use crate::tcp::{TcpServer, WhenFull};
use crate::udp::{self, Reply};
use crate::udp_thread;

/// Why an address is not served.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// A socket cannot be bound.
    #[error(transparent)]
    Bind(#[from] GroupError),
    /// The machine's addresses are unknown. Holds the wildcard's configuration key.
    #[error("{0}: cannot list addresses")]
    Addresses(String, #[source] io::Error),
    /// A bound socket cannot be used.
    #[error("cannot serve DNS")]
    Io(#[from] io::Error),
}

/// How many UDP sockets a port has.
///
/// Clients ignore a UDP response from another address than the one they asked, and a wildcard socket sends from
/// whichever address the route prefers. So, as in BIND, a wildcard gets sockets for each address of the machine.
#[derive(Clone, Copy)]
pub struct UdpSockets {
    /// Sockets that share the queries to one address.
    pub per_address: usize,
    /// Addresses that a wildcard serves. One that goes away keeps its sockets, in case it returns.
    pub addresses_max: usize,
}

/// A DNS server on one address. Each `serve` method takes the sockets that are not yet served.
///
/// Dropping it stops its tasks and threads. The process keeps the sockets for a successor, unless they are released.
pub struct Port {
    /// The address that was asked for.
    pub configured: SocketAddr,
    /// With the kernel's choice for port 0.
    pub bound: SocketAddr,
    host: Host,
    udp: UdpSockets,
    udp_tried: Vec<SocketAddr>,
    udp_bound: Vec<SocketAddr>,
    new_listeners: Vec<TcpListener>,
    new_sockets: Vec<UdpSocket>,
    open: watch::Sender<()>,
    /// Every thread and task holds a clone until it has dropped its socket.
    running: mpsc::Sender<()>,
    stopped: mpsc::Receiver<()>,
}

impl Port {
    /// Binds both protocols or neither. `key` names the port in errors.
    pub fn bind(key: &str, addr: SocketAddr, udp: UdpSockets, host: &Host) -> Result<Port, ListenError> {
        // DNS has no tokens and no TLS, so other machines may reach it only with `exposure.insecure`.
        let group = host.listeners.tcp_group(key, addr, Purpose::Proxy, 1)?;
        let (running, stopped) = mpsc::channel(1);
        let mut port = Port {
            configured: addr,
            bound: group.addr,
            host: host.clone(),
            udp,
            udp_tried: Vec::new(),
            udp_bound: Vec::new(),
            new_listeners: group.sockets,
            new_sockets: Vec::new(),
            open: watch::Sender::new(()),
            running,
            stopped,
        };

        port.bind_new_addresses(key).inspect_err(|_| port.release())?;
        Ok(port)
    }

    /// Binds the addresses that have no UDP sockets yet. One that another process holds is not tried again.
    pub fn bind_new_addresses(&mut self, key: &str) -> Result<(), ListenError> {
        let is_wildcard = self.bound.ip().is_unspecified();
        let addresses = if is_wildcard {
            local_addresses(self.bound).map_err(|error| ListenError::Addresses(key.to_owned(), error))?
        } else {
            vec![self.bound]
        };

        for addr in addresses {
            if self.udp_tried.contains(&addr) || self.udp_tried.len() >= self.udp.addresses_max {
                continue;
            }
            let result = self.host.listeners.udp_group(key, addr, Purpose::Proxy, self.udp.per_address);
            if is_wildcard && result.as_ref().is_err_and(is_tentative) {
                continue;
            }

            self.udp_tried.push(addr);
            self.new_sockets.extend(result?.sockets);
            self.udp_bound.push(addr);
        }
        Ok(())
    }

    /// `respond` gets a message and its client. It returns a response below 64 KiB, or `None` to end the connection.
    pub fn serve_tcp<R, F>(
        &mut self,
        connections_max: usize,
        when_full: WhenFull,
        respond: R,
    ) -> io::Result<()>
    where
        R: Fn(BytesMut, IpAddr) -> Option<F> + Clone + Send + 'static,
        F: Future<Output = Vec<u8>> + Send + 'static,
    {
        for listener in std::mem::take(&mut self.new_listeners) {
            let server = TcpServer {
                listener: tokio::net::TcpListener::from_std(listener)?,
                tasks: self.host.tasks.clone(),
                connections_max,
                when_full: when_full.clone(),
            };
            self.spawn("dns-tcp", server.run(respond.clone()));
        }
        Ok(())
    }

    /// Serves each UDP socket in a task. `respond` returns `None` to ignore a packet.
    pub fn serve_udp<R, F>(&mut self, respond: R) -> io::Result<()>
    where
        R: Fn(&[u8]) -> Option<Reply<F>> + Clone + Send + 'static,
        F: Future<Output = Vec<u8>> + Send + 'static,
    {
        for socket in std::mem::take(&mut self.new_sockets) {
            let socket = tokio::net::UdpSocket::from_std(socket)?;
            self.spawn("dns-udp", udp::serve(socket, self.host.tasks.clone(), respond.clone()));
        }
        Ok(())
    }

    /// Serves each UDP socket on a thread with its own responder, which gets a packet, its client and an empty
    /// buffer. Nothing is sent if the buffer stays empty.
    pub fn serve_udp_on_threads<R>(
        &mut self,
        name: &'static str,
        mut new_responder: impl FnMut() -> R,
    ) -> io::Result<()>
    where
        R: FnMut(&[u8], IpAddr, &mut Vec<u8>) + Send + 'static,
    {
        for socket in std::mem::take(&mut self.new_sockets) {
            let respond = new_responder();
            let open = self.open.subscribe();
            let running = self.running.clone();
            self.host.tasks.critical_thread(name, move || {
                udp_thread::serve(socket, respond, || open.has_changed().is_ok());
                drop(running);
            })?;
        }
        Ok(())
    }

    /// Drops the process's copies of the sockets.
    pub fn release(&self) {
        self.host.listeners.release_tcp(self.bound);
        for addr in &self.udp_bound {
            self.host.listeners.release_udp(*addr);
        }
    }

    fn spawn(&self, name: &'static str, serving: impl Future<Output = ()> + Send + 'static) {
        let mut open = self.open.subscribe();
        let running = self.running.clone();
        self.host.tasks.critical(name, async move {
            tokio::select! {
                // A query that is waiting is left to the successor.
                biased;
                _ = open.changed() => {}
                () = serving => {}
            }
            drop(running);
        });
    }
}

/// Releases the ports, and returns once they are free.
pub async fn close(ports: Vec<Port>) {
    ports.iter().for_each(Port::release);

    let receivers: Vec<_> = ports.into_iter().map(|port| port.stopped).collect();
    for mut stopped in receivers {
        stopped.recv().await;
    }
}

/// The machine's addresses in the family of `wildcard`, with its port.
fn local_addresses(wildcard: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    let all = if_addrs::get_if_addrs()?;
    let usable = all.iter().filter(|own| !own.is_link_local() && own.ip().is_ipv4() == wildcard.is_ipv4());
    Ok(usable.map(|own| SocketAddr::new(own.ip(), wildcard.port())).collect())
}

/// Whether to try a local address again: a new IPv6 address cannot be bound during duplicate address detection.
fn is_tentative(error: &GroupError) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrNotAvailable)
}
