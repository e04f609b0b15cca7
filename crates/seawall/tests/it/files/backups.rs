//! Files in backups, in restored copies, and after the loss of their store.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use seawall_drill::block_on;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use serde_json::{Value, json};

use super::chat::{Member, UNLIMITED};
use super::{PHOTO, download, path_of, stored};
use crate::chat_server::{ChatServer, string};
use crate::harness::{CHAT_NO_SHEDDING, Site, assert_contains, eventually, json_of, seawall, stdout_of};

/// A data directory and its configuration.
pub(super) struct Host {
    pub(super) site: Site,
    pub(super) settings: Vec<String>,
}

impl Host {
    pub(super) fn new(settings: &[String]) -> Host {
        Host { site: Site::temporary(), settings: settings.iter().map(|it| format!("--set={it}")).collect() }
    }

    pub(super) fn data(&self) -> PathBuf {
        self.site.dir.join("data")
    }

    fn args<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        args.iter().copied().chain(self.settings.iter().map(String::as_str)).collect()
    }

    pub(super) fn start(&self) -> ChatServer {
        let up = self.site.start(&self.args(&[&CHAT_NO_SHEDDING[..], &UNLIMITED].concat()));
        ChatServer { addr: self.site.chat, up }
    }

    pub(super) fn run(&self, args: &[&str]) -> Output {
        self.site.run(&self.args(&[args, &["--data", self.data().to_str().unwrap()]].concat()))
    }

    pub(super) fn verify(&self) -> Output {
        self.site.run(&self.args(&["backup", "verify", "--only", "data"]))
    }
}

struct Channel {
    token: String,
    id: String,
}

impl Channel {
    fn create(chat: &ChatServer) -> Channel {
        Channel { token: chat.user("alice"), id: chat.guild("crew", "alice").1 }
    }

    /// Returns the message, or the error.
    fn send(&self, chat: &ChatServer) -> Value {
        Member::new(chat, &self.token).send(&self.id, &json!({}), &[("photo.jpg", PHOTO)]).json()
    }

    fn delete(&self, chat: &ChatServer, message: &Value) {
        let path = format!("/channels/{}/messages/{}", self.id, string(&message["id"]));
        Member::new(chat, &self.token).call("DELETE", &path, &Value::Null);
    }
}

fn is_served(chat: &ChatServer, message: &Value) -> bool {
    ["url", "thumbnail_url"]
        .iter()
        .all(|field| download(chat.addr, &message["attachments"][0][field]).status == 200)
}

/// The key of a message's file below `files.url`.
fn key_of(message: &Value) -> String {
    let id = &path_of(&message["attachments"][0]["url"])["/attachments/".len() + 16..][..32];
    format!("chat/{}/{id}", &id[..2])
}

#[track_caller]
pub(super) fn assert_fails(output: &Output, part: &str) {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert_contains(&text, &[part]);
}

#[test]
fn a_copy_leaves_the_bucket_alone_until_the_original_is_gone_and_then_brings_files_back() {
    needs!(SEAWEEDFS);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let section = |name: &str| {
        [
            format!("{name}.url=s3://{BUCKET}/{name}"),
            format!("{name}.s3.endpoint=http://{}", s3.address()),
            format!("{name}.s3.credentials_file={}", s3.credentials_file().display()),
        ]
    };
    let settings = [section("backup"), section("chat.files")].concat();
    let is_stored = |message: &Value| s3.head(&format!("chat.files/{}", key_of(message))).is_some();
    let original = Host::new(&settings);
    let live = original.start();
    let channel = Channel::create(&live);
    let [kept, deleted] = [(); 2].map(|()| channel.send(&live));
    let snapshot = string(&json_of(&original.run(&["backup", "run", "--json"]))["id"]);
    channel.delete(&live, &deleted);
    eventually("the file is deleted", || !is_stored(&deleted));

    let copy = Host::new(&settings);
    stdout_of(&copy.run(&["restore", "--snapshot", &snapshot]));
    let rehearsal = copy.start();
    assert!(is_served(&rehearsal, &kept));
    channel.delete(&rehearsal, &kept);
    assert_contains(&channel.send(&rehearsal).to_string(), &["another copy"]);
    assert_fails(&copy.run(&["files", "restore"]), "take-over");
    let probe = channel.send(&live);
    channel.delete(&live, &probe);
    eventually("a later deletion is complete", || !is_stored(&probe));
    assert!(is_served(&live, &kept) && !is_stored(&deleted));

    drop((live, rehearsal));
    fs::remove_dir_all(original.data()).unwrap();
    let successor = copy.start();
    eventually("the store has the copy's files", || is_served(&successor, &deleted) && !is_stored(&kept));
}

#[test]
fn a_clone_without_backups_deletes_no_shared_file_until_it_takes_over() {
    let files = tempfile::tempdir().unwrap();
    let [original, clone] =
        [(); 2].map(|()| Host::new(&[format!("chat.files.url={}", files.path().display())]));
    let mut chat = original.start();
    let channel = Channel::create(&chat);
    let message = channel.send(&chat);
    chat.up.process.terminate().unwrap();
    chat.up.wait_exit();
    stdout_of(&Command::new("cp").arg("-a").args([original.data(), clone.data()]).output().unwrap());

    let chat = clone.start();
    channel.delete(&chat, &message);
    eventually("the clone is refused", || chat.up.log().contains("deleted files stay in the file store"));
    assert!(is_served(&chat, &channel.send(&chat)));
    assert!(is_served(&original.start(), &message));

    stdout_of(&seawall(&["installation", "take-over", "--data", clone.data().to_str().unwrap()]));
    eventually("the file is deleted", || !files.path().join(key_of(&message)).exists());
}

#[test]
fn a_missing_disk_fails_the_backup_until_its_files_are_given_up() {
    let backups = tempfile::tempdir().unwrap();
    let mut host = Host::new(&[]);
    let chat = host.start();
    let channel = Channel::create(&chat);
    let lost = channel.send(&chat);
    drop(chat);
    fs::remove_dir_all(host.data().join("files")).unwrap();
    std::os::unix::fs::symlink(host.site.dir.join("disk"), host.data().join("files")).unwrap();

    host.settings.push(format!("--set=backup.url={}", backups.path().display()));
    assert_fails(&host.run(&["backup", "run"]), "1 of chat's 1 uploaded files cannot be backed up");
    assert_fails(&host.verify(), "1 of chat's 1 uploaded files are in no backup");

    fs::create_dir(host.site.dir.join("disk")).unwrap();
    let chat = host.start();
    assert_fails(&host.run(&["files", "restore"]), "--forget-missing");
    assert_contains(&channel.send(&chat).to_string(), &["seawall files restore"]);
    assert_contains(&stdout_of(&host.run(&["files", "restore", "--forget-missing"])), &["1 forgotten"]);
    assert!(is_served(&chat, &channel.send(&chat)) && !is_served(&chat, &lost));
    eventually("the backups are complete", || host.verify().status.success());
}

#[test]
fn missing_file_is_unavailable_until_it_is_given_up() {
    let host = Host::new(&[]);
    let chat = host.start();
    let message = Channel::create(&chat).send(&chat);
    let status = || download(chat.addr, &message["attachments"][0]["url"]).status;

    fs::remove_file(host.data().join("files").join(key_of(&message))).unwrap();
    assert_eq!(status(), 503);

    stdout_of(&host.run(&["files", "restore", "--forget-missing"]));
    assert_eq!(status(), 404);
}

#[test]
fn two_hosts_on_postgresql_share_one_backup_that_refills_a_lost_store() {
    needs!(POSTGRES);
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let shared = tempfile::tempdir().unwrap();
    let files = shared.path().join("files");
    let hosts = ["a", "b"].map(|name| {
        Host::new(&[
            format!("store.url={}", database.url()),
            format!("chat.files.url={}", files.display()),
            format!("backup.url={}", shared.path().join("backups").display()),
            format!("backup.host={name}"),
        ])
    });
    let first = hosts[0].start();
    let channel = Channel::create(&first);
    let mut messages = [channel.send(&first), Value::Null];
    let second = hosts[1].start();
    eventually("the second host stores a file", || {
        messages[1] = channel.send(&second);
        messages[1]["id"].is_string()
    });

    // No command has backed the files up.
    eventually("the files come back", || {
        let elsewhere = format!("--set=chat.files.url={}", shared.path().join("new").display());
        let data = format!("--data={}", hosts[0].data().display());
        hosts[0]
            .site
            .run(&[hosts[0].args(&["files", "restore", &data]), vec![&elsewhere]].concat())
            .status
            .success()
    });
    assert_eq!(stored(&shared.path().join("backups/uploads")).len(), 1);

    fs::remove_dir_all(files.join("chat")).unwrap();
    let copy = Host { site: Site::temporary(), settings: hosts[0].settings.clone() };
    eventually("the directory is restored", || copy.run(&["restore"]).status.success());
    assert_fails(&copy.run(&["files", "restore", "--forget-missing"]), "installation rejoin");
    assert!(!files.join(key_of(&messages[0])).exists());

    stdout_of(&hosts[1].run(&["files", "restore"]));
    assert!(messages.iter().all(|message| is_served(&first, message)));

    // As after a failover that has lost the message's deletion.
    let deleted = files.join(key_of(&messages[0]));
    fs::remove_file(&deleted).unwrap();
    let new_history = "INSERT INTO chat_0.sw_meta (name, value) VALUES ('history', '7')
                       ON CONFLICT (name) DO UPDATE SET value = '7'";
    database.psql(new_history.as_bytes()).unwrap();
    eventually("the file comes back without a restart", || deleted.exists());

    // Like a lost cutover, a rollback takes the shards away and continues their parent in a new history.
    stdout_of(&hosts[1].run(&["store", "split", "chat"]));
    eventually("both hosts use the new shards", || {
        [&first, &second].into_iter().all(|chat| channel.send(chat)["id"].is_string())
    });
    fs::remove_file(&deleted).unwrap();
    stdout_of(&hosts[1].run(&["store", "split", "chat", "--rollback"]));
    eventually("the file comes back on the parent shard", || deleted.exists());
}
