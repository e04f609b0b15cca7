//! `seawall drill app`, with the drills' own stub as the application. No test judges the drill's times.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::harness::{binary, eventually};

/// The shell stays the stub's parent, so only Seawall ends either.
const CONFIG: &str = r#"
[app.shop]
command = ["sh", "-c", 'echo "$SECRET$(cat .env)" >> "$OUT/seen"; touch shop.db; echo $$ >> "$OUT/pids"; "$STUB" drill stub --status 200; true']
dir = "shop"
env = { SECRET = "production" }
host = "shop.example.org"
instances = 2
"#;

fn drill(dir: &Path) -> Command {
    fs::create_dir(dir.join("shop")).unwrap();
    fs::write(dir.join("shop/.env"), "KEY=production\n").unwrap();
    fs::write(dir.join("seawall.toml"), CONFIG).unwrap();
    fs::write(dir.join("drill.env"), format!("OUT={}\nSTUB={}\n", dir.display(), binary().display()))
        .unwrap();

    let mut command = Command::new(binary());
    command.current_dir(dir).args(["drill", "app", "shop", "--env-file", "drill.env"]);
    command
}

/// The working directory of each instance that has started. A process that has exited has none.
fn instances(dir: &Path) -> Vec<PathBuf> {
    let pids = fs::read_to_string(dir.join("pids")).unwrap_or_default();
    pids.lines().map(|pid| format!("/proc/{pid}/cwd").into()).collect()
}

#[test]
fn drill_measures_a_kill_on_a_copy_without_productions_environment() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let output = drill(dir).args(["--events", "kill", "--json", "--report", "drill.html"]).output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 3)), "{output:?}");

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["measures"][0]["worst"]["measured"].is_number(), "{report}");
    assert!(fs::read_to_string(dir.join("drill.html")).unwrap().contains("kill: until replaced"));

    let seen = fs::read_to_string(dir.join("seen")).unwrap();
    assert!(seen.contains("STUB=") && !seen.contains("production"), "{seen}");
    assert!(!dir.join("shop/shop.db").exists());

    assert!(instances(dir).len() >= 3);
    assert!(instances(dir).iter().all(|cwd| cwd.read_link().is_err()));
}

#[test]
fn interrupted_drill_leaves_no_process_and_no_copy() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let running = drill(dir).stderr(Stdio::piped()).spawn().unwrap();
    eventually("both instances run", || instances(dir).len() >= 2);
    let copy = instances(dir)[0].read_link().unwrap();

    let interrupt = format!("kill -INT {}", running.id());
    assert!(Command::new("sh").args(["-c", &interrupt]).status().unwrap().success());
    let output = running.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("interrupted"), "{output:?}");

    assert!(instances(dir).iter().all(|cwd| cwd.read_link().is_err()));
    assert!(!copy.exists());
}
