//! Runs and terminates the command of `lock` or `watch`, including its child processes.
//!
//! The command stays in our process group, so that it can read from the terminal and receives signals sent to
//! the group. Its processes are found by ancestry and, if their parent has exited, by an environment
//! variable.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// Time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running command.
pub(super) struct Job {
    child: Child,
    pid: i32,
    /// The `NAME=VALUE` entry that identifies the job's processes.
    marker: String,
}

impl Job {
    /// Starts the command with `variable` set to `value`, which no other job may have.
    pub(super) fn spawn(command: &mut Command, variable: &str, value: &str) -> io::Result<Job> {
        let child = command.env(variable, value).kill_on_drop(true).spawn()?;
        let pid = child.id().ok_or_else(|| io::Error::other("it has no process id"))?.cast_signed();
        Ok(Job { child, pid, marker: format!("{variable}={value}") })
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Sends SIGTERM to all of the job's processes, and SIGKILL to those that outlast the grace period.
    pub(super) async fn terminate(&mut self) -> Option<ExitStatus> {
        let mut running = self.processes(&[self.pid]);
        send(&running, Signal::TERM);
        let all_ended = async {
            while !running.is_empty() {
                sleep(POLL_INTERVAL).await;
                running = self.processes(&running);
            }
        };
        if timeout(GRACE, all_ended).await.is_err() {
            send(&self.processes(&running), Signal::KILL);
        }
        drop(self.child.start_kill());
        self.child.wait().await.ok()
    }

    /// The live processes among `known` and those with the job's marker, with their descendants.
    fn processes(&self, known: &[i32]) -> Vec<i32> {
        let all = live_processes();
        let is_root = |process: &&Process| known.contains(&process.pid) || self.has_marker(process.pid);
        let mut found: Vec<i32> = all.iter().filter(is_root).map(|process| process.pid).collect();
        while let Some(child) = all.iter().find(|p| found.contains(&p.parent) && !found.contains(&p.pid)) {
            found.push(child.pid);
        }
        found
    }

    fn has_marker(&self, pid: i32) -> bool {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable == self.marker.as_bytes())
    }
}

/// Whether this process was started with SIGHUP ignored, as by `nohup`.
pub(super) fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & 1 != 0)
}

struct Process {
    pid: i32,
    parent: i32,
}

fn live_processes() -> Vec<Process> {
    let read = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // "PID (NAME) STATE PARENT …", where the name may hold any character.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        fields.next().filter(|state| *state != "Z")?;
        Some(Process { pid, parent: fields.next()?.parse().ok()? })
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

fn send(pids: &[i32], signal: Signal) {
    for pid in pids.iter().copied().filter_map(Pid::from_raw) {
        // The process may already have exited.
        let _ended = kill_process(pid, signal);
    }
}
