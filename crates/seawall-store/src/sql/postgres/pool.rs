//! The connections to one database, shared by all shards of the process.
//!
//! A thread checks a connection out for one transaction. The most recently used one is reused first, so the
//! surplus after a burst grows old and is closed. When one connection finds the server gone, all others are
//! discarded too: after a restart or a failover each would otherwise cost a caller its deadline.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use seawall_policy::{Clock, Mono};

use super::budget::{Budget, Class};
use super::driver::TimedOut;
use super::server::{Server, ServerError};
use super::session::{Session, call_no_args};
use super::transaction::first_int;
use crate::limits;
use crate::metrics::Metrics;
use crate::types::Sql;

/// Connections of the budget that are not pooled: the monitor's, and the one that opens a set.
const UNPOOLED: usize = 2;

/// How often a waiting thread checks its deadline.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A connection that was idle for longer is checked before use. The check is a system call, not a query.
const CHECK_AFTER: Duration = Duration::from_millis(10);

/// The primary's timeline: the first eight digits of its WAL file names.
const TIMELINE: Sql = Sql {
    name: "the primary's timeline",
    text: "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int8",
};

pub(super) struct Pool {
    pub(super) server: Server,
    pub(super) clock: Arc<dyn Clock>,
    metrics: Metrics,
    /// The primary's timeline, if the URL has standbys; 0 until it is known. Each promotion starts a new one.
    timeline: Option<AtomicI64>,
    state: Mutex<State>,
}

struct State {
    budget: Budget<Thread>,
    /// With the time each was last used, oldest first.
    idle: Vec<(Session, Mono)>,
    /// Raised when the server is lost. Connections from earlier generations are not reused.
    generation: u64,
}

/// Why there is no connection.
pub(super) enum CheckoutError {
    /// The budget stayed exhausted until the deadline.
    Busy,
    Server(ServerError),
}

impl Pool {
    pub(super) fn new(server: &Server, size: usize, clock: &Arc<dyn Clock>, metrics: &Metrics) -> Pool {
        let state = State { budget: Budget::new(size - UNPOOLED), idle: Vec::new(), generation: 0 };
        Pool {
            server: server.clone(),
            clock: clock.clone(),
            metrics: metrics.clone(),
            timeline: server.standbys().map(|_| AtomicI64::new(0)),
            state: Mutex::new(state),
        }
    }

    pub(super) fn add_set(&self, set: &'static str) {
        self.lock().budget.add_set(set);
    }

    pub(super) fn timeline(&self) -> i64 {
        self.timeline.as_ref().map_or(0, |timeline| timeline.load(Ordering::Acquire))
    }

    /// Waits for a connection. Connecting may take longer than the deadline, if the first hosts are silent.
    pub(super) fn checkout(self: &Arc<Pool>, class: Class, deadline: Mono) -> Result<Lease, CheckoutError> {
        self.take_permit(class, deadline)?;
        let mut lease = Lease { pool: self.clone(), class, generation: 0, session: None, is_reusable: false };
        loop {
            let mut state = self.lock();
            lease.generation = state.generation;
            let Some((mut session, used_at)) = state.idle.pop() else { break };
            drop(state);
            if self.clock.now().since(used_at) > CHECK_AFTER {
                session.driver.catch_up();
            }
            if !session.driver.is_lost() {
                lease.session = Some(session);
                return Ok(lease);
            }
        }
        lease.session = Some(self.connect().map_err(CheckoutError::Server)?);
        Ok(lease)
    }

    fn take_permit(&self, class: Class, deadline: Mono) -> Result<(), CheckoutError> {
        let mut state = self.lock();
        if state.budget.try_take(class) {
            return Ok(());
        }
        let (started, id) = (self.clock.now(), thread::current().id());
        let is_this = |thread: &Thread| thread.id() == id;
        state.budget.enqueue(class, thread::current());
        let result = loop {
            drop(state);
            thread::park_timeout(DEADLINE_CHECK_INTERVAL);
            state = self.lock();
            if !state.budget.is_waiting(is_this) {
                break Ok(());
            }
            if self.clock.now() >= deadline {
                state.budget.cancel(is_this);
                break Err(CheckoutError::Busy);
            }
        };
        self.metrics.connection_wait_seconds.inc_by(self.clock.now().since(started).as_secs_f64());
        result
    }

    /// Opens a connection to the primary, without a permit.
    pub(super) fn connect(&self) -> Result<Session, ServerError> {
        let mut session = Session::open_shared(&self.server, &self.clock)?;
        if let Some(timeline) = &self.timeline {
            let output = session.run(&[call_no_args(&TIMELINE)], self.clock.now() + limits::CONNECT_TIME_MAX);
            let results = output.map_err(|TimedOut| self.server.no_response())?.results;
            let found = results.first().and_then(|result| first_int(&result.rows));
            timeline.store(found.unwrap_or(0), Ordering::Release);
        }
        Ok(session)
    }

    /// Closes the connections that have been idle for too long.
    pub(super) fn close_idle(&self) {
        let now = self.clock.now();
        let mut state = self.lock();
        let surplus = state.idle.len().saturating_sub(limits::IDLE_CONNECTIONS_KEPT);
        let is_expired = |(at, (_, used_at)): &(usize, &(Session, Mono))| {
            let timeout = if *at < surplus { limits::SURPLUS_IDLE_MAX } else { limits::CONNECTION_IDLE_MAX };
            now.since(*used_at) >= timeout
        };
        let count = state.idle.iter().enumerate().take_while(is_expired).count();
        let _closed: Vec<_> = state.idle.drain(..count).collect();
        drop(state);
    }

    /// Closes the idle connections now, and the others when they are returned.
    pub(super) fn discard_all(&self) {
        let mut state = self.lock();
        state.generation += 1;
        let _closed = std::mem::take(&mut state.idle);
        drop(state);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A checked-out connection. Dropping it closes the connection, which rolls back its transaction.
pub(super) struct Lease {
    pool: Arc<Pool>,
    class: Class,
    generation: u64,
    /// `None` only while connecting and dropping.
    session: Option<Session>,
    is_reusable: bool,
}

impl Lease {
    /// Returns the connection to the pool. Its transaction must have ended.
    pub(super) fn release(mut self) {
        self.is_reusable = true;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let is_lost = self.session.as_ref().is_some_and(Session::is_lost);
        // Closed before the permit is returned, so that the budget holds.
        let mut session = self.session.take().filter(|_| self.is_reusable && !is_lost);
        let mut state = self.pool.lock();
        let is_current = state.generation == self.generation;
        if let Some(session) = session.take_if(|_| is_current) {
            state.idle.push((session, self.pool.clock.now()));
        }
        drop(session);
        if is_lost && is_current {
            state.generation += 1;
            state.idle.clear();
        }
        state.budget.give_back(self.class, |thread| thread.unpark());
    }
}

impl Deref for Lease {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.session.as_ref().expect("a lease has a connection")
    }
}

impl DerefMut for Lease {
    fn deref_mut(&mut self) -> &mut Session {
        self.session.as_mut().expect("a lease has a connection")
    }
}
