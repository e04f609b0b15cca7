//! Serves DNS over UDP.
//!
//! Clients ignore a response from another address than the one they asked, and a wildcard socket sends from
//! whichever address the route prefers. A wildcard therefore gets one socket per address of the machine, as in BIND.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hickory_proto::op::ResponseCode;
use seawall_net::host::{Host, chain};
use seawall_net::listeners::{GroupError, Purpose};
use seawall_net::tasks::Tasks;
use tokio::net::UdpSocket;

use super::ListenError;
use super::message::{QUERY_BYTES_MAX, Request, Transport};
use super::responder::Responder;

/// How soon a wildcard serves an address that the machine gains.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Addresses that a wildcard serves. The socket of an address that goes away stays, in case it returns.
const ADDRESSES_MAX: usize = 256;

pub(super) fn start(
    key: &'static str,
    addr: SocketAddr,
    responder: &Arc<Responder>,
    host: &Host,
) -> Result<(), ListenError> {
    let mut port =
        Port { key, addr, served: BTreeSet::new(), responder: responder.clone(), host: host.clone() };
    if !addr.ip().is_unspecified() {
        return port.serve(addr, host.workers.max(1));
    }
    port.serve_new_addresses()?;
    host.tasks.critical("registry dns addresses", async move {
        while port.host.tasks.sleep(SCAN_INTERVAL).await {
            if let Err(error) = port.serve_new_addresses() {
                tracing::warn!(error = chain(&error), "not serving DNS on a new address");
            }
        }
    });
    Ok(())
}

struct Port {
    key: &'static str,
    addr: SocketAddr,
    served: BTreeSet<IpAddr>,
    responder: Arc<Responder>,
    host: Host,
}

impl Port {
    fn serve(&self, addr: SocketAddr, sockets: usize) -> Result<(), ListenError> {
        for socket in self.host.listeners.udp_group(self.key, addr, Purpose::Proxy, sockets)?.sockets {
            let socket = Arc::new(UdpSocket::from_std(socket)?);
            let (responder, tasks) = (self.responder.clone(), self.host.tasks.clone());
            self.host.tasks.critical("registry dns", async move {
                tokio::select! {
                    _ = tasks.stopping() => {}
                    () = receive(&socket, &responder, &tasks) => {}
                }
            });
        }
        Ok(())
    }

    fn serve_new_addresses(&mut self) -> Result<(), ListenError> {
        let interfaces = if_addrs::get_if_addrs()?;
        for ip in
            interfaces.iter().filter(|interface| !interface.is_link_local()).map(if_addrs::Interface::ip)
        {
            if ip.is_ipv4() != self.addr.is_ipv4()
                || self.served.len() >= ADDRESSES_MAX
                || !self.served.insert(ip)
            {
                continue;
            }
            match self.serve(SocketAddr::new(ip, self.addr.port()), 1) {
                Err(ListenError::Bind(error)) if is_tentative(&error) => _ = self.served.remove(&ip),
                result => result?,
            }
        }
        Ok(())
    }
}

/// A new IPv6 address cannot be bound until duplicate address detection has finished.
fn is_tentative(error: &GroupError) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrNotAvailable)
}

async fn receive(socket: &Arc<UdpSocket>, responder: &Arc<Responder>, tasks: &Tasks) {
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    loop {
        // An error concerns one datagram, and so does one in sending: the client asks again.
        let Ok((len, client)) = socket.recv_from(&mut buffer).await else { continue };
        let Some(request) = Request::decode(&buffer[..len], Transport::Udp) else { continue };
        // Most lookups read memory and finish in the first poll, so they need no task and no timer.
        let mut lookup = Box::pin(responder.clone().respond(request));
        if let Some(response) = (&mut lookup).now_or_never() {
            drop(socket.send_to(&response, client).await);
            continue;
        }
        // The lookup owns the first copy.
        let Some(request) = Request::decode(&buffer[..len], Transport::Udp) else { continue };
        let Ok(permit) = responder.waiting.try_acquire_owned() else {
            drop(socket.send_to(&responder.fail(&request, ResponseCode::ServFail), client).await);
            continue;
        };
        let (socket, responder) = (socket.clone(), responder.clone());
        tasks.connection("registry dns query", async move {
            let response = responder.in_time(lookup, &request).await;
            drop((socket.send_to(&response, client).await, permit));
        });
    }
}
