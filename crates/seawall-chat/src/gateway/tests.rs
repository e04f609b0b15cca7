//! Tests of a gateway without its background tasks: each test drives every step itself.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upgraded, Upstream};
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners, Purpose};
use seawall_net::node::Node;
use seawall_net::server::{Limits, Server};
use seawall_net::tls::NodeTls;
use seawall_net::transport::Stream;
use seawall_net::ws;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Mono, Wall};
use seawall_store::{Batch, Files, Op, Options, Position};
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::HANG;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

use super::ShedContext;
use super::connection::Connection;
use super::cursor::ClientShard;
use super::entry::{Entry, to_session};
use super::fixture::{TestHub, append, new_cursor};
use super::frame::{Codec, Slot};
use super::hub::HubParts;
use super::payload::{self, CloseReason, Identify, Op as ClientOp};
use super::replay::Replay;
use super::session::Session;
use super::sessions::HandshakeOutcome;
use crate::config::Config;
use crate::degradation::Degradation;
use crate::event::{EventKind, Presence, intents};
use crate::id::Id;
use crate::metrics::Metrics;
use crate::model::{Channel, Guild, Member, Role, User};
use crate::owner::{self, FeedItem};
use crate::permissions::Permissions;
use crate::storage::{Storage, hk_guild, hk_user, make_token, ops, token_hash};

const ANN: Id = Id(3);

/// Accepts WebSocket upgrades and hands the connections to the test.
struct UpgradeCollector(mpsc::UnboundedSender<Upgraded>);

impl Exchange for UpgradeCollector {
    type Held = Infallible;
    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        if let Err(problem) = ws::accept(head, out) {
            return Next::Refuse(problem);
        }
        let upgrades = self.0.clone();
        Next::Upgrade(Box::new(move |upgraded| upgrades.send(upgraded).unwrap()))
    }
    fn on_upstream(&self, pinned: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *pinned {}
    }
    fn on_end(&self, pinned: Infallible, _: Finish, _: Mono) {
        match pinned {}
    }
}

type Socket = WebSocketStream<Stream>;

struct Fixture {
    hub: TestHub,
    storage: Arc<Storage>,
    token: String,
    addr: SocketAddr,
    upgrades: mpsc::UnboundedReceiver<Upgraded>,
    host: Host,
    _data: TempDir,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.host.tasks.stop(Duration::ZERO);
    }
}

impl Fixture {
    /// Makes Ann a member of `guilds`, each given with its channels' sizes in KiB.
    async fn new(config: Config, guilds: &[(Id, &[usize])]) -> Fixture {
        Fixture::on_host(seawall_testkit::host("chat"), config, guilds).await
    }

    async fn on_host(host: Host, config: Config, guilds: &[(Id, &[usize])]) -> Fixture {
        let data = tempfile::tempdir().unwrap();
        let clock = host.clock.clone();
        let files =
            Files::new(Options { data: data.path().to_owned(), clock, seed: 7, plants: Default::default() });
        let storage = Storage::open(files, 1, &host).await.unwrap();
        let bound =
            host.listeners.tcp("test", SocketAddr::from(([127, 0, 0, 1], 0)), Purpose::Proxy).unwrap();
        let addr = bound.addr;
        let owner = owner::start(storage.clone(), Default::default(), &host, addr).await.unwrap();
        let admission = Admission::new(1024, &host.metrics);
        let shed_context = ShedContext {
            admission: admission.clone(),
            degradation: Degradation::new(config.degradation.clone(), host.clock.now(), &host.metrics),
        };
        let parts = HubParts {
            config,
            url: String::new(),
            data_dir: data.path().to_owned(),
            storage: storage.clone(),
            owner,
            positions: [Position(0)].into(),
            metrics: Metrics::new(&host.metrics),
            shed_context,
        };
        let hub = TestHub::new(parts, &host);
        // No sequencer runs here, so do not wait for events.
        hub.sequencer.replica.set_applied(&[Position(u64::MAX)]);
        let (upgrade_tx, upgrades) = mpsc::unbounded_channel();
        let server = Server {
            exchange: Arc::new(UpgradeCollector(upgrade_tx)),
            general: axum::Router::new(),
            admission,
            limits: Limits::default(),
            ops: None,
        };
        let serving = host.clone();
        host.tasks.critical("test-http", async move { _ = server.serve(bound, &serving).await });
        let token = make_token(ANN, &[7; 33]);
        let fixture = Fixture { hub, storage, token, addr, upgrades, host, _data: data };
        fixture.seed(guilds).await;
        fixture
    }

    async fn write(&self, hk: i64, ops: Vec<Op>) {
        let batch = Batch { hk, key: None, owned: None, ops, tell: Vec::new() };
        let written = self.storage.write(batch, Deadline::after(self.host.clock.now(), HANG)).await;
        crate::storage::Committed::from_written(written).unwrap();
    }

    async fn seed(&self, guilds: &[(Id, &[usize])]) {
        let ann: User = from_json(json!({"id": ANN, "username": "ann"}));
        let (hk, now) = (hk_user(ANN), Wall(0));
        self.write(hk, vec![ops::user_insert(&ann, now), ops::token_put(ANN, token_hash(&self.token), now)])
            .await;
        for (guild, channels) in guilds {
            let settings: Guild = from_json(json!({"id": guild, "name": "g", "owner_id": ANN}));
            let everyone: Role =
                from_json(json!({"id": guild, "name": "@everyone", "permissions": Permissions::EVERYONE}));
            let member: Member = from_json(json!({"user": ann, "joined_at": "x"}));
            let inserts = [
                ops::guild_insert(&settings),
                ops::role_put(*guild, &everyone),
                ops::member_put(*guild, &member),
            ];
            self.write(hk_guild(*guild), inserts.into()).await;
            for (n, kilobytes) in channels.iter().enumerate() {
                let (id, topic) = (Id(guild.0 * 1000 + n as u64), "x".repeat(kilobytes << 10));
                let channel: Channel =
                    from_json(json!({"id": id, "type": 0, "guild_id": guild, "topic": topic}));
                self.write(hk_guild(*guild), vec![ops::channel_put(*guild, &channel)]).await;
            }
            self.write(hk, vec![ops::user_guild_put(ANN, *guild)]).await;
        }
    }

    /// Returns both ends of a connection whose client, without TLS, has a small receive buffer.
    async fn connect(&mut self) -> (Socket, Arc<Connection>) {
        let stream = if self.host.node().tls.is_some() {
            self.host.node().connector().connect(self.addr).await.unwrap()
        } else {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(4096).unwrap();
            Stream::Plain(socket.connect(self.addr).await.unwrap())
        };
        let url = format!("ws://{}/", self.addr);
        let client = tokio_tungstenite::client_async(url, stream);
        let (client, upgraded) = tokio::join!(client, self.upgrades.recv());
        let (conn, _) = Connection::new(upgraded.unwrap(), Codec::new(Default::default()));
        (client.unwrap().0, Arc::new(conn))
    }

    fn identify_request(&self, intents: u64) -> Identify {
        let d = json!({"token": self.token, "intents": intents, "properties": {}});
        match payload::parse(&json!({"op": 2, "d": d}).to_string(), false) {
            Ok(ClientOp::Identify(request)) => *request,
            _ => panic!("not an IDENTIFY payload"),
        }
    }

    /// Opens a session for Ann and flushes it.
    async fn session(&mut self, intents: u64) -> (Socket, Arc<Connection>, Arc<Session>) {
        let (client, conn) = self.connect().await;
        let session =
            match self.hub.handler.identify.identify(&conn, self.identify_request(intents), None).await {
                Ok(HandshakeOutcome::Established(session)) => session,
                Ok(HandshakeOutcome::Invalid) => panic!("unexpected INVALID_SESSION"),
                Err(close) => panic!("{}", close.reason()),
            };
        self.hub.flusher.flush_session(&session);
        (client, conn, session)
    }
}

fn from_json<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Returns the next dispatch's event name, or the close code.
async fn next(client: &mut Socket) -> Result<String, u16> {
    loop {
        match timeout(HANG, client.next()).await.expect("timed out waiting for a frame") {
            Some(Ok(Message::Text(text))) => {
                let payload: Value = serde_json::from_str(&text).unwrap();
                return Ok(payload["t"].as_str().unwrap_or_default().to_owned());
            }
            Some(Ok(Message::Close(frame))) => return Err(frame.map_or(0, |frame| frame.code.into())),
            Some(Ok(_)) => {}
            Some(Err(_)) | None => return Err(0),
        }
    }
}

#[tokio::test]
async fn guilds_pinned_by_identify_are_not_evicted() {
    let config = Config { guilds_idle_max: 0, ..Config::default() };
    let fixture = Fixture::new(config, &[(Id(1), &[1]), (Id(2), &[1])]).await;
    let hub = &fixture.hub;
    drop(hub.views.load_guilds(ANN, ClientShard::ALL).await.unwrap());
    assert_eq!(hub.views.evict_idle_guilds(), 0, "unused guilds are evicted");
    let pinned = hub.views.load_guilds(ANN, ClientShard::ALL).await.unwrap();
    assert_eq!(hub.views.evict_idle_guilds(), 2, "the guilds are pinned");
    let view = hub.views.track_view(&mut hub.log.lock(), ANN, ClientShard::ALL, &pinned);
    assert!(view.contains(Id(1)) && view.contains(Id(2)));
    drop(pinned);
    assert_eq!(hub.views.evict_idle_guilds(), 2, "the guilds have a subscriber");
}

#[tokio::test]
async fn lagged_session_does_not_skip_entries() {
    let mut fixture = Fixture::new(Config { ring_entries: 1024, ..Config::default() }, &[]).await;
    let (mut client, _conn, session) = fixture.session(0).await;
    let hub = &fixture.hub;
    let before = session.lock().cursor.lsn;
    let one = || to_session(session.id, EventKind::TypingStart, "{}");
    let many = (0..3000).map(|_| one()).collect();
    append(hub, many);
    hub.flusher.flush_session(&session);
    assert!(before < hub.log.ring.tail());
    assert_eq!((next(&mut client).await, next(&mut client).await), (Ok("READY".to_owned()), Err(4000)));
    // This heartbeat acknowledges the latest sequence number, just like that of a client that has everything.
    let mut state = session.lock();
    hub.log.skip_if_clean(&mut state);
    let state = &mut *state;
    state.acks.ack(state.cursor.seq, &state.cursor, hub.env.clock.now());
    assert_eq!((state.cursor.lsn, state.acks.lsn()), (before, before));
}

#[tokio::test]
async fn large_guilds_reach_a_slow_client() {
    send_large_guilds(seawall_testkit::host("chat")).await;
}

#[tokio::test]
async fn large_guilds_reach_a_client_over_tls() {
    let (host, ca, mut node) = (seawall_testkit::host("chat"), Authority::new(), Node::default());
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(&ca), host.clock.clone()).unwrap());
    send_large_guilds(Host { listeners: Listeners::for_node(Exposure::default(), node), ..host }).await;
}

async fn send_large_guilds(host: Host) {
    let guilds = [1, 2, 3, 4, 5, 6].map(|id| (Id(id), &[900, 900, 900][..]));
    let mut fixture = Fixture::on_host(host, Config::default(), &guilds).await;
    let (mut client, conn) = fixture.connect().await;
    let request = fixture.identify_request(intents::GUILDS);
    let reads = async {
        let mut received = Vec::new();
        while received.len() < 1 + guilds.len() {
            received.push(next(&mut client).await);
        }
        received
    };
    let (outcome, received) =
        tokio::join!(fixture.hub.handler.identify.identify(&conn, request, None), reads);
    assert!(matches!(outcome, Ok(HandshakeOutcome::Established(_))));
    let dispatch = |t: &str| Ok::<_, u16>(t.to_owned());
    let expected = std::iter::once(dispatch("READY")).chain(guilds.map(|_| dispatch("GUILD_CREATE")));
    assert_eq!(received, expected.collect::<Vec<_>>());
}

/// Covers users whose gateway died together with the previous owner.
#[tokio::test]
async fn unconfirmed_presence_is_published_as_offline() {
    let fixture = Fixture::new(Config::default(), &[]).await;
    let hub = &fixture.hub;
    let online = |user| {
        FeedItem::Presence(Presence { user: Id(user), status: "online".to_owned(), activities: Vec::new() })
    };
    hub.sequencer.process_batch(vec![FeedItem::Owner { epoch: 1 }, online(8), online(9)]).await;
    hub.sequencer.process_batch(vec![FeedItem::Owner { epoch: 2 }, online(8)]).await;
    let shedder = &hub.sequencer.shedder;
    let (now, status) = (fixture.host.clock.now(), |user| hub.sequencer.presences.get(Id(user)).status);
    hub.housekeeping.expire_presences(now);
    assert_eq!((status(8), status(9), shedder.next_due()), ("online".to_owned(), "online".to_owned(), None));
    let later = now + HANG;
    hub.housekeeping.expire_presences(later);
    assert_eq!((status(8), status(9)), ("online".to_owned(), "offline".to_owned()));
    assert_eq!((shedder.next_due(), shedder.take_due(later).1), (Some(later), vec![Id(9)]));
}

/// A session can be registered after the token reset that should have ended it.
#[tokio::test]
async fn token_reset_during_identify_ends_the_session() {
    let mut fixture = Fixture::new(Config::default(), &[]).await;
    let (mut client, _conn, session) = fixture.session(0).await;
    assert!(fixture.hub.sessions.recheck_token(&session, &fixture.token).await.is_ok());
    fixture.write(hk_user(ANN), vec![ops::tokens_revoke(ANN)]).await;
    let rechecked = fixture.hub.sessions.recheck_token(&session, &fixture.token).await;
    assert_eq!(rechecked, Err(CloseReason::AuthenticationFailed));
    assert_eq!((next(&mut client).await, next(&mut client).await), (Ok("READY".to_owned()), Err(4004)));
    assert!(fixture.hub.log.session(session.id).is_none());
}

#[test]
fn replay_stops_at_the_byte_limit() {
    let session = new_cursor().session;
    let mut replay = Replay::new(new_cursor(), 0);
    let d = bytes::Bytes::from(vec![b' '; 16 << 20]);
    let mut step = |lsn| {
        let body = to_session(session, EventKind::MembersChunk, d.clone());
        replay.step(&Arc::new(Slot::new(Entry { lsn, body }))).is_ok()
    };
    assert_eq!([1, 2, 3, 4].map(&mut step), [true, true, true, false]);
}
