//! Test fixture: gateways with a controllable clock and no background tasks (no sequencer, flush or
//! housekeeping). `hk` is the shard-key hash.

use std::sync::Arc;

use futures_util::StreamExt;
use seawall_net::admission::Admission;
use seawall_net::host::Host;
use seawall_net::telemetry::Scope;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Files, Options, Position};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::HANG;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::connection::Connection;
use super::cursor::{ClientShard, SessionCursor};
use super::entry::{EntryBody, SessionId};
use super::env::Env;
use super::flush::Flusher;
use super::frame::{Codec, Compression};
use super::handler::ConnectionHandler;
use super::housekeeping::Housekeeping;
use super::hub::{Hub, HubParts};
use super::log::Log;
use super::payload::{self, ClientPresence, Identify};
use super::sequencer::Sequencer;
use super::session::Session;
use super::sessions::{HandshakeOutcome, Sessions};
use super::shedder::ShedContext;
use super::view::View;
use super::view_loader::ViewLoader;
use crate::config::Config;
use crate::degradation::Degradation;
use crate::event::intents;
use crate::id::Id;
use crate::metrics::Metrics;
use crate::model::User;
use crate::owner::limits::Limits;
use crate::owner::{self, Client};
use crate::storage::{SessionRecord, Storage, hk_user, make_token, ops, token_hash};

/// A data directory and the services that its gateways share.
pub(super) struct Fixture {
    pub(super) host: Host,
    pub(super) clock: Arc<TestClock>,
    pub(super) storage: Arc<Storage>,
    owner: Client,
    data: TempDir,
}

/// The parts of one gateway.
pub(super) struct TestHub {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) flusher: Arc<Flusher>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) views: Arc<ViewLoader>,
    pub(super) handler: Arc<ConnectionHandler>,
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) housekeeping: Arc<Housekeeping>,
}

impl TestHub {
    pub(super) fn new(parts: HubParts, host: &Host) -> TestHub {
        let Hub { handler, sequencer, housekeeping, .. } = Hub::new(parts, host).unwrap();
        let Housekeeping { env, log, flusher, sessions, views, .. } = &*housekeeping;
        let (env, log, flusher) = (env.clone(), log.clone(), flusher.clone());
        let (sessions, views) = (sessions.clone(), views.clone());
        TestHub { env, log, flusher, sessions, views, handler, sequencer, housekeeping }
    }
}

pub(super) struct TestUser {
    pub(super) id: Id,
    pub(super) token: String,
}

impl Fixture {
    pub(super) async fn new() -> Fixture {
        let data = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let host = Host { clock: clock.clone(), seed: 7, ..seawall_testkit::host("chat") };
        let (dir, failpoints) = (data.path().to_owned(), Default::default());
        let files = Files::new(Options { data: dir, clock: clock.clone(), seed: 7, plants: failpoints });
        let storage = Storage::open(files, 1, &host).await.unwrap();
        let unused_addr = ([127, 0, 0, 1], 1).into();
        let owner = owner::start(storage.clone(), Limits::default(), &host, unused_addr).await.unwrap();
        Fixture { host, clock, storage, owner, data }
    }

    /// Creates another gateway on the same data directory.
    pub(super) async fn hub(&self) -> TestHub {
        let metrics = Scope::new("chat");
        let config = Config::default();
        let parts = HubParts {
            url: String::new(),
            data_dir: self.data.path().to_owned(),
            storage: self.storage.clone(),
            owner: self.owner.clone(),
            positions: [self.storage.position(0).await.unwrap()].into(),
            metrics: Metrics::new(&metrics),
            shed_context: ShedContext {
                admission: Admission::shedding(1024, config.listener.shed.clone(), &metrics),
                degradation: Degradation::new(config.degradation.clone(), self.clock.now(), &metrics),
            },
            config,
        };
        TestHub::new(parts, &self.host)
    }

    pub(super) async fn create_user(&self, id: u64) -> TestUser {
        let id = Id(id);
        let user: User = serde_json::from_value(serde_json::json!({"id": id, "username": "u"})).unwrap();
        let (token, wall) = (make_token(id, &[id.0 as u8; 33]), self.clock.wall());
        let ops = vec![ops::user_insert(&user, wall), ops::token_put(id, token_hash(&token), wall)];
        let batch = Batch { hk: hk_user(id), key: None, owned: None, ops, tell: Vec::new() };
        let written = self.storage.write(batch, Deadline::after(self.clock.now(), HANG)).await;
        crate::storage::Committed::from_written(written).unwrap();
        TestUser { id, token }
    }

    pub(super) async fn record(&self, session: &Session) -> SessionRecord {
        self.storage.session(&session.id.to_string()).await.unwrap().unwrap()
    }
}

/// The client's end of a connection.
pub(super) struct TestClient(WebSocketStream<TcpStream>);

/// Returns both ends of a new connection.
pub(super) async fn connect() -> (Arc<Connection>, TestClient) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let (server, client) =
        tokio::join!(listener.accept(), TcpStream::connect(listener.local_addr().unwrap()));
    let conn = Connection::from_stream(server.unwrap().0, Codec::new(Compression::None), None);
    (Arc::new(conn), TestClient(WebSocketStream::from_raw_socket(client.unwrap(), Role::Client, None).await))
}

impl TestClient {
    /// Returns the next payload, or the close code.
    pub(super) async fn next(&mut self) -> Result<Value, u16> {
        let message = tokio::time::timeout(HANG, self.0.next()).await.expect("timed out waiting for a frame");
        match message.expect("connection closed").unwrap() {
            Message::Close(frame) => Err(frame.map_or(0, |frame| frame.code.into())),
            message => Ok(serde_json::from_str(message.to_text().unwrap()).unwrap()),
        }
    }
}

pub(super) async fn identify(hub: &TestHub, conn: &Arc<Connection>, user: &TestUser) -> Arc<Session> {
    let request = Identify {
        token: user.token.clone(),
        intents: intents::KNOWN,
        client_shard: ClientShard::ALL,
        large_threshold: 50,
        presence: ClientPresence::default(),
    };
    match hub.handler.identify.identify(conn, request, None).await {
        Ok(HandshakeOutcome::Established(session)) => session,
        Ok(HandshakeOutcome::Invalid) => panic!("unexpected INVALID_SESSION"),
        Err(close) => panic!("{close:?}"),
    }
}

/// Sends RESUME and returns whether it succeeded.
pub(super) async fn try_resume(
    hub: &TestHub,
    conn: &Arc<Connection>,
    user: &TestUser,
    session: &Session,
    seq: u64,
) -> bool {
    let request =
        payload::Resume { token: user.token.clone(), session: session.id.to_string(), seq: Some(seq) };
    matches!(hub.handler.resume.resume(conn, request).await, Ok(HandshakeOutcome::Established(_)))
}

pub(super) fn append(hub: &TestHub, bodies: Vec<EntryBody>) {
    assert!(hub.log.append(&mut hub.log.lock(), bodies).is_ok());
}

pub(super) fn progress(at: u64) -> EntryBody {
    EntryBody::Progress { positions: [Position(at)].into() }
}

/// An unsharded cursor at the start of the log, without intents or guilds.
pub(super) fn new_cursor() -> SessionCursor {
    let (session, client_shard, view) = (SessionId([1; 16]), ClientShard::ALL, View::default());
    SessionCursor { session, user: Id(1), intents: 0, client_shard, seq: 0, lsn: 0, view, skip: None }
}
