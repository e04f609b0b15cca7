//! Reads and writes the simplest HTTP without hyper, whose state machine and timer cost more than a cached response.
//!
//! A request is *simple* if it is an HTTP/1.1 GET without a body that keeps its connection open and arrives in one
//! read. It goes to the same [`Port::handle`] as any other. Nothing is rejected here: every other request, valid or
//! not, is left to hyper byte for byte, and so is every response that needs more than a `Content-Length`.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};

use axum::BoxError;
use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, EXPECT, TRANSFER_ENCODING, UPGRADE};
use http::response::Parts;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use seawall_policy::{Clock, Mono};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep};

use super::handoff::Socket;
use super::{Port, Remote, UpgradeSlot, serve_http};
use crate::exchange::Exchange;

/// The size of one read. It holds a browser's head with a few cookies.
const READ_BYTES: usize = 4096;
const HEADERS_MAX: usize = 48;
/// A response body is copied into the connection's buffer, which keeps its size.
const BODY_BYTES_MAX: usize = 4096;

/// Whether the request is of the kind that this module reads.
pub(super) fn is_simple<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && request.headers().iter().all(|(name, value)| match *name {
            CONTENT_LENGTH | TRANSFER_ENCODING | EXPECT | UPGRADE => false,
            CONNECTION => value.as_bytes().eq_ignore_ascii_case(b"keep-alive"),
            _ => true,
        })
}

/// Serves requests until the connection closes or is upgraded.
pub(super) async fn serve<E: Exchange>(
    port: &Port<E>,
    mut socket: Socket,
    remote: Remote,
    upgrade: &UpgradeSlot,
) -> Result<(), BoxError> {
    // Polled once, so that it wakes this task. Each further poll would take a lock.
    let mut draining = port.draining.subscribe();
    let mut draining = pin!(unconstrained(draining.changed()));
    poll_fn(|cx| Poll::Ready(draining.as_mut().poll(cx).is_ready())).await;

    let (mut input, mut timer, mut encoder) = (BytesMut::new(), IdleTimer::default(), Encoder::default());
    let mut request = Request::default();
    loop {
        if socket.unread.is_empty() {
            // The last request's slices must be dropped before their memory can be reused.
            request.headers_mut().clear();
            (*request.uri_mut(), socket.unread) = Default::default();
            input.reserve(READ_BYTES);
            let deadline = port.clock.coarse() + port.server.limits.head_timeout;
            let mut read = pin!(socket.stream.read_buf(&mut input));
            let read = poll_fn(|cx| match read.as_mut().poll(cx) {
                Poll::Pending if port.is_draining() || timer.has_expired(cx, deadline, &*port.clock) => {
                    Poll::Ready(Ok(0))
                }
                polled => polled,
            });
            if read.await? == 0 {
                return Ok(socket.stream.shutdown().await?);
            }
            socket.unread = input.split().freeze();
        }
        let mut prepared = None;
        if let Some(len) = parse(&socket.unread, &mut request) {
            let response = port.handle(&mut request, remote, upgrade).await;
            if can_encode(&response) && !port.is_draining() {
                socket.unread.advance(len);
                let (head, body) = response.into_parts();
                socket.stream.write_all(encoder.encode(&head, &collect(body).await?, &*port.clock)).await?;
                socket.stream.flush().await?;
                continue;
            }
            prepared = Some(response);
        }
        match Box::pin(serve_http(port, socket, prepared, remote, upgrade)).await? {
            Some(returned) => socket = returned,
            None => return Ok(()),
        }
    }
}

/// If `input` starts with a simple request, stores it in `request` and returns its length. Uses hyper's parsers.
fn parse(input: &Bytes, request: &mut Request<Body>) -> Option<usize> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut []);
    let httparse::Status::Complete(len) = head.parse_with_uninit_headers(input, &mut headers).ok()? else {
        return None;
    };
    if (head.method, head.version) != (Some("GET"), Some(1)) {
        return None;
    }
    *request.uri_mut() = Uri::from_maybe_shared(input.slice_ref(head.path?.as_bytes())).ok()?;
    let headers = request.headers_mut();
    headers.clear();
    for header in &*head.headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        headers.append(name, HeaderValue::from_maybe_shared(input.slice_ref(header.value)).ok()?);
    }
    is_simple(request).then_some(len)
}

fn can_encode(response: &Response<Body>) -> bool {
    let status = response.status();
    !(status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED))
        && response.body().size_hint().exact().is_some_and(|len| len <= BODY_BYTES_MAX as u64)
        && !response.headers().keys().any(|name| matches!(*name, CONNECTION | TRANSFER_ENCODING | DATE))
}

async fn collect(body: Body) -> Result<Bytes, axum::Error> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    axum::body::to_bytes(body, BODY_BYTES_MAX).await
}

#[derive(Default)]
struct Encoder {
    output: Vec<u8>,
    date: String,
    date_until: Mono,
}

impl Encoder {
    fn encode(&mut self, head: &Parts, body: &[u8], clock: &dyn Clock) -> &[u8] {
        let now = clock.coarse();
        if now >= self.date_until {
            let wall = u64::try_from(clock.wall().0).unwrap_or(0);
            self.date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(wall));
            self.date_until = now + Duration::from_millis(1000 - wall % 1000);
        }
        let output = &mut self.output;
        output.clear();
        let (code, reason) = (head.status.as_str(), head.status.canonical_reason().unwrap_or_default());
        extend(output, [b"HTTP/1.1 ", code.as_bytes(), b" ", reason.as_bytes()]);
        for (name, value) in head.headers.iter().filter(|(name, _)| **name != CONTENT_LENGTH) {
            extend(output, [b"\r\n", name.as_str().as_bytes(), b": ", value.as_bytes()]);
        }
        extend(output, [b"\r\ncontent-length: ", itoa::Buffer::new().format(body.len()).as_bytes()]);
        extend(output, [b"\r\ndate: ", self.date.as_bytes(), b"\r\n\r\n", body]);
        output
    }
}

#[inline]
fn extend<const N: usize>(output: &mut Vec<u8>, pieces: [&[u8]; N]) {
    for piece in pieces {
        output.extend_from_slice(piece);
    }
}

/// The idle timeout moves later with every request. Instead of being rescheduled each time, the timer stays armed,
/// and the deadline is checked when it fires.
#[derive(Default)]
struct IdleTimer(Option<Pin<Box<Sleep>>>);

impl IdleTimer {
    /// Unless this returns true, the task is woken no later than `deadline`.
    fn has_expired(&mut self, cx: &mut Context<'_>, deadline: Mono, clock: &dyn Clock) -> bool {
        while self.0.as_ref().is_none_or(|timer| timer.is_elapsed()) {
            let left = deadline.since(clock.coarse());
            if left.is_zero() {
                return true;
            }
            // A task that has used up its scheduling budget would not register its waker otherwise.
            if pin!(unconstrained(self.0.insert(Box::pin(sleep(left))))).poll(cx).is_pending() {
                break;
            }
        }
        false
    }
}
