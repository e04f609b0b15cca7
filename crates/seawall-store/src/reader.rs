//! A shard's reader threads, which run one short read transaction per request. On SQLite, requests that are queued
//! together share one.
//!
//! The transaction keeps a result consistent with its position. A deadline bounds it, so that a query with a
//! missing index cannot hold a reader or its snapshot for long.

mod standbys;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use seawall_net::wake_batch;
use seawall_policy::Mono;

use crate::limits;
use crate::queue::{Mark, Queue, TakeResult};
use crate::read_request::{ChangesError, ReadError, ReadKind, ReadRequest};
use crate::shard_core::Core;
use crate::sql::{postgres, sqlite};
use crate::types::{Event, Freshness, Position, ReadResponse, Sql};
use crate::value::{Rows, Value};

pub(crate) use standbys::{StandbyReader, StandbyRoute, Standbys};

/// Queue timeout of an idle reader. Closing the queue wakes it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// No further read joins a shared snapshot after this long, because the callers of the first may not have been woken.
const SHARE_TIME_MAX: Duration = Duration::from_millis(1);

impl ReadRequest {
    /// Passes the request to a standby if one is ready and the freshness allows it; otherwise returns it.
    pub(crate) fn offer(self, core: &Arc<Core>) -> Option<ReadRequest> {
        let is_allowed = match &self.kind {
            ReadKind::Rows { freshness, .. } => *freshness != Freshness::Primary,
            ReadKind::Changes { standby_from, .. } => standby_from.is_some(),
            ReadKind::Replayed(_) => true,
        };
        match &core.standbys {
            Some(route) if is_allowed => route.standbys.submit(core, self).err(),
            _ => Some(self),
        }
    }
}

/// A reader's database connection.
pub(crate) enum Engine {
    /// A SQLite file and, if its shard has moved, the connection to the new server.
    Sqlite(sqlite::ReadConnection, Option<Box<postgres::ReadConnection>>),
    Postgres(Box<postgres::ReadConnection>),
}

impl Engine {
    /// Runs `query`, and repeats it at the new location if the shard has moved. A moved shard leaves no
    /// tables behind, so the query fails at the old one.
    fn query_following_moves<T, E>(&mut self, query: impl Fn(&mut Engine) -> Result<T, E>) -> Result<T, E> {
        for _ in 1..limits::READ_LOCATIONS_MAX {
            let result = query(self);
            if result.is_ok() || !self.follow_move() {
                return result;
            }
        }
        query(self)
    }

    /// After a failure, switches to the shard's new location. Returns whether there is one to try.
    fn follow_move(&mut self) -> bool {
        let Engine::Sqlite(file, remote) = self else { return false };
        if remote.is_some() {
            return remote.take_if(|remote| remote.should_return_to_file()).is_some();
        }
        *remote = file.follow_move().map(Box::new);
        // The shard may have just moved back.
        std::mem::take(&mut file.was_inactive) || remote.is_some()
    }

    fn rows(
        &mut self,
        deadline: Mono,
        sql: &'static Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        self.query_following_moves(|engine| match engine {
            Engine::Sqlite(connection, None) => connection.rows(deadline, sql, args),
            Engine::Postgres(connection) | Engine::Sqlite(_, Some(connection)) => {
                connection.rows(deadline, sql, args)
            }
        })
    }

    fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        self.query_following_moves(|engine| match engine {
            Engine::Sqlite(connection, None) => connection.changes(deadline, from, max),
            Engine::Postgres(connection) | Engine::Sqlite(_, Some(connection)) => {
                connection.changes(deadline, from, max)
            }
        })
    }

    /// The newest committed position.
    fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        self.query_following_moves(|engine| match engine {
            Engine::Sqlite(connection, None) => connection.newest(deadline),
            Engine::Postgres(connection) | Engine::Sqlite(_, Some(connection)) => connection.newest(deadline),
        })
    }

    fn share_snapshot(&mut self, is_shared: bool) {
        if let Engine::Sqlite(connection, _) = self {
            connection.share_snapshot(is_shared);
        }
    }

    fn is_file(&self) -> bool {
        matches!(self, Engine::Sqlite(_, None))
    }

    /// How often to recheck reads that wait for an uncommitted position.
    fn recheck_interval(&self) -> Duration {
        match self {
            Engine::Sqlite(_, None) => limits::BEHIND_PAUSE,
            Engine::Postgres(_) | Engine::Sqlite(_, Some(_)) => limits::BEHIND_PAUSE_REMOTE,
        }
    }
}

pub(crate) struct Reader {
    core: Arc<Core>,
    engine: Engine,
    /// Reads waiting for an uncommitted position, parked here so that they do not block other reads. At most
    /// [`limits::READ_QUEUE_MAX`].
    parked: Vec<(Position, ReadRequest)>,
    /// When to recheck the parked reads.
    recheck_at: Mono,
    /// Per-shard metrics.
    readers: Gauge,
    busy_seconds: Counter<f64, AtomicU64>,
}

impl Reader {
    pub(crate) fn new(core: &Arc<Core>, engine: Engine) -> Reader {
        let shard = [("shard", core.name.clone())];
        let readers = core.metrics.readers.get_or_create_owned(&shard);
        let busy_seconds = core.metrics.readers_busy_seconds.get_or_create_owned(&shard);
        Reader { core: core.clone(), engine, parked: Vec::new(), recheck_at: Mono(0), readers, busy_seconds }
    }

    pub(crate) fn run(mut self) {
        self.readers.inc();
        self.serve();
        self.readers.dec();
    }

    fn serve(&mut self) {
        loop {
            let timeout = if self.parked.is_empty() { IDLE_TIMEOUT } else { self.engine.recheck_interval() };
            // A read of a file usually takes less time than waking a second thread.
            let take = if self.engine.is_file() { Queue::take_alone } else { Queue::take };
            match take(&self.core.reads, 1, usize::MAX, timeout) {
                TakeResult::Items(requests) => match self.core.reads.mark() {
                    Some(mark) if self.engine.is_file() => {
                        wake_batch::run(|| self.handle_together(requests, mark))
                    }
                    _ => self.handle_all(requests),
                },
                TakeResult::TimedOut => {}
                // Parked reads are dropped, so their callers get `ReadError::Lost`.
                TakeResult::Closed => return,
            }
            if !self.parked.is_empty() && self.core.clock.now() >= self.recheck_at {
                let requests = self.take_ready();
                self.handle_all(requests);
                self.recheck_at = self.core.clock.now() + self.engine.recheck_interval();
            }
        }
    }

    /// Removes the parked reads whose position is committed, whose deadline has passed or whose caller is
    /// gone. One query serves all of them.
    fn take_ready(&mut self) -> Vec<ReadRequest> {
        let now = self.core.clock.now();
        // If the engine cannot be read, only deadlines end the wait.
        let newest = self.engine.newest(now + limits::POLL_TIME_MAX).unwrap_or_default();
        let is_outdated = self.core.is_outdated();
        let is_ready = |(at_least, request): &mut (Position, ReadRequest)| {
            is_outdated || *at_least <= newest || now >= request.deadline || request.is_abandoned()
        };
        self.parked.extract_if(.., is_ready).map(|(_, request)| request).collect()
    }

    /// Handles `first` and the requests before `mark` in one snapshot. All were made before it begins, so it has every
    /// commit that their callers can know of. They are taken one by one, so that a slow one leaves the rest to other
    /// readers.
    fn handle_together(&mut self, first: Vec<ReadRequest>, mark: Mark) {
        let until = self.core.clock.now() + SHARE_TIME_MAX;
        self.engine.share_snapshot(true);
        self.handle_all(first);

        while self.engine.is_file()
            && self.core.clock.now() < until
            && let Some(request) = self.core.reads.take_before(mark)
        {
            self.handle_all([request]);
        }
        self.engine.share_snapshot(false);
        self.core.reads.ask_for_help();
    }

    /// A panic loses only the requests being handled.
    fn handle_all(&mut self, requests: impl IntoIterator<Item = ReadRequest>) {
        let round = AssertUnwindSafe(|| requests.into_iter().for_each(|request| self.handle(request)));
        if catch_unwind(round).is_err() {
            tracing::error!(shard = self.core.name, "reader panicked; continuing with the next request");
        }
    }

    fn handle(&mut self, request: ReadRequest) {
        if request.is_abandoned() {
            return;
        }
        if self.core.is_outdated() {
            return request.reject(ReadError::Busy);
        }
        let started = self.core.clock.now();
        let is_ok = match request.kind {
            ReadKind::Rows { freshness, sql, args, reply } => {
                let result = self.engine.rows(request.deadline, sql, &args);
                let at_least = freshness.at_least();
                if matches!(&result, Ok(response) if response.at < at_least) {
                    let kind = ReadKind::Rows { freshness, sql, args, reply };
                    return self.park(at_least, ReadRequest { deadline: request.deadline, kind });
                }
                let is_ok = result.is_ok();
                // Here and below, the send fails only if the caller has stopped waiting.
                let _ = reply.send(result);
                is_ok
            }
            ReadKind::Replayed(_) => return,
            ReadKind::Changes { from, max, reply, .. } => {
                let result = self.engine.changes(request.deadline, from, max);
                let is_ok = result.is_ok();
                let _ = reply.send(result);
                is_ok
            }
        };
        let metrics = &self.core.metrics;
        let seconds = self.core.clock.now().since(started).as_secs_f64();
        metrics.read_seconds.observe(seconds);
        self.busy_seconds.inc_by(seconds);
        let counter = if is_ok { &metrics.reads } else { &metrics.read_failures };
        counter.inc();
    }

    /// Parks a read whose position is still being committed.
    fn park(&mut self, at_least: Position, request: ReadRequest) {
        if self.core.clock.now() >= request.deadline {
            return request.reject(ReadError::Deadline);
        }
        if self.parked.len() >= limits::READ_QUEUE_MAX {
            return request.reject(ReadError::Busy);
        }
        self.parked.push((at_least, request));
    }
}
