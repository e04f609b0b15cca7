//! `seawall cluster restore`, here on one machine without Patroni.

mod hosts;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Wall};
use seawall_rig::hosts::LocalPostgres;
use seawall_testkit::needs;
use serde_json::json;

use crate::harness::{
    Site, assert_contains, assert_exit, binary, create_link, eventually, http_get, request, seawall,
    stdout_of,
};

const SWITCH_WAL: &str = "SELECT pg_walfile_name(pg_switch_wal())";

/// Ends the current WAL segment, and waits until it is archived.
fn archive_wal(sql: impl Fn(&str) -> String) {
    sql("CREATE TEMPORARY TABLE commit_something ()");
    let is_archived = format!("SELECT last_archived_wal >= '{}' FROM pg_stat_archiver", sql(SWITCH_WAL));
    eventually("the segment is archived", || sql(&is_archived) == "t");
}

/// A time after all writes and backups so far, and before the next. pgBackRest dates its backups in whole seconds.
fn mark() -> String {
    let clock = SystemClock::new();
    let time = Wall(clock.wall().0 + 1000);
    eventually("the time has passed", || clock.wall() > time);
    time.to_string()
}

#[test]
fn database_and_registry_return_to_one_moment_and_archiving_continues() {
    needs!(PGBACKREST);
    let mut postgres = LocalPostgres::create().unwrap();
    let site = Site::temporary();
    let dir = postgres.dir().display().to_string();
    let data = site.dir.join("data").display().to_string();

    let own_file = format!("{dir}/seawall.toml");
    let database_file = format!("{dir}/database.toml");
    let backup = format!("[backup]\nurl = '{dir}/backups'\n");
    let server = format!("data_dir = '{dir}/data'\nwork_dir = '{dir}/work'\narchive_timeout = '1s'");
    fs::write(&own_file, format!("{backup}[store]\nurl = '{}'", postgres.url())).unwrap();
    fs::write(&database_file, format!("{backup}[backup.postgres]\n{server}")).unwrap();

    let back_up = |verb| seawall(&["backup", verb, "--only", "postgres", "--config", &database_file]);
    let up = || site.start(&["registry", "links", "--config", &own_file]);
    let write = |name: &str| {
        let link = json!({"url": "https://example.org/", "alias": name});
        eventually("the link is created", || {
            matches!(create_link(site.links, "localhost", &link).status, 201 | 409)
        });
        assert_eq!(
            request(site.registry, "PUT", &format!("/v1/kv/{name}"), "localhost", &[], b"1").status,
            200
        );
        stdout_of(&seawall(&["backup", "run", "--only", "data", "--config", &own_file, "--data", &data]));
    };
    assert_exit(&back_up("setup"), 1, &[]);
    postgres.stop().unwrap();
    postgres.start().unwrap();
    stdout_of(&back_up("setup"));

    let original = up();
    stdout_of(&back_up("run"));
    write("before");
    let moment = mark();
    write("after");
    archive_wal(|sql| postgres.psql(sql).unwrap());

    // As with a provider's database.
    let copy = format!("{dir}/copy");
    let restore_copy = ["cluster", "restore", "--config", &own_file, "--data", &copy];
    assert_exit(&seawall(&restore_copy), 1, &["the cluster still runs", "processes use"]);
    assert!(!fs::exists(&copy).unwrap());
    let forced = seawall(&[&restore_copy[..], &["--take-over"]].concat());
    assert_contains(&stdout_of(&forced), &["provider", "seawall store adopt URL"]);

    drop(original);
    postgres.destroy().unwrap();
    fs::remove_dir_all(format!("{dir}/work")).unwrap();
    let command = ["cluster", "restore", "--config", &own_file, "--config", &database_file, "--data", &data];
    let restore = |args: &[&str]| seawall(&[&command, args].concat());
    assert_exit(&restore(&[]), 1, &[&data, "is not empty"]);
    fs::remove_dir_all(&data).unwrap();
    assert_exit(&restore(&["--until", "@1"]), 1, &["the oldest backup"]);
    assert_contains(&stdout_of(&restore(&["--dry-run"])), &["from snapshot", "from backup"]);
    assert!(!postgres.data().exists() && !fs::exists(&data).unwrap());

    // Killed while pgBackRest copies, and while PostgreSQL replays. Both outlive the command.
    let until = ["--until", &moment];
    for file in ["restore.tmp/base", "restore.tmp/postmaster.pid"] {
        let mut killed = Command::new(binary()).args(command).args(until).arg("--take-over").spawn().unwrap();
        eventually(file, || postgres.data().join(file).exists());
        killed.kill().unwrap();
        killed.wait().unwrap();
    }
    assert_contains(&stdout_of(&restore(&until)), &["--now postgresql", "seawall cluster apply"]);
    assert_eq!(stdout_of(&restore(&until)).matches("is already restored").count(), 2);
    assert_exit(&restore(&[]), 1, &["is restored to", &moment]);
    assert_eq!(postgres.data().metadata().unwrap().uid(), postgres.dir().metadata().unwrap().uid());

    postgres.start().unwrap();
    assert_exit(&restore(&until), 1, &[&dir, "is not empty"]);
    let _restored = up();
    assert_exit(&restore(&until), 1, &[&data, "is not empty"]);
    for (name, link, key) in [("before", 302, 200), ("after", 404, 404)] {
        eventually(name, || http_get(site.links, &format!("/{name}")).status == link);
        assert_eq!(http_get(site.registry, &format!("/v1/kv/{name}")).status, key);
    }
    write("later");
    stdout_of(&back_up("run"));
}

#[test]
fn what_it_cannot_restore_is_refused_with_the_way_out() {
    let dir = tempfile::tempdir().unwrap();
    let member = format!(
        "[backup]\nurl = '{0}/backups'\nhost = 'patroni-db1'\npostgres.data_dir = '{0}/pg'",
        dir.path().display()
    );
    for (name, text, until, code, advice) in [
        ("seawall.toml", "", "@1", 1, "seawall restore"),
        ("seawall.toml", "", "10m ago", 2, "another moment on each host"),
        ("seawall.toml", "store.url = 'host=/nonexistent'", "@1", 1, "no backup.url"),
        ("backup-us.toml", &member, "@1", 1, "members-us"),
        ("backup.toml", &member, "@1", 2, "--patroni"),
    ] {
        let file = dir.path().join(name);
        fs::write(&file, text).unwrap();
        let data = format!("--data={}/data", dir.path().display());
        let output =
            seawall(&["cluster", "restore", &data, "--until", until, "--config", file.to_str().unwrap()]);
        assert_exit(&output, code, &[advice]);
    }
}
