//! Script checks, which only an agent's own files can define.
//!
//! A [`Script`] must never become serializable or a part of the state. The catalog has only the check's result, so no
//! request, peer or snapshot can make a process run a program.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::process::Child;

use super::scheduler::FIRST_RUN_MAX;
use super::tracker::Tracker;
use crate::api::limits::{OUTPUT_MAX, truncate_output};
use crate::machine::probe::{Probe, ProbeResult, Thresholds};
use crate::machine::{Command, Status};
use crate::service::Registry;

/// The check's `Type`.
pub(crate) const KIND: &str = "script";
/// As in Consul.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Script {
    args: Vec<String>,
    interval: Duration,
    timeout: Duration,
    thresholds: Thresholds,
    /// Bytes at the end of the output that are kept.
    output_max: usize,
}

impl Script {
    pub(crate) fn new(args: Vec<String>, schedule: &Probe, output_max: Option<usize>) -> Script {
        Script {
            args,
            interval: schedule.interval(),
            timeout: if schedule.timeout_ms == 0 { TIMEOUT_DEFAULT } else { schedule.timeout() },
            thresholds: schedule.thresholds,
            output_max: output_max.filter(|max| (1..OUTPUT_MAX).contains(max)).unwrap_or(OUTPUT_MAX),
        }
    }

    /// Keeps the check `id` current until the registry stops. Dropping the future kills a running program.
    pub(crate) async fn run(&self, registry: &Registry, id: &str) {
        let node = &registry.me.node_name;
        // A client may deregister the check, or replace it with one of another type.
        let stored = || registry.state.machine().check(node, id).filter(|check| check.kind == KIND).cloned();
        let mut tracker = None;
        let mut pause = FIRST_RUN_MAX.mul_f64(registry.rng.lock().unit());

        while registry.tasks.sleep(pause).await {
            pause = self.interval;
            if stored().is_none() {
                continue;
            }

            let (found, output) = self.run_once().await;
            // A service manager's SIGTERM reaches the program too, which says nothing about the service.
            let Some(check) = stored().filter(|_| !registry.is_stopping()) else { continue };
            let has_run = check.status != Status::Critical || !check.output.is_empty();
            let tracker = tracker.get_or_insert_with(|| Tracker::new(check.status, has_run));
            let Some(status) = tracker.count(found, self.thresholds) else { continue };

            if status != check.status || (output != check.output && tracker.may_write_output(registry.now()))
            {
                let modified = check.modified;
                let result = ProbeResult {
                    node: node.clone(),
                    id: id.to_owned(),
                    status,
                    output,
                    modified,
                    checker: None,
                };
                // If this fails, the next run finds the same difference.
                drop(registry.propose(Command::ProbeResult(Box::new(result))).await);
            }
        }
    }

    async fn run_once(&self) -> (Status, String) {
        let mut tail = Vec::new();
        let ended = tokio::time::timeout(self.timeout, self.execute(&mut tail)).await;
        let output = String::from_utf8_lossy(&tail).into_owned();

        let (status, output) = match ended {
            Ok(Ok(exit)) if exit.success() => (Status::Passing, output),
            Ok(Ok(exit)) if exit.code() == Some(1) => (Status::Warning, output),
            Ok(Ok(_)) => (Status::Critical, output),
            Ok(Err(error)) => (Status::Critical, format!("Cannot run the program: {error}")),
            Err(_) => (Status::Critical, format!("Timed out ({:?}) running check\n\n{output}", self.timeout)),
        };
        (status, truncate_output(output))
    }

    async fn execute(&self, tail: &mut Vec<u8>) -> io::Result<ExitStatus> {
        let (reader, writer) = io::pipe()?;
        let mut reader = Receiver::from_owned_fd(reader.into())?;
        let mut group = self.spawn(writer)?;

        let mut buffer = vec![0; OUTPUT_MAX];
        loop {
            let count = reader.read(&mut buffer).await?;
            if count == 0 {
                return group.0.wait().await;
            }
            tail.extend_from_slice(&buffer[..count]);
            let excess = tail.len().saturating_sub(self.output_max);
            tail.drain(..excess);
        }
    }

    fn spawn(&self, output: io::PipeWriter) -> io::Result<ProcessGroup> {
        let (program, args) = self.args.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = tokio::process::Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0);

        // Seawall's variables may hold tokens, and the output is published.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"SEAWALL_") || name == "NOTIFY_SOCKET" {
                command.env_remove(name);
            }
        }
        command.kill_on_drop(true).spawn().map(ProcessGroup)
    }
}

/// Kills a program's children with it. The program has an id only until it is reaped, so no other group is hit.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            _ = kill_process_group(leader, Signal::KILL);
        }
    }
}
