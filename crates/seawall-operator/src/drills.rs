//! Runs drills for the console: one at a time, as `seawall drill run NAME --quick --json`.
//!
//! The child gets an empty environment and a scratch directory, so it cannot find this cluster's configuration. It
//! leads its own process group, so that one signal ends its whole fleet.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process_group};
use seawall_net::file::{self, Durability};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// The name and the fault of each drill that needs neither root nor another program.
pub const AVAILABLE: [(&str, &str); 9] = [
    ("balancer-backend-loss", "Two of four backends are killed under load, then return."),
    ("balancer-bad-config", "Invalid configurations are reloaded under load."),
    ("balancer-spike", "Three times the usual load arrives, more than the backends can serve."),
    ("chat-process-kill", "Chat is killed while sessions are connected."),
    ("feed-process-kill", "The feed and the graph are killed while users post."),
    ("graph-process-kill", "The graph is killed during writes across four databases."),
    ("links-process-kill", "One links process is killed under load."),
    ("registry-leader-kill", "The registry's leader and followers are killed during writes."),
    ("registry-process-kill", "The only registry node is down for longer than every lease."),
];

/// Several times what the slowest of them takes.
const TIMEOUT: Duration = Duration::from_secs(600);
const RUNS_MAX: usize = 30;
const REPORT_BYTES_MAX: u64 = 4 << 20;
const ERROR_BYTES_MAX: u64 = 2000;

/// A finished drill.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) name: String,
    pub(crate) started_ms: i64,
    pub(crate) user: String,
    /// The error says why there is no report.
    pub(crate) outcome: Result<Report, String>,
}

/// The part of the drill's JSON that the console shows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(rename = "row")]
    pub(crate) promise: String,
    pub(crate) verdict: String,
    pub(crate) measures: Vec<Measure>,
    pub(crate) command: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Measure {
    pub(crate) name: String,
    pub(crate) unit: String,
    pub(crate) at_most: Option<f64>,
    /// `{"measured": NUMBER}`, `"never"` or `{"not_measured": REASON}`.
    pub(crate) worst: serde_json::Value,
    pub(crate) verdict: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    /// The running drill's name and start.
    pub(crate) running: Option<(&'static str, i64)>,
    /// Newest first.
    pub(crate) runs: Vec<Run>,
}

pub(crate) struct Drills {
    host: Host,
    file: PathBuf,
    state: Mutex<State>,
}

impl Drills {
    /// Reads earlier results from the data directory.
    pub(crate) fn open(data_dir: &Path, host: &Host) -> Arc<Drills> {
        let file = data_dir.join("operator/drills.json");
        let runs = fs::read(&file).and_then(|json| Ok(serde_json::from_slice(&json)?));
        let runs = runs.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "cannot read earlier drill results");
            }
            Vec::new()
        });
        Arc::new(Drills { host: host.clone(), file, state: Mutex::new(State { running: None, runs }) })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Starts a drill in the background.
    pub(crate) fn start(
        self: &Arc<Self>,
        name: &str,
        user: &str,
        hold: crate::ReloadHold,
    ) -> Result<(), Problem> {
        let name = find(name)?.0;
        let started_ms = self.host.clock.wall().0;
        let mut state = self.state();
        if let Some((running, _)) = state.running {
            let message = format!("the drill {running} is running; wait until it has finished");
            return Err(Problem::new(StatusCode::CONFLICT, "conflict", message));
        }
        state.running = Some((name, started_ms));
        let (drills, user) = (self.clone(), user.to_owned());
        self.host.tasks.critical("drill", async move {
            let running = async { execute(&std::env::current_exe()?, name, TIMEOUT).await };
            let outcome = tokio::select! {
                outcome = running => outcome.map_err(|error| error.to_string()),
                _ = drills.host.tasks.stopping() => return,
            };
            let verdict = outcome.as_ref().map_or_else(String::as_str, |report| &report.verdict);
            tracing::info!(drill = name, verdict, "drill finished");
            let run = Run { name: name.to_owned(), started_ms, user, outcome };
            drop(drills.host.tasks.clone().blocking(move || drills.finish(run)).await);
            drop(hold);
        });
        Ok(())
    }

    fn finish(&self, run: Run) {
        let mut runs = self.state().runs.clone();
        runs.insert(0, run);
        runs.truncate(RUNS_MAX);
        if let Err(error) = save(&self.file, &runs) {
            tracing::warn!(file = %self.file.display(), %error, "cannot save the drill's result");
        }
        *self.state() = State { running: None, runs };
    }
}

/// The entry of [`AVAILABLE`].
pub(crate) fn find(name: &str) -> Result<(&'static str, &'static str), Problem> {
    let entry = AVAILABLE.into_iter().find(|(known, _)| *known == name);
    entry.ok_or_else(|| Problem::not_found("the console has no such drill; use `seawall drill run`"))
}

fn save(file: &Path, runs: &[Run]) -> io::Result<()> {
    file.parent().map(fs::create_dir_all).transpose()?;
    file::replace(file, file.with_extension("tmp"), serde_json::to_vec(runs)?, Durability::Durable)
}

/// Kills the group on drop. Its id cannot be reused while one member lives.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // After a normal end there is no process left.
        let _ = self.0.map(|leader| kill_process_group(leader, Signal::KILL));
    }
}

async fn execute(binary: &Path, name: &str, timeout: Duration) -> io::Result<Report> {
    let scratch = tempfile::Builder::new().prefix("seawall-console-").tempdir()?;
    let [stdout, stderr] = ["stdout", "stderr"].map(|name| scratch.path().join(name));
    let mut child = Command::new(binary)
        .args(["drill", "run", name, "--quick", "--json"])
        .env_clear()
        .env("TMPDIR", scratch.path())
        .current_dir(scratch.path())
        .stdin(Stdio::null())
        .stdout(File::create(&stdout)?)
        .stderr(File::create(&stderr)?)
        .process_group(0)
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot start {}: {error}", binary.display())))?;
    let _group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let Ok(status) = tokio::time::timeout(timeout, child.wait()).await else {
        let limit = seawall_policy::duration::format(timeout);
        return Err(io::Error::other(format!("the drill was stopped after {limit}")));
    };
    let (status, errors) = (status?, read_start(&stderr, ERROR_BYTES_MAX)?);
    serde_json::from_slice(&read_start(&stdout, REPORT_BYTES_MAX)?).map_err(|_| {
        io::Error::other(format!(
            "the drill gave no report ({status}): {}",
            String::from_utf8_lossy(&errors).trim()
        ))
    })
}

fn read_start(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use seawall_testkit::wait::{eventually, eventually_blocking};

    use super::*;

    async fn failure_of(dir: &Path, script: &str, timeout: Duration) -> String {
        let program = dir.join("seawall");
        fs::write(&program, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
        execute(&program, "name", timeout).await.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn drill_inherits_no_environment_and_its_directory_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let error =
            failure_of(dir.path(), "echo \"$* [$CARGO_MANIFEST_DIR] $PWD\" >&2; exit 1", TIMEOUT).await;
        let (start, scratch) = error.rsplit_once(' ').unwrap();
        assert!(start.ends_with("(exit status: 1): drill run name --quick --json []"), "{error}");
        assert!(scratch.contains("seawall-console-") && !Path::new(scratch).exists(), "{error}");
    }

    #[tokio::test]
    async fn timeout_ends_the_whole_fleet() {
        let dir = tempfile::tempdir().unwrap();
        let script = format!("/bin/sleep 600 & echo $! > {}/pid; wait", dir.path().display());
        let mut pid = String::new();
        eventually("the script starts its child before the timeout", async || {
            assert_eq!(
                failure_of(dir.path(), &script, Duration::from_secs(2)).await,
                "the drill was stopped after 2s"
            );
            pid = fs::read_to_string(dir.path().join("pid")).unwrap_or_default();
            !pid.is_empty()
        })
        .await;
        // A zombie has no command line.
        let command = || fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
        eventually_blocking("the drill's child has ended", || command().is_empty());
    }
}
