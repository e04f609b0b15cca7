//! `seawall chat tail`: a gateway client that prints incoming events.

use std::collections::HashMap;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use seawall_net::clock::SystemClock;
use seawall_net::transport::Stream;
use seawall_policy::retry::{self, Backoff};
use seawall_policy::{Clock, Outcome, Rng};
use serde_json::Value;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{self, Message};

use super::client::ChatClient;
use super::session::{Action, Session, SessionTracker};
use super::{REQUEST_TIMEOUT, TailArgs};
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

/// Heartbeat interval to use if HELLO has none.
const DEFAULT_HEARTBEAT_MS: u64 = 41_250;
/// Close code that keeps the session resumable; 1000 would end it.
const CLOSE_RESUMABLE: u16 = 4000;
/// Maximum number of cached channel names. Other channels are shown by id.
const NAMES_MAX: usize = 10_000;

type Socket = WebSocketStream<Stream>;

pub(super) async fn run(chat: &ChatClient, args: TailArgs) -> Result<(), Failure> {
    let mut tracker = SessionTracker::default();
    if let Some(file) = &args.from_resume {
        tracker.session = Session::load(file)?;
    }
    let printer =
        Printer { json: chat.api.json, channel: args.channel, remaining: args.count, names: HashMap::new() };
    let mut tail = Tail {
        chat,
        token: chat.token()?,
        printer,
        file: args.from_resume,
        tracker,
        shutdown: ShutdownSignals::new()?,
        reconnect_attempts: 0,
    };
    let result = tail.reconnect_loop().await;
    tail.save()?;
    result
}

struct Tail<'a> {
    chat: &'a ChatClient,
    token: String,
    printer: Printer,
    file: Option<PathBuf>,
    tracker: SessionTracker,
    shutdown: ShutdownSignals,
    /// Reconnect attempts since the last READY or RESUMED.
    reconnect_attempts: u32,
}

enum ConnectionEnd {
    /// The command should exit.
    Done,
    /// The connection failed, or the server requested a reconnect.
    Lost,
}

impl Tail<'_> {
    /// Reconnects until a signal arrives, `--count` is reached or standard output closes.
    async fn reconnect_loop(&mut self) -> Result<(), Failure> {
        let mut socket = self.connect().await?;
        let mut rng = Rng::new(SystemClock::new().wall().0.unsigned_abs());
        loop {
            if let ConnectionEnd::Done = self.run_connection(&mut socket, &mut rng).await? {
                // End the session too, unless `--from-resume` will continue it.
                let code = if self.file.is_some() { CLOSE_RESUMABLE.into() } else { CloseCode::Normal };
                close(&mut socket, code).await;
                return Ok(());
            }
            drop(socket);
            self.save()?;
            socket = loop {
                self.reconnect_attempts = self.reconnect_attempts.saturating_add(1);
                if self.reconnect_attempts == 1 {
                    eprintln!("connection lost, reconnecting");
                }
                tokio::select! {
                    () = self.shutdown.recv() => return Ok(()),
                    () = sleep(reconnect_delay(self.reconnect_attempts, &mut rng)) => {}
                }
                if let Ok(socket) = self.connect().await {
                    break socket;
                }
            };
        }
    }

    async fn connect(&self) -> Result<Socket, Failure> {
        let server = &self.chat.api.server;
        let path = self.tracker.session.as_ref().map_or("/", |session| &session.path);
        let scheme = if server.is_tls() { "wss" } else { "ws" };
        let url = format!("{scheme}://{}{path}?v=10&encoding=json", server.address.authority());
        let (stream, _) = server.connect().await?;
        match timeout(REQUEST_TIMEOUT, tokio_tungstenite::client_async(url, stream)).await {
            Ok(Ok((socket, _))) => Ok(socket),
            Ok(Err(tungstenite::Error::Http(response))) => {
                server.check_scheme(response.status(), response.body().as_deref().unwrap_or_default())?;
                let cause = format!("the gateway responded with {}", response.status());
                Err(server.failure(&cause, "check that this is the address of a running chat server"))
            }
            Ok(Err(error)) => Err(server.exchange_error(&error)),
            Err(_) => Err(server.failure("timed out waiting for the gateway", "check `seawall status`")),
        }
    }

    /// Runs one connection, from HELLO until it ends.
    async fn run_connection(&mut self, socket: &mut Socket, rng: &mut Rng) -> Result<ConnectionEnd, Failure> {
        let Ok(Some(Ok(Message::Text(hello)))) = timeout(REQUEST_TIMEOUT, socket.next()).await else {
            return Ok(ConnectionEnd::Lost);
        };
        let hello: Value = serde_json::from_str(&hello).unwrap_or_default();
        let interval = Duration::from_millis(
            hello["d"]["heartbeat_interval"].as_u64().unwrap_or(DEFAULT_HEARTBEAT_MS).max(1),
        );
        if send_frame(socket, &self.tracker.handshake(&self.token)).await.is_none() {
            return Ok(ConnectionEnd::Lost);
        }
        // Jitter the first heartbeat, or clients that were disconnected together would stay synchronized.
        let mut heartbeat = pin!(sleep(interval.mul_f64(rng.unit())));
        let mut acked = true;
        loop {
            let frame = tokio::select! {
                () = self.shutdown.recv() => return Ok(ConnectionEnd::Done),
                () = &mut heartbeat => {
                    // An unacknowledged heartbeat means the connection is dead, even if the socket is still
                    // open.
                    if !acked || send_frame(socket, &self.tracker.heartbeat()).await.is_none() {
                        return Ok(ConnectionEnd::Lost);
                    }
                    acked = false;
                    heartbeat.set(sleep(interval));
                    self.save()?;
                    continue;
                }
                frame = socket.next() => frame,
            };
            let text = match frame {
                Some(Ok(Message::Text(text))) => text,
                Some(Ok(Message::Close(Some(CloseFrame { code, reason })))) => {
                    self.tracker.on_close(code.into(), &reason)?;
                    return Ok(ConnectionEnd::Lost);
                }
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Binary(_))) => continue,
                Some(Ok(_) | Err(_)) | None => return Ok(ConnectionEnd::Lost),
            };
            let Ok(frame) = serde_json::from_str::<Value>(&text) else { return Ok(ConnectionEnd::Lost) };
            match self.tracker.on_frame(&frame) {
                Action::Ignore => {}
                Action::HeartbeatAck => acked = true,
                Action::Reconnect => {
                    close(socket, CLOSE_RESUMABLE.into()).await;
                    if self.tracker.session.is_none() {
                        // The protocol requires a 1 to 5 s wait, so that rejected clients do not all return
                        // at once.
                        sleep(Duration::from_secs(1).mul_f64(1.0 + 4.0 * rng.unit())).await;
                    }
                    return Ok(ConnectionEnd::Lost);
                }
                Action::SendHeartbeat => {
                    if send_frame(socket, &self.tracker.heartbeat()).await.is_none() {
                        return Ok(ConnectionEnd::Lost);
                    }
                }
                Action::Dispatch => {
                    self.report_session(&frame);
                    if !self.print_event(&frame)? {
                        return Ok(ConnectionEnd::Done);
                    }
                }
            }
        }
    }

    /// Reports session state changes on standard error.
    fn report_session(&mut self, frame: &Value) {
        match frame["t"].as_str() {
            Some("READY") => {
                let name = frame["d"]["user"]["username"].as_str().unwrap_or("an unknown user");
                eprintln!("connected as {}", escape(name));
                if std::mem::take(&mut self.tracker.lost) {
                    eprintln!(
                        "the previous session was lost; messages sent in the meantime are only in the \
                         channel history"
                    );
                }
            }
            Some("RESUMED") => eprintln!("resumed"),
            _ => return,
        }
        self.reconnect_attempts = 0;
    }

    /// Prints an event. Returns false if `--count` is reached or standard output is closed.
    fn print_event(&mut self, frame: &Value) -> Result<bool, Failure> {
        self.printer.cache_names(frame);
        let Some(line) = self.printer.format(frame) else { return Ok(true) };
        if !terminal::print_line(&line)? {
            // This event was not printed, so rewind to receive it again on resume.
            if let Some(session) = &mut self.tracker.session {
                session.seq = session.seq.saturating_sub(1);
            }
            return Ok(false);
        }
        Ok(!self.printer.is_done())
    }

    fn save(&self) -> Result<(), Failure> {
        match (&self.file, &self.tracker.session) {
            (Some(file), Some(session)) => session.save(file),
            _ => Ok(()),
        }
    }
}

/// Ignores errors: the server detects the disconnect anyway.
async fn close(socket: &mut Socket, code: CloseCode) {
    drop(timeout(REQUEST_TIMEOUT, socket.close(Some(CloseFrame { code, reason: "".into() }))).await);
}

async fn send_frame(socket: &mut Socket, frame: &Value) -> Option<()> {
    timeout(REQUEST_TIMEOUT, socket.send(Message::text(frame.to_string()))).await.ok()?.ok()
}

/// Returns the delay before reconnecting: 0.5 s doubling to 20 s, with full jitter and no attempt limit.
fn reconnect_delay(failures: u32, rng: &mut Rng) -> Duration {
    let (base, max) = (Duration::from_millis(500), Duration::from_secs(20));
    let backoff = Backoff { base, max, factor: 2.0, ..Backoff::default() };
    let policy = retry::Policy { attempts: retry::ATTEMPTS_MAX, backoff, ..retry::Policy::default() };
    let attempt = failures.min(retry::ATTEMPTS_MAX - 1);
    match policy.next(attempt, Outcome::Unreachable, true, Duration::ZERO, Duration::MAX, rng) {
        retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => after,
        retry::Next::Stop(_) => policy.backoff.max,
    }
}

struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignals {
    fn new() -> Result<Self, Failure> {
        let listen =
            |kind| signal(kind).map_err(|e| Failure::Failed(format!("cannot listen for signals: {e}")));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for either signal. Cancel-safe.
    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Formats dispatch events as output lines.
struct Printer {
    json: bool,
    channel: Option<String>,
    remaining: Option<u64>,
    /// Display names by channel id.
    names: HashMap<String, String>,
}

impl Printer {
    fn cache_names(&mut self, frame: &Value) {
        let d = &frame["d"];
        let to_vec = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let channels = match frame["t"].as_str() {
            Some("READY") => to_vec(&d["private_channels"]),
            Some("GUILD_CREATE") => to_vec(&d["channels"]),
            Some("CHANNEL_CREATE" | "CHANNEL_UPDATE") => vec![d.clone()],
            _ => return,
        };
        for channel in &channels {
            let name = match channel["name"].as_str() {
                Some(name) => format!("#{}", escape(name)),
                None => {
                    format!("@{}", escape(channel["recipients"][0]["username"].as_str().unwrap_or("direct")))
                }
            };
            if let Some(id) = channel["id"].as_str()
                && self.names.len() < NAMES_MAX
            {
                self.names.insert(id.to_owned(), name);
            }
        }
    }

    /// Returns the line for an event, or `None` if it is filtered out.
    fn format(&mut self, frame: &Value) -> Option<String> {
        let d = &frame["d"];
        if self.channel.is_some() && d["channel_id"].as_str() != self.channel.as_deref() {
            return None;
        }
        let line = if self.json {
            terminal::json(frame)
        } else if frame["t"] == "MESSAGE_CREATE" {
            let channel = d["channel_id"].as_str().unwrap_or_default();
            let at = d["timestamp"].as_str().and_then(|t| t.get(..19)).unwrap_or_default().replace('T', " ");
            let name = self.names.get(channel).map_or(channel, String::as_str);
            let author = d["author"]["username"].as_str().unwrap_or_default();
            let content = d["content"].as_str().unwrap_or_default();
            format!("{}  {}  {}: {}", escape(&at), escape(name), escape(author), escape(content))
        } else {
            return None;
        };
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(1));
        Some(line)
    }

    fn is_done(&self) -> bool {
        self.remaining == Some(0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn printer(json: bool, channel: Option<&str>) -> Printer {
        Printer { json, channel: channel.map(str::to_owned), remaining: Some(1), names: HashMap::new() }
    }

    fn message() -> Value {
        json!({"op": 0, "s": 3, "t": "MESSAGE_CREATE", "d": {"channel_id": "11", "content": "a\n\u{1b}[2J",
            "author": {"username": "bob"}, "timestamp": "2026-11-20T14:03:07.000000+00:00"}})
    }

    #[test]
    fn message_is_one_line_with_channel_name() {
        let mut printer = printer(false, None);
        printer
            .cache_names(&json!({"t": "GUILD_CREATE", "d": {"channels": [{"id": "11", "name": "general"}]}}));
        assert_eq!(printer.format(&json!({"t": "TYPING_START", "d": {"channel_id": "11"}})), None);
        let line = printer.format(&message()).unwrap();
        assert_eq!(line, r"2026-11-20 14:03:07  #general  bob: a\n\u{1b}[2J");
        assert!(printer.is_done());
    }

    #[test]
    fn channel_filter_also_applies_to_json() {
        assert_eq!(printer(true, Some("12")).format(&message()), None);
        let line = printer(true, Some("11")).format(&message()).unwrap();
        assert!(!line.contains('\u{1b}') && line.contains(r#""s":3"#), "{line}");
    }

    #[test]
    fn reconnect_delay_grows_up_to_its_cap() {
        let mut rng = Rng::new(1);
        let longest =
            |failures, rng: &mut Rng| (0..200).map(|_| reconnect_delay(failures, rng)).max().unwrap();
        assert!(longest(1, &mut rng) <= Duration::from_millis(500));
        let capped = longest(u32::MAX, &mut rng);
        assert!(capped > Duration::from_secs(15) && capped <= Duration::from_secs(20), "{capped:?}");
    }
}
