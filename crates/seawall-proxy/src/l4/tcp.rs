//! One TCP connection: finds a backend, then relays both directions until they end.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::Poll;

use seawall_policy::Clock;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

use super::{Flow, FlowEnd, Rejection, client_hello};
use crate::buffer::Buffer;
use crate::duplex::Duplex;
use crate::handler::{Handler, Target};
use crate::listener::{Mode, Port};
use crate::stream::Stream;
use crate::timer::Timer;

struct Tunnel<F> {
    flow: F,
    client: Stream,
    backend: Stream,
    duplex: Duplex,
}

pub(crate) async fn serve<H: Handler>(port: &Port<H>, stream: TcpStream, peer: SocketAddr) {
    // Boxed, because an established connection needs none of its state.
    let Some(mut tunnel) = Box::pin(establish(port, stream, peer)).await else { return };
    let worker = &*port.worker;
    let (mut timer, mut active_at) = (Timer::default(), worker.clock.now());
    let end = poll_fn(|cx| {
        let end = tunnel.duplex.poll(cx, &mut tunnel.client, &mut tunnel.backend, &worker.pipes);
        let now = worker.clock.coarse();
        let [received, sent] = tunnel.duplex.take_written();
        if received + sent > 0 {
            tunnel.flow.on_transfer(received, sent);
            active_at = now;
        }
        if end.is_pending() && tunnel.flow.poll_shutdown(cx).is_ready() {
            return Poll::Ready(FlowEnd::BackendReset);
        }
        if end.is_pending() && timer.expired(cx, active_at + tunnel.flow.idle_timeout(), now) {
            return Poll::Ready(FlowEnd::TimedOut);
        }
        end
    })
    .await;
    tunnel.duplex.abort_if_truncated(end, &tunnel.client, &tunnel.backend);
    tunnel.flow.on_end(end, worker.clock.now());
}

async fn establish<H: Handler>(
    port: &Port<H>,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> Option<Tunnel<H::Flow>> {
    let (frontend, clock, mut input) = (port.frontend(), &port.worker.clock, Buffer::default());
    let client = port.identify(&frontend, &mut stream, peer, &mut input).await?;
    let mut server_name = None;
    if frontend.mode == Mode::TlsPassthrough {
        let reading = client_hello::server_name(&mut stream, &mut input);
        server_name = port.read_or_reject(&client, Rejection::BadClientHello, reading).await?;
    }
    while let Some(delay) = port.handler.flow_delay(&client, server_name.as_deref(), clock.now()) {
        tokio::time::sleep(delay).await;
    }
    let (mut flow, mut target) = port.handler.on_flow(&client, server_name.as_deref(), clock.now())?;
    let backend = loop {
        if let Err(end) = wait_for_slot(&mut flow, &mut target, &stream, &input, &**clock).await {
            flow.on_end(end, clock.now());
            return None;
        }
        if !target.delay.is_zero() {
            tokio::time::sleep(target.delay).await;
        }
        let connecting = target.endpoint.connect_for(target.client.as_deref(), target.connect_timeout);
        let failure = match connecting.await {
            Ok(backend) => break backend,
            Err(failure) => failure,
        };
        let Some(next) = flow.on_failure(&failure, clock.now()) else {
            flow.on_end(FlowEnd::Unreachable, clock.now());
            return None;
        };
        target = next;
    };
    flow.on_established(clock.now());
    Some(Tunnel { flow, client: Stream::Tcp(stream), backend, duplex: Duplex::new(input, Buffer::default()) })
}

/// `input` is what has been read from `client`.
async fn wait_for_slot(
    flow: &mut impl Flow,
    target: &mut Target,
    client: &TcpStream,
    input: &Buffer,
    clock: &dyn Clock,
) -> Result<(), FlowEnd> {
    let Some(until) = flow.queued_until() else { return Ok(()) };
    let mut timer = Timer::default();
    poll_fn(|cx| {
        let now = clock.now();
        if flow.poll_slot(cx, target, now).is_ready() {
            return Poll::Ready(Ok(()));
        }
        // A client that closes its side after sending something may still expect it to be delivered.
        let mut byte = [0];
        let peeked = client.poll_peek(cx, &mut ReadBuf::new(&mut byte));
        match peeked {
            Poll::Ready(Ok(0)) if input.is_empty() => Poll::Ready(Err(FlowEnd::ClientReset)),
            Poll::Ready(Err(_)) => Poll::Ready(Err(FlowEnd::ClientReset)),
            _ if timer.expired(cx, until, now) => Poll::Ready(Err(FlowEnd::Unreachable)),
            _ => Poll::Pending,
        }
    })
    .await
}
