use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rusqlite::Connection;
use tempfile::TempDir;

use super::*;

/// A live file with 1 MB that never changes, its follower, and the copy that the follower's pages build.
struct Fixture {
    writer: Connection,
    follower: Follower,
    copy: File,
    dir: TempDir,
}

const BALLAST: u64 = 1_000_000;

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("live.db");
        let writer = sqlite::connect(&path, true).unwrap();
        let setup = format!(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 100;
             CREATE TABLE t (k INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (0, randomblob({BALLAST}))"
        );
        writer.execute_batch(&setup).unwrap();
        let follower = Follower::open(&path, descriptors::id(&path.metadata().unwrap())).unwrap();
        let copy = File::create(dir.path().join("copy")).unwrap();
        let mut fixture = Fixture { writer, follower, copy, dir };
        assert!(fixture.sync() > BALLAST);
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn run(&self, sql: &str) {
        self.writer.execute_batch(sql).unwrap();
    }

    fn put(&self, key: u64, bytes: u64) {
        self.run(&format!("REPLACE INTO t VALUES ({key}, randomblob({bytes}))"));
    }

    fn salts(&self) -> [u8; 8] {
        self.follower.position().unwrap().header.salts
    }

    fn changes(&mut self) -> Option<Pages> {
        let pin = self.follower.pin().unwrap();
        let all = self.follower.read_at(&pin, &self.follower.position().unwrap()).unwrap();
        self.follower.take_changes(&pin, &all)
    }

    /// Returns the bytes written.
    fn apply(&self, mut pages: Pages) -> Result<u64, ReadError> {
        let (mut buffer, mut bytes) = (Vec::new(), 0);
        self.copy.set_len(pages.file_len()).unwrap();
        while let Some(offset) = pages.read(&mut buffer, 64 << 10)? {
            assert!(buffer.len() <= 64 << 10);
            self.copy.write_all_at(&buffer, offset).unwrap();
            bytes += buffer.len() as u64;
        }
        Ok(bytes)
    }

    /// Brings the copy up to date, checks it, and returns the bytes that this took.
    fn sync(&mut self) -> u64 {
        let bytes = self.changes().map_or(0, |pages| self.apply(pages).unwrap());
        assert!(self.copied_rows() == rows(&self.writer));
        bytes
    }

    fn copied_rows(&self) -> Vec<(i64, Vec<u8>)> {
        fs::copy(self.path("copy"), self.path("check")).unwrap();
        let copy = sqlite::connect(&self.path("check"), false).unwrap();
        assert_eq!(
            copy.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0)).unwrap(),
            "ok"
        );
        rows(&copy)
    }
}

fn rows(connection: &Connection) -> Vec<(i64, Vec<u8>)> {
    let mut statement = connection.prepare("SELECT k, v FROM t").unwrap();
    statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap().map(Result::unwrap).collect()
}

#[test]
fn wal_stays_short_and_each_changed_page_is_sent_once() {
    let mut fixture = Fixture::new();
    let (mut salts, mut resets) = (fixture.salts(), 0);
    for n in 1.. {
        fixture.follower.maintain().unwrap();
        // The first row is in no later WAL, so only the record of its pages can bring it along.
        fixture.put(if n == 1 { 9 } else { 1 }, 200_000);
        assert!(fixture.follower.position().unwrap().header.frames < 8_400);
        resets += u32::from(std::mem::replace(&mut salts, fixture.salts()) != salts);
        if resets == 3 {
            break;
        }
    }
    assert!(fixture.sync() < BALLAST);
    assert_eq!((fixture.follower.has_changes().unwrap(), fixture.sync()), (false, 0));
}

#[test]
fn reset_past_an_unpinned_follower_resends_the_file() {
    let mut fixture = Fixture::new();
    fixture.put(1, 10);
    fixture.sync();
    fixture.put(2, 10_000);
    assert!(fixture.sync() < BALLAST);
    fixture.put(3, 10_000);
    fixture.run("PRAGMA wal_checkpoint(RESTART)");
    fixture.put(4, 10);
    assert!(fixture.sync() > BALLAST);
}

#[test]
fn checkpoints_of_other_programs_lose_nothing() {
    let mut fixture = Fixture::new();
    // Every order of three steps, after a write.
    for steps in 0..125_u64 {
        fixture.put(1 + steps % 7, 5_000);
        for step in [steps % 5, steps / 5 % 5, steps / 25] {
            match step {
                0 => _ = fixture.follower.maintain().unwrap(),
                1 => (0..2).for_each(|_| _ = fixture.follower.maintain().unwrap()),
                2 => fixture.run("PRAGMA wal_checkpoint(PASSIVE)"),
                3 => fixture.run("PRAGMA wal_checkpoint(TRUNCATE)"),
                _ => fixture.put(10 + steps % 3, 5_000),
            }
        }
        if steps % 3 == 0 {
            fixture.sync();
        }
    }
}

#[test]
fn pages_keep_their_content_while_the_file_changes() {
    for is_backfilled in [false, true] {
        let mut fixture = Fixture::new();
        fixture.put(1, 50_000);
        if is_backfilled {
            fixture.run("PRAGMA wal_checkpoint(PASSIVE)");
        }
        let (expected, pages) = (rows(&fixture.writer), fixture.changes().unwrap());
        fixture.run("DELETE FROM t; VACUUM; PRAGMA wal_checkpoint(TRUNCATE)");
        fixture.put(2, 2 * BALLAST);
        assert!(pages.wal_growth().unwrap() > 2 * BALLAST);
        fixture.apply(pages).unwrap();
        assert!(fixture.copied_rows() == expected);
    }
}

#[test]
fn large_transaction_is_sent_only_once_committed_and_vacuum_shrinks_the_copy() {
    let mut fixture = Fixture::new();
    fixture.follower.maintain().unwrap();
    // More frames than two blocks of the index hold, spilled to the WAL before the commit.
    fixture.run("BEGIN; INSERT INTO t VALUES (1, randomblob(36000000))");
    assert!(fixture.path("live.db-wal").metadata().unwrap().len() > 30_000_000);
    assert!(fixture.changes().is_none());
    fixture.run("COMMIT");
    assert!((36_000_000..36_000_000 + BALLAST).contains(&fixture.sync()));
    fixture.run("DELETE FROM t WHERE k = 1; VACUUM");
    fixture.sync();
    assert!(fixture.copy.metadata().unwrap().len() < 2 * BALLAST);
}

#[test]
fn corrupt_frame_is_an_error() {
    // In the page number, the salts, the checksum and the page.
    for offset in [3, 9, 20, 2_000] {
        let mut fixture = Fixture::new();
        fixture.put(1, 10);
        let last = fixture.follower.position().unwrap().header.frames;
        let wal = File::options().read(true).write(true).open(fixture.path("live.db-wal")).unwrap();
        let (at, mut byte) = (32 + u64::from(last - 1) * 4120 + offset, [0]);
        wal.read_exact_at(&mut byte, at).unwrap();
        wal.write_all_at(&[!byte[0]], at).unwrap();
        let pages = fixture.changes().unwrap();
        assert!(matches!(fixture.apply(pages), Err(ReadError::Frame(frame)) if frame == last));
    }
}

#[test]
fn lease_renewals_wait_for_a_change_of_data_also_across_a_reset() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE cluster_leases (renewals); INSERT INTO cluster_leases VALUES (0)");
    fixture.follower.maintain().unwrap();
    fixture.sync();

    let salts = fixture.salts();
    for _ in 0..9_000 {
        fixture.follower.maintain().unwrap();
        fixture.run("UPDATE cluster_leases SET renewals = renewals + 1");
        assert!(!fixture.follower.has_changes().unwrap());
        fixture.follower.maintain().unwrap();
    }
    assert_ne!(fixture.salts(), salts);

    fixture.put(1, 10);
    for _ in 0..3 {
        assert!(fixture.follower.has_changes().unwrap());
        fixture.follower.maintain().unwrap();
    }
    fixture.sync();
    let copy = sqlite::connect(&fixture.path("check"), false).unwrap();
    assert_eq!(copy.query_row("SELECT renewals FROM cluster_leases", [], |row| row.get(0)), Ok(9_000));
}
