//! HTTP/2 connections to a backend, shared by the requests of one worker.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use tokio::sync::Mutex;

use super::endpoint::Endpoint;
use super::{CallContext, Pool, Reusable, Upstream};
use crate::body::{Sink, Source};
use crate::handler::{Failure, FailureKind};
use crate::http2::body::{Reader, Writer, into_io};
use crate::http2::{STREAM_WINDOW, convert};
use crate::message::{BodyLength, HEAD_BYTES_MAX, Request, Response};

/// Streams per connection, or fewer if the backend says so. More requests open another connection.
const STREAMS_MAX: usize = 100;
/// Every stream can fill its window, so that slow clients cannot stall the others on a shared connection.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * STREAMS_MAX as u32;
/// Memory for unread DATA frames beyond their data. Exceeding it fails every stream of the connection, so it has
/// room for 16 stalled streams whose windows are full of 8-byte messages.
const SMALL_FRAMES_BYTES_MAX: usize = 128 * 1024 * 1024;
/// HTTP/2 closes without a race, so idle connections can be kept for long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The connections to one endpoint.
#[derive(Default)]
pub(super) struct Connections {
    open: RefCell<Vec<Rc<Connection>>>,
    /// Held while connecting, so that concurrent requests share the new connection.
    connecting: Mutex<()>,
}

/// Each stream holds a reference. Dropping the last one closes the connection.
struct Connection {
    sender: RefCell<SendRequest<Bytes>>,
    /// `None` if it has been used since the last sweep.
    idle_since: Cell<Option<Mono>>,
}

impl Connection {
    fn streams_max(&self) -> usize {
        self.sender.borrow().current_max_send_streams().min(STREAMS_MAX)
    }

    /// False after a GOAWAY or an error.
    fn is_open(&self) -> bool {
        let mut sender = self.sender.borrow().clone();
        !matches!(sender.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
    }
}

impl Connections {
    pub(super) fn checkout(&self, endpoint: &Arc<Endpoint>) -> Option<Box<dyn Upstream>> {
        let has_room = |connection: &&Rc<Connection>| {
            Rc::strong_count(connection) <= connection.streams_max() && connection.is_open()
        };
        self.open.borrow().iter().find(has_room).map(|connection| Stream::boxed(connection, endpoint))
    }

    pub(super) async fn connect(
        &self,
        endpoint: &Arc<Endpoint>,
        timeout: Duration,
        tasks: &Tasks,
    ) -> Result<Box<dyn Upstream>, Failure> {
        // Bounded, or requests to a silent backend would wait for each other's timeouts in turn.
        let _connecting = tokio::time::timeout(timeout, self.connecting.lock()).await.map_err(|_| {
            Failure::new(FailureKind::Timeout, false, format!("no connection within {timeout:?}"))
        })?;
        if let Some(stream) = self.checkout(endpoint) {
            return Ok(stream);
        }

        // The backend refuses streams beyond its limit, so a first connection allows none until it knows that limit.
        let streams_max = self.open.borrow().last().map_or(0, |open| open.streams_max());
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            // Late frames of cancelled streams count toward this limit, which never decays and would fail the
            // streams of all clients.
            .max_local_error_reset_streams(None)
            .initial_max_send_streams(streams_max)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(SMALL_FRAMES_BYTES_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .handshake(endpoint.connect(timeout).await?);
        let (sender, mut driver) =
            handshake.await.map_err(|error| Failure::new(FailureKind::Connect, false, error))?;
        wait_for_streams(&sender, &mut driver, timeout).await?;

        tasks.local("proxy-http2-upstream", async move {
            if let Err(error) = driver.await {
                tracing::debug!(%error, "HTTP/2 connection to a backend failed");
            }
        });
        let connection = Rc::new(Connection { sender: RefCell::new(sender), idle_since: Cell::new(None) });
        self.open.borrow_mut().push(connection.clone());
        Ok(Stream::boxed(&connection, endpoint))
    }

    /// Drops closed and idle connections. Returns whether any remain.
    pub(super) fn sweep(&self, now: Mono) -> bool {
        let mut open = self.open.borrow_mut();
        open.retain(|connection| {
            let is_idle = Rc::strong_count(connection) == 1;
            let since = connection.idle_since.get().filter(|_| is_idle).unwrap_or(now);
            connection.idle_since.set(Some(since));
            connection.is_open() && now.since(since) < IDLE_TIMEOUT
        });
        !open.is_empty()
    }
}

/// Drives a new connection until it may open a stream.
async fn wait_for_streams(
    sender: &SendRequest<Bytes>,
    driver: &mut h2::client::Connection<crate::Stream, Bytes>,
    timeout: Duration,
) -> Result<(), Failure> {
    let waiting = poll_fn(|cx| {
        let detail = match Pin::new(&mut *driver).poll(cx) {
            Poll::Pending if sender.current_max_send_streams() == 0 => return Poll::Pending,
            Poll::Pending => return Poll::Ready(Ok(())),
            Poll::Ready(Ok(())) => "the backend closed the connection before its HTTP/2 settings".to_owned(),
            Poll::Ready(Err(error)) => error.to_string(),
        };
        Poll::Ready(Err(Failure::new(FailureKind::Broken, false, detail)))
    });
    tokio::time::timeout(timeout, waiting).await.map_err(|_| {
        Failure::new(FailureKind::Timeout, false, format!("no HTTP/2 settings within {timeout:?}"))
    })?
}

/// One request on a connection.
struct Stream {
    connection: Rc<Connection>,
    endpoint: Arc<Endpoint>,
    /// `None` if the head could not be sent.
    response: Option<ResponseFuture>,
    writer: Writer,
    reader: Reader,
}

impl Stream {
    fn boxed(connection: &Rc<Connection>, endpoint: &Arc<Endpoint>) -> Box<dyn Upstream> {
        connection.idle_since.set(None);
        let (connection, endpoint) = (connection.clone(), endpoint.clone());
        Box::new(Stream {
            connection,
            endpoint,
            response: None,
            writer: Writer::default(),
            reader: Reader::default(),
        })
    }
}

impl Upstream for Stream {
    fn send_head(&mut self, request: &Request, context: &CallContext) -> io::Result<()> {
        let mut head =
            convert::encode_request(request, self.endpoint.tls.is_some(), &self.endpoint.authority)?;
        context.for_each_field(|name, value| {
            head.headers_mut()
                .extend(value.parse().ok().map(|value| (http::HeaderName::from_static(name), value)));
        });
        let mut sender = self.connection.sender.borrow().clone();
        let (response, body) =
            sender.send_request(head, request.body == BodyLength::None).map_err(into_io)?;
        (self.response, self.writer) = (Some(response), Writer::new(body));
        Ok(())
    }

    fn sink(&mut self) -> &mut dyn Sink {
        &mut self.writer
    }

    fn poll_head(&mut self, cx: &mut Context<'_>, request: &Request) -> Poll<io::Result<Response>> {
        let Some(response) = &mut self.response else {
            return Poll::Ready(Err(io::Error::other("the request could not be sent over HTTP/2")));
        };
        if let Some(interim) = ready!(response.poll_informational(cx)) {
            return Poll::Ready(convert::decode_response(
                &interim.map_err(into_io)?.into_parts().0,
                request,
                true,
            ));
        }
        let (head, body) = ready!(Pin::new(response).poll(cx)).map_err(into_io)?.into_parts();
        let response = convert::decode_response(&head, request, body.is_end_stream());
        self.reader = Reader::for_response(body);
        Poll::Ready(response)
    }

    fn poll_buffered(&mut self, cx: &mut Context<'_>, any: bool) -> Poll<io::Result<()>> {
        self.reader.poll_buffered(cx, any)
    }

    fn source(&mut self) -> &mut dyn Source {
        &mut self.reader
    }

    /// A refused stream, and one above a GOAWAY's last stream, was not processed (RFC 9113 §8.7).
    fn was_reached(&self, error: &io::Error) -> bool {
        let is_refusal = |error: &h2::Error| {
            error.is_remote()
                && (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM))
                && matches!(error.reason(), Some(Reason::NO_ERROR | Reason::REFUSED_STREAM))
        };
        self.response.is_some()
            && !error.get_ref().and_then(|inner| inner.downcast_ref()).is_some_and(is_refusal)
    }

    fn may_be_stale(&self, error: &io::Error) -> bool {
        !self.was_reached(error)
    }

    fn reads_after_response(&self) -> bool {
        false
    }

    fn recycle(self: Box<Self>, _: &Pool, _: Mono) {}

    fn keep(self: Box<Self>, _: Mono) -> Option<Box<dyn Reusable>> {
        Some(Box::new(Idle { connection: self.connection, endpoint: self.endpoint }))
    }
}

/// A private connection between two requests.
struct Idle {
    connection: Rc<Connection>,
    endpoint: Arc<Endpoint>,
}

impl Reusable for Idle {
    fn resume(self: Box<Self>, _: bool, _: Mono) -> Option<Box<dyn Upstream>> {
        self.connection.is_open().then(|| Stream::boxed(&self.connection, &self.endpoint))
    }
}
