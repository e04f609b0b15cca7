//! What all shards in one database share: a connection pool, a monitor thread and standby readers.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

use seawall_policy::{Clock, Mono};
use tokio::sync::watch;

use super::budget::Access;
use super::history::{Contacts, saved};
use super::location::SchemaLocation;
use super::monitor::{Monitor, Watch};
use super::pool::{CheckoutError, Lease, Pool};
use super::server::{Lag, LagBound, Server};
use super::standby::StandbyConnection;
use crate::limits;
use crate::metrics::Metrics;
use crate::reader::{StandbyReader, Standbys};
use crate::shard_core::Core;

/// How often, 20 ms apart, the first open looks for a lag within the bound before it goes on with writes held.
const LAG_CHECKS_MAX: usize = 100;

/// The databases that the process uses, each set up on first use.
pub(crate) struct Databases {
    pub(crate) connections_max: AtomicUsize,
    pub(crate) lag_bound: watch::Sender<LagBound>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) metrics: Metrics,
    pub(super) contacts: Contacts,
    /// Where the witnesses are saved.
    pub(super) witness_dir: PathBuf,
    by_name: Mutex<HashMap<String, Arc<Database>>>,
}

impl Databases {
    pub(crate) fn new(clock: &Arc<dyn Clock>, metrics: &Metrics, data: &Path) -> Databases {
        Databases {
            connections_max: AtomicUsize::new(limits::CONNECTIONS_DEFAULT),
            lag_bound: watch::Sender::default(),
            clock: clock.clone(),
            metrics: metrics.clone(),
            contacts: Contacts::default(),
            witness_dir: data.join(saved::DIRECTORY),
            by_name: Mutex::default(),
        }
    }

    /// The lag of the database at `server`, if it is in use and has regions.
    pub(crate) fn lag(&self, server: &Server) -> Option<Arc<Lag>> {
        self.find(server)?.lag()
    }

    /// The database at `server`, if it is in use.
    pub(super) fn find(&self, server: &Server) -> Option<Arc<Database>> {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner).get(&server.to_string()).cloned()
    }

    /// The database at `server`, with a share of its connections kept for `set`.
    pub(crate) fn get(&self, server: &Server, set: &'static str) -> Arc<Database> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        let database = by_name.entry(server.to_string()).or_insert_with(|| {
            let size = self.connections_max.load(Ordering::Relaxed);
            let has_region = server.region().is_some() && !server.is_read_only();
            let lag = has_region
                .then(|| Arc::new(Lag::new(server, self.lag_bound.subscribe(), &self.clock, &self.metrics)));
            let pool = Arc::new(Pool::new(server, size, lag, &self.clock, &self.metrics));
            let queue_max = if has_region { limits::REGION_QUEUE_MAX } else { limits::STANDBY_QUEUE_MAX };
            let standbys = server.standbys().map(|_| Arc::new(Standbys::new(queue_max)));
            Arc::new(Database { monitor: Arc::default(), pool, standbys, has_threads: Mutex::new(false) })
        });
        database.pool.add_set(set);
        database.clone()
    }

    /// For how much longer any database holds calls for a switchover.
    pub(crate) fn hold_left(&self) -> std::time::Duration {
        let by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        by_name.values().map(|database| database.pool.hold_left()).max().unwrap_or_default()
    }
}

/// Dropping it closes the connections and ends the threads, without waiting for one that is connecting.
pub(crate) struct Database {
    pub(super) pool: Arc<Pool>,
    pub(super) monitor: Arc<Monitor>,
    /// Present if the URL lists several hosts.
    pub(crate) standbys: Option<Arc<Standbys>>,
    has_threads: Mutex<bool>,
}

impl Database {
    /// Reports other processes' commits to a shard, until the result is dropped.
    pub(crate) fn watch(&self, core: &Arc<Core>, schema: &str) -> io::Result<Watch> {
        let mut has_threads = self.has_threads.lock().unwrap_or_else(PoisonError::into_inner);
        if !*has_threads {
            self.start_standby_readers()?;
            self.monitor.start(&self.pool)?;
            *has_threads = true;
            saved::keep_saving(&self.monitor)?;
            self.await_lag()?;
        }
        Ok(self.monitor.watch(core, schema))
    }

    /// Opens the connections that are kept to another region.
    pub(crate) fn warm_up(&self, set: &'static str) {
        // Two calls at once would each open as many.
        let _alone = self.has_threads.lock().unwrap_or_else(PoisonError::into_inner);
        self.pool.warm_up(set);
    }

    pub(crate) fn lag(&self) -> Option<Arc<Lag>> {
        self.pool.lag.clone()
    }

    /// An unknown lag holds writes, so a process that has just started waits for the first measurement.
    fn await_lag(&self) -> io::Result<()> {
        let Some(lag) = &self.pool.lag else { return Ok(()) };
        self.pool.watch_standbys()?;
        (0..LAG_CHECKS_MAX)
            .take_while(|_| lag.holds_writes())
            .for_each(|_| thread::sleep(limits::WATCH_EVERY));
        Ok(())
    }

    fn start_standby_readers(&self) -> io::Result<()> {
        let (Some(standbys), Some(server)) = (&self.standbys, self.pool.server.standbys()) else {
            return Ok(());
        };
        let readers =
            if server.region().is_some() { limits::READERS_REGION } else { limits::READERS_STANDBY };
        (0..readers).try_for_each(|i| {
            let connection = StandbyConnection::new(&server, &self.pool);
            let reader = StandbyReader::new(standbys, connection, &self.pool.clock);
            thread::Builder::new().name(format!("standby-{i}")).spawn(|| reader.run()).map(drop)
        })
    }

    /// A connection for opening a shard, unless this is the first shard in the database.
    pub(super) fn checkout_if_watched(&self, set: &'static str, deadline: Mono) -> Option<Lease> {
        let is_watched = *self.has_threads.lock().unwrap_or_else(PoisonError::into_inner);
        is_watched.then(|| self.pool.checkout((set, Access::Write), deadline).ok())?
    }

    /// Closes the pool's connections, because they may lead to a server that must not be used.
    pub(super) fn discard_connections(&self) {
        self.pool.discard_all();
    }

    /// Checks out a connection for one of a shard's transactions. Also returns whether the connection is new
    /// to the shard.
    pub(super) fn checkout(
        &self,
        core: &Core,
        location: &SchemaLocation,
        access: Access,
        deadline: Mono,
    ) -> Result<(Lease, bool), CheckoutError> {
        let mut lease = self.pool.checkout((core.set, access), deadline)?;
        let is_new = lease.use_schema(&location.schema);
        let needs_mark = is_new && core.is_direct_use();
        // After a cutover every connection is new to the shard, so waiting would double each call's round trips.
        if needs_mark && self.pool.server.is_remote() {
            lease.queue_direct_use(&location.schema);
        } else if needs_mark {
            let locked =
                lease.mark_direct_use([&*location.schema], core.clock.now() + limits::CONNECT_TIME_MAX);
            locked.map_err(|_| CheckoutError::Server(location.server.no_response()))?;
        }
        Ok((lease, is_new))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.monitor.stop();
        self.standbys.iter().for_each(|standbys| standbys.close());
        self.pool.discard_unread();
    }
}
