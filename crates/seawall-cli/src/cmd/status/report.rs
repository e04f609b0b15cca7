//! Judges and prints the responses.

use clap::ValueEnum;
use seawall_net::ops::Ready;
use seawall_operator::collect::{Catalog, Readiness, Target, registers};
use serde_json::{Value, json};

use crate::cmd::terminal::{self, escape};
use crate::up::System;
use seawall_operator::backups::Backups;

pub(super) struct Report {
    pub(super) rows: Vec<Row>,
    /// `None` if only the configured addresses were queried.
    pub(super) catalog: Option<Catalog>,
    /// Lines about settings to change. They do not make the cluster unhealthy.
    pub(super) advice: Vec<String>,
}

pub(super) struct Row {
    pub(super) target: Target,
    pub(super) result: Result<Readiness, String>,
    pub(super) backups: Vec<Backups>,
    pub(super) is_file_store_blocked: bool,
}

impl Row {
    /// Empty without a response.
    fn state(&self) -> &str {
        self.result.as_ref().map_or("", Readiness::state)
    }

    fn is_standby(&self) -> bool {
        self.state().starts_with("standby")
    }

    pub(super) fn is_active(&self) -> bool {
        self.result.as_ref().is_ok_and(Readiness::is_ready) && !self.is_standby()
    }

    fn is_healthy(&self) -> bool {
        self.is_active() || self.is_standby()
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
        let Target { system, host, .. } = &self.target;
        let mut row = json!({
            "system": system,
            "host": host,
            "address": self.target.address(),
            "healthy": self.is_healthy(),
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
        self.rows.iter().all(Row::is_healthy)
            && self.problems().is_empty()
            && !self.backups().iter().any(|backups| backups.problem.is_some())
    }

    /// One for each host and source, although every system of a process reports it.
    fn backups(&self) -> Vec<&Backups> {
        let mut all: Vec<&Backups> = self.rows.iter().flat_map(|row| &row.backups).collect();
        all.sort();
        all.dedup_by_key(|backups| (backups.host.clone(), backups.source));
        all
    }

    /// The catalog, unless everything is on one machine.
    fn cluster(&self) -> Option<&Catalog> {
        let has_several_hosts = self.rows.iter().any(|row| row.target.host != self.rows[0].target.host);
        self.catalog.as_ref().filter(|c| has_several_hosts || c.members.len() > 1 || c.error.is_some())
    }

    fn rows_of(&self, system: System) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(move |row| row.target.system == system.name())
    }

    /// What is wrong that no single row shows.
    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for Row { target, .. } in self.rows.iter().filter(|row| row.is_file_store_blocked) {
            problems.push(format!(
                "{} on {}: the file store is lost, or another copy holds it; see the log, `seawall files restore` and \
                 `seawall installation take-over`",
                target.system, target.host
            ));
        }

        let Some(catalog) = self.cluster() else { return problems };
        if let Some(error) = &catalog.error {
            problems.push(format!("cannot read the registry, so instances may be missing: {error}"));
        } else if self.rows_of(System::Registry).next().is_some() {
            problems.extend(catalog.leader().is_none().then(|| "the registry has no leader".to_owned()));
            let failed = catalog.members.iter().filter(|member| !member.alive);
            problems.extend(failed.map(|member| format!("the registry member {} has failed", member.name)));
        }
        for Row { target, .. } in
            self.rows.iter().filter(|row| row.is_active() && registers(row.target.system))
        {
            if catalog.error.is_none() && target.is_passing(catalog) != Some(true) {
                let (system, host) = (target.system, &target.host);
                problems.push(format!(
                    "{system} on {host} is not passing in the registry, so balancers do not use it"
                ));
            }
        }
        for system in System::ALL {
            if self.rows_of(system).any(Row::is_standby) && !self.rows_of(system).any(Row::is_active) {
                problems.push(format!("{} has standbys but no active instance", system.name()));
            }
            // A balancer with an empty pool is still ready, which would end `--wait` before it can serve.
            let empty = format!("pool {} has no backends", system.name());
            let is_behind =
                |row: &&Row| row.state().contains(&empty) && self.rows_of(system).any(Row::is_active);
            problems.extend(self.rows_of(System::Balancer).filter(is_behind).map(
                |Row { target, .. }| {
                    format!("the balancer on {} has not discovered {}", target.host, system.name())
                },
            ));
        }
        problems
    }

    pub(super) fn json(&self) -> String {
        terminal::json(&json!({
            "healthy": self.is_healthy(),
            "problems": self.problems(),
            "advice": self.advice,
            "backups": self.backups(),
            "members": self.catalog.as_ref().map_or(&[][..], |catalog| &catalog.members),
            "systems": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        }))
    }

    pub(super) fn text(&self) -> String {
        let mut lines =
            self.cluster().map_or_else(|| self.machine_lines(), |catalog| self.cluster_lines(catalog));
        lines.extend(self.problems().iter().map(|problem| escape(problem)));
        lines.extend(self.backups().iter().map(|backups| escape(&backups.line())));
        lines.extend(self.advice.iter().map(|line| escape(line)));
        lines.join("\n")
    }

    fn machine_lines(&self) -> Vec<String> {
        let line = |system: &str, address: &str, restarts: &str, state: &str| {
            format!("{system:<10} {address:<22} {restarts:>8}  {state}")
        };
        let rows = self.rows.iter().map(|row| {
            let [_, restarts, state] = row.columns();
            line(row.target.system, &row.target.address(), &restarts, &state)
        });
        [line("system", "address", "restarts", "state")].into_iter().chain(rows).collect()
    }

    fn cluster_lines(&self, catalog: &Catalog) -> Vec<String> {
        let mut rows: Vec<&Row> = self.rows.iter().collect();
        rows.sort_by_key(|row| (&row.target.host, System::from_str(row.target.system, false).ok()));
        let cells = rows.iter().map(|row @ Row { target, .. }| {
            let [version, restarts, state] = row.columns();
            [escape(&target.host), target.system.into(), escape(&target.address()), version, restarts, state]
        });
        let mut lines = table(["host", "system", "address", "version", "restarts", "state"], cells);
        if !catalog.members.is_empty() {
            let cells = catalog.members.iter().map(|m| [&m.name, &m.address, m.role()].map(escape));
            lines.push(String::new());
            lines.extend(table(["registry member", "address", "role"], cells));
        }
        let healthy = rows.iter().filter(|row| row.is_healthy()).count();
        lines.push(format!("\n{healthy} of {} instances are healthy", rows.len()));
        lines
    }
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
