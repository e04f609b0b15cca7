//! Starts a shard: its shared state, and the threads that watch, read and write it.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use tokio::sync::watch;

use super::Inner;
use crate::changes::Watcher;
use crate::error::OpenError;
use crate::limits;
use crate::outdated::{OutdatedFlag, Parent};
use crate::queue::Queue;
use crate::reader::{self, Reader, StandbyRoute};
use crate::shard::{CommitWatcher, RunningShard};
use crate::shard_core::Core;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::{self, SchemaLocation};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;
use crate::tail::Tail;
use crate::types::Position;
use crate::writer::{self, Writer};

type ThreadBody = Box<dyn FnOnce() + Send>;

impl Inner {
    pub(super) fn start(
        &self,
        set: &'static str,
        index: u32,
        parent: Option<Parent>,
        location: &ShardLocation,
        outdated: &OutdatedFlag,
        is_cutover: bool,
    ) -> Result<RunningShard, OpenError> {
        let database = match location {
            ShardLocation::File(_) => None,
            ShardLocation::Schema(SchemaLocation { server, schema }) => {
                Some((self.databases.get(server, set), schema))
            }
        };
        let ((history, replica), witness) = if self.is_read_only {
            (super::history::load_read_only(location, &self.options.clock)?, Witness::default())
        } else {
            let (history, witness) = super::history::load(location, set, &self.databases)?;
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
            write_queued: Default::default(),
            tail: Tail::default(),
            newest_as_of: AtomicU64::new(0),
            headers: Default::default(),
            prefetcher: Default::default(),
            is_distant: Default::default(),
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
        let watch = database.as_ref().map(|(database, schema)| database.watch(&core, schema));
        let watch = watch.transpose().map_err(no_thread)?;
        // At a cutover the pool is warm. Clients would wait for a login if another system is using a connection.
        if !is_cutover && let Some((database, _)) = &database {
            database.warm_up(set);
        }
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
