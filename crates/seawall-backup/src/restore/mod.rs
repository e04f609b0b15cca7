//! Rebuilds a data directory from a snapshot and the segments after it.
//!
//! Damage may show only at the end of an object, so everything is written to a staging directory, which is checked
//! and then moved into place.

mod directory;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use seawall_net::file::create_dir_durably;
use seawall_policy::Wall;
use seawall_store::claim::{self, ClaimError, Probation};
use serde::Serialize;

use crate::catalog::{Plan, Stored, Target};
use crate::format::{Record, RecordReader};
use crate::sink::Sink;
use crate::time::rfc3339;
use crate::{Error, Progress, Repository};
use directory::Directory;

/// Exists in a data directory while a restore runs, or after one was killed.
pub const STAGING_DIR: &str = "restore.tmp";
/// How often a restore plans again because the archiver has merged the segments that it was about to read.
const REPLANS_MAX: usize = 8;

/// Checks a rebuilt directory and prepares it for `seawall up`. Also gets a label of the restored position.
pub type Finish<'a> = &'a dyn Fn(&Path, &str) -> Result<Finished, String>;
/// A [`Finish`] for another thread.
pub type FinishFn = dyn Fn(&Path, &str) -> Result<Finished, String> + Send + Sync;

/// What [`Finish`] found in a directory that can be used, at least in part.
#[derive(Debug, Default, Serialize)]
pub struct Finished {
    /// A description for the user.
    pub contents: serde_json::Value,
    /// The parts that are damaged or missing.
    pub problems: Vec<String>,
    /// See [`crate::finish::Report::in_postgres`].
    pub in_postgres: BTreeMap<&'static str, usize>,
}

/// The result of a restore.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the snapshot that it started from.
    pub snapshot: String,
    #[serde(with = "rfc3339")]
    pub restored_to: Wall,
    pub downloaded_bytes: u64,
    #[serde(flatten)]
    pub finished: Finished,
}

impl Repository {
    /// Restores `target` into `data`, which must be empty or absent. After an error it is left empty.
    pub fn restore(
        &self,
        target: &Target,
        data: &Path,
        finish: Finish<'_>,
        progress: Progress<'_>,
    ) -> Result<Restored, Error> {
        self.config.check_outside(data).map_err(Error::Refused)?;
        let plan = self.catalog()?.plan(target)?;
        crate::ownership::check_user(data)?;
        create_dir_durably(data).map_err(Error::file("create", data))?;
        for entry in fs::read_dir(data).map_err(Error::file("read", data))? {
            let name = entry.map_err(Error::file("read", data))?.file_name();
            if name != STAGING_DIR && name != "lost+found" {
                let (data, name) = (data.display(), name.display());
                return Err(Error::Refused(format!(
                    "{data} is not empty: it has {name}; restore into a new directory"
                )));
            }
        }
        let lock = File::open(data).map_err(Error::file("open", data))?;
        if lock.try_lock().is_err() {
            return Err(Error::Refused(format!("another restore is writing to {}", data.display())));
        }
        let staging = Directory::create(&data.join(STAGING_DIR))?;
        let (restored, staging) = self.rebuild(plan, staging, finish, progress)?;
        self.begin_probation(staging.path())?;
        staging.move_into(data)?;
        Ok(restored)
    }

    fn begin_probation(&self, restored: &Path) -> Result<(), Error> {
        let originals = match self.block_on(claim::read_directories(&self.objects)) {
            // A damaged claim must not cost the data.
            Err(ClaimError::Damaged { .. }) => return Ok(()),
            originals => originals?,
        };
        Probation::begin(restored, &originals).map_err(Error::file("write to", restored))
    }

    /// Rebuilds the newest moment's files with one of `prefixes` in `scratch`, lets `read` see them, and deletes them.
    pub fn read_newest(&self, prefixes: Vec<String>, scratch: &Path, read: Finish<'_>) -> Result<(), Error> {
        let plan = self.catalog()?.plan(&Target::default())?;
        let mut directory = Directory::create(scratch)?;
        directory.prefixes = prefixes;
        self.rebuild(plan, directory, read, &|_, _| ()).map(drop)
    }

    /// Restores into a scratch directory at `scratch`, which is deleted afterwards.
    pub(crate) fn rehearse(
        &self,
        plan: Plan,
        scratch: &Path,
        finish: Finish<'_>,
        progress: Progress<'_>,
    ) -> Result<Restored, Error> {
        let directory = Directory::create(scratch)?;
        // The disk may be the one that the systems write to.
        let (needed, free) =
            (plan.snapshot.bytes + plan.snapshot.bytes / 4, crate::disk::free_bytes(scratch));
        if free < needed {
            let scratch = scratch.display();
            return Err(Error::Refused(format!(
                "a test restore needs {needed} free bytes in {scratch}, which has {free}"
            )));
        }
        Ok(self.rebuild(plan, directory, finish, progress)?.0)
    }

    fn rebuild(
        &self,
        plan: Plan,
        mut directory: Directory,
        finish: Finish<'_>,
        progress: Progress<'_>,
    ) -> Result<(Restored, Directory), Error> {
        let (done, total) = (Cell::new(0), plan.stored_bytes());
        let on_read = |len| {
            done.update(|done| done + len);
            progress(done.get(), total.max(done.get()));
        };
        let Plan { snapshot, mut segments, time } = plan;
        let mut replay = Replay { next: snapshot.checkpoint, until: time };
        let mut apply = |replay: &mut Replay, objects: &[Stored<'_>]| {
            self.read_each(objects, &on_read, &mut |object, records| {
                replay.apply(object, records?, &mut directory)
            })
        };
        apply(&mut replay, &[snapshot.stored()])?;
        let target = Target { until: Some(time), snapshot: Some(snapshot.id.clone()) };
        for replans_left in (0..=REPLANS_MAX).rev() {
            let due = segments.iter().filter(|segment| segment.last >= replay.next);
            let due: Vec<Stored<'_>> = due.map(|segment| segment.stored(&snapshot.series)).collect();
            match apply(&mut replay, &due) {
                Ok(()) => break,
                Err(error) if error.is_not_found() && replans_left > 0 => {
                    segments = self
                        .catalog()?
                        .plan(&target)
                        .ok()
                        .filter(|new| new.time == time)
                        .ok_or(error)?
                        .segments;
                }
                Err(error) => return Err(error),
            }
        }
        directory.close_files();
        let position = format!("{}@{time}", snapshot.series);
        let finished = finish(directory.path(), &position).map_err(|reason| {
            Error::Refused(format!(
                "the data of {time}, from snapshot {}, cannot be used: {reason}",
                snapshot.id
            ))
        })?;
        let restored =
            Restored { snapshot: snapshot.id, restored_to: time, downloaded_bytes: done.get(), finished };
        Ok((restored, directory))
    }
}

/// Applies checkpoints in order, each once.
pub(crate) struct Replay {
    /// The number of the next checkpoint to apply.
    pub(crate) next: u64,
    pub(crate) until: Wall,
}

impl Replay {
    /// Reads the whole object, so that damage is found, and applies the checkpoints that are due.
    pub(crate) fn apply(
        &mut self,
        object: &Stored<'_>,
        mut records: RecordReader<'_>,
        sink: &mut dyn Sink,
    ) -> Result<(), Error> {
        let misplaced = || Error::damaged(object.key, "it holds other checkpoints than its name says");
        let (mut current, mut is_due) = (None, false);
        while let Some(record) = records.read()? {
            let (path, result) = match record {
                Record::Checkpoint(checkpoint) => {
                    let expected = current.map_or(object.first, |number| number + 1);
                    if checkpoint.series != object.series || checkpoint.number != expected {
                        return Err(misplaced());
                    }
                    current = Some(checkpoint.number);
                    is_due = checkpoint.number == self.next && checkpoint.time <= self.until;
                    self.next += u64::from(is_due);
                    continue;
                }
                _ if !is_due => continue,
                Record::Write { path, offset, data } => (path, sink.write(path, offset, data)),
                Record::SetLen { path, len } => (path, sink.set_len(path, len)),
                Record::Remove { path } => (path, sink.remove(path)),
            };
            if let Err(source) = result {
                let path = path.into();
                // Damage, such as an absurd offset, is the more useful error.
                while records.read()?.is_some() {}
                return Err(Error::File { operation: "restore", path, source });
            }
        }
        if current != Some(object.last) {
            return Err(misplaced());
        }
        Ok(())
    }
}
