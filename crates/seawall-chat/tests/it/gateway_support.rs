//! Support for gateway tests: chat processes that share a data directory, REST helpers, and a gateway client
//! built on a third-party WebSocket library.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flate2::{Decompress, FlushDecompress};
use futures_util::{SinkExt, StreamExt};
use seawall_chat::Config;
use seawall_chat::api::Rates;
use seawall_cluster::{Deps, Settings};
use seawall_net::clock::SystemClock;
use seawall_net::host::{Failpoints, Host, Running};
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_net::tls::NodeTls;
use seawall_net::transport::Stream;
use seawall_policy::Clock;
use seawall_policy::degradation;
use seawall_policy::rate::{Per, Policy, Rate};
use seawall_store::{Files, Options, Server};
use seawall_testkit::http::{Response, encode, request};
use seawall_testkit::tls::Authority;
pub(crate) use seawall_testkit::wait::HANG;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::rest_support::{OPERATOR_TOKEN, text};

/// Intent bits 0 to 16, which include the privileged ones.
pub(crate) const ALL_INTENTS: u64 = (1 << 17) - 1;

/// A simulated chat process with its own runtime, files and sockets.
pub(crate) struct Process {
    runtime: Option<Runtime>,
    pub(crate) addr: SocketAddr,
    pub(crate) host: Host,
    running: Running,
    /// The data directory, unless it is shared with other processes.
    data: Option<TempDir>,
}

pub(crate) fn config() -> Config {
    let unlimited =
        |_: Policy| Policy { rate: Rate::new(100_000, Per::Second), burst: 100_000, keys_max: 1024 };
    let default = Rates::default();
    Config {
        listener: ListenerConfig {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            shed: seawall_testkit::no_shedding(),
            ..Config::default().listener
        },
        identify_max: 1000,
        // Test clients send heartbeats only when a test tells them to.
        heartbeat_interval: Duration::from_secs(600),
        rates: Rates {
            global: unlimited(default.global),
            messages: unlimited(default.messages),
            edits: unlimited(default.edits),
            deletes: unlimited(default.deletes),
            reactions: unlimited(default.reactions),
            typing: unlimited(default.typing),
            changes: unlimited(default.changes),
            reads: unlimited(default.reads),
            unauthenticated: unlimited(default.unauthenticated),
        }, // Disable load-based shedding, so that a busy test machine does not affect results.
        degradation: degradation::Policy::chat_manual(),
        ..Config::default()
    }
}

impl Process {
    /// Starts a process in its own temporary directory.
    pub(crate) async fn standalone(config: Config) -> Process {
        let data = tempfile::tempdir().unwrap();
        let mut process = Process::start_with(data.path(), config, &[]).await;
        process.data = Some(data);
        process
    }

    /// Like [`Process::standalone`], on a TLS port.
    pub(crate) async fn with_tls(config: Config) -> Process {
        let (data, ca, mut node) = (tempfile::tempdir().unwrap(), Authority::new(), Node::default());
        node.tls =
            Some(NodeTls::load(seawall_testkit::node::files(&ca), Arc::new(SystemClock::new())).unwrap());
        let mut process = Process::start_node(data.path(), config, &[], node, None).await;
        process.data = Some(data);
        process
    }

    pub(crate) async fn start(data: &Path) -> Process {
        Process::start_with(data, config(), &[]).await
    }

    pub(crate) async fn start_with(data: &Path, config: Config, failpoints: &[&str]) -> Process {
        Process::start_node(data, config, failpoints, Node::default(), None).await
    }

    /// Starts a process on the PostgreSQL server at `url`, or without one on SQLite.
    pub(crate) async fn start_on(data: &Path, config: Config, url: Option<&str>) -> Process {
        Process::start_node(data, config, &[], Node::default(), url).await
    }

    /// Like [`Process::start_on`], with an admin API that needs [`OPERATOR_TOKEN`].
    pub(crate) async fn with_operator_token(data: &Path, url: Option<&str>) -> Process {
        let exposure = Exposure { insecure: false, tokens: [OPERATOR_TOKEN.to_owned()].into() };
        let mut node = Node::default();
        node.tokens = Listeners::new(exposure).node().tokens.clone();
        Process::start_node(data, Config { shards: 2, ..config() }, &[], node, url).await
    }

    async fn start_node(
        data: &Path,
        config: Config,
        failpoints: &[&str],
        node: Node,
        url: Option<&str>,
    ) -> Process {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let failpoints: Vec<String> = failpoints.iter().map(|p| (*p).to_owned()).collect();
        let host = Host {
            clock: clock.clone(),
            listeners: Listeners::for_node(Exposure::default(), node),
            workers: 2,
            seed: random_seed(),
            plants: Failpoints::new(&failpoints).unwrap(),
            ..seawall_testkit::host_on("chat", runtime.handle())
        };
        let options =
            Options { data: data.to_owned(), clock, seed: random_seed(), plants: Default::default() };
        let unused_addr = SocketAddr::from(([127, 0, 0, 1], 1)).to_string();
        let discovery = Settings {
            config: serde_json::from_value(json!({ "registry": [unused_addr] })).unwrap(),
            token: None,
            cache_dir: data.join("discovery"),
        };
        let (_, live) = watch::channel(Arc::new(config.clone()));
        let files = match url {
            None => Files::new(options),
            Some(url) => {
                let no_registry = Box::new(|_: &_, _: Option<&_>, _| Err("no registry".to_owned()));
                Files::on_servers(options, vec![Server::parse(url, None).unwrap()], no_registry)
            }
        };
        let deps = Deps { host: host.clone(), files, discovery, config: live };
        let (started_tx, started_rx) = oneshot::channel();
        host.tasks.critical("test-start", async move {
            drop(started_tx.send(seawall_chat::start(config, deps).await));
        });
        let running = started_rx.await.unwrap().unwrap();
        let addr = running.endpoints[0].addr;
        Process { runtime: Some(runtime), addr, host, running, data: None }
    }

    /// Simulates `kill -9`: nothing more is written or sent.
    pub(crate) fn kill(mut self) {
        let runtime = self.runtime.take().unwrap();
        // A runtime cannot be shut down from another runtime's thread.
        std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(5))).join().unwrap();
    }

    /// Starts a graceful shutdown.
    pub(crate) fn stop(&self, grace: Duration) {
        self.running.stop(grace);
    }

    pub(crate) fn metric(&self, line: &str) -> u64 {
        let page = self.host.metrics.encode();
        let value = page.lines().find_map(|l| l.strip_prefix(line)?.trim().parse::<f64>().ok());
        value.unwrap_or(0.0) as u64
    }

    /// Sends a REST request.
    pub(crate) async fn call(&self, method: &str, path: &str, token: &str, body: Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let auth = if token.is_empty() { String::new() } else { format!("Authorization: Bot {token}\r\n") };
        let headers = format!("{auth}Content-Type: application/json\r\n");
        let path = format!("/api/{path}");
        let response = if self.host.node().tls.is_some() {
            let mut stream = self.host.node().connector().connect(self.addr).await.unwrap();
            let bytes = encode(method, &path, &format!("Connection: close\r\n{headers}"), body.as_bytes());
            stream.write_all(&bytes).await.unwrap();
            stream.flush().await.unwrap();
            let mut received = Vec::new();
            timeout(HANG, stream.read_to_end(&mut received)).await.unwrap().unwrap();
            Response::parse(&received).unwrap()
        } else {
            request(self.addr, method, &path, &headers, body.as_bytes()).await
        };
        (response.status, response.json())
    }

    /// Sends a REST request and expects success.
    pub(crate) async fn call_ok(&self, method: &str, path: &str, token: &str, body: Value) -> Value {
        let start = std::time::Instant::now();
        loop {
            let (status, response) = self.call(method, path, token, body.clone()).await;
            // Retry while the lease of a killed owner expires.
            let should_retry = matches!(status, 503 | 504) && start.elapsed() < HANG;
            if !should_retry {
                assert!((200..300).contains(&status), "{method} {path}: {status} {response}");
                return response;
            }
        }
    }

    /// Only "ann" is a bot.
    pub(crate) async fn create_user(&self, name: &str) -> TestUser {
        let body = json!({"username": name, "bot": name == "ann"});
        let created = self.call_ok("POST", "admin/users", "", body).await;
        TestUser { id: text(&created["user"]["id"]), token: text(&created["token"]) }
    }

    pub(crate) async fn create_guild(&self, owner: &TestUser) -> TestGuild {
        let created = self.call_ok("POST", "v10/guilds", &owner.token, json!({"name": "a guild"})).await;
        let channel = created["channels"].as_array().unwrap().iter().find(|c| c["type"] == 0).unwrap();
        TestGuild { id: text(&created["id"]), channel: text(&channel["id"]) }
    }

    pub(crate) async fn join(&self, guild: &TestGuild, user: &TestUser) {
        self.call_ok("PUT", &format!("admin/guilds/{}/members/{}", guild.id, user.id), "", Value::Null).await;
    }

    /// Creates Ann, Ben, and a guild that Ann owns and Ben has joined.
    pub(crate) async fn seed(&self) -> (TestUser, TestUser, TestGuild) {
        let (ann, ben) = (self.create_user("ann").await, self.create_user("ben").await);
        let guild = self.create_guild(&ann).await;
        self.join(&guild, &ben).await;
        (ann, ben, guild)
    }

    pub(crate) async fn send_message(&self, guild: &TestGuild, user: &TestUser, content: &str) -> Value {
        let path = format!("v10/channels/{}/messages", guild.channel);
        self.call_ok("POST", &path, &user.token, json!({"content": content})).await
    }

    pub(crate) async fn start_typing(&self, guild: &TestGuild, user: &TestUser) {
        let path = format!("v10/channels/{}/typing", guild.channel);
        self.call_ok("POST", &path, &user.token, Value::Null).await;
    }

    /// See [`Client::identified`].
    pub(crate) async fn session(&self, user: &TestUser, intents: u64) -> Client {
        Client::identified(self.addr, user, intents).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn random_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}

#[derive(Debug, Clone)]
pub(crate) struct TestUser {
    pub(crate) id: String,
    pub(crate) token: String,
}

/// A guild with its first channel.
#[derive(Debug, Clone)]
pub(crate) struct TestGuild {
    pub(crate) id: String,
    pub(crate) channel: String,
}

/// A client's transport decompression.
enum Decompressor {
    Text,
    Zlib(Box<Decompress>),
    Zstd(Box<zstd::stream::raw::Decoder<'static>>),
}

impl Decompressor {
    fn decode(&mut self, message: Message) -> String {
        match (self, message) {
            (Decompressor::Text, Message::Text(text)) => text.to_string(),
            (Decompressor::Zlib(decoder), Message::Binary(bytes)) => {
                assert!(bytes.ends_with(&[0, 0, 0xff, 0xff]));
                let mut out = Vec::with_capacity(16 << 20);
                decoder.decompress_vec(&bytes, &mut out, FlushDecompress::Sync).unwrap();
                String::from_utf8(out).unwrap()
            }
            (Decompressor::Zstd(decoder), Message::Binary(bytes)) => {
                use zstd::stream::raw::{InBuffer, Operation, OutBuffer};
                let (mut text, mut read) = (Vec::new(), InBuffer::around(&bytes));
                let mut buffer = vec![0; 1 << 20];
                while read.pos() < bytes.len() {
                    let mut out = OutBuffer::around(&mut buffer[..]);
                    decoder.run(&mut read, &mut out).unwrap();
                    text.extend_from_slice(out.as_slice());
                }
                String::from_utf8(text).unwrap()
            }
            (_, other) => panic!("{other:?}"),
        }
    }
}

pub(crate) struct Client {
    socket: WebSocketStream<Stream>,
    decompressor: Decompressor,
    /// The last sequence number received.
    pub(crate) seq: u64,
    pub(crate) session: String,
}

impl Client {
    /// Connects and reads HELLO.
    pub(crate) async fn connect(addr: SocketAddr, query: &str) -> Client {
        let mut client = Client::connect_raw(addr, query).await;
        let hello = client.next().await;
        assert_eq!(hello["op"], 10, "{hello}");
        client
    }

    pub(crate) async fn connect_raw(addr: SocketAddr, query: &str) -> Client {
        Client::from_stream(Stream::Plain(TcpStream::connect(addr).await.unwrap()), addr, query).await
    }

    /// Opens a session over a socket with a small receive buffer.
    pub(crate) async fn with_small_buffer(addr: SocketAddr, user: &TestUser, intents: u64) -> Client {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut client =
            Client::from_stream(Stream::Plain(socket.connect(addr).await.unwrap()), addr, "?v=10").await;
        client.next().await;
        client.identify(user, intents).await;
        client.next_dispatch("GUILD_CREATE").await;
        client
    }

    pub(crate) async fn from_stream(stream: Stream, addr: SocketAddr, query: &str) -> Client {
        let url = format!("ws://{addr}/{query}");
        let (socket, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
        let decompressor = if query.contains("zlib") {
            Decompressor::Zlib(Box::new(Decompress::new(true)))
        } else if query.contains("zstd") {
            Decompressor::Zstd(Box::new(zstd::stream::raw::Decoder::new().unwrap()))
        } else {
            Decompressor::Text
        };
        Client { socket, decompressor, seq: 0, session: String::new() }
    }

    pub(crate) async fn send(&mut self, op: u64, d: Value) {
        self.send_raw(Message::text(json!({"op": op, "d": d}).to_string())).await;
    }

    /// Ignores errors, since the server may have closed the connection.
    pub(crate) async fn send_raw(&mut self, message: Message) {
        drop(self.socket.send(message).await);
    }

    pub(crate) async fn next(&mut self) -> Value {
        self.next_or_close().await.expect("the server closed the connection")
    }

    /// Returns `None` at a close frame.
    pub(crate) async fn next_or_close(&mut self) -> Option<Value> {
        let text = loop {
            let next = timeout(HANG, self.socket.next()).await.expect("timed out waiting for a frame");
            match next.expect("connection closed").unwrap() {
                Message::Ping(_) | Message::Pong(_) => {}
                Message::Close(_) => return None,
                message => break self.decompressor.decode(message),
            }
        };
        let payload: Value = serde_json::from_str(&text).unwrap();
        if let Some(seq) = payload["s"].as_u64() {
            if self.seq != 0 {
                assert_eq!(seq, self.seq + 1, "sequence numbers must be consecutive: {payload}");
            }
            self.seq = seq;
        }
        Some(payload)
    }

    /// Returns the next dispatch named `t`, skipping others.
    pub(crate) async fn next_dispatch(&mut self, t: &str) -> Value {
        loop {
            let payload = self.next().await;
            if payload["t"] == t {
                return payload["d"].clone();
            }
            assert_ne!(payload["op"], 9, "the session is invalid");
        }
    }

    /// Returns the content of the next MESSAGE_CREATE.
    pub(crate) async fn next_content(&mut self) -> Value {
        self.next_dispatch("MESSAGE_CREATE").await["content"].take()
    }

    /// Returns all dispatches up to and including the next one named `t`.
    pub(crate) async fn dispatches_until(&mut self, t: &str) -> Vec<(String, Value)> {
        let mut all = Vec::new();
        loop {
            let payload = self.next().await;
            assert_ne!(payload["op"], 9, "the session is invalid");
            if payload["op"] == 0 {
                let name = payload["t"].as_str().unwrap().to_owned();
                all.push((name.clone(), payload["d"].clone()));
                if name == t {
                    return all;
                }
            }
        }
    }

    /// Opens a session and returns READY's payload.
    pub(crate) async fn identify(&mut self, user: &TestUser, intents: u64) -> Value {
        self.send(2, json!({"token": user.token, "intents": intents, "properties": {}})).await;
        self.ready().await
    }

    pub(crate) async fn ready(&mut self) -> Value {
        let ready = self.next().await;
        assert_eq!((&ready["t"], &ready["s"]), (&json!("READY"), &json!(1)), "{ready}");
        self.session = ready["d"]["session_id"].as_str().unwrap().to_owned();
        ready["d"].clone()
    }

    /// Opens a session and reads all its GUILD_CREATE dispatches.
    pub(crate) async fn identified(addr: SocketAddr, user: &TestUser, intents: u64) -> Client {
        Client::identified_with_query(addr, user, intents, "?v=10&encoding=json").await
    }

    pub(crate) async fn identified_with_query(
        addr: SocketAddr,
        user: &TestUser,
        intents: u64,
        query: &str,
    ) -> Client {
        let mut client = Client::connect(addr, query).await;
        let ready = client.identify(user, intents).await;
        if intents & 1 == 1 {
            for _ in ready["guilds"].as_array().unwrap() {
                client.next_dispatch("GUILD_CREATE").await;
            }
        }
        client
    }

    /// Sends a heartbeat and waits for the ACK. Returns the dispatches received in between.
    pub(crate) async fn heartbeat(&mut self) -> Vec<Value> {
        self.send(1, json!(self.seq)).await;
        let mut between = Vec::new();
        loop {
            let payload = self.next().await;
            if payload["op"] == 11 {
                return between;
            }
            between.push(payload);
        }
    }

    /// [`Client::heartbeat`] for a loop: the gateway closes a connection that sends more than 120 payloads in a minute.
    pub(crate) async fn paced_heartbeat(&mut self) -> Vec<Value> {
        tokio::time::sleep(Duration::from_millis(600)).await;
        self.heartbeat().await
    }

    /// Drops this connection and sends RESUME on a new one.
    pub(crate) async fn resume(self, addr: SocketAddr, user: &TestUser) -> Client {
        let mut next = Client::connect(addr, "?v=10&encoding=json").await;
        next.seq = self.seq;
        next.session = self.session.clone();
        drop(self);
        next.send(6, json!({"token": user.token, "session_id": next.session, "seq": next.seq})).await;
        next
    }

    /// Waits for the connection to close. Returns the close code, or 0 without one.
    pub(crate) async fn wait_closed(&mut self) -> u16 {
        loop {
            match timeout(HANG, self.socket.next()).await.expect("timed out waiting for the close frame") {
                Some(Ok(Message::Close(frame))) => return frame.map_or(0, |f| f.code.into()),
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return 0,
            }
        }
    }

    /// Sends a close frame and returns the server's close code.
    pub(crate) async fn close(&mut self, code: u16) -> u16 {
        let frame = CloseFrame { code: CloseCode::from(code), reason: "".into() };
        drop(self.socket.close(Some(frame)).await);
        self.wait_closed().await
    }

    /// The raw socket, for tests that violate the protocol.
    pub(crate) fn into_socket(self) -> TcpStream {
        let Stream::Plain(tcp) = self.into_stream() else { panic!("the connection is encrypted") };
        tcp
    }

    pub(crate) fn into_stream(self) -> Stream {
        self.socket.into_inner()
    }
}
