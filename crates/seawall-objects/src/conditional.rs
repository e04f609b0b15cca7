//! Compare-and-swap on a small object: by `If-Match` and `If-None-Match` in a bucket, and under a lock in a directory.
//!
//! Some S3-compatible services reject those headers or ignore them, and some file systems have no locks. Refusing them
//! would leave their users without backups. There a writer compares, writes, waits and reads back, as in Fischer's
//! lock. An outdated version is still always refused. Two writers both succeed only if one takes longer than
//! [`SETTLE_TIME`] from its read to its write, and the one that was overwritten fails at its next write.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStoreExt, PutMode, UpdateVersion};
use seawall_net::file::{self, Durability, create_dir_durably};

use super::{Location, ObjectError, Objects, is_unsupported};

const BYTES_MAX: u64 = 1 << 20;
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Listings leave out `NAME#NUMBER`, and `object_store` numbers its own partial files from 1.
const LOCK_SUFFIX: &str = "#0";
const PARTIAL_SUFFIX: &str = "#00";
/// 10 s in all. A stopped process can hold the lock for ever.
const LOCK_POLLS_MAX: usize = 1000;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
const PROBE_ETAG: &str = "\"00000000000000000000000000000000\"";

/// One state of an object. Versions with equal contents are equal.
#[derive(Debug, Clone, Eq)]
pub struct Version {
    contents: Bytes,
    e_tag: Option<String>,
}

impl PartialEq for Version {
    fn eq(&self, other: &Version) -> bool {
        self.contents == other.contents
    }
}

/// An object as [`Objects::get_versioned`] found it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Versioned {
    /// All of its bytes.
    pub contents: Bytes,
    /// For [`Objects::put_if`].
    pub version: Version,
}

/// The result of [`Objects::put_if`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "after a conflict, the object has another writer's contents"]
pub enum PutOutcome {
    /// The object now has this version.
    Written(Version),
    /// Another writer has created, changed or deleted the object.
    Conflict,
}

impl Objects {
    /// Reads an object of up to 1 MiB, if it exists.
    pub async fn get_versioned(&self, key: &str) -> Result<Option<Versioned>, ObjectError> {
        let version = self.version(key).await?;
        Ok(version.map(|version| Versioned { contents: version.contents.clone(), version }))
    }

    /// Writes an object of up to 1 MiB if it has the version `expected`, or if that is `None` and it does not exist.
    /// No two writes may have the same contents.
    ///
    /// # Errors
    /// The write may or may not have happened.
    pub async fn put_if(
        &self,
        key: &str,
        contents: Bytes,
        expected: Option<&Version>,
    ) -> Result<PutOutcome, ObjectError> {
        self.check_size("write", key, contents.len() as u64)?;

        let atomic = match &self.location {
            Location::Directory(root) => self.put_locked(root, key, &contents, expected).await?,
            Location::S3 { .. } => self.put_with_condition(key, &contents, expected).await?,
        };
        match atomic {
            Some(outcome) => Ok(outcome),
            None => self.put_and_read_back(key, contents, expected).await,
        }
    }

    async fn version(&self, key: &str) -> Result<Option<Version>, ObjectError> {
        let found = match self.store.get(&Key::from(key)).await.map_err(self.error("read", key)) {
            Err(error) if error.is_not_found() => return Ok(None),
            found => found?,
        };
        self.check_size("read", key, found.meta.size)?;

        let e_tag = found.meta.e_tag.clone();
        let contents = found.bytes().await.map_err(self.error("read", key))?;
        Ok(Some(Version { contents, e_tag }))
    }

    fn check_size(&self, operation: &'static str, key: &str, bytes: u64) -> Result<(), ObjectError> {
        if bytes > BYTES_MAX {
            return Err(self.location.join(key).error(operation, format!("it exceeds {BYTES_MAX} bytes")));
        }
        Ok(())
    }

    /// `None` if the service cannot apply the condition.
    async fn put_with_condition(
        &self,
        key: &str,
        contents: &Bytes,
        expected: Option<&Version>,
    ) -> Result<Option<PutOutcome>, ObjectError> {
        if !*self.shared.has_conditions.get_or_try_init(|| self.probe(key)).await? {
            return Ok(None);
        }
        let mode = match expected {
            // The probe says nothing about `If-None-Match`.
            None if self.version(key).await?.is_some() => return Ok(Some(PutOutcome::Conflict)),
            None => PutMode::Create,
            Some(Version { e_tag: Some(e_tag), .. }) => if_match(e_tag),
            Some(_) => return Ok(None),
        };

        let error = match self.store.put_opts(&Key::from(key), contents.clone().into(), mode.into()).await {
            Ok(put) => {
                let version = Version { contents: contents.clone(), e_tag: put.e_tag };
                return Ok(Some(PutOutcome::Written(version)));
            }
            Err(error) => error,
        };

        match self.version(key).await? {
            // The response was lost, or a retry conflicted with the first attempt.
            Some(found) if found.contents == *contents => Ok(Some(PutOutcome::Written(found))),
            found if found.as_ref() != expected => Ok(Some(PutOutcome::Conflict)),
            // The condition holds, and the service refuses it all the same.
            _ if matches!(error, Error::Precondition { .. }) || is_unsupported(&error) => Ok(None),
            _ => Err(self.error("write", key)(error)),
        }
    }

    /// Whether the service refuses a write whose condition is false.
    async fn probe(&self, key: &str) -> Result<bool, ObjectError> {
        let probe = format!("{key}.probe");
        let options = if_match(PROBE_ETAG).into();
        match self.store.put_opts(&Key::from(probe.as_str()), "probe".into(), options).await {
            Err(Error::Precondition { .. }) => Ok(true),
            Err(error) if is_unsupported(&error) => Ok(false),
            Err(error) => Err(self.error("write", key)(error)),
            Ok(_) => {
                // The credentials need not allow deletes.
                drop(self.delete(&[probe]).await);
                Ok(false)
            }
        }
    }

    /// `None` if the file system has no locks.
    async fn put_locked(
        &self,
        root: &Path,
        key: &str,
        contents: &Bytes,
        expected: Option<&Version>,
    ) -> Result<Option<PutOutcome>, ObjectError> {
        let path = root.join(Key::from(key).as_ref());
        let contents = contents.clone();
        let expected = expected.cloned();
        let failed = |cause: String| self.location.join(key).error("write", cause);

        // One blocking call, so that a cancelled caller cannot release the lock in the middle of the write.
        let swapped = self.shared.tasks.blocking(move || swap_file(&path, contents, expected)).await;
        swapped.map_err(|panic| failed(panic.to_string()))?.map_err(|error| failed(error.to_string()))
    }

    async fn put_and_read_back(
        &self,
        key: &str,
        contents: Bytes,
        expected: Option<&Version>,
    ) -> Result<PutOutcome, ObjectError> {
        if self.version(key).await?.as_ref() != expected {
            return Ok(PutOutcome::Conflict);
        }
        self.put(key, contents.clone()).await?;
        self.shared.warning.call_once(|| {
            // Users' log filters name this target.
            tracing::warn!(
                target: "seawall_store::objects::conditional",
                location = %self.location,
                "the storage has no conditional writes; reading each back instead"
            );
        });

        tokio::time::sleep(SETTLE_TIME).await;
        let own = self.version(key).await?.filter(|found| found.contents == contents);
        Ok(own.map_or(PutOutcome::Conflict, PutOutcome::Written))
    }
}

fn if_match(e_tag: &str) -> PutMode {
    PutMode::Update(UpdateVersion { e_tag: Some(e_tag.to_owned()), version: None })
}

fn swap_file(path: &Path, contents: Bytes, expected: Option<Version>) -> io::Result<Option<PutOutcome>> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    create_dir_durably(directory)?;
    let Some(_lock) = lock(&with_suffix(path, LOCK_SUFFIX))? else { return Ok(None) };
    if read_file(path)? != expected {
        return Ok(Some(PutOutcome::Conflict));
    }

    file::replace(path, with_suffix(path, PARTIAL_SUFFIX), &contents, Durability::Durable)?;
    Ok(Some(PutOutcome::Written(Version { contents, e_tag: None })))
}

fn read_file(path: &Path) -> io::Result<Option<Version>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut contents = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut contents)?;
    Ok(Some(Version { contents: contents.into(), e_tag: None }))
}

/// The file is never deleted, since two writers could then lock different ones.
fn lock(path: &Path) -> io::Result<Option<File>> {
    let file = File::options().create(true).append(true).open(path)?;
    for _ in 0..LOCK_POLLS_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL_INTERVAL),
            Err(TryLockError::Error(_)) => return Ok(None),
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, format!("another process keeps {} locked", path.display())))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
