//! Tests each `seawall registry` subcommand.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, eventually, http_get, request, seawall,
    trimmed_stdout,
};

/// A running `seawall up registry`.
struct RegistryServer {
    site: Site,
    up: UpProcess,
}

impl RegistryServer {
    fn start(dir: &Path) -> RegistryServer {
        let site = Site::new(dir);
        let up = site.start(&["registry"]);
        RegistryServer { site, up }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["registry", "--addr", &self.site.registry.to_string()]).args(args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    #[track_caller]
    fn run_ok(&self, args: &[&str]) -> String {
        trimmed_stdout(&self.run(args))
    }

    fn entry(&self, key: &str) -> Value {
        http_get(self.site.registry, &format!("/v1/kv/{key}")).json()[0].take()
    }

    fn stop(mut self) -> Site {
        self.up.process.terminate().unwrap();
        assert_eq!(self.up.wait_exit(), Some(0), "{}", self.up.log());
        self.site
    }
}

#[test]
fn keys_are_written_read_listed_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let registry = RegistryServer::start(dir.path());
    assert_eq!(registry.run_ok(&["kv", "put", "a/b c", "x\ny"]), "written");
    assert_eq!(registry.run_ok(&["kv", "get", "a/b c"]), r"x\ny");
    assert_eq!(registry.run(&["kv", "get", "a/b c", "--raw"]).stdout, b"x\ny");
    let entry: Value = serde_json::from_str(&registry.run_ok(&["kv", "get", "a/b c", "--json"])).unwrap();
    assert_eq!((&entry["Key"], &entry["Value"]), (&json!("a/b c"), &json!("eAp5")));
    let index = entry["ModifyIndex"].to_string();
    assert_eq!(registry.run_ok(&["kv", "put", "a/b c", "2", "--cas", &index]), "written");
    for stale_cas in
        [&["kv", "put", "a/b c", "3", "--cas", &index][..], &["kv", "delete", "a/b c", "--cas", &index]]
    {
        assert_exit(&registry.run(stale_cas), 1, &["nothing was changed"]);
    }
    registry.run_ok(&["kv", "put", "b", "1"]);
    assert_eq!(registry.run_ok(&["kv", "ls"]), "a/b c\nb");
    assert_eq!(registry.run_ok(&["kv", "delete", "a/", "--recurse"]), "deleted");
    assert_eq!(registry.run_ok(&["kv", "delete", "a/b c"]), "deleted");
    let missing = assert_exit(&registry.run(&["kv", "get", "a/b c"]), 1, &[]);
    assert_eq!(missing, "seawall: key a/b c not found");
    assert_exit(&registry.run(&["kv", "get"]), 2, &[]);
}

#[test]
fn command_runs_only_while_lock_is_held() {
    let dir = tempfile::tempdir().unwrap();
    let registry = RegistryServer::start(dir.path());
    let lock = |script: &str| registry.command(&["lock", "job", "--", "sh", "-c", script]);
    assert_eq!(trimmed_stdout(&lock("echo $SEAWALL_LOCK_INDEX").output().unwrap()), "1");
    assert_eq!(lock("exit 7").output().unwrap().status.code(), Some(7), "the command's exit code");

    // The second command waits for the first.
    let [release_file, log] = ["gate", "log"].map(|name| dir.path().join(name).display().to_string());
    let script = format!("while [ ! -e {release_file} ]; do sleep 0.05; done; echo one >> {log}");
    let one = lock(&script).spawn().unwrap();
    eventually("the lock is held", || registry.entry("job")["Session"].is_string());
    let two = lock(&format!("echo two $SEAWALL_LOCK_INDEX >> {log}")).spawn().unwrap();
    fs::write(&release_file, "").unwrap();
    assert!(
        one.wait_with_output().unwrap().status.success() && two.wait_with_output().unwrap().status.success()
    );
    assert_eq!(fs::read_to_string(&log).unwrap(), "one\ntwo 4\n");

    // The command does not outlive a hangup: `lock` handles the signal instead of dying from it.
    let hung_up = registry
        .command(&["lock", "other", "--", "sh", "-c", "kill -HUP $PPID; exec sleep 20"])
        .output()
        .unwrap();
    assert!(hung_up.status.code().is_some(), "{hung_up:?}");

    // Losing the lock kills the command and the processes that it started.
    let pids = dir.path().join("pids");
    let start = format!("sleep 600 >/dev/null 2>&1 & echo $! >> {}", pids.display());
    let lost = lock(&format!("({start}); {start}; wait")).spawn().unwrap();
    eventually("an orphan and a child run", || {
        fs::read_to_string(&pids).is_ok_and(|pids| pids.lines().count() == 2)
    });
    eventually("the lock is held again", || registry.entry("job")["Session"].is_string());
    let session = registry.entry("job")["Session"].as_str().unwrap().to_owned();
    request(registry.site.registry, "PUT", &format!("/v1/session/destroy/{session}"), "x", &[], b"");
    assert_exit(&lost.wait_with_output().unwrap(), 1, &["lost", "was terminated"]);
    for pid in fs::read_to_string(&pids).unwrap().lines() {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        assert!(command.is_empty(), "process {pid} still runs");
    }
}

#[test]
fn snapshot_is_saved_inspected_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let registry = RegistryServer::start(dir.path());
    registry.run_ok(&["kv", "put", "a", "before"]);
    let (file, damaged) = (dir.path().join("a.snapshot"), dir.path().join("b.snapshot"));
    let (path, damaged_path) = (file.to_str().unwrap(), damaged.to_str().unwrap());
    assert_eq!(registry.run_ok(&["snapshot", "save", path]), "saved 1 keys and 1 service instances");
    assert!(registry.run_ok(&["snapshot", "verify", path]).starts_with("good: "));
    let content: Value =
        serde_json::from_str(&registry.run_ok(&["snapshot", "inspect", path, "--json"])).unwrap();
    assert_eq!((&content["keys"], content["voters"].as_array().unwrap().len()), (&json!(1), 1));
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&damaged, bytes).unwrap();
    registry.run_ok(&["kv", "put", "a", "after"]);
    for verb in [&["snapshot", "verify", damaged_path][..], &["restore", damaged_path]] {
        assert_exit(&registry.run(verb), 1, &["its checksum is wrong"]);
    }
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "after");
    registry.run_ok(&["restore", path]);
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "before");

    let busy = registry.run(&["recover", "--data", registry.site.dir.join("data").to_str().unwrap()]);
    assert_exit(&busy, 1, &["is another process running on it?"]);
    let other = tempfile::tempdir().unwrap();
    let data = other.path().join("data");
    let stdout = registry.run_ok(&["restore", path, "--data", data.to_str().unwrap()]);
    assert!(stdout.contains("seawall up --data"), "{stdout}");
    let other = RegistryServer::start(other.path());
    assert_eq!(other.run_ok(&["kv", "get", "a"]), "before");
}

#[test]
fn recover_turns_data_directory_into_single_node_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let registry = RegistryServer::start(dir.path());
    registry.run_ok(&["kv", "put", "a", "1"]);
    let members = registry.run_ok(&["members"]);
    assert!(members.contains("leader") && members.ends_with("1 voting; 0 may fail"), "{members}");
    assert_exit(&registry.run(&["join", "127.0.0.1:1"]), 1, &["registry.cluster.join"]);
    assert_exit(&registry.run(&["leave", "nobody"]), 1, &["nobody"]);
    let site = registry.stop();
    let data = site.dir.join("data");
    let recover = |data: &Path| seawall(&["registry", "recover", "--data", data.to_str().unwrap()]);
    let stdout = trimmed_stdout(&recover(&data));
    assert_contains(&stdout, &["previous voters: ", "remove `registry` from the data directory"]);
    assert_exit(&recover(dir.path()), 1, &["there is no state in this directory"]);
    let registry = RegistryServer::start(dir.path());
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "1");
}
