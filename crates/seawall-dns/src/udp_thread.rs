//! Serves one UDP socket on a thread of its own.
//!
//! The kernel's work is most of a query's cost, so the thread sleeps in the receive call itself, which spares the
//! calls of an event loop. It then takes whatever else has arrived, and sends all the responses with one call.

use std::io::IoSlice;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use rustix::net::addr::SocketAddrArg;
use rustix::net::{MMsgHdr, RecvFlags, SendAncillaryBuffer, SendFlags, SocketAddrAny, recvfrom, sendmmsg};

use crate::QUERY_BYTES_MAX;

/// Queries per batch. The first of them waits for the others' few microseconds.
const BATCH_MAX: usize = 16;
/// How soon an idle thread notices that it must stop.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(100);
/// Holds a few thousand queries, if `net.core.rmem_max` allows it.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// Returns once `is_open` is false.
pub(crate) fn serve(
    socket: UdpSocket,
    mut respond: impl FnMut(&[u8], IpAddr, &mut Vec<u8>),
    is_open: impl Fn() -> bool,
) {
    let socket = &socket;
    let mut packet = [0; QUERY_BYTES_MAX];
    let unset = SocketAddr::from(([0; 4], 0)).as_any();
    let mut batch: [(SocketAddrAny, Vec<u8>); BATCH_MAX] =
        std::array::from_fn(|_| (unset.clone(), Vec::new()));

    // A smaller buffer only drops more queries in a burst.
    _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, RECEIVE_BUFFER_BYTES);
    make_blocking(socket);

    while is_open() {
        let mut receive = |flags, (client, response): &mut (SocketAddrAny, Vec<u8>)| {
            let (len, _, from) = recvfrom(socket, &mut packet, flags).ok()?;
            *client = from?;
            let ip = SocketAddr::try_from(client.clone()).ok()?.ip();
            response.clear();
            respond(&packet[..len], ip, response);
            Some(!response.is_empty())
        };
        let Some(is_answered) = receive(RecvFlags::empty(), &mut batch[0]) else {
            make_blocking(socket);
            continue;
        };

        let mut len = usize::from(is_answered);
        for _ in 1..BATCH_MAX {
            let Some(is_answered) = receive(RecvFlags::DONTWAIT, &mut batch[len]) else { break };
            len += usize::from(is_answered);
        }
        send(socket, &batch, len);
    }

    // A successor may use the socket in an event loop.
    drop(socket.set_nonblocking(true));
}

/// Repeated whenever the socket is idle, because the other process of a binary upgrade shares this setting.
fn make_blocking(socket: &UdpSocket) {
    if socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).and_then(|()| socket.set_nonblocking(false)).is_err() {
        std::thread::sleep(RECEIVE_TIMEOUT);
    }
}

/// Sends the first `len` responses. One that cannot be sent at once is lost, and its client asks again.
fn send(socket: &UdpSocket, batch: &[(SocketAddrAny, Vec<u8>); BATCH_MAX], len: usize) {
    let payloads = batch.each_ref().map(|(_, response)| [IoSlice::new(response)]);
    let mut controls: [SendAncillaryBuffer<'_, '_, '_>; BATCH_MAX] = Default::default();
    let mut next = 0..;
    let mut messages = controls.each_mut().map(|control| {
        let i = next.next().unwrap_or(0);
        MMsgHdr::new_with_addr(&batch[i].0, &payloads[i], control)
    });

    let mut sent = 0;
    while sent < len {
        // An error concerns only the first message.
        sent += sendmmsg(socket, &mut messages[sent..len], SendFlags::DONTWAIT).unwrap_or(1).max(1);
    }
}
