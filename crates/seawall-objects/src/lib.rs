//! Object storage in a directory or an S3 bucket.
//!
//! An object appears whole or not at all, and is durable once its write returns. Keys are separated by `/`.

#![warn(missing_docs)]

mod checksum;
mod conditional;
mod credentials;
mod http;
mod location;
mod signature;
mod skew;
mod upload;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, fs};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt};
use seawall_net::host::chain;
use seawall_net::tasks::Tasks;
use seawall_policy::Wall;
use tokio::sync::OnceCell;

pub use conditional::{PutOutcome, Version, Versioned};
pub use location::{Location, S3Settings};
pub use upload::Upload;

/// A partial file that nothing has written to for this long belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// A directory or a prefix in a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Objects {
    store: Arc<dyn ObjectStore>,
    location: Location,
    shared: Arc<Shared>,
}

struct Shared {
    /// The same bucket, deleting with DeleteObjects.
    bulk: Option<Arc<dyn ObjectStore>>,
    lacks_bulk_delete: AtomicBool,
    /// Whether the service applies `If-Match` to writes.
    has_conditions: OnceCell<bool>,
    /// That it does not is logged once.
    warning: Once,
    tasks: Tasks,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").field("location", &self.location).finish_non_exhaustive()
    }
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// The key, relative to the location.
    pub key: String,
    /// The length in bytes.
    pub size: u64,
    /// Changes with the contents.
    pub etag: Option<String>,
}

/// A failed operation on object storage. Transient failures have already been retried for a few seconds.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot {operation} {place}: {cause}")]
pub struct ObjectError {
    operation: &'static str,
    place: String,
    cause: String,
    is_not_found: bool,
}

impl ObjectError {
    /// Whether the object does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.is_not_found
    }
}

impl Objects {
    fn new(
        location: Location,
        store: Arc<dyn ObjectStore>,
        bulk: Option<Arc<dyn ObjectStore>>,
        tasks: Tasks,
    ) -> Objects {
        let shared = Shared {
            bulk,
            lacks_bulk_delete: AtomicBool::new(false),
            has_conditions: OnceCell::new(),
            warning: Once::new(),
            tasks,
        };
        Objects { store, location, shared: Arc::new(shared) }
    }

    /// Where the objects are.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Creates or replaces a small object.
    pub async fn put(&self, key: &str, contents: Bytes) -> Result<(), ObjectError> {
        self.store.put(&Key::from(key), contents.into()).await.map(drop).map_err(self.error("write", key))
    }

    /// Reads an object piece by piece.
    pub async fn download(
        &self,
        key: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ObjectError>>, ObjectError> {
        let found = self.store.get(&Key::from(key)).await.map_err(self.error("read", key))?;
        Ok(found.into_stream().map_err(self.error("read", key)).boxed())
    }

    /// The objects below the directory `prefix`, sorted by key. An empty prefix lists all.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Object>, ObjectError> {
        let listing = self.store.list(Some(&Key::from(prefix)));
        let listing =
            listing.map_ok(|meta| Object { key: meta.location.into(), size: meta.size, etag: meta.e_tag });
        let mut objects: Vec<Object> = listing.try_collect().await.map_err(self.listing_error(prefix))?;
        objects.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(objects)
    }

    /// The names of the directories at the top.
    pub async fn directories(&self) -> Result<Vec<String>, ObjectError> {
        let listing = self.store.list_with_delimiter(None).await.map_err(self.listing_error(""))?;
        Ok(listing.common_prefixes.into_iter().map(String::from).collect())
    }

    /// Deletes objects. One that does not exist is no error.
    pub async fn delete(&self, keys: &[String]) -> Result<(), ObjectError> {
        let Shared { bulk, lacks_bulk_delete, .. } = &*self.shared;
        let bulk = bulk.as_deref().filter(|_| keys.len() > 1 && !lacks_bulk_delete.load(Ordering::Relaxed));
        if let Some(bulk) = bulk {
            // Services without DeleteObjects fail in many ways, so any error leads to single deletes.
            let Err(error) = delete_from(bulk, keys, |_| false).await else { return Ok(()) };
            lacks_bulk_delete.fetch_or(is_unsupported(&error) || is_not_found(&error), Ordering::Relaxed);
        }
        delete_from(&*self.store, keys, is_not_found).await.map_err(self.error("delete from", ""))
    }

    /// Deletes what killed uploads left below `prefix` in a directory. Blocks. A bucket needs a lifecycle rule
    /// that aborts incomplete multipart uploads instead.
    pub fn delete_abandoned_uploads(&self, prefix: &str, now: Wall) {
        let Location::Directory(root) = &self.location else { return };
        let cutoff = UNIX_EPOCH + Duration::from_millis(now.0.max(0) as u64).saturating_sub(ABANDONED_AFTER);
        let mut directories: Vec<PathBuf> = vec![root.join(prefix)];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else { continue };
                if metadata.is_dir() {
                    directories.push(entry.path());
                } else if is_partial(&entry.path()) && metadata.modified().is_ok_and(|time| time < cutoff) {
                    // The next call tries again.
                    drop(fs::remove_file(entry.path()));
                }
            }
        }
    }

    /// A bucket lists a prefix without objects as empty. A 404 is thus a failure, such as a proxy's, and no absence.
    fn listing_error(&self, prefix: &str) -> impl Fn(object_store::Error) -> ObjectError + use<> {
        let (convert, is_directory) =
            (self.error("list", prefix), matches!(self.location, Location::Directory(_)));
        move |error| {
            let error = convert(error);
            ObjectError { is_not_found: error.is_not_found && is_directory, ..error }
        }
    }

    fn error(
        &self,
        operation: &'static str,
        key: &str,
    ) -> impl Fn(object_store::Error) -> ObjectError + use<> {
        let place = format!("{}/{key}", self.location);
        move |error| ObjectError {
            operation,
            place: place.clone(),
            cause: describe(&error),
            is_not_found: is_not_found(&error),
        }
    }
}

/// `object_store` writes `NAME#NUMBER` and then renames it. Number 0 belongs to conditional writes.
fn is_partial(path: &Path) -> bool {
    let suffix = path.file_name().and_then(|name| name.to_str()?.rsplit_once('#'));
    suffix.is_some_and(|(_, number)| number.parse::<u32>().is_ok_and(|number| number > 0))
}

/// The service's own error code and message, or else the innermost cause. The layers between repeat the URL.
fn describe(error: &object_store::Error) -> String {
    let text = chain(error);
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    if let Some(code) = element("Code") {
        return format!("{code}: {}", element("Message").unwrap_or_default());
    }
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// Whether the service responded as they do to a request or header that they lack. `object_store` has the status only
/// in its message.
fn is_unsupported(error: &object_store::Error) -> bool {
    let text = chain(error);
    // Amazon also gives 400 for a timeout, and for an expired or invalid token.
    let is_transient = ["RequestTimeout<", "Token<"].iter().any(|code| text.contains(code));
    !is_transient && [400, 405, 501].iter().any(|status| text.contains(&format!("status code: {status}")))
}

/// Stops at the first error that `is_harmless` does not accept.
async fn delete_from(
    store: &dyn ObjectStore,
    keys: &[String],
    is_harmless: fn(&object_store::Error) -> bool,
) -> object_store::Result<()> {
    let keys: Vec<_> = keys.iter().map(|key| Ok(Key::from(key.as_str()))).collect();
    let mut results = store.delete_stream(stream::iter(keys).boxed());
    while let Some(result) = results.next().await {
        match result {
            Err(error) if !is_harmless(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn is_not_found(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. }) && !error.to_string().contains("NoSuchBucket")
}
