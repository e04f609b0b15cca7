//! The history tier's segments in backups, which keep them like uploaded files. A new keyspace stands for a new cluster.

use std::fs;
use std::path::Path;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::needs;
use seawall_testkit::servers::cassandra::{Cassandra, unique_keyspace};
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::backups::{Host, assert_fails};
use super::chat::Member;
use crate::chat_server::{ChatServer, string};
use crate::harness::{
    UpProcess, assert_contains, binary, eventually, http_get, json_of, request, seawall, stdout_of,
};

/// A channel's newest messages, which stay in SQL.
const RECENT: usize = 100;
/// The messages before them. Every other one is Bob's.
const OLD: usize = 20;

impl Host {
    fn on(node: &Cassandra) -> Host {
        Host::new(&[
            format!("chat.history.nodes=['{}']", node.address()),
            format!("chat.history.keyspace={}", unique_keyspace()),
            "chat.history.replication_factor=1".to_owned(),
            "chat.history.move_after=1s".to_owned(),
            "chat.rates.reads.burst=1000".to_owned(),
        ])
    }

    fn set(&mut self, key: &str, value: impl std::fmt::Display) {
        let prefix = format!("--set={key}=");
        self.settings.retain(|setting| !setting.starts_with(&prefix));
        self.settings.push(format!("{prefix}{value}"));
    }

    fn lose_cluster(&mut self) {
        self.set("chat.history.keyspace", unique_keyspace());
    }

    /// An empty directory with the same settings.
    fn successor(&self) -> Host {
        Host { settings: self.settings.clone(), ..Host::new(&[]) }
    }

    /// Chat, as `seawall backup open` serves it.
    fn open_backup(&self, snapshot: &str) -> ChatServer {
        let site = self.site.in_subdirectory("open");
        let command =
            ["backup", "open", "--json", "--snapshot", snapshot, "--scratch", site.dir.to_str().unwrap()];
        let args =
            command.into_iter().chain(self.settings.iter().map(String::as_str)).map(Into::into).collect();
        let spec = Spec { name: "up".into(), binary: binary(), args, env: Vec::new(), dir: site.dir.clone() };
        let mut up = UpProcess { process: Process::start(&spec).unwrap(), site };
        eventually("the copy prints its addresses", || up.output().matches('\n').count() == 2);

        let started: Value = serde_json::from_str(up.output().lines().last().unwrap()).unwrap();
        let chat = started["ready"].as_array().unwrap().iter().find(|row| row["system"] == "chat").unwrap();
        let addr = string(&chat["address"]).parse().unwrap();
        up.wait_ready(&[addr]);
        ChatServer { addr, up }
    }

    /// Returns how many segments were put back.
    fn restore_history(&self) -> u64 {
        json_of(&self.run(&["history", "restore", "--json"]))["restored"].as_u64().unwrap()
    }
}

struct Channel {
    token: String,
    bob: String,
    old_page: String,
    search: String,
}

impl Channel {
    fn fill(chat: &ChatServer) -> Channel {
        let tokens = [chat.user("alice"), chat.user("bob")];
        let members = tokens.each_ref().map(|token| Member::new(chat, token));
        let bob = string(&members[1].call("GET", "/users/@me", &Value::Null)["id"]);
        let (guild, channel) = chat.guild("crew", "alice");
        let join = format!("/api/admin/guilds/{guild}/members/{bob}");
        assert_eq!(request(chat.addr, "PUT", &join, "localhost", &[], b"").status, 201);

        let path = format!("/channels/{channel}/messages");
        let send = |n: usize| {
            let author = &members[if n < OLD { n % 2 } else { 0 }];
            string(&author.call("POST", &path, &json!({ "content": n.to_string() }))["id"])
        };
        let ids: Vec<String> = (0..OLD + RECENT).map(send).collect();
        Channel {
            token: tokens[0].clone(),
            bob,
            old_page: format!("/api/v10{path}?before={}", ids[OLD]),
            search: format!("/api/v10/guilds/{guild}/messages/search?max_id={}", ids[OLD]),
        }
    }

    /// The number of old messages; `None` if the page fails.
    fn old(&self, chat: &ChatServer) -> Option<usize> {
        let authorization = format!("Authorization: {}", self.token);
        let response = request(chat.addr, "GET", &self.old_page, "localhost", &[&authorization], b"");
        response.json().as_array().map(Vec::len)
    }

    fn wait_for_search(&self, chat: &ChatServer, count: usize) {
        let authorization = format!("Authorization: {}", self.token);
        eventually("search counts the old messages", || {
            let response = request(chat.addr, "GET", &self.search, "localhost", &[&authorization], b"");
            response.status == 200 && response.json()["total_results"] == count
        });
    }

    fn wait_for(&self, chat: &ChatServer, count: usize) {
        eventually("the old messages are in the tier", || {
            status(chat)["messages"] == count && self.old(chat) == Some(count)
        });
    }

    fn erase_bob(&self, chat: &ChatServer) {
        chat.run_ok(None, &["user", "delete", &self.bob, "--yes"]);
        self.wait_for(chat, OLD / 2);
    }
}

fn status(chat: &ChatServer) -> Value {
    http_get(chat.addr, "/api/admin/history").json()
}

fn is_set(chat: &ChatServer, gauge: &str) -> bool {
    String::from_utf8_lossy(&http_get(chat.addr, "/metrics").body)
        .contains(&format!("\nseawall_chat_history_{gauge} 1"))
}

/// Lets the archiver upload its last checkpoint.
fn stop(mut chat: ChatServer) {
    chat.up.process.terminate().unwrap();
    chat.up.wait_exit();
}

fn verify_needs_the_copies(host: &Host, backups: &Path) {
    stdout_of(&host.verify());
    fs::remove_dir_all(backups.join("uploads")).unwrap();
    assert_fails(&host.verify(), "history segments are in no backup");
    stdout_of(&host.run(&["backup", "run", "--only", "data"]));
    stdout_of(&host.verify());
}

#[test]
#[ignore = "cargo xtask verify history"]
fn each_moment_comes_back_on_a_new_cluster_and_can_be_erased_again() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let backups = tempfile::tempdir().unwrap();
    let mut original = Host::on(&node);
    original.set("backup.url", backups.path().display());

    let chat = original.start();
    let channel = Channel::fill(&chat);
    channel.wait_for(&chat, OLD);
    eventually("the archive has begun", || original.verify().status.success());
    stop(chat);
    let before_erasure = SystemClock::new().wall().to_string();
    let chat = original.start();
    channel.erase_bob(&chat);
    stop(chat);
    stdout_of(&original.run(&["backup", "run"]));

    let mut newest = original.successor();
    assert_contains(&stdout_of(&newest.run(&["restore"])), &["history restore --take-over"]);
    assert_fails(&newest.run(&["history", "restore"]), "--take-over");
    newest.lose_cluster();
    assert_eq!(newest.restore_history(), 1);
    channel.wait_for(&newest.start(), OLD / 2);

    // The keyspace is another generation's, and lacks the earlier segment as if it had been collected.
    let earlier = newest.successor();
    fs::remove_dir_all(original.data()).unwrap();
    stdout_of(&earlier.run(&["restore", "--until", &before_erasure, "--take-over"]));
    let chat = earlier.start();
    channel.wait_for(&chat, OLD);
    channel.erase_bob(&chat);
    assert_eq!(earlier.restore_history(), 0);
    channel.wait_for(&chat, OLD / 2);
}

#[test]
#[ignore = "cargo xtask verify history"]
fn backups_catch_up_and_refill_a_lost_cluster_after_a_move_to_postgresql() {
    needs!(CASSANDRA, POSTGRES);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let database = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let backups = tempfile::tempdir().unwrap();
    let mut host = Host::on(&node);

    let chat = host.start();
    let channel = Channel::fill(&chat);
    channel.wait_for(&chat, OLD);
    stop(chat);
    host.set("backup.url", backups.path().display());
    stdout_of(&host.run(&["backup", "run"]));
    verify_needs_the_copies(&host, backups.path());

    let from = format!("sqlite://{}", host.data().display());
    for step in ["--json", "--complete"] {
        stdout_of(&seawall(&["store", "move", "--from", &from, "--to", &database.url(), step]));
    }
    host.set("store.url", database.url());
    stdout_of(&host.run(&["backup", "run", "--only", "data"]));
    verify_needs_the_copies(&host, backups.path());

    host.lose_cluster();
    let chat = host.start();
    eventually("the loss is reported", || is_set(&chat, "damaged"));
    assert_eq!(channel.old(&chat), None);
    assert_eq!(host.restore_history(), 1);
    channel.wait_for(&chat, OLD);
    eventually("the repair is reported", || !is_set(&chat, "damaged"));
    channel.erase_bob(&chat);
}

#[test]
#[ignore = "cargo xtask verify history"]
fn nothing_moves_past_broken_backups_and_lost_segments_go_only_on_request() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let backups = tempfile::tempdir().unwrap();
    let pools = backups.path().join("uploads");
    let mut host = Host::on(&node);
    host.set("backup.url", backups.path().display());

    fs::write(&pools, "not a directory").unwrap();
    let chat = host.start();
    let channel = Channel::fill(&chat);
    eventually("the mover waits", || status(&chat)["error"].to_string().contains("backup.url"));
    assert_eq!(status(&chat)["messages"], 0);
    fs::remove_file(&pools).unwrap();
    channel.wait_for(&chat, OLD);
    channel.wait_for_search(&chat, OLD);
    stop(chat);

    fs::remove_dir_all(&pools).unwrap();
    host.lose_cluster();
    let chat = host.start();
    assert_fails(&host.run(&["history", "restore"]), "--forget-missing");
    assert_fails(&host.run(&["history", "restore", "--forget-missing"]), "--take-over");
    assert_eq!(channel.old(&chat), None);
    stdout_of(&host.run(&["history", "restore", "--forget-missing", "--take-over"]));
    channel.wait_for(&chat, 0);
    channel.wait_for_search(&chat, 0);
}

#[test]
#[ignore = "cargo xtask verify history"]
fn messages_forgotten_on_postgresql_while_chat_is_stopped_leave_the_search_index() {
    needs!(CASSANDRA, POSTGRES);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let database = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let mut host = Host::on(&node);
    host.set("store.url", database.url());

    let chat = host.start();
    let channel = Channel::fill(&chat);
    channel.wait_for(&chat, OLD);
    channel.wait_for_search(&chat, OLD);
    stop(chat);

    host.lose_cluster();
    stdout_of(&host.run(&["history", "restore", "--forget-missing", "--take-over"]));
    channel.wait_for_search(&host.start(), 0);
}

#[test]
#[ignore = "cargo xtask verify history"]
fn replication_factor_above_the_number_of_nodes_creates_no_keyspace() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let mut host = Host::on(&node);
    host.set("chat.history.replication_factor", 3);

    let chat = host.start();
    let channel = Channel::fill(&chat);
    eventually("the mover names the setting", || {
        status(&chat)["error"].to_string().contains("replication_factor is 3")
    });
    stop(chat);

    host.set("chat.history.replication_factor", 1);
    channel.wait_for(&host.start(), OLD);
}

#[test]
#[ignore = "cargo xtask verify history"]
fn encrypted_copy_is_served_without_the_cluster_and_pruned_with_its_last_backup() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let mut host = Host::on(&node);
    let dir = host.site.dir.clone();
    let key = dir.join("backup.key");
    stdout_of(&seawall(&["backup", "keygen", key.to_str().unwrap()]));

    // Chat runs without backups, so the only rounds and snapshots are those of the commands.
    let chat = host.start();
    let channel = Channel::fill(&chat);
    channel.wait_for(&chat, OLD);
    fs::create_dir(dir.join("backups")).unwrap();
    host.set("backup.url", dir.join("backups").display());
    host.set("backup.identity_file", key.display());
    for period in ["archive", "hourly", "daily", "weekly", "monthly"] {
        host.set(&format!("backup.keep.{period}"), "1s");
    }
    let backup = |args: &[&str]| {
        let settings = Vec::from_iter(host.settings.iter().map(String::as_str));
        stdout_of(&seawall(&[&["backup"], args, &settings].concat()))
    };
    let prunes_copy = || {
        stdout_of(&host.run(&["backup", "run"]));
        backup(&["prune"]).contains(" 1 uploaded files or history segments")
    };

    let before_erasure = json_of(&host.run(&["backup", "run", "--json"]));
    backup(&["hold", "case", "--until", &SystemClock::new().wall().to_string()]);
    channel.erase_bob(&chat);
    stop(chat);
    assert!(!(0..3).any(|_| prunes_copy()));
    assert_eq!(channel.old(&host.open_backup(&string(&before_erasure["id"]))), Some(OLD));

    backup(&["release", "case"]);
    eventually("the copy with Bob's messages is pruned", prunes_copy);
    stdout_of(&host.verify());
}

#[test]
#[ignore = "cargo xtask verify history"]
fn verify_reports_a_lost_copy_that_only_an_earlier_backup_needs() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let backups = tempfile::tempdir().unwrap();
    let mut host = Host::on(&node);

    let chat = host.start();
    let channel = Channel::fill(&chat);
    channel.wait_for(&chat, OLD);
    host.set("backup.url", backups.path().display());
    stdout_of(&host.run(&["backup", "run"]));
    channel.erase_bob(&chat);
    stop(chat);
    stdout_of(&host.run(&["backup", "run"]));
    stdout_of(&host.verify());

    // The round replaces only the current segment's copy.
    fs::remove_dir_all(backups.path().join("uploads")).unwrap();
    stdout_of(&host.run(&["backup", "run"]));
    assert_fails(&host.verify(), "1 history segments of other moments");
    stdout_of(&host.successor().run(&["restore"]));
}

#[test]
#[ignore = "cargo xtask verify history"]
fn restored_copy_reports_the_missing_take_over_between_passes() {
    needs!(CASSANDRA);
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Cassandra::shared());
    let backups = tempfile::tempdir().unwrap();
    let mut original = Host::on(&node);
    original.set("backup.url", backups.path().display());
    original.set("chat.history.move_after", "90d");

    let chat = original.start();
    eventually("the first pass has ended", || status(&chat)["moved_at"].is_string());
    stop(chat);
    stdout_of(&original.run(&["backup", "run"]));

    let copy = original.successor();
    stdout_of(&copy.run(&["restore"]));
    let chat = copy.start();
    eventually("the copy reports it", || is_set(&chat, "stalled"));
    stdout_of(&copy.run(&["history", "restore", "--take-over"]));
    eventually("the take-over is reported", || !is_set(&chat, "stalled"));
}

#[test]
fn history_restore_fails_on_a_database_that_never_used_the_tier() {
    let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut host = Host::new(&[]);
    stop(host.start());
    host.set("chat.history.nodes", format!("['{}']", node.local_addr().unwrap()));
    assert_fails(&host.run(&["history", "restore"]), "check --data and store.url");
}
