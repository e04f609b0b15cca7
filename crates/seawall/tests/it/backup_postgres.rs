//! `seawall backup` and `seawall restore` on PostgreSQL, with pgBackRest.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use seawall_rig::hosts::LocalPostgres;
use seawall_testkit::needs;
use seawall_testkit::servers::program::PGBACKREST;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use serde_json::{Value, json};

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, create_link, eventually, http_get, json_of,
    stdout_of,
};
use crate::restores::credentials::Credentials;

const PASSPHRASE: &str = "correct horse battery";

/// A server, and a configuration that backs it up to an encrypted directory.
struct Fixture {
    postgres: LocalPostgres,
    site: Site,
    /// `KEY=VALUE` for `--set`.
    settings: Vec<String>,
}

impl Fixture {
    fn new() -> Fixture {
        PGBACKREST.find().unwrap();
        let postgres = LocalPostgres::create().unwrap();
        let dir = postgres.dir().display();
        fs::write(postgres.dir().join("passphrase"), PASSPHRASE).unwrap();
        let settings = vec![
            format!("store.url={}", json!([postgres.url()])),
            format!("backup.url={dir}/backups"),
            format!("backup.postgres.data_dir={dir}/data"),
            // The tests decide when a segment ends.
            "backup.postgres.archive_timeout=1h".to_owned(),
            format!("backup.postgres.work_dir={dir}/work"),
            format!("backup.postgres.passphrase_file={dir}/passphrase"),
        ];
        Fixture { postgres, site: Site::temporary(), settings }
    }

    fn args<'a>(&'a self, first: &[&'a str]) -> Vec<&'a str> {
        first.iter().copied().chain(self.settings.iter().flat_map(|setting| ["--set", setting])).collect()
    }

    fn run(&self, args: &[&str]) -> Output {
        self.site.run(&self.args(args))
    }

    /// Runs `seawall backup ARGS` on PostgreSQL alone.
    fn backup(&self, args: &[&str]) -> Output {
        self.run(&[&["backup"], args, &["--only", "postgres", "--json"]].concat())
    }

    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        json_of(&self.backup(args))["postgres"].take()
    }

    /// Waits until what `seawall doctor` says about PostgreSQL's backups contains `text`, or is nothing.
    fn wait_for_finding(&self, text: Option<&str>) {
        eventually(&format!("the finding is {text:?}"), || {
            let report: Value =
                serde_json::from_slice(&self.run(&["doctor", "links", "--json"]).stdout).unwrap();
            let findings = report["findings"].as_array().unwrap().iter().map(Value::to_string);
            let found: String = findings.filter(|finding| finding.contains("postgres-backup")).collect();
            text.map_or(found.is_empty() && report["databases"][0]["backups"].is_object(), |text| {
                found.contains(text)
            })
        });
    }

    fn restart(&mut self) {
        self.postgres.stop().unwrap();
        self.postgres.start().unwrap();
    }

    fn set_up(&mut self) {
        let first = self.run(&["backup", "setup"]);
        assert_exit(&first, 1, &[]);
        assert!(String::from_utf8_lossy(&first.stdout).contains("Restart PostgreSQL"), "{first:?}");
        self.restart();
        stdout_of(&self.run(&["backup", "setup"]));
    }

    fn up(&self) -> UpProcess {
        self.site.start(&self.args(&["registry", "links"]))
    }

    fn sql(&self, sql: &str) -> String {
        self.postgres.psql(sql).unwrap()
    }

    /// A field of the backups' state in the database.
    fn recorded(&self, field: &str) -> String {
        self.sql(&format!(
            "SELECT shobj_description(to_regrole('seawall_backup_status'), 'pg_authid')::jsonb -> '{field}'"
        ))
    }

    /// Creates a link. Its alias is its name.
    fn shorten(&self, alias: &str) {
        let link = json!({"url": "https://example.com/", "alias": alias});
        eventually("the link is created", || {
            matches!(create_link(self.site.links, "localhost", &link).status, 201 | 409)
        });
    }

    fn existing<'a>(&self, aliases: &[&'a str]) -> Vec<&'a str> {
        let exists = |alias: &&str| {
            let mut status = 0;
            eventually("links responds", || {
                status = http_get(self.site.links, &format!("/{alias}")).status;
                matches!(status, 302 | 404)
            });
            status == 302
        };
        aliases.iter().copied().filter(exists).collect()
    }

    /// A time after every commit and backup so far, and before the next.
    fn mark(&self) -> String {
        let time = self.sql("SELECT ceil(extract(epoch FROM now()))");
        self.sql(&format!("SELECT pg_sleep({time} + 0.01 - extract(epoch FROM now()))"));
        format!("@{time}")
    }

    /// Ends the current WAL segment, waits until it is archived, and returns its name.
    fn archive(&self) -> String {
        self.sql("CREATE TEMPORARY TABLE commit_something ()");
        let name = self.sql("SELECT pg_walfile_name(pg_switch_wal())");
        let sql = format!("SELECT last_archived_wal >= '{name}' FROM pg_stat_archiver");
        eventually("the segment is archived", || self.sql(&sql) == "t");
        name
    }

    fn restore(&self, dir: &Path, args: &[&str]) -> Output {
        self.run(&[&["restore", "--pgdata", dir.to_str().unwrap()], args].concat())
    }

    /// Replaces the server with a restored one.
    fn replace(&mut self, args: &[&str]) {
        self.postgres.stop().unwrap();
        self.postgres.destroy().unwrap();
        stdout_of(&self.restore(&self.postgres.data(), args));
        assert!(!self.postgres.data().join("postmaster.pid").exists());
        self.postgres.start().unwrap();
        assert_eq!(self.sql("SELECT pg_is_in_recovery()"), "f");
    }

    /// Restores onto a server with its own directories, as on another host, and starts it.
    fn copy(&self, args: &[&str]) -> Fixture {
        let mut copy = Fixture::new();
        copy.settings.push(format!("backup.url={}/backups", self.postgres.dir().display()));
        copy.replace(args);
        // It names the original's `work_dir`. On another host, both would have the same path.
        copy.sql("ALTER SYSTEM RESET archive_command");
        copy.restart();
        copy
    }

    /// The repository's file whose path contains `part`.
    fn stored(&self, part: &str) -> Option<PathBuf> {
        let found = Command::new("find")
            .arg(self.postgres.dir().join("backups"))
            .args(["-type", "f"])
            .output()
            .unwrap();
        stdout_of(&found).lines().find(|path| path.contains(part)).map(PathBuf::from)
    }
}

#[test]
fn commands_wait_for_the_backup_or_verification_that_is_running() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.set_up();
    drop(fixture.up());
    let work_dir = fixture.postgres.dir().join("work");

    for (args, expected) in [
        (&["backup", "run", "--only", "postgres"][..], "(full)"),
        (&["backup", "setup", "--take-over"], "archives its WAL"),
        (&["backup", "verify", "--quick", "--only", "postgres"], "test restore"),
    ] {
        // The name depends on pgBackRest's release.
        let of_backups = ["seawall-backup.lock", "seawall-backup-1.lock"].map(|name| {
            let lock = fs::File::create(work_dir.join("lock").join(name)).unwrap();
            lock.set_permissions(fs::Permissions::from_mode(0o666)).unwrap();
            lock
        });
        let locks = Vec::from_iter(of_backups.into_iter().chain([fs::File::open(&work_dir).unwrap()]));
        locks.iter().for_each(|lock| lock.lock().unwrap());

        let mut command = Command::new(binary());
        command.current_dir(&fixture.site.dir).args(fixture.args(args));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut notice = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut notice).unwrap();
        drop(locks);

        let output = child.wait_with_output().unwrap();
        assert_contains(&notice, &["Another PostgreSQL backup"]);
        assert_contains(&stdout_of(&output), &[expected]);
    }
}

#[test]
fn restores_reach_their_time_across_timelines_and_are_accepted() {
    needs!(PGBACKREST);
    const ALL: [&str; 4] = ["first", "second", "abandoned", "after-restore"];
    let mut fixture = Fixture::new();
    fixture.set_up();
    let up = fixture.up();
    fixture.shorten("first");
    assert_eq!(fixture.json(&["run"])["type"], "full");
    fixture.shorten("second");
    let before_mistake = fixture.mark();
    fixture.shorten("abandoned");
    // This backup ends up on a branch that the restore leaves.
    fixture.json(&["run"]);
    // The shard map learns an epoch that no backup has.
    drop(up);
    fixture.sql("UPDATE links_0.sw_shard SET epoch = epoch + 5");
    let up = fixture.up();
    eventually("the shard map has the epoch", || {
        http_get(fixture.site.registry, "/v1/kv/seawall/shards/links?raw").text().contains("\"epoch\":6")
    });
    drop(up);

    let history = |fixture: &Fixture| fixture.sql("SELECT value FROM links_0.sw_meta WHERE name = 'history'");
    let mut histories = vec![history(&fixture)];
    // As `cluster rotate` leaves it beside the configuration.
    let config = fixture.site.dir.join("backup.toml");
    fs::write(&config, "").unwrap();
    fs::write(config.with_file_name("seawall-roles.sql"), "CREATE ROLE rotated;").unwrap();
    fixture.replace(&["--until", &before_mistake, "--config", config.to_str().unwrap()]);
    assert_eq!(fixture.sql("SELECT to_regrole('rotated')"), "rotated");
    histories.push(history(&fixture));
    stdout_of(&fixture.run(&["backup", "setup"]));
    assert_eq!(fixture.sql("SHOW restore_command"), "");
    let up = fixture.up();
    assert_eq!(fixture.existing(&ALL), ["first", "second"]);
    fixture.shorten("after-restore");
    drop(up);

    fixture.replace(&[]);
    assert!(!histories.contains(&history(&fixture)) && histories[0] != histories[1]);
    let _up = fixture.up();
    assert_eq!(fixture.existing(&ALL), ["first", "second", "after-restore"]);

    let other = fixture.postgres.dir().join("other");
    assert_exit(&fixture.restore(&fixture.postgres.data(), &[]), 1, &["not empty"]);
    assert_exit(&fixture.restore(&other, &["--until", "2020-01-01T00:00:00Z"]), 1, &["the earliest time"]);
    assert_exit(&fixture.restore(&other, &["--snapshot", "nonsense"]), 1, &["no PostgreSQL backup nonsense"]);
}

#[test]
fn a_backup_archives_the_wal_that_an_earlier_primary_did_not() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.sql("ALTER SYSTEM SET wal_keep_size = '1GB'");
    fixture.set_up();
    let up = fixture.up();
    fixture.shorten("first");
    drop(up);
    fixture.json(&["run"]);
    let command = fixture.sql("SHOW archive_command");
    let fail_over = |fixture: &mut Fixture, command: &str| {
        fixture.sql(&format!("ALTER SYSTEM SET archive_command = '{command}'"));
        fs::write(fixture.postgres.data().join("standby.signal"), "").unwrap();
        fixture.restart();
        assert_eq!(fixture.sql("SELECT pg_promote()"), "t");
    };

    // As on a standby, the files of timeline 2 are marked as archived, but are not.
    fail_over(&mut fixture, "true");
    fixture.sql("CREATE TABLE writes AS SELECT 'in the gap' AS name");
    let in_the_gap = fixture.mark();
    let lost = fixture.archive();
    fail_over(&mut fixture, &command);
    fixture.sql("UPDATE writes SET name = 'later'");
    fixture.archive();
    let restore = fixture.restore(&fixture.postgres.dir().join("other"), &[]);
    assert_exit(&restore, 1, &[&format!("WAL segment {lost} is missing")]);

    fixture.json(&["run"]);
    assert_eq!(fixture.json(&["verify"])["problems"], json!([]));
    assert_eq!(fixture.copy(&["--until", &in_the_gap]).sql("SELECT name FROM writes"), "in the gap");
}

#[test]
fn later_revocations_survive_a_restore_or_it_warns() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.set_up();
    let up = fixture.site.up_all(&fixture.args(&[]));
    let [kept, revoked] = ["kept", "revoked"].map(|name| Credentials::issue(&fixture.site, name));
    fixture.json(&["run"]);
    let before = fixture.mark();
    revoked.revoke(&fixture.site);
    drop(up);
    fixture.archive();

    // As while a verification runs.
    let work_dir = fs::File::open(fixture.postgres.dir().join("work")).unwrap();
    work_dir.lock().unwrap();
    let output = fixture.restore(&fixture.postgres.dir().join("other"), &["--until", &before]);
    assert_exit(&output, 0, &["may be valid again"]);
    work_dir.unlock().unwrap();

    fixture.postgres.stop().unwrap();
    fixture.postgres.destroy().unwrap();
    let notices =
        assert_exit(&fixture.restore(&fixture.postgres.data(), &["--until", &before]), 0, &["stay revoked"]);
    assert!(!notices.contains("warning"), "{notices}");

    fixture.postgres.start().unwrap();
    let _up = fixture.site.up_all(&fixture.args(&[]));
    kept.assert_valid(&fixture.site, true);
    revoked.assert_valid(&fixture.site, false);
}

#[test]
fn setup_refuses_a_copy_while_the_original_archives() {
    needs!(PGBACKREST);
    let mut original = Fixture::new();
    original.set_up();
    original.json(&["run"]);
    let mut copy = original.copy(&[]);

    // On the same host.
    copy.settings.push(format!("backup.postgres.work_dir={}/work", original.postgres.dir().display()));
    assert_exit(&copy.run(&["backup", "setup"]), 1, &["archives with", "--take-over"]);
    copy.settings.pop();

    copy.settings.push("backup.postgres.archive_timeout=15s".to_owned());
    let output = std::thread::scope(|scope| {
        let setup = scope.spawn(|| copy.run(&["backup", "setup"]));
        while !setup.is_finished() {
            original.archive();
        }
        setup.join().unwrap()
    });
    assert_exit(&output, 1, &["still archives timeline 1", "--take-over"]);
    assert_eq!(original.stored("00000002.history"), None);
}

#[test]
fn rehearsal_that_has_archived_is_not_restored_in_place_of_the_original() {
    needs!(PGBACKREST);
    let mut original = Fixture::new();
    original.set_up();
    original.sql("CREATE TABLE writer AS SELECT 'nobody' AS name");
    original.json(&["run"]);
    let restored = |args: &[&str]| original.copy(args).sql("SELECT name FROM writer");

    // The original is idle, so it looks lost.
    let mut rehearsal = original.copy(&[]);
    rehearsal.sql("UPDATE writer SET name = 'rehearsal'");
    rehearsal.settings.push("backup.postgres.archive_timeout=1s".to_owned());
    stdout_of(&rehearsal.run(&["backup", "setup"]));
    original.sql("UPDATE writer SET name = 'original'");
    original.json(&["run"]);

    let contested = ["two servers", "--timeline 1"];
    assert_exit(&original.restore(&original.postgres.dir().join("other"), &[]), 1, &contested);
    assert_exit(&original.backup(&["prune"]), 1, &contested);
    assert_contains(&String::from_utf8_lossy(&original.backup(&["verify", "--quick"]).stdout), &contested);
    assert_eq!(restored(&["--timeline", "2"]), "rehearsal");

    stdout_of(&original.run(&["backup", "setup", "--take-over"]));
    assert_exit(&rehearsal.backup(&["run"]), 1, &["timeline 1 has taken the backups over"]);
    let now = original.mark();
    original.archive();
    assert_eq!([restored(&[]), restored(&["--until", &now])], ["original"; 2]);
}

#[test]
fn damage_is_reported_by_verify_and_refused_by_restore() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.wait_for_finding(Some("postgres-backup-unknown"));
    fixture.set_up();
    fixture.wait_for_finding(Some("awaits its first backup"));
    drop(fixture.up());
    let label = fixture.json(&["run"])["id"].as_str().unwrap().to_owned();
    fixture.wait_for_finding(None);
    let (middle, last) = (fixture.archive(), fixture.archive());
    let target = fixture.postgres.dir().join("restored");
    let refused = |args: &[&str], error: &str| {
        assert_exit(&fixture.restore(&target, args), 1, &[error]);
        assert_eq!(fs::read_dir(&target).map_or(0, Iterator::count), 0, "{error}");
    };
    let reported = |problem: &str| {
        let output = fixture.backup(&["verify"]);
        assert_exit(&output, 1, &[]);
        assert_contains(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), &[problem]);
    };

    for (part, problem, error) in [
        (
            format!("{label}/bundle/1"),
            format!("damaged files in backup: {label}"),
            "pgbackrest restore failed",
        ),
        (format!("{last}-"), "damaged files in archiveId".to_owned(), &last),
    ] {
        let file = fixture.stored(&part).unwrap();
        let intact = fs::read(&file).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        fs::write(&file, flipped).unwrap();
        reported(&problem);
        refused(&[], error);
        fs::write(&file, intact).unwrap();
    }
    fixture.wait_for_finding(Some("failed its last test restore"));
    // The scheduler's quick verification could clear the finding.
    assert_eq!(fixture.recorded("needs_verify_retry"), "false");

    let (file, aside) =
        (fixture.stored(&format!("{middle}-")).unwrap(), fixture.postgres.dir().join("aside"));
    fs::rename(&file, &aside).unwrap();
    reported(&format!("WAL segment {middle} is missing"));
    refused(&[], &middle);
    fs::rename(&aside, &file).unwrap();

    let passphrase = fixture.postgres.dir().join("passphrase");
    fs::write(&passphrase, "another").unwrap();
    reported("passphrase_file is wrong");
    refused(&[], "passphrase_file is wrong");
    assert_exit(&fixture.run(&["backup", "setup"]), 1, &["passphrase_file is wrong"]);
    fs::write(&passphrase, PASSPHRASE).unwrap();
    assert_eq!(fixture.json(&["list"])["verified"], Value::Null);

    refused(&["--until", &fixture.mark()], "no later commit");
    fixture.sql("UPDATE links_0.sw_meta SET value = '9999' WHERE name = 'schema'");
    fixture.archive();
    refused(&[], "newer build");
    // The backup alone predates that, and is intact again.
    assert!(fixture.json(&["verify", "--snapshot", &label])["rows"].as_u64() > Some(0));

    fs::remove_file(fixture.postgres.dir().join("work/pgbackrest.conf")).unwrap();
    fixture.sql("CREATE TABLE unarchived ()");
    fixture.sql("SELECT pg_switch_wal()");
    fixture.wait_for_finding(Some("failed to archive its WAL"));
}

#[test]
fn scheduler_repeats_a_failed_verification_despite_a_recent_success() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.set_up();
    drop(fixture.up());
    let label = fixture.json(&["run"])["id"].as_str().unwrap().to_owned();
    fixture.json(&["verify", "--quick"]);

    let (file, aside) =
        (fixture.stored(&format!("{label}/bundle/1")).unwrap(), fixture.postgres.dir().join("aside"));
    fs::rename(&file, &aside).unwrap();
    assert_exit(&fixture.backup(&["verify", "--quick"]), 1, &[]);
    fs::rename(&aside, &file).unwrap();
    fixture.wait_for_finding(Some("failed its last test restore"));

    fixture.settings.push("backup.snapshot_every=2s".to_owned());
    let _up = fixture.up();
    eventually("the failure is cleared", || fixture.recorded("has_verify_failed") == "false");
}

#[test]
fn up_backs_up_to_s3_and_verifies_on_the_primary_only() {
    needs!(PGBACKREST, SEAWEEDFS);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let mut fixture = Fixture::new();
    let ca_file = fixture.postgres.dir().join("ca.pem");
    fs::copy(s3.ca_file(), &ca_file).unwrap();
    fs::set_permissions(&ca_file, fs::Permissions::from_mode(0o644)).unwrap();
    fixture.settings.extend([
        format!("backup.url=s3://{BUCKET}/site"),
        format!("backup.s3.endpoint={}", s3.tls_endpoint()),
        format!("backup.s3.ca_file={}", ca_file.display()),
        format!("backup.s3.credentials_file={}", s3.credentials_file().display()),
    ]);
    fixture.set_up();
    // Creates the shards, so that the first verification finds them.
    drop(fixture.up());
    fixture.settings.push("backup.snapshot_every=2s".to_owned());
    let up = fixture.up();
    let links = fixture.site.links;
    let metric = |name: &str| {
        let series = format!("seawall_backup_{name}_timestamp_seconds{{source=\"postgres\"}} ");
        http_get(links, "/metrics")
            .text()
            .lines()
            .find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
    };
    for name in ["snapshot", "archived", "verified"] {
        eventually(name, || metric(name) > Some(0));
    }
    assert!(s3.head("site/postgres/backup/seawall/backup.info").is_some());
    assert!(!up.log().contains(PASSPHRASE));

    fs::write(fixture.postgres.data().join("standby.signal"), "").unwrap();
    fixture.restart();
    eventually("a standby's host has no series", || metric("snapshot").is_none());
    assert_exit(&fixture.backup(&["run"]), 1, &["standby"]);
}

#[test]
fn pruning_deletes_backups_and_wal_unless_they_are_held() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    fixture.set_up();
    let back_up = || fixture.json(&["run", "--full"])["id"].as_str().unwrap().to_owned();
    let first = back_up();
    let between = fixture.archive();
    let kept = [back_up(), back_up()];
    fixture.mark();
    fixture.settings.extend(
        ["archive", "hourly", "daily", "weekly", "monthly"].map(|tier| format!("backup.keep.{tier}=0s")),
    );

    fixture.json(&["hold", "case-1"]);
    assert_eq!(fixture.json(&["prune"])["snapshots"], json!([]));
    assert!(fixture.stored(&between).is_some());
    fixture.json(&["release", "case-1"]);
    assert_eq!(fixture.json(&["prune", "--dry-run"])["snapshots"], json!([first, kept[0]]));
    assert!(fixture.stored(&format!("{first}/")).is_some());

    // The first of the month stays, without the WAL after it.
    fixture.settings.extend(["backup.keep.monthly=1y".to_owned(), "backup.keep.hourly=1h".to_owned()]);
    assert_eq!(fixture.json(&["prune"])["snapshots"], json!([]));
    assert_eq!(fixture.stored(&format!("{between}-")), None);
    stdout_of(&fixture.restore(&fixture.postgres.dir().join("old"), &["--snapshot", &first]));

    fixture.settings.truncate(fixture.settings.len() - 2);
    assert_eq!(fixture.json(&["prune"])["snapshots"], json!([first, kept[0]]));
    assert_eq!(
        (fixture.stored(&format!("{first}/")), &fixture.json(&["list"])["snapshots"][0]["id"]),
        (None, &json!(kept[1]))
    );
}

#[test]
fn what_would_leave_the_database_unprotected_is_refused() {
    needs!(PGBACKREST);
    let mut fixture = Fixture::new();
    assert_exit(&fixture.backup(&["run"]), 1, &["seawall backup setup"]);

    // Without `data_dir`, the data directory alone is no success.
    drop(fixture.site.start(&["registry"]));
    let data = fixture.site.dir.join("data");
    let url = format!("backup.url={}", fixture.site.dir.join("backups").display());
    let args =
        ["backup", "run", "--data", data.to_str().unwrap(), "--set", &fixture.settings[0], "--set", &url];
    let output = fixture.site.run(&args);
    assert_exit(&output, 1, &[]);
    assert_contains(&String::from_utf8_lossy(&output.stdout), &["PostgreSQL is not included"]);
    stdout_of(&fixture.site.run(&[&args[..], &["--only", "data"]].concat()));

    fixture.sql("ALTER SYSTEM SET archive_mode = on");
    fixture.sql("ALTER SYSTEM SET archive_command = 'true'");
    fixture.restart();
    assert_exit(&fixture.run(&["backup", "setup"]), 1, &["already archives"]);

    fs::write(fixture.postgres.data().join("patroni.dynamic.json"), "{}").unwrap();
    let output = fixture.run(&["backup", "setup"]);
    assert_exit(&output, 1, &[]);
    assert_contains(&String::from_utf8_lossy(&output.stdout), &["patronictl edit-config", "archive-push %p"]);
    assert_eq!(fixture.sql("SHOW archive_command"), "true");
    let config = fs::metadata(fixture.postgres.dir().join("work/pgbackrest.conf")).unwrap();
    let owner = fs::metadata(fixture.postgres.data()).unwrap();
    assert_eq!((config.mode() & 0o777, config.uid()), (0o600, owner.uid()));

    // Only root can test other users. They may be unable to reach the binary where it was built.
    if fs::metadata(&fixture.site.dir).unwrap().uid() == 0 {
        fs::remove_file(fixture.postgres.data().join("patroni.dynamic.json")).unwrap();
        fixture.sql("ALTER SYSTEM RESET archive_command");
        fixture.restart();
        let copy = fixture.postgres.dir().join("seawall");
        fs::hard_link(binary(), &copy).or_else(|_| fs::copy(binary(), &copy).map(drop)).unwrap();
        for (path, mode) in
            [(fixture.postgres.dir(), 0o755), (&fixture.postgres.dir().join("passphrase"), 0o644)]
        {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let set_up_as = |uid| {
            let mut command = Command::new(&copy);
            command
                .args(fixture.args(&["backup", "setup"]))
                .uid(uid)
                .gid(owner.gid())
                .current_dir("/")
                .output()
                .unwrap()
        };
        assert_exit(&set_up_as(owner.uid() + 1), 1, &["belongs to another user"]);

        // The service's user has created the location.
        let location = fixture.postgres.dir().join("backups");
        fs::remove_dir_all(location.join("postgres")).unwrap();
        std::os::unix::fs::chown(&location, Some(owner.uid() + 1), None).unwrap();
        fs::set_permissions(&location, fs::Permissions::from_mode(0o700)).unwrap();
        let path = location.display();
        let remedy = format!("install -d -m 700 -o {} '{path}/postgres' && chmod o+x '{path}'", owner.uid());
        for uid in [owner.uid(), 0] {
            assert_exit(&set_up_as(uid), 1, &[&remedy]);
        }
        assert!(Command::new("sh").args(["-c", &remedy]).status().unwrap().success());
        assert_contains(&stdout_of(&set_up_as(owner.uid())), &["archives its WAL"]);
    }
}
