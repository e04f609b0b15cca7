//! The files of a process, opened once each, or the schemas on servers in their place.
//!
//! Owned by the process and not by the systems that use them: a system that failed and starts again
//! finds its files open, its writer thread alive, and its queue as it was. Opening a set that is open
//! already gives handles to the same threads, with the shard's epoch read anew.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use rusqlite::ErrorCode;
use seawall_policy::placement::spread::{Shards, Spread};
use seawall_policy::{Clock, Rng};
use tokio::sync::watch;

use crate::changes::Watcher;
use crate::error::OpenError;
use crate::limits;
use crate::metrics::Metrics;
use crate::moving::forward;
use crate::queue::Queue;
use crate::reader::{self, Reader, StandbyReader, Standbys};
use crate::shard::{Core, Opened, Shard};
use crate::shard_map::{Maps, Servers};
use crate::sql::postgres::{self, Place, Server};
use crate::sql::schema::{self, Found, Identity, Trouble};
use crate::sql::{fence, sqlite};
use crate::types::{Epoch, Position};
use crate::writer::{self, Writer, lock_pause};

/// What the store needs to know and to be handed.
pub struct Options {
    /// The directory the files are in; made if it is not there.
    pub data: PathBuf,
    /// Deadlines, ages, and the time written into rows.
    pub clock: Arc<dyn Clock>,
    /// Where the jitter between two tries for a lock comes from. Give each process its own.
    pub seed: u64,
    /// Faults for tests and drills; none by default.
    pub plants: Plants,
}

/// Faults planted on purpose, so that a test or drill can be seen to find them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Plants {
    /// Answer "committed" and only then commit, for batches with an idempotency key: a kill in between loses
    /// what was acknowledged.
    pub ack_before_commit: bool,
}

/// One step of a set's tables. Versions rise from 1 and a released one never changes.
#[derive(Debug, Clone, Copy)]
pub struct Migration {
    /// The version the step leads to.
    pub version: u32,
    /// Statements in the portable subset: BIGINT, DOUBLE PRECISION, TEXT, BYTEA, BOOLEAN; primary keys
    /// that start with `hk`. Applied in one transaction.
    pub sql: &'static str,
}

/// All files of the process. Clones share them; the last one to go closes those no set uses any more.
#[derive(Clone)]
pub struct Files {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    /// None: files in the data folder.
    servers: Option<Servers>,
    metrics: Metrics,
    sets: Mutex<HashMap<&'static str, (Spread, Vec<OpenShard>)>>,
}

struct OpenShard {
    home: Home,
    opened: Arc<Opened>,
}

impl Files {
    /// Shards in files of the data folder. Opens nothing yet.
    #[must_use]
    pub fn new(options: Options) -> Files {
        Files::with(options, None)
    }

    /// Shards in PostgreSQL databases, everything else in the data folder. Connects to nothing yet.
    ///
    /// # Panics
    /// Without any database.
    #[must_use]
    pub fn on_servers(options: Options, databases: Vec<Server>, maps: Box<Maps>) -> Files {
        assert!(!databases.is_empty(), "shards need a database");
        Files::with(options, Some(Servers { all: databases, maps }))
    }

    fn with(options: Options, servers: Option<Servers>) -> Files {
        let inner = Inner { options, servers, metrics: Metrics::new(), sets: Mutex::default() };
        Files { inner: Arc::new(inner) }
    }

    /// The data folder, for what is kept in files of its own beside the databases.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.inner.options.data
    }

    /// Handles to what the store counts.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.inner.metrics.clone()
    }

    /// Opens the files `<set>-<i>.db`, or on a server the schemas `<set>_<i>`, making those that are not there and
    /// bringing old ones up to date. Blocks for as long as that takes. A set that is open in this process is not
    /// migrated again.
    ///
    /// # Panics
    /// If the migrations' versions do not rise: that is a mistake in the program.
    pub fn open(
        &self,
        set: &'static str,
        shards: u32,
        schema: &'static [Migration],
    ) -> Result<ShardSet, OpenError> {
        self.open_spread(set, Spread::Ranges, shards, schema)
    }

    /// The same for a set whose keys are spread in another way.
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
        assert!(schema.is_sorted_by(|a, b| a.version < b.version), "versions of {set}'s migrations rise");
        if !(1..=limits::SHARDS_MAX).contains(&shards) {
            return Err(OpenError::ShardsRange { asked: shards });
        }
        // On a thread of its own: the caller may be inside a runtime, where connecting to a server must not block.
        let opening = || self.inner.open(set, spread, shards, schema);
        thread::scope(|scope| scope.spawn(opening).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Inner {
    fn open(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
    ) -> Result<ShardSet, OpenError> {
        // Held while opening: two systems must not both open a file for the first time.
        let mut sets = self.sets.lock().unwrap_or_else(PoisonError::into_inner);
        let (found, opened) = match sets.get(set) {
            Some(opened) => opened,
            None => {
                let opened = self.open_all(set, spread, shards, schema)?;
                sets.entry(set).or_insert((spread, opened))
            }
        };
        if opened.len() != shards as usize {
            let place = opened[0].opened.core.place.clone();
            return Err(OpenError::Shards { place, found: opened.len() as i64, asked: shards });
        }
        if *found != spread {
            let (place, found) = (opened[0].opened.core.place.clone(), found.as_str().to_owned());
            return Err(OpenError::Spread { place, found, asked: spread.as_str() });
        }
        let placed = Arc::new(Shards::new(spread, shards));
        let handles = (0..shards).zip(opened).map(|(index, OpenShard { home, opened })| {
            let epoch = self.epoch(home)?;
            opened.core.epoch.store(epoch.0, Ordering::Release);
            let (opened, placed) = (opened.clone(), placed.clone());
            Ok(Shard { opened, epoch, index, hk_min: placed.hk_min(index), placed })
        });
        Ok(ShardSet { shards: handles.collect::<Result<_, OpenError>>()?, placed })
    }

    fn epoch(&self, home: &Home) -> Result<Epoch, OpenError> {
        let Options { clock, seed, .. } = &self.options;
        match home {
            Home::File(path) => match patiently(path, *seed, || whereabouts(path))? {
                Ok(epoch) => Ok(epoch),
                Err(place) if forward::settle(path, &place, clock)? => postgres::epoch(&place, clock),
                Err(_) => patiently(path, *seed, || Ok(fence::shard_epoch(&sqlite::connect(path, false)?)?)),
            },
            Home::Schema(place) => postgres::epoch(place, clock),
        }
    }

    fn open_all(
        &self,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &'static [Migration],
    ) -> Result<Vec<OpenShard>, OpenError> {
        let data = &self.options.data;
        make_directory(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        let homes: Vec<Home> = match &self.servers {
            None => {
                let prepared = (0..shards).map(|index| {
                    let path = data.join(format!("{set}-{index}.db"));
                    let identity = Identity { set, index, shards, spread };
                    self.bring_up(&path, &identity, schema).map(|()| Home::File(path))
                });
                prepared.collect::<Result<_, OpenError>>()?
            }
            Some(servers) => {
                let places = servers.bring_up(&self.options, set, spread, shards, schema)?;
                places.into_iter().map(Home::Schema).collect()
            }
        };
        let mut opened = Vec::new();
        for (index, home) in (0..).zip(homes) {
            let started = Arc::new(self.start(set, index, &home)?);
            opened.push(OpenShard { home, opened: started });
        }
        // A created file must also be found again after a power cut.
        sync(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        Ok(opened)
    }

    /// Brings the shard of a file up to date, there or where it has moved to.
    fn bring_up(&self, path: &Path, identity: &Identity, schema: &[Migration]) -> Result<(), OpenError> {
        let Options { clock, seed, .. } = &self.options;
        let here = || patiently(path, *seed, || prepare(path, identity, schema));
        let Some((place, id)) = here()? else { return Ok(()) };
        if !forward::settle(path, &place, clock)? {
            return here().map(drop);
        }
        let Identity { set, index, .. } = identity;
        tracing::warn!(set, index, %place, "the shard has moved there; complete the move, and let store.url name its database");
        postgres::bring_up_moved(&place, clock, identity, id, schema)
    }

    fn start(&self, set: &str, index: u32, home: &Home) -> Result<Opened, OpenError> {
        let core = Arc::new(Core {
            place: home.to_string(),
            file: if let Home::File(path) = home { Some(path.clone()) } else { None },
            name: format!("{set}-{index}"),
            clock: self.options.clock.clone(),
            seed: self.options.seed ^ u64::from(index) << 32,
            ack_before_commit: self.options.plants.ack_before_commit,
            metrics: self.metrics.clone(),
            writes: Queue::new(limits::WRITE_QUEUE_MAX, limits::WRITE_QUEUE_BYTES_MAX),
            reads: Queue::new(limits::READ_QUEUE_MAX, usize::MAX),
            standbys: home.standbys().map(|_| Standbys::new()),
            newest: watch::Sender::new(Position(0)),
            epoch: AtomicU64::new(0),
            behind: AtomicUsize::new(0),
            fenced_by: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        });
        let bodies = match home {
            Home::File(path) => self.on_file(&core, path)?,
            Home::Schema(place) => on_schema(&core, place, home.standbys()),
        };
        let mut threads: Vec<JoinHandle<()>> = Vec::new();
        for (role, body) in bodies {
            let started = thread::Builder::new().name(format!("{}-{role}", core.name)).spawn(body);
            threads.push(started.map_err(|source| OpenError::Thread { place: core.place.clone(), source })?);
        }
        let watcher = threads[0].thread().clone();
        Ok(Opened { core, watcher, threads: Mutex::new(threads) })
    }

    /// What the threads of a file do: the watcher first, the writer last.
    fn on_file(&self, core: &Arc<Core>, path: &Path) -> Result<Vec<(String, Body)>, OpenError> {
        let retried =
            |open: &dyn Fn() -> rusqlite::Result<Body>| patiently(path, self.options.seed, || Ok(open()?));
        let watch = retried(&|| Watcher::open(core, path).map(|w| Box::new(|| w.run()) as _))?;
        let mut bodies = vec![("watch".to_owned(), watch)];
        for i in 0..limits::READERS {
            let body = retried(&|| {
                let engine = reader::Engine::Sqlite(sqlite::Reading::open(core, path, i)?, None);
                let reader = Reader::new(core, engine);
                Ok(Box::new(|| reader.run()))
            })?;
            bodies.push((format!("read-{i}"), body));
        }
        let write = retried(&|| {
            let engine = sqlite::Writing::open(core, path).map(writer::Engine::Sqlite)?;
            let writer = Writer::new(core, engine);
            Ok(Box::new(|| writer.run()))
        })?;
        bodies.push(("write".to_owned(), write));
        Ok(bodies)
    }
}

/// The work of a thread.
type Body = Box<dyn FnOnce() + Send>;

/// The same for a schema, where each connects when it has something to do.
fn on_schema(core: &Arc<Core>, place: &Place, standbys: Option<Place>) -> Vec<(String, Body)> {
    let watch = (core.clone(), place.clone());
    let mut bodies: Vec<(String, Body)> =
        vec![("watch".to_owned(), Box::new(move || postgres::watch(&watch.0, &watch.1)))];
    for i in 0..limits::READERS_REMOTE {
        let engine = reader::Engine::Postgres(Box::new(postgres::Reading::new(core, place)));
        let reader = Reader::new(core, engine);
        bodies.push((format!("read-{i}"), Box::new(|| reader.run())));
    }
    for i in 0..limits::READERS_STANDBY {
        let Some(place) = &standbys else { break };
        let reader = StandbyReader::new(core, postgres::Reading::new(core, place));
        bodies.push((format!("standby-{i}"), Box::new(|| reader.run())));
    }
    let engine = writer::Engine::Postgres(Box::new(postgres::Writing::new(core, place)));
    let writer = Writer::new(core, engine);
    bodies.push(("write".to_owned(), Box::new(|| writer.run())));
    bodies
}

/// Where a shard's tables are.
pub(crate) enum Home {
    File(PathBuf),
    Schema(Place),
}

impl Home {
    /// The same tables on the server's standbys.
    fn standbys(&self) -> Option<Place> {
        match self {
            Home::File(_) => None,
            Home::Schema(Place { server, schema }) => {
                Some(Place { server: server.standbys()?, schema: schema.clone() })
            }
        }
    }
}

impl std::fmt::Display for Home {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Home::File(path) => path.display().fmt(f),
            Home::Schema(place) => place.fmt(f),
        }
    }
}

/// The epoch of a shard in a file, or the place it has moved to since it was opened.
fn whereabouts(path: &Path) -> Result<Result<Epoch, Place>, Trouble> {
    let connection = sqlite::connect(path, false)?;
    match forward::of(&connection)? {
        Some(place) => Ok(Err(place)),
        None => Ok(Ok(fence::shard_epoch(&connection)?)),
    }
}

/// Everything that may be wrong with a file is found here, before a thread works on it. Gives the place that its shard has
/// moved to, if it has, and the id of its set.
fn prepare(path: &Path, identity: &Identity, schema: &[Migration]) -> Result<Option<(Place, i64)>, Trouble> {
    let connection = sqlite::connect(path, true)?;
    if schema::inspect(&connection, path)? == Found::Fresh {
        let mode: String =
            connection.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))?;
        if mode != "wal" {
            return Err(OpenError::NoWal { path: path.to_owned() }.into());
        }
    }
    sqlite::configure(&connection)?;
    schema::bring_up(&connection, path, identity, schema)
}

/// Tries again while another process holds the lock.
pub(crate) fn patiently<T>(
    path: &Path,
    seed: u64,
    work: impl Fn() -> Result<T, Trouble>,
) -> Result<T, OpenError> {
    let mut rng = Rng::new(seed);
    for _ in 0..limits::OPEN_TRIES_MAX {
        match work() {
            Ok(done) => return Ok(done),
            Err(Trouble::Verdict(verdict)) => return Err(verdict),
            Err(Trouble::Engine(error)) if sqlite::is_busy(&error) => thread::sleep(lock_pause(&mut rng)),
            Err(Trouble::Engine(error)) => return Err(judge(path, error)),
        }
    }
    Err(OpenError::Locked { path: path.to_owned() })
}

fn judge(path: &Path, source: rusqlite::Error) -> OpenError {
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

/// Durably, with all that lead to it.
pub(crate) fn make_directory(data: &Path) -> io::Result<()> {
    if data.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(data)?;
    data.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync)
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The shards of a set, and which has what.
#[derive(Debug, Clone)]
pub struct ShardSet {
    shards: Arc<[Shard]>,
    placed: Arc<Shards>,
}

#[expect(clippy::len_without_is_empty, reason = "a set has at least one shard")]
impl ShardSet {
    /// How many shards.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.shards.len() as u32
    }

    /// The hash that the rows of a key begin with.
    #[must_use]
    pub fn hk(&self, key: &[u8]) -> i64 {
        self.placed.hk(key)
    }

    /// The shard a hash key lives on.
    #[must_use]
    pub fn of(&self, hk: i64) -> &Shard {
        self.get(self.index_of(hk))
    }

    /// The number of the shard a hash key lives on.
    #[must_use]
    pub fn index_of(&self, hk: i64) -> u32 {
        self.placed.shard_of(hk)
    }

    /// A shard by its number, from 0.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn get(&self, index: u32) -> &Shard {
        &self.shards[index as usize]
    }

    /// All shards, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter()
    }
}
