//! Shared test support: a fake clock, a store in a temporary directory, and small batches.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::moving::{VerifyReport, verify};
use seawall_store::{
    Batch, Epoch, Event, Expect, Failpoints, Files, Freshness, IdempotencyKey, Migration, Op, OpenError,
    Options, OwnerEpoch, Position, RejectReason, Row, Rows, Server, Shard, ShardMapStore, ShardSet, Sql,
    Value, WriteOutcome,
};
pub(crate) use seawall_testkit::clock::TestClock;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// The tables of the tests.
pub(crate) const TABLES: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE item (
              hk BIGINT NOT NULL, id BIGINT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (hk, id)
          );
          CREATE TABLE counter (hk BIGINT NOT NULL, name TEXT NOT NULL, n BIGINT NOT NULL, PRIMARY KEY (hk, name));
          CREATE TABLE sample (
              hk BIGINT NOT NULL, id BIGINT NOT NULL,
              whole BIGINT, fraction DOUBLE PRECISION, text TEXT, bytes BYTEA, flag BOOLEAN, PRIMARY KEY (hk, id)
          );",
}];

/// A valid second migration.
pub(crate) const NEXT: &[Migration] =
    &[TABLES[0], Migration { version: 2, sql: "ALTER TABLE item ADD COLUMN size BIGINT" }];

/// A second migration that fails halfway.
pub(crate) const BROKEN: &[Migration] = &[
    TABLES[0],
    Migration {
        version: 2,
        sql: "CREATE TABLE more (hk BIGINT NOT NULL); CREATE TABLE item (hk BIGINT NOT NULL)",
    },
];

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    runtime().block_on(future)
}

pub(crate) async fn sleep_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// A test case that every engine must pass, with its own fixture.
pub(crate) type Case<T> = fn(&T) -> Pin<Box<dyn Future<Output = ()> + '_>>;

/// Runs all cases, each with the fixture that `make` creates for its index, and reports those that fail.
pub(crate) fn run_cases<T>(cases: &[(&str, Case<T>)], make: impl Fn(usize) -> T) {
    let runtime = runtime();
    let mut failed = Vec::new();
    for (number, (name, case)) in cases.iter().enumerate() {
        let result = catch_unwind(AssertUnwindSafe(|| {
            let fixture = make(number);
            runtime.block_on(case(&fixture));
        }));
        if result.is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "{} of {} failed: {failed:?}", failed.len(), cases.len());
}

/// The value of one of a process's store metrics.
pub(crate) fn metric(files: &Files, name: &str) -> f64 {
    let (mut registry, mut page) = (Default::default(), String::new());
    files.metrics().register(&mut registry);
    prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
}

/// An engine under test: an open set, its clock, and a way to open it as another process.
pub(crate) struct Engine {
    pub(crate) set: ShardSet,
    pub(crate) files: Files,
    pub(crate) clock: Arc<TestClock>,
    data: TempDir,
    /// The PostgreSQL URL; `None` for SQLite.
    url: Option<String>,
}

impl Engine {
    pub(crate) fn new(shards: u32) -> Engine {
        Engine::on(None, shards)
    }

    /// Uses a PostgreSQL database if a URL is given.
    pub(crate) fn on(url: Option<String>, shards: u32) -> Engine {
        Engine::with(url, shards, Failpoints::default())
    }

    /// The same, with failpoints.
    pub(crate) fn with(url: Option<String>, shards: u32, failpoints: Failpoints) -> Engine {
        Engine::with_clock(url, shards, failpoints, TestClock::new())
    }

    /// One SQLite shard whose monotonic time moves only when the test advances it.
    pub(crate) fn with_stopped_clock() -> Engine {
        Engine::with_clock(None, 1, Failpoints::default(), TestClock::with_speed(0))
    }

    fn with_clock(url: Option<String>, shards: u32, failpoints: Failpoints, clock: Arc<TestClock>) -> Engine {
        let data = tempfile::tempdir().unwrap();
        let files = files_on(url.as_deref(), data.path(), &clock, failpoints);
        let set = files.open("test", shards, TABLES).unwrap();
        Engine { set, files, clock, data, url }
    }

    /// Opens the set as another process, or this one after a restart, would.
    pub(crate) fn other_process(&self) -> ShardSet {
        self.open(self.url.as_deref(), TABLES).unwrap()
    }

    /// The same, with an explicit URL and schema.
    pub(crate) fn open(
        &self,
        url: Option<&str>,
        schema: &'static [Migration],
    ) -> Result<ShardSet, OpenError> {
        files_on(url, self.data(), &self.clock, Failpoints::default()).open("test", self.set.len(), schema)
    }

    /// A direct connection to the first shard's file.
    pub(crate) fn file(&self) -> rusqlite::Connection {
        rusqlite::Connection::open(self.data().join("test-0.db")).unwrap()
    }

    /// Runs a query on that file. `None` while the shard is inactive there.
    pub(crate) fn in_file(&self, query: &str) -> Option<i64> {
        self.file().query_row(query, [], |row| row.get(0)).ok()
    }

    pub(crate) fn file_url(&self) -> String {
        format!("sqlite://{}", self.data().display())
    }

    pub(crate) fn verify(&self, location: &str) -> VerifyReport {
        let clock: Arc<dyn Clock> = self.clock.clone();
        verify(location, None, &[("test", TABLES)], &clock).unwrap()
    }

    pub(crate) fn data(&self) -> &Path {
        self.data.path()
    }

    pub(crate) fn shard(&self) -> &Shard {
        self.set.get(0)
    }

    /// The value of one line of the metrics page.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        metric(&self.files, name)
    }

    /// A deadline that only a hang reaches.
    pub(crate) fn deadline(&self) -> Mono {
        self.clock.now() + Duration::from_secs(60)
    }

    pub(crate) async fn write(&self, batch: Batch) -> WriteOutcome {
        self.shard().write(batch, self.deadline()).await
    }

    pub(crate) async fn write_within(&self, batch: Batch, millis: u64) -> WriteOutcome {
        self.shard().write(batch, self.clock.now() + Duration::from_millis(millis)).await
    }

    /// Writes a batch that must commit.
    pub(crate) async fn commit(&self, batch: Batch) -> Position {
        committed_at(&self.write(batch).await)
    }

    pub(crate) async fn counter(&self) -> i64 {
        counter_value(self.shard()).await
    }

    pub(crate) async fn items(&self) -> Vec<i64> {
        items(self.shard()).await
    }

    pub(crate) async fn events(&self, from: Position) -> Vec<(Position, String)> {
        let changes = self.shard().changes(from, 10_000).await.unwrap();
        changes.into_iter().map(|(at, event)| (at, event.topic)).collect()
    }
}

pub(crate) fn files(data: &Path, clock: &Arc<TestClock>, failpoints: Failpoints) -> Files {
    files_on(None, data, clock, failpoints)
}

pub(crate) fn files_on(
    url: Option<&str>,
    data: &Path,
    clock: &Arc<TestClock>,
    failpoints: Failpoints,
) -> Files {
    let options = Options { data: data.to_owned(), clock: clock.clone(), seed: 7, plants: failpoints };
    match url {
        None => Files::new(options),
        Some(url) => Files::on_servers(options, vec![Server::parse(url, None).unwrap()], no_registry()),
    }
}

pub(crate) fn options(data: &Path, seed: u64) -> Options {
    Options { data: data.to_owned(), clock: TestClock::new(), seed, plants: Failpoints::default() }
}

/// A shard map store with no registry and no cache.
pub(crate) fn no_registry() -> Box<ShardMapStore> {
    Box::new(|_, _, _| Err("no registry".to_owned()))
}

pub(crate) const INSERT: Sql =
    Sql { name: "insert an item", text: "INSERT INTO item (hk, id, body) VALUES ($1, $2, $3)" };
pub(crate) const COUNT: Sql = Sql {
    name: "count up",
    text: "INSERT INTO counter (hk, name, n) VALUES ($1, $2, 1)
           ON CONFLICT (hk, name) DO UPDATE SET n = counter.n + 1 RETURNING n",
};
pub(crate) const ITEMS: Sql = Sql { name: "all items", text: "SELECT id, body FROM item ORDER BY id" };
pub(crate) const COUNTER: Sql = Sql { name: "a counter", text: "SELECT n FROM counter WHERE name = $1" };

pub(crate) async fn items(shard: &Shard) -> Vec<i64> {
    let found = shard.read(Freshness::Primary, &ITEMS, vec![]).await.unwrap();
    found.rows.iter().map(|row| row.int(0).unwrap()).collect()
}

/// Writes a batch and waits for the writer's outcome, even if an attempt is in progress at the deadline.
pub(crate) async fn write_and_wait(shard: &Shard, batch: Batch, deadline: Mono) -> WriteOutcome {
    shard.write_with_grace(batch, deadline, Duration::from_secs(60)).await
}

pub(crate) async fn counter_value(shard: &Shard) -> i64 {
    let found = shard.read(Freshness::Primary, &COUNTER, vec!["c".into()]).await.unwrap();
    found.rows.first().map_or(0, |row| row.int(0).unwrap())
}

/// A shard-key hash that belongs to the first shard of every set.
pub(crate) const HK: i64 = i64::MIN;

pub(crate) fn batch(ops: Vec<Op>) -> Batch {
    Batch { hk: HK, key: None, owned: None, ops, tell: vec![] }
}

pub(crate) fn op(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Any }
}

/// Inserts an item; repeating it conflicts.
pub(crate) fn insert(id: i64) -> Batch {
    batch(vec![insert_op(id, format!("item {id}"))])
}

pub(crate) fn insert_op(id: i64, body: String) -> Op {
    op(&INSERT, vec![HK.into(), id.into(), body.into()])
}

/// Increments the counter; can be repeated.
pub(crate) fn count() -> Op {
    op(&COUNT, vec![HK.into(), "c".into()])
}

/// An idempotent increment of the counter.
pub(crate) fn increment(key: u64) -> Batch {
    with_key(batch(vec![count()]), key, key)
}

pub(crate) fn increment_with_event(key: u64) -> Batch {
    with_events(increment(key), &["counted"])
}

pub(crate) fn with_owner(batch: Batch, epoch: Epoch) -> Batch {
    Batch { owned: Some(OwnerEpoch { scope: "guild".to_owned(), epoch }), ..batch }
}

pub(crate) fn with_events(mut batch: Batch, topics: &[&str]) -> Batch {
    let event = |topic: &&str| Event::new(topic, b"k", b"b".to_vec());
    batch.tell = topics.iter().map(event).collect();
    batch
}

pub(crate) fn with_key(mut batch: Batch, key: u64, fingerprint: u64) -> Batch {
    batch.key = Some(IdempotencyKey { hk: HK, key: (u128::from(key)).to_le_bytes(), fingerprint });
    batch
}

pub(crate) const BUSY: WriteOutcome = WriteOutcome::Rejected(RejectReason::Busy);
pub(crate) const READ_ONLY: WriteOutcome = WriteOutcome::Rejected(RejectReason::ReadOnly);

pub(crate) fn conflict(op: usize) -> WriteOutcome {
    WriteOutcome::Rejected(RejectReason::Conflict { op })
}

pub(crate) fn is_replay(outcome: &WriteOutcome) -> bool {
    matches!(outcome, WriteOutcome::Committed { again: true, .. })
}

pub(crate) fn committed_at(outcome: &WriteOutcome) -> Position {
    match outcome {
        WriteOutcome::Committed { at, .. } => *at,
        other => panic!("not committed: {other:?}"),
    }
}

pub(crate) fn rows(outcome: WriteOutcome) -> Vec<Rows> {
    match outcome {
        WriteOutcome::Committed { rows, .. } => rows,
        other => panic!("not committed: {other:?}"),
    }
}

pub(crate) fn one(value: i64) -> Rows {
    vec![Row::from(vec![Value::Int(value)])]
}

/// Runs futures concurrently and starts them in order, so that batches queue in that order.
pub(crate) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<_> = futures.into_iter().map(|f| (Box::pin(f), None)).collect();
    poll_fn(|cx| {
        for (future, done) in &mut running {
            if done.is_none()
                && let Poll::Ready(output) = future.as_mut().poll(cx)
            {
                *done = Some(output);
            }
        }
        if running.iter().all(|(_, done)| done.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    running.into_iter().map(|(_, done)| done.unwrap()).collect()
}

/// Holds a shard's write lock as another process would, so that writes submitted meanwhile form a group.
pub(crate) enum WriteLock {
    File(rusqlite::Connection),
    Server(Client),
}

impl WriteLock {
    pub(crate) fn new(e: &Engine) -> WriteLock {
        if let Some(url) = &e.url {
            let client = Client::new(url);
            client.run("BEGIN; UPDATE test_0.sw_shard SET seq = seq").unwrap();
            return WriteLock::Server(client);
        }
        let connection = e.file();
        connection.execute_batch("BEGIN IMMEDIATE").unwrap();
        WriteLock::File(connection)
    }

    pub(crate) async fn release_after(self, millis: u64) {
        sleep_ms(millis).await;
        self.release();
    }

    pub(crate) fn release(self) {
        match self {
            WriteLock::File(connection) => connection.execute_batch("ROLLBACK").unwrap(),
            WriteLock::Server(client) => client.run("ROLLBACK").unwrap(),
        }
    }
}

/// An independent PostgreSQL connection, usable inside and outside a runtime.
pub(crate) struct Client {
    client: Arc<tokio_postgres::Client>,
    runtime: Option<Runtime>,
}

impl Client {
    pub(crate) fn new(url: &str) -> Client {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, receiver) = mpsc::channel();
        let url = url.to_owned();
        runtime.spawn(async move {
            let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
            sender.send(client).unwrap();
            let _ = connection.await;
        });
        Client { client: Arc::new(receiver.recv().unwrap()), runtime: Some(runtime) }
    }

    /// Runs some statements and waits for them.
    pub(crate) fn run(&self, text: &str) -> Result<(), tokio_postgres::Error> {
        self.start(text).recv().unwrap()
    }

    /// Runs some statements without waiting.
    pub(crate) fn start(&self, text: &str) -> mpsc::Receiver<Result<(), tokio_postgres::Error>> {
        let (client, text) = (self.client.clone(), text.to_owned());
        let (sender, receiver) = mpsc::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            // The caller may have dropped the receiver.
            let _ = sender.send(client.batch_execute(&text).await);
        });
        receiver
    }

    /// The first number that a query returns, if any.
    pub(crate) fn number(&self, text: &str) -> Option<i64> {
        let (client, text) = (self.client.clone(), text.to_owned());
        let (sender, receiver) = mpsc::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            let rows = client.query(&text, &[]).await.unwrap();
            sender.send(rows.first().and_then(|row| row.get(0))).unwrap();
        });
        receiver.recv().unwrap()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Blocking on a runtime's shutdown is not allowed inside another runtime.
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// Commits batches as one group, in order: they queue while the writer waits for the lock with an empty
/// batch.
pub(crate) async fn write_as_group(engine: &Engine, batches: Vec<Batch>) -> Vec<WriteOutcome> {
    let lock = WriteLock::new(engine);
    let first = engine.write(batch(vec![]));
    let rest = async {
        sleep_ms(5).await;
        tokio::join!(join_all(batches.into_iter().map(|b| engine.write(b))), async { lock.release() }).0
    };
    tokio::join!(first, rest).1
}
