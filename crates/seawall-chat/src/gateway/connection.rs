//! The write half of a connection. Any task writes to the socket directly, without a queue.
//!
//! Bytes that the socket does not accept are buffered, and the connection's own task writes them when it
//! becomes writable. Meanwhile dispatches stay in the ring, so the buffer holds at most one write of
//! dispatches and the responses to the client's few events.
//!
//! With TLS, the session holds one more write, encrypted, which counts as buffered output. Reads go through the
//! same session, so they take the write lock.

use std::io::{self, IoSlice};
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use seawall_net::exchange::Upgraded;
use seawall_net::server::Connected;
use seawall_net::transport::TlsSession;
use seawall_net::ws::{Opcode, close_frame, header};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::frame::{Codec, write_control};
use super::payload::{CloseReason, RECONNECT};

/// Maximum bytes buffered for a client that is not reading. A write of dispatches is much smaller, and READY
/// and the guilds are sent with backpressure.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// One WebSocket connection.
pub(super) struct Connection {
    pub(super) stream: TcpStream,
    state: Mutex<WriteState>,
    _connected: Option<Connected>,
}

/// The state of the closing handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// A close frame with this code was sent. Nothing may follow it.
    Closing(u16),
    Broken,
}

struct WriteState {
    codec: Codec,
    /// Unsent bytes, starting at `offset`.
    buffer: Vec<u8>,
    offset: usize,
    phase: Phase,
    tls: Option<TlsSession>,
    /// Wakes the connection's task when output is buffered or the connection closes.
    waker: Option<Waker>,
}

/// Exclusive access to the write half.
pub(super) struct WriteGuard<'a> {
    conn: &'a Connection,
    state: MutexGuard<'a, WriteState>,
}

impl Connection {
    /// Takes over an upgraded connection. Also returns the bytes that the client sent before the upgrade
    /// completed.
    pub(super) fn new(mut upgraded: Upgraded, codec: Codec) -> (Connection, bytes::Bytes) {
        let tls = upgraded.take_tls().map(TlsSession::new);
        let Upgraded { stream, unread, connected, .. } = upgraded;
        let conn = Connection::from_stream(stream, codec, Some(connected));
        conn.writer().state.tls = tls;
        (conn, unread)
    }

    /// Wraps a stream. `connected` keeps it counted toward the server's connection limit.
    pub(super) fn from_stream(stream: TcpStream, codec: Codec, connected: Option<Connected>) -> Connection {
        let state =
            WriteState { codec, buffer: Vec::new(), offset: 0, phase: Phase::Open, tls: None, waker: None };
        Connection { stream, state: Mutex::new(state), _connected: connected }
    }

    pub(super) fn writer(&self) -> WriteGuard<'_> {
        WriteGuard { conn: self, state: self.state.lock() }
    }

    /// Ready when there is input to read, buffered output can be written, or the connection is no longer open.
    pub(super) fn poll_io(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Held throughout: once woken, another task may poll, and this call must not overwrite its wakers.
        let mut writer = self.writer();
        if !writer.is_open() || writer.state.tls.as_ref().is_some_and(TlsSession::has_input) {
            return Poll::Ready(());
        }
        let mut ready = self.stream.poll_read_ready(cx);
        if ready.is_pending() && writer.has_buffered() {
            ready = self.stream.poll_write_ready(cx);
        }
        match ready {
            Poll::Pending => writer.state.waker = Some(cx.waker().clone()),
            Poll::Ready(Err(_)) => writer.state.phase = Phase::Broken,
            Poll::Ready(Ok(())) => {}
        }
        ready.map(drop)
    }

    /// Reads the available input without waiting. 0 means end of stream.
    pub(super) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(tls) = &mut self.writer().state.tls {
            return tls.read(&mut Socket(&self.stream), buffer);
        }
        self.stream.try_read(buffer)
    }

    /// Whether the TLS session holds input, for which the socket will not become readable.
    pub(super) fn has_input(&self) -> bool {
        self.writer().state.tls.as_ref().is_some_and(TlsSession::has_input)
    }

    /// Sends a payload that is not from the ring.
    pub(super) fn send(&self, text: &str) {
        let mut writer = self.writer();
        let mut frame = Vec::with_capacity(text.len() + 16);
        write_control(&mut frame, text, writer.codec());
        writer.write(&frame);
    }

    pub(super) fn pong(&self, payload: &[u8]) {
        let mut frame = Vec::with_capacity(payload.len() + 2);
        header(Opcode::Pong, payload.len(), &mut frame);
        frame.extend_from_slice(payload);
        self.writer().write(&frame);
    }

    /// Starts the closing handshake. Returns false if the connection is already closing or broken.
    pub(super) fn close(&self, close: CloseReason) -> bool {
        self.close_with(close.code(), close.reason())
    }

    /// Asks the client to reconnect, and closes the connection.
    pub(super) fn request_reconnect(&self) {
        self.send(RECONNECT);
        self.close(CloseReason::Reconnect("Reconnect."));
    }

    /// Sends a close frame with this code, for example to echo the client's.
    pub(super) fn close_with(&self, code: u16, reason: &str) -> bool {
        let mut frame = Vec::new();
        close_frame(code, reason, &mut frame);
        self.send_close(&frame, code)
    }

    pub(super) fn close_without_code(&self) -> bool {
        let mut frame = Vec::new();
        header(Opcode::Close, 0, &mut frame);
        self.send_close(&frame, 0)
    }

    fn send_close(&self, frame: &[u8], code: u16) -> bool {
        let mut writer = self.writer();
        let was_open = writer.state.phase == Phase::Open;
        if was_open {
            writer.write(frame);
            if writer.state.phase == Phase::Open {
                writer.state.phase = Phase::Closing(code);
            }
        }
        writer.wake();
        was_open
    }

    /// Drops the connection without a close frame, like a network failure.
    pub(super) fn abort(&self) {
        let mut writer = self.writer();
        writer.state.phase = Phase::Broken;
        writer.state.buffer = Vec::new();
        writer.wake();
    }

    pub(super) fn phase(&self) -> Phase {
        self.writer().state.phase
    }

    /// Whether the peer is known to have closed its side, as far as can be detected without reading.
    pub(super) async fn is_peer_closed(&self) -> bool {
        tokio::select! {
            biased;
            ready = self.stream.ready(Interest::READABLE) => ready.is_ok_and(|ready| ready.is_read_closed()),
            () = std::future::ready(()) => false,
        }
    }

    /// Whether output is waiting for the socket to become writable.
    pub(super) fn has_buffered(&self) -> bool {
        self.writer().has_buffered()
    }

    /// Writes as much buffered output as the socket accepts.
    pub(super) fn write_buffered(&self) {
        let mut writer = self.writer();
        if let Some(tls) = &mut writer.state.tls
            && tls.flush(&mut Socket(&self.stream)).is_err_and(|e| e.kind() != io::ErrorKind::WouldBlock)
        {
            drop(writer);
            return self.abort();
        }
        let buffer = std::mem::take(&mut writer.state.buffer);
        let offset = std::mem::take(&mut writer.state.offset);
        if let Some(rest) = buffer.get(offset..).filter(|rest| !rest.is_empty()) {
            let written = writer.try_write(rest);
            if offset + written < buffer.len() && writer.state.phase != Phase::Broken {
                writer.state.offset = offset + written;
                writer.state.buffer = buffer;
            }
        }
    }

    /// Waits until the buffer is empty or the connection is broken.
    pub(super) async fn drained(&self) {
        while self.has_buffered() && self.phase() != Phase::Broken {
            if self.stream.writable().await.is_err() {
                return self.abort();
            }
            self.write_buffered();
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if let (Some(tls), Phase::Closing(_)) = (&mut state.tls, state.phase) {
            tls.close(&mut Socket(&self.stream));
        }
    }
}

impl WriteGuard<'_> {
    pub(super) fn codec(&mut self) -> &mut Codec {
        &mut self.state.codec
    }

    pub(super) fn has_buffered(&self) -> bool {
        let WriteState { buffer, offset, phase, tls, .. } = &*self.state;
        *offset < buffer.len()
            || (*phase != Phase::Broken && tls.as_ref().is_some_and(TlsSession::has_output))
    }

    pub(super) fn is_open(&self) -> bool {
        self.state.phase == Phase::Open
    }

    /// Sends complete frames, buffering what the socket does not accept.
    pub(super) fn write(&mut self, frames: &[u8]) {
        if self.state.phase != Phase::Open {
            return;
        }
        let buffered = self.state.buffer.len() - self.state.offset;
        let written = if buffered > 0 { 0 } else { self.try_write(frames) };
        let rest = &frames[written..];
        if self.state.phase == Phase::Broken || (rest.is_empty() && !self.has_buffered()) {
            return;
        }
        // The limit does not apply to a write into an empty buffer, so a single frame may have any size.
        if buffered > 0 && buffered + rest.len() > BUFFER_BYTES_MAX {
            self.state.phase = Phase::Broken;
            self.state.buffer = Vec::new();
        } else {
            self.state.buffer.extend_from_slice(rest);
        }
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.state.waker.take() {
            waker.wake();
        }
    }

    /// Returns the number of bytes that the socket or the TLS session accepted.
    fn try_write(&mut self, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            let accepted = match &mut self.state.tls {
                None => self.conn.stream.try_write(&bytes[written..]),
                Some(tls) => tls.write(&mut Socket(&self.conn.stream), &bytes[written..]),
            };
            match accepted {
                Ok(n) => written += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.state.phase = Phase::Broken;
                    self.wake();
                    break;
                }
            }
        }
        written
    }
}

/// A socket as the TLS session expects it.
struct Socket<'a>(&'a TcpStream);

impl io::Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl io::Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
