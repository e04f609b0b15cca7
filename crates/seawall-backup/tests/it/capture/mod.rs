//! Captures real stores, and rebuilds and checks their checkpoints.

mod files;
mod finishing;
mod processes;
mod slow_sink;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_backup::capture::{Capture, Snapshot};
use seawall_backup::finish::finish;
use seawall_backup::sink::{Sink, WRITE_MAX};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_store::{
    Batch, Expect, Files, Freshness, Migration, Op, Options, Shard, ShardSet, Sql, WriteOutcome,
};
use seawall_testkit::wait::HANG;
use tempfile::{TempDir, tempdir};

const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE item (hk BIGINT NOT NULL, id BIGINT NOT NULL, body BYTEA NOT NULL, PRIMARY KEY (hk, id))",
}];
const SETS: &[(&str, &[Migration])] = &[("posts", SCHEMA), ("jobs", SCHEMA)];
const PUT: Sql =
    Sql { name: "put", text: "REPLACE INTO item (hk, id, body) VALUES ($1, $2, randomblob($3))" };
const IDS: Sql = Sql { name: "ids", text: "SELECT id FROM item WHERE id >= $1 AND id < $2 ORDER BY id" };

fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock::new())
}

/// An open set of shards.
struct Store {
    set: ShardSet,
    clock: Arc<dyn Clock>,
    runtime: tokio::runtime::Runtime,
}

impl Store {
    fn open(dir: &Path, set: &'static str, shards: u32) -> Store {
        let (clock, seed) = (clock(), std::process::id().into());
        let files = Files::new(Options {
            data: dir.to_owned(),
            clock: clock.clone(),
            seed,
            plants: Default::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        Store { set: files.open(set, shards, SCHEMA).unwrap(), clock, runtime }
    }

    /// Commits rows of the given ids and sizes.
    fn put(&self, shard: u32, rows: &[(i64, i64)]) {
        self.put_with_key(shard, self.set.get(shard).hk_min(), rows);
    }

    fn put_with_key(&self, shard: u32, hk: i64, rows: &[(i64, i64)]) {
        let op = |&(id, bytes): &(i64, i64)| Op {
            sql: &PUT,
            args: vec![hk.into(), id.into(), bytes.into()],
            expect: Expect::Any,
        };
        let shard = self.set.get(shard);
        let batch = Batch {
            hk: shard.hk_min(),
            key: None,
            owned: None,
            ops: rows.iter().map(op).collect(),
            tell: Vec::new(),
        };
        let outcome = self.runtime.block_on(shard.write(batch, self.clock.now() + HANG));
        assert!(matches!(outcome, WriteOutcome::Committed { .. }), "{outcome:?}");
    }

    /// The ids in a range, from all shards, in order.
    fn ids(&self, from: i64, until: i64) -> Vec<i64> {
        let read = |shard: &Shard| {
            self.runtime
                .block_on(shard.read(Freshness::Primary, &IDS, vec![from.into(), until.into()]))
                .unwrap()
                .rows
        };
        let mut ids: Vec<i64> = self.set.iter().flat_map(read).map(|row| row.int(0).unwrap()).collect();
        ids.sort_unstable();
        ids
    }
}

/// A sink that rebuilds the directory.
struct Mirror {
    dir: TempDir,
    /// The paths and sizes of the calls since this was last cleared.
    calls: Vec<(String, usize)>,
}

impl Mirror {
    fn of(snapshot: Snapshot) -> Mirror {
        let mut mirror = Mirror { dir: tempdir().unwrap(), calls: Vec::new() };
        let size = snapshot.size();
        snapshot.write(&mut mirror).unwrap();
        assert_eq!(mirror.calls.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>(), size);
        mirror
    }

    fn start(data: &Path) -> (Capture, Mirror) {
        let (capture, snapshot) = Capture::start(data, clock()).unwrap();
        (capture, Mirror::of(snapshot))
    }

    /// Returns the bytes sent.
    fn advance(&mut self, capture: &mut Capture) -> usize {
        self.calls.clear();
        capture.advance(self).unwrap();
        self.calls.iter().map(|(_, bytes)| bytes).sum()
    }

    fn open(&mut self, path: &str, bytes: usize) -> io::Result<File> {
        self.calls.push((path.to_owned(), bytes));
        let path = self.dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap())?;
        File::options().write(true).create(true).truncate(false).open(path)
    }

    /// Paths and contents, in order.
    fn files(&self) -> Vec<(String, Vec<u8>)> {
        let (mut files, mut pending) = (Vec::new(), vec![self.dir.path().to_owned()]);
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                let name = path.strip_prefix(self.dir.path()).unwrap().display().to_string();
                files.push((name, fs::read(path).unwrap()));
            }
        }
        files.sort();
        files
    }

    /// A verified copy that can be opened.
    fn restore(&self) -> TempDir {
        let dir = tempdir().unwrap();
        self.files().iter().for_each(|(name, bytes)| _ = write(dir.path(), name, bytes));
        assert_eq!(finish(dir.path(), SETS, clock(), 1).unwrap().damaged, [].into());
        dir
    }
}

impl Sink for Mirror {
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        assert!(data.len() <= WRITE_MAX);
        self.open(path, data.len())?.write_all_at(data, offset)
    }

    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()> {
        self.open(path, 0)?.set_len(len)
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.calls.push((path.to_owned(), 0));
        fs::remove_file(self.dir.path().join(path))
    }
}

fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    path
}

/// A number that each reset of a shard's WAL increments.
fn wal_resets(dir: &Path, shard: &str) -> u32 {
    let mut salt = [0; 4];
    File::open(dir.join(format!("{shard}.db-wal"))).unwrap().read_exact_at(&mut salt, 16).unwrap();
    u32::from_be_bytes(salt)
}
