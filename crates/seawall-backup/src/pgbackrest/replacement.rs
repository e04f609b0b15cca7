//! The steps before and after a restore that make a new host the replacement of a lost one. They need no running server.

use std::path::Path;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};

use super::process::POLL_INTERVAL;
use super::server::postmaster;
use super::{Backup, Error, PgBackRest, Stage, Target};

/// At least 10 s.
const STOP_POLLS_MAX: usize = 500;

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

    /// Stops the programs that a killed restore into `dir` has left running, which would write into the next one.
    pub fn stop_abandoned_restore(dir: &Path) -> Result<(), Error> {
        for _ in 0..STOP_POLLS_MAX {
            let server = postmaster(dir).map(|pid| (pid, Signal::QUIT));
            let programs: Vec<_> = copying_into(dir).map(|pid| (pid, Signal::KILL)).chain(server).collect();
            if programs.is_empty() {
                return Ok(());
            }

            for (pid, signal) in programs {
                let _ = kill_process(pid, signal);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(Error::Setup(format!("an earlier restore still writes to {}; try again", dir.display())))
    }

    /// Writes the file that a restored server's `archive_command` names, so that it archives from its first start.
    pub fn install_config(&self) -> Result<(), Error> {
        let postgres = &self.config.postgres;
        self.runner.create_dir(&postgres.work_dir)?;
        self.runner.write(&postgres.config_file(), self.options.render(postgres))
    }
}

/// pgBackRest's process and its workers, which all have the directory as an argument.
fn copying_into(dir: &Path) -> impl Iterator<Item = Pid> {
    let argument = format!("--pg1-path={}", dir.display());
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let command = fs::read_to_string(entry.path().join("cmdline")).ok()?;
        command.split('\0').any(|found| found == argument).then_some(pid)
    })
}
