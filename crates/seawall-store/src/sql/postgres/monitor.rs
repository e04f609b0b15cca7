//! One thread and one connection per database that report other processes' commits to all its shards.
//!
//! Each round is one transaction that reads every shard's position. It doubles as the heartbeat: a round
//! without a response makes the pool probe the connections that have had none either. Rounds are at least
//! [`limits::WATCH_EVERY`] apart, with one exception (see `poll_pace`), and one runs
//!
//! - when another process sends a notification, which it does after committing events;
//! - to send that notification, if the writer has left it to the monitor;
//! - at that minimum interval for a while after finding events that were not announced, as happens through a
//!   pooler or beside an older build;
//! - otherwise every [`limits::HEARTBEAT_EVERY`], or [`limits::POLL_EVERY`] if notifications do not arrive or the
//!   primary is in another region.
//!
//! For shards with selective readers, the same query returns the [headers](crate::headers) of the new events, and
//! [some bodies](crate::prefetch).
//!
//! A notification is only a hint, so a lost one delays changes and never hides them.
//!
//! The monitor also keeps the process registered in its shards, and vouches for them after a promotion (see
//! `history`). It therefore polls for as long as a shard is in use, even without subscribers.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::Mono;
use tokio::sync::Notify;

use super::driver::TimedOut;
use super::failure::{Failure, is_inactive, is_lock_timeout};
use super::fast_poll::FastPoll;
use super::history::{self, Source, Stamp};
use super::poll_pace::PollPace;
use super::pool::Pool;
use super::replica;
use super::session::Session;
use super::transaction::Abort;
use crate::prefetch::Prefetch;
use crate::shard_core::Core;
use crate::types::Position;
use crate::value::{Row, Rows, Value};
use crate::{headers, limits};

const NOTIFY: &str = "NOTIFY seawall_changes";
const LISTEN: &str = "LISTEN seawall_changes";

/// The lock timeout keeps a shard that a move or a migration has locked from delaying the others. From about 30
/// shards, the query's estimated cost would start JIT compilation, which turns 5 ms into 300.
const BEGIN: &str = "BEGIN; SET LOCAL lock_timeout = 100; SET LOCAL jit = off";
/// A notification or a registration need not be durable, and must not wait for a standby. The level is set last,
/// because a poll reports the one that writers have.
const COMMIT: &str = "SET LOCAL synchronous_commit = off; COMMIT";

/// Shards per query. Each takes six entries in the server's lock table, which has 6,400 by default.
const SHARDS_PER_QUERY: usize = 256;

/// How long a replaced shard is left out of the rounds. Each poll of it fails and delays the next round, and its set
/// stays open for several seconds.
const REPLACED_POLL_PAUSE: Duration = Duration::from_secs(10);

/// The handle of a monitor thread.
#[derive(Default)]
pub(super) struct Monitor {
    shards: Mutex<Vec<Arc<Watched>>>,
    /// Statements that end the registrations of closed shards. They stay here until they were tried.
    leaving: Mutex<Vec<String>>,
    has_left: Condvar,
    is_poll_due: AtomicBool,
    is_announcement_due: AtomicBool,
    is_stopped: AtomicBool,
    /// Wakes the thread while it waits on its connection; without one it is parked.
    wake: Notify,
    thread: OnceLock<Thread>,
}

struct Watched {
    core: Arc<Core>,
    schema: String,
    /// Its last poll failed, so it is polled alone, where it cannot fail the others.
    is_isolated: AtomicBool,
    /// When a poll last failed because the shard is inactive.
    inactive_at: Mutex<Option<Mono>>,
}

impl Watched {
    fn inactive_at(&self) -> MutexGuard<'_, Option<Mono>> {
        self.inactive_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_paused(&self, now: Mono) -> bool {
        self.core.is_outdated() && self.inactive_at().is_some_and(|at| now.since(at) < REPLACED_POLL_PAUSE)
    }
}

/// What one poll reads of a shard's new events.
struct EventRequest {
    headers_after: Option<Position>,
    bodies: Option<Prefetch>,
}

impl EventRequest {
    /// Nothing is prefetched from another region, because the reader may have a standby in its own.
    fn new(core: &Core, pool: &Pool) -> EventRequest {
        let bodies = if pool.server.is_remote() { None } else { core.prefetcher.begin() };
        EventRequest { headers_after: core.headers.end(), bodies }
    }
}

/// A shard's registration with a monitor.
pub(crate) struct Watch {
    monitor: Arc<Monitor>,
    shard: Arc<Watched>,
}

impl Watch {
    pub(crate) fn shares_monitor(&self, other: &Watch) -> bool {
        Arc::ptr_eq(&self.monitor, &other.monitor)
    }

    pub(crate) fn poll_now(&self) {
        self.monitor.raise(&self.monitor.is_poll_due);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.monitor.shards().retain(|shard| !Arc::ptr_eq(shard, &self.shard));
        let Watched { core, schema, .. } = &*self.shard;
        core.tail.record_failure();
        // An outdated set is opened again under the same registration.
        if core.is_outdated() {
            return;
        }
        history::saved::save_last(&core.databases.witness_dir, schema, &core.witness);
        let monitor = &self.monitor;
        monitor.leaving().extend(history::leave_sql(schema, &core.witness));
        // After its last shard the process may be about to exit.
        if core.file.is_none() && monitor.shards().is_empty() {
            self.poll_now();
            drop(
                monitor
                    .has_left
                    .wait_timeout_while(monitor.leaving(), limits::POLL_TIME_MAX, |left| !left.is_empty()),
            );
        }
    }
}

impl Monitor {
    /// The shards that it watches, by schema.
    pub(super) fn cores(&self) -> Vec<(String, Arc<Core>)> {
        self.shards().iter().map(|shard| (shard.schema.clone(), shard.core.clone())).collect()
    }

    pub(super) fn start(self: &Arc<Monitor>, pool: &Arc<Pool>) -> io::Result<()> {
        let poller = Poller {
            monitor: self.clone(),
            pool: pool.clone(),
            session: None,
            used_at: Mono(0),
            renew_at: Some(pool.clock.now() + limits::REGISTRATION_EVERY),
            fast_poll: FastPoll::default(),
            pace: PollPace::default(),
            is_failing: false,
        };
        let thread = thread::Builder::new().name("store-monitor".to_owned()).spawn(|| poller.run())?;
        self.thread.get_or_init(|| thread.thread().clone());
        Ok(())
    }

    pub(super) fn watch(self: &Arc<Monitor>, core: &Arc<Core>, schema: &str) -> Watch {
        let is_isolated = AtomicBool::new(false);
        let shard = Arc::new(Watched {
            core: core.clone(),
            schema: schema.to_owned(),
            is_isolated,
            inactive_at: Mutex::default(),
        });
        self.shards().push(shard.clone());
        Watch { monitor: self.clone(), shard }
    }

    /// Tells other processes that events were committed.
    pub(super) fn announce(&self) {
        self.raise(&self.is_announcement_due);
    }

    pub(super) fn stop(&self) {
        self.raise(&self.is_stopped);
    }

    fn leaving(&self) -> MutexGuard<'_, Vec<String>> {
        self.leaving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn raise(&self, flag: &AtomicBool) {
        if !flag.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
            self.thread.get().into_iter().for_each(Thread::unpark);
        }
    }

    fn shards(&self) -> MutexGuard<'_, Vec<Arc<Watched>>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The monitor thread's state.
struct Poller {
    monitor: Arc<Monitor>,
    pool: Arc<Pool>,
    session: Option<Session>,
    /// When a shard was last followed, read or written.
    used_at: Mono,
    /// When to renew the registrations; `None` while the process is idle and has ended them.
    renew_at: Option<Mono>,
    fast_poll: FastPoll,
    pace: PollPace,
    is_failing: bool,
}

impl Poller {
    fn run(mut self) {
        while !self.monitor.is_stopped.load(Ordering::Acquire) {
            self.pool.close_idle();
            let started = self.pool.clock.now();
            let interval = self.step(started);
            let prefetches = self.monitor.shards().iter().any(|shard| shard.core.prefetcher.has_reader());
            thread::sleep(self.pace.pause(self.pool.clock.now().since(started), prefetches));

            let timeout = interval.saturating_sub(limits::WATCH_EVERY);
            match &mut self.session {
                Some(session) => session.driver.wait_for_notification(&self.monitor.wake, timeout),
                None => thread::park_timeout(timeout),
            }
        }
        self.leave();
    }

    /// Ends the registrations that are waiting for it, with one attempt.
    fn leave(&mut self) {
        let statements = self.monitor.leaving().clone();
        if statements.is_empty() {
            return;
        }
        self.session = self.session.take().or_else(|| connect(&self.pool, &mut self.pace).ok());
        let deadline = self.pool.clock.now() + limits::POLL_TIME_MAX;
        self.session.take_if(|session| {
            statements
                .chunks(SHARDS_PER_QUERY)
                .any(|chunk| update_registrations(session, chunk, deadline).is_err())
        });
        self.monitor.leaving().drain(..statements.len());
        self.monitor.has_left.notify_all();
        // A moved shard's watch may have been replaced by another.
        self.renew_at = self.renew_at.map(|_| Mono(0));
    }

    /// Runs a round if any shard needs one. Returns the time until the next.
    fn step(&mut self, now: Mono) -> Duration {
        // Before listing the shards, so that this round cannot register one that has just left.
        self.leave();
        let shards = self.monitor.shards().clone();
        let announce = self.monitor.is_announcement_due.swap(false, Ordering::AcqRel);
        let is_requested = self.monitor.is_poll_due.swap(false, Ordering::AcqRel);
        let link = self.session.as_mut().map(|session| &mut session.driver.link);
        let is_notified = link.is_some_and(|link| std::mem::take(&mut link.is_notified));
        let is_used = |shard: &&Arc<Watched>| shard.core.witness.take_used() || shard.core.is_watched();
        if shards.iter().filter(is_used).count() > 0 || announce || is_requested {
            self.used_at = now;
        }
        let is_idle = now.since(self.used_at) >= limits::CONNECTION_IDLE_MAX;
        if is_idle && self.renew_at.take().is_some() {
            let leave = |shard: &Arc<Watched>| history::leave_sql(&shard.schema, &shard.core.witness);
            self.monitor.leaving().extend(shards.iter().filter_map(leave));
            self.leave();
        }
        if is_idle || shards.is_empty() {
            self.session = None;
            return limits::HEARTBEAT_EVERY;
        }
        let result = self.round(&shards, announce);
        self.log_change(result.as_ref().err());
        let Ok(has_new_events) = result else {
            shards.iter().for_each(|shard| shard.core.tail.record_failure());
            match self.session.take() {
                // A process that only reads may go on to another host, and the pool must follow.
                Some(session) if session.is_silent() && !self.pool.server.is_read_only() => {
                    self.pool.probe_quiet();
                }
                Some(_) => self.pool.discard_all(),
                None => {}
            }
            return limits::CONNECT_PAUSE_MAX;
        };
        shards
            .iter()
            .for_each(|shard| shard.core.is_distant.store(self.pace.is_distant(), Ordering::Relaxed));
        let link = self.session.as_ref().map(|session| &session.driver.link);
        if is_notified || (announce && link.is_some_and(|link| link.has_echo)) {
            self.fast_poll.record_announcement(now);
        }
        // The notification for these events may have arrived during the round.
        if has_new_events && !is_notified && !link.is_some_and(|link| link.is_notified) {
            self.fast_poll.record_events(now);
        }
        match link {
            _ if self.fast_poll.is_active(now) => limits::WATCH_EVERY,
            // The round trip between regions takes its share of the time for which a poll is valid.
            _ if self.pool.server.is_remote() => {
                limits::POLL_EVERY.saturating_sub(self.pool.clock.now().since(now))
            }
            Some(link) if link.has_echo => limits::HEARTBEAT_EVERY,
            _ => limits::POLL_EVERY,
        }
    }

    fn log_change(&mut self, error: Option<&String>) {
        let server = &self.pool.server;
        match (std::mem::replace(&mut self.is_failing, error.is_some()), error) {
            (false, Some(error)) => tracing::warn!(%server, error, "lost the database; reconnecting"),
            (true, None) => tracing::info!(%server, "database is back"),
            _ => {}
        }
    }

    /// Polls all shards. Returns whether another process has committed events.
    fn round(&mut self, shards: &[Arc<Watched>], mut announce: bool) -> Result<bool, String> {
        let begun = self.pool.clock.now();
        let session = match &mut self.session {
            Some(session) => session,
            none => none.insert(connect(&self.pool, &mut self.pace)?),
        };
        let time_max = time_after_login(self.pool.clock.now().since(begun));
        let deadline = || self.pool.clock.now() + time_max;
        let shards =
            Vec::from_iter(shards.iter().map(|shard| &**shard).filter(|shard| !shard.is_paused(begun)));
        if shards.is_empty() {
            // The round is still the heartbeat.
            let text = format!("{BEGIN}; {}", end_sql(announce));
            session.execute_by(&text, deadline()).map_err(no_response)?.map_err(|error| chain(&error))?;
            return Ok(false);
        }

        let is_followed_here = |shard: &&&Watched| shard.core.is_direct_use() && shard.core.is_watched();
        let named = shards.iter().filter(is_followed_here).map(|shard| &*shard.schema);
        session.mark_direct_use(named, deadline()).map_err(no_response)?;
        let (isolated, healthy): (Vec<&Watched>, Vec<&Watched>) =
            shards.into_iter().partition(|shard| shard.is_isolated.load(Ordering::Relaxed));
        let (mut has_new_events, mut unadmitted) = (false, Vec::new());
        let now = self.pool.clock.now();
        let is_renewal_due = self.renew_at.is_none_or(|at| now >= at);
        for shards in healthy.chunks(SHARDS_PER_QUERY).chain(isolated.chunks(1)) {
            let end = end_sql(announce);
            let started = self.pool.clock.now();
            let requests =
                Vec::from_iter(shards.iter().map(|shard| EventRequest::new(&shard.core, &self.pool)));
            let (text, args) = positions_query(shards, &requests);
            let result = session.query_between(BEGIN, (&text, &args), &end, deadline());
            let rows = match result.map_err(no_response)? {
                Ok(rows) => rows,
                Err(Failure::Engine(error)) if session.is_lost() => return Err(chain(&error)),
                Err(failure) => {
                    if isolate(shards, &failure) {
                        self.monitor.raise(&self.monitor.is_poll_due);
                    }
                    session
                        .execute_by("ROLLBACK", deadline())
                        .map_err(no_response)?
                        .map_err(|e| chain(&e))?;
                    continue;
                }
            };
            announce = false;
            self.pace.record(self.pool.clock.now().since(started));
            has_new_events |= record(shards, requests, &rows, started, &mut unadmitted);
            if is_renewal_due {
                let renew = |shard: &&Watched| history::heartbeat_sql(&shard.schema, &shard.core.witness);
                update_registrations(
                    session,
                    &shards.iter().filter_map(renew).collect::<Vec<_>>(),
                    deadline(),
                )?;
            }
        }
        if is_renewal_due {
            self.renew_at = Some(now + limits::REGISTRATION_EVERY);
        }
        for (shard, source) in unadmitted.into_iter().filter(|(shard, _)| !shard.core.is_outdated()) {
            session.use_schema(&shard.schema);
            let deadline = self.pool.clock.now() + limits::CONNECT_TIME_MAX;
            if let Err(abort) = history::try_admit(session, &shard.core, source, deadline) {
                // Its round trips share the deadline, so the last wait may be too short to count as silence.
                session.driver.link.is_silent |= matches!(abort, Abort::TimedOut);
                return Err(history::describe(abort));
            }
            // To read its position if it was admitted, and otherwise to try again.
            self.monitor.raise(&self.monitor.is_poll_due);
        }
        Ok(has_new_events)
    }
}

/// Connects, and listens unless the connection leads through a pooler or may lead to a standby, which has no LISTEN.
fn connect(pool: &Pool, pace: &mut PollPace) -> Result<Session, String> {
    *pace = PollPace::default();
    let begun = pool.clock.now();
    let mut session = pool.connect().map_err(|error| chain(&error))?;
    if session.is_direct() && !pool.server.is_read_only() {
        // If this fails or its notification does not come back, the monitor polls more often.
        let started = pool.clock.now();
        let deadline = started + time_after_login(started.since(begun));
        drop(session.execute_by(&format!("{LISTEN}; {NOTIFY}"), deadline).map_err(no_response)?);
        // A poll of many shards is slow even nearby.
        pace.record(pool.clock.now().since(started));
    }
    let (server, is_direct, is_listening) = (&pool.server, session.is_direct(), session.driver.link.has_echo);
    tracing::info!(%server, is_direct, is_listening, "following the database's changes");
    Ok(session)
}

/// The time limit of a new connection's first queries. They are its slowest, because the backend's caches are empty. If
/// they timed out on a server that was slow to log in, the monitor would log in again and again.
fn time_after_login(login: Duration) -> Duration {
    login.clamp(limits::POLL_TIME_MAX, limits::STATEMENT_TIME_MAX)
}

fn end_sql(announce: bool) -> String {
    if announce { format!("{NOTIFY}; {COMMIT}") } else { COMMIT.to_owned() }
}

fn no_response(_: TimedOut) -> String {
    "the server does not respond".to_owned()
}

/// A query for each shard's stamp, followed by its index in `shards`, the position of its last event, and the
/// requested headers and bodies.
fn positions_query(shards: &[&Watched], requests: &[EventRequest]) -> (String, Vec<Value>) {
    let mut args = Vec::new();
    let select = |(index, Watched { core, schema, .. }): (usize, &Watched)| {
        let stamp_sql =
            if core.replica.is_some() { replica::poll_stamp_sql } else { history::poll_stamp_sql };
        let EventRequest { headers_after, bodies } = &requests[index];
        let headers = headers_after.map_or("NULL::bytea".to_owned(), |from| {
            args.push(from.to_sql().into());
            headers::poll_sql(schema, args.len())
        });
        let bodies = bodies
            .as_ref()
            .map_or("NULL::bytea".to_owned(), |bodies| bodies.sql(schema, shards.len(), &mut args));
        format!(
            r#"SELECT {}, {index}, greatest(trimmed, (SELECT max(l.seq) FROM "{schema}".sw_log AS l)),
                      {headers}, {bodies}
               FROM "{schema}".sw_shard"#,
            stamp_sql(schema)
        )
    };
    let text = shards.iter().copied().enumerate().map(select).collect::<Vec<_>>().join(" UNION ALL ");
    (text, args)
}

/// Passes the result of [`positions_query`] to the shards, or adds them to `unadmitted` if it is from a server that
/// they have not admitted. Returns whether any has new events.
fn record<'a>(
    shards: &[&'a Watched],
    mut requests: Vec<EventRequest>,
    rows: &Rows,
    started: Mono,
    unadmitted: &mut Vec<(&'a Watched, Source)>,
) -> bool {
    let parse = |row: &Row| {
        let position = |column| Some(Position(row.int(column).ok()? as u64));
        let last = row.values().len().checked_sub(4)?;
        let index = row.int(last).ok()? as usize;
        Some((*shards.get(index)?, position(0)?, position(last + 1)?, index))
    };
    let mut has_new_events = false;
    for ((shard, newest, last_event, index), row) in rows.iter().filter_map(|row| Some((parse(row)?, row))) {
        shard.is_isolated.store(false, Ordering::Relaxed);
        let is_usable = match (&shard.core.replica, Stamp::parse(row)) {
            (Some(replica), _) => replica.record_poll(&shard.core, row, started),
            (None, Some(stamp)) if shard.core.witness.record_poll(&stamp) => {
                shard.core.check_history(stamp.history)
            }
            (None, stamp) => {
                unadmitted.extend(stamp.map(|stamp| (shard, stamp.source)));
                false
            }
        };
        if !is_usable {
            shard.core.tail.record_failure();
            continue;
        }
        if let Some(from) = requests[index].headers_after {
            shard.core.headers.record_poll(from, newest, row.blob(row.values().len() - 2).ok());
        }
        if let Some(bodies) = requests[index].bodies.take() {
            bodies.finish(row.blob(row.values().len() - 1).ok());
        }
        has_new_events |= shard.core.tail.record_poll(started, last_event, newest);
        if let Some(standbys) = &shard.core.standbys {
            standbys.samples.record(started, newest);
        }
        shard.core.advance_to(newest);
        shard.core.newest_as_of.fetch_max(started.0, Ordering::Release);
    }
    has_new_events
}

/// Runs statements that renew or end registrations. One that fails at worst makes a promotion start a new history.
fn update_registrations(session: &mut Session, statements: &[String], deadline: Mono) -> Result<(), String> {
    let text = format!("{BEGIN}; {} {COMMIT}", statements.concat());
    if let Err(error) = session.execute_by(&text, deadline).map_err(no_response)? {
        tracing::debug!(error = chain(&error), "cannot update this process's registration");
        session.execute_by("ROLLBACK", deadline).map_err(no_response)?.map_err(|error| chain(&error))?;
    }
    Ok(())
}

/// Isolates the shard that has failed a poll, or all of them if the error names none. Returns whether any were spared.
fn isolate(shards: &[&Watched], failure: &Failure) -> bool {
    // Debug level only: reads report a failing shard.
    tracing::debug!(?failure, "cannot poll for changes");
    let inactive = match failure {
        Failure::Engine(error) if is_inactive(error) => {
            let message = chain(error);
            shards.iter().find(|shard| message.contains(&format!("{}.sw_shard", shard.schema)))
        }
        _ => None,
    };
    if let Some(shard) = inactive {
        shard.core.record_inactive_schema();
        *shard.inactive_at() = Some(shard.core.clock.now());
    }

    // Polled one by one, the shards of every system would each take two round trips.
    let suspects = inactive.map_or(shards, std::slice::from_ref);
    // A lock is usually brief. What is known of the shards stays valid until it expires.
    let is_locked = matches!(failure, Failure::Engine(error) if is_lock_timeout(error));
    for shard in suspects {
        shard.is_isolated.store(true, Ordering::Relaxed);
        if !is_locked {
            shard.core.tail.record_failure();
        }
    }
    suspects.len() < shards.len()
}
