//! `seawall registry`, command by command.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::fleet::{Site, Up, binary, eventually, request};

/// A running `seawall up registry`.
struct Registry {
    site: Site,
    up: Up,
}

impl Registry {
    fn start(folder: &Path) -> Registry {
        let site = Site::new(folder);
        let mut up = site.up(&["registry"]);
        up.ready(&[site.registry]);
        Registry { site, up }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["registry", "--registry", &self.site.registry.to_string()]).args(args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// What a command prints that must succeed.
    fn told(&self, args: &[&str]) -> String {
        printed(&self.run(args))
    }

    fn entry(&self, key: &str) -> Value {
        request(self.site.registry, "GET", &format!("/v1/kv/{key}"), "x", &[], b"").json()[0].take()
    }

    fn stop(mut self) -> Site {
        self.up.process.terminate().unwrap();
        assert_eq!(self.up.ended(), Some(0), "{}", self.up.log());
        self.site
    }
}

fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Exit code and the words of a command that failed.
fn said(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

#[test]
fn keys_are_written_read_listed_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let r = Registry::start(dir.path());
    assert_eq!(r.told(&["kv", "put", "a/b c", "x\ny"]), "written");
    assert_eq!(r.told(&["kv", "get", "a/b c"]), r"x\ny");
    assert_eq!(r.run(&["kv", "get", "a/b c", "--raw"]).stdout, b"x\ny");
    let entry: Value = serde_json::from_str(&r.told(&["kv", "get", "a/b c", "--json"])).unwrap();
    assert_eq!((&entry["Key"], &entry["Value"]), (&json!("a/b c"), &json!("eAp5")));
    let index = entry["ModifyIndex"].to_string();
    assert_eq!(r.told(&["kv", "put", "a/b c", "2", "--cas", &index]), "written");
    for late in
        [&["kv", "put", "a/b c", "3", "--cas", &index][..], &["kv", "delete", "a/b c", "--cas", &index]]
    {
        let told = said(&r.run(late));
        assert!(told.0 == Some(1) && told.1.contains("nothing was changed"), "{told:?}");
    }
    r.told(&["kv", "put", "b", "1"]);
    assert_eq!(r.told(&["kv", "ls"]), "a/b c\nb");
    assert_eq!(r.told(&["kv", "delete", "a/", "--recurse"]), "deleted");
    assert_eq!(r.told(&["kv", "delete", "a/b c"]), "deleted");
    assert_eq!(said(&r.run(&["kv", "get", "a/b c"])), (Some(1), "seawall: there is no key a/b c".to_owned()));
    assert_eq!(said(&r.run(&["kv", "get"])).0, Some(2));
}

#[test]
fn a_command_runs_while_its_lock_is_held_and_no_longer() {
    let dir = tempfile::tempdir().unwrap();
    let r = Registry::start(dir.path());
    let lock = |script: &str| r.command(&["lock", "job", "--", "sh", "-c", script]);
    assert_eq!(printed(&lock("echo $SEAWALL_LOCK_INDEX").output().unwrap()), "1");
    assert_eq!(lock("exit 7").output().unwrap().status.code(), Some(7), "the command's own code");

    // Whoever comes second waits for the first.
    let (gate, log) = (dir.path().join("gate"), dir.path().join("log"));
    let script =
        format!("while [ ! -e {} ]; do sleep 0.05; done; echo one >> {}", gate.display(), log.display());
    let one = lock(&script).spawn().unwrap();
    eventually("the lock is held", || r.entry("job")["Session"].is_string());
    let two = lock(&format!("echo two $SEAWALL_LOCK_INDEX >> {}", log.display())).spawn().unwrap();
    fs::write(&gate, "").unwrap();
    assert!(
        one.wait_with_output().unwrap().status.success() && two.wait_with_output().unwrap().status.success()
    );
    assert_eq!(fs::read_to_string(&log).unwrap(), "one\ntwo 4\n");

    // The command does not outlive a hangup: `lock` handles the signal instead of dying from it.
    let hung_up =
        r.command(&["lock", "other", "--", "sh", "-c", "kill -HUP $PPID; exec sleep 20"]).output().unwrap();
    assert!(hung_up.status.code().is_some(), "{hung_up:?}");

    // A lock that is taken away takes the command with it, and the processes that it started.
    let pids = dir.path().join("pids");
    let start = format!("sleep 600 >/dev/null 2>&1 & echo $! >> {}", pids.display());
    let lost = lock(&format!("({start}); {start}; wait")).spawn().unwrap();
    eventually("an orphan and a child run", || {
        fs::read_to_string(&pids).is_ok_and(|pids| pids.lines().count() == 2)
    });
    eventually("the lock is held again", || r.entry("job")["Session"].is_string());
    let session = r.entry("job")["Session"].as_str().unwrap().to_owned();
    request(r.site.registry, "PUT", &format!("/v1/session/destroy/{session}"), "x", &[], b"");
    let told = said(&lost.wait_with_output().unwrap());
    assert!(told.0 == Some(1) && told.1.contains("lost") && told.1.contains("was ended"), "{told:?}");
    for pid in fs::read_to_string(&pids).unwrap().lines() {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        assert!(command.is_empty(), "process {pid} still runs");
    }
}

#[test]
fn a_state_is_saved_looked_into_and_restored_here_and_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let r = Registry::start(dir.path());
    r.told(&["kv", "put", "a", "before"]);
    let (file, damaged) = (dir.path().join("a.snapshot"), dir.path().join("b.snapshot"));
    let (path, damaged_path) = (file.to_str().unwrap(), damaged.to_str().unwrap());
    assert_eq!(r.told(&["snapshot", "save", path]), "saved 1 keys and 1 service instances");
    assert!(r.told(&["snapshot", "verify", path]).starts_with("good: "));
    let content: Value = serde_json::from_str(&r.told(&["snapshot", "inspect", path, "--json"])).unwrap();
    assert_eq!((&content["keys"], content["voters"].as_array().unwrap().len()), (&json!(1), 1));
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&damaged, bytes).unwrap();
    r.told(&["kv", "put", "a", "after"]);
    for verb in [&["snapshot", "verify", damaged_path][..], &["restore", damaged_path]] {
        let told = said(&r.run(verb));
        assert!(told.0 == Some(1) && told.1.contains("its checksum is wrong"), "{told:?}");
    }
    assert_eq!(r.told(&["kv", "get", "a"]), "after");
    r.told(&["restore", path]);
    assert_eq!(r.told(&["kv", "get", "a"]), "before");

    let busy = said(&r.run(&["recover", "--data", r.site.folder.join("data").to_str().unwrap()]));
    assert!(busy.0 == Some(1) && busy.1.contains("does another process run on it?"), "{busy:?}");
    let other = tempfile::tempdir().unwrap();
    let data = other.path().join("data");
    let told = r.told(&["restore", path, "--data", data.to_str().unwrap()]);
    assert!(told.contains("seawall up --data"), "{told}");
    let other = Registry::start(other.path());
    assert_eq!(other.told(&["kv", "get", "a"]), "before");
}

#[test]
fn a_folder_that_is_left_becomes_a_cluster_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let r = Registry::start(dir.path());
    r.told(&["kv", "put", "a", "1"]);
    let members = r.told(&["members"]);
    assert!(members.contains("leads") && members.ends_with("1 vote; 0 may fail"), "{members}");
    let stays = said(&r.run(&["join", "127.0.0.1:1"]));
    assert!(stays.0 == Some(1) && stays.1.contains("registry.cluster.join"), "{stays:?}");
    let unknown = said(&r.run(&["leave", "nobody"]));
    assert!(unknown.0 == Some(1) && unknown.1.contains("nobody"), "{unknown:?}");
    let site = r.stop();
    let data = site.folder.join("data");
    let recover = |data: &Path| {
        Command::new(binary()).args(["registry", "recover", "--data"]).arg(data).output().unwrap()
    };
    let told = printed(&recover(&data));
    assert!(
        told.contains("before, these voted: ") && told.contains("remove the folder `registry`"),
        "{told}"
    );
    let nothing = said(&recover(dir.path()));
    assert!(nothing.0 == Some(1) && nothing.1.contains("there is no state in this folder"), "{nothing:?}");
    let r = Registry::start(dir.path());
    assert_eq!(r.told(&["kv", "get", "a"]), "1");
}
