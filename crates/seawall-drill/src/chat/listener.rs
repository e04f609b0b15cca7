//! A gateway client that behaves like a stock library: it identifies once, sends heartbeats, and resumes from
//! the last sequence number after every disconnect. It identifies again only after an invalid session and
//! then, like those libraries, does not fetch missed messages.
//!
//! Given several servers, it also leaves a silent one within seconds. A stock library, with a heartbeat every 41 s,
//! would take a minute, and a drill would measure the client.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::endpoint::{self, Endpoint};
use serde_json::{Value as Json, json};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::ChatMessage;

/// GUILDS, GUILD_MESSAGES, MESSAGE_CONTENT.
const INTENTS: u64 = 1 | 1 << 9 | 1 << 15;
/// Range of the reconnect delay in milliseconds, jittered to avoid a thundering herd.
const RECONNECT_DELAY_MS: (u64, u64) = (50, 1_000);
/// Timeout for HELLO.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stock library waits for the TLS and WebSocket handshakes, which a balancer may delay.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// With several servers: the longest heartbeat interval, which is half of the gateway's limit on commands.
const FAILOVER_HEARTBEAT: Duration = Duration::from_secs(1);
/// With several servers: replaces both timeouts, and is also the longest silence of a connection.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// tungstenite clears its buffer before each read. The default of 128 KiB would take CPU time from the servers.
const READ_BYTES: usize = 4096;

/// What one session has received. Can be read while the session runs.
#[derive(Debug, Clone, Default)]
pub struct SessionLog {
    /// Messages in arrival order.
    pub messages: Vec<ChatMessage>,
    /// When each of them arrived.
    pub arrived_at: Vec<Mono>,
    /// Number of READY events: one, unless the session was lost.
    pub identified: u32,
    /// For each READY, how many messages had arrived before it.
    pub identified_after: Vec<usize>,
    /// Number of RESUMED events.
    pub resumed: u32,
    /// Dispatches with a non-consecutive sequence number.
    pub gaps: u32,
    /// Time of the last READY or RESUMED; `None` while disconnected.
    pub live_since: Option<Mono>,
}

/// A running session. Ends with [`Listener::stop`].
pub struct Listener {
    log: Arc<Mutex<SessionLog>>,
    stop: watch::Sender<bool>,
    reconnect: Arc<Notify>,
    task: JoinSet<()>,
}

impl Listener {
    /// Connects, and keeps reconnecting until stopped. Must be called inside a runtime.
    #[must_use]
    pub fn start(endpoint: impl Into<Endpoint>, token: String, seed: u64, clock: Arc<dyn Clock>) -> Listener {
        let log = Arc::<Mutex<SessionLog>>::default();
        let (stop, stopped) = watch::channel(false);
        let rng = Rng::new(seed);
        let endpoint = endpoint.into();
        let server = endpoint.next();
        let state = State {
            endpoint,
            server,
            token,
            clock,
            log: log.clone(),
            session: None,
            path: String::new(),
            seq: 0,
            rng,
            stopped,
        };
        let mut task = JoinSet::new();
        let reconnect = Arc::<Notify>::default();
        task.spawn(state.run(reconnect.clone()));
        Listener { log, stop, reconnect, task }
    }

    /// Drops the connection without a close frame, and opens another without a delay.
    pub fn reconnect(&self) {
        self.reconnect.notify_one();
    }

    /// Number of RESUMED events so far.
    #[must_use]
    pub fn resumes(&self) -> u32 {
        self.log.lock().resumed
    }

    /// Number of READY events so far.
    #[must_use]
    pub fn identifies(&self) -> u32 {
        self.log.lock().identified
    }

    /// The id of the message that arrived last; 0 before the first.
    #[must_use]
    pub fn last_id(&self) -> u64 {
        self.log.lock().messages.last().map_or(0, |message| message.id)
    }

    /// The id and the arrival time of each message.
    #[must_use]
    pub fn arrivals(&self) -> Vec<(u64, Mono)> {
        let log = self.log.lock();
        log.messages.iter().map(|message| message.id).zip(log.arrived_at.iter().copied()).collect()
    }

    /// When the session became live; `None` while disconnected.
    #[must_use]
    pub fn live_since(&self) -> Option<Mono> {
        self.log.lock().live_since
    }

    /// Number of messages received so far.
    #[must_use]
    pub fn count(&self) -> usize {
        self.log.lock().messages.len()
    }

    /// Whether the message with this id has arrived.
    #[must_use]
    pub fn has_received(&self, id: u64) -> bool {
        self.log.lock().messages.iter().rev().any(|m| m.id == id)
    }

    /// Ends the session and returns everything it received.
    ///
    /// # Errors
    /// If the session's task panicked.
    pub async fn stop(mut self) -> Result<SessionLog, JoinError> {
        self.stop.send_replace(true);
        self.task.join_next().await.transpose()?;
        Ok(self.log.lock().clone())
    }
}

struct State {
    endpoint: Endpoint,
    /// The server of the current or next connection.
    server: usize,
    token: String,
    clock: Arc<dyn Clock>,
    log: Arc<Mutex<SessionLog>>,
    /// Id of the session to resume.
    session: Option<String>,
    /// The path of its `resume_gateway_url`, without the first slash.
    path: String,
    seq: u64,
    rng: Rng,
    stopped: watch::Receiver<bool>,
}

type Socket = WebSocketStream<endpoint::Socket>;

impl State {
    async fn run(mut self, reconnect: Arc<Notify>) {
        let mut stopped = self.stopped.clone();
        loop {
            tokio::select! {
                _ = stopped.wait_for(|stop| *stop) => return,
                () = self.run_connection() => {}
                () = reconnect.notified() => {
                    self.update_log(|log| log.live_since = None);
                    continue;
                }
            }
            self.update_log(|log| log.live_since = None);
            let (min, max) = RECONNECT_DELAY_MS;
            let delay = Duration::from_millis(min + self.rng.below(max - min));
            tokio::select! {
                _ = stopped.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(delay) => {}
            }
            self.server = self.endpoint.alternative_to(self.server);
        }
    }

    /// Runs one connection from the handshake until it fails for any reason.
    async fn run_connection(&mut self) {
        let fails_over = self.endpoint.count() > 1;
        let limit = if fails_over { FAILOVER_TIMEOUT } else { TIMEOUT };
        let handshake_limit = if fails_over { FAILOVER_TIMEOUT } else { HANDSHAKE_TIMEOUT };

        let Ok(stream) = self.endpoint.connect(self.server, handshake_limit).await else { return };
        let addr = self.endpoint.addr(self.server).to_string();
        let url = format!("ws://{}/{}?v=10&encoding=json", self.endpoint.host().unwrap_or(&addr), self.path);
        let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
        let handshake = tokio_tungstenite::client_async_with_config(url, stream, Some(config));
        let Ok(Ok((mut socket, _))) = timeout(handshake_limit, handshake).await else {
            return;
        };
        let Ok(Some(hello)) = timeout(limit, next_payload(&mut socket)).await else { return };
        let interval = Duration::from_millis(hello["d"]["heartbeat_interval"].as_u64().unwrap_or(41_250));
        let interval = if fails_over { interval.min(FAILOVER_HEARTBEAT) } else { interval };
        let first = match &self.session {
            Some(id) => json!({"op": 6, "d": {"token": self.token, "session_id": id, "seq": self.seq}}),
            None => json!({"op": 2, "d": {"token": self.token, "intents": INTENTS,
                "properties": {"os": "linux", "browser": "drill", "device": "drill"}}}),
        };
        if send(&mut socket, &first).await.is_none() {
            return;
        }
        // Jitter the first heartbeat so that sessions do not send theirs in lockstep.
        let mut next_heartbeat = self.clock.now() + interval.mul_f64(self.rng.below(1000) as f64 / 1000.0);
        // A takeover from another region can take longer than `limit`, and giving up helps only with another host.
        let has_other_host =
            (0..self.endpoint.count()).any(|server| self.endpoint.addr(server) != self.endpoint.addr(0));
        let mut give_up_at = self.clock.now() + if has_other_host { limit } else { TIMEOUT };
        loop {
            tokio::select! {
                frame = next_payload(&mut socket) => match frame {
                    Some(frame) if self.handle_frame(&frame).is_continue() => give_up_at = self.clock.now() + limit,
                    _ => return,
                },
                () = tokio::time::sleep(give_up_at.since(self.clock.now())), if fails_over => return,
                () = tokio::time::sleep(next_heartbeat.since(self.clock.now())) => {
                    if send(&mut socket, &json!({"op": 1, "d": self.seq})).await.is_none() {
                        return;
                    }
                    next_heartbeat = self.clock.now() + interval;
                }
            }
        }
    }

    fn handle_frame(&mut self, frame: &Json) -> ControlFlow<()> {
        match frame["op"].as_u64() {
            Some(0) => self.dispatch(frame),
            Some(7) => return ControlFlow::Break(()),
            Some(9) => {
                if frame["d"] != json!(true) {
                    self.session = None;
                    self.seq = 0;
                }
                return ControlFlow::Break(());
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn dispatch(&mut self, frame: &Json) {
        let seq = frame["s"].as_u64().unwrap_or(0);
        let is_consecutive = seq == self.seq + 1;
        // RESUMED is exempt from the gap check: servers differ on whether it gets its own sequence number.
        let name = frame["t"].as_str().unwrap_or_default();
        self.seq = self.seq.max(seq);
        let now = self.clock.now();
        match name {
            "READY" => {
                let url = frame["d"]["resume_gateway_url"].as_str().unwrap_or_default();
                self.path = url.splitn(4, '/').nth(3).unwrap_or_default().to_owned();
                self.session = frame["d"]["session_id"].as_str().map(str::to_owned);
                self.update_log(|log| {
                    log.identified += 1;
                    log.identified_after.push(log.messages.len());
                    log.live_since = Some(now);
                });
            }
            "RESUMED" => self.update_log(|log| {
                log.resumed += 1;
                log.live_since = Some(now);
            }),
            name => self.update_log(|log| {
                log.gaps += u32::from(!is_consecutive);
                if name == "MESSAGE_CREATE" {
                    log.messages.extend(ChatMessage::from_json(&frame["d"]));
                    log.arrived_at.resize(log.messages.len(), now);
                }
            }),
        }
    }

    fn update_log(&self, update: impl FnOnce(&mut SessionLog)) {
        update(&mut self.log.lock());
    }
}

async fn send(socket: &mut Socket, frame: &Json) -> Option<()> {
    socket.send(Message::text(frame.to_string())).await.ok()
}

/// The next payload, or `None` once the connection has ended for any reason.
async fn next_payload(socket: &mut Socket) -> Option<Json> {
    loop {
        match socket.next().await?.ok()? {
            Message::Text(text) => return serde_json::from_str(&text).ok(),
            Message::Close(_) => return None,
            _ => {}
        }
    }
}
