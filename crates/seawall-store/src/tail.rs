//! Remembers where a PostgreSQL shard's change stream ends, so that followers that have read all events need
//! no query. Otherwise each would cost a transaction per shard and second, and another per lease renewal.

use std::sync::{Mutex, MutexGuard, PoisonError};

use seawall_policy::Mono;

use crate::limits;
use crate::types::Position;

#[derive(Default)]
pub(crate) struct Tail(Mutex<State>);

/// There are no events after `last_event` up to and including `through`.
#[derive(Default)]
struct State {
    last_event: Position,
    through: Position,
    /// Until when the last poll stands for the database; `None` before the first poll.
    valid_until: Option<Mono>,
}

impl State {
    fn is_valid(&self, now: Mono) -> bool {
        self.valid_until.is_some_and(|until| now < until)
    }
}

impl Tail {
    /// Whether no event follows `from`, given the newest position known to this process.
    pub(crate) fn is_end(&self, from: Position, newest: Position, now: Mono) -> bool {
        let state = self.lock();
        from >= state.last_event && state.through >= newest && state.is_valid(now)
    }

    /// Whether a recent poll succeeded.
    pub(crate) fn is_polled(&self, now: Mono) -> bool {
        self.lock().is_valid(now)
    }

    /// When the poll began that stands for the database at `now`, if one does.
    pub(crate) fn polled_at(&self, now: Mono) -> Option<Mono> {
        let until = self.lock().valid_until.filter(|until| now < *until)?;
        Some(Mono(until.0.saturating_sub(limits::POLL_VALID_FOR.as_nanos() as u64)))
    }

    /// Records a poll that began at `started`. Returns whether it found events that were unknown here.
    pub(crate) fn record_poll(&self, started: Mono, last_event: Position, newest: Position) -> bool {
        let mut state = self.lock();
        let has_new_events = state.valid_until.is_some() && last_event > state.last_event;
        // A local commit may have overtaken the poll.
        if newest >= state.through {
            (state.last_event, state.through) = (last_event, newest);
        }
        state.valid_until = Some(started + limits::POLL_VALID_FOR);
        has_new_events
    }

    /// Sends followers to the database until the next successful poll, so that they see its errors.
    pub(crate) fn record_failure(&self) {
        self.lock().valid_until = Some(Mono(0));
    }

    /// Records a local commit, which took the positions after `before` up to `last`.
    pub(crate) fn record_commit(&self, before: Position, last: Position, has_events: bool) {
        let mut state = self.lock();
        if last <= state.through {
            return;
        }
        if has_events {
            (state.last_event, state.through) = (last, last);
        } else if before <= state.through {
            state.through = last;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(1);

    /// A stream whose last event is at 5 and whose position is 7.
    fn polled() -> Tail {
        let tail = Tail::default();
        tail.record_poll(NOW, Position(5), Position(7));
        tail
    }

    #[test]
    fn end_is_known_only_after_the_last_event_and_while_polls_succeed() {
        assert!(!Tail::default().is_end(Position(0), Position(0), NOW));
        let tail = polled();
        assert!(tail.is_end(Position(5), Position(7), NOW));
        assert!(!tail.is_end(Position(4), Position(7), NOW));
        assert!(!tail.is_end(Position(5), Position(7), NOW + limits::POLL_VALID_FOR));
        tail.record_failure();
        assert!(!tail.is_end(Position(5), Position(7), NOW));
    }

    #[test]
    fn local_commit_extends_the_end_unless_another_process_wrote_before_it() {
        for (before, has_events, is_end) in [(7, false, true), (8, false, false), (7, true, false)] {
            let (tail, last) = (polled(), Position(before + 1));
            tail.record_commit(Position(before), last, has_events);
            // A poll that started before the commit.
            tail.record_poll(NOW, Position(5), Position(7));
            assert_eq!(tail.is_end(Position(7), last, NOW), is_end, "{before} {has_events}");
        }
    }
}
