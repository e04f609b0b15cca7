//! Decides whether a backup command acts on the data directory, on PostgreSQL or on both, and whether that covers the
//! installation.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::ValueEnum;
use seawall_store::Server;

use super::postgres;
use crate::config::Config;
use crate::exit::Failure;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// The data directory
    Data,
    /// The PostgreSQL server
    Postgres,
}

pub(super) struct Parts {
    pub(super) data: bool,
    pub(super) postgres: bool,
    /// Without `--only`, which acknowledges that the other part is left out.
    is_for_all: bool,
    names_database: bool,
    /// The distinct host lists in `store.url`.
    servers: BTreeSet<String>,
    json: bool,
}

/// What the two parts of a command have learnt about the shards in PostgreSQL.
#[derive(Default)]
pub(super) struct Coverage {
    /// The least number of shards that each set has there, according to the data directory.
    pub(super) in_postgres: BTreeMap<&'static str, usize>,
    /// The shards that a test restore of PostgreSQL has read, such as `links-0`.
    pub(super) restored: Option<BTreeSet<String>>,
}

type Outcome = Result<ExitCode, Failure>;
type Step<'a> = &'a dyn Fn(&mut Coverage) -> Outcome;

impl Parts {
    pub(super) fn new(config: &Config, only: Option<Part>, json: bool) -> Parts {
        Parts {
            data: only != Some(Part::Postgres),
            postgres: only.map_or(config.backup.postgres.is_enabled(), |part| part == Part::Postgres),
            is_for_all: only.is_none(),
            names_database: !config.store.url.is_empty() || !config.own_databases().is_empty(),
            servers: servers(config),
            json,
        }
    }

    /// Runs a command whose success would be taken to mean that all data is safe.
    pub(super) fn protect(&self, data: Step<'_>, postgres: Step<'_>) -> Outcome {
        let mut coverage = Coverage::default();
        let code = self.run_both(data, postgres, &mut coverage)?;

        let missing = coverage.missing_sets().join(", ");
        if !missing.is_empty() {
            return Err(Failure::Failed(format!(
                "this server's backup lacks shards of {missing}. If another server has them, verify each with --only \
                 postgres, and the rest with --only data"
            )));
        }
        // A test restore has counted the shards, and so knows better.
        if self.is_for_all && self.postgres && coverage.restored.is_none() && self.servers.len() > 1 {
            return Err(Failure::Failed(format!(
                "this covers only one of the servers in store.url ({}). Run it on each with --only postgres, and for \
                 the rest with --only data",
                Vec::from_iter(self.servers.clone()).join("; ")
            )));
        }
        Ok(if self.is_database_left_out(&coverage) { ExitCode::FAILURE } else { code })
    }

    pub(super) fn run(&self, data: &dyn Fn() -> Outcome, postgres: &dyn Fn() -> Outcome) -> Outcome {
        self.run_both(&|_| data(), &|_| postgres(), &mut Coverage::default())
    }

    /// Runs the second part even if the first fails.
    fn run_both(&self, data: Step<'_>, postgres: Step<'_>, coverage: &mut Coverage) -> Outcome {
        let first = if self.data { data(coverage) } else { Ok(ExitCode::SUCCESS) };
        let second = if self.postgres { postgres(coverage) } else { Ok(ExitCode::SUCCESS) };
        if self.is_database_left_out(coverage) {
            postgres::not_included(coverage, self.json)?;
        }

        match (first, second) {
            (Err(first), Err(second)) => Err(Failure::Failed(format!("{first}\n{second}"))),
            (Err(error), _) | (_, Err(error)) => Err(error),
            (Ok(first), Ok(second)) => Ok(if first == ExitCode::SUCCESS { second } else { first }),
        }
    }

    fn is_database_left_out(&self, coverage: &Coverage) -> bool {
        self.is_for_all && !self.postgres && (self.names_database || !coverage.in_postgres.is_empty())
    }
}

fn servers(config: &Config) -> BTreeSet<String> {
    // Not `config::databases`: PostgreSQL's user may be unable to read the password.
    let names = config.store.url.iter().filter_map(|url| Some(Server::parse(url, None).ok()?.to_string()));
    names.filter_map(|name| Some(name.rsplit_once('/')?.0.to_owned())).collect()
}

impl Coverage {
    /// The sets of which the test restore of PostgreSQL had too few shards.
    fn missing_sets(&self) -> Vec<&'static str> {
        let Some(restored) = &self.restored else { return Vec::new() };
        let count = |set: &str| restored.iter().filter(|shard| shard.split('-').next() == Some(set)).count();
        self.in_postgres.iter().filter(|(set, shards)| count(set) < **shards).map(|(set, _)| *set).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_of_one_server_does_not_pass_for_two() {
        for (second, is_covered) in [("postgres://u@one/b", true), ("postgres://u@two/a", false)] {
            let mut config = Config::default();
            config.store.url = vec!["postgres://u@one/a".into(), second.into()];
            let parts = Parts { postgres: true, ..Parts::new(&config, None, false) };
            let succeed = |_: &mut Coverage| Ok(ExitCode::SUCCESS);
            assert_eq!(parts.protect(&succeed, &succeed).is_ok(), is_covered);
        }
    }

    #[test]
    fn shards_on_another_server_are_not_covered() {
        let coverage = Coverage {
            in_postgres: [("analytics", 1), ("chat", 1), ("links", 2)].into(),
            restored: Some(["chat-0", "links-1"].map(str::to_owned).into()),
        };
        assert_eq!(coverage.missing_sets(), ["analytics", "links"]);
    }
}
