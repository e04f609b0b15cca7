//! Opens shard sets, as SQLite files or PostgreSQL schemas, once per process.
//!
//! The process owns the shards, not the systems that use them: a system that restarts finds its files open,
//! its writer thread alive and its queue intact. Opening a set that is already open returns handles to the
//! same threads and re-reads each shard's epoch.

mod history;
mod open;
mod prepare;
mod regions;
mod set;
mod threads;

use std::collections::HashMap;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;

pub(crate) use seawall_net::file::{create_dir_durably, sync_dir};
use seawall_policy::placement::spread::Spread;

use crate::error::OpenError;
use crate::installation::Installation;
use crate::limits;
use crate::metrics::Metrics;
use crate::options::{Failpoints, Options};
use crate::outdated::Outdated;
use crate::shard_map::ShardMapStore;
use crate::shard_map::servers::Servers;
use crate::sql::postgres::{Databases, LagBound, Server, SharedLogin};
use crate::sql::schema::Migration;
use crate::uploads::UploadBackup;
pub use history::adopt;
use open::OpenSet;
pub use regions::ProbeError;
pub use set::ShardSet;

/// All shard sets of the process. Clones share them; dropping the last clone closes the shards that have no
/// other handles.
#[derive(Clone)]
pub struct Files {
    inner: Arc<Inner>,
    installation: Option<Installation>,
}

struct Inner {
    options: Options,
    /// `None` if shards are SQLite files in the data directory.
    servers: Option<Servers>,
    databases: Arc<Databases>,
    metrics: Metrics,
    /// A lock for each, so that a slow open delays no other set.
    sets: Mutex<HashMap<String, Arc<Mutex<Option<OpenSet>>>>>,
    is_read_only: bool,
    /// The result of [`Files::read_only`], kept so that its shards too belong to the process.
    read_only: OnceLock<Files>,
    upload_backup: OnceLock<Arc<dyn UploadBackup>>,
}

impl Files {
    /// Keeps shards in SQLite files in the data directory. Opens nothing yet.
    #[must_use]
    pub fn new(options: Options) -> Files {
        Files::with(options, None, Metrics::new(), false)
    }

    /// Keeps shards in PostgreSQL databases and everything else in the data directory. Does not connect yet.
    ///
    /// # Panics
    /// If `databases` is empty.
    #[must_use]
    pub fn on_servers(options: Options, databases: Vec<Server>, maps: Box<ShardMapStore>) -> Files {
        assert!(!databases.is_empty(), "shards need a database");
        let metrics = Metrics::new();
        let servers = Servers { all: databases, maps: maps.into(), metrics: metrics.clone() };
        Files::with(options, Some(servers), metrics, false)
    }

    fn with(options: Options, servers: Option<Servers>, metrics: Metrics, is_read_only: bool) -> Files {
        let databases = Arc::new(Databases::new(&options.clock, &metrics, &options.data));
        let (sets, read_only) = Default::default();
        Files {
            installation: None,
            inner: Arc::new(Inner {
                options,
                servers,
                databases,
                metrics,
                sets,
                is_read_only,
                read_only,
                upload_backup: OnceLock::new(),
            }),
        }
    }

    /// The same files or databases, for sets that are only read. A database may then be a hot standby, and its role
    /// needs only `SELECT`. Every call returns the same sets, which have a connection budget of their own.
    ///
    /// Nothing is created, migrated, registered or deleted: opening a set fails with a
    /// [transient](OpenError::is_transient) error until another process has prepared it. Writes are rejected as
    /// read-only. Reads of any [`Freshness`](crate::Freshness) use the server that the process is connected to, and
    /// [`crate::Shard::staleness`] says how far behind that may be.
    #[must_use]
    pub fn read_only(&self) -> Files {
        let Inner { options, servers, databases, metrics, is_read_only, read_only, .. } = &*self.inner;
        let create = || {
            let options = Options { data: options.data.clone(), clock: options.clock.clone(), ..*options };
            let servers = servers.as_ref().map(|servers| Servers {
                all: servers.all.iter().map(Server::read_only).collect(),
                maps: Arc::new(|_, _, _| Ok(None)),
                metrics: metrics.clone(),
            });
            Files::with(options, servers, metrics.clone(), true)
                .with_connections_max(databases.connections_max.load(Ordering::Relaxed))
        };
        if *is_read_only { self.clone() } else { read_only.get_or_init(create).clone() }
    }

    /// Limits the connections to each PostgreSQL database, for all sets together. The default is
    /// [`limits::CONNECTIONS_DEFAULT`]. Call it before opening a set.
    ///
    /// # Panics
    /// If `connections_max` is below [`limits::CONNECTIONS_MIN`].
    #[must_use]
    pub fn with_connections_max(self, connections_max: usize) -> Files {
        assert!(connections_max >= limits::CONNECTIONS_MIN, "the connection budget is too small");
        self.inner.databases.connections_max.store(connections_max, Ordering::Relaxed);
        self
    }

    /// Sets that are opened through the result are checked against the data directory's record, and get an identity.
    #[doc(hidden)]
    #[must_use]
    pub fn with_installation(self, installation: Installation) -> Files {
        Files { installation: Some(installation), ..self }
    }

    /// The argument of [`Files::with_installation`].
    #[doc(hidden)]
    #[must_use]
    pub fn installation(&self) -> Option<&Installation> {
        self.installation.as_ref()
    }

    /// Sets the lag bound of all databases that have [regions](Server::with_regions). It applies at once.
    pub fn set_lag_bound(&self, bound: LagBound) {
        self.inner.databases.lag_bound.send_replace(bound);
    }

    /// The data directory, for components that keep their own files there.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.inner.options.data
    }

    /// Set by a process that backs up uploaded files, before its systems start.
    #[doc(hidden)]
    #[must_use]
    pub fn upload_backup(&self) -> &OnceLock<Arc<dyn UploadBackup>> {
        &self.inner.upload_backup
    }

    /// The store's metrics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.inner.metrics.clone()
    }

    /// Waits until `set` must be opened again. From then on its handles reject reads and writes, and
    /// [`Files::open`] returns new ones. Never returns if the set is not open.
    pub async fn outdated(&self, set: &str) -> Outdated {
        let flag = {
            let slot = self.inner.slot(set);
            let open = slot.lock().unwrap_or_else(PoisonError::into_inner);
            open.as_ref().map(|open| open.outdated().clone())
        };
        match flag {
            Some(flag) => flag.wait().await,
            None => std::future::pending().await,
        }
    }

    /// Opens the files `<set>-<i>.db` or the PostgreSQL schemas `<set>_<i>`, creating and migrating them as
    /// needed. Blocks until done. A set that is already open in this process is not migrated again.
    ///
    /// `shards` is the count for a new set. One that was split has more, and accepts any count that it has had.
    ///
    /// # Panics
    /// If the migration versions are not strictly increasing.
    pub fn open(
        &self,
        set: &'static str,
        shards: u32,
        schema: &'static [Migration],
    ) -> Result<ShardSet, OpenError> {
        self.open_spread(set, Spread::Ranges, shards, schema)
    }

    /// Like [`Files::open`], with an explicit key distribution.
    ///
    /// # Panics
    /// As [`Files::open`].
    pub fn open_spread(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
    ) -> Result<ShardSet, OpenError> {
        let is_sorted = schema.is_sorted_by(|a, b| a.version < b.version);
        assert!(is_sorted, "migration versions of {set} must increase");
        if !(1..=limits::SHARDS_MAX).contains(&shards) {
            return Err(OpenError::ShardsRange { asked: shards });
        }
        // Use a separate thread: the caller may be inside a runtime, where connecting to a server must not
        // block.
        let open = || {
            let _login = SharedLogin::begin();
            let mut results = (0..limits::SURVEYS_MAX)
                .map(|_| self.inner.open(set, spread, shards, schema, self.installation()));
            // A cutover may retire a shard while it is being opened.
            let settled = results.find(|result| !matches!(result, Err(OpenError::Retired { .. })));
            settled.unwrap_or_else(|| Err(OpenError::Retired { place: format!("a shard of {set}") }))
        };
        thread::scope(|scope| scope.spawn(open).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }
}

#[doc(hidden)]
#[deprecated = "use `Failpoints`"]
pub type Plants = Failpoints;
