//! Runs `seawall status` as an administrator would, from the clients' host.

use std::process::Stdio;
use std::time::Duration;

use seawall_rig::hosts::Host;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::Context;
use crate::scenario::chaos::record::Span;

/// One run connects to every instance and database server, so more frequent ones would be a load of their own.
const PAUSE: Duration = Duration::from_secs(4);
/// The command gives each of its few rounds of requests 2 s.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One run of `seawall status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) span: Span,
    /// The host whose configuration it read. With regions, it covers only that host's.
    pub(crate) host: String,
    pub(crate) is_success: bool,
    /// Empty in release 0.2.0, and if the command printed no report.
    pub(crate) verdict: String,
    /// Each as `LEVEL: MESSAGE`.
    pub(crate) findings: Vec<String>,
}

impl Status {
    /// Whether both its exit code and its verdict tell the administrator that clients are served.
    pub(crate) fn says_serving(&self) -> bool {
        self.is_success && !matches!(self.verdict.as_str(), "failing" | "unknown")
    }

    /// Stricter than the exit code, which is 0 with a standby that never came back.
    pub(crate) fn is_green(&self) -> bool {
        self.says_serving() && self.findings.iter().all(|finding| finding.starts_with("warning:"))
    }

    pub(crate) fn describe(&self) -> String {
        let exit = if self.is_success { "succeeded" } else { "failed" };
        format!("status of {} {exit}: {} [{}]", self.host, self.verdict, self.findings.join("; "))
    }
}

/// Uses the members' configurations in turn.
pub(super) async fn probe(context: &Context, client: &Host) -> Option<()> {
    loop {
        let access = context.access();
        let turn = context.samples().statuses.len().checked_rem(access.members.len())?;
        let host = access.members[turn].name();
        let mut command = Command::from(client.command(&access.setup.binary));
        command.args(["status", "--json", "--config"]).arg(access.setup.dir.join(host).join("seawall.toml"));

        let start = context.clock.now();
        let result = timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        let mut status = Status { span: context.since(start), host: host.to_owned(), ..Status::default() };
        if let Ok(output) = result {
            let output = output.ok()?;
            status.is_success = output.status.success();
            match serde_json::from_slice(&output.stdout) {
                Ok(report) => read_report(&report, &mut status),
                Err(_) => status.findings.push(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            }
        } else {
            status.findings.push("error: the command timed out".to_owned());
        }
        context.samples().statuses.push(status);
        sleep(PAUSE).await;
    }
}

fn read_report(report: &Json, status: &mut Status) {
    let text = |json: &Json| json.as_str().unwrap_or_default().to_owned();
    status.verdict = text(&report["verdict"]);
    for finding in report["findings"].as_array().into_iter().flatten() {
        status.findings.push(format!("{}: {}", text(&finding["level"]), text(&finding["message"])));
    }
}
