//! Keeps a restored server from archiving while the original still does.
//!
//! Once a timeline is in the repository, restores and standbys that read the archive follow it. So `setup` looks for the
//! original first. One that writes nothing cannot be seen; [`super::tip`] covers that case.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::info::TAKE_OVER;
use super::process::POLL_INTERVAL;
use super::server::postmaster;
use super::wal::Archive;
use super::{Error, Info, PgBackRest, Stage};

/// Limits the watch if `archive_timeout` is long.
const WATCH_MAX: Duration = Duration::from_secs(600);
/// Listings of the archive during a watch.
const WATCH_LISTINGS: u32 = 12;

impl PgBackRest {
    /// Fails if another running server uses this host's pgBackRest configuration. Replacing it would end its archiving.
    pub(super) fn require_own_config(&self) -> Result<(), Error> {
        let postgres = &self.config.postgres;
        let is_other =
            |dir: &PathBuf| fs::canonicalize(dir).ok() != fs::canonicalize(&postgres.data_dir).ok();
        match self.configured_server().filter(|dir| is_other(dir) && postmaster(dir).is_some()) {
            Some(dir) => Err(Error::OriginalRuns(format!(
                "the server in {} archives with {}",
                dir.display(),
                postgres.config_file().display()
            ))),
            None => Ok(()),
        }
    }

    /// Fails if a server on another timeline than this one's still archives.
    pub(super) fn require_sole_primary(&self, timeline: u32, report: &dyn Fn(Stage)) -> Result<(), Error> {
        let info = self.info()?;
        let Some(newest) = info.backups.last() else { return Ok(()) };
        let tip = info.tip();
        tip.admit(timeline)?;

        // It is the server that this host backs up, or has replaced it.
        if self.configured_server().is_some_and(|dir| !dir.join("standby.signal").exists()) {
            return Ok(());
        }
        let archive = self.archive(&info, &newest.archive)?;
        if timeline == tip.timeline && !archive.contradicts(timeline, &self.own_history(timeline)) {
            return Ok(());
        }
        self.watch_tip(&info, &newest.archive, &archive, report)
    }

    /// Fails if the tip grows beyond `archive`, a listing of the archive directory `id`.
    pub(super) fn watch_tip(
        &self,
        info: &Info,
        id: &str,
        archive: &Archive,
        report: &dyn Fn(Stage),
    ) -> Result<(), Error> {
        report(Stage::Watching);
        let tip = info.tip();
        let period = WATCH_MAX.min(2 * self.config.postgres.archive_timeout);
        for _ in 0..WATCH_LISTINGS {
            self.pause(period / WATCH_LISTINGS)?;
            if self.archive(info, id)?.last_of(tip.timeline) > archive.last_of(tip.timeline) {
                return Err(Error::OriginalRuns(format!(
                    "another server still archives timeline {}",
                    tip.timeline
                )));
            }
        }
        Ok(())
    }

    /// Makes `timeline` the tip. Call it once that has been archived.
    pub(super) fn record_take_over(&self, timeline: u32) -> Result<(), Error> {
        let info = self.info()?;
        let Some(newest) = info.backups.last() else { return Ok(()) };
        self.annotate(&newest.label, TAKE_OVER, &serde_json::json!(info.take_over_by(timeline)).to_string())
    }

    /// The data directory for which `setup` last ran on this host.
    fn configured_server(&self) -> Option<PathBuf> {
        let installed = fs::read_to_string(self.config.postgres.config_file()).ok()?;
        installed.lines().find_map(|line| line.strip_prefix("pg1-path=")).map(PathBuf::from)
    }

    /// Empty for timeline 1.
    pub(super) fn own_history(&self, timeline: u32) -> String {
        let file = self.config.postgres.data_dir.join(format!("pg_wal/{timeline:08X}.history"));
        fs::read_to_string(file).unwrap_or_default()
    }

    fn pause(&self, time: Duration) -> Result<(), Error> {
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            if self.runner.stop.load(Ordering::Relaxed) {
                return Err(Error::Stopped);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
