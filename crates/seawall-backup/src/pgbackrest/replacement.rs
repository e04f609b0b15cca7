//! The steps before and after a restore that make a new host the replacement of a lost one. They need no running server.

use std::path::Path;

use rustix::process::{Signal, kill_process};

use super::server::postmaster;
use super::{Backup, Error, PgBackRest, Stage, Target};

impl PgBackRest {
    /// The backup from which a restore of `target` would start.
    pub fn base_of(&self, target: &Target) -> Result<Backup, Error> {
        Ok(self.plan(&self.info()?, target)?.backup)
    }

    /// Fails with [`Error::OriginalRuns`] if any server archives. Takes twice `archive_timeout` otherwise.
    pub fn require_no_primary(&self, report: &dyn Fn(Stage)) -> Result<(), Error> {
        self.require_own_config()?;
        let info = self.info()?;
        let id = &info.backups.last().ok_or(Error::NoBackup)?.archive;
        self.watch_tip(&info, id, &self.archive(&info, id)?, report)
    }

    /// Creates `data_dir` for the database's user, unless it exists.
    pub fn create_data_dir(&self) -> Result<(), Error> {
        self.runner.create_dir(&self.config.postgres.data_dir)
    }

    /// Stops the server that a killed restore into `dir` has left running.
    pub fn stop_recovery(dir: &Path) {
        if let Some(pid) = postmaster(dir) {
            let _ = kill_process(pid, Signal::QUIT);
        }
    }

    /// Writes the file that a restored server's `archive_command` names, so that it archives from its first start.
    pub fn install_config(&self) -> Result<(), Error> {
        let postgres = &self.config.postgres;
        self.runner.create_dir(&postgres.work_dir)?;
        self.runner.write(&postgres.config_file(), self.options.render(postgres))
    }
}
