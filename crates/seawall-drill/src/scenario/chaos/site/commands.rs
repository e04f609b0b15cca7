//! Runs commands on the administrator's host. Each is logged with its output in `NAME.stdout` there.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_rig::hosts::RigError;
use tokio::process::Command;

use super::Site;
use crate::scenario::DrillError;

/// Not a target. One command may restart every host and take a backup.
pub(in crate::scenario) const COMMAND_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Lines of each output stream that the error of a command quotes.
const QUOTED_LINES: usize = 8;
/// The log of what the administrator does.
const ADMIN_LOG: &str = "admin";

pub(in crate::scenario) struct Output {
    pub(in crate::scenario) status: ExitStatus,
    pub(in crate::scenario) stdout: String,
    pub(in crate::scenario) stderr: String,
}

impl Site<'_> {
    /// Runs `seawall ARGS` in the cluster's directory.
    pub(in crate::scenario) async fn seawall(&self, args: &[&str]) -> Result<String, DrillError> {
        self.run(ADMIN_LOG, &self.ctx.options.binary, args).await
    }

    /// Runs a script as root until its first failure.
    pub(in crate::scenario) async fn ssh(&self, host: &str, script: &str) -> Result<String, DrillError> {
        self.run(ADMIN_LOG, Path::new("ssh"), &[host, &format!("set -e; cd /; {script}")]).await
    }

    pub(in crate::scenario) async fn script(
        &self,
        name: &str,
        text: &str,
        args: &[&str],
    ) -> Result<String, DrillError> {
        self.run(name, Path::new("/bin/sh"), &[&["-c", text, name], args].concat()).await
    }

    /// Waits until `seawall status` or `seawall doctor` succeeds, in every region.
    pub(in crate::scenario) async fn wait_for(&self, command: &str) -> Result<(), DrillError> {
        let regions = if self.topology.has_regions() { self.members().len() } else { 1 };
        for name in &self.members()[..regions] {
            self.seawall(&[command, "--config", &self.config(name).to_string_lossy(), "--wait", "2m"])
                .await?;
        }
        Ok(())
    }

    /// Kills Seawall on all hosts and empties Redis, so that no cache can hide a lost write.
    pub(in crate::scenario) async fn restart_without_caches(&self) -> Result<(), DrillError> {
        let members = self.members();
        let kill = "systemctl kill --kill-who=main --signal=KILL seawall || true; systemctl stop seawall";
        try_join_all(members.iter().map(|name| self.ssh(name, kill))).await?;
        if let Some(redis) = &self.services.redis {
            redis.lock().start()?;
        }

        try_join_all(members.iter().map(|name| self.ssh(name, "systemctl start seawall"))).await?;
        for name in &members {
            self.ssh(name, &super::doctor("--is-back", name, "seawall")).await?;
        }
        Ok(())
    }

    /// Returns the standard output of a command that has succeeded.
    pub(in crate::scenario) async fn run(
        &self,
        log: &str,
        program: &Path,
        args: &[&str],
    ) -> Result<String, DrillError> {
        let Output { status, stdout, stderr } = self.output(log, program, args, COMMAND_TIMEOUT).await?;
        if status.success() {
            return Ok(stdout);
        }
        let stderr = [last_lines(&stdout), last_lines(&stderr)].concat().join("\n");
        Err(RigError::Failed { command: describe(program, args), status, stderr }.into())
    }

    pub(in crate::scenario) async fn output(
        &self,
        log: &str,
        program: &Path,
        args: &[&str],
        timeout: Duration,
    ) -> Result<Output, DrillError> {
        let mut command = Command::from(self.admin.command(program));
        command.args(args).current_dir(&self.dir).stdin(Stdio::null()).kill_on_drop(true);
        // An inherited variable could name another installation, or its credentials.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "TMPDIR"));

        let log = self.dir.with_file_name(log).with_extension("stdout");
        let line = describe(program, args);
        append(&log, &format!("{} $ {line}\n", self.ctx.clock.wall()))?;
        let output = tokio::time::timeout(timeout, command.output()).await;
        let output =
            output.map_err(|_| DrillError::not_serving(format!("`{line}` did not exit"), timeout))?;
        let output = output.map_err(DrillError::setup("run a command"))?;

        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        append(&log, &format!("{stdout}{stderr}{} {}\n", self.ctx.clock.wall(), output.status))?;
        Ok(Output { status: output.status, stdout, stderr })
    }
}

/// The command line, without the text of a script file.
fn describe(program: &Path, args: &[&str]) -> String {
    let args: Vec<&str> = args.iter().copied().filter(|arg| !arg.contains('\n')).collect();
    format!("{} {}", program.file_name().unwrap_or_default().display(), args.join(" "))
}

fn last_lines(text: &str) -> Vec<&str> {
    text.lines().skip(text.lines().count().saturating_sub(QUOTED_LINES)).collect()
}

pub(super) fn append(path: &Path, text: &str) -> Result<(), DrillError> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(DrillError::setup("append to a file"))
}
