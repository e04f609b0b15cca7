//! The per-connection task: reads and handles client payloads until either side closes.
//!
//! An idle session holds no buffer and no task (see `park`). Once its socket is readable, a new task reads into a
//! stack buffer and handles complete messages at once. Only IDENTIFY and RESUME wait for the store.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::exchange::Upgraded;
use seawall_net::ws::{Decoder, Event, ProtocolError};
use seawall_policy::Mono;
use tokio::time::timeout;

use super::connection::{Connection, Phase};
use super::env::Env;
use super::flush::Flusher;
use super::frame::{Codec, Compression};
use super::identify::IdentifyHandler;
use super::log::Log;
use super::members::MembersHandler;
use super::pacer::{Handshake, Pacer, Permit};
use super::park::{Unpark, park};
use super::payload::{self, CloseReason, INVALID_SESSION, Op};
use super::reporter::PresenceReporter;
use super::resume::ResumeHandler;
use super::session::{Session, SessionState};
use super::sessions::{HandshakeOutcome, Sessions};

/// Bytes per read. A client payload has at most 4,096.
const READ_BYTES: usize = 4608;
/// Client events allowed per minute (Discord's limit).
const EVENTS_MAX: u32 = 120;
const EVENTS_WINDOW: Duration = Duration::from_secs(60);
/// Presence updates allowed per 20 seconds (Discord's limit). Beyond that, the latest one is reported after a
/// delay.
const PRESENCES_MAX: u32 = 5;
const PRESENCES_WINDOW: Duration = Duration::from_secs(20);
/// How long the peer has to complete the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A queued handshake leaves further input unread for this long, so that responses normally keep their order.
const QUEUED_READ_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectParams {
    /// The requested compression, or `None` if the version, encoding or compression is unsupported.
    pub compression: Option<Compression>,
    /// READY's `resume_gateway_url`, if it differs from the default.
    pub resume_url: Option<String>,
}

impl ConnectParams {
    /// Parses `v`, `encoding` and `compress` from a query string. Missing keys take Discord's defaults.
    #[must_use]
    pub fn parse(query: Option<&str>) -> ConnectParams {
        let mut compression = Compression::None;
        for pair in query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('=')) {
            match pair {
                ("v", "9" | "10") | ("encoding", "json") | ("compress", "") => {}
                ("compress", "zlib-stream") => compression = Compression::Zlib,
                ("compress", "zstd-stream") => compression = Compression::Zstd,
                ("v" | "encoding" | "compress", _) => {
                    return ConnectParams { compression: None, resume_url: None };
                }
                _ => {}
            }
        }
        ConnectParams { compression: Some(compression), resume_url: None }
    }
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseCause {
    /// The client sent a close frame. Codes 1000 and 1001 also end its session.
    ByClient(u16),
    /// The server sent a close frame.
    ByServer(u16),
    /// The connection was lost without a close frame.
    Broken,
}

/// A fixed-window rate limit.
#[derive(Debug, Clone, Copy)]
struct RateWindow {
    started_at: Mono,
    used: u32,
}

impl RateWindow {
    fn new(now: Mono) -> RateWindow {
        RateWindow { started_at: now, used: 0 }
    }

    fn try_acquire(&mut self, now: Mono, max: u32, window: Duration) -> bool {
        if now.since(self.started_at) >= window {
            *self = RateWindow::new(now);
        }
        self.used = self.used.saturating_add(1);
        self.used <= max
    }
}

/// The read-side state of a connection.
struct ReadState {
    decoder: Decoder,
    events: RateWindow,
    presences: RateWindow,
}

/// Client input that the decoder cannot handle inline.
enum Inbound {
    Text(String),
    Closed(CloseCause),
}

/// A connection that has a session.
struct Established {
    handler: Arc<ConnectionHandler>,
    conn: Arc<Connection>,
    session: Arc<Session>,
    reader: ReadState,
}

impl Unpark for Established {
    fn unpark(self) {
        let tasks = self.handler.env.tasks.clone();
        tasks.connection("chat-gateway", self.run(VecDeque::new()));
    }
}

impl Established {
    /// Runs until the connection is idle or closed.
    async fn run(mut self, mut inbound: VecDeque<Inbound>) {
        let (handler, conn) = (self.handler.clone(), self.conn.clone());
        let cause = loop {
            if let Some(cause) = self.handle_inbound(&mut inbound) {
                break cause;
            }
            // This also sends a replay, which would delay other sessions if the sequencer's task did.
            if self.session.lock().is_dirty && !conn.has_buffered() {
                handler.flusher.flush_session(&self.session);
            }
            let Some(ready) = park(self, |cx| conn.poll_io(cx)) else { return };
            self = ready;
            if !handler.do_io(&conn, &mut self.reader, &mut inbound) {
                break match conn.phase() {
                    Phase::Closing(code) => CloseCause::ByServer(code),
                    Phase::Open | Phase::Broken => CloseCause::Broken,
                };
            }
        };
        handler.detach(&conn, &self.session, cause).await;
        handler.close(&conn, cause).await;
    }

    /// Returns a cause if the connection must close.
    fn handle_inbound(&mut self, inbound: &mut VecDeque<Inbound>) -> Option<CloseCause> {
        let Established { handler, conn, session, reader } = self;
        inbound.drain(..).find_map(|next| match next {
            // The server has sent a close frame, so ignore further payloads.
            Inbound::Text(_) if conn.phase() != Phase::Open => None,
            Inbound::Text(text) => {
                handler.handle_payload(conn, session, reader, &text).err().map(|close| reject(conn, close))
            }
            Inbound::Closed(cause) => Some(cause),
        })
    }
}

/// Reads clients' payloads and passes each to the part that handles it.
pub(super) struct ConnectionHandler {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) flusher: Arc<Flusher>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) identify: IdentifyHandler,
    pub(super) resume: ResumeHandler,
    pub(super) members: MembersHandler,
    pub(super) pacer: Pacer,
}

impl ConnectionHandler {
    /// Serves one connection. Returns when it is first idle with a session, or closed.
    pub(super) async fn serve(self: Arc<Self>, upgraded: Upgraded, params: ConnectParams) {
        self.env.metrics.connections.inc();
        let (conn, unread) = Connection::new(upgraded, Codec::new(params.compression.unwrap_or_default()));
        let conn = Arc::new(conn);
        if params.compression.is_none() {
            return self.close(&conn, reject(&conn, CloseReason::InvalidVersion)).await;
        }
        let now = self.env.clock.now();
        let (events, presences) = (RateWindow::new(now), RateWindow::new(now));
        let mut reader = ReadState { decoder: Decoder::default(), events, presences };
        conn.send(&hello(self.env.config.heartbeat_interval));
        match self.handshake(&conn, &mut reader, unread.into(), params.resume_url.as_deref()).await {
            Ok((session, rest)) => Established { handler: self, conn, session, reader }.run(rest).await,
            Err(cause) => self.close(&conn, cause).await,
        }
    }

    async fn close(&self, conn: &Connection, cause: CloseCause) {
        // Echo the close frame only now, so that the client finds its session already ended or detached.
        match cause {
            CloseCause::ByClient(0) => drop(conn.close_without_code()),
            CloseCause::ByClient(code) => drop(conn.close_with(code, "")),
            CloseCause::ByServer(_) | CloseCause::Broken => {}
        }
        self.env.metrics.close(match cause {
            CloseCause::ByClient(code) | CloseCause::ByServer(code) => code,
            CloseCause::Broken => 0,
        });
        if cause != CloseCause::Broken {
            drop(timeout(CLOSE_TIMEOUT, Box::pin(finish_close(conn, cause))).await);
        }
        self.env.metrics.connections.dec();
    }

    /// Detaches the session, and ends it after close code 1000 or 1001. A session that has moved to another
    /// connection or gateway is unaffected.
    async fn detach(&self, conn: &Arc<Connection>, session: &Arc<Session>, cause: CloseCause) {
        let was_attached = session.disconnect(&mut session.lock(), conn, self.env.clock.now());
        if was_attached && matches!(cause, CloseCause::ByClient(1000 | 1001)) {
            self.sessions.end(session);
            Box::pin(self.sessions.delete_record(session)).await;
        }
    }

    /// Runs until the client has a session. Also returns the input that is still unprocessed.
    async fn handshake(
        &self,
        conn: &Arc<Connection>,
        reader: &mut ReadState,
        mut unread: Vec<u8>,
        resume_url: Option<&str>,
    ) -> Result<(Arc<Session>, VecDeque<Inbound>), CloseCause> {
        let mut inbound = VecDeque::new();
        self.decode_bytes(conn, reader, &mut unread, &mut inbound);
        loop {
            while let Some(next) = inbound.pop_front() {
                let text = match next {
                    Inbound::Text(text) => text,
                    Inbound::Closed(cause) => return Err(cause),
                };
                let outcome = match payload::parse(&text, false) {
                    Ok(Op::Heartbeat(_)) => {
                        conn.send(HEARTBEAT_ACK);
                        continue;
                    }
                    Ok(Op::Identify(request)) => {
                        match self.queue(Handshake::Identify, conn, reader, &mut inbound).await? {
                            Some(permit) => {
                                permit.run(Box::pin(self.identify.identify(conn, *request, resume_url))).await
                            }
                            None => Ok(HandshakeOutcome::Invalid),
                        }
                    }
                    Ok(Op::Resume(request)) => {
                        match self.queue(Handshake::Resume, conn, reader, &mut inbound).await? {
                            Some(permit) => permit.run(Box::pin(self.resume.resume(conn, *request))).await,
                            None => Ok(HandshakeOutcome::Invalid),
                        }
                    }
                    Ok(Op::Presence(_) | Op::RequestMembers(_) | Op::Ignored) => {
                        Err(CloseReason::NotAuthenticated)
                    }
                    Err(close) => Err(close),
                };
                match outcome {
                    Ok(HandshakeOutcome::Established(session)) => return Ok((session, inbound)),
                    Ok(HandshakeOutcome::Invalid) => conn.send(INVALID_SESSION),
                    Err(close) => return Err(reject(conn, close)),
                }
            }
            match timeout(self.env.heartbeat_timeout(), self.wait_for_io(conn, reader, &mut inbound)).await {
                Ok(true) => {}
                Ok(false) => return Err(CloseCause::Broken),
                Err(_) => return Err(reject(conn, CloseReason::Reconnect("Heartbeats have stopped."))),
            }
        }
    }

    /// Waits for a handshake's turn. Heartbeats are acknowledged meanwhile, or the client would reconnect and lose its
    /// place.
    async fn queue(
        &self,
        kind: Handshake,
        conn: &Connection,
        reader: &mut ReadState,
        inbound: &mut VecDeque<Inbound>,
    ) -> Result<Option<Permit<'_>>, CloseCause> {
        let mut admitted = pin!(self.pacer.admit(kind));
        if let Ok(permit) = timeout(QUEUED_READ_DELAY, &mut admitted).await {
            return Ok(permit);
        }
        loop {
            for next in std::mem::take(inbound) {
                match next {
                    Inbound::Closed(cause) => return Err(cause),
                    Inbound::Text(text) if matches!(payload::parse(&text, false), Ok(Op::Heartbeat(_))) => {
                        conn.send(HEARTBEAT_ACK);
                    }
                    Inbound::Text(_) => inbound.push_back(next),
                }
            }
            tokio::select! {
                permit = &mut admitted => return Ok(permit),
                is_open = self.wait_for_io(conn, reader, inbound) => if !is_open {
                    return Err(CloseCause::Broken);
                },
            }
        }
    }

    /// Waits for the connection to be ready, then does its reads and writes. Returns false once it is closed.
    async fn wait_for_io(
        &self,
        conn: &Connection,
        reader: &mut ReadState,
        inbound: &mut VecDeque<Inbound>,
    ) -> bool {
        poll_fn(|cx| conn.poll_io(cx)).await;
        self.do_io(conn, reader, inbound)
    }

    /// Does the reads and writes that are possible without waiting. Returns false once the connection is closed.
    fn do_io(&self, conn: &Connection, reader: &mut ReadState, inbound: &mut VecDeque<Inbound>) -> bool {
        conn.write_buffered();
        conn.phase() == Phase::Open && self.read_available(conn, reader, inbound)
    }

    /// Reads available bytes. Returns false on EOF or error. Not `async`, so that the buffer stays out of the
    /// future.
    fn read_available(
        &self,
        conn: &Connection,
        reader: &mut ReadState,
        inbound: &mut VecDeque<Inbound>,
    ) -> bool {
        let mut buffer = [0; READ_BYTES];
        match conn.try_read(&mut buffer) {
            Ok(0) => false,
            Ok(n) => {
                self.decode_bytes(conn, reader, &mut buffer[..n], inbound);
                true
            }
            Err(e) => matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted),
        }
    }

    fn decode_bytes(
        &self,
        conn: &Connection,
        reader: &mut ReadState,
        bytes: &mut [u8],
        inbound: &mut VecDeque<Inbound>,
    ) {
        let now = self.env.clock.now();
        let mut events = reader.decoder.feed(bytes);
        while let Some(event) = events.next() {
            let is_close = matches!(event, Err(_) | Ok(Event::Close { .. }));
            if !is_close && !reader.events.try_acquire(now, EVENTS_MAX, EVENTS_WINDOW) {
                inbound.push_back(Inbound::Closed(reject(conn, CloseReason::RateLimited)));
                return;
            }
            match event {
                Ok(Event::Text(text)) => inbound.push_back(Inbound::Text(text.to_owned())),
                // hikari sends its JSON in binary frames.
                Ok(Event::Binary(bytes)) => inbound.push_back(match std::str::from_utf8(bytes) {
                    Ok(text) => Inbound::Text(text.to_owned()),
                    Err(_) => Inbound::Closed(reject(conn, CloseReason::DecodeError)),
                }),
                Ok(Event::Ping(payload)) => conn.pong(payload),
                Ok(Event::Pong(_)) => {}
                Ok(Event::Close { code, .. }) => {
                    inbound.push_back(Inbound::Closed(CloseCause::ByClient(code.unwrap_or(0))));
                }
                Err(error) => inbound.push_back(Inbound::Closed(reject(conn, protocol_error_close(error)))),
            }
        }
    }

    /// Handles a payload from a client that has a session.
    fn handle_payload(
        &self,
        conn: &Connection,
        session: &Arc<Session>,
        reader: &mut ReadState,
        text: &str,
    ) -> Result<(), CloseReason> {
        match payload::parse(text, true)? {
            Op::Heartbeat(seq) => {
                let mut state = session.lock();
                state.last_seen = self.env.clock.now();
                self.log.skip_if_clean(&mut state);
                if let Some(seq) = seq {
                    let SessionState { acks, cursor, last_seen, .. } = &mut *state;
                    acks.ack(seq, cursor, *last_seen);
                }
                drop(state);
                conn.send(HEARTBEAT_ACK);
            }
            Op::Presence(presence) => {
                let mut state = session.lock();
                state.is_presence_unsaved |= state.presence != presence;
                state.presence = presence;
                drop(state);
                let is_allowed =
                    reader.presences.try_acquire(self.env.clock.now(), PRESENCES_MAX, PRESENCES_WINDOW);
                if is_allowed {
                    self.reporter.queue_report(session);
                } else {
                    session.lock().is_presence_delayed = true;
                }
            }
            Op::RequestMembers(request) => self.members.request_members(session, *request),
            Op::Ignored => {}
            Op::Identify(_) | Op::Resume(_) => return Err(CloseReason::AlreadyAuthenticated),
        }
        Ok(())
    }
}

const HEARTBEAT_ACK: &str = r#"{"op":11,"s":null,"t":null,"d":null}"#;

fn hello(interval: Duration) -> String {
    format!(r#"{{"op":10,"s":null,"t":null,"d":{{"heartbeat_interval":{}}}}}"#, interval.as_millis())
}

fn reject(conn: &Connection, close: CloseReason) -> CloseCause {
    conn.close(close);
    CloseCause::ByServer(close.code())
}

fn protocol_error_close(error: ProtocolError) -> CloseReason {
    match error {
        // Discord's close code for an oversized payload.
        ProtocolError::TooLong { .. } => CloseReason::DecodeError,
        error => CloseReason::WebSocket(error.close_code(), "WebSocket protocol violated."),
    }
}

/// Flushes pending output and waits for the peer to close too, since it may still be reading.
async fn finish_close(conn: &Connection, cause: CloseCause) {
    conn.drained().await;
    if matches!(cause, CloseCause::ByClient(_)) {
        return;
    }
    while (conn.has_input() || conn.stream.readable().await.is_ok()) && discard_input(conn) {}
}

/// Discards input. Returns false once the peer has closed. Not `async`, so that the buffer stays out of the
/// future.
fn discard_input(conn: &Connection) -> bool {
    let mut buffer = [0; READ_BYTES];
    match conn.try_read(&mut buffer) {
        Ok(0) => false,
        // Detect a close frame by its first byte. A decoder is not worth it: EOF follows anyway.
        Ok(n) => buffer[..n].first().is_none_or(|first_byte| first_byte & 0x0f != 0x08),
        Err(e) => e.kind() == io::ErrorKind::WouldBlock,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::fixture::{Fixture, connect, identify, try_resume};

    #[tokio::test]
    async fn closing_a_replaced_connection_keeps_the_session() {
        let fixture = Fixture::new().await;
        let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
        let ((old, _peer), (new, _other)) = (connect().await, connect().await);
        let session = identify(&hub, &old, &ann).await;
        assert!(try_resume(&hub, &new, &ann, &session, 1).await);
        hub.handler.detach(&old, &session, CloseCause::ByClient(1000)).await;
        assert!(hub.log.session(session.id).is_some());
        fixture.record(&session).await;
        hub.handler.detach(&new, &session, CloseCause::ByClient(1000)).await;
        assert!(hub.log.session(session.id).is_none());
    }

    #[test]
    fn only_json_versions_9_and_10_are_supported() {
        let compression = |query: &str| ConnectParams::parse(Some(query)).compression;
        assert_eq!(ConnectParams::parse(None).compression, Some(Compression::None));
        assert_eq!(compression("v=10&encoding=json"), Some(Compression::None));
        assert_eq!(compression("v=9&compress=zlib-stream"), Some(Compression::Zlib));
        assert_eq!(compression("compress=zstd-stream&v=10"), Some(Compression::Zstd));
        assert_eq!(compression("/?v=10&x=1&y"), Some(Compression::None));
        for query in ["v=8", "v=", "v=ten", "encoding=etf", "v=10&compress=lz4", "compress=zlib-stream&v=11"]
        {
            assert_eq!(compression(query), None, "{query}");
        }
    }

    #[test]
    fn rate_limit_resets_after_its_window() {
        let mut limit = RateWindow::new(Mono(0));
        let window = Duration::from_nanos(100);
        assert_eq!([0, 1, 2].map(|n| limit.try_acquire(Mono(n), 2, window)), [true, true, false]);
        assert!(!limit.try_acquire(Mono(99), 2, window) && limit.try_acquire(Mono(100), 2, window));
    }
}
