//! Reaches Patroni with a host's own `patronictl`, which has the credentials that it accepts.

use serde::Deserialize;

use super::report;
use super::role::{Host, Server};
use super::ssh::Ssh;
use crate::cmd::cluster::members::registry::repeat_until;
use crate::cmd::cluster::switchover::{self, Member, Patroni, Role};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

struct Patronictl<'a> {
    ssh: &'a Ssh,
    host: &'a str,
    config: &'a str,
}

/// A row of `patronictl list`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    member: String,
    role: String,
    #[serde(default)]
    state: String,
}

/// Within the host's region: a move to another is a person's decision.
pub(super) fn move_primary(ssh: &Ssh, host: &Host, server: &Server) -> Result<(), Failure> {
    let name = host.name.as_str();
    let others = Vec::from_iter(host.databases.iter().map(String::as_str).filter(|other| *other != name));
    if others.is_empty() {
        return Err(Failure::Failed(format!(
            "{name} is a primary, and no standby in its region can take over; --force restarts it anyway"
        )));
    }
    switchover::run(&Patronictl { ssh, host: name, config: &server.config }, name, &others)
}

pub(super) fn wait_for_primary(ssh: &Ssh, host: &str, server: &Server) -> Result<(), Failure> {
    report(host, "waiting until the restored server is the primary");
    let patroni = Patronictl { ssh, host, config: &server.config };
    repeat_until(&format!("{} on {host} has a primary", server.unit), || {
        Ok(patroni.members()?.iter().any(|member| member.role == Role::Primary))
    })
}

impl Patronictl<'_> {
    fn call(&self, arguments: &[&str]) -> Result<String, Failure> {
        self.ssh.call(self.host, &[&["patroni_control", self.config], arguments].concat())
    }
}

impl Patroni for Patronictl<'_> {
    fn members(&self) -> Result<Vec<Member>, Failure> {
        let output = self.call(&["list", "--format", "json"])?;
        let rows: Vec<Row> =
            serde_json::from_str(output.lines().last().unwrap_or_default()).map_err(|error| {
                Failure::Failed(format!("{}: cannot read the output of patronictl list: {error}", self.host))
            })?;
        Ok(rows.into_iter().filter_map(Row::into_member).collect())
    }

    fn request(&self, successor: &str) -> Result<(), Failure> {
        report(self.host, &format!("moving the primary to {successor}"));
        let output = self.call(&["switchover", "--force", "--candidate", successor])?;
        // Its exit code is 0 also if Patroni refuses.
        let refusal = output.lines().find(|line| line.contains("Switchover failed"));
        refusal.map_or(Ok(()), |line| Err(Failure::Failed(escape(line))))
    }
}

impl Row {
    fn into_member(self) -> Option<Member> {
        let role = match self.role.as_str() {
            "Leader" => Role::Primary,
            "Sync Standby" => Role::SynchronousStandby,
            _ => Role::Standby,
        };
        ["running", "streaming"].contains(&self.state.as_str()).then_some(Member { name: self.member, role })
    }
}
