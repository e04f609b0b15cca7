//! Stores a snapshot of a data directory.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use crate::capture::{Capture, Snapshot};
use crate::catalog::{Manifest, Series};
use crate::format::{Checkpoint, RecordWriter};
use crate::ownership::{Slot, Writer};
use crate::sink::{Sink, WRITE_MAX};
use crate::{Error, Progress, Repository, retention, time};

/// Where a restored directory has the files from outside it, each under its absolute path.
pub const CONFIG_DIR: &str = "backup/config";

/// For at least 20 s, a snapshot waits for another process that is taking the claim.
const RESERVE_ATTEMPTS_MAX: usize = 100;
const RESERVE_PAUSE: Duration = Duration::from_millis(200);

/// The fields of the same names in a [`Manifest`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Placement {
    pub(crate) elapsed_ms: i64,
    pub(crate) follows: Option<u64>,
}

/// What a backup covers.
#[derive(Debug, Clone)]
pub struct Source {
    pub data: PathBuf,
    /// The configuration file, and the certificates and other small files that it names.
    pub config_files: Vec<PathBuf>,
}

impl Repository {
    /// Takes a snapshot that belongs to no archive, whether or not the systems run.
    pub fn back_up(&self, source: &Source, progress: Progress<'_>) -> Result<Manifest, Error> {
        self.check_encryption()?;
        let slot = self.reserve(&source.data)?;
        let (_, snapshot) = Capture::start(&source.data, self.clock.clone())?;
        // Its place is fixed, so an archiver that starts now need not wait for the upload.
        if let Some(term) = slot.term {
            term.release(self)?;
        }

        let time = snapshot.time();
        let checkpoint = Checkpoint { series: Series::new_name(time, slot.sequence)?, number: 0, time };
        self.store_snapshot(snapshot, checkpoint, slot.placement, &source.config_files, progress)
    }

    /// Refuses to add a backup in clear to encrypted ones.
    pub(crate) fn check_encryption(&self) -> Result<(), Error> {
        let objects = self.list("snapshots")?;
        let newest = objects.iter().filter(|object| object.key.contains(".zst"));
        let newest = newest.max_by_key(|object| elapsed_of_key(&object.key));
        if !self.keys.encrypts() && newest.is_some_and(|object| object.key.ends_with(".age")) {
            let location = self.location();
            return Err(Error::Refused(format!(
                "the backups in {location} are encrypted, and this one would not be; pass --identity-file"
            )));
        }
        Ok(())
    }

    fn reserve(&self, data: &Path) -> Result<Slot, Error> {
        let mut writer = Writer::new(self, data)?;
        for _ in 0..RESERVE_ATTEMPTS_MAX {
            match writer.reserve(self)? {
                Some(slot) => return Ok(slot),
                None => std::thread::sleep(RESERVE_PAUSE),
            }
        }
        Err(Error::Refused(format!("another process is claiming {}; try again", self.location())))
    }

    pub(crate) fn store_snapshot(
        &self,
        snapshot: Snapshot,
        checkpoint: Checkpoint,
        placement: Placement,
        config_files: &[PathBuf],
        progress: Progress<'_>,
    ) -> Result<Manifest, Error> {
        let (id, total) = (time::new_id(checkpoint.time)?, snapshot.size());
        let key = format!("snapshots/{id}-{}.{}", placement.elapsed_ms, self.extension());
        let mut storage_class = self.config.cold_storage_class();
        if storage_class.is_some() {
            let objects = self.list("snapshots")?;
            let manifests = objects.iter().filter(|object| object.key.ends_with(".json"));
            let times = manifests.filter_map(|object| time::of_id(object.key.strip_prefix("snapshots/")?));
            storage_class = storage_class.filter(|_| retention::starts_month(times, checkpoint.time));
        }
        let mut bytes = 0;
        let stored_bytes = self.write_frames(&key, total, storage_class.as_deref(), |output| {
            let failed = |error| Error::from_io(error, Error::file("write", Path::new(&key)));
            let mut records = RecordWriter::new(output).map_err(failed)?;
            records.checkpoint(&checkpoint).map_err(failed)?;
            snapshot.write(&mut Counted { sink: &mut records, bytes: &mut bytes, total, progress })?;
            config_files.iter().try_for_each(|file| add_config_file(&mut records, file)).map_err(failed)?;
            records.finish().map(drop).map_err(failed)
        })?;
        let Checkpoint { series, number, time } = checkpoint;
        let (encrypted, version) = (self.keys.encrypts(), env!("CARGO_PKG_VERSION").to_owned());
        let manifest = Manifest {
            id,
            time,
            series,
            checkpoint: number,
            follows: placement.follows,
            elapsed_ms: placement.elapsed_ms,
            key,
            bytes,
            stored_bytes,
            encrypted,
            storage_class,
            version,
        };
        self.put(&manifest.own_key(), &manifest)?;
        Ok(manifest)
    }
}

/// The location's clock in the key of a snapshot's data; 0 in format 1.
pub(crate) fn elapsed_of_key(key: &str) -> i64 {
    key.split(['-', '.']).nth(2).and_then(|ms| ms.parse().ok()).unwrap_or(0)
}

/// Leaves out a file that cannot be read, with a warning: the data matters more.
fn add_config_file(sink: &mut dyn Sink, file: &Path) -> io::Result<()> {
    let read = || {
        let mut contents = Vec::new();
        File::open(file)?.take(WRITE_MAX as u64 + 1).read_to_end(&mut contents)?;
        if contents.len() > WRITE_MAX {
            return Err(io::Error::other("it is larger than 1 MiB"));
        }
        // Symbolic links stay unresolved, so that the copy has the name that the configuration uses.
        let mut path = PathBuf::from(CONFIG_DIR);
        for component in std::path::absolute(file)?.components() {
            match component {
                Component::Normal(name) => path.push(name),
                Component::ParentDir if path != Path::new(CONFIG_DIR) => _ = path.pop(),
                _ => {}
            }
        }
        Ok((path.to_string_lossy().into_owned(), contents))
    };
    match read() {
        Ok((path, contents)) => sink.write(&path, 0, &contents),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "file left out of the backup");
            Ok(())
        }
    }
}

struct Counted<'a> {
    sink: &'a mut dyn Sink,
    bytes: &'a mut u64,
    total: u64,
    progress: Progress<'a>,
}

impl Sink for Counted<'_> {
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        *self.bytes += data.len() as u64;
        (self.progress)(*self.bytes, self.total.max(*self.bytes));
        self.sink.write(path, offset, data)
    }

    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()> {
        self.sink.set_len(path, len)
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.sink.remove(path)
    }
}
