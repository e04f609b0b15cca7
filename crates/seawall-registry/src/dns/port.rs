//! Connects the responder to a port.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hickory_proto::op::ResponseCode;
use seawall_dns::{ListenError, Port, Reply, UdpSockets, WhenFull};
use seawall_net::host::{Host, chain};
use seawall_net::tasks::Tasks;

use super::message::{Request, Transport};
use super::responder::Responder;

const CONNECTIONS_MAX: usize = 512;
/// How soon a wildcard serves an address that the machine gains.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
const WILDCARD_ADDRESSES_MAX: usize = 256;

/// Serves both protocols or neither, until `host` stops. Returns the bound address.
pub(super) fn listen(
    key: &'static str,
    addr: SocketAddr,
    responder: &Arc<Responder>,
    host: &Host,
) -> Result<SocketAddr, ListenError> {
    let per_address = if addr.ip().is_unspecified() { 1 } else { host.workers.max(1) };
    let udp = UdpSockets { per_address, addresses_max: WILDCARD_ADDRESSES_MAX };
    let mut port = Port::bind(key, addr, udp, host)?;
    serve(&mut port, responder).inspect_err(|_| port.release())?;

    let bound = port.bound;
    host.tasks.critical("registry dns", keep_open(key, port, responder.clone(), host.tasks.clone()));
    Ok(bound)
}

async fn keep_open(key: &'static str, mut port: Port, responder: Arc<Responder>, tasks: Tasks) {
    let is_wildcard = port.bound.ip().is_unspecified();
    while is_wildcard && tasks.sleep(SCAN_INTERVAL).await {
        let bound = port.bind_new_addresses(key);
        let served = serve(&mut port, &responder).map_err(ListenError::Io);
        if let Err(error) = bound.and(served) {
            tracing::warn!(error = chain(&error), "not serving DNS on a new address");
        }
    }
    tasks.stopping().await;
}

fn serve(port: &mut Port, responder: &Arc<Responder>) -> io::Result<()> {
    let for_udp = responder.clone();
    port.serve_udp(move |packet: &[u8]| respond_over_udp(&for_udp, packet))?;

    let for_tcp = responder.clone();
    let when_full = WhenFull::Reject(responder.metrics.connections_rejected.clone());
    port.serve_tcp(CONNECTIONS_MAX, when_full, move |message: BytesMut, _: IpAddr| {
        let request = Request::decode(&message, Transport::Tcp)?;
        Some(respond_over_tcp(for_tcp.clone(), request))
    })
}

fn respond_over_udp(responder: &Arc<Responder>, packet: &[u8]) -> Option<Reply<BoxFuture<'static, Vec<u8>>>> {
    // Most lookups read memory and finish in the first poll, so they need no task and no timer.
    let mut lookup = Box::pin(responder.clone().respond(Request::decode(packet, Transport::Udp)?));
    if let Some(response) = (&mut lookup).now_or_never() {
        return Some(Reply::Ready(response));
    }

    // The lookup owns the first copy.
    let request = Request::decode(packet, Transport::Udp)?;
    let Ok(permit) = responder.waiting.try_acquire_owned() else {
        return Some(Reply::Ready(responder.fail(&request, ResponseCode::ServFail)));
    };

    let responder = responder.clone();
    let waiting = async move {
        let _permit = permit;
        responder.in_time(lookup, &request).await
    };
    Some(Reply::Pending(waiting.boxed()))
}

async fn respond_over_tcp(responder: Arc<Responder>, request: Request) -> Vec<u8> {
    responder.in_time(responder.clone().respond(request.clone()), &request).await
}
