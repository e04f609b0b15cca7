//! Serves reads that tolerate staleness from the nearest PostgreSQL standby.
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
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_policy::Mono;

use super::{IDLE_TIMEOUT, ReadError, ReadKind, ReadRequest};
use crate::limits;
use crate::queue::{Queue, TakeResult};
use crate::shard::Core;
use crate::sql::postgres::ReadConnection;
use crate::types::{Freshness, Position};

/// State shared by a shard's standby readers.
pub(crate) struct Standbys {
    reads: Queue<ReadRequest>,
    /// The number of threads connected to a usable standby.
    ready: AtomicUsize,
    /// The primary's timeline; 0 until it has been queried.
    pub(crate) timeline: AtomicI64,
    pub(crate) samples: PositionSamples,
}

impl Standbys {
    pub(crate) fn new() -> Standbys {
        Standbys {
            reads: Queue::new(limits::STANDBY_QUEUE_MAX, usize::MAX),
            ready: AtomicUsize::new(0),
            timeline: AtomicI64::new(0),
            samples: PositionSamples::default(),
        }
    }

    /// Queues a read for a standby.
    ///
    /// # Errors
    /// Returns the request if no standby is ready or the queue is full.
    pub(super) fn submit(&self, request: ReadRequest) -> Result<(), ReadRequest> {
        if self.ready.load(Ordering::Acquire) == 0 { Err(request) } else { self.reads.push(request, 0) }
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
    core: Arc<Core>,
    connection: ReadConnection,
    /// The standby's timeline, while the standby is in use.
    ready: Option<i64>,
    /// When to reconnect.
    connect_at: Mono,
    /// The last measured lag, and until when it is assumed to hold.
    lag: (Duration, Mono),
}

impl StandbyReader {
    pub(crate) fn new(core: &Arc<Core>, connection: ReadConnection) -> StandbyReader {
        let lag = (Duration::ZERO, Mono(0));
        StandbyReader { core: core.clone(), connection, ready: None, connect_at: Mono(0), lag }
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        let Some(standbys) = &core.standbys else { return };
        loop {
            if core.clock.now() >= self.connect_at {
                self.connect(standbys);
            }
            // Without a standby, take requests only if no other thread would: the primary may be down.
            if self.ready.is_none() && standbys.ready.load(Ordering::Acquire) > 0 {
                if standbys.reads.closes_within(self.connect_at.since(core.clock.now())) {
                    return;
                }
                continue;
            }
            let timeout = if self.ready.is_some() { IDLE_TIMEOUT } else { limits::STANDBY_PAUSE };
            let requests = match standbys.reads.take(1, usize::MAX, timeout) {
                TakeResult::Items(requests) => requests,
                TakeResult::TimedOut => continue,
                TakeResult::Closed => return,
            };
            let round =
                AssertUnwindSafe(|| requests.into_iter().for_each(|request| self.handle(request, standbys)));
            if catch_unwind(round).is_err() {
                tracing::error!(shard = core.name, "reader panicked; continuing with the next request");
            }
        }
    }

    /// May take seconds, so it must not be called while holding a request.
    fn connect(&mut self, standbys: &Standbys) {
        self.disconnect(standbys);
        // No thread would serve these while this one connects.
        if standbys.ready.load(Ordering::Acquire) == 0 {
            standbys.reads.take_all().into_iter().for_each(|request| self.send_to_primary(request));
        }
        let timeline = self.connection.standby_timeline(self.core.clock.now() + limits::CONNECT_TIME_MAX);
        let now = self.core.clock.now();
        match timeline {
            Ok(timeline) if timeline == standbys.timeline.load(Ordering::Acquire) => {
                self.ready = Some(timeline);
                let others = standbys.ready.fetch_add(1, Ordering::AcqRel) as u32;
                // Stagger the reconnects of threads that connected together.
                self.connect_at = now + (limits::STANDBY_KEPT_MAX - limits::STANDBY_PAUSE * others);
            }
            _ => self.connect_at = now + limits::STANDBY_PAUSE,
        }
    }

    /// Stops using this standby until the next connect.
    fn disconnect(&mut self, standbys: &Standbys) {
        if self.ready.take().is_some() {
            standbys.ready.fetch_sub(1, Ordering::AcqRel);
        }
        self.connection.disconnect();
        self.connect_at = self.core.clock.now() + limits::STANDBY_PAUSE;
    }

    fn handle(&mut self, request: ReadRequest, standbys: &Standbys) {
        if request.is_abandoned() {
            return;
        }
        if self.ready != Some(standbys.timeline.load(Ordering::Acquire)) {
            // Disconnecting on every request would keep postponing the reconnect.
            if self.ready.is_some() {
                self.disconnect(standbys);
            }
            // Another thread may have become ready while this one waited.
            return standbys.submit(request).unwrap_or_else(|request| self.send_to_primary(request));
        }
        let started = self.core.clock.now();
        let ReadKind::Rows { freshness, sql, args, .. } = &request.kind else {
            return self.send_to_primary(request);
        };
        let is_too_old = matches!(freshness, Freshness::Within(lag_max) if self.lag.0 > *lag_max);
        if is_too_old && started < self.lag.1 {
            return self.send_to_primary(request);
        }
        let response =
            match self.connection.rows(request.deadline.min(started + limits::STANDBY_TIME_MAX), sql, args) {
                Ok(response) => response,
                Err(error) => {
                    // These two are caused by the request itself, or by a table that has not been replicated yet.
                    if !matches!(error, ReadError::Invalid(_) | ReadError::TooMany) {
                        self.disconnect(standbys);
                    }
                    return self.send_to_primary(request);
                }
            };
        let lag = standbys.samples.lag(response.at, started);
        if let Ok(lag) | Err(Some(lag)) = lag {
            self.core.metrics.standby_lag_seconds.observe(lag.as_secs_f64());
        }
        self.lag = (lag.unwrap_or(Duration::MAX), started + limits::STANDBY_PAUSE);
        let is_fresh_enough = match *freshness {
            Freshness::Within(lag_max) => self.lag.0 <= lag_max,
            other => response.at >= other.at_least(),
        };
        if !is_fresh_enough {
            return self.send_to_primary(request);
        }
        self.core.metrics.standby_reads.inc();
        if let ReadKind::Rows { reply, .. } = request.kind {
            // The send fails only if the caller has stopped waiting.
            let _ = reply.send(Ok(response));
        }
    }

    /// Passes the request to the primary's readers.
    fn send_to_primary(&self, request: ReadRequest) {
        if let Err(request) = self.core.reads.push(request, 0) {
            request.reject(ReadError::Busy);
        }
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
