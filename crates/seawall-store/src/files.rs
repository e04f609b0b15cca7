//! Opens shard sets, as SQLite files or PostgreSQL schemas, once per process.
//!
//! The process owns the shards, not the systems that use them: a system that restarts finds its files open,
//! its writer thread alive and its queue intact. Opening a set that is already open returns handles to the
//! same threads and re-reads each shard's epoch.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};

use rusqlite::ErrorCode;
use seawall_policy::placement::spread::Spread;
use seawall_policy::{Clock, Rng};
use tokio::sync::watch;

use crate::changes::Watcher;
use crate::error::OpenError;
use crate::installation::{self, Engine, Installation, Opening};
use crate::layout::{Layout, Placement, Storage, Survey};
use crate::limits;
use crate::metrics::Metrics;
use crate::moving::forward;
use crate::outdated::{Outdated, OutdatedFlag, Parent};
use crate::queue::Queue;
use crate::read_only;
use crate::reader::{self, Reader, StandbyRoute};
use crate::shard::{CommitWatcher, Core, RunningShard, Shard};
use crate::shard_map::{Servers, ShardMapStore};
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::{self, Databases, LagBound, SchemaLocation, Server};
use crate::sql::schema::{self, FileKind, Identity, PrepareError};
use crate::sql::{fence, sqlite};
use crate::tail::Tail;
use crate::types::{Epoch, Position};
use crate::uploads::UploadBackup;
use crate::writer::{self, Writer, lock_backoff};

/// The store's settings and dependencies.
pub struct Options {
    /// The data directory; created if missing.
    pub data: PathBuf,
    /// The clock for deadlines, ages and row timestamps.
    pub clock: Arc<dyn Clock>,
    /// Seed for the jitter between lock attempts. Use a different one in each process.
    pub seed: u64,
    /// Failpoints for tests and drills; none by default.
    pub plants: Failpoints,
}

/// Deliberate faults, used to show that a test or drill detects them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Failpoints {
    /// Acknowledge batches with an idempotency key before committing them, so that a kill in between loses
    /// acknowledged writes.
    pub ack_before_commit: bool,
}

/// One schema migration of a set. Versions increase from 1, and a released migration never changes.
#[derive(Debug, Clone, Copy)]
pub struct Migration {
    /// The schema version after this migration.
    pub version: u32,
    /// Statements in the portable subset: BIGINT, DOUBLE PRECISION, TEXT, BYTEA, BOOLEAN; primary keys
    /// that start with `hk`. Applied in one transaction.
    pub sql: &'static str,
}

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

struct OpenSet {
    spread: Spread,
    layout: Layout,
    identity: Option<installation::Identity>,
    shards: Vec<OpenShard>,
}

impl OpenSet {
    fn outdated(&self) -> &OutdatedFlag {
        &self.shards[0].running.core.outdated
    }
}

/// A set whose shards exist and are migrated.
pub(crate) struct Located {
    pub(crate) layout: Layout,
    pub(crate) locations: Vec<ShardLocation>,
    pub(crate) identity: Option<installation::Identity>,
}

struct OpenShard {
    location: ShardLocation,
    running: Arc<RunningShard>,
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
        Files::with(options, Some(Servers { all: databases, maps: maps.into() }), Metrics::new(), false)
    }

    fn with(options: Options, servers: Option<Servers>, metrics: Metrics, is_read_only: bool) -> Files {
        let databases = Arc::new(Databases::new(&options.clock, &metrics));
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
    /// [`Shard::staleness`] says how far behind that may be.
    #[must_use]
    pub fn read_only(&self) -> Files {
        let Inner { options, servers, databases, metrics, is_read_only, read_only, .. } = &*self.inner;
        let create = || {
            let options = Options { data: options.data.clone(), clock: options.clock.clone(), ..*options };
            let servers = servers.as_ref().map(|servers| Servers {
                all: servers.all.iter().map(Server::read_only).collect(),
                maps: Arc::new(|_, _, _| Ok(None)),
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
            let mut results = (0..limits::SURVEYS_MAX)
                .map(|_| self.inner.open(set, spread, shards, schema, self.installation()));
            // A cutover may retire a shard while it is being opened.
            let settled = results.find(|result| !matches!(result, Err(OpenError::Retired { .. })));
            settled.unwrap_or_else(|| Err(OpenError::Retired { place: format!("a shard of {set}") }))
        };
        thread::scope(|scope| scope.spawn(open).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Inner {
    fn slot(&self, set: &str) -> Arc<Mutex<Option<OpenSet>>> {
        self.sets.lock().unwrap_or_else(PoisonError::into_inner).entry(set.to_owned()).or_default().clone()
    }

    fn open(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
        installation: Option<&Installation>,
    ) -> Result<ShardSet, OpenError> {
        // Held while opening: two systems must not both open a file for the first time.
        let slot = self.slot(set);
        let mut open = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let outdated = open.take_if(|open| open.outdated().get().is_some());
        let resharded = outdated.as_ref().filter(|old| old.outdated().get() == Some(Outdated::Resharded));
        let kept_identity = resharded.and_then(|old| old.identity.clone());
        let _outdated = CloseInBackground(outdated.map(|old| old.shards));
        let OpenSet { spread: found, layout, identity, shards: open_shards } = match &*open {
            Some(open) => open,
            None => {
                let opening = installation.map(|installation| self.check(installation, set, kept_identity));
                let located = self.locate(set, spread, shards, schema, opening.transpose()?)?;
                open.insert(self.start_all(set, spread, located)?)
            }
        };
        let place = || open_shards[0].running.core.location.clone();
        if layout.generation > 0 {
            layout.check_count(set, shards)?;
        } else if open_shards.len() != shards as usize {
            return Err(OpenError::Shards { place: place(), found: open_shards.len() as i64, asked: shards });
        }
        if *found != spread {
            let found = found.as_str().to_owned();
            return Err(OpenError::Spread { place: place(), found, asked: spread.as_str() });
        }
        let (placement, mut epochs) = (Arc::new(Placement::new(spread, layout)), postgres::Epochs::default());
        let handles = (0..).zip(open_shards).map(|(index, OpenShard { location, running })| {
            let epoch = self.epoch(location, &mut epochs).inspect_err(|error| {
                if matches!(error, OpenError::Retired { .. }) {
                    running.core.record_retired();
                }
            })?;
            running.core.epoch.store(epoch.0, Ordering::Release);
            let (running, placement) = (running.clone(), placement.clone());
            Ok(Shard { running, epoch, index, hk_min: placement.hk_min(index), placement })
        });
        Ok(ShardSet {
            shards: handles.collect::<Result<_, OpenError>>()?,
            placement,
            created: layout.created,
            identity: identity.clone().map(Arc::new),
        })
    }

    fn epoch(&self, location: &ShardLocation, epochs: &mut postgres::Epochs) -> Result<Epoch, OpenError> {
        let Options { clock, seed, .. } = &self.options;
        match location {
            ShardLocation::File(path) => match retry_while_locked(path, *seed, || epoch_or_forward(path))? {
                Ok(epoch) => Ok(epoch),
                Err(_) if self.is_read_only => Err(OpenError::Retired { place: location.to_string() }),
                Err(schema_location) if forward::finish_switchover(path, &schema_location, clock)? => {
                    epochs.get(&schema_location, clock)
                }
                Err(_) => retry_while_locked(path, *seed, || {
                    Ok(fence::shard_epoch(&sqlite::connect(path, false)?)?)
                }),
            },
            ShardLocation::Schema(schema_location) => epochs.get(schema_location, clock),
        }
    }

    /// Compares a set with the data directory's record, unless it has kept its identity through a cutover.
    fn check<'a>(
        &self,
        installation: &'a Installation,
        set: &'a str,
        kept_identity: Option<installation::Identity>,
    ) -> Result<Opening<'a>, OpenError> {
        let databases = self.servers.as_ref().map_or(&[][..], |servers| &servers.all);
        let engine = if databases.is_empty() { Engine::Sqlite } else { Engine::Postgres };
        match kept_identity {
            Some(identity) => Ok(Opening::resume(installation, set, engine, identity)),
            None => Ok(Opening::check(installation, set, databases)?),
        }
    }

    fn locate(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
        opening: Option<Opening<'_>>,
    ) -> Result<Located, OpenError> {
        let data = &self.options.data;
        create_dir_durably(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        let (layout, locations) = match &self.servers {
            servers if self.is_read_only => {
                let storage =
                    servers.as_ref().map_or(Storage::Directory(data), |s| Storage::Databases(&s.all));
                let identity = Identity { set, index: 0, shards, spread };
                return read_only::locate(&storage, &identity, schema, &self.options.clock);
            }
            None => self.open_files(set, spread, shards, schema)?,
            Some(servers) => {
                let generation = opening.as_ref().and_then(Opening::restored_generation);
                let restored = generation.map(|generation| servers.of_generation(generation));
                let (layout, schema_locations) = restored.as_ref().unwrap_or(servers).open_set(
                    &self.options,
                    set,
                    spread,
                    shards,
                    schema,
                )?;
                (layout, schema_locations.into_iter().map(ShardLocation::Schema).collect())
            }
        };
        let identity = opening.map(|opening| opening.finish(&layout, &locations)).transpose()?;
        Ok(Located { layout, locations, identity })
    }

    fn start_all(&self, set: &'static str, spread: Spread, located: Located) -> Result<OpenSet, OpenError> {
        let data = &self.options.data;
        let Located { layout, locations, identity } = located;
        let (mut open_shards, outdated) = (Vec::new(), OutdatedFlag::default());
        for (entry, location) in layout.entries.iter().zip(locations) {
            let running = Arc::new(self.start(set, entry.id.index, entry.parent, &location, &outdated)?);
            open_shards.push(OpenShard { location, running });
        }
        // Sync the directory, so that new files survive a power loss.
        sync_dir(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        Ok(OpenSet { spread, layout, identity, shards: open_shards })
    }

    /// Finds or creates the files of a set, and migrates them.
    fn open_files(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &[Migration],
    ) -> Result<(Layout, Vec<ShardLocation>), OpenError> {
        let Options { data, clock, .. } = &self.options;
        let survey = Survey::settle(&Storage::Directory(data), set, clock)?;
        if let Some(layout) = survey.layout() {
            layout.check_count(set, shards)?;
            // After a cutover, no file is ever created here.
            layout.entries.iter().try_for_each(|entry| survey.get(entry.id).map(drop))?;
        }
        let layout = survey.layout().cloned().unwrap_or_else(|| Layout::original(shards));
        let prepared = layout.entries.iter().map(|entry| {
            let path = data.join(entry.id.file_name(set));
            let identity = Identity { set, index: entry.id.index, shards: layout.created, spread };
            self.migrate(&path, &identity, schema).map(|()| ShardLocation::File(path))
        });
        let locations = prepared.collect::<Result<_, OpenError>>()?;
        Ok((layout, locations))
    }

    /// Migrates a file's shard, in the file or in the database it has moved to.
    fn migrate(&self, path: &Path, identity: &Identity, schema: &[Migration]) -> Result<(), OpenError> {
        let Options { clock, seed, .. } = &self.options;
        let prepare_file = || retry_while_locked(path, *seed, || prepare(path, identity, schema));
        let Some((schema_location, id)) = prepare_file()? else { return Ok(()) };
        if !forward::finish_switchover(path, &schema_location, clock)? {
            return prepare_file().map(drop);
        }
        let Identity { set, index, .. } = identity;
        tracing::warn!(set, index, %schema_location, "shard has moved; complete the move and add its database to store.url");
        postgres::open_moved(&schema_location, clock, identity, id, schema)
    }

    fn start(
        &self,
        set: &'static str,
        index: u32,
        parent: Option<Parent>,
        location: &ShardLocation,
        outdated: &OutdatedFlag,
    ) -> Result<RunningShard, OpenError> {
        let database = match location {
            ShardLocation::File(_) => None,
            ShardLocation::Schema(SchemaLocation { server, schema }) => {
                Some((self.databases.get(server, set), schema))
            }
        };
        let ((history, replica), witness) = if self.is_read_only {
            (crate::history::load_read_only(location, &self.options.clock)?, Witness::default())
        } else {
            let (history, witness) = crate::history::load(location, set, &self.databases)?;
            ((history, None), witness)
        };
        let core = Arc::new(Core {
            location: location.to_string(),
            file: if let ShardLocation::File(path) = location { Some(path.clone()) } else { None },
            set,
            name: format!("{set}-{index}"),
            clock: self.options.clock.clone(),
            seed: self.options.seed ^ u64::from(index) << 32,
            ack_before_commit: self.options.plants.ack_before_commit,
            metrics: self.metrics.clone(),
            writes: Queue::new(limits::WRITE_QUEUE_MAX, limits::WRITE_QUEUE_BYTES_MAX),
            reads: Queue::new(limits::READ_QUEUE_MAX, usize::MAX),
            standbys: database
                .as_ref()
                .and_then(|(database, schema)| Some(StandbyRoute::new(database.standbys.clone()?, schema))),
            lag: database.as_ref().and_then(|(database, _)| database.lag()),
            databases: self.databases.clone(),
            tail: Tail::default(),
            headers: Default::default(),
            newest: watch::Sender::new(replica.as_ref().map_or(Position(0), |replica| replica.position)),
            epoch: AtomicU64::new(0),
            backlog: AtomicUsize::new(0),
            fenced_by: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            outdated: outdated.clone(),
            history,
            witness,
            parent,
            is_read_only: self.is_read_only,
            replica,
        });
        let no_thread = |source| OpenError::Thread { place: core.location.clone(), source };
        let watch = database.map(|(database, schema)| database.watch(&core, schema));
        let watch = watch.transpose().map_err(no_thread)?;
        let bodies = match location {
            ShardLocation::File(path) => self.sqlite_threads(&core, path)?,
            ShardLocation::Schema(primary) => postgres_threads(&core, primary),
        };
        let mut threads: Vec<JoinHandle<()>> = Vec::new();
        for (role, body) in bodies {
            let started = thread::Builder::new().name(format!("{}-{role}", core.name)).spawn(body);
            threads.push(started.map_err(no_thread)?);
        }
        let watcher =
            watch.map_or_else(|| CommitWatcher::File(threads[0].thread().clone()), CommitWatcher::Database);
        Ok(RunningShard { core, watcher, threads: Mutex::new(threads) })
    }

    /// The thread bodies for a SQLite shard: the watcher first, the writer last.
    fn sqlite_threads(&self, core: &Arc<Core>, path: &Path) -> Result<Vec<(String, ThreadBody)>, OpenError> {
        let with_retry = |open: &dyn Fn() -> rusqlite::Result<ThreadBody>| {
            retry_while_locked(path, self.options.seed, || Ok(open()?))
        };
        let watch = with_retry(&|| Watcher::open(core, path).map(|w| Box::new(|| w.run()) as _))?;
        let mut bodies = vec![("watch".to_owned(), watch)];
        for i in 0..limits::READERS {
            let body = with_retry(&|| {
                let engine = reader::Engine::Sqlite(sqlite::ReadConnection::open(core, path, i)?, None);
                let reader = Reader::new(core, engine);
                Ok(Box::new(|| reader.run()))
            })?;
            bodies.push((format!("read-{i}"), body));
        }
        if core.is_read_only {
            return Ok(bodies);
        }
        let write = with_retry(&|| {
            let engine = sqlite::WriteConnection::open(core, path).map(writer::Engine::Sqlite)?;
            let writer = Writer::new(core, engine);
            Ok(Box::new(|| writer.run()))
        })?;
        bodies.push(("write".to_owned(), write));
        Ok(bodies)
    }
}

/// The shards of an outdated set. Closing them waits for their threads and for checkpoints, which the clients of
/// the new set should not.
struct CloseInBackground(Option<Vec<OpenShard>>);

impl Drop for CloseInBackground {
    fn drop(&mut self) {
        if let Some(shards) = self.0.take() {
            // Without a thread they are closed here.
            drop(thread::Builder::new().name("store-close".to_owned()).spawn(|| drop(shards)));
        }
    }
}

type ThreadBody = Box<dyn FnOnce() + Send>;

/// The thread bodies for a PostgreSQL shard: the writer last.
fn postgres_threads(core: &Arc<Core>, primary: &SchemaLocation) -> Vec<(String, ThreadBody)> {
    let mut bodies: Vec<(String, ThreadBody)> = Vec::new();
    for i in 0..limits::READERS_REMOTE {
        let engine = reader::Engine::Postgres(Box::new(postgres::ReadConnection::new(core, primary)));
        let reader = Reader::new(core, engine);
        bodies.push((format!("read-{i}"), Box::new(|| reader.run())));
    }
    if core.is_read_only {
        return bodies;
    }
    let engine = writer::Engine::Postgres(Box::new(postgres::WriteConnection::new(core, primary)));
    let writer = Writer::new(core, engine);
    bodies.push(("write".to_owned(), Box::new(|| writer.run())));
    bodies
}

/// Where a shard's tables are.
#[derive(Clone)]
pub(crate) enum ShardLocation {
    File(PathBuf),
    Schema(SchemaLocation),
}

impl std::fmt::Display for ShardLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ShardLocation::File(path) => path.display().fmt(f),
            ShardLocation::Schema(schema_location) => schema_location.fmt(f),
        }
    }
}

/// The epoch of a file's shard, or the location it has moved to since it was opened.
fn epoch_or_forward(path: &Path) -> Result<Result<Epoch, SchemaLocation>, PrepareError> {
    let connection = sqlite::connect(path, false)?;
    connection.execute_batch("BEGIN")?;
    if schema::is_retired(&connection) {
        return Err(OpenError::Retired { place: path.display().to_string() }.into());
    }
    match forward::moved_to(&connection)? {
        Some(schema_location) => Ok(Err(schema_location)),
        None => Ok(Ok(fence::shard_epoch(&connection)?)),
    }
}

/// Validates and migrates a file before any thread uses it. If the shard has moved, returns its new location
/// and its set's id.
fn prepare(
    path: &Path,
    identity: &Identity,
    schema: &[Migration],
) -> Result<Option<(SchemaLocation, i64)>, PrepareError> {
    let connection = sqlite::connect(path, true)?;
    if schema::inspect(&connection, path)? == FileKind::Empty {
        schema::enable_wal(&connection, path)?;
    }
    sqlite::configure(&connection)?;
    schema::migrate(&connection, path, identity, schema)
}

/// Retries `work` while another process holds the lock.
pub(crate) fn retry_while_locked<T>(
    path: &Path,
    seed: u64,
    work: impl Fn() -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    let mut rng = Rng::new(seed);
    for _ in 0..limits::OPEN_TRIES_MAX {
        match work() {
            Ok(value) => return Ok(value),
            Err(PrepareError::Fatal(error)) => return Err(error),
            Err(PrepareError::Engine(error)) if sqlite::is_busy(&error) => {
                thread::sleep(lock_backoff(&mut rng))
            }
            Err(PrepareError::Engine(error)) => return Err(classify_error(path, error)),
        }
    }
    Err(OpenError::Locked { path: path.to_owned() })
}

fn classify_error(path: &Path, source: rusqlite::Error) -> OpenError {
    let path = path.to_owned();
    match source.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => OpenError::NotADatabase { path },
        Some(ErrorCode::DatabaseCorrupt) => OpenError::Corrupt { path, source },
        Some(ErrorCode::CannotOpen | ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => {
            OpenError::Unwritable { path, source }
        }
        _ => OpenError::Engine { path, source },
    }
}

/// Creates the directory and its parents durably.
pub(crate) fn create_dir_durably(data: &Path) -> io::Result<()> {
    if data.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(data)?;
    data.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_dir)
}

pub(crate) fn sync_dir(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The shards of a set, and the mapping of keys to shards.
#[derive(Debug, Clone)]
pub struct ShardSet {
    shards: Arc<[Shard]>,
    placement: Arc<Placement>,
    created: u32,
    identity: Option<Arc<installation::Identity>>,
}

#[expect(clippy::len_without_is_empty, reason = "a set has at least one shard")]
impl ShardSet {
    /// The number of shards.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.shards.len() as u32
    }

    /// The number of shards that the set was created with. Splits do not change it.
    #[must_use]
    pub fn initial_len(&self) -> u32 {
        self.created
    }

    /// The store's identity, which is the same for all its processes. A new one makes the set outdated. `None` without
    /// [`Files::with_installation`], and for a read-only set that has not been given one yet.
    #[doc(hidden)]
    #[must_use]
    pub fn identity(&self) -> Option<&installation::Identity> {
        self.identity.as_deref()
    }

    /// The shard-key hash of `key`, which is the first column of its rows.
    #[must_use]
    pub fn hk(&self, key: &[u8]) -> i64 {
        self.placement.hk(key)
    }

    /// The shard that owns a shard-key hash.
    #[must_use]
    pub fn of(&self, hk: i64) -> &Shard {
        self.get(self.index_of(hk))
    }

    /// The index of the shard that owns a shard-key hash.
    #[must_use]
    pub fn index_of(&self, hk: i64) -> u32 {
        self.placement.shard_of(hk)
    }

    /// The shard with the given index, from 0.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn get(&self, index: u32) -> &Shard {
        &self.shards[index as usize]
    }

    /// Why the set must be opened again, if it must. See [`Files::outdated`].
    #[must_use]
    pub fn outdated(&self) -> Option<Outdated> {
        self.shards[0].running.core.outdated.get()
    }

    /// All shards, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter()
    }
}

#[doc(hidden)]
#[deprecated = "use `Failpoints`"]
pub type Plants = Failpoints;

#[doc(hidden)]
impl Files {
    #[deprecated = "use `data_dir`"]
    pub fn folder(&self) -> &Path {
        self.data_dir()
    }
}
