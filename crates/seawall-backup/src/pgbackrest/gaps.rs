//! Archives the WAL that an earlier primary did not.
//!
//! A standby marks each segment that it receives as archived, whether or not its primary archives it. After a failover
//! the archive thus lacks what the old primary had left, although the new one still has it in `pg_wal`.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use seawall_policy::Wall;

use super::setup::State;
use super::wal::{Archive, Segment, parse_lsn};
use super::{Error, Info, PgBackRest};

impl PgBackRest {
    /// Archives the files in `pg_wal` that a recovery to the server's `state` would miss.
    pub(super) fn fill_gaps(&self, info: &Info, state: &State) -> Result<(), Error> {
        let (Some(newest), Some(position)) = (info.backups.last(), parse_lsn(&state.position)) else {
            return Ok(());
        };
        // Timeline 1 had no earlier primary. What a contested archive should hold is for the user to decide.
        if state.timeline == 1 || info.require_uncontested().is_err() {
            return Ok(());
        }
        let Some((dir, _lock)) = self.lock_copies()? else { return Ok(()) };
        // Before the archive is listed, so that a segment that the server archives meanwhile does not look missing.
        let segments = self.segments_not_waiting()?;
        let mut archive = self.archive(info, &newest.archive)?;

        let history = self.own_history(state.timeline);
        if !archive.has_timeline(state.timeline) {
            archive.add_timeline(state.timeline, Wall(0), &history);
        } else if archive.contradicts(state.timeline, &history) {
            return Ok(());
        }
        let Some(first) = info.first_leading_to(&newest.archive, &archive, state.timeline) else {
            return Ok(());
        };

        for timeline in archive.ancestors_without_history(state.timeline) {
            let file = self.wal_dir().join(format!("{timeline:08X}.history"));
            if file.exists() {
                self.push(&file)?;
            }
        }
        for segment in segments.into_iter().filter(|it| archive.lacks(*it, first, state.timeline, position)) {
            self.push_copy(segment, &archive, &dir)?;
        }
        Ok(())
    }

    fn wal_dir(&self) -> PathBuf {
        self.config.postgres.data_dir.join("pg_wal")
    }

    /// The directory for copies of segments, and its lock. `None` if another process is filling the gaps.
    fn lock_copies(&self) -> Result<Option<(PathBuf, File)>, Error> {
        self.runner.create_dir(&self.config.postgres.work_dir)?;
        let dir = self.config.postgres.work_dir.join("wal");
        self.runner.create_dir(&dir)?;
        let lock = File::open(&dir).map_err(Error::io("read", &dir))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(Error::io("lock", &dir)(error)),
        }
        // A killed process leaves its copy.
        for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))?.flatten() {
            fs::remove_file(entry.path()).map_err(Error::io("delete", &entry.path()))?;
        }
        Ok(Some((dir, lock)))
    }

    /// The segments in `pg_wal` that the server is not going to archive, oldest first.
    fn segments_not_waiting(&self) -> Result<Vec<Segment>, Error> {
        let dir = self.wal_dir();
        let entries = fs::read_dir(&dir).map_err(Error::io("read", &dir))?.flatten();
        let mut segments: Vec<Segment> = entries
            .filter_map(|entry| Segment::parse(entry.file_name().to_str()?))
            .filter(|segment| !dir.join(format!("archive_status/{segment}.ready")).exists())
            .collect();
        segments.sort();
        Ok(segments)
    }

    /// Pushes a copy, because a checkpoint may rename the segment at any time, and the server then overwrites it.
    fn push_copy(&self, segment: Segment, archive: &Archive, dir: &Path) -> Result<(), Error> {
        let source = self.wal_dir().join(segment.to_string());
        let contents = match fs::read(&source) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            contents => contents.map_err(Error::io("read", &source))?,
        };
        if !source.exists() || !archive.is_contents_of(segment, &contents) {
            return Ok(());
        }
        let copy = dir.join(segment.to_string());
        self.runner.write(&copy, contents)?;
        let pushed = self.push(&copy);
        fs::remove_file(&copy).map_err(Error::io("delete", &copy))?;
        pushed
    }

    fn push(&self, file: &Path) -> Result<(), Error> {
        self.run("archive-push", &[file.display().to_string()])?;
        tracing::info!(file = ?file.file_name().unwrap_or_default(), "archived WAL of an earlier primary");
        Ok(())
    }
}
