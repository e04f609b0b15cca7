//! Prints an observation and its findings.

use clap::ValueEnum;
use seawall_net::ops::Ready;
use seawall_operator::collect::{Catalog, Health, Instance, Readiness, Target};
use seawall_operator::health::checks::Exit;
use seawall_operator::health::database::Database;
use seawall_operator::health::{Assessment, Finding, Observation};
use serde_json::{Value, json};

use crate::cmd::terminal::escape;
use crate::up::System;

pub(super) struct Report {
    pub(super) rows: Vec<Row>,
    pub(super) seen: Observation,
    pub(super) assessment: Assessment,
    /// Lines about settings to change and systems left out. They do not make the cluster unhealthy.
    pub(super) advice: Vec<String>,
}

pub(super) struct Row {
    pub(super) instance: Instance,
    result: Result<Readiness, String>,
}

impl Row {
    pub(super) fn new(target: &Target, result: Result<Readiness, String>, catalog: &Catalog) -> Row {
        let instance = Instance {
            system: target.system,
            host: target.host.clone(),
            address: target.address(),
            addr: target.addr.clone().ok(),
            health: result.as_ref().map_or(Health::Down, Readiness::health),
            state: result.as_ref().map_or_else(|error| error.as_str(), Readiness::state).to_owned(),
            version: match &result {
                Ok(Readiness::Detailed(ready)) => Some(ready.version.clone()),
                _ => None,
            },
            is_passing: target.is_passing(catalog),
            is_trusted: target.is_trusted,
            ..Instance::default()
        };
        Row { instance, result }
    }

    /// Its version, restarts and state.
    fn columns(&self) -> [String; 3] {
        match &self.result {
            Err(error) => ["-".into(), "-".into(), format!("no response: {error}")],
            Ok(verdict @ Readiness::Verdict { .. }) => ["-".into(), "-".into(), verdict.state().into()],
            Ok(Readiness::Detailed(Ready { version, life, state, .. })) => {
                let last = life.last_end.as_ref().map(|reason| format!(" (last run {reason})"));
                [version.clone(), life.restarts.to_string(), format!("{state}{}", last.unwrap_or_default())]
            }
        }
        .map(|text| escape(&text))
    }

    fn json(&self) -> Value {
        let Instance { system, host, address, .. } = &self.instance;
        let mut row = json!({
            "system": system,
            "host": host,
            "address": address,
            "healthy": self.instance.is_up(),
            "answers": self.result.is_ok(),
        });
        match &self.result {
            Ok(ready) => row["ready"] = json!(ready),
            Err(error) => row["error"] = json!(error),
        }
        row
    }
}

impl Report {
    pub(super) fn is_healthy(&self) -> bool {
        !self.assessment.findings.iter().any(Finding::fails_status)
    }

    pub(super) fn has_no_findings(&self) -> bool {
        self.assessment.findings.is_empty()
    }

    pub(super) fn json(&self, is_healthy: bool) -> Value {
        let Assessment { verdict, findings, ignored } = &self.assessment;
        let problems =
            findings.iter().filter(|finding| finding.fails_status() && finding.check.exit != Exit::Always);
        json!({
            "healthy": is_healthy,
            "verdict": verdict.as_str(),
            "findings": findings,
            "ignored": ignored,
            "problems": problems.map(|finding| &finding.message).collect::<Vec<_>>(),
            "advice": self.advice,
            "backups": self.seen.backups(),
            "databases": self.seen.databases.iter().map(Database::to_json).collect::<Vec<_>>(),
            "members": self.seen.cluster.members,
            "quorum": self.seen.quorum(),
            "systems": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        })
    }

    pub(super) fn text(&self) -> String {
        let mut paragraphs =
            vec![if self.seen.is_cluster() { self.cluster_lines() } else { self.machine_lines() }];
        paragraphs.extend(self.seen.databases.iter().map(database_lines));
        paragraphs.push(self.backup_lines());
        paragraphs.push(self.advice.iter().map(|line| escape(line)).collect());
        paragraphs.push(self.finding_lines());

        paragraphs.retain(|lines| !lines.is_empty());
        paragraphs.join(&String::new()).join("\n")
    }

    /// Ends with the verdict. Findings of one kind share their remedy.
    pub(super) fn finding_lines(&self) -> Vec<String> {
        let Assessment { verdict, findings, ignored } = &self.assessment;
        let mut lines = Vec::new();
        for alike in findings.chunk_by(|a, b| a.check == b.check) {
            for Finding { check, level, message, .. } in alike {
                lines.push(format!("{}: {} [{}]", level.as_str(), escape(message), check.code));
            }
            lines.push(format!("  {}", alike[0].check.remedy));
        }

        let count = match findings.len() {
            0 => "no findings".to_owned(),
            1 => "1 finding".to_owned(),
            count => format!("{count} findings"),
        };
        let ignored = if ignored.is_empty() { String::new() } else { format!(", {} ignored", ignored.len()) };
        lines.push(format!("health: {} ({count}{ignored})", verdict.as_str()));
        lines
    }

    fn backup_lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.seen.backups().iter().map(|backups| backups.line()));
        if lines.is_empty() && self.seen.processes().any(|(_, process)| process.lacks_backups) {
            lines.push("backups (data): none, because backup.url is not set".to_owned());
        }
        for database in &self.seen.databases {
            let state = database.describe_backups();
            lines.extend(state.map(|state| format!("backups (postgres) of {}: {state}", database.name)));
        }
        lines.iter().map(|line| escape(line)).collect()
    }

    fn machine_lines(&self) -> Vec<String> {
        let line = |system: &str, address: &str, restarts: &str, state: &str| {
            format!("{system:<10} {address:<22} {restarts:>8}  {state}")
        };
        let rows = self.rows.iter().map(|row| {
            let [_, restarts, state] = row.columns();
            line(row.instance.system, &row.instance.address, &restarts, &state)
        });
        [line("system", "address", "restarts", "state")].into_iter().chain(rows).collect()
    }

    fn cluster_lines(&self) -> Vec<String> {
        let members = &self.seen.cluster.members;
        let mut rows: Vec<&Row> = self.rows.iter().collect();
        rows.sort_by_key(|row| (&row.instance.host, System::from_str(row.instance.system, false).ok()));
        let cells = rows.iter().map(|row @ Row { instance, .. }| {
            let [version, restarts, state] = row.columns();
            [
                escape(&instance.host),
                instance.system.into(),
                escape(&instance.address),
                version,
                restarts,
                state,
            ]
        });
        let mut lines = table(["host", "system", "address", "version", "restarts", "state"], cells);
        if !members.is_empty() {
            let cells = members.iter().map(|m| [&m.name, &m.address, m.role()].map(escape));
            lines.push(String::new());
            lines.extend(table(["registry member", "address", "role"], cells));
        }
        let healthy = rows.iter().filter(|row| row.instance.is_up()).count();
        lines.push(format!("\n{healthy} of {} instances are healthy", rows.len()));
        lines.extend(self.seen.quorum().map(|quorum| format!("in the registry, {quorum}")));
        lines
    }
}

fn database_lines(database: &Database) -> Vec<String> {
    let cells = database.servers.iter().map(|server| {
        let [role, lag] = database.columns(server);
        [escape(&server.address()), role, lag]
    });
    table(["database server", "role", "lag"], cells)
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}
