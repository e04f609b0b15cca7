//! Checks a rebuilt data directory system by system, and prepares it for `seawall up`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use seawall_backup::finish::{FinishError, Report, Set, shard_files};
use seawall_backup::restore::Finished;
use seawall_backup::uploads::HistoryBackup;
use seawall_backup::verify::Extent;
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_net::systems::CHAT;
use seawall_store::installation::{Engine, Installation, InstallationError};
use serde_json::json;

use super::layout;
use crate::config::Config;
use crate::left_out::{self, NotBuilt};
use crate::up::{System, random_seed, uploads};

/// The instances that the operator has started. They belong to the original, and a copy must not stop them.
const OPERATOR_PROCESSES: &str = "operator/processes";

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Restore {
        takes_over: bool,
    },
    /// Uploaded files are checked, and written nowhere.
    Verify(Extent),
}

#[derive(Debug, thiserror::Error)]
enum PrepareError {
    #[error("it has no data of {0}")]
    NoData(&'static str),
    #[error("{0} keeps its data in PostgreSQL; restore that with --pgdata")]
    InPostgres(&'static str),
    #[error("{}; choose a moment before the damage with --until or --snapshot", .0.join("; "))]
    Damaged(Vec<String>),
    #[error(transparent)]
    Shards(#[from] FinishError),
    #[error(transparent)]
    Installation(#[from] InstallationError),
    #[error(transparent)]
    NotBuilt(#[from] NotBuilt),
    #[error("cannot change the restored files")]
    File(#[from] io::Error),
}

/// Keeps the systems in `only`, which must be sound. If it is empty, keeps all sound systems and reports the others.
pub(crate) fn finish(
    dir: &Path,
    position: &str,
    config: &Config,
    purpose: Purpose,
    only: &[System],
) -> Result<Finished, String> {
    let job = Job { dir, config, purpose, only };
    job.run(position, random_seed()?).map_err(|error| chain(&error))
}

struct Job<'a> {
    dir: &'a Path,
    config: &'a Config,
    purpose: Purpose,
    only: &'a [System],
}

impl Job<'_> {
    fn run(&self, position: &str, seed: u64) -> Result<Finished, PrepareError> {
        left_out::require_users_of(self.dir)?;

        let mut wanted = System::ALL.to_vec();
        wanted.retain(|system| self.only.is_empty() || self.only.contains(system));
        let sets: Vec<Set> = wanted.iter().copied().flat_map(layout::sets).collect();
        let report = seawall_backup::finish::finish(self.dir, &sets, Arc::new(SystemClock::new()), seed)?;

        let mut damaged: BTreeMap<System, String> =
            wanted.iter().filter_map(|system| Some((*system, self.damage(*system, &report)?))).collect();
        let mut registry = None;
        if wanted.contains(&System::Registry) {
            match seawall_registry::recovery::finish_restore(self.dir) {
                Ok(summary) => registry = summary,
                Err(error) => _ = damaged.insert(System::Registry, chain(&error)),
            }
        }

        let describe =
            |(system, cause): (&System, &String)| format!("{} cannot be restored: {cause}", system.name());
        let mut problems: Vec<String> = damaged.iter().map(describe).collect();
        if !self.only.is_empty() && !problems.is_empty() {
            return Err(PrepareError::Damaged(problems));
        }
        self.only.iter().try_for_each(|system| self.require_data(*system, &report))?;

        let installation = Installation::open(self.dir)?;
        for system in System::ALL {
            if damaged.contains_key(&system) {
                self.set_aside(system, &installation)?;
            } else if !wanted.contains(&system) {
                self.leave_out(system, &installation)?;
            }
        }
        remove_directory(&self.dir.join(OPERATOR_PROCESSES))?;
        installation.start_generation(position)?;

        let uploads = uploads::in_directory(self.config, self.dir);
        for system in wanted.iter().filter(|system| !damaged.contains_key(system)) {
            let files = match self.purpose {
                Purpose::Restore { takes_over } => uploads.restore(system.name(), takes_over),
                Purpose::Verify(extent) => uploads.verify(system.name(), extent == Extent::All),
            };
            // A lost bucket must not cost the shards.
            problems.extend(upload_problems(files));
            if system.name() == CHAT.name {
                problems.extend(self.history_problems(&uploads.history()));
            }
        }

        let contents = json!({ "shards": report.shards, "registry": registry });
        Ok(Finished { contents, problems, in_postgres: report.in_postgres })
    }

    /// Leaves the keyspace alone: the restore may yet fail, or be a rehearsal.
    fn history_problems(&self, history: &HistoryBackup<'_>) -> Vec<String> {
        let report = match self.purpose {
            Purpose::Restore { .. } if self.config.origin.is_isolated => history.extract(),
            Purpose::Restore { .. } => history.verify(false),
            Purpose::Verify(extent) => history.verify(extent == Extent::All),
        };
        report.problems
    }

    fn damage(&self, system: System, report: &Report) -> Option<String> {
        if layout::is_left_out(self.dir, system) {
            return Some("an earlier restore left it out, so only older backups have it".to_owned());
        }
        layout::sets(system).find_map(|(set, _)| report.damaged.get(set).cloned())
    }

    fn require_data(&self, system: System, report: &Report) -> Result<(), PrepareError> {
        if report.in_postgres.contains_key(system.name()) {
            return Err(PrepareError::InPostgres(system.name()));
        }
        if layout::entries(self.dir, system)?.is_empty() {
            return Err(PrepareError::NoData(system.name()));
        }
        Ok(())
    }

    /// Keeps a damaged system's files, from which its sound shards and rows can be recovered.
    fn set_aside(&self, system: System, installation: &Installation) -> Result<(), PrepareError> {
        layout::mark_left_out(self.dir, system)?;
        for (set, _) in layout::sets(system) {
            installation.forget(set)?;
        }
        Ok(layout::set_directories_aside(self.dir, system)?)
    }

    /// Deletes the files of a system that was not asked for. Its sets in PostgreSQL stay recorded.
    fn leave_out(&self, system: System, installation: &Installation) -> Result<(), PrepareError> {
        if layout::entries(self.dir, system)?.is_empty() {
            return Ok(());
        }
        layout::mark_left_out(self.dir, system)?;

        let recorded = installation.record()?.sets;
        for (set, _) in layout::sets(system) {
            if recorded.get(set).is_none_or(|set| set.engine == Engine::Sqlite) {
                shard_files(self.dir, set)?.iter().try_for_each(|(_, path)| fs::remove_file(path))?;
                installation.forget(set)?;
            }
        }
        Ok(layout::directories(system).iter().try_for_each(|name| remove_directory(&self.dir.join(name)))?)
    }
}

pub(crate) fn upload_problems(
    result: Result<seawall_backup::uploads::Report, seawall_backup::Error>,
) -> Vec<String> {
    match result {
        Ok(report) => report.problems,
        Err(error @ seawall_backup::Error::Damaged { .. }) => vec![format!(
            "the backup of uploaded files: {}; `seawall backup run` writes a damaged list of files again",
            chain(&error)
        )],
        Err(error) => vec![format!(
            "uploaded files: {}; if their store is lost, see `seawall files restore`",
            chain(&error)
        )],
    }
}

pub(crate) fn remove_directory(path: &Path) -> io::Result<()> {
    if path.exists() { fs::remove_dir_all(path) } else { Ok(()) }
}
