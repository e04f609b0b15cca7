//! Decides whether a backup command acts on the data directory, on PostgreSQL or on both.

use std::process::ExitCode;

use clap::ValueEnum;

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
    /// The systems use a database that the command does not reach, and `--only` has not acknowledged that.
    is_database_left_out: bool,
    json: bool,
}

type Outcome = Result<ExitCode, Failure>;

impl Parts {
    pub(super) fn new(config: &Config, only: Option<Part>, json: bool) -> Parts {
        let postgres = only.map_or(config.backup.postgres.is_enabled(), |part| part == Part::Postgres);
        let is_database_left_out = only.is_none() && !postgres && !config.store.url.is_empty();
        Parts { data: only != Some(Part::Postgres), postgres, is_database_left_out, json }
    }

    /// Runs a command whose success would be taken to mean that all data is safe.
    pub(super) fn protect(&self, data: &dyn Fn() -> Outcome, postgres: &dyn Fn() -> Outcome) -> Outcome {
        let code = self.run(data, postgres)?;
        Ok(if self.is_database_left_out { ExitCode::FAILURE } else { code })
    }

    /// Runs both parts, even if the first fails.
    pub(super) fn run(&self, data: &dyn Fn() -> Outcome, postgres: &dyn Fn() -> Outcome) -> Outcome {
        let run = |is_wanted: bool, part: &dyn Fn() -> Outcome| {
            if is_wanted { part() } else { Ok(ExitCode::SUCCESS) }
        };
        let outcomes = (run(self.data, data), run(self.postgres, postgres));
        if self.is_database_left_out {
            postgres::not_included(self.json)?;
        }
        match outcomes {
            (Err(first), Err(second)) => Err(Failure::Failed(format!("{first}\n{second}"))),
            (Err(error), _) | (_, Err(error)) => Err(error),
            (Ok(first), Ok(second)) => Ok(if first == ExitCode::SUCCESS { second } else { first }),
        }
    }
}
