//! A pipelining RESP client: many callers share one connection.
//!
//! ```text
//! callers ─ Pipeline ─▶ writer: batches into one write ─▶ server ─▶ reader: splits the replies ─▶ callers
//! ```
//!
//! ## Why a custom client
//!
//! A feed page is one pipeline whose replies hold about 500 values. A client that allocates a string for each
//! spends more time than the server does. Here the replies are one slice of the read buffer, which the caller
//! iterates over ([`Replies`]).
//!
//! ## Limits
//!
//! There is no retry or reconnect: a broken connection fails all pending pipelines and stays closed. Replies
//! arrive in command order, so use a separate connection to avoid head-of-line blocking.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use seawall_resp::number::{Digits, push_int};
use seawall_resp::parser::{Replies, ReplyScanner, Value};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::trace;
use crate::tasks::Tasks;
use crate::trace::{Kind, Span};
use crate::transport::{Connector, Stream};

/// Pipelines queued for sending on one connection. Further callers wait.
const QUEUE_MAX: usize = 1_024;
/// The writer stops adding queued pipelines to a write once it reaches this size.
const WRITE_MAX: usize = 64 << 10;
const READ_CAPACITY: usize = 16 << 10;
/// Room for about three short commands. Growing to this size from nothing takes five reallocations.
const PIPELINE_CAPACITY: usize = 256;
/// Read timeout while a reply is pending. A silent peer is detected after one to two of these periods.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the replies to one pipeline.
const REPLY_MAX: usize = 64 << 20;
/// Maximum length of the reply to `AUTH` or `PING`.
const STATUS_LINE_MAX: usize = 1024;

/// Commands that are sent together.
#[derive(Debug, Clone, Default)]
pub struct Pipeline {
    bytes: Vec<u8>,
    commands: usize,
}

impl Pipeline {
    /// Creates an empty pipeline.
    #[must_use]
    pub fn new() -> Pipeline {
        Pipeline { bytes: Vec::with_capacity(PIPELINE_CAPACITY), commands: 0 }
    }

    /// Starts a command with `arg_count` arguments, including its name. Exactly that many must be appended
    /// next.
    #[inline]
    pub fn command(&mut self, arg_count: usize) -> &mut Pipeline {
        self.commands += 1;
        self.push_header(b'*', arg_count);
        self
    }

    /// Appends an argument.
    #[inline]
    pub fn arg(&mut self, arg: impl AsRef<[u8]>) -> &mut Pipeline {
        let arg = arg.as_ref();
        self.push_header(b'$', arg.len());
        self.bytes.extend_from_slice(arg);
        self.bytes.extend_from_slice(b"\r\n");
        self
    }

    /// Appends an integer argument.
    #[inline]
    pub fn number(&mut self, number: u64) -> &mut Pipeline {
        self.arg(Digits::of(number).text())
    }

    /// Appends one argument per integer.
    pub fn numbers(&mut self, numbers: impl IntoIterator<Item = u64>) -> &mut Pipeline {
        for number in numbers {
            self.number(number);
        }
        self
    }

    /// The number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands
    }

    /// Whether the pipeline has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    fn push_header(&mut self, marker: u8, number: usize) {
        self.bytes.push(marker);
        push_int(&mut self.bytes, i64::try_from(number).unwrap_or(i64::MAX));
        self.bytes.extend_from_slice(b"\r\n");
    }
}

/// The replies to a pipeline, one per command, in order.
#[derive(Debug, Clone)]
pub struct PipelineReplies(Bytes);

impl PipelineReplies {
    /// Iterates over the reply values.
    #[must_use]
    pub fn values(&self) -> Replies<'_> {
        Replies::new(&self.0)
    }

    /// Returns false only if no reply is an error. Much cheaper than parsing the replies.
    #[must_use]
    pub fn may_have_error(&self) -> bool {
        self.0.contains(&b'-')
    }
}

/// The connection closed before the replies arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PipelineError {
    /// Nothing was sent.
    #[error("the connection was closed before anything was sent")]
    Unsent,
    /// Some or all of the pipeline may have been sent, so its outcome is unknown.
    #[error("the connection failed before the reply arrived")]
    Unanswered,
}

struct QueuedPipeline {
    pipeline: Pipeline,
    reply_tx: oneshot::Sender<PipelineReplies>,
}

/// The command count and reply channel of each sent pipeline, in send order.
type PendingReplies = Arc<Mutex<VecDeque<(usize, oneshot::Sender<PipelineReplies>)>>>;

/// An open connection. Cheap to clone; closed when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Connection {
    queue: mpsc::Sender<QueuedPipeline>,
    is_closed: Arc<AtomicBool>,
    /// The server, if sampled pipelines carry their trace context to it.
    traced: Option<SocketAddr>,
}

impl Connection {
    /// Connects within `connect_timeout`, without TLS or a token.
    ///
    /// # Errors
    /// The connection failed or timed out.
    pub async fn open(addr: SocketAddr, connect_timeout: Duration, tasks: &Tasks) -> io::Result<Connection> {
        let stream = timeout(connect_timeout, Connector::default().connect(addr)).await??;
        Ok(Connection::start(stream, addr, tasks))
    }

    /// Connects, authenticates with `token` and checks that the server accepts reads, all within `connect_timeout`.
    /// A server that needs no password accepts any token.
    ///
    /// # Errors
    /// The connection failed or timed out. The kind is `PermissionDenied` if the server refused the token or requires
    /// one, and the message then includes its reply.
    pub async fn connect(
        connector: &Connector,
        addr: SocketAddr,
        token: Option<&str>,
        connect_timeout: Duration,
        tasks: &Tasks,
    ) -> io::Result<Connection> {
        let connect = async {
            let mut stream = connector.connect(addr).await?;
            authenticate(&mut stream, token).await.map(|()| stream)
        };
        let connection = Connection::start(timeout(connect_timeout, connect).await??, addr, tasks);
        Ok(Connection { traced: connector.sends_trace_context.then_some(addr), ..connection })
    }

    fn start(stream: Stream, addr: SocketAddr, tasks: &Tasks) -> Connection {
        match stream {
            // These halves need no lock.
            Stream::Plain(tcp) => Connection::spawn(tcp.into_split(), addr, tasks),
            tls => Connection::spawn(tokio::io::split(tls), addr, tasks),
        }
    }

    fn spawn(
        (read, mut write): (
            impl AsyncRead + Unpin + Send + 'static,
            impl AsyncWrite + Unpin + Send + 'static,
        ),
        addr: SocketAddr,
        tasks: &Tasks,
    ) -> Connection {
        let (queue, queue_rx) = mpsc::channel(QUEUE_MAX);
        let (pending, is_closed) = (PendingReplies::default(), Arc::new(AtomicBool::new(false)));
        let (reader_pending, reader_closed) = (pending.clone(), is_closed.clone());
        let writer_closed = is_closed.clone();
        tasks.connection("resp-client-write", async move {
            write_loop(&mut write, queue_rx, pending, writer_closed).await;
            // The server then closes its side, which ends the reader.
            drop(timeout(READ_TIMEOUT, write.shutdown()).await);
        });
        tasks.connection("resp-client-read", async move {
            if let Err(error) = read_loop(read, &reader_pending, READ_TIMEOUT).await {
                tracing::debug!(%addr, %error, "connection to a RESP server closed");
            }
            reader_closed.store(true, Ordering::Release);
            // Dropping the senders fails the pending callers.
            lock(&reader_pending).clear();
        });
        Connection { queue, is_closed, traced: None }
    }

    /// Whether the connection has failed or was closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Sends a pipeline and waits for all its replies. Once queued, the commands run even if this future is
    /// dropped.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send(&self, pipeline: Pipeline) -> Result<PipelineReplies, PipelineError> {
        if pipeline.is_empty() {
            return Ok(PipelineReplies(Bytes::new()));
        }
        if let Some(addr) = self.traced {
            let span = Span::start(Kind::Client, "RESP");
            if span.is_recording() {
                span.set_server(addr);
                return Box::pin(self.send_traced(pipeline, span)).await;
            }
        }
        self.send_plain(pipeline).await
    }

    async fn send_traced(&self, pipeline: Pipeline, span: Span) -> Result<PipelineReplies, PipelineError> {
        let Some(context) = span.context() else { return self.send_plain(pipeline).await };
        let first = Replies::new(&pipeline.bytes).nth(1).and_then(Value::text);
        trace::describe(&span, first.unwrap_or_default(), pipeline.commands);
        let mut announced = trace::announce(context, pipeline.commands);
        announced.bytes.extend_from_slice(&pipeline.bytes);
        announced.commands += pipeline.commands;
        // Stands if the caller stops waiting.
        span.fail("cancelled");
        let PipelineReplies(all) =
            self.send_plain(announced).await.inspect_err(|_| span.fail("unreachable"))?;
        span.clear_failure();
        let announcement_end = ReplyScanner::new(1).end(&all).ok().flatten();
        Ok(PipelineReplies(all.slice(announcement_end.ok_or(PipelineError::Unanswered)?..)))
    }

    async fn send_plain(&self, pipeline: Pipeline) -> Result<PipelineReplies, PipelineError> {
        if self.is_closed() {
            return Err(PipelineError::Unsent);
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        self.queue.send(QueuedPipeline { pipeline, reply_tx }).await.map_err(|_| PipelineError::Unsent)?;
        reply_rx.await.map_err(|_| PipelineError::Unanswered)
    }
}

/// Sends `AUTH` and `PING` in one round trip.
async fn authenticate(stream: &mut Stream, token: Option<&str>) -> io::Result<()> {
    let mut pipeline = Pipeline::new();
    if let Some(token) = token {
        // With the user name, a server without a password replies OK instead of an error.
        pipeline.command(3).arg("AUTH").arg("default").arg(token);
    }
    pipeline.command(1).arg("PING");
    stream.write_all(&pipeline.bytes).await?;
    stream.flush().await?;
    for _ in 0..pipeline.commands {
        let line = read_status_line(stream).await?;
        if line.starts_with('+') {
            continue;
        }
        let reply = line.trim_start_matches('-');
        // A server that does not know `AUTH` quotes its arguments.
        let reply = reply.split(", with args").next().unwrap_or_default().replace(char::is_control, " ");
        let denied = |cause| io::Error::new(io::ErrorKind::PermissionDenied, format!("{cause}: {reply}"));
        return Err(match line.split(' ').next() {
            Some("-WRONGPASS" | "-NOPERM") => denied("the server refused the token"),
            Some("-NOAUTH") => denied("the server requires a token"),
            _ => io::Error::other(format!("the server refused the connection: {reply}")),
        });
    }
    Ok(())
}

/// Reads byte by byte, so that nothing after the line is consumed.
async fn read_status_line(stream: &mut Stream) -> io::Result<String> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") && line.len() < STATUS_LINE_MAX {
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// Batches the queued pipelines into writes.
async fn write_loop(
    writer: &mut (impl AsyncWrite + Unpin),
    mut queue_rx: mpsc::Receiver<QueuedPipeline>,
    pending: PendingReplies,
    is_closed: Arc<AtomicBool>,
) {
    while let Some(first) = queue_rx.recv().await {
        // Let other ready callers enqueue first. Under load, many then share one write, one read and their
        // system calls.
        tokio::task::yield_now().await;
        let mut next = Some(first);
        let mut bytes = Vec::new();
        while let Some(QueuedPipeline { pipeline, reply_tx }) = next.take() {
            // Register before sending: the reply may arrive before the write returns.
            lock(&pending).push_back((pipeline.commands, reply_tx));
            if bytes.is_empty() {
                bytes = pipeline.bytes;
            } else {
                bytes.extend_from_slice(&pipeline.bytes);
            }
            if bytes.len() < WRITE_MAX {
                next = queue_rx.try_recv().ok();
            }
        }
        let is_sent = writer.write_all(&bytes).await.is_ok() && writer.flush().await.is_ok();
        // Once the reader has exited, a caller registered since then would wait forever.
        if !is_sent || is_closed.load(Ordering::Acquire) {
            is_closed.store(true, Ordering::Release);
            lock(&pending).clear();
            return;
        }
    }
}

/// Delivers replies to the pending callers until the connection ends.
async fn read_loop(
    mut reader: impl AsyncRead + Unpin,
    pending: &PendingReplies,
    read_timeout: Duration,
) -> io::Result<()> {
    let invalid_data = |message: &'static str| io::Error::new(io::ErrorKind::InvalidData, message);
    let mut bytes = BytesMut::new();
    let mut next: Option<(ReplyScanner, oneshot::Sender<PipelineReplies>)> = None;
    let mut is_overdue = false;
    loop {
        bytes.reserve(READ_CAPACITY);
        let read = match timeout(read_timeout, reader.read_buf(&mut bytes)).await {
            Ok(read) => read?,
            // Without this, a vanished peer would go unnoticed until TCP gives up, minutes later.
            Err(_) if is_overdue => return Err(io::ErrorKind::TimedOut.into()),
            Err(_) => {
                // The pending request may have just been sent after a long idle period, so allow another full
                // timeout.
                is_overdue = next.is_some() || !lock(pending).is_empty();
                continue;
            }
        };
        is_overdue = false;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while !bytes.is_empty() {
            if next.is_none() {
                next = lock(pending)
                    .pop_front()
                    .map(|(commands, reply_tx)| (ReplyScanner::new(commands), reply_tx));
            }
            let Some((scanner, _)) = &mut next else { return Err(invalid_data("unsolicited reply")) };
            match scanner.end(&bytes).map_err(|_| invalid_data("malformed RESP reply"))? {
                None if bytes.len() > REPLY_MAX => return Err(invalid_data("reply too large")),
                None => break,
                Some(end) => {
                    let replies = PipelineReplies(bytes.split_to(end).freeze());
                    if let Some((_, reply_tx)) = next.take() {
                        // The caller may have gone.
                        drop(reply_tx.send(replies));
                    }
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[doc(hidden)]
#[deprecated = "use `PipelineReplies`"]
pub type Answered = PipelineReplies;

#[doc(hidden)]
#[deprecated = "use `PipelineError`"]
pub use self::PipelineError as Lost;

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn error_in_any_position_is_noticed_without_parsing() {
        for (replies, expected) in
            [("+OK\r\n*1\r\n:7\r\n", false), ("-LATE\r\n:7\r\n", true), ("*1\r\n:7\r\n-LOADING\r\n", true)]
        {
            assert_eq!(PipelineReplies(Bytes::from(replies)).may_have_error(), expected, "{replies}");
        }
    }

    #[tokio::test]
    async fn read_timeout_ignores_idle_time_and_detects_silent_peer() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let (client, server) =
            tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let ((read, _write), mut server) = (client.unwrap().into_split(), server.unwrap().0);
        let (pending, read_timeout) = (PendingReplies::default(), Duration::from_millis(400));
        let register = || {
            let (reply_tx, reply_rx) = oneshot::channel();
            lock(&pending).push_back((1, reply_tx));
            reply_rx
        };
        let started = tokio::time::Instant::now();
        let mut reading = std::pin::pin!(read_loop(read, &pending, read_timeout));
        let request = async {
            tokio::time::sleep(read_timeout * 3 / 4).await;
            let reply_rx = register();
            tokio::time::sleep(read_timeout / 2).await;
            server.write_all(b"+OK\r\n").await.unwrap();
            reply_rx.await.unwrap()
        };
        tokio::select! {
            ended = &mut reading => {
                // Right only if the test stalled, so that the request went unanswered for a whole timeout.
                assert!(started.elapsed() >= read_timeout * 7 / 4, "{ended:?}");
                assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
                return;
            }
            replies = request => assert_eq!(replies.values().next(), Some(Value::Word(b"OK"))),
        }
        let _never = register();
        assert_eq!(reading.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn pipeline_encodes_commands_in_order() {
        let mut pipeline = Pipeline::new();
        pipeline.command(2).arg("GET").arg("a b");
        pipeline.command(3).arg("OBJ.MGET").numbers([42, 7]);
        assert_eq!(pipeline.len(), 2);
        let expected = b"*2\r\n$3\r\nGET\r\n$3\r\na b\r\n*3\r\n$8\r\nOBJ.MGET\r\n$2\r\n42\r\n$1\r\n7\r\n";
        assert_eq!(pipeline.bytes, expected);
    }
}
