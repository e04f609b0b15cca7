//! Verifies the backups by their checksums, and by restoring one and reading every row.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, kill_process};
use seawall_net::host::chain;

use super::info::VERIFIED;
use super::restore::{Stage, Target};
use super::server::{Server, postmaster};
use super::shards::{self, Sets};
use super::{Error, Info, PgBackRest};
use crate::verify::Extent;

/// The result of a verification.
#[derive(Debug, Clone, Default)]
pub struct Verification {
    /// The label of the backup that was restored.
    pub restored: Option<String>,
    /// The rows read from it.
    pub rows: u64,
    /// The shards that it holds, such as `links-0`.
    pub shards: BTreeSet<String>,
    /// Empty if all is well.
    pub problems: Vec<String>,
}

impl PgBackRest {
    /// Looks for gaps in the WAL, restores `target` into a scratch directory and checks its data. With
    /// [`Extent::All`] it also reads every file of the repository.
    pub fn verify(
        &self,
        target: &Target,
        extent: Extent,
        sets: Sets,
        report: &dyn Fn(Stage),
    ) -> Result<Verification, Error> {
        let info = self.info()?;
        if info.backups.is_empty() {
            return Err(Error::NoBackup);
        }
        self.runner.create_dir(&self.config.postgres.work_dir)?;
        let scratch = Scratch::create(self)?;
        let mut result = Verification::default();
        if matches!(extent, Extent::All) {
            report(Stage::Checksums);
            result.problems =
                damage(&self.run("verify", &["--output=text".to_owned(), "--verbose".to_owned()])?);
        }
        let has_damage = !result.problems.is_empty();
        result.problems.extend(self.gaps(&info)?);
        match self.test_restore(&info, target, &scratch.dir, sets, report, &mut result) {
            Ok(()) => {}
            Err(error @ (Error::Stopped | Error::UnknownBackup(_) | Error::TooEarly { .. })) => {
                return Err(error);
            }
            Err(error) => result.problems.push(format!("the test restore failed: {}", chain(&error))),
        }
        if let (Some(label), true, Target::Latest) = (&result.restored, result.problems.is_empty(), target) {
            // Fails with read-only credentials, or while a backup holds the lock. The result stands either way.
            if let Err(error) = self.annotate(label, VERIFIED, &self.clock.wall().0.to_string()) {
                tracing::warn!(error = %chain(&error), "cannot record the verification in the repository");
            }
        }
        if matches!(target, Target::Latest) {
            self.record_verification(!result.problems.is_empty(), has_damage);
        }
        Ok(result)
    }

    fn gaps(&self, info: &Info) -> Result<Vec<String>, Error> {
        let mut problems = Vec::new();
        for backups in info.backups.chunk_by(|a, b| a.archive == b.archive) {
            let archive = self.archive(info, &backups[0].archive)?;
            let last = &backups[backups.len() - 1];
            let timeline =
                if Some(last) == info.backups.last() { info.tip().timeline } else { last.timeline() };
            let first = info.first_leading_to(&backups[0].archive, &archive, timeline);
            if let Some(Err(missing)) = first.map(|first| archive.end(first, timeline)) {
                problems.push(format!(
                    "WAL segment {missing} is missing; times from there to the next backup are lost"
                ));
            }
            for backup in backups {
                let label = &backup.label;
                problems.extend(
                    archive.missing_for(backup).map(|s| format!("backup {label} lacks WAL segment {s}")),
                );
            }
        }
        if let Some(backup) = info.backups.last().filter(|backup| backup.has_page_errors) {
            problems
                .push(format!("backup {} found pages with wrong checksums in the database", backup.label));
        }
        Ok(problems)
    }

    fn test_restore(
        &self,
        info: &Info,
        target: &Target,
        scratch: &Path,
        sets: Sets,
        report: &dyn Fn(Stage),
        result: &mut Verification,
    ) -> Result<(), Error> {
        let (plan, data_dir) = (self.plan(info, target)?, scratch.join(DATA));
        self.runner.create_dir(&data_dir)?;
        let _private = self.recover(&plan, &data_dir, Some(&scratch.join("tablespaces")), report)?;
        report(Stage::Checking);
        shards::verify(&Server::find(&self.runner, &data_dir)?, sets, &self.clock, result)?;
        result.restored = Some(plan.backup.label);
        Ok(())
    }
}

/// The damage in the report of `pgbackrest verify`, whose exit code is 0 regardless.
fn damage(output: &str) -> Vec<String> {
    if output.lines().any(|line| line == "status: ok") {
        return Vec::new();
    }
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    let is_count = |line: &str| line.starts_with("missing:") && line.contains(|c| ('1'..='9').contains(&c));
    let damaged = lines.windows(2).filter(|pair| is_count(pair[1])).map(|pair| pair.join("; "));
    let mut problems: Vec<String> =
        damaged.map(|line| format!("damaged files in {line}; `pgbackrest verify` names them")).collect();
    if problems.is_empty() {
        problems.push(format!("pgbackrest verify reports: {}", super::process::summary(output)));
    }
    problems
}

/// The data directory within the scratch directory.
pub(super) const DATA: &str = "data";

/// The directory of a test restore. Its name is fixed, so the next verification cleans up after a killed one.
pub(super) struct Scratch {
    pub(super) dir: PathBuf,
    _lock: fs::File,
}

impl Scratch {
    pub(super) fn create(backups: &PgBackRest) -> Result<Scratch, Error> {
        let work_dir = &backups.config.postgres.work_dir;
        let lock = fs::File::open(work_dir).map_err(Error::io("read", work_dir))?;
        lock.try_lock().map_err(|_| Error::Busy(work_dir.clone()))?;
        let scratch = Scratch { dir: work_dir.join("verify"), _lock: lock };
        if let Some(pid) = postmaster(&scratch.dir.join(DATA)) {
            let _ = kill_process(pid, Signal::QUIT);
        }
        if scratch.dir.exists() {
            fs::remove_dir_all(&scratch.dir).map_err(Error::io("delete", &scratch.dir))?;
        }
        backups.runner.create_dir(&scratch.dir).map(|()| scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The next verification tries again.
        let _ = fs::remove_dir_all(&self.dir);
    }
}
