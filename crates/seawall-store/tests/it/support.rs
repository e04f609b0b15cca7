//! What the tests share: a clock that can be turned, a store in a temporary directory, small batches.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::{
    Batch, Event, Expect, Files, Freshness, Idem, Maps, Migration, Op, Options, Plants, Position, Row, Rows,
    Server, Shard, ShardSet, Sql, Value, Written,
};
pub(crate) use seawall_testkit::clock::TestClock;
use tempfile::TempDir;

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

/// Something every engine must do, with a world of its own.
pub(crate) type Case<T> = fn(&T) -> Pin<Box<dyn Future<Output = ()> + '_>>;

/// Does all cases, each in the world that `make` makes for its number, and names those that fail.
pub(crate) fn each<T>(cases: &[(&str, Case<T>)], make: impl Fn(usize) -> T) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut failed = Vec::new();
    for (number, (name, case)) in cases.iter().enumerate() {
        let done = catch_unwind(AssertUnwindSafe(|| {
            let world = make(number);
            runtime.block_on(case(&world));
        }));
        if done.is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "{} of {} failed: {failed:?}", failed.len(), cases.len());
}

/// An engine to be tested: an open set, its clock, and a way to open it as another process would.
pub(crate) struct Engine {
    pub(crate) set: ShardSet,
    pub(crate) files: Files,
    pub(crate) clock: Arc<TestClock>,
    data: TempDir,
    /// The database, where it is not the folder.
    url: Option<String>,
}

impl Engine {
    pub(crate) fn new(shards: u32) -> Engine {
        Engine::on(None, shards)
    }

    /// On a PostgreSQL database if a URL is given.
    pub(crate) fn on(url: Option<String>, shards: u32) -> Engine {
        Engine::with(url, shards, Plants::default())
    }

    /// The same with faults.
    pub(crate) fn with(url: Option<String>, shards: u32, plants: Plants) -> Engine {
        let data = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let files = files_on(url.as_deref(), data.path(), &clock, plants);
        let set = files.open("test", shards, TABLES).unwrap();
        Engine { set, files, clock, data, url }
    }

    /// As another process, or this one after a restart, would see it.
    pub(crate) fn elsewhere(&self) -> ShardSet {
        let files = files_on(self.url.as_deref(), self.data.path(), &self.clock, Plants::default());
        files.open("test", self.set.len(), TABLES).unwrap()
    }

    pub(crate) fn data(&self) -> &Path {
        self.data.path()
    }

    pub(crate) fn shard(&self) -> &Shard {
        self.set.get(0)
    }

    /// The value of a line of the metrics page.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        let (mut registry, mut page) = (Default::default(), String::new());
        self.files.metrics().register(&mut registry);
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
    }

    /// Far enough that only a hang reaches it.
    pub(crate) fn later(&self) -> Mono {
        self.clock.now() + Duration::from_secs(60)
    }

    pub(crate) async fn write(&self, batch: Batch) -> Written {
        self.shard().write(batch, self.later()).await
    }

    pub(crate) async fn items(&self) -> Vec<i64> {
        items(self.shard()).await
    }

    pub(crate) async fn events(&self, from: Position) -> Vec<(Position, String)> {
        let changes = self.shard().changes(from, 10_000).await.unwrap();
        changes.into_iter().map(|(at, event)| (at, event.topic)).collect()
    }
}

pub(crate) fn files(data: &Path, clock: &Arc<TestClock>, plants: Plants) -> Files {
    files_on(None, data, clock, plants)
}

pub(crate) fn files_on(url: Option<&str>, data: &Path, clock: &Arc<TestClock>, plants: Plants) -> Files {
    let options = Options { data: data.to_owned(), clock: clock.clone(), seed: 7, plants };
    match url {
        None => Files::new(options),
        Some(url) => Files::on_servers(options, vec![Server::parse(url, None).unwrap()], nobody()),
    }
}

/// No registry, and no memory of one.
pub(crate) fn nobody() -> Box<Maps> {
    Box::new(|_, _, _| Err("nobody answers".to_owned()))
}

pub(crate) const INSERT: Sql =
    Sql { name: "insert an item", text: "INSERT INTO item (hk, id, body) VALUES ($1, $2, $3)" };
pub(crate) const COUNT: Sql = Sql {
    name: "count up",
    text: "INSERT INTO counter (hk, name, n) VALUES ($1, $2, 1)
           ON CONFLICT (hk, name) DO UPDATE SET n = counter.n + 1 RETURNING n",
};
pub(crate) const ITEMS: Sql = Sql { name: "all items", text: "SELECT id, body FROM item ORDER BY id" };
pub(crate) const COUNTED: Sql = Sql { name: "a counter", text: "SELECT n FROM counter WHERE name = $1" };

pub(crate) async fn items(shard: &Shard) -> Vec<i64> {
    let found = shard.read(Freshness::Primary, &ITEMS, vec![]).await.unwrap();
    found.rows.iter().map(|row| row.int(0).unwrap()).collect()
}

/// What the writer says of a batch, also if it is in the middle of a try at the deadline.
pub(crate) async fn tried(shard: &Shard, batch: Batch, deadline: Mono) -> Written {
    shard.write_with_grace(batch, deadline, Duration::from_secs(60)).await
}

pub(crate) async fn counted(shard: &Shard, name: &str) -> i64 {
    let found = shard.read(Freshness::Primary, &COUNTED, vec![name.into()]).await.unwrap();
    found.rows.first().map_or(0, |row| row.int(0).unwrap())
}

/// A batch for the first shard; every set has hash key `HK` there.
pub(crate) const HK: i64 = i64::MIN;

pub(crate) fn batch(ops: Vec<Op>) -> Batch {
    Batch { hk: HK, key: None, owned: None, ops, tell: vec![] }
}

pub(crate) fn op(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Any }
}

/// Inserts an item, which only works once.
pub(crate) fn insert(id: i64) -> Batch {
    batch(vec![op(&INSERT, vec![HK.into(), id.into(), format!("item {id}").into()])])
}

/// Counts up, which works again and again.
pub(crate) fn count() -> Op {
    op(&COUNT, vec![HK.into(), "c".into()])
}

pub(crate) fn telling(mut batch: Batch, topics: &[&str]) -> Batch {
    let event = |topic: &&str| Event::new(topic, b"k", b"b".to_vec());
    batch.tell = topics.iter().map(event).collect();
    batch
}

pub(crate) fn keyed(mut batch: Batch, key: u64, fingerprint: u64) -> Batch {
    batch.key = Some(Idem { hk: HK, key: (u128::from(key)).to_le_bytes(), fingerprint });
    batch
}

pub(crate) fn at(written: &Written) -> Position {
    match written {
        Written::Committed { at, .. } => *at,
        other => panic!("not committed: {other:?}"),
    }
}

pub(crate) fn rows(written: Written) -> Vec<Rows> {
    match written {
        Written::Committed { rows, .. } => rows,
        other => panic!("not committed: {other:?}"),
    }
}

pub(crate) fn one(value: i64) -> Rows {
    vec![Row::from(vec![Value::Int(value)])]
}

/// Runs futures side by side and starts them in order, so that batches queue in that order.
pub(crate) async fn all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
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

/// Holds a shard's write lock as another process would, so that what is written meanwhile forms a group.
pub(crate) enum Held {
    File(rusqlite::Connection),
    Server(Client),
}

impl Held {
    pub(crate) fn new(e: &Engine) -> Held {
        if let Some(url) = &e.url {
            let client = Client::new(url);
            client.run("BEGIN; UPDATE test_0.sw_shard SET seq = seq").unwrap();
            return Held::Server(client);
        }
        let connection = rusqlite::Connection::open(e.data().join("test-0.db")).unwrap();
        connection.execute_batch("BEGIN IMMEDIATE").unwrap();
        Held::File(connection)
    }

    pub(crate) fn release(self) {
        match self {
            Held::File(connection) => connection.execute_batch("ROLLBACK").unwrap(),
            Held::Server(client) => client.run("ROLLBACK").unwrap(),
        }
    }
}

/// Somebody else's connection to a PostgreSQL database, for use inside and outside of a runtime.
pub(crate) struct Client {
    client: Arc<tokio_postgres::Client>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Client {
    pub(crate) fn new(url: &str) -> Client {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let url = url.to_owned();
        runtime.spawn(async move {
            let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
            tell.send(client).unwrap();
            let _ = connection.await;
        });
        Client { client: Arc::new(told.recv().unwrap()), runtime: Some(runtime) }
    }

    /// Runs some statements and waits for them.
    pub(crate) fn run(&self, text: &str) -> Result<(), tokio_postgres::Error> {
        self.start(text).recv().unwrap()
    }

    /// Runs some statements without waiting.
    pub(crate) fn start(&self, text: &str) -> std::sync::mpsc::Receiver<Result<(), tokio_postgres::Error>> {
        let (client, text) = (self.client.clone(), text.to_owned());
        let (tell, told) = std::sync::mpsc::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            // Whoever started it may not wait for it.
            let _ = tell.send(client.batch_execute(&text).await);
        });
        told
    }

    /// The first number that a question gives, if it gives one.
    pub(crate) fn number(&self, text: &str) -> Option<i64> {
        let (client, text) = (self.client.clone(), text.to_owned());
        let (tell, told) = std::sync::mpsc::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            let rows = client.query(&text, &[]).await.unwrap();
            tell.send(rows.first().and_then(|row| row.get(0))).unwrap();
        });
        told.recv().unwrap()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Waiting for its end is not allowed inside of another.
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// Writes batches so that they are committed in one group, in this order: the writer waits for the lock
/// with an empty batch in hand while they gather behind it.
pub(crate) async fn grouped(engine: &Engine, batches: Vec<Batch>) -> Vec<Written> {
    let held = Held::new(engine);
    let first = engine.write(batch(vec![]));
    let rest = async {
        tokio::time::sleep(Duration::from_millis(5)).await;
        tokio::join!(all(batches.into_iter().map(|b| engine.write(b))), async { held.release() }).0
    };
    tokio::join!(first, rest).1
}
