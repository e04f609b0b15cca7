//! Reads that need not be the newest, answered by the nearest standby of a server.
//!
//! A standby says up to which position it has everything. That is enough for whoever reads his own writes. How old an
//! answer is, is judged by looks at the primary ([`Looks`]): no clock of a server is trusted, and a standby that has
//! lost its primary cannot take its own silence for news.
//!
//! After a failover a standby may have commits that the new primary never had, under positions that mean something else
//! there. It is asked again once it follows the new one's history: each promotion begins a timeline.
//!
//! Whatever a standby cannot answer, or not as fresh as asked, goes on to the readers of the primary. Nobody waits for a
//! connection to be made.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_policy::Mono;

use super::{Ask, IDLE, ReadError, What};
use crate::limits;
use crate::queue::{Queue, Taken};
use crate::shard::Core;
use crate::sql::postgres::Reading;
use crate::types::{Freshness, Position};

/// What the standbys of a shard share.
pub(crate) struct Standbys {
    reads: Queue<Ask>,
    /// Threads that have a standby to ask.
    ready: AtomicUsize,
    /// The primary's; 0 until one was asked.
    pub(crate) timeline: AtomicI64,
    pub(crate) looks: Looks,
}

impl Standbys {
    pub(crate) fn new() -> Standbys {
        Standbys {
            reads: Queue::new(limits::STANDBY_QUEUE_MAX, usize::MAX),
            ready: AtomicUsize::new(0),
            timeline: AtomicI64::new(0),
            looks: Looks::default(),
        }
    }

    /// Leaves a question to a standby.
    ///
    /// # Errors
    /// The question, when none is ready for it.
    pub(super) fn ask(&self, ask: Ask) -> Result<(), Ask> {
        if self.ready.load(Ordering::Acquire) == 0 { Err(ask) } else { self.reads.push(ask, 0) }
    }

    pub(crate) fn close(&self) {
        self.reads.close();
    }
}

/// When the primary was at which position: for each, the last moment at which it was still the newest.
#[derive(Default)]
pub(crate) struct Looks(Mutex<VecDeque<(Mono, Position)>>);

impl Looks {
    /// A look that began at that moment found this position.
    pub(crate) fn note(&self, begun: Mono, newest: Position) {
        let mut looks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match looks.back_mut() {
            Some(last) if last.1 == newest => last.0 = begun,
            last => {
                // After a failover that lost something, positions begin to mean something else.
                if last.is_some_and(|last| last.1 > newest) {
                    looks.clear();
                }
                if looks.len() == limits::LOOKS_MAX {
                    looks.pop_front();
                }
                looks.push_back((begun, newest));
            }
        }
    }

    /// Whether nobody looks at the moment.
    pub(crate) fn are_old(&self, now: Mono) -> bool {
        let looks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        looks.back().is_none_or(|(begun, _)| now.since(*begun) > 2 * limits::WATCH_EVERY)
    }

    /// How long ago an answer from this position had everything. An error says how long at least, if even that is known:
    /// nobody remembers more.
    fn behind(&self, at: Position, now: Mono) -> Result<Duration, Option<Duration>> {
        let looks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match looks.iter().rev().find(|(_, position)| *position <= at) {
            Some((begun, _)) => Ok(now.since(*begun)),
            None => Err(looks.front().map(|(begun, _)| now.since(*begun))),
        }
    }
}

/// A thread with a connection to the nearest standby.
pub(crate) struct StandbyReader {
    core: Arc<Core>,
    reading: Reading,
    /// The standby's timeline, while it is asked.
    ready: Option<i64>,
    /// When to connect anew.
    connect_at: Mono,
    /// How far it was behind, and until when that is taken for granted.
    behind: (Duration, Mono),
}

impl StandbyReader {
    pub(crate) fn new(core: &Arc<Core>, reading: Reading) -> StandbyReader {
        let behind = (Duration::ZERO, Mono(0));
        StandbyReader { core: core.clone(), reading, ready: None, connect_at: Mono(0), behind }
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        let Some(standbys) = &core.standbys else { return };
        loop {
            if core.clock.now() >= self.connect_at {
                self.connect(standbys);
            }
            // Without a standby, only what nobody else would take: the primary may be gone.
            if self.ready.is_none() && standbys.ready.load(Ordering::Acquire) > 0 {
                if standbys.reads.closes_within(self.connect_at.since(core.clock.now())) {
                    return;
                }
                continue;
            }
            let patience = if self.ready.is_some() { IDLE } else { limits::STANDBY_PAUSE };
            let asks = match standbys.reads.take(1, usize::MAX, patience) {
                Taken::Items(asks) => asks,
                Taken::Nothing => continue,
                Taken::Closed => return,
            };
            let round = AssertUnwindSafe(|| asks.into_iter().for_each(|ask| self.answer(ask, standbys)));
            if catch_unwind(round).is_err() {
                tracing::error!(shard = core.name, "a reader panicked; it goes on with the next question");
            }
        }
    }

    /// With no question in hand: it may take seconds.
    fn connect(&mut self, standbys: &Standbys) {
        self.leave(standbys);
        // Nobody would take these while we connect.
        if standbys.ready.load(Ordering::Acquire) == 0 {
            standbys.reads.take_all().into_iter().for_each(|ask| self.pass_on(ask));
        }
        let timeline = self.reading.standbys_timeline(self.core.clock.now() + limits::CONNECT_TIME_MAX);
        let now = self.core.clock.now();
        match timeline {
            Ok(timeline) if timeline == standbys.timeline.load(Ordering::Acquire) => {
                self.ready = Some(timeline);
                let others = standbys.ready.fetch_add(1, Ordering::AcqRel) as u32;
                // Those who connected together do not leave together.
                self.connect_at = now + (limits::STANDBY_KEPT_MAX - limits::STANDBY_PAUSE * others);
            }
            _ => self.connect_at = now + limits::STANDBY_PAUSE,
        }
    }

    /// Asks this standby no more, until it is connected to anew.
    fn leave(&mut self, standbys: &Standbys) {
        if self.ready.take().is_some() {
            standbys.ready.fetch_sub(1, Ordering::AcqRel);
        }
        self.reading.disconnect();
        self.connect_at = self.core.clock.now() + limits::STANDBY_PAUSE;
    }

    fn answer(&mut self, ask: Ask, standbys: &Standbys) {
        if ask.is_abandoned() {
            return;
        }
        if self.ready != Some(standbys.timeline.load(Ordering::Acquire)) {
            // Leaving at each question would put off connecting.
            if self.ready.is_some() {
                self.leave(standbys);
            }
            // Another thread may have become ready while this one waited.
            return standbys.ask(ask).unwrap_or_else(|ask| self.pass_on(ask));
        }
        let begun = self.core.clock.now();
        let What::Rows { freshness, sql, args, .. } = &ask.what else { return self.pass_on(ask) };
        let is_too_old = matches!(freshness, Freshness::Within(most) if self.behind.0 > *most);
        if is_too_old && begun < self.behind.1 {
            return self.pass_on(ask);
        }
        let fresh = match self.reading.rows(ask.deadline.min(begun + limits::STANDBY_TIME_MAX), sql, args) {
            Ok(fresh) => fresh,
            Err(error) => {
                // The others are the question's own fault, or a table that has not arrived here yet.
                if !matches!(error, ReadError::Invalid(_) | ReadError::TooMany) {
                    self.leave(standbys);
                }
                return self.pass_on(ask);
            }
        };
        let behind = standbys.looks.behind(fresh.at, begun);
        if let Ok(behind) | Err(Some(behind)) = behind {
            self.core.metrics.standby_lag_seconds.observe(behind.as_secs_f64());
        }
        self.behind = (behind.unwrap_or(Duration::MAX), begun + limits::STANDBY_PAUSE);
        let is_as_asked = match *freshness {
            Freshness::Within(most) => self.behind.0 <= most,
            other => fresh.at >= other.at_least(),
        };
        if !is_as_asked {
            return self.pass_on(ask);
        }
        self.core.metrics.standby_reads.inc();
        if let What::Rows { reply, .. } = ask.what {
            // Whoever stopped waiting needs no answer.
            let _ = reply.send(Ok(fresh));
        }
    }

    /// To the readers of the primary.
    fn pass_on(&self, ask: Ask) {
        if let Err(ask) = self.core.reads.push(ask, 0) {
            ask.refuse(ReadError::Busy);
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
    fn an_answer_is_as_old_as_the_last_moment_at_which_nothing_was_newer() {
        let looks = Looks::default();
        assert_eq!(looks.behind(Position(9), NOW), Err(None));
        for (moment, position) in [(10, 5), (20, 5), (30, 7), (40, 7), (50, 8)] {
            looks.note(Mono(moment), Position(position));
        }
        for (at, behind) in [(5, 80), (6, 80), (7, 60), (8, 50), (9, 50)] {
            assert_eq!(looks.behind(Position(at), NOW), Ok(nanos(behind)), "{at}");
        }
        assert_eq!(looks.behind(Position(4), NOW), Err(Some(nanos(80))), "at least");
    }

    #[test]
    fn positions_that_went_back_say_nothing_of_those_before() {
        let looks = Looks::default();
        looks.note(Mono(10), Position(5));
        looks.note(Mono(20), Position(9));
        looks.note(Mono(30), Position(7));
        assert_eq!(looks.behind(Position(6), NOW), Err(Some(nanos(70))));
        assert_eq!(looks.behind(Position(7), NOW), Ok(nanos(70)));
    }

    #[test]
    fn however_long_it_writes_only_so_much_is_remembered() {
        let looks = Looks::default();
        (0..10 * limits::LOOKS_MAX as u64).for_each(|n| looks.note(Mono(n), Position(n)));
        assert_eq!(looks.0.lock().unwrap().len(), limits::LOOKS_MAX);
    }
}
