//! Serves DNS over UDP. A wildcard gets one socket per address of the machine.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hickory_proto::op::ResponseCode;
use seawall_net::dns::{QUERY_BYTES_MAX, is_tentative, local_addresses};
use seawall_net::host::{Host, chain};
use seawall_net::listeners::Purpose;
use seawall_net::tasks::Tasks;
use tokio::net::UdpSocket;

use super::ListenError;
use super::message::{Request, Transport};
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
    served: BTreeSet<SocketAddr>,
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
        for addr in local_addresses(self.addr)? {
            if self.served.len() >= ADDRESSES_MAX || !self.served.insert(addr) {
                continue;
            }
            match self.serve(addr, 1) {
                Err(ListenError::Bind(error)) if is_tentative(&error) => _ = self.served.remove(&addr),
                result => result?,
            }
        }
        Ok(())
    }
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
