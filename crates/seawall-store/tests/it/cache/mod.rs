//! Cache integration tests: processes with their own in-process caches, one database, and a real Redis.

mod access;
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
use seawall_store::cache::{Cache, LoadAborted, Lookup, Redis, Settings, Tier};
use seawall_store::{
    Batch, Event, Expect, Files, Freshness, Migration, Op, Position, Shard, ShardSet, Sql, hk,
};
use seawall_testkit::wait::{HANG, eventually};
use tempfile::TempDir;

use crate::support::{TestClock, committed_at, files_on, sleep_ms};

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

/// One database, shared by the simulated processes.
struct Fixture {
    clock: Arc<TestClock>,
    data: TempDir,
    /// The PostgreSQL URL; `None` for SQLite.
    url: Option<String>,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::on(None)
    }

    /// Uses a PostgreSQL database if a URL is given.
    fn on(url: Option<String>) -> Fixture {
        Fixture { clock: TestClock::new(), data: tempfile::tempdir().unwrap(), url }
    }

    /// Starts a process. `redis` is the Redis URL, or empty for none.
    async fn process(&self, redis: &str) -> Process {
        self.process_with_timeout(redis, HANG).await
    }

    async fn process_with_timeout(&self, redis: &str, timeout: Duration) -> Process {
        let (url, breaker) = (redis.to_owned(), fast_breaker());
        Process::start(self, Redis { url, timeout, breaker, ..Redis::default() }).await
    }

    async fn two_processes(&self, redis: &str) -> (Process, Process) {
        (self.process(redis).await, self.process(redis).await)
    }
}

/// The source's counters and injected faults.
#[derive(Default)]
struct Source {
    loads: AtomicU32,
    /// Loads that have finished their database read.
    reads: AtomicU32,
    fails: AtomicBool,
    delay_ms: AtomicU64,
}

#[derive(Debug, Clone, PartialEq)]
enum LoadError {
    Source,
    Aborted,
}

impl From<LoadAborted> for LoadError {
    fn from(_: LoadAborted) -> LoadError {
        LoadError::Aborted
    }
}

struct Process {
    set: ShardSet,
    cache: Arc<Cache<LoadError>>,
    source: Arc<Source>,
    host: Host,
    _files: Files,
}

impl Process {
    /// Starts a process and waits until it uses Redis, if it has one.
    async fn start(fixture: &Fixture, redis: Redis) -> Process {
        let has_redis = !redis.url.is_empty();
        let process = Process::open(fixture, redis).await;
        if has_redis {
            process.until_shared().await;
        }
        process
    }

    async fn open(fixture: &Fixture, redis: Redis) -> Process {
        let host = Host { clock: fixture.clock.clone(), ..seawall_testkit::host("test") };
        let files = files_on(fixture.url.as_deref(), fixture.data.path(), &fixture.clock, Default::default());
        let set = files.open("cache", 1, FACTS).unwrap();
        let settings = Settings {
            entries_max: 1000,
            ttl: Duration::from_secs(300),
            absent_ttl: Duration::from_secs(10),
            redis,
            // Fixtures that share a Redis are separate installations.
            name: format!("test{}", fixture.data.path().file_name().unwrap().display()),
        };
        let cache = Cache::open(settings, &set, &host).unwrap();
        let shard = set.get(0);
        let from = shard.read(Freshness::Primary, &GET, vec![0.into(), "".into()]).await.unwrap().at;
        cache.follow(shard, from, |_| {});
        Process { set, cache, source: Arc::default(), host, _files: files }
    }

    fn shard(&self) -> &Shard {
        self.set.get(0)
    }

    /// Writes, publishes an event and invalidates, as a system does.
    async fn put(&self, name: &str, value: impl ToString) -> Position {
        let at = self.write(name, value, vec![Event::new("fact", name.as_bytes(), Vec::new())]).await;
        self.cache.invalidate(0, name, at);
        at
    }

    /// Writes and publishes only `events`.
    async fn write(&self, name: &str, value: impl ToString, events: Vec<Event>) -> Position {
        let args = vec![hk(name.as_bytes()).into(), name.into(), value.to_string().into()];
        let ops = vec![Op { sql: &PUT, args, expect: Expect::Any }];
        let batch = Batch { hk: hk(name.as_bytes()), key: None, owned: None, ops, tell: events };
        committed_at(&self.shard().write(batch, self.host.clock.now() + Duration::from_secs(60)).await)
    }

    /// Looks up through all tiers.
    async fn get(&self, name: &str) -> (Option<String>, Tier) {
        let lookup = self.try_get(name).await.unwrap();
        assert!(!lookup.is_stale, "{name}");
        (lookup.value.map(text), lookup.tier)
    }

    async fn try_get(&self, name: &str) -> Result<Lookup, LoadError> {
        if let Some((value, _)) = self.cache.get(name, self.host.clock.now()) {
            return Ok(Lookup { value, tier: Tier::App, is_stale: false });
        }
        self.cache.fetch(0, &name.into(), true, self.load(name)).await
    }

    /// Looks up without the in-process cache.
    async fn fetch(&self, name: &str) -> (Option<String>, Tier) {
        let lookup = self.cache.fetch(0, &name.into(), true, self.load(name)).await.unwrap();
        (lookup.value.map(text), lookup.tier)
    }

    /// Loads from the database.
    fn load(
        &self,
        name: &str,
    ) -> impl Future<Output = Result<(Option<Bytes>, Position), LoadError>> + Send + use<> {
        let (shard, source, name) = (self.shard().clone(), self.source.clone(), name.to_owned());
        async move {
            source.loads.fetch_add(1, Ordering::SeqCst);
            if source.fails.load(Ordering::SeqCst) {
                return Err(LoadError::Source);
            }
            let args = vec![hk(name.as_bytes()).into(), name.as_str().into()];
            let found = shard.read(Freshness::Primary, &GET, args).await.map_err(|_| LoadError::Source)?;
            source.reads.fetch_add(1, Ordering::SeqCst);
            // Read first, then sleep, so that the result is stale when it arrives.
            sleep_ms(source.delay_ms.load(Ordering::SeqCst)).await;
            let value = found.rows.first().map(|row| Bytes::from(row.text(0).unwrap().to_owned()));
            Ok((value, found.at))
        }
    }

    /// Waits until a slow load has read its value.
    async fn until_read(&self, before: u32) {
        eventually("it was read", async || self.source.reads.load(Ordering::SeqCst) > before).await;
    }

    async fn until_value(&self, name: &str, value: &str) {
        eventually(&format!("{name} is {value}"), async || self.get(name).await.0.as_deref() == Some(value))
            .await;
    }

    fn loads(&self) -> u32 {
        self.source.loads.load(Ordering::SeqCst)
    }

    /// Waits until Redis serves this process's lookups: it is connected and has its floor.
    async fn until_shared(&self) {
        eventually("the shared tier works", async || self.fetch("shared?").await.1 == Tier::Redis).await;
        self.source.loads.store(0, Ordering::SeqCst);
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

/// A breaker with a short open period, so that tests need not wait for it.
fn fast_breaker() -> breaker::Policy {
    let mut policy = breaker::Policy::consecutive_failures();
    policy.open.for_ = Duration::from_millis(100);
    policy.open.max = Duration::from_millis(100);
    policy
}

fn text(value: Bytes) -> String {
    String::from_utf8(value.to_vec()).unwrap()
}

fn some(value: &str, tier: Tier) -> (Option<String>, Tier) {
    (Some(value.to_owned()), tier)
}
