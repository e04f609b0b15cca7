//! Object storage in a directory or an S3 bucket.
//!
//! An object appears whole or not at all, and is durable once its write returns. Keys are separated by `/`.

mod http;
mod location;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path as Key;
use object_store::{Attribute, Attributes, MultipartUpload, ObjectStore, ObjectStoreExt};
use seawall_net::host::chain;
use seawall_policy::Wall;

pub use location::{Location, S3Settings};

/// The smallest part of a multipart upload, and so the memory that an upload needs. S3's minimum is 5 MiB.
const PART_BYTES_MIN: usize = 8 << 20;
/// S3 allows 10,000 parts. The margin is for an object that turns out larger than expected.
const PARTS_PLANNED_MAX: u64 = 5_000;
/// A partial file that nothing has written to for this long belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// A directory or a prefix in a bucket. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Objects {
    store: Arc<dyn ObjectStore>,
    location: Location,
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// The key, relative to the location.
    pub key: String,
    /// The length in bytes.
    pub size: u64,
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
    /// Where the objects are.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Creates or replaces a small object.
    pub async fn put(&self, key: &str, contents: Bytes) -> Result<(), ObjectError> {
        self.store.put(&Key::from(key), contents.into()).await.map(drop).map_err(self.error("write", key))
    }

    /// Starts to write an object of about `expected_bytes`. A directory ignores `storage_class`.
    #[must_use]
    pub fn upload(&self, key: &str, expected_bytes: u64, storage_class: Option<&str>) -> Upload {
        let class = storage_class.filter(|_| matches!(self.location, Location::S3 { .. }));
        Upload {
            objects: self.clone(),
            key: key.to_owned(),
            attributes: class.map(|class| (Attribute::StorageClass, class.to_owned())).into_iter().collect(),
            part_bytes: PART_BYTES_MIN.max((expected_bytes / PARTS_PLANNED_MAX) as usize),
            buffer: Vec::new(),
            multipart: None,
        }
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
        let listing = listing.map_ok(|meta| Object { key: meta.location.into(), size: meta.size });
        let mut objects: Vec<Object> = listing.try_collect().await.map_err(self.error("list", prefix))?;
        objects.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(objects)
    }

    /// The names of the directories at the top.
    pub async fn directories(&self) -> Result<Vec<String>, ObjectError> {
        let listing = self.store.list_with_delimiter(None).await.map_err(self.error("list", ""))?;
        Ok(listing.common_prefixes.into_iter().map(String::from).collect())
    }

    /// Deletes objects. One that does not exist is no error.
    pub async fn delete(&self, keys: &[String]) -> Result<(), ObjectError> {
        let keys: Vec<_> = keys.iter().map(|key| Ok(Key::from(key.as_str()))).collect();
        let mut results = self.store.delete_stream(stream::iter(keys).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.error("delete from", "")(error)),
            }
        }
        Ok(())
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
            is_not_found: matches!(error, object_store::Error::NotFound { .. })
                && !error.to_string().contains("NoSuchBucket"),
        }
    }
}

/// `object_store` writes `NAME#NUMBER` and then renames it.
fn is_partial(path: &Path) -> bool {
    let suffix = path.file_name().and_then(|name| name.to_str()?.rsplit_once('#'));
    suffix.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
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

/// An object that is being written. It appears at [`Upload::finish`].
#[derive(Debug)]
pub struct Upload {
    objects: Objects,
    key: String,
    attributes: Attributes,
    part_bytes: usize,
    buffer: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    /// Appends to the object.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), ObjectError> {
        // Some services require all parts but the last to have the same size.
        while let Some((head, rest)) = data.split_at_checked(self.part_bytes - self.buffer.len()) {
            self.buffer.extend_from_slice(head);
            self.send_part().await.map_err(self.objects.error("write", &self.key))?;
            data = rest;
        }
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    /// Completes the object. After an error, call [`Upload::abort`].
    pub async fn finish(&mut self) -> Result<(), ObjectError> {
        self.complete().await.map_err(self.objects.error("write", &self.key))
    }

    /// Discards the parts that were sent, if the service can be reached.
    pub async fn abort(&mut self) {
        if let Some(mut multipart) = self.multipart.take() {
            drop(multipart.abort().await);
        }
    }

    async fn send_part(&mut self) -> object_store::Result<()> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => {
                let (key, options) = (Key::from(self.key.as_str()), self.attributes.clone().into());
                none.insert(self.objects.store.put_multipart_opts(&key, options).await?)
            }
        };
        multipart.put_part(std::mem::take(&mut self.buffer).into()).await
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        if self.multipart.is_some() && !self.buffer.is_empty() {
            self.send_part().await?;
        }
        match &mut self.multipart {
            Some(multipart) => multipart.complete().await?,
            None => {
                let (key, contents) = (Key::from(self.key.as_str()), std::mem::take(&mut self.buffer));
                self.objects.store.put_opts(&key, contents.into(), self.attributes.clone().into()).await?
            }
        };
        self.multipart = None;
        Ok(())
    }
}
