//! Test support: starts the system or a leader alone, and has helpers for the built-in social schema.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::Deps;
use seawall_cluster::discovery::{self, Settings};
use seawall_graph::Config;
use seawall_graph::call::{
    AssocType, Data, GraphError, Idempotency, Key, ObjectType, Placement, Time, Version, Write, WriteRequest,
    WriteResult,
};
use seawall_graph::id::{Id, LogicalShard};
use seawall_graph::leader::Upstream;
use seawall_graph::message::{Changeset, FillRequest, FillResponse, KeyState, ListHead, ObjectState};
use seawall_graph::schema::{Schema, encode_text};
use seawall_graph::storage;
use seawall_net::host::{End, Fault, Host, Running};
use seawall_net::listener_config::ListenerConfig;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Expect, Files, Op, Options, Shard, Sql, WriteOutcome};
use seawall_testkit::http::request;
pub(crate) use seawall_testkit::wait::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};

use crate::model::Engine;

pub(crate) const USER: ObjectType = ObjectType(1);
pub(crate) const FOLLOWS: AssocType = AssocType(1);
pub(crate) const FOLLOWED_BY: AssocType = AssocType(2);
pub(crate) const FRIEND: AssocType = AssocType(3);
pub(crate) const BLOCKS: AssocType = AssocType(20);
pub(crate) const MUTES: AssocType = AssocType(21);

/// A timeout that no working operation reaches.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn config(shards: u32) -> Config {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    Config {
        listener: ListenerConfig {
            listen: any,
            shed: seawall_testkit::no_shedding(),
            ..Config::default().listener
        },
        resp_listen: any,
        shards,
        ..Config::default()
    }
}

/// For imports and schema changes, which can outlast the default deadline on a busy machine.
pub(crate) fn long_deadline(shards: u32) -> Config {
    let mut config = config(shards);
    config.listener.deadline = TIMEOUT;
    config
}

pub(crate) fn host() -> Host {
    seawall_testkit::host("graph")
}

/// One process's store files. To SQLite, two values on one directory are two processes.
pub(crate) fn files(dir: &Path, host: &Host) -> Files {
    Files::new(Options {
        data: dir.to_owned(),
        clock: host.clock.clone(),
        seed: 7,
        plants: Default::default(),
    })
}

/// Opens one shard as another process would.
pub(crate) fn open_shard(dir: &Path, shards: u32, shard: u32) -> Shard {
    let set = files(dir, &host()).open(storage::SET, shards, storage::SCHEMA).unwrap();
    set.get(shard).clone()
}

pub(crate) const BREAK_OBJECTS: Sql =
    Sql { name: "lose the objects", text: "ALTER TABLE graph_objects RENAME COLUMN version TO lost" };
pub(crate) const RESTORE_OBJECTS: Sql =
    Sql { name: "have objects again", text: "ALTER TABLE graph_objects RENAME COLUMN lost TO version" };

/// Runs a statement that breaks or restores the shard.
pub(crate) async fn sabotage(shard: &Shard, sql: &'static Sql) {
    let op = Op { sql, args: Vec::new(), expect: Expect::Any };
    let batch = Batch { hk: shard.hk_min(), key: None, owned: None, ops: vec![op], tell: Vec::new() };
    let written = shard.write(batch, host().clock.now() + TIMEOUT).await;
    assert!(matches!(written, WriteOutcome::Committed { .. }), "{written:?}");
}

pub(crate) fn metric(host: &Host, line: &str) -> u64 {
    let text = host.metrics.encode();
    let found = text.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(' ')?.parse().ok());
    found.unwrap_or(0)
}

pub(crate) fn user(fields: &[(&str, &str)]) -> Data {
    let schema = Schema::built_in();
    let values: Vec<_> = fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    encode_text(&schema.object_kind(USER).unwrap().fields, &values).unwrap()
}

pub(crate) fn new_user(name: &str, placement: Placement) -> Write {
    Write::ObjectAdd { otype: USER, data: user(&[("name", name)]), placement }
}

pub(crate) fn set_fields(id: Id, fields: &[(&str, &str)]) -> Write {
    Write::ObjectUpdate { id, set: user(fields), unset: Vec::new(), if_version: None }
}

pub(crate) fn link(id1: Id, atype: AssocType, id2: Id, time: u32) -> Write {
    Write::AssocAdd { id1, atype, id2, time: Time::from_seconds(time), data: Data::default() }
}

/// Asserts that `result` is [`GraphError::Invalid`] with `part` in its message.
#[track_caller]
pub(crate) fn assert_invalid<T>(result: Result<T, GraphError>, part: &str) {
    let error = result.err();
    assert!(matches!(&error, Some(GraphError::Invalid(message)) if message.contains(part)), "{error:?}");
}

pub(crate) fn key(n: u8) -> Idempotency {
    Idempotency { key: [n; 16], fingerprint: u64::from(n) }
}

pub(crate) struct TestLeader {
    pub(crate) upstream: Upstream,
    pub(crate) host: Host,
}

impl TestLeader {
    pub(crate) async fn new(shards: u32, dir: &Path) -> TestLeader {
        TestLeader::with(&config(shards), dir).await
    }

    pub(crate) async fn with(config: &Config, dir: &Path) -> TestLeader {
        let host = host();
        let upstream = seawall_graph::start_leader(config, &host, files(dir, &host)).await.unwrap();
        TestLeader { upstream, host }
    }

    /// Stops gracefully, which releases the lease.
    pub(crate) async fn stop(self) {
        self.host.tasks.stop(Duration::ZERO);
        self.upstream.ownership().resign().await;
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.host.clock.now(), TIMEOUT)
    }

    pub(crate) fn id(&self, shard: u32, n: u64) -> Id {
        let is_on_shard = |id: &Id| self.upstream.shard_of(*id) == shard;
        (0..u16::MAX).map(|s| Id::new(LogicalShard(s), n)).find(is_on_shard).unwrap()
    }

    pub(crate) async fn try_write(
        &self,
        write: Write,
        key: Option<Idempotency>,
    ) -> Result<Changeset, GraphError> {
        self.upstream.write(WriteRequest { write, key }, self.deadline()).await
    }

    pub(crate) async fn write(&self, write: Write) -> WriteResult {
        self.try_write(write, None).await.unwrap().result
    }

    pub(crate) async fn add_user(&self, name: &str, placement: Placement) -> Id {
        match self.write(new_user(name, placement)).await {
            WriteResult::ObjectAdded(id) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn try_link(
        &self,
        id1: Id,
        atype: AssocType,
        id2: Id,
        time: u32,
    ) -> Result<bool, GraphError> {
        match self.try_write(link(id1, atype, id2, time), None).await?.result {
            WriteResult::AssocAdded(is_new) => Ok(is_new),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn link(&self, id1: Id, atype: AssocType, id2: Id, time: u32) -> bool {
        self.try_link(id1, atype, id2, time).await.unwrap()
    }

    pub(crate) async fn try_fill(&self, key: Key, critical: bool) -> Result<FillResponse, GraphError> {
        let fill = FillRequest { key, edges: 100, min_version: Version(0), critical };
        self.upstream.fill(fill, self.deadline()).await
    }

    pub(crate) async fn object(&self, id: Id) -> ObjectState {
        match self.try_fill(Key::Object(id), false).await.unwrap().state {
            KeyState::Object(state) => state,
            KeyState::List(_) => panic!("a list"),
        }
    }

    pub(crate) async fn head(&self, id1: Id, atype: AssocType) -> ListHead {
        match self.try_fill(Key::List(id1, atype), false).await.unwrap().state {
            KeyState::List(head) => head,
            KeyState::Object(_) => panic!("an object"),
        }
    }

    /// A list's `id2`s, newest first.
    pub(crate) async fn id2s(&self, id1: Id, atype: AssocType) -> Vec<Id> {
        let head = self.head(id1, atype).await;
        assert_eq!(head.count, head.edges.len() as u64, "the count matches the list");
        head.edges.iter().map(|edge| edge.id2).collect()
    }

    pub(crate) fn metric(&self, line: &str) -> u64 {
        metric(&self.host, line)
    }
}

/// The whole system with both ports, on its own runtime so that it can be killed as if by `kill -9`.
pub(crate) struct Process {
    pub(crate) http: SocketAddr,
    pub(crate) resp: SocketAddr,
    pub(crate) host: Host,
    running: Running,
    runtime: Option<Runtime>,
}

impl Process {
    /// # Panics
    /// If it fails to start.
    pub(crate) async fn start(config: Config, dir: &Path) -> Process {
        Process::try_start(config, dir).await.unwrap_or_else(|e| panic!("{}", seawall_net::host::chain(&e)))
    }

    pub(crate) async fn try_start(config: Config, dir: &Path) -> Result<Process, Fault> {
        Process::try_start_on(config, Engine::Sqlite, dir, host()).await
    }

    pub(crate) async fn try_start_on(
        config: Config,
        engine: Engine<'_>,
        dir: &Path,
        host: Host,
    ) -> Result<Process, Fault> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, started) = oneshot::channel();
        let host = Host { tasks: Tasks::new(runtime.handle().clone()), ..host };
        let deps = Deps {
            host: host.clone(),
            files: engine.files(dir, &host),
            discovery: no_registry(dir),
            config: watch::channel(Arc::new(config.clone())).1,
        };
        host.tasks.connection("start", async move {
            drop(sender.send(seawall_graph::start(config, deps).await));
        });
        let running = match started.await.unwrap() {
            Ok(running) => running,
            Err(fault) => {
                runtime.shutdown_background();
                return Err(fault);
            }
        };
        let (http, resp) = (running.endpoints[0].addr, running.endpoints[1].addr);
        Ok(Process { http, resp, host, running, runtime: Some(runtime) })
    }

    pub(crate) fn state(&self) -> String {
        self.running.state.borrow().to_string()
    }

    pub(crate) async fn wait_for_state(&self, state: &str) {
        let mut states = self.running.state.clone();
        let reached = states.wait_for(|current| current.to_string().starts_with(state));
        let reached = tokio::time::timeout(TIMEOUT, reached).await.map(|state| state.is_ok());
        assert_eq!(reached, Ok(true), "expected state {state:?}, got {}", self.state());
    }

    /// Stops gracefully and waits for the end.
    pub(crate) async fn stop(mut self) {
        self.running.stop(Duration::from_secs(5));
        let ended = tokio::time::timeout(TIMEOUT, self.running.ended()).await.unwrap();
        assert!(matches!(ended, End::Stopped(_)), "{ended:?}");
        self.end();
    }

    /// Blocks its runtime's only thread until the result is dropped.
    pub(crate) fn freeze(&self) -> std::sync::mpsc::Sender<()> {
        let ((thaw, thawed), (frozen, is_frozen)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel());
        self.host.tasks.connection("freeze", async move { _ = (frozen.send(()), thawed.recv()) });
        is_frozen.recv().unwrap();
        thaw
    }

    /// Kills it without releasing the lease or draining.
    pub(crate) fn kill(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    pub(crate) fn metric(&self, line: &str) -> u64 {
        metric(&self.host, line)
    }

    /// Sends an HTTP request and returns the status and body.
    pub(crate) async fn request(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let headers = "Content-Type: application/json\r\n";
        let response = request(self.http, method, path, headers, body.as_bytes()).await;
        (response.status, serde_json::from_slice(&response.body).unwrap_or(Value::Null))
    }

    /// Sends an inline RESP command whose reply is one line.
    pub(crate) async fn redis(&self, line: &str) -> String {
        let mut stream = TcpStream::connect(self.resp).await.unwrap();
        stream.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
        let mut reply = Vec::new();
        let reading = async {
            while !reply.ends_with(b"\r\n") && stream.read_buf(&mut reply).await.unwrap_or(0) > 0 {}
        };
        tokio::time::timeout(TIMEOUT, reading).await.expect("the server hangs");
        String::from_utf8(reply).unwrap().trim_end().to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// Discovery settings that point to a closed port.
fn no_registry(dir: &Path) -> Settings {
    let config = discovery::Config {
        registry: vec![SocketAddr::from(([127, 0, 0, 1], 9))],
        ..discovery::Config::default()
    };
    Settings { config, token: None, cache_dir: dir.join("discovery") }
}
