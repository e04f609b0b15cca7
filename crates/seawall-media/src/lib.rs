//! Files that users upload, on object storage, for chat and the feed.
//!
//! ```text
//! upload:    receive ─► picture (check, thumbnail) ─► pending row ─► objects ─► backup
//! use:       the system commits `Subject::claim` with its message or post, and `release` with its deletion
//! download:  serve: row ─► object
//! clean-up:  released or unclaimed row ─► CDN purge (outbox) ─► backup ─► delete objects ─► delete row
//! ```
//!
//! A file's row is written before its objects and deleted after them, so a crash leaves no object that the clean-up
//! cannot find. The row also decides whether a file is served, so its URL ends with the commit that releases it.
//!
//! A URL holds 128 random bits and is the permission to read, as on Discord and Mastodon. That is what lets a CDN, an
//! `<img>` and a client library fetch it without a token. An attachment's URL also needs a signature that expires, which
//! the system issues and verifies.

mod access;
pub mod cdn;
mod cleanup;
mod config;
mod deadline;
mod error;
mod file;
mod location;
mod outage;
mod picture;
mod purge;
mod receive;
mod serve;
mod store;
pub mod table;

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_net::host::{Fault, Host};
use seawall_net::telemetry::Counter;
use seawall_policy::Wall;
use seawall_store::uploads::{StoredFile, UploadBackup};
use seawall_store::{Files, ShardSet};
use tokio::sync::Semaphore;

use self::cdn::Purges;
use self::location::{FileStore, SharedLocation};
use self::outage::Outage;
use self::table::Table;

pub use cleanup::SubjectExists;
pub use config::Config;
pub use deadline::with_upload_deadline;
pub use error::Error;
pub use file::{File, Key, Object, Owner, Purpose, clean_name};
pub use picture::default_avatar::default_avatar;
pub use receive::{Expected, Received, Reservation, is_multipart};

/// The bodies in memory may add up to this many files of the largest size.
const BUFFERED_FILES_MAX: usize = 16;
const BUFFERED_BYTES_MIN: usize = 64 << 20;

/// One system's files.
pub struct Media {
    config: Config,
    table: Table,
    location: SharedLocation,
    outage: Outage,
    purges: Arc<Purges>,
    backup: Option<Arc<dyn UploadBackup>>,
    /// Bytes of request bodies in memory.
    buffered: Arc<Semaphore>,
    metrics: Metrics,
    host: Host,
}

/// Where a system keeps its files.
pub struct Setup<'a> {
    /// Its section in the configuration, and its directory in the object storage.
    pub system: &'static str,
    pub files: &'a Files,
    /// Their schema includes [`table::SCHEMA`].
    pub shards: &'a ShardSet,
    pub members: Members,
    /// Whether this process does the work that must run once.
    pub is_leader: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Lists the addresses of the processes that use the same shards.
pub type Members = Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>;

struct Metrics {
    stored: Counter,
    stored_bytes: Counter,
    deleted: Counter,
    errors: Counter,
}

impl Media {
    /// Makes no request and creates no directory.
    ///
    /// `host` must have the cluster's clock. By a clock that is ahead, the clean-up deletes uploads before their claim.
    ///
    /// # Errors
    /// The URL is invalid, or a file that the configuration names cannot be used.
    pub fn new(config: &Config, setup: Setup<'_>, host: &Host) -> Result<Arc<Media>, Fault> {
        if let Some(problem) = config.check_files(setup.system).into_iter().next() {
            return Err(Fault::new(problem));
        }
        let counter = |name, help| host.metrics.counter(name, help);
        let buffered = (config.size_max() * BUFFERED_FILES_MAX).max(BUFFERED_BYTES_MIN);
        Ok(Arc::new(Media {
            config: config.clone(),
            table: Table::new(setup.shards.clone(), host.clock.clone()),
            purges: Arc::new(Purges::new(config, setup.system, host)?),
            backup: setup.files.upload_backup().get().cloned(),
            location: SharedLocation::new(config, setup, host)?,
            outage: Outage::new(
                host.metrics.gauge("files_unreachable", "1 while the file store cannot be read"),
            ),
            buffered: Arc::new(Semaphore::new(buffered)),
            metrics: Metrics {
                stored: counter("files_stored", "Uploaded files that this process stored"),
                stored_bytes: counter("files_stored_bytes", "Bytes of those files and their thumbnails"),
                deleted: counter("files_deleted", "Files that this process deleted from the object storage"),
                errors: counter("files_storage_errors", "Failed operations on the storage of files"),
            },
            host: host.clone(),
        }))
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// The time by which files are due.
    #[must_use]
    pub fn now(&self) -> Wall {
        self.host.clock.wall()
    }

    /// The sender that the system's outbox must include.
    #[must_use]
    pub fn purges(&self) -> Arc<Purges> {
        self.purges.clone()
    }

    /// Gives up the claim on the file store, so that a restored copy need not wait. Call it when the system stops.
    pub async fn release(&self) {
        self.location.release().await;
    }

    fn stored_file(&self, store: &FileStore, key: &Key, file: &File) -> StoredFile {
        StoredFile {
            system: self.location.system,
            marker: store.marker.clone(),
            history: self.table.shards.of(key.hk).history(),
            keys: key.objects(file),
        }
    }

    /// Counts and logs an error that the operator must know of.
    fn report(&self, operation: &'static str, error: &Error) {
        if let Error::Storage(cause) | Error::Misconfigured(cause) | Error::NoMarker(cause) = error {
            self.metrics.errors.inc();
            tracing::warn!(operation, cause, "cannot use the storage of files");
        }
    }
}
