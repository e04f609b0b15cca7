//! Helpers that split a system's shards, or make them lose commits, for the tests of chat and the graph.

use std::path::{Path, PathBuf};

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;

use crate::harness::{Site, eventually, http_get, stdout_of};

/// Runs `seawall store split SYSTEM ARGS` on the site's data directory, without blocking the test's clients.
pub(crate) fn split(site: &Site, system: &str, args: &[&str]) {
    let data = site.dir.join("data");
    let command = [&["store", "split", system, "--data", data.to_str().unwrap()], args].concat();
    tokio::task::block_in_place(|| stdout_of(&site.run(&command)));
}

/// A site with its own ports and log, for a second process on the same data directory.
pub(crate) fn sharing_data_with(site: &Site) -> Site {
    let other = Site::temporary();
    std::os::unix::fs::symlink(site.dir.join("data"), other.dir.join("data")).unwrap();
    other
}

/// The value of a metric without labels.
pub(crate) fn metric(addr: std::net::SocketAddr, name: &str) -> Option<u64> {
    let metrics = http_get(addr, "/metrics");
    metrics.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// A copy of one shard's file.
pub(crate) struct Backup {
    shard: PathBuf,
    copy: PathBuf,
}

impl Backup {
    /// Copies a shard such as `chat-0`, which may be in use.
    pub(crate) fn of(site: &Site, shard: &str) -> Backup {
        let backup = Backup { shard: site.dir.join(format!("data/{shard}.db")), copy: site.dir.join(shard) };
        copy_database(&backup.shard, &backup.copy, "");
        backup
    }

    /// Puts the copy back in a new history, as a restore does, and then runs `sql` on it.
    pub(crate) fn restore(&self, history: u64, sql: &str) {
        let sql = format!("REPLACE INTO sw_meta (name, value) VALUES ('history', '{history}'); {sql}");
        copy_database(&self.copy, &self.shard, &sql);
    }
}

/// Runs statements on a shard such as `graph-0`, which may be in use.
pub(crate) fn execute(site: &Site, shard: &str, sql: &str) {
    let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=60).executescript(sys.argv[2])";
    let file = site.dir.join(format!("data/{shard}.db"));
    stdout_of(&needs::command("python3").args(["-c", script]).arg(file).arg(sql).output().unwrap());
}

fn copy_database(from: &Path, to: &Path, then_run: &str) {
    let script = "import sqlite3, sys; a, b = (sqlite3.connect(path, timeout=60) for path in sys.argv[1:3]); \
                  a.backup(b); b.executescript(sys.argv[3])";
    stdout_of(
        &needs::command("python3").args(["-c", script]).args([from, to]).arg(then_run).output().unwrap(),
    );
}

/// A PostgreSQL primary with an asynchronous standby.
pub(crate) struct Databases {
    primary: Cluster,
    standby: Cluster,
}

impl Databases {
    pub(crate) async fn start() -> Databases {
        let primary = Cluster::start_new(&[]).await.unwrap();
        let standby = primary.start_standby("standby", &[]).await.unwrap();
        Databases { primary, standby }
    }

    /// The `store.url` setting that names both.
    pub(crate) fn setting(&self) -> String {
        let primary = self.primary.address().to_string();
        format!(
            "store.url={}",
            self.primary.url().replace(&primary, &format!("{primary},{}", self.standby.address()))
        )
    }

    /// Lets the standby catch up and then disconnects it, so that it lacks all later commits.
    pub(crate) fn stop_replication(&self) {
        let standby = |sql: &str| self.standby.psql(sql.as_bytes()).unwrap().trim().to_owned();
        // A commit, which also writes out the asynchronous ones before it.
        self.primary.psql(b"SELECT pg_logical_emit_message(true, '', '')").unwrap();
        let end = self.primary.psql(b"SELECT pg_current_wal_flush_lsn()").unwrap();
        tokio::task::block_in_place(|| {
            let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{}'", end.trim());
            eventually("the standby has caught up", || standby(&has_replayed) == "t");
            standby("ALTER SYSTEM SET primary_conninfo = ''; SELECT pg_reload_conf();");
            eventually("replication has stopped", || {
                standby("SELECT count(*) FROM pg_stat_wal_receiver") == "0"
            });
        });
    }

    pub(crate) async fn promote_standby(&mut self) {
        self.primary.crash().await.unwrap();
        self.standby.promote();
    }
}
