//! A data directory's record against lost files, other engines and databases, and restored copies.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use seawall_store::claim::{DataDir, Probation};
use seawall_store::installation::{Engine, Identity, Installation, Relation};
use seawall_store::moving::{Move, Plan, Reshard};
use seawall_store::{Files, OpenError, Server, ShardSet};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually_blocking;
use tempfile::TempDir;

use crate::moving::keep_going;
use crate::postgres::{database, fast_server};
use crate::support::{TABLES, TestClock, files_on, options};

struct Directory {
    dir: TempDir,
    clock: Arc<TestClock>,
}

impl Directory {
    fn new() -> Directory {
        Directory { dir: tempfile::tempdir().unwrap(), clock: TestClock::new() }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    fn installation(&self) -> Installation {
        Installation::open_with(self.path(), None, self.clock.clone()).unwrap()
    }

    /// Like a release without identities.
    fn released(&self, url: Option<&str>) -> Files {
        files_on(url, self.path(), &self.clock, Default::default())
    }

    fn open(&self, url: Option<&str>) -> Result<ShardSet, OpenError> {
        self.released(url).with_installation(self.installation()).open("test", 2, TABLES)
    }

    #[track_caller]
    fn identity(&self, url: Option<&str>) -> Identity {
        self.open(url).unwrap().identity().unwrap().clone()
    }

    /// Twice, because a refusal must change nothing.
    #[track_caller]
    fn assert_refused(&self, url: Option<&str>, reason: &str) {
        for _ in 0..2 {
            let error = self.open(url).unwrap_err();
            assert!(error.to_string().contains(reason) && !error.is_transient(), "{error}");
        }
    }

    fn restored_copy(&self) -> Directory {
        let copy = Directory::new();
        for entry in fs::read_dir(self.path()).unwrap().map(Result::unwrap) {
            fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
        copy.installation().start_generation("a test").unwrap();
        copy
    }

    fn move_to(&self, url: &str) -> Move {
        Move {
            from: self.path().to_owned(),
            to: url.to_owned(),
            password_file: None,
            sets: vec![("test", TABLES)],
            clock: self.clock.clone(),
            seed: 3,
            plants: Default::default(),
        }
    }

    fn split(&self) -> Reshard {
        Reshard {
            data: self.path().to_owned(),
            databases: Vec::new(),
            sets: vec![("test", TABLES)],
            plan: Plan::Split { shard: Some(0), to: None },
            clock: self.clock.clone(),
            seed: 11,
            failpoints: Default::default(),
        }
    }
}

fn adopt(url: &str) {
    seawall_store::adopt(&Server::parse(url, None).unwrap(), &["test"], &(TestClock::new() as _)).unwrap();
}

/// Registers a process in the first shard, or renews it. `started_at` is in microseconds.
fn renew(server: &Cluster, started_at: i64) {
    let sql = format!(
        "INSERT INTO test_0.sw_meta VALUES ('server_process_{started_at}', (date_part('epoch', now()) * 1e6)::int8)
         ON CONFLICT (name) DO UPDATE SET value = excluded.value"
    );
    server.psql(sql.as_bytes()).unwrap();
}

/// Repeats `background` until `work` is done.
fn during(background: impl Fn(), work: impl FnOnce() + Send) {
    background();
    thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            thread::sleep(Duration::from_millis(100));
            background();
        }
    });
}

#[test]
fn lost_files_are_refused_until_forgotten() {
    for lost in [&["test-0.db"][..], &["test-1.db"], &["test-0.db", "test-1.db"]] {
        for is_truncated in [false, true] {
            let directory = Directory::new();
            let identity = directory.identity(None);
            for file in lost.iter().map(|name| directory.file(name)) {
                if is_truncated { fs::write(file, "") } else { fs::remove_file(file) }.unwrap();
            }
            directory.assert_refused(None, &format!("{} is missing or empty", lost[0]));

            let moved = directory.installation().forget("test").unwrap();
            assert!(moved.len() >= 2 - lost.len() && moved.iter().all(|file| file.exists()));
            assert_eq!(directory.identity(None), identity);
        }
    }
}

#[test]
fn files_of_another_installation_are_refused_until_adopted() {
    for name in ["test-0.db", "test-1.db"] {
        let [ours, theirs] = [Directory::new(), Directory::new()];
        let identity = ours.identity(None);
        let other = theirs.identity(None);
        fs::copy(theirs.file(name), ours.file(name)).unwrap();
        ours.assert_refused(None, &format!("another installation ({other})"));

        ours.installation().adopt_files("test").unwrap();
        assert_eq!(ours.identity(None), identity);
    }
}

#[test]
fn released_directory_keeps_the_id_of_its_backups() {
    const ID: &str = "00112233445566778899aabbccddeeff";
    let directory = Directory::new();
    directory.released(None).open("test", 2, TABLES).unwrap();
    assert!(directory.restored_copy().identity(None).is_restored());

    fs::create_dir(directory.file("backup")).unwrap();
    fs::write(directory.file("backup/installation"), format!("{ID}\n")).unwrap();
    assert_eq!(directory.identity(None), Identity::first(ID.parse().unwrap()));

    // The shards know it too.
    fs::remove_dir_all(directory.file("backup")).unwrap();
    fs::remove_file(directory.file("installation.json")).unwrap();
    assert_eq!(directory.installation().identity().unwrap().installation().to_string(), ID);
}

#[test]
fn record_that_cannot_be_written_stops_a_first_opening_but_none_after_a_split() {
    needs!(POSTGRES);
    let server = fast_server();
    let url = &server.url();
    let directory = Directory::new();
    let split_into = || directory.installation().record().unwrap().sets["test"].split_into;
    directory.installation().record().unwrap();
    let obstacle = directory.file("installation.tmp");

    fs::create_dir(&obstacle).unwrap();
    directory.assert_refused(Some(url), "installation.json");
    fs::remove_dir(&obstacle).unwrap();
    directory.identity(Some(url));

    fs::create_dir(&obstacle).unwrap();
    Reshard { databases: vec![Server::parse(url, None).unwrap()], ..directory.split() }
        .run(keep_going)
        .unwrap();
    let files = directory.released(Some(url)).with_installation(directory.installation());
    assert_eq!(files.open("test", 2, TABLES).unwrap().iter().count(), 3);
    assert_eq!(split_into(), None);

    fs::remove_dir(&obstacle).unwrap();
    eventually_blocking("the count is recorded", || split_into() == Some(3));
}

#[test]
fn identity_survives_splits_moves_and_their_rollbacks() {
    needs!(POSTGRES);
    let server = fast_server();
    let url = &server.url();
    let original = Directory::new();
    let first = original.identity(None);
    let directory = original.restored_copy();
    let identity = directory.identity(None);
    assert_eq!(identity.relation_to(&first), Relation::Descendant);
    let check = |url, engine| {
        assert_eq!(directory.installation().record().unwrap().sets["test"].engine, engine);
        // A reader cannot put back what was lost.
        let read_only = directory.released(url).read_only().open("test", 2, TABLES).unwrap();
        assert_eq!(read_only.identity(), Some(&identity));
        assert_eq!(directory.identity(None), identity);
    };

    directory.split().run(keep_going).unwrap();
    check(None, Engine::Sqlite);
    directory.split().roll_back(keep_going).unwrap();
    directory.split().cancel().unwrap();
    check(None, Engine::Sqlite);

    directory.assert_refused(Some(url), "is in SQLite files");
    directory.move_to(url).run(keep_going).unwrap();
    check(Some(url), Engine::Postgres);
    directory.move_to(url).roll_back(keep_going).unwrap();
    check(None, Engine::Sqlite);
    directory.assert_refused(Some(url), "is in SQLite files");

    directory.move_to(url).run(keep_going).unwrap();
    directory.move_to(url).complete().unwrap();
    assert_eq!(directory.identity(Some(url)), identity);

    Reshard { databases: vec![Server::parse(url, None).unwrap()], ..directory.split() }
        .run(keep_going)
        .unwrap();
    assert_eq!(directory.identity(Some(url)), identity);
    assert_eq!(directory.installation().record().unwrap().sets["test"].split_into, Some(3));
}

#[test]
fn changed_url_is_refused_unless_it_leads_to_the_same_store() {
    needs!(POSTGRES);
    let server = fast_server();
    let [own, foreign, empty] = &["own", "other", "empty"].map(|name| database(&server, name));
    let other = Directory::new().identity(Some(foreign));

    // An older release has left files, and then run on the database.
    let directory = Directory::new();
    directory.released(None).open("test", 2, TABLES).unwrap();
    directory.assert_refused(Some(own), "is in SQLite files");
    directory.released(Some(own)).open("test", 2, TABLES).unwrap();
    let identity = directory.identity(Some(own));

    assert_eq!(directory.identity(Some(&own.replace("127.0.0.1", "localhost"))), identity);
    directory.assert_refused(None, "store.url is not set");
    directory.restored_copy().assert_refused(None, "store.url is not set");
    directory.assert_refused(Some(empty), "has none of its shards");
    directory.assert_refused(Some(foreign), "another installation");
    directory.installation().forget("test").unwrap();
    assert_eq!(directory.identity(Some(foreign)), other);
}

#[test]
fn hosts_that_race_agree_on_one_identity() {
    needs!(POSTGRES);
    let server = fast_server();
    let url = &server.url();
    let join = |set| {
        let host = Directory::new();
        let files = host.released(Some(url)).with_installation(host.installation());
        files.open(set, 2, TABLES).unwrap().identity().unwrap().clone()
    };
    let identities = thread::scope(|scope| {
        ["a", "a", "b", "b", "c"].map(|set| scope.spawn(move || join(set))).map(|host| host.join().unwrap())
    });
    assert!(identities.iter().all(|identity| *identity == identities[0]), "{identities:?}");
}

#[test]
fn host_follows_restores_of_its_database_and_never_returns() {
    needs!(POSTGRES);
    let server = fast_server();
    let original = &database(&server, "original");
    let clone = |name: &str| {
        server.psql(format!("CREATE DATABASE {name} TEMPLATE original").as_bytes()).unwrap();
        original.replace("/original", &format!("/{name}"))
    };
    let host = Directory::new();
    host.released(Some(original)).open("test", 2, TABLES).unwrap();
    let without_identity = &clone("released");
    let first = host.identity(Some(original));
    let with_identity = &clone("upgraded");

    for restored in [without_identity, with_identity] {
        adopt(restored);
        assert_eq!(host.identity(Some(restored)).relation_to(&first), Relation::Descendant);
    }
    host.assert_refused(Some(original), "an earlier generation");
    host.assert_refused(Some(without_identity), "another generation");
    adopt(original);
    let last = host.identity(Some(original));

    let names = Arc::new(Mutex::new(Vec::new()));
    let seen = names.clone();
    let files = Files::on_servers(
        options(host.path(), 1),
        vec![Server::parse(original, None).unwrap()],
        Box::new(move |name, update, _| {
            seen.lock().unwrap().push(name.to_owned());
            Ok(update.cloned())
        }),
    );
    files.with_installation(host.installation()).open("test", 2, TABLES).unwrap();
    let mut names = names.lock().unwrap();
    names.dedup();
    assert_eq!(*names, [format!("test.{}", last.generation().id)], "the original's shard map is untouched");
}

#[test]
fn restored_directory_stays_out_of_a_database_in_use() {
    needs!(POSTGRES);
    let server = fast_server();
    let url = &server.url();
    let original = Directory::new();
    let identity = original.identity(None);
    original.move_to(url).run(keep_going).unwrap();

    for configured in [None, Some(url.as_str())] {
        let copy = original.restored_copy();
        during(|| renew(&server, 1), || copy.assert_refused(configured, "installation rejoin"));
        let rollback = copy.move_to(url).roll_back(keep_going).unwrap_err();
        assert!(rollback.to_string().contains("installation rejoin"), "{rollback}");
        let split = Reshard { databases: vec![Server::parse(url, None).unwrap()], ..copy.split() };
        assert!(split.run(keep_going).unwrap_err().to_string().contains("installation rejoin"));

        copy.installation().rejoin().unwrap();
        let isolated = copy.released(configured).with_installation(copy.installation().isolated(true));
        assert!(isolated.open("test", 2, TABLES).unwrap_err().to_string().contains("does not connect"));
        assert_eq!(copy.identity(configured), identity);
    }

    // The original was killed, and has left its registration.
    let successor = original.restored_copy();
    let stopped = Directory::new();
    Probation::begin(successor.path(), &[DataDir::of(stopped.path()).unwrap()]).unwrap();
    successor.assert_refused(Some(url), "which still exists");
    drop(stopped);
    let tick = || successor.clock.advance_monotonic(Duration::from_millis(500));
    during(tick, || successor.installation().check_access(&[Server::parse(url, None).unwrap()]).unwrap());

    // The database is restored too. Only a process from before the directory's restore keeps it out.
    adopt(url);
    let recovered = original.restored_copy();
    during(|| renew(&server, i64::MAX), || assert!(recovered.identity(Some(url)).is_restored()));
    let rehearsal = original.restored_copy();
    during(|| renew(&server, 1), || rehearsal.assert_refused(Some(url), "installation rejoin"));
}

#[test]
fn database_that_cannot_hold_all_text_is_refused() {
    needs!(POSTGRES);
    let server = fast_server();
    server.psql(b"CREATE DATABASE narrow ENCODING 'LATIN1' TEMPLATE template0").unwrap();
    let narrow = &server.url().replace("/postgres", "/narrow");
    let directory = Directory::new();
    directory.assert_refused(Some(narrow), "has the encoding LATIN1");

    directory.open(None).unwrap();
    let error = directory.move_to(narrow).run(keep_going).unwrap_err();
    assert!(error.to_string().contains("has the encoding LATIN1"), "{error}");
    directory.move_to(&server.url()).run(keep_going).unwrap();
}
