//! Tests each `seawall registry` subcommand.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::harness::{Site, UpProcess, binary, code_and_stderr, eventually, request, stdout_of};

/// A running `seawall up registry`.
struct RegistryServer {
    site: Site,
    up: UpProcess,
}

impl RegistryServer {
    fn start(dir: &Path) -> RegistryServer {
        let site = Site::new(dir);
        let mut up = site.up(&["registry"]);
        up.wait_ready(&[site.registry]);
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

    /// Runs a command that must succeed and returns its stdout.
    fn run_ok(&self, args: &[&str]) -> String {
        stdout_of(&self.run(args))
    }

    fn entry(&self, key: &str) -> Value {
        request(self.site.registry, "GET", &format!("/v1/kv/{key}"), "x", &[], b"").json()[0].take()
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
        let failure = code_and_stderr(&registry.run(stale_cas));
        assert!(failure.0 == Some(1) && failure.1.contains("nothing was changed"), "{failure:?}");
    }
    registry.run_ok(&["kv", "put", "b", "1"]);
    assert_eq!(registry.run_ok(&["kv", "ls"]), "a/b c\nb");
    assert_eq!(registry.run_ok(&["kv", "delete", "a/", "--recurse"]), "deleted");
    assert_eq!(registry.run_ok(&["kv", "delete", "a/b c"]), "deleted");
    assert_eq!(
        code_and_stderr(&registry.run(&["kv", "get", "a/b c"])),
        (Some(1), "seawall: key a/b c not found".to_owned())
    );
    assert_eq!(code_and_stderr(&registry.run(&["kv", "get"])).0, Some(2));
}

#[test]
fn command_runs_only_while_lock_is_held() {
    let dir = tempfile::tempdir().unwrap();
    let registry = RegistryServer::start(dir.path());
    let lock = |script: &str| registry.command(&["lock", "job", "--", "sh", "-c", script]);
    assert_eq!(stdout_of(&lock("echo $SEAWALL_LOCK_INDEX").output().unwrap()), "1");
    assert_eq!(lock("exit 7").output().unwrap().status.code(), Some(7), "the command's exit code");

    // The second command waits for the first.
    let (release_file, log) = (dir.path().join("gate"), dir.path().join("log"));
    let script = format!(
        "while [ ! -e {} ]; do sleep 0.05; done; echo one >> {}",
        release_file.display(),
        log.display()
    );
    let one = lock(&script).spawn().unwrap();
    eventually("the lock is held", || registry.entry("job")["Session"].is_string());
    let two = lock(&format!("echo two $SEAWALL_LOCK_INDEX >> {}", log.display())).spawn().unwrap();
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
    let failure = code_and_stderr(&lost.wait_with_output().unwrap());
    assert!(
        failure.0 == Some(1) && failure.1.contains("lost") && failure.1.contains("was terminated"),
        "{failure:?}"
    );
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
        let failure = code_and_stderr(&registry.run(verb));
        assert!(failure.0 == Some(1) && failure.1.contains("its checksum is wrong"), "{failure:?}");
    }
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "after");
    registry.run_ok(&["restore", path]);
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "before");

    let busy = code_and_stderr(&registry.run(&[
        "recover",
        "--data",
        registry.site.dir.join("data").to_str().unwrap(),
    ]));
    assert!(busy.0 == Some(1) && busy.1.contains("is another process running on it?"), "{busy:?}");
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
    let join = code_and_stderr(&registry.run(&["join", "127.0.0.1:1"]));
    assert!(join.0 == Some(1) && join.1.contains("registry.cluster.join"), "{join:?}");
    let unknown = code_and_stderr(&registry.run(&["leave", "nobody"]));
    assert!(unknown.0 == Some(1) && unknown.1.contains("nobody"), "{unknown:?}");
    let site = registry.stop();
    let data = site.dir.join("data");
    let recover = |data: &Path| {
        Command::new(binary()).args(["registry", "recover", "--data"]).arg(data).output().unwrap()
    };
    let stdout = stdout_of(&recover(&data));
    assert!(
        stdout.contains("previous voters: ") && stdout.contains("remove `registry` from the data directory"),
        "{stdout}"
    );
    let no_state = code_and_stderr(&recover(dir.path()));
    assert!(
        no_state.0 == Some(1) && no_state.1.contains("there is no state in this directory"),
        "{no_state:?}"
    );
    let registry = RegistryServer::start(dir.path());
    assert_eq!(registry.run_ok(&["kv", "get", "a"]), "1");
}
