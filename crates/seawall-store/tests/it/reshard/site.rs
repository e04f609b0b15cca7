//! An installation on either engine, and clients whose writes can be checked afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::moving::{MoveFailpoints, Plan, Reshard, ShardState, verify};
use seawall_store::{
    Batch, Files, Freshness, IdempotencyKey, Migration, OpenError, Server, ShardSet, Sql, WriteOutcome, hk,
};
use seawall_testkit::wait::eventually_blocking;
use tempfile::TempDir;

use crate::databases::FakeRegistry;
use crate::moving::StopOnDrop;
use crate::support::{
    COUNT, Client, INSERT, TABLES, TestClock, batch, block_on, op, options, sleep_ms, with_events,
};

pub(super) const SPLIT: Plan = Plan::Split { shard: Some(0), to: None };

const DELETE: Sql = Sql { name: "delete an item", text: "DELETE FROM item WHERE hk = $1 AND id = $2" };
const ALL: Sql = Sql { name: "all items", text: "SELECT hk, id FROM item" };
const COUNTERS: Sql = Sql { name: "all counters", text: "SELECT hk, n FROM counter" };

/// The number of shard keys that the writes use.
const KEYS: i64 = 64;

/// Writes in a burst. Without a limit, a slow machine would have more to copy at each attempt.
const BURST: i64 = 80;

pub(super) struct Site {
    pub(super) data: TempDir,
    /// Empty for SQLite.
    pub(super) urls: Vec<String>,
    pub(super) registry: FakeRegistry,
    pub(super) shards: u32,
    pub(super) schema: &'static [Migration],
    pub(super) clock: Arc<TestClock>,
    /// The writes numbered below this one were acknowledged.
    pub(super) written: AtomicI64,
}

impl Site {
    /// Creates the set, with some rows.
    pub(super) fn new(urls: &[&str], shards: u32) -> Site {
        let site = Site {
            data: tempfile::tempdir().unwrap(),
            urls: urls.iter().map(ToString::to_string).collect(),
            registry: FakeRegistry::default(),
            shards,
            schema: TABLES,
            clock: TestClock::new(),
            written: AtomicI64::new(0),
        };
        site.write(&site.process(), 100);
        site
    }

    fn servers(&self) -> Vec<Server> {
        self.urls.iter().map(|url| Server::parse(url, None).unwrap()).collect()
    }

    /// The store of a new process.
    pub(super) fn process(&self) -> Files {
        let options = options(self.data.path(), 7);
        match self.urls.is_empty() {
            true => Files::new(options),
            false => Files::on_servers(options, self.servers(), self.registry.maps()),
        }
    }

    pub(super) fn open_in(&self, process: &Files) -> Result<ShardSet, OpenError> {
        process.open("test", self.shards, self.schema)
    }

    pub(super) fn open(&self) -> ShardSet {
        self.open_in(&self.process()).unwrap()
    }

    pub(super) fn open_error(&self) -> String {
        self.open_in(&self.process()).unwrap_err().to_string()
    }

    pub(super) fn job(&self, plan: Plan) -> Reshard {
        Reshard {
            data: self.data.path().to_owned(),
            databases: self.servers(),
            sets: vec![("test", self.schema)],
            plan,
            clock: self.clock.clone(),
            seed: 11,
            failpoints: MoveFailpoints::default(),
        }
    }

    pub(super) fn states(&self) -> Vec<ShardState> {
        self.job(SPLIT).shards().unwrap().iter().map(|shard| shard.state).collect()
    }

    /// Runs statements in a file, or in a schema of the first database. `shard` is like `0-g1`.
    pub(super) fn sql(&self, shard: &str, sql: &str) {
        let Some(url) = self.urls.first() else {
            let path = self.data.path().join(format!("test-{shard}.db"));
            return rusqlite::Connection::open(path).unwrap().execute_batch(sql).unwrap();
        };
        Client::new(url).run(&format!("SET search_path = test_{}; {sql}", shard.replace('-', "_"))).unwrap();
    }

    /// Sends write `number` once.
    pub(super) async fn send(&self, set: &ShardSet, number: i64) -> WriteOutcome {
        let hk = hk(&(number % KEYS).to_le_bytes());
        let mut ops = vec![
            op(&COUNT, vec![hk.into(), "c".into()]),
            op(&INSERT, vec![hk.into(), number.into(), "x".into()]),
        ];
        ops.extend((number % 3 == 0).then(|| op(&DELETE, vec![hk.into(), (number - KEYS).into()])));
        let key = Some(IdempotencyKey { hk, key: i128::from(number).to_le_bytes(), fingerprint: 1 });
        let batch = with_events(Batch { hk, key, ..batch(ops) }, &[&number.to_string()]);
        set.of(hk).write(batch, self.clock.now() + Duration::from_secs(60)).await
    }

    /// Makes the next `count` writes.
    pub(super) fn write(&self, process: &Files, count: i64) {
        let end = self.written.load(Ordering::Acquire) + count;
        self.write_until(process, || self.written.load(Ordering::Acquire) >= end);
    }

    /// Writes like a system: without failures, except that it opens the set again when it is outdated.
    fn write_until(&self, process: &Files, is_done: impl Fn() -> bool) {
        let mut set = self.open_in(process).unwrap();
        block_on(async {
            while !is_done() {
                // Spreads a burst over the steps that follow its start.
                sleep_ms(1).await;
                match self.send(&set, self.written.load(Ordering::Acquire)).await {
                    WriteOutcome::Committed { again: false, .. } => {
                        _ = self.written.fetch_add(1, Ordering::AcqRel)
                    }
                    // A process that slept through a split and its rollback is fenced before it is told.
                    WriteOutcome::Rejected(reason) => {
                        let outdated =
                            tokio::time::timeout(Duration::from_secs(60), process.outdated("test"));
                        assert!(outdated.await.is_ok(), "{reason}");
                        set = self.open_in(process).unwrap();
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
    }

    /// Runs `work` while a client writes. It gets a function that starts the next burst, and returns once
    /// that has begun.
    pub(super) fn under_load<T>(&self, work: impl FnOnce(&dyn Fn()) -> T) -> T {
        let (stop, limit) = (AtomicBool::new(false), AtomicI64::new(0));
        let wait_for_turn = || {
            while !stop.load(Ordering::Relaxed)
                && self.written.load(Ordering::Acquire) >= limit.load(Ordering::Acquire)
            {
                std::thread::sleep(Duration::from_millis(1));
            }
            stop.load(Ordering::Relaxed)
        };
        std::thread::scope(|scope| {
            let client = scope.spawn(|| self.write_until(&self.process(), wait_for_turn));
            let _stop = StopOnDrop(&stop);
            let some_writes = || {
                let written = self.written.load(Ordering::Acquire);
                limit.store(written + BURST, Ordering::Release);
                eventually_blocking("the client writes", || {
                    assert!(!client.is_finished(), "the client has failed");
                    self.written.load(Ordering::Acquire) >= written + 3
                });
            };
            some_writes();
            let result = work(&some_writes);
            some_writes();
            result
        })
    }

    /// Whether each acknowledged write was applied once, in the shard that owns its key.
    pub(super) fn has_all_writes(&self, set: &ShardSet) -> bool {
        let read = |sql: &'static Sql| {
            let mut numbers = Vec::new();
            for shard in set.iter() {
                for row in block_on(shard.read(Freshness::Primary, sql, vec![])).unwrap().rows {
                    assert_eq!(set.index_of(row.int(0).unwrap()), shard.index());
                    numbers.push(row.int(1).unwrap());
                }
            }
            numbers
        };
        let written = self.written.load(Ordering::Acquire);
        let is_deleted = |id: &i64| (id + KEYS) % 3 == 0 && id + KEYS < written;
        let expected: BTreeSet<i64> = (0..written).filter(|id| !is_deleted(id)).collect();
        read(&COUNTERS).iter().sum::<i64>() == written
            && read(&ALL).into_iter().collect::<BTreeSet<_>>() == expected
    }

    /// Opens the set, and checks its shard count, its rows and its idempotency keys.
    pub(super) fn check(&self, shards: u32) -> ShardSet {
        let set = self.open();
        assert_eq!(set.len(), shards);
        assert!(self.has_all_writes(&set));
        for number in [0, 1, 2, self.written.load(Ordering::Acquire) - 1] {
            let again = block_on(self.send(&set, number));
            assert!(matches!(again, WriteOutcome::Committed { again: true, .. }), "{again:?}");
        }
        let clock: Arc<dyn Clock> = self.clock.clone();
        let directory = [format!("sqlite://{}", self.data.path().display())];
        let mut verified = BTreeSet::new();
        for location in if self.urls.is_empty() { &directory[..] } else { &self.urls } {
            // A database may have no shard.
            let report = verify(location, None, &[("test", self.schema)], &clock).unwrap_or_default();
            assert_eq!(report.wrong, [""; 0]);
            verified.extend(report.tables.into_iter().map(|table| table.shard));
        }
        assert_eq!(verified.len(), shards as usize);
        set
    }
}
