//! The leader's side: accepts a follower's connection and serves its calls concurrently.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderName, HeaderValue, StatusCode};
use seawall_net::exchange::{Head, InlineResponse, Next, Upgraded};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_net::trace::Span;
use seawall_net::transport::{TlsSession, detect_silence};
use seawall_policy::deadline::Deadline;

use super::connection::{Connection, Socket};
use super::tls::TlsSocket;
use super::{ACCEPTS_TRACE, CALLS_MAX, Call, PROTOCOL, Reply, TOPOLOGY};
use crate::leader::Upstream;

/// Handles a request for [`PATH`](super::PATH).
pub(crate) fn accept(
    upstream: &Upstream,
    host: &Host,
    head: &Head<'_>,
    out: &mut InlineResponse,
) -> Next<Infallible> {
    let is_proxied = head.headers.contains_key("x-forwarded-for");
    if is_proxied || !upstream.ownership().is_from_member(head.headers) {
        let status = if is_proxied { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED };
        let message = "this path accepts only direct calls from processes that share the store";
        return Next::Refuse(Problem::new(status, "peers_only", message));
    }
    if head.headers.get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        return Next::Refuse(Problem::bad_request(format!("use Upgrade: {PROTOCOL}")));
    }
    if head.headers.get(TOPOLOGY).is_none_or(|id| *id != upstream.topology().id()) {
        return Next::Refuse(Problem::unavailable("one of the two processes is reopening its shards"));
    }
    out.header(CONNECTION, HeaderValue::from_static("upgrade"));
    out.header(UPGRADE, HeaderValue::from_static(PROTOCOL));
    out.header(HeaderName::from_static(ACCEPTS_TRACE), HeaderValue::from_static("1"));
    let (upstream, host) = (upstream.clone(), host.clone());
    Next::Upgrade(Box::new(move |upgraded| {
        host.tasks.clone().connection("graph-peer", async move {
            let peer = upgraded.peer;
            tokio::select! {
                Err(error) = serve(&upstream, &host, upgraded) => {
                    tracing::debug!(%peer, %error, "a follower's connection ended");
                }
                _ = upstream.shard_set().until_outdated() => {}
            }
        });
    }))
}

async fn serve(upstream: &Upstream, host: &Host, mut upgraded: Upgraded) -> io::Result<()> {
    let session = upgraded.take_tls();
    let Upgraded { stream: tcp, unread, connected, .. } = upgraded;
    // Draining must not wait for this connection, which serves until the ranges have moved.
    drop(connected);
    detect_silence(&tcp)?;
    let socket: Box<dyn Socket> = match session {
        None => Box::new(tcp),
        Some(session) if host.node().tls.as_ref().is_some_and(|tls| tls.is_peer(&session)) => {
            Box::new(TlsSocket { tcp, session: TlsSession::new(session) })
        }
        Some(_) => return Err(io::Error::other("no node certificate")),
    };
    let (mut connection, mut running) = (Connection::new(socket, &unread), FuturesUnordered::new());
    loop {
        let may_read = running.len() < CALLS_MAX;
        tokio::select! {
            biased;
            Some(reply) = running.next() => connection.push(&reply)?,
            frame = connection.next(may_read) => {
                let Call { id, timeout_ms, schema_revision, request, trace } =
                    rmp_serde::from_slice(&frame?).map_err(io::Error::other)?;
                let deadline = Deadline::after(host.clock.now(), Duration::from_millis(timeout_ms.into()));
                let span = trace.zip(host.node().tracer.as_ref()).map_or_else(Span::default, |(trace, tracer)| {
                    tracer.server_span(crate::NAME, request.span_name(), trace.context())
                });
                running.push(async move {
                    let result = span.run(upstream.serve(request, schema_revision, deadline)).await;
                    Reply { id, schema_revision: upstream.schema_revision(), result }
                });
            }
        }
    }
}
