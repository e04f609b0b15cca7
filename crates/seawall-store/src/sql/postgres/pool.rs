//! The connections to one database, shared by all shards of the process.
//!
//! A thread checks a connection out for one transaction. The most recently used one is reused first, so the
//! surplus after a burst grows old and is closed. When one connection finds the server gone, all others are
//! discarded too: after a restart or a failover each would otherwise cost a caller its deadline.
//!
//! A timeout does not tell a lost server from a slow one, and logins would make a slow one slower. So the connections
//! that have not just had a response are set aside and probed. Those that respond are used again.
//!
//! During a switchover a checkout waits for the new primary instead of failing. The shards' queues bound the number
//! of calls that wait behind it.

mod race;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::VecDeque;
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::future::{OptionFuture, join, select};
use seawall_policy::{Clock, Mono};
use tokio::sync::oneshot;

use self::race::{Login, Winner};
use self::usage::Usage;
use super::budget::{Access, Budget, Class};
use super::server::{Lag, Server, ServerError, ServerErrorKind};
use super::session::{Probe, ProbeState, Session};
use crate::limits;
use crate::metrics::Metrics;

/// Connections of the budget that are not pooled: the monitor's, and the one that opens a set.
const UNPOOLED: usize = 2;

/// Logins in progress. Each costs the server a process, a TLS handshake and a password check. If all threads log in at
/// once, a busy server completes none of them within `connect_timeout`, and they start again for good.
const LOGINS_MAX: usize = 2;

/// How often a waiting thread checks its deadline.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A connection that was idle for longer is checked before use. The check is a system call, not a query.
const CHECK_AFTER: Duration = Duration::from_millis(10);

/// A connection with a response this recent stays in use after another's timeout. Half of [`limits::POLL_TIME_MAX`], so
/// that the response came well after the other's silence began.
const RECENT_RESPONSE: Duration = Duration::from_millis(500);

/// How often a held checkout tries again, in case the old primary comes back. It learns of a promotion at once.
const HELD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    pub(super) server: Server,
    pub(super) clock: Arc<dyn Clock>,
    /// Present if the process has a region and may write.
    pub(super) lag: Option<Arc<Lag>>,
    metrics: Metrics,
    state: Mutex<State>,
    /// Wakes the checkouts that wait for an idle connection or for their turn to log in.
    turn: Condvar,
}

struct State {
    budget: Budget<Thread>,
    /// With the time each was last used, oldest first.
    idle: Vec<(Session, Mono)>,
    usage: Usage,
    /// Connections that are not used until they respond. A login closes those that exceed the budget.
    probes: Vec<Probe>,
    /// Raised when the server is lost. Connections from earlier generations are not reused.
    generation: u64,
    logins: usize,
    /// Logins to another region whose checkouts have taken a returned connection instead, oldest first.
    background_logins: VecDeque<Login>,
    /// Checkouts that wait for such a login or a returned connection.
    racers: usize,
    /// Raised when a login gets no response. The checkouts that waited behind it fail with it.
    unanswered_logins: u64,
    /// Dropping it ends the thread that watches the standbys.
    watcher: Option<oneshot::Sender<()>>,
}

impl State {
    /// Makes the connections idle whose probe or background login has ended well.
    fn collect(&mut self, now: Mono) {
        for probe in std::mem::take(&mut self.probes) {
            match probe.check(now) {
                ProbeState::Waiting(probe) => self.probes.push(probe),
                ProbeState::Passed(session) => self.idle.push((*session, now)),
                ProbeState::Failed => {}
            }
        }

        // A checkout that needs a connection logs in again, and reports the error.
        self.background_logins.retain(|login| match login.result() {
            Ok(Ok(mut session)) => {
                session.driver.catch_up();
                self.idle.push((session, now));
                false
            }
            Ok(Err(_)) => false,
            Err(error) => error == TryRecvError::Empty,
        });
    }

    /// Like [`State::next_generation`], but first reads what the connections have received. The one that found the
    /// server gone may have missed the shutdown error, and a server that has exited cannot repeat it.
    fn discard_all(&mut self, now: Mono) -> Vec<(Session, Mono)> {
        self.collect(now);
        self.idle.iter_mut().for_each(|(session, _)| session.driver.catch_up());
        self.next_generation()
    }

    /// Starts a new generation, and returns the idle connections of the old one.
    fn next_generation(&mut self) -> Vec<(Session, Mono)> {
        self.generation += 1;
        self.probes.clear();
        self.background_logins.clear();
        std::mem::take(&mut self.idle)
    }
}

/// Why there is no connection.
pub(super) enum CheckoutError {
    /// The budget stayed exhausted, or other logins were in progress, until the deadline.
    Busy,
    Server(ServerError),
}

impl Pool {
    pub(super) fn new(
        server: &Server,
        size: usize,
        lag: Option<Arc<Lag>>,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> Pool {
        let state = State {
            budget: Budget::new(size - UNPOOLED),
            idle: Vec::new(),
            usage: Usage::new(),
            probes: Vec::new(),
            generation: 0,
            logins: 0,
            background_logins: VecDeque::new(),
            racers: 0,
            unanswered_logins: 0,
            watcher: None,
        };
        Pool {
            server: server.clone(),
            clock: clock.clone(),
            lag,
            metrics: metrics.clone(),
            state: Mutex::new(state),
            turn: Condvar::new(),
        }
    }

    pub(super) fn add_set(&self, set: &'static str) {
        self.lock().budget.add_set(set);
    }

    /// Whether any thread waits for a connection of the budget.
    pub(super) fn has_waiters(&self) -> bool {
        self.lock().budget.is_waiting(|_| true)
    }

    /// The primary's timeline, if the URL has standbys; 0 until it is known. Each promotion starts a new one.
    pub(super) fn timeline(&self) -> i64 {
        self.server.primary().map_or(0, |primary| primary.timeline())
    }

    /// For how much longer calls are held for a switchover.
    pub(super) fn hold_left(&self) -> Duration {
        self.server.primary().map_or(Duration::ZERO, |primary| primary.hold_left(self.clock.now()))
    }

    /// Waits for a connection. Connecting may take longer than the deadline, if a host is silent.
    pub(super) fn checkout(self: &Arc<Pool>, class: Class, deadline: Mono) -> Result<Lease, CheckoutError> {
        self.take_permit(class, deadline)?;
        let mut lease = Lease { pool: self.clone(), class, generation: 0, session: None, is_reusable: false };
        loop {
            let mut state = self.wait_for_turn(deadline)?;
            lease.generation = state.generation;
            let Some((mut session, used_at)) = state.idle.pop() else {
                let races = self.server.is_remote() && self.hold_left().is_zero();
                let inherited = if races { state.background_logins.pop_front() } else { None };
                let room = state.budget.free().saturating_sub(state.background_logins.len());
                state.probes.truncate(room);
                if !races {
                    state.logins += 1;
                    break;
                }

                drop(state);
                let is_inherited = inherited.is_some();
                match self.race(inherited, lease.generation) {
                    Some(Winner::Idle) => continue,
                    // It may have begun before the server came back.
                    Some(Winner::Login(result))
                        if result.is_err() && is_inherited && self.clock.now() < deadline =>
                    {
                        continue;
                    }
                    // After a failure that has started a hold, the checkout waits for the new primary.
                    Some(Winner::Login(result)) if result.is_ok() || self.hold_left().is_zero() => {
                        lease.session = Some((*result).map_err(CheckoutError::Server)?);
                        return Ok(lease);
                    }
                    _ => self.lock().logins += 1,
                }
                break;
            };
            drop(state);
            if self.clock.now().since(used_at) > CHECK_AFTER {
                session.driver.catch_up();
            }
            if !session.driver.is_lost() {
                lease.session = Some(session);
                return Ok(lease);
            }
        }
        let login = self.connect_or_hold(deadline);
        self.end_login(login.as_ref().err());
        lease.session = Some(login.map_err(CheckoutError::Server)?);
        Ok(lease)
    }

    /// Waits until a connection is idle or a login may start. Logins to another region mostly wait for the network, so
    /// they are not limited.
    fn wait_for_turn(&self, deadline: Mono) -> Result<MutexGuard<'_, State>, CheckoutError> {
        let mut state = self.lock();
        let unanswered = state.unanswered_logins;
        if state.idle.is_empty() {
            state.collect(self.clock.now());
        }
        while state.idle.is_empty() && state.logins >= LOGINS_MAX && !self.server.is_remote() {
            if state.unanswered_logins != unanswered {
                return Err(CheckoutError::Server(self.server.no_response()));
            }
            if self.clock.now() >= deadline {
                return Err(CheckoutError::Busy);
            }
            let woken = self.turn.wait_timeout(state, DEADLINE_CHECK_INTERVAL);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            state.collect(self.clock.now());
        }
        Ok(state)
    }

    fn end_login(&self, error: Option<&ServerError>) {
        let is_unanswered = error.is_some_and(|error| error.kind == ServerErrorKind::NoResponse);
        let mut state = self.lock();
        state.logins -= 1;
        state.unanswered_logins += u64::from(is_unanswered && self.hold_left().is_zero());
        self.turn.notify_all();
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
        self.watch_standbys().map_err(|error| self.server.no_runtime(error))?;
        let started = self.clock.now();
        let session = Session::open_shared(&self.server, &self.clock)?;

        // A connection that a whole login has overtaken is stuck, or leads to another server.
        let mut state = self.lock();
        state.collect(self.clock.now());
        state.probes.retain(|probe| probe.sent_at > started);
        Ok(session)
    }

    fn connect_or_hold(&self, deadline: Mono) -> Result<Session, ServerError> {
        let may_wait = || !self.hold_left().is_zero() && self.clock.now() < deadline;
        loop {
            let timeline = self.timeline();
            let error = match self.connect() {
                Ok(session) => return Ok(session),
                Err(error) => error,
            };
            let retry_at = self.clock.now() + HELD_RETRY_INTERVAL;
            while may_wait() && self.timeline() == timeline && self.clock.now() < retry_at {
                thread::sleep(DEADLINE_CHECK_INTERVAL);
            }
            if !may_wait() {
                return Err(error);
            }
        }
    }

    /// Starts the thread that notices promotions and measures the lag, unless it runs or the URL has only one host.
    pub(super) fn watch_standbys(&self) -> io::Result<()> {
        let mut state = self.lock();
        if state.watcher.as_ref().is_some_and(|stop| !stop.is_closed()) || self.server.primary().is_none() {
            return Ok(());
        }
        let (server, clock, (stop, stopped)) = (self.server.clone(), self.clock.clone(), oneshot::channel());
        let lag = self.lag.clone();
        thread::Builder::new().name("store-promotion".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let measuring = OptionFuture::from(lag.as_deref().map(Lag::watch));
                    runtime.block_on(select(pin!(join(server.watch_standbys(&*clock), measuring)), stopped));
                    runtime.shutdown_background();
                }
                Err(error) => tracing::error!(%server, %error, "cannot watch the standbys for a promotion"),
            }
        })?;
        state.watcher = Some(stop);
        Ok(())
    }

    /// Opens the connections that are kept while idle, if the primary is in another region. A login takes about ten round
    /// trips, which may be longer than a caller waits.
    pub(super) fn warm_up(self: &Arc<Pool>, set: &'static str) {
        if !self.server.is_remote() {
            return;
        }
        let checkout = || self.checkout((set, Access::Read), self.clock.now()).ok();
        // The callers that need them report any failure.
        thread::scope(|scope| {
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, checkout).ok();
            let threads = Vec::from_iter((0..limits::IDLE_CONNECTIONS_KEPT).filter_map(spawn));
            // All are held until the last is open, or a checkout would take another's connection.
            let leases = Vec::from_iter(threads.into_iter().filter_map(|thread| thread.join().ok()?));
            leases.into_iter().for_each(Lease::release);
        });
    }

    /// Closes the connections that have been idle for too long. A login to another region is slow, so a few of those
    /// are kept for good. For such a primary, and under load, the surplus outlasts the pauses between bursts.
    pub(super) fn close_idle(&self) {
        let now = self.clock.now();
        let mut state = self.lock();
        state.collect(now);

        let surplus = state.idle.len().saturating_sub(limits::IDLE_CONNECTIONS_KEPT);
        let is_remote = self.server.is_remote();
        let keeps_surplus = is_remote || state.usage.is_busy(now);
        let is_expired = |(at, (_, used_at)): &(usize, &(Session, Mono))| {
            let is_surplus = *at < surplus;
            let timeout = if is_surplus && !keeps_surplus {
                limits::SURPLUS_IDLE_MAX
            } else {
                limits::CONNECTION_IDLE_MAX
            };
            now.since(*used_at) >= timeout && (is_surplus || !is_remote)
        };
        let count = state.idle.iter().enumerate().take_while(is_expired).count();
        let _closed: Vec<_> = state.idle.drain(..count).collect();
        drop(state);
    }

    /// Closes the idle connections now, and the others when they are returned.
    pub(super) fn discard_all(&self) {
        let mut state = self.lock();
        let _closed = state.discard_all(self.clock.now());
        drop(state);
    }

    /// Like [`Pool::discard_all`], but reads nothing, so it may be called inside a runtime.
    pub(super) fn discard_unread(&self) {
        let mut state = self.lock();
        let _closed = state.next_generation();
        drop(state);
    }

    /// Probes the idle connections that have had no recent response.
    pub(super) fn probe_quiet(&self) {
        let now = self.clock.now();
        let mut state = self.lock();
        let is_quiet = |session: &Session| now.since(session.driver.link.responded_at) > RECENT_RESPONSE;
        let quiet: Vec<_> = state.idle.extract_if(.., |(session, _)| is_quiet(session)).collect();
        state.probes.extend(quiet.into_iter().map(|(session, _)| Probe::new(session, now)));
        state.collect(now);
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

    /// Returns the connection to the pool if its outstanding responses arrive soon. The end of its transaction must
    /// have been sent.
    pub(super) fn release_after_timeout(mut self) {
        let Some(session) = self.session.take_if(|session| !session.is_lost()) else { return };
        if session.is_silent() {
            self.pool.probe_quiet();
        }

        let now = self.pool.clock.now();
        let mut state = self.pool.lock();
        if state.generation == self.generation {
            state.probes.push(Probe::new(session, now));
            state.collect(now);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let is_lost = self.session.as_ref().is_some_and(Session::is_lost);
        if self.session.take_if(|session| session.is_silent()).is_some() {
            self.pool.probe_quiet();
        }
        // Closed before the permit is returned, so that the budget holds.
        let mut session = self.session.take().filter(|_| self.is_reusable && !is_lost);
        let mut state = self.pool.lock();
        let is_current = state.generation == self.generation;
        if let Some(session) = session.take_if(|_| is_current) {
            let now = self.pool.clock.now();
            state.idle.push((session, now));
            state.usage.record(now);
            if state.logins >= LOGINS_MAX || state.racers > 0 {
                self.pool.turn.notify_one();
            }
        }
        drop(session);
        if is_lost && is_current {
            state.discard_all(self.pool.clock.now());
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
