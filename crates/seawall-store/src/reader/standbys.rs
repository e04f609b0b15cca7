//! Serves reads that tolerate staleness from the nearest PostgreSQL standby, or from one in this process's region.
//!
//! A standby reports the position it has replayed, which is enough for read-your-writes. Staleness is
//! measured against samples of the primary's position ([`PositionSamples`]), so no server clock is trusted,
//! and a standby that has lost its primary does not appear up to date.
//!
//! After a failover a standby may have commits that the new primary never had, at positions that mean
//! something else there. It is used again once it follows the new primary's timeline (each promotion starts
//! one).
//!
//! Reads that a standby cannot serve, or not freshly enough, go to the primary's readers. No read waits for a
//! standby connection.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::{Clock, Mono};

use crate::limits;
use crate::queue::{Queue, TakeResult};
use crate::read_request::{ReadError, ReadKind, ReadRequest};
use crate::shard_core::Core;
use crate::sql::postgres::StandbyConnection;
use crate::types::{Freshness, Position, ReadResponse, Sql};
use crate::value::{Rows, Value};

/// A shard's way to its database's standbys.
pub(crate) struct StandbyRoute {
    pub(super) standbys: Arc<Standbys>,
    schema: String,
    pub(crate) samples: PositionSamples,
    /// The last measured lag, and until when it is assumed to hold.
    lag: Mutex<(Duration, Mono)>,
    /// Until when the standby is assumed to lack the positions that reads ask for.
    behind_until: AtomicU64,
    /// The position that the standby last reported.
    pub(crate) replayed: AtomicU64,
    /// The last position for which the change stream waited in vain.
    pub(crate) missed: AtomicU64,
}

impl StandbyRoute {
    pub(crate) fn new(standbys: Arc<Standbys>, schema: &str) -> StandbyRoute {
        let (samples, lag) = (PositionSamples::default(), Mutex::new((Duration::ZERO, Mono(0))));
        let (behind_until, replayed, missed) = Default::default();
        StandbyRoute { standbys, schema: schema.to_owned(), samples, lag, behind_until, replayed, missed }
    }

    /// Whether a standby is connected and keeps up. Asking makes the readers connect.
    pub(crate) fn is_usable(&self, now: Mono) -> bool {
        self.standbys.offered.fetch_add(1, Ordering::Relaxed);
        self.standbys.ready.load(Ordering::Acquire) > 0 && now.0 >= self.behind_until.load(Ordering::Relaxed)
    }

    /// Whether a standby at position `at` has lacked a commit for longer than [`limits::REGION_LAG_MAX`].
    pub(crate) fn is_far_behind(&self, core: &Core, at: Position) -> bool {
        let lag = self.samples.lag(at, core.clock.now()).map_or_else(|at_least| at_least, Some);
        at < *core.newest.borrow() && lag > Some(limits::REGION_LAG_MAX)
    }

    fn lag(&self) -> MutexGuard<'_, (Duration, Mono)> {
        self.lag.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// State shared by a database's standby readers.
pub(crate) struct Standbys {
    reads: Queue<(Arc<Core>, ReadRequest)>,
    /// The number of threads connected to a usable standby.
    ready: AtomicUsize,
    /// The number of reads offered so far. Threads connect only while it grows, or the primary is in another region.
    offered: AtomicU64,
}

impl Standbys {
    pub(crate) fn new(queue_max: usize) -> Standbys {
        Standbys {
            reads: Queue::new(queue_max, usize::MAX),
            ready: AtomicUsize::new(0),
            offered: AtomicU64::new(0),
        }
    }

    /// Queues a read for a standby.
    ///
    /// # Errors
    /// Returns the request if no standby is ready or the queue is full.
    pub(super) fn submit(&self, core: &Arc<Core>, request: ReadRequest) -> Result<(), ReadRequest> {
        self.offered.fetch_add(1, Ordering::Relaxed);
        if self.ready.load(Ordering::Acquire) == 0 {
            return Err(request);
        }
        self.reads.push((core.clone(), request), 0).map_err(|(_, request)| request)
    }

    pub(crate) fn close(&self) {
        self.reads.close();
    }
}

/// Samples of the primary's position: for each position, the last time it was still the newest.
#[derive(Default)]
pub(crate) struct PositionSamples(Mutex<VecDeque<(Mono, Position)>>);

impl PositionSamples {
    /// Records that a poll started at `started` found position `newest`.
    pub(crate) fn record(&self, started: Mono, newest: Position) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match samples.back_mut() {
            Some(last) if last.1 == newest => last.0 = started,
            last => {
                // After a failover that lost commits, positions are reused and older samples are invalid.
                if last.is_some_and(|last| last.1 > newest) {
                    samples.clear();
                }
                if samples.len() == limits::POSITION_SAMPLES_MAX {
                    samples.pop_front();
                }
                samples.push_back((started, newest));
            }
        }
    }

    /// Whether polling has stopped.
    pub(crate) fn are_stale(&self, now: Mono) -> bool {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.back().is_none_or(|(started, _)| now.since(*started) > 2 * limits::WATCH_EVERY)
    }

    /// How long ago position `at` was last up to date. If it is older than all samples, the error has a lower
    /// bound, if one is known.
    fn lag(&self, at: Position, now: Mono) -> Result<Duration, Option<Duration>> {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match samples.iter().rev().find(|(_, position)| *position <= at) {
            Some((started, _)) => Ok(now.since(*started)),
            None => Err(samples.front().map(|(started, _)| now.since(*started))),
        }
    }
}

/// A thread with a connection to the nearest standby.
pub(crate) struct StandbyReader {
    standbys: Arc<Standbys>,
    connection: StandbyConnection,
    clock: Arc<dyn Clock>,
    /// The primary's timeline at the time of connecting, while the standby is in use.
    ready: Option<i64>,
    /// When to reconnect.
    connect_at: Mono,
    /// [`Standbys::offered`] at the last attempt to connect.
    offered: u64,
}

impl StandbyReader {
    pub(crate) fn new(
        standbys: &Arc<Standbys>,
        connection: StandbyConnection,
        clock: &Arc<dyn Clock>,
    ) -> StandbyReader {
        let (standbys, clock) = (standbys.clone(), clock.clone());
        StandbyReader { standbys, connection, clock, ready: None, connect_at: Mono(0), offered: 0 }
    }

    pub(crate) fn run(mut self) {
        loop {
            if self.clock.now() >= self.connect_at {
                self.connect();
            }
            let timeout = self.connect_at.since(self.clock.now());
            // Without a standby, take requests only if no other thread would: the primary may be down.
            if self.ready.is_none() && self.standbys.ready.load(Ordering::Acquire) > 0 {
                if self.standbys.reads.closes_within(timeout) {
                    return;
                }
                continue;
            }
            let requests = match self.standbys.reads.take(1, usize::MAX, timeout) {
                TakeResult::Items(requests) => requests,
                TakeResult::TimedOut => continue,
                TakeResult::Closed => return,
            };
            for (core, request) in requests {
                if catch_unwind(AssertUnwindSafe(|| self.handle(&core, request))).is_err() {
                    tracing::error!(shard = core.name, "reader panicked; continuing with the next request");
                    self.disconnect();
                }
            }
        }
    }

    /// May take seconds, so it must not be called while holding a request.
    fn connect(&mut self) {
        self.disconnect();
        // No thread would serve these while this one connects.
        if self.standbys.ready.load(Ordering::Acquire) == 0 {
            self.standbys
                .reads
                .take_all()
                .into_iter()
                .for_each(|(core, request)| send_to_primary(&core, request));
        }
        let offered = self.standbys.offered.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.offered, offered) == offered && !self.connection.is_primary_remote() {
            return;
        }
        match self.connection.connect() {
            Some(timeline) if timeline == self.connection.primary_timeline() => {
                self.ready = Some(timeline);
                let others = self.standbys.ready.fetch_add(1, Ordering::AcqRel) as u32;
                // Stagger the reconnects of threads that connected together.
                self.connect_at =
                    self.clock.now() + (limits::STANDBY_KEPT_MAX - limits::STANDBY_PAUSE * others);
            }
            _ => self.disconnect(),
        }
    }

    /// Stops using this standby until the next connect.
    fn disconnect(&mut self) {
        if self.ready.take().is_some() {
            self.standbys.ready.fetch_sub(1, Ordering::AcqRel);
        }
        self.connection.disconnect();
        self.connect_at = self.clock.now() + limits::STANDBY_PAUSE;
    }

    fn handle(&mut self, core: &Arc<Core>, request: ReadRequest) {
        if request.is_abandoned() {
            return;
        }
        if self.ready != Some(self.connection.primary_timeline()) {
            // Disconnecting on every request would keep postponing the reconnect.
            if self.ready.is_some() {
                self.disconnect();
            }
            // Another thread may have become ready while this one waited.
            return self
                .standbys
                .submit(core, request)
                .unwrap_or_else(|request| send_to_primary(core, request));
        }
        let Some(route) = &core.standbys else { return send_to_primary(core, request) };
        if let Some(request) = self.serve(core, route, request) {
            send_to_primary(core, request);
        }
        // Other errors are caused by the request itself, or by a table that has not been replicated yet.
        if !self.connection.is_connected() {
            self.disconnect();
        }
    }

    /// Returns the request if the primary must serve it. A reply fails only if the caller has stopped waiting.
    fn serve(&mut self, core: &Core, route: &StandbyRoute, request: ReadRequest) -> Option<ReadRequest> {
        let (shard, deadline) = ((core, &*route.schema), request.deadline);
        let timeout_at = deadline.min(self.clock.now() + limits::STANDBY_TIME_MAX);
        let kind = match request.kind {
            ReadKind::Rows { freshness, sql, args, reply } => {
                let Some(response) = self.rows(core, route, freshness, (sql, &args), timeout_at) else {
                    return Some(ReadRequest {
                        deadline,
                        kind: ReadKind::Rows { freshness, sql, args, reply },
                    });
                };
                core.metrics.standby_reads.inc();
                drop(reply.send(Ok(response)));
                return None;
            }
            ReadKind::Changes { from, max, standby_from, reply } => {
                match self.connection.changes(shard, timeout_at, from, max) {
                    Some(response) if Some(response.at) >= standby_from => {
                        core.metrics.standby_reads.inc();
                        drop(reply.send(Ok(response.rows)));
                        return None;
                    }
                    _ => ReadKind::Changes { from, max, standby_from, reply },
                }
            }
            ReadKind::Replayed(reply) => {
                let at = self.connection.replayed(shard, timeout_at)?;
                self.record_position(core, route, at);
                _ = reply.send(at);
                return None;
            }
        };
        Some(ReadRequest { deadline, kind })
    }

    /// `None` if the standby fails or is not fresh enough.
    fn rows(
        &mut self,
        core: &Core,
        route: &StandbyRoute,
        freshness: Freshness,
        (sql, args): (&'static Sql, &[Value]),
        deadline: Mono,
    ) -> Option<ReadResponse<Rows>> {
        let (started, (last_lag, holds_until)) = (self.clock.now(), *route.lag());
        if matches!(freshness, Freshness::Within(lag_max) if last_lag > lag_max) && started < holds_until {
            return None;
        }
        let response = self.connection.rows((core, &route.schema), deadline, sql, args).ok()?;
        self.record_position(core, route, response.at);
        let lag = route.samples.lag(response.at, started);
        if let Ok(lag) | Err(Some(lag)) = lag {
            core.metrics.standby_lag_seconds.observe(lag.as_secs_f64());
        }
        let lag = lag.unwrap_or(Duration::MAX);
        *route.lag() = (lag, started + limits::STANDBY_PAUSE);
        let is_fresh_enough = match freshness {
            Freshness::Within(lag_max) => lag <= lag_max,
            other => response.at >= other.at_least(),
        };
        if !is_fresh_enough && matches!(freshness, Freshness::AtLeast(_)) && lag > limits::STANDBY_PAUSE {
            route.behind_until.store((started + limits::STANDBY_PAUSE).0, Ordering::Relaxed);
        }
        is_fresh_enough.then_some(response)
    }

    fn record_position(&mut self, core: &Core, route: &StandbyRoute, at: Position) {
        route.replayed.store(at.0, Ordering::Relaxed);
        if core.lag.is_some() && route.is_far_behind(core, at) {
            self.connection.try_another();
        }
    }
}

/// Passes the request to the primary's readers.
fn send_to_primary(core: &Core, request: ReadRequest) {
    if let Err(request) = core.reads.push(request, 0) {
        request.reject(ReadError::Busy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(100);

    fn nanos(n: u64) -> Duration {
        Duration::from_nanos(n)
    }

    #[test]
    fn lag_is_time_since_position_was_last_newest() {
        let samples = PositionSamples::default();
        assert_eq!(samples.lag(Position(9), NOW), Err(None));
        for (moment, position) in [(10, 5), (20, 5), (30, 7), (40, 7), (50, 8)] {
            samples.record(Mono(moment), Position(position));
        }
        for (at, lag) in [(5, 80), (6, 80), (7, 60), (8, 50), (9, 50)] {
            assert_eq!(samples.lag(Position(at), NOW), Ok(nanos(lag)), "{at}");
        }
        assert_eq!(samples.lag(Position(4), NOW), Err(Some(nanos(80))), "at least");
    }

    #[test]
    fn position_going_backwards_clears_samples() {
        let samples = PositionSamples::default();
        samples.record(Mono(10), Position(5));
        samples.record(Mono(20), Position(9));
        samples.record(Mono(30), Position(7));
        assert_eq!(samples.lag(Position(6), NOW), Err(Some(nanos(70))));
        assert_eq!(samples.lag(Position(7), NOW), Ok(nanos(70)));
    }

    #[test]
    fn sample_count_is_bounded() {
        let samples = PositionSamples::default();
        (0..10 * limits::POSITION_SAMPLES_MAX as u64).for_each(|n| samples.record(Mono(n), Position(n)));
        assert_eq!(samples.0.lock().unwrap().len(), limits::POSITION_SAMPLES_MAX);
    }
}
