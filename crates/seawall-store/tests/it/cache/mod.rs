//! The tiers from outside: processes with a memory each, one database, and a real Redis between them.

mod faults;
mod postgres;
mod shared;
mod tiers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use seawall_net::host::Host;
use seawall_policy::breaker;
use seawall_store::cache::{Answer, Cache, GivenUp, Redis, Settings, Tier};
use seawall_store::{
    Batch, Event, Expect, Files, Freshness, Migration, Op, Position, Shard, ShardSet, Sql, hk,
};
use seawall_testkit::wait::eventually;
use tempfile::TempDir;

use crate::support::{TestClock, at, files_on};

const FACTS: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE fact (hk BIGINT NOT NULL, name TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (hk, name));",
}];
const PUT: Sql = Sql {
    name: "put a fact",
    text: "INSERT INTO fact (hk, name, value) VALUES ($1, $2, $3)
           ON CONFLICT (hk, name) DO UPDATE SET value = $3",
};
const GET: Sql = Sql { name: "get a fact", text: "SELECT value FROM fact WHERE hk = $1 AND name = $2" };

/// One database, and whatever stands between it and the processes.
struct World {
    clock: Arc<TestClock>,
    data: TempDir,
    /// Where the database is, if not in the folder.
    url: Option<String>,
}

impl World {
    fn new() -> World {
        World::on(None)
    }

    /// On a PostgreSQL database if a URL is given.
    fn on(url: Option<String>) -> World {
        World { clock: TestClock::new(), data: tempfile::tempdir().unwrap(), url }
    }

    /// A process that has just started. `redis`: where it is, if there is one.
    async fn process(&self, redis: &str) -> Process {
        let redis =
            Redis { url: redis.to_owned(), timeout: PATIENCE, breaker: patient(), ..Redis::default() };
        Process::start(self, redis).await
    }
}

/// What the source does besides answering.
#[derive(Default)]
struct Source {
    asked: AtomicU32,
    /// Of these, those that have read.
    read: AtomicU32,
    fails: AtomicBool,
    takes_ms: AtomicU64,
}

#[derive(Debug, Clone, PartialEq)]
enum Trouble {
    Source,
    GivenUp,
}

impl From<GivenUp> for Trouble {
    fn from(_: GivenUp) -> Trouble {
        Trouble::GivenUp
    }
}

struct Process {
    set: ShardSet,
    cache: Arc<Cache<Trouble>>,
    source: Arc<Source>,
    host: Host,
    _files: Files,
}

impl Process {
    async fn start(world: &World, redis: Redis) -> Process {
        let has_redis = !redis.url.is_empty();
        let host = Host { clock: world.clock.clone(), ..seawall_testkit::host("test") };
        let files = files_on(world.url.as_deref(), world.data.path(), &world.clock, Default::default());
        let set = files.open("cache", 1, FACTS).unwrap();
        let settings = Settings {
            entries_max: 1000,
            ttl: Duration::from_secs(300),
            absent_ttl: Duration::from_secs(10),
            redis,
            name: "test".to_owned(),
        };
        let cache = Cache::open(settings, &set, &host).unwrap();
        let shard = set.get(0);
        let from = shard.read(Freshness::Primary, &GET, vec![0.into(), "".into()]).await.unwrap().at;
        cache.follow(shard, from, |_| {});
        let process = Process { set, cache, source: Arc::default(), host, _files: files };
        if has_redis {
            process.until_shared().await;
        }
        process
    }

    fn shard(&self) -> &Shard {
        self.set.get(0)
    }

    /// Writes, tells, and forgets, as a system does.
    async fn put(&self, name: &str, value: impl ToString) -> Position {
        let at = self.write(name, value, vec![Event::new("fact", name.as_bytes(), Vec::new())]).await;
        self.cache.forget(0, name, at);
        at
    }

    /// Writes, and tells `tell` only.
    async fn write(&self, name: &str, value: impl ToString, tell: Vec<Event>) -> Position {
        let args = vec![hk(name.as_bytes()).into(), name.into(), value.to_string().into()];
        let ops = vec![Op { sql: &PUT, args, expect: Expect::Any }];
        let batch = Batch { hk: hk(name.as_bytes()), key: None, owned: None, ops, tell };
        at(&self.shard().write(batch, self.host.clock.now() + Duration::from_secs(60)).await)
    }

    /// Memory first, then all the rest.
    async fn get(&self, name: &str) -> (Option<String>, Tier) {
        let answer = self.ask(name).await.unwrap();
        assert!(!answer.is_stale, "{name}");
        (answer.value.map(text), answer.tier)
    }

    async fn ask(&self, name: &str) -> Result<Answer, Trouble> {
        if let Some((value, _)) = self.cache.get(name, self.host.clock.now()) {
            return Ok(Answer { value, tier: Tier::App, is_stale: false });
        }
        self.cache.fetch(0, &name.into(), true, self.question(name)).await
    }

    /// What the tiers beyond memory say.
    async fn beyond(&self, name: &str) -> (Option<String>, Tier) {
        let answer = self.cache.fetch(0, &name.into(), true, self.question(name)).await.unwrap();
        (answer.value.map(text), answer.tier)
    }

    /// Asks the database.
    fn question(
        &self,
        name: &str,
    ) -> impl Future<Output = Result<(Option<Bytes>, Position), Trouble>> + Send + use<> {
        let (shard, source, name) = (self.shard().clone(), self.source.clone(), name.to_owned());
        async move {
            source.asked.fetch_add(1, Ordering::SeqCst);
            if source.fails.load(Ordering::SeqCst) {
                return Err(Trouble::Source);
            }
            let args = vec![hk(name.as_bytes()).into(), name.as_str().into()];
            let found = shard.read(Freshness::Primary, &GET, args).await.map_err(|_| Trouble::Source)?;
            source.read.fetch_add(1, Ordering::SeqCst);
            // Read first, then slow: the answer is old when it comes.
            tokio::time::sleep(Duration::from_millis(source.takes_ms.load(Ordering::SeqCst))).await;
            let value = found.rows.first().map(|row| Bytes::from(row.text(0).unwrap().to_owned()));
            Ok((value, found.at))
        }
    }

    /// Waits until a slow question has read what it will bring.
    async fn until_read(&self, before: u32) {
        eventually("it was read", async || self.source.read.load(Ordering::SeqCst) > before).await;
    }

    fn asked(&self) -> u32 {
        self.source.asked.load(Ordering::SeqCst)
    }

    /// Waits until what it asks comes to be found in Redis: connected, and its floor told.
    async fn until_shared(&self) {
        eventually("the shared tier works", async || self.beyond("shared?").await.1 == Tier::Redis).await;
        self.source.asked.store(0, Ordering::SeqCst);
    }

    /// The value of a metric line.
    fn metric(&self, line: &str) -> u64 {
        let text = self.host.metrics.encode();
        text.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(' ')?.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.host.tasks.stop(Duration::ZERO);
    }
}

/// Less than Redis is halted for, and more than a busy machine takes.
const PATIENCE: Duration = Duration::from_millis(300);

/// Tests take Redis away for moments only: left alone for a minute, it would never be seen to be back.
fn patient() -> breaker::Policy {
    let mut policy = breaker::Policy::s2_links();
    policy.open.for_ = Duration::from_millis(100);
    policy.open.max = Duration::from_millis(100);
    policy
}

fn text(value: Bytes) -> String {
    String::from_utf8(value.to_vec()).unwrap()
}
