//! Reads and writes the simplest HTTP without hyper, whose state machine and timer cost more than a cached response.
//!
//! A request is *simple* if it is an HTTP/1.1 GET without a body that keeps its connection open and arrives in one
//! read. It goes to the same [`Port::handle`] as any other. Nothing is rejected here: every other request, valid or
//! not, is left to hyper byte for byte, and so is every response that needs more than a `Content-Length`.
//!
//! A request that waits here holds one small buffer, where hyper would hold 16 KiB.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};

use axum::BoxError;
use axum::body::{Body, to_bytes};
use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, EXPECT, TRANSFER_ENCODING, UPGRADE};
use http::response::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use seawall_policy::{Clock, Mono};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep};

use super::handoff::Socket;
use super::{Port, Remote, UpgradeSlot, header_name, serve_http};
use crate::exchange::{Exchange, recycle_headers};
use crate::transport::Stream;

/// The size of one read. It holds a browser's head with a few cookies.
const READ_BYTES: usize = 4096;
const HEADERS_MAX: usize = 48;
/// A response body up to this size is copied into a buffer, which keeps its size.
const BODY_BYTES_MAX: usize = 4096;
/// Holds a small response, so that a new buffer does not grow step by step.
const OUTPUT_BYTES: usize = 1024;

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

    let (mut timer, mut date) = (IdleTimer::default(), Date::default());
    loop {
        let deadline = port.clock.coarse() + port.server.limits.head_timeout;
        let input = poll_fn(|cx| match poll_input(&mut socket, cx) {
            Poll::Pending if port.is_draining() || timer.has_expired(cx, deadline, &*port.clock) => {
                Poll::Ready(Ok(Buffers::take()))
            }
            polled => polled,
        });
        let mut buffers = input.await?;
        if socket.unread.is_empty() {
            buffers.release();
            return Ok(socket.stream.shutdown().await?);
        }
        let mut prepared = None;
        if let Some(len) = parse(&socket.unread, &mut buffers.request) {
            let response = {
                let mut handling = pin!(port.handle(&mut buffers.request, remote, upgrade));
                let response = poll_fn(|cx| match handling.as_mut().poll(cx) {
                    Poll::Pending if !port.server.limits.half_close && socket.unread.len() == len => {
                        poll_closed(&mut socket, cx).map(|()| None)
                    }
                    polled => polled.map(Some),
                });
                let Some(response) = response.await else { return Ok(()) };
                response
            };
            if let Some(body_len) = encodable_len(&response).filter(|_| !port.is_draining()) {
                // An empty slice would keep the buffer from being reused.
                socket.unread =
                    if len < socket.unread.len() { socket.unread.slice(len..) } else { Bytes::new() };
                let (head, body) = response.into_parts();
                encode(&head, body_len, date.now(&*port.clock), &mut buffers.output);
                recycle_headers(head.headers);
                if body_len > BODY_BYTES_MAX as u64 {
                    write_large(&mut socket.stream, &buffers.output, body, body_len).await?;
                } else {
                    if !body.is_end_stream() {
                        buffers.output.extend_from_slice(&to_bytes(body, BODY_BYTES_MAX).await?);
                    }
                    socket.stream.write_all(&buffers.output).await?;
                }
                buffers.release();
                socket.stream.flush().await?;
                continue;
            }
            prepared = Some(response);
        }
        buffers.release();
        match Box::pin(serve_http(port, socket, prepared, remote, upgrade)).await? {
            Some(returned) => socket = returned,
            None => return Ok(()),
        }
    }
}

/// The memory for one request. A thread's connections take turns with it, so it stays in the CPU's cache and an idle
/// connection holds none. While a request waits, the next one allocates its own.
#[derive(Default)]
struct Buffers {
    input: BytesMut,
    request: Request<Body>,
    output: Vec<u8>,
}

thread_local!(static SPARE: Cell<Option<Box<Buffers>>> = const { Cell::new(None) });

impl Buffers {
    fn take() -> Box<Buffers> {
        SPARE.take().unwrap_or_default()
    }

    fn release(mut self: Box<Self>) {
        self.request.headers_mut().clear();
        *self.request.uri_mut() = Uri::default();
        self.output.clear();
        SPARE.set(Some(self));
    }
}

/// Waits until `socket` has unread input, or has ended.
fn poll_input(socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<Box<Buffers>>> {
    let mut buffers = Buffers::take();
    if socket.unread.is_empty() {
        buffers.input.reserve(READ_BYTES);
        if pin!(socket.stream.read_buf(&mut buffers.input)).poll(cx)?.is_pending() {
            SPARE.set(Some(buffers));
            return Poll::Pending;
        }
        socket.unread = buffers.input.split().freeze();
    }
    Poll::Ready(Ok(buffers))
}

/// Ready once the client has closed the connection. If it sends another request instead, the first byte is kept, and
/// the caller must stop polling.
fn poll_closed(socket: &mut Socket, cx: &mut Context<'_>) -> Poll<()> {
    let mut byte = [0];
    if !matches!(ready!(pin!(socket.stream.read(&mut byte)).poll(cx)), Ok(1)) {
        return Poll::Ready(());
    }
    socket.unread = [&socket.unread, &byte[..]].concat().into();
    Poll::Pending
}

/// Writes `head`, and then a body of `len` bytes without copying it.
async fn write_large(
    stream: &mut Stream,
    mut head: &[u8],
    mut body: Body,
    mut len: u64,
) -> Result<(), BoxError> {
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        len = len.checked_sub(data.len() as u64).ok_or("the response is longer than it declared")?;
        stream.write_all_buf(&mut Buf::chain(std::mem::take(&mut head), data)).await?;
    }
    if len == 0 { Ok(()) } else { Err("the response is shorter than it declared".into()) }
}

/// If `input` starts with a simple request, stores it in the empty `request` and returns its length. Uses hyper's parsers.
pub fn parse(input: &Bytes, request: &mut Request<Body>) -> Option<usize> {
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
    for header in &*head.headers {
        let name = header_name::parse(header.name)?;
        headers.append(name, HeaderValue::from_maybe_shared(input.slice_ref(header.value)).ok()?);
    }
    is_simple(request).then_some(len)
}

/// The length of the body, if this module can write the response.
fn encodable_len(response: &Response<Body>) -> Option<u64> {
    let status = response.status();
    let needs_hyper = status.is_informational()
        || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
        || response.headers().keys().any(|name| matches!(*name, CONNECTION | TRANSFER_ENCODING | DATE));
    response.body().size_hint().exact().filter(|_| !needs_hyper)
}

fn encode(head: &Parts, body_len: u64, date: &[u8], output: &mut Vec<u8>) {
    output.reserve(OUTPUT_BYTES);

    let (code, reason) = (head.status.as_str(), head.status.canonical_reason().unwrap_or_default());
    extend(output, [b"HTTP/1.1 ", code.as_bytes(), b" ", reason.as_bytes()]);
    for (name, value) in head.headers.iter().filter(|(name, _)| **name != CONTENT_LENGTH) {
        extend(output, [b"\r\n", name.as_str().as_bytes(), b": ", value.as_bytes()]);
    }
    extend(output, [b"\r\ncontent-length: ", itoa::Buffer::new().format(body_len).as_bytes()]);
    extend(output, [b"\r\ndate: ", date, b"\r\n\r\n"]);
}

/// Inlined, so that the constant pieces need no call of `memcpy`.
#[inline(always)]
fn extend<const N: usize>(output: &mut Vec<u8>, pieces: [&[u8]; N]) {
    for piece in pieces {
        output.extend_from_slice(piece);
    }
}

/// The value of the `Date` header, formatted once a second.
#[derive(Default)]
struct Date {
    text: [u8; "Thu, 01 Jan 1970 00:00:00 GMT".len()],
    until: Mono,
}

impl Date {
    fn now(&mut self, clock: &dyn Clock) -> &[u8] {
        let now = clock.coarse();
        if now >= self.until {
            let wall = u64::try_from(clock.wall().0).unwrap_or(0);
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(wall));
            self.text.copy_from_slice(text.as_bytes());
            self.until = now + Duration::from_millis(1000 - wall % 1000);
        }
        &self.text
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
