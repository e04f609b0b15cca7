//! Opening shard files: what is created, what is rejected, and with which message.

use std::fs;
use std::path::Path;

use rusqlite::Connection;
use seawall_store::{
    Failpoints, Files, Freshness, Migration, OpenError, Position, RejectReason, ShardSet, Spread, Sql,
    WriteOutcome, hk,
};
use tempfile::TempDir;

use crate::support::{BROKEN, Engine, NEXT, TABLES, TestClock, committed_at, files, insert, items};

fn open(data: &Path, shards: u32, schema: &'static [Migration]) -> Result<ShardSet, OpenError> {
    store(data).open("test", shards, schema)
}

/// A directory with a closed set of this many shards.
fn created(shards: u32) -> TempDir {
    let data = tempfile::tempdir().unwrap();
    drop(open(data.path(), shards, TABLES).unwrap());
    data
}

fn store(data: &Path) -> Files {
    files(data, &TestClock::new(), Failpoints::default())
}

fn sql(path: &Path, text: &str) {
    Connection::open(path).unwrap().execute_batch(text).unwrap();
}

fn open_error(data: &Path, shards: u32) -> String {
    open(data, shards, TABLES).map(drop).unwrap_err().to_string().replace(data.to_str().unwrap(), "DATA")
}

#[tokio::test]
async fn writes_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let clock = TestClock::new();
    let deadline = seawall_policy::Mono(u64::MAX);
    let data = data.path().join("made/on/the/way");
    for round in 1..4 {
        let store = files(&data, &clock, Failpoints::default());
        let set = store.open("test", 2, TABLES).unwrap();
        committed_at(&set.get(0).write(insert(round), deadline).await);
        assert_eq!(items(set.get(0)).await, (1..=round).collect::<Vec<_>>());
    }
    let names: std::collections::BTreeSet<_> =
        fs::read_dir(&data).unwrap().map(|f| f.unwrap().file_name().into_string().unwrap()).collect();
    // The last connection to close removes the write-ahead file, so everything was closed.
    assert_eq!(names.iter().map(String::as_str).collect::<Vec<_>>(), ["test-0.db", "test-1.db"]);
}

#[tokio::test]
async fn deleted_or_replaced_file_rejects_writes_and_serves_reads() {
    let data = tempfile::tempdir().unwrap();
    let set = open(data.path(), 1, TABLES).unwrap();
    let write = |item| set.get(0).write(insert(item), seawall_policy::Mono(u64::MAX));
    committed_at(&write(1).await);

    let path = data.path().join("test-0.db");
    fs::remove_file(&path).unwrap();
    assert!(matches!(write(2).await, WriteOutcome::Rejected(RejectReason::ReadOnly)));
    fs::copy(created(1).path().join("test-0.db"), &path).unwrap();
    assert!(matches!(write(3).await, WriteOutcome::Rejected(RejectReason::ReadOnly)));
    assert_eq!(items(set.get(0)).await, [1]);
}

#[tokio::test]
async fn reopening_a_set_reuses_its_connections() {
    let e = Engine::new(2);
    let descriptors = || {
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
        open.filter(|fd| fs::read_link(fd.path()).is_ok_and(|path| path == e.data().join("test-0.db")))
            .count()
    };
    let before = descriptors();
    let again: Vec<ShardSet> = (0..20).map(|_| e.files.open("test", 2, TABLES).unwrap()).collect();
    assert_eq!(descriptors(), before);
    committed_at(&again[7].get(0).write(insert(1), e.deadline()).await);
    assert_eq!(e.items().await, [1]);
}

#[test]
fn keys_map_to_shards_by_hash_range() {
    let e = Engine::new(4);
    for i in 0..1000 {
        let key = hk(format!("key {i}").as_bytes());
        assert_eq!(e.set.of(key).index(), e.set.index_of(key));
    }
    assert_eq!([i64::MIN, -1, 0, i64::MAX].map(|hk| e.set.index_of(hk)), [0, 1, 2, 3]);
    let lows: Vec<i64> = e.set.iter().map(|s| s.hk_min()).collect();
    assert_eq!(lows, [i64::MIN, i64::MIN / 2, 0, i64::MAX / 2 + 1]);
}

#[test]
fn shard_count_is_fixed_at_creation() {
    let data = created(4);
    let text = "DATA/test-0.db was created as one of 4 shards, not 2; set the number back to 4";
    assert_eq!(open_error(data.path(), 2), text);
    let store = store(data.path());
    let _set = store.open("test", 4, TABLES).unwrap();
    assert!(matches!(store.open("test", 5, TABLES), Err(OpenError::Shards { found: 4, asked: 5, .. })));
    assert_eq!(open_error(data.path(), 0), "invalid shard count 0; use 1 to 1024");
    drop(open(data.path(), 4, TABLES).unwrap());
}

#[test]
fn key_distribution_is_fixed_at_creation() {
    let data = tempfile::tempdir().unwrap();
    let first = store(data.path());
    let _set = first.open_spread("test", Spread::RingCrc32, 4, TABLES).unwrap();
    for store in [first, store(data.path())] {
        let message = store.open("test", 4, TABLES).map(drop).unwrap_err().to_string();
        let text = "test-0.db was created with its keys spread by ring-crc32, not by ranges; set it back to ring-crc32";
        assert!(message.ends_with(text), "{message}");
    }
}

#[test]
fn renamed_file_is_detected() {
    let data = created(2);
    fs::rename(data.path().join("test-1.db"), data.path().join("test-0.db")).unwrap();
    assert_eq!(open_error(data.path(), 2), "DATA/test-0.db is shard 1 of the set \"test\"; was it renamed?");
}

#[test]
fn newer_file_is_rejected_with_advice() {
    let advice = "start the newer build, or restore a backup from before the upgrade";
    let data = created(1);
    let path = data.path().join("test-0.db");
    sql(&path, "PRAGMA user_version = 3");
    let expected = format!("DATA/test-0.db has format 3, this build supports up to 2; {advice}");
    assert_eq!(open_error(data.path(), 1), expected);
    sql(&path, "PRAGMA user_version = 1; UPDATE sw_meta SET value = '7' WHERE name = 'schema'");
    let expected = format!("DATA/test-0.db has schema 7, this build supports up to 1; {advice}");
    assert_eq!(open_error(data.path(), 1), expected);
}

#[test]
fn foreign_file_is_rejected_and_untouched() {
    let data = tempfile::tempdir().unwrap();
    let path = data.path().join("test-0.db");
    fs::write(&path, "not a database at all, but long enough to have a header".repeat(100)).unwrap();
    let before = fs::read(&path).unwrap();
    let expected = "DATA/test-0.db is not a database; move it away, or restore it from a backup";
    assert_eq!(open_error(data.path(), 1), expected);
    assert_eq!(fs::read(&path).unwrap(), before);

    fs::remove_file(&path).unwrap();
    sql(&path, "CREATE TABLE diary (day TEXT)");
    let before = fs::read(&path).unwrap();
    let expected = "DATA/test-0.db has tables but is not a Seawall database; move it away";
    assert_eq!(open_error(data.path(), 1), expected);
    assert_eq!(fs::read(&path).unwrap(), before);
}

#[test]
fn corrupt_file_is_rejected() {
    let data = created(1);
    let path = data.path().join("test-0.db");
    let mut bytes = fs::read(&path).unwrap();
    bytes[100..4096].fill(0x5a);
    fs::write(&path, bytes).unwrap();
    assert_eq!(open_error(data.path(), 1), "DATA/test-0.db is damaged; restore it from a backup");
}

#[test]
fn unusable_directory_is_rejected() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("file");
    fs::write(&file, "").unwrap();
    let error = open(&file.join("below"), 1, TABLES).map(drop).unwrap_err();
    assert!(error.to_string().starts_with("cannot use the data directory"), "{error}");
    assert!(error.to_string().ends_with("choose a writable one with --data"), "{error}");
    // A directory in which even root cannot create a file.
    let error = open(Path::new("/proc/self"), 1, TABLES).map(drop).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot write /proc/self/test-0.db; check its owner and permissions, or choose a writable \
             directory with --data"
    );
}

#[tokio::test]
async fn migrations_run_once_and_in_order() {
    let e = Engine::new(1);
    e.commit(insert(1)).await;
    for _ in 0..2 {
        let upgraded = open(e.data(), 1, NEXT).unwrap();
        assert_eq!(items(upgraded.get(0)).await, [1]);
    }
    let older = open(e.data(), 1, TABLES);
    assert!(matches!(older, Err(OpenError::TooNew { what: "schema", found: 2, known: 1, .. })));
}

#[test]
fn failed_migration_leaves_file_unchanged() {
    let data = created(1);
    for _ in 0..2 {
        let error = open(data.path(), 1, BROKEN).map(drop).unwrap_err();
        assert!(matches!(error, OpenError::Migration { version: 2, .. }), "{error}");
    }
    drop(open(data.path(), 1, NEXT).unwrap());
}

#[test]
fn concurrent_opens_of_new_directory_agree() {
    let data = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| drop(open(data.path(), 3, TABLES).unwrap()));
        }
    });
    assert_eq!(open(data.path(), 3, TABLES).unwrap().len(), 3);
}

#[tokio::test]
async fn tables_are_strict_synchronous_and_without_foreign_keys() {
    let e = Engine::new(1);
    let raw = e.file();
    let non_strict: i64 = raw
        .query_row("SELECT count(*) FROM pragma_table_list WHERE schema = 'main' AND strict = 0 AND name NOT LIKE 'sqlite_%'", [], |r| r.get(0))
        .unwrap();
    let mode: String = raw.pragma_query_value(None, "journal_mode", |r| r.get(0)).unwrap();
    assert_eq!((non_strict, mode.as_str()), (0, "wal"));
    const PRAGMAS: Sql = Sql {
        name: "settings",
        text: "SELECT s.synchronous, f.foreign_keys, t.timeout
               FROM pragma_synchronous s, pragma_foreign_keys f, pragma_busy_timeout t",
    };
    let found = e.shard().read(Freshness::Any, &PRAGMAS, vec![]).await.unwrap();
    let row = &found.rows[0];
    assert_eq!((row.int(0), row.int(1), row.int(2)), (Ok(2), Ok(0), Ok(0)));
    assert_eq!(found.at, Position(0));
}
