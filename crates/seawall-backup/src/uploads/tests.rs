use std::cell::Cell;
use std::fs;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_store::objects::{Location, S3Settings};
use seawall_store::uploads::{StoredFile, UploadBackup, object_key};
use seawall_store::{Batch, Expect, Files, Migration, Op, Options, ShardSet, Sql, Value, WriteOutcome};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::HANG;
use tempfile::TempDir;

use super::pool::Pool;
use super::session::Session;
use super::*;
use crate::catalog::Manifest;
use crate::snapshot::Source;
use crate::{Metrics, Repository};

const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE media_files (
              hk BIGINT NOT NULL, id TEXT NOT NULL, state BIGINT, subject BIGINT, file TEXT, PRIMARY KEY (hk, id));
          CREATE TABLE media_location (hk BIGINT NOT NULL, marker TEXT NOT NULL, PRIMARY KEY (hk));
          INSERT INTO media_location VALUES (0, 'marker');",
}];
const INSERT: Sql = Sql { name: "insert", text: "INSERT INTO media_files VALUES (0, $1, 0, 1, $2)" };
const DELETE: Sql = Sql { name: "delete", text: "DELETE FROM media_files WHERE id = $1" };

struct Site {
    shards: ShardSet,
    uploads: Uploads,
    clock: Arc<TestClock>,
    dir: TempDir,
}

impl Site {
    fn new() -> Site {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let clock = TestClock::new();
        let files = Files::new(Options {
            data: data.clone(),
            clock: clock.clone(),
            seed: 1,
            plants: Default::default(),
        });
        let shards = files.open("chat", 1, SCHEMA).unwrap();

        let config = Config { url: dir.path().join("backups").display().to_string(), ..Config::default() };
        let location = Location::Directory(data.join("files/chat"));
        let store = FileStore { system: "chat", location, s3: S3Settings::default(), is_shared: false };
        Site { shards, uploads: Uploads::new(&config, &data, vec![store], None, clock.clone()), clock, dir }
    }

    fn path(&self, id: &str) -> PathBuf {
        self.uploads.data.join("files/chat").join(object_key(id, false))
    }

    fn write(&self, sql: &'static Sql, args: Vec<Value>) {
        let ops = vec![Op { sql, args, expect: Expect::Rows(1) }];
        let batch = Batch { hk: 0, key: None, owned: None, ops, tell: Vec::new() };
        let outcome = block_on(self.shards.get(0).write(batch, self.clock.now() + HANG));
        assert!(matches!(outcome, WriteOutcome::Committed { .. }), "{outcome:?}");
    }

    fn upload(&self, id: &str, contents: &[u8]) {
        fs::create_dir_all(self.path(id).parent().unwrap()).unwrap();
        fs::write(self.path(id), contents).unwrap();
        self.write(
            &INSERT,
            vec![id.into(), format!(r#"{{"content":{{"size":{}}}}}"#, contents.len()).into()],
        );
    }

    fn delete(&self, id: &str) {
        fs::remove_file(self.path(id)).unwrap();
        self.write(&DELETE, vec![id.into()]);
    }

    fn claim(&self) -> Repository {
        Repository::claim(&self.uploads.config, &self.uploads.data, self.clock.clone()).unwrap()
    }

    /// As `seawall backup run` does.
    fn back_up(&self) -> Manifest {
        let repository = self.claim();
        self.uploads.back_up(&repository).unwrap();
        self.clock.advance(Duration::from_secs(1));
        let source = Source { data: self.uploads.data.clone(), config_files: Vec::new() };
        let snapshot = repository.back_up(&source, &|_, _| ()).unwrap();
        assert_eq!(self.uploads.back_up(&repository).unwrap().problems, [""; 0]);
        snapshot
    }

    fn expire(&self, snapshot: &Manifest) {
        self.claim().delete(&[snapshot.own_key(), snapshot.key.clone()]).unwrap();
    }

    fn prune(&self) -> usize {
        prune(&self.claim(), false).unwrap().files
    }

    fn session(&self) -> Session {
        Session::new(&self.uploads.config, &self.uploads.clock).unwrap()
    }

    fn backed_up(&self, id: &str) -> Option<Vec<u8>> {
        let session = self.session();
        let pool = Pool::open(&session, "chat", "marker").unwrap();
        pool.get(&pool.index().unwrap(), &object_key(id, false)).ok()
    }

    /// The files below `prefix` in the backup location that are not empty.
    fn stored(&self, prefix: &str) -> Vec<PathBuf> {
        let objects = self.session().backups(&[]).unwrap().list(prefix).unwrap();
        objects
            .iter()
            .filter(|it| it.size > 0)
            .map(|it| self.dir.path().join("backups").join(&it.key))
            .collect()
    }

    fn use_new_key(&mut self) {
        self.uploads.config.identity_file = self.dir.path().join("key");
        fs::write(&self.uploads.config.identity_file, crate::keys::generate().0).unwrap();
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}

#[test]
fn ten_snapshots_store_equal_contents_once() {
    let site = Site::new();
    let mut rng = Rng::new(1);
    let noise: Vec<u8> = (0..125_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    for number in 0..10 {
        site.upload(&format!("a{number}"), &noise);
        site.back_up();
    }
    let bytes: u64 = site.stored("").iter().map(|path| path.metadata().unwrap().len()).sum();
    assert!((1_000_000..1_100_000).contains(&bytes), "{bytes}");

    fs::remove_dir_all(site.uploads.data.join("files")).unwrap();
    assert_eq!(site.uploads.restore("chat", false).unwrap().copied, 10);
    assert!(fs::read(site.path("a7")).unwrap() == noise);
}

#[test]
fn a_deleted_file_leaves_with_the_last_backup_of_any_host_that_has_it() {
    let mut site = Site::new();
    site.upload("aa", b"shared");
    site.back_up();
    site.upload("bb", b"shared");
    site.upload("cc", b"alone");
    let with_files = site.back_up();
    site.uploads.config.host = "other".to_owned();
    site.back_up();
    site.uploads.config.host.clear();

    site.delete("bb");
    site.delete("cc");
    site.back_up();
    site.expire(&with_files);
    assert_eq!(site.prune(), 0);

    fs::remove_dir_all(site.dir.path().join("backups/data-other")).unwrap();
    assert_eq!(prune(&site.claim(), true).unwrap().files, 2);
    assert_eq!(site.backed_up("cc").unwrap(), b"alone");
    assert_eq!(site.prune(), 2);
    assert_eq!(site.stored("uploads").len(), 1);
    assert_eq!(site.backed_up("aa").unwrap(), b"shared");
}

#[test]
fn a_backup_of_postgresql_keeps_its_files() {
    let site = Site::new();
    site.upload("aa", b"a");
    let backup = site.dir.path().join("backups/postgres/backup/seawall/20260101-000000F");
    fs::create_dir_all(&backup).unwrap();
    fs::write(backup.join("backup.manifest"), "").unwrap();
    let first = site.back_up();
    site.delete("aa");
    site.back_up();
    site.expire(&first);
    assert_eq!(site.prune(), 0);

    fs::remove_dir_all(backup).unwrap();
    assert_eq!(site.prune(), 1);
}

#[test]
fn copies_are_encrypted_and_a_new_key_reads_all_files_in_use() {
    let mut site = Site::new();
    site.use_new_key();
    site.upload("aa", b"a secret");
    site.back_up();
    assert!(fs::read(&site.stored("uploads")[0]).unwrap().starts_with(crate::keys::MAGIC));

    site.uploads.config.identity_file.clear();
    assert!(site.uploads.back_up(&site.claim()).is_err());
    assert_eq!(site.stored("uploads").len(), 1);

    site.use_new_key();
    assert_eq!(site.backed_up("aa"), None);
    site.back_up();
    assert_eq!(site.backed_up("aa").unwrap(), b"a secret");

    // The wrong key is no reason to give a file up.
    site.use_new_key();
    fs::remove_file(site.path("aa")).unwrap();
    assert!(site.uploads.repair("chat", true).unwrap().problems[0].contains("identity_file"));
}

#[test]
fn damaged_and_missing_files_are_reported_and_hold_up_no_others() {
    let site = Site::new();
    site.upload("aa", b"a");
    site.back_up();
    let copy = &site.stored("uploads")[0];
    fs::write(copy, pool::seal(&Default::default(), "", b"b").unwrap()).unwrap();
    assert!(site.uploads.verify("chat", true).unwrap().problems[0].contains("is damaged"));

    fs::remove_file(copy).unwrap();
    site.upload("bb", b"cut short");
    fs::write(site.path("bb"), "cut").unwrap();
    let report = site.uploads.back_up(&site.claim()).unwrap();
    assert_eq!([report.files, report.copied, report.missing], [2, 1, 1]);
    assert_eq!(site.uploads.verify("chat", false).unwrap().missing, 1);
}

#[test]
fn a_deletion_waits_until_the_file_is_copied() {
    let site = Site::new();
    site.upload("aa", b"a");
    let file = StoredFile {
        system: "chat",
        marker: "marker".into(),
        history: 0,
        keys: vec![object_key("aa", false)],
    };
    let may_delete = || {
        let copier = Copier::start(site.uploads.clone()).unwrap();
        block_on(copier.before_deletion(file.clone()))
    };
    fs::write(&site.uploads.config.url, "not a directory").unwrap();
    assert!(!may_delete());

    fs::remove_file(&site.uploads.config.url).unwrap();
    assert!(may_delete());
    assert_eq!(site.backed_up("aa").unwrap(), b"a");

    // The directory falls behind its backups, as an old clone is.
    site.back_up();
    fs::remove_dir_all(site.uploads.data.join(crate::STATE_DIR)).unwrap();
    assert!(!may_delete());
}

#[test]
fn an_idle_system_has_one_round_a_day() {
    let site = Site::new();
    site.upload("aa", b"a");
    let hours = Cell::new(0);
    let sleep = |_| {
        site.clock.advance(Duration::from_secs(3600));
        hours.replace(hours.get() + 1) < 60
    };
    site.uploads.maintain(&site.claim(), &Metrics::default().of("data"), &sleep);

    let session = site.session();
    let pool = Pool::open(&session, "chat", "marker").unwrap();
    let ledger = backups::read_ledger(&session.own_backups().unwrap(), &pool.path).unwrap().unwrap();
    assert_eq!(ledger.age("aa"), 3);
}

#[test]
fn failed_copy_names_the_history_tier_only_if_it_is_on() {
    let site = Site::new();
    for nodes in [vec![], vec!["node".to_owned()]] {
        let config = seawall_history::Config { nodes, ..Default::default() };
        let message = super::copier::failure_message(&site.uploads.clone().with_history(&config));
        assert_eq!(message.contains("history"), config.is_enabled());
    }
}
