//! Full, read-only and corrupt disks: writes are not acknowledged, the error gives the fix, and the store
//! recovers by itself afterwards.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use rusqlite::Connection;
use seawall_store::{Freshness, Migration, Sql, WriteOutcome, limits};
use seawall_testkit::needs;

use crate::postgres::start_engine;
use crate::support::{Client, Engine, ITEMS, READ_ONLY, TABLES, batch, insert, insert_op, items, op};

/// Captures the process's log output from all threads.
struct LogCapture(File);

impl LogCapture {
    fn start() -> &'static LogCapture {
        static LOG: OnceLock<LogCapture> = OnceLock::new();
        LOG.get_or_init(|| {
            let file = tempfile::tempfile().unwrap();
            tracing_subscriber::fmt().with_writer(file.try_clone().unwrap()).init();
            LogCapture(file)
        })
    }

    fn assert_contains(&self, expected: &str) {
        let mut all = vec![0; self.0.metadata().unwrap().len() as usize];
        self.0.read_exact_at(&mut all, 0).unwrap();
        let all = String::from_utf8_lossy(&all);
        assert!(all.contains(expected), "{all}");
    }
}

/// Raw access to an open shard's file. Must live as long as the shard: closing any descriptor of a file
/// releases all of the process's locks on it.
struct RawFile {
    file: File,
    connection: Connection,
}

impl RawFile {
    fn open(e: &Engine) -> RawFile {
        let path = e.data().join("test-0.db");
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let raw = RawFile { file, connection: Connection::open(path).unwrap() };
        raw.checkpoint();
        raw
    }

    fn number(&self, text: &str) -> i64 {
        self.connection.query_row(text, [], |row| row.get(0)).unwrap()
    }

    /// Checkpoints all pages into the database file, and makes every connection reread them.
    fn checkpoint(&self) {
        assert_eq!(self.number("PRAGMA wal_checkpoint(TRUNCATE)"), 0);
    }

    /// Overwrites one byte and returns its old value.
    fn replace(&self, at: u64, byte: u8) -> u8 {
        let mut old = [0];
        self.file.read_exact_at(&mut old, at).unwrap();
        self.file.write_all_at(&[byte], at).unwrap();
        old[0]
    }
}

#[tokio::test]
async fn full_disk_rejects_writes_until_space_is_free() {
    const FULL: Sql = Sql { name: "grow no more", text: "PRAGMA max_page_count = 1" };
    const MORE: &[Migration] = &[
        TABLES[0],
        Migration { version: 2, sql: "PRAGMA max_page_count = 1; CREATE TABLE more (hk BIGINT)" },
    ];
    let (log, e) = (LogCapture::start(), Engine::new(1));
    let large = || insert_op(2, "x".repeat(500_000));
    e.commit(insert(1)).await;
    assert_eq!(e.write(batch(vec![op(&FULL, vec![]), large()])).await, READ_ONLY);
    assert_eq!(e.items().await, [1]);
    // The limit was dropped with the failed connection.
    e.commit(batch(vec![large()])).await;
    assert_eq!(e.items().await, [1, 2]);
    log.assert_contains("database or disk is full; free space on the disk");
    let message = e.open(None, MORE).unwrap_err().to_string();
    assert!(message.ends_with("test-0.db; free space on the disk"), "{message}");
}

#[tokio::test]
async fn read_only_file_rejects_writes_until_writable() {
    // Permissions do not stop root, but a write version above 2 in this header byte stops every writer.
    const WRITE_VERSION: u64 = 18;
    let (log, e) = (LogCapture::start(), Engine::new(1));
    e.commit(insert(1)).await;
    let raw = RawFile::open(&e);
    let writable = raw.replace(WRITE_VERSION, 3);
    raw.checkpoint();
    assert_eq!(e.write(insert(2)).await, READ_ONLY);
    assert_eq!(e.items().await, [1]);
    assert_eq!(items(e.other_process().get(0)).await, [1], "a newly started process can read too");
    raw.replace(WRITE_VERSION, writable);
    e.commit(insert(3)).await;
    assert_eq!(e.items().await, [1, 3]);
    log.assert_contains("that its disk is mounted for writing");
}

#[tokio::test]
async fn corrupt_page_is_reported_until_repaired() {
    const ADVICE: &str = "restore the file from a backup";
    let e = Engine::new(1);
    e.commit(insert(1)).await;
    let findings = || e.verify(&e.file_url()).wrong;
    let raw = RawFile::open(&e);
    // A page's first byte is its type.
    let page = "SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = 'item'";
    let page = raw.number(page) as u64;
    let kind = raw.replace(page, 0x5a);
    raw.checkpoint();
    assert_eq!(e.write(insert(2)).await, WriteOutcome::Unknown);
    for _ in 0..2 * limits::READERS {
        let message = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.unwrap_err().to_string();
        assert!(message.ends_with(ADVICE), "{message}");
    }
    let found = findings();
    assert!(found.iter().any(|line| line.starts_with("test-0: ") && line.ends_with(ADVICE)), "{found:?}");
    raw.replace(page, kind);
    assert_eq!(e.items().await, [1]);
    e.commit(insert(2)).await;
    assert_eq!(findings(), [""; 0]);
}

#[tokio::test]
async fn postgres_reports_disk_faults_and_recovers() {
    needs!(POSTGRES);
    const DAMAGED: Sql = Sql { name: "meet a damaged page", text: "SELECT damaged()" };
    const FAULTS: &str = "
        SET search_path = test_0;
        CREATE FUNCTION damaged() RETURNS int8 LANGUAGE plpgsql AS 'BEGIN RAISE data_corrupted; END';
        CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER no_room BEFORE INSERT ON item EXECUTE FUNCTION no_room()";
    let log = LogCapture::start();
    let (server, e) = start_engine().await;
    let admin = Client::new(&server.url());
    e.commit(insert(1)).await;
    admin.run(FAULTS).unwrap();
    assert_eq!(e.write(insert(2)).await, READ_ONLY);
    log.assert_contains("free space on the server's disk");
    let message = e.shard().read(Freshness::Primary, &DAMAGED, vec![]).await.unwrap_err().to_string();
    assert!(message.ends_with("restore the database from a backup"), "{message}");
    assert_eq!(e.items().await, [1]);
    admin.run("DROP TRIGGER no_room ON item").unwrap();
    e.commit(insert(3)).await;
    assert_eq!(e.items().await, [1, 3]);
}
