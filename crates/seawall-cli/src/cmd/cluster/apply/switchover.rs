//! Moves a primary off a host with that host's `patronictl`, which has the credentials that its Patroni accepts.

use std::time::Duration;

use serde::Deserialize;

use super::report;
use super::role::{Host, Server};
use super::ssh::Ssh;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Patroni needs a few loops to promote a standby.
const POLLS_MAX: usize = 15;

/// A row of `patronictl list`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    member: String,
    role: String,
    #[serde(default)]
    state: String,
}

pub(super) fn run(ssh: &Ssh, host: &Host, server: &Server) -> Result<(), Failure> {
    let name = &host.name;
    let rows = list(ssh, name, server)?;
    let Some(candidate) = candidate(&rows, &host.databases) else {
        return Err(Failure::Failed(format!(
            "{name} is a primary, and no standby in its region can take over; --force restarts it anyway"
        )));
    };

    report(name, &format!("moving the primary to {candidate}"));
    // Its exit code says nothing: it is 0 if Patroni refuses, and a switchover goes on after a timeout.
    let request = ["patroni_control", &server.config, "switchover", "--force", "--candidate", candidate];
    let output = ssh.call(name, &request).unwrap_or_else(|error| error.to_string());
    let is_successor = |row: &Row| row.role == "Leader" && row.state == "running" && row.member != *name;
    for _ in 0..POLLS_MAX {
        if list(ssh, name, server).is_ok_and(|rows| rows.iter().any(is_successor)) {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let reason = escape(output.lines().last().unwrap_or_default());
    Err(Failure::Failed(format!(
        "{candidate} has not become the primary; see `patronictl list` and Patroni's log\n  {reason}"
    )))
}

fn list(ssh: &Ssh, host: &str, server: &Server) -> Result<Vec<Row>, Failure> {
    let output = ssh.call(host, &["patroni_control", &server.config, "list", "--format", "json"])?;
    serde_json::from_str(output.lines().last().unwrap_or_default()).map_err(|error| {
        Failure::Failed(format!("{host}: cannot read the output of patronictl list: {error}"))
    })
}

/// Patroni promotes only a synchronous standby, if there is one. A move to another region is a person's decision.
fn candidate<'a>(rows: &'a [Row], in_region: &[String]) -> Option<&'a str> {
    let role = if rows.iter().any(|row| row.role == "Sync Standby") { "Sync Standby" } else { "Replica" };
    let is_running = |row: &Row| ["running", "streaming"].contains(&row.state.as_str());
    let row =
        rows.iter().find(|row| row.role == role && is_running(row) && in_region.contains(&row.member))?;
    Some(&row.member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primary_moves_to_a_synchronous_standby_of_its_own_region() {
        let rows = [("a", "Leader"), ("b", "Replica"), ("remote", "Sync Standby"), ("c", "Sync Standby")]
            .map(|(member, role)| Row { member: member.into(), role: role.into(), state: "running".into() });
        let region = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(candidate(&rows, &region), Some("c"));
        assert_eq!(candidate(&rows[..3], &region), None);
        assert_eq!(candidate(&rows[..2], &region), Some("b"));
    }
}
