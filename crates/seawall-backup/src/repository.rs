//! Blocking access to the objects of one data directory's backups.
//!
//! ```text
//! claim.json, installation.json               which data directory writes here
//! snapshots/ID-ELAPSED.zst[.age]              a snapshot; ELAPSED is the location's clock
//! snapshots/ID.json                           its manifest, which is written last
//! archive/SERIES/FIRST-LAST-TIME.zst[.age]    checkpoints FIRST to LAST; TIME is the last one's
//! archive/SERIES/head.json                    how far the series is known to reach
//! archive/SERIES/pruned.json                  which checkpoints were deleted on purpose
//! holds/NAME.json, verified.json
//! ```

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_store::objects::{Location, Object, ObjectError, Objects, Upload};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;

use crate::catalog::{DocumentCache, Stored};
use crate::format::{RecordReader, Sealer, decode_document, encode_document, unseal};
use crate::keys::Keys;
use crate::ownership::Writer;
use crate::{Config, Error};

const DOCUMENT_BYTES_MAX: u64 = 1 << 20;
/// Small segments are downloaded this many at a time, since their cost is the round trip.
const PREFETCH_OBJECTS: usize = 16;
const PREFETCH_BYTES_MAX: u64 = 1 << 20;

/// The backups of one data directory. Must not be used or dropped in async code.
pub struct Repository {
    pub(crate) objects: Objects,
    pub(crate) documents: Mutex<DocumentCache>,
    pub(crate) keys: Keys,
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    runtime: Runtime,
}

impl Repository {
    /// Opens a repository that has backups.
    pub fn open(config: &Config, clock: Arc<dyn Clock>) -> Result<Repository, Error> {
        let location = config.data_location().map_err(Error::Refused)?;
        match Repository::connect(config, &location, clock.clone()) {
            Ok(repository) if repository.has_objects()? => return Ok(repository),
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let root = Repository::connect(config, &config.location().map_err(Error::Refused)?, clock);
        let names = root.and_then(|root| Ok(root.runtime.block_on(root.objects.directories())?));
        let hosts = names.iter().flatten().filter_map(|name| Config::host_of_directory(name));
        let hosts: Vec<String> =
            hosts.filter(|host| *host != config.host).map(|host| format!("{host:?}")).collect();
        let is_too_deep = names.iter().flatten().any(|name| name == "snapshots");
        Err(Error::Refused(match hosts.is_empty() {
            true if is_too_deep => format!("use the directory above {} as the URL", config.url),
            true => format!("there are no backups in {location}"),
            false => format!("there are no backups in {location}; set backup.host to {}", hosts.join(" or ")),
        }))
    }

    /// Opens the repository for writing backups of `data`, and creates it if needed.
    /// Refuses one that another directory writes to.
    pub fn claim(config: &Config, data: &Path, clock: Arc<dyn Clock>) -> Result<Repository, Error> {
        config.check_outside(data).map_err(Error::Refused)?;
        let repository = Repository::create(config, clock)?;
        Writer::new(&repository, data)?.check(&repository)?;
        Ok(repository)
    }

    pub(crate) fn create(config: &Config, clock: Arc<dyn Clock>) -> Result<Repository, Error> {
        let location = config.data_location().map_err(Error::Refused)?;
        location.create()?;
        let repository = Repository::connect(config, &location, clock)?;
        repository.check_user()?;
        Ok(repository)
    }

    fn connect(config: &Config, location: &Location, clock: Arc<dyn Clock>) -> Result<Repository, Error> {
        let keys = Keys::load(config).map_err(Error::Refused)?;
        let runtime = crate::runtime::start()?;
        let objects =
            location.open(&config.s3.settings(), clock.clone(), Tasks::new(runtime.handle().clone()))?;
        Ok(Repository { objects, documents: Mutex::default(), keys, config: config.clone(), clock, runtime })
    }

    fn has_objects(&self) -> Result<bool, Error> {
        Ok(!self.runtime.block_on(self.objects.directories())?.is_empty())
    }

    /// Where the repository is.
    #[must_use]
    pub fn location(&self) -> &Location {
        self.objects.location()
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(crate) fn list(&self, prefix: &str) -> Result<Vec<Object>, Error> {
        Ok(self.runtime.block_on(self.objects.list(prefix))?)
    }

    pub(crate) fn delete(&self, keys: &[String]) -> Result<(), Error> {
        Ok(self.runtime.block_on(self.objects.delete(keys))?)
    }

    pub(crate) fn delete_abandoned_uploads(&self) {
        self.objects.delete_abandoned_uploads("", self.clock.wall());
    }

    pub(crate) fn put(&self, key: &str, document: &impl Serialize) -> Result<(), Error> {
        Ok(self.runtime.block_on(self.objects.put(key, encode_document(document).into()))?)
    }

    /// `None` if there is no such object.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        let download = match self.download(key, &|_| ()) {
            Err(error) if error.is_not_found() => return Ok(None),
            download => download?,
        };
        let mut bytes = Vec::new();
        let read = download.take(DOCUMENT_BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| Error::from_io(error, |error| Error::damaged(key, error)))?;
        decode_document(key, &bytes).map(Some)
    }

    /// The file name extension of new snapshots and segments.
    pub(crate) fn extension(&self) -> &'static str {
        if self.keys.encrypts() { "zst.age" } else { "zst" }
    }

    /// Stores the zstd frames that `write` produces as one object, and returns its size.
    pub(crate) fn write_frames(
        &self,
        key: &str,
        expected_bytes: u64,
        storage_class: Option<&str>,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let upload = self.objects.upload(key, expected_bytes, storage_class);
        let mut writer = UploadWriter { runtime: &self.runtime, upload, len: 0 };
        let failed = |error| Error::from_io(error, Error::file("write", Path::new(key)));
        let mut sealer = Sealer::new(&self.keys, &mut writer).map_err(failed)?;
        write(&mut sealer)?;
        sealer.finish().map_err(failed)?;
        self.runtime.block_on(writer.upload.finish())?;
        Ok(writer.len)
    }

    /// Opens each snapshot or segment in turn, until `read` fails. `on_read` gets the length of each downloaded piece.
    pub(crate) fn read_each(
        &self,
        objects: &[Stored<'_>],
        on_read: &dyn Fn(u64),
        read: &mut ReadObject<'_>,
    ) -> Result<(), Error> {
        let fetch_if_small = async |object: &Stored<'_>| -> Result<Option<Vec<Bytes>>, ObjectError> {
            if object.size > PREFETCH_BYTES_MAX {
                return Ok(None);
            }
            self.objects.download(object.key).await?.try_collect().await.map(Some)
        };
        for batch in objects.chunks(PREFETCH_OBJECTS) {
            for (object, fetched) in
                batch.iter().zip(self.runtime.block_on(join_all(batch.iter().map(fetch_if_small))))
            {
                let download = match fetched {
                    Ok(Some(pieces)) => Ok(self.reader(stream::iter(pieces).map(Ok).boxed(), on_read)),
                    Ok(None) => self.download(object.key, on_read),
                    Err(error) => Err(error.into()),
                };
                let records = download.and_then(|download| unseal(&self.keys, object.key, download));
                read(object, records.map(|records| RecordReader::new(object.key, records)))?;
            }
        }
        Ok(())
    }

    fn download<'a>(&'a self, key: &str, on_read: &'a dyn Fn(u64)) -> Result<Download<'a>, Error> {
        Ok(self.reader(self.runtime.block_on(self.objects.download(key))?, on_read))
    }

    fn reader<'a>(&'a self, pieces: Pieces, on_read: &'a dyn Fn(u64)) -> Download<'a> {
        Download { runtime: &self.runtime, pieces: pieces.fuse().boxed(), piece: Bytes::new(), on_read }
    }
}

/// Aborts the upload when dropped, unless it is finished.
struct UploadWriter<'a> {
    runtime: &'a Runtime,
    upload: Upload,
    len: u64,
}

impl Write for UploadWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.runtime.block_on(self.upload.write(data)).map_err(Error::Storage)?;
        self.len += data.len() as u64;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for UploadWriter<'_> {
    fn drop(&mut self) {
        self.runtime.block_on(self.upload.abort());
    }
}

type ReadObject<'a> = dyn FnMut(&Stored<'_>, Result<RecordReader<'_>, Error>) -> Result<(), Error> + 'a;
type Pieces = BoxStream<'static, Result<Bytes, ObjectError>>;

struct Download<'a> {
    runtime: &'a Runtime,
    pieces: Pieces,
    piece: Bytes,
    on_read: &'a dyn Fn(u64),
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.runtime.block_on(self.pieces.next()) else { return Ok(0) };
            self.piece = piece.map_err(Error::Storage)?;
            (self.on_read)(self.piece.len() as u64);
        }
        let len = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
