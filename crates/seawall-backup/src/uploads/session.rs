//! Blocking access to whole objects, in the backup location and in file stores.

use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use futures_util::TryStreamExt;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_store::claim::Claim;
use seawall_store::installation::{Identity, Relation};
use seawall_store::objects::{Location, Object, Objects, S3Settings};
use tokio::runtime::Runtime;

use super::FileStore;
use crate::keys::Keys;
use crate::{Config, Error};

/// Files in flight, each in memory twice. A file costs four round trips, so at 50 ms this makes 40 files a second.
const PARALLEL_FILES: usize = 8;
/// Above the largest `files.size_max`, and the ledger of ten million files.
pub(super) const OBJECT_BYTES_MAX: usize = 1 << 30;

/// Must not be used or dropped in async code.
pub(super) struct Session {
    pub(super) config: Config,
    pub(super) keys: Keys,
    clock: Arc<dyn Clock>,
    runtime: Runtime,
}

impl Session {
    pub(super) fn new(config: &Config, clock: &Arc<dyn Clock>) -> Result<Session, Error> {
        let keys = Keys::load(config).map_err(Error::Refused)?;
        let runtime = crate::runtime::start()?;
        Ok(Session { config: config.clone(), keys, clock: clock.clone(), runtime })
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// The directory `path` below `backup.url`.
    pub(super) fn backups(&self, path: &[&str]) -> Result<Directory<'_>, Error> {
        let root = self.config.location().map_err(Error::Refused)?;
        self.open(&path.iter().fold(root, |location, name| location.join(name)), &self.config.s3.settings())
    }

    /// The backups of this host's data directory.
    pub(super) fn own_backups(&self) -> Result<Directory<'_>, Error> {
        self.open(&self.config.data_location().map_err(Error::Refused)?, &self.config.s3.settings())
    }

    pub(super) fn file_store(&self, store: &FileStore) -> Result<Directory<'_>, Error> {
        self.open(&store.location, &store.s3)
    }

    /// Whether the claim in `directory` belongs to another generation than `own`.
    pub(super) fn is_claimed_by_other(
        &self,
        directory: Directory<'_>,
        own: &Identity,
        data: &Path,
    ) -> Result<bool, Error> {
        let mut claim = Claim::new(directory.objects, own.clone(), data, self.clock.clone())?;
        self.runtime.block_on(claim.read())?;
        Ok(claim.identity().is_some_and(|holder| holder.relation_to(own) != Relation::Same))
    }

    pub(super) fn open(&self, location: &Location, s3: &S3Settings) -> Result<Directory<'_>, Error> {
        let objects = location.open(s3, self.clock.clone(), Tasks::new(self.runtime.handle().clone()))?;
        Ok(Directory { runtime: &self.runtime, objects })
    }
}

/// A directory, or a prefix in a bucket.
pub(super) struct Directory<'a> {
    runtime: &'a Runtime,
    objects: Objects,
}

impl Directory<'_> {
    pub(super) fn read(&self, key: &str) -> Result<Vec<u8>, Error> {
        self.runtime.block_on(async {
            let mut pieces = self.objects.download(key).await?;
            let mut contents = Vec::new();
            while let Some(piece) = pieces.try_next().await? {
                if contents.len() + piece.len() > OBJECT_BYTES_MAX {
                    return Err(Error::damaged(key, "it is larger than 1 GiB"));
                }
                contents.extend_from_slice(&piece);
            }
            Ok(contents)
        })
    }

    pub(super) fn has(&self, key: &str) -> Result<bool, Error> {
        let found = self.runtime.block_on(async { self.objects.download(key).await.map(drop) });
        Ok(optional(found.map_err(Error::Storage))?.is_some())
    }

    pub(super) fn write(&self, key: &str, contents: Vec<u8>) -> Result<(), Error> {
        Ok(self.runtime.block_on(self.objects.put(key, contents.into()))?)
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Vec<Object>, Error> {
        Ok(self.runtime.block_on(self.objects.list(prefix))?)
    }

    pub(super) fn directories(&self) -> Result<Vec<String>, Error> {
        Ok(self.runtime.block_on(self.objects.directories())?)
    }

    pub(super) fn delete(&self, keys: &[String]) -> Result<(), Error> {
        Ok(self.runtime.block_on(self.objects.delete(keys))?)
    }
}

/// `None` if the object or directory does not exist.
pub(super) fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Runs `work` on several items at once, and returns those for which it failed.
///
/// Fails as a whole at an error of the storage other than a missing object, since each further item would wait for the
/// same timeout.
pub(super) fn for_each<T: Sync>(
    items: &[T],
    work: impl Fn(&T) -> Result<(), Error> + Sync,
) -> Result<Vec<(&T, Error)>, Error> {
    let next = AtomicUsize::new(0);
    let is_aborted = AtomicBool::new(false);
    let worker = || {
        let mut failures = Vec::new();
        while !is_aborted.load(Ordering::Relaxed)
            && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
        {
            match work(item) {
                Ok(()) => {}
                Err(error) if error.is_outage() => {
                    is_aborted.store(true, Ordering::Relaxed);
                    return Err(error);
                }
                Err(error) => failures.push((item, error)),
            }
        }
        Ok(failures)
    };

    thread::scope(|scope| {
        // This thread works too, so a helper that cannot start only costs time.
        let start = |_| thread::Builder::new().spawn_scoped(scope, worker).ok();
        let helpers: Vec<_> = (1..items.len().min(PARALLEL_FILES)).filter_map(start).collect();
        let mut failures = worker()?;
        for helper in helpers {
            failures.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(failures)
    })
}
