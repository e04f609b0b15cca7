//! Disks that are full, read-only or damaged: nothing is acknowledged, somebody is told what to do, and once that is done
//! all goes on by itself.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use rusqlite::Connection;
use seawall_policy::Clock;
use seawall_store::moving::verify;
use seawall_store::{Freshness, Migration, Plants, Sql, Why, Written, limits};
use seawall_testkit::servers::postgres::Cluster;

use crate::support::{Client, Engine, HK, INSERT, ITEMS, TABLES, at, batch, files, insert, items, op};

const REFUSED: Written = Written::Rejected(Why::ReadOnly);

/// What the process logs, on whatever thread.
struct Log(File);

impl Log {
    fn begin() -> &'static Log {
        static LOG: OnceLock<Log> = OnceLock::new();
        LOG.get_or_init(|| {
            let file = tempfile::tempfile().unwrap();
            tracing_subscriber::fmt().with_writer(file.try_clone().unwrap()).init();
            Log(file)
        })
    }

    fn has(&self, words: &str) {
        let mut all = vec![0; self.0.metadata().unwrap().len() as usize];
        self.0.read_exact_at(&mut all, 0).unwrap();
        let all = String::from_utf8_lossy(&all);
        assert!(all.contains(words), "{all}");
    }
}

/// Why another process cannot start on the same folder.
fn refusal(e: &Engine, schema: &'static [Migration]) -> String {
    files(e.data(), &e.clock, Plants::default()).open("test", 1, schema).unwrap_err().to_string()
}

/// The bytes of an open shard. Kept as long as the shard is: closing any handle of a file ends all locks of the process.
struct Raw {
    file: File,
    connection: Connection,
}

impl Raw {
    fn of(e: &Engine) -> Raw {
        let path = e.data().join("test-0.db");
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let raw = Raw { file, connection: Connection::open(path).unwrap() };
        raw.settle();
        raw
    }

    fn number(&self, text: &str) -> i64 {
        self.connection.query_row(text, [], |row| row.get(0)).unwrap()
    }

    /// Puts all pages into the file itself, and makes every connection read them anew.
    fn settle(&self) {
        assert_eq!(self.number("PRAGMA wal_checkpoint(TRUNCATE)"), 0);
    }

    /// Gives the byte that was there.
    fn replace(&self, at: u64, byte: u8) -> u8 {
        let mut old = [0];
        self.file.read_exact_at(&mut old, at).unwrap();
        self.file.write_all_at(&[byte], at).unwrap();
        old[0]
    }
}

#[tokio::test]
async fn a_file_that_cannot_grow_refuses_writes_until_it_can() {
    const FULL: Sql = Sql { name: "grow no more", text: "PRAGMA max_page_count = 1" };
    const MORE: &[Migration] = &[
        TABLES[0],
        Migration { version: 2, sql: "PRAGMA max_page_count = 1; CREATE TABLE more (hk BIGINT)" },
    ];
    let (log, e) = (Log::begin(), Engine::new(1));
    let large = || op(&INSERT, vec![HK.into(), 2.into(), "x".repeat(500_000).into()]);
    at(&e.write(insert(1)).await);
    assert_eq!(e.write(batch(vec![op(&FULL, vec![]), large()])).await, REFUSED);
    assert_eq!(e.items().await, [1]);
    // The limit has ended with the connection that failed.
    at(&e.write(batch(vec![large()])).await);
    assert_eq!(e.items().await, [1, 2]);
    log.has("database or disk is full; make room on the disk");
    let said = refusal(&e, MORE);
    assert!(said.ends_with("test-0.db; make room on the disk"), "{said}");
}

#[tokio::test]
async fn a_read_only_file_refuses_writes_until_it_is_writable() {
    // Permissions do not stop root. A version above 2 in this byte of the header stops everybody.
    const WRITE_VERSION: u64 = 18;
    let (log, e) = (Log::begin(), Engine::new(1));
    at(&e.write(insert(1)).await);
    let raw = Raw::of(&e);
    let writable = raw.replace(WRITE_VERSION, 3);
    raw.settle();
    assert_eq!(e.write(insert(2)).await, REFUSED);
    assert_eq!(e.items().await, [1]);
    assert_eq!(items(e.elsewhere().get(0)).await, [1], "who starts now can read too");
    raw.replace(WRITE_VERSION, writable);
    at(&e.write(insert(3)).await);
    assert_eq!(e.items().await, [1, 3]);
    log.has("that its disk is mounted for writing");
}

#[tokio::test]
async fn a_damaged_page_is_an_error_and_a_finding_until_it_is_mended() {
    const ADVICE: &str = "restore the file from a backup";
    let e = Engine::new(1);
    at(&e.write(insert(1)).await);
    let (place, clock): (_, Arc<dyn Clock>) = (format!("sqlite://{}", e.data().display()), e.clock.clone());
    let findings = || verify(&place, None, &[("test", TABLES)], &clock).unwrap().wrong;
    let raw = Raw::of(&e);
    // A page begins with its kind.
    let page = "SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = 'item'";
    let page = raw.number(page) as u64;
    let kind = raw.replace(page, 0x5a);
    raw.settle();
    assert_eq!(e.write(insert(2)).await, Written::Unknown);
    for _ in 0..2 * limits::READERS {
        let said = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.unwrap_err().to_string();
        assert!(said.ends_with(ADVICE), "{said}");
    }
    let found = findings();
    assert!(found.iter().any(|line| line.starts_with("test-0: ") && line.ends_with(ADVICE)), "{found:?}");
    raw.replace(page, kind);
    assert_eq!(e.items().await, [1]);
    at(&e.write(insert(2)).await);
    assert_eq!(findings(), [""; 0]);
}

#[tokio::test]
async fn a_server_whose_disk_is_full_or_damaged_says_so_and_goes_on_when_it_is_mended() {
    const DAMAGED: Sql = Sql { name: "meet a damaged page", text: "SELECT damaged()" };
    const FAULTS: &str = "
        SET search_path = test_0;
        CREATE FUNCTION damaged() RETURNS int8 LANGUAGE plpgsql AS 'BEGIN RAISE data_corrupted; END';
        CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER no_room BEFORE INSERT ON item EXECUTE FUNCTION no_room()";
    let server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let (log, e, admin) = (Log::begin(), Engine::on(Some(server.url()), 1), Client::new(&server.url()));
    at(&e.write(insert(1)).await);
    admin.run(FAULTS).unwrap();
    assert_eq!(e.write(insert(2)).await, REFUSED);
    log.has("make room on the server's disk");
    let said = e.shard().read(Freshness::Primary, &DAMAGED, vec![]).await.unwrap_err().to_string();
    assert!(said.ends_with("restore the database from a backup"), "{said}");
    assert_eq!(e.items().await, [1]);
    admin.run("DROP TRIGGER no_room ON item").unwrap();
    at(&e.write(insert(3)).await);
    assert_eq!(e.items().await, [1, 3]);
}
