//! Tracks what a client has acknowledged, which is where a replay of its session can start.
//!
//! A heartbeat carries the last sequence number that the client received. Usually that is the latest, and the
//! current cursor becomes the checkpoint. A lagging client reports an older number, whose cursor state no
//! longer exists. The current state is then saved as a candidate and promoted once a later heartbeat reaches
//! it. This needs two states per session, regardless of traffic and lag.

use std::time::Duration;

use seawall_policy::Mono;

use super::cursor::SessionCursor;
use super::view::View;

/// A snapshot of the mutable fields of a [`SessionCursor`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorSnapshot {
    /// The last sequence number assigned.
    pub seq: u64,
    /// The last entry processed.
    pub lsn: u64,
    /// The session's view at that entry.
    pub view: View,
    pub at: Mono,
}

impl CursorSnapshot {
    fn new(cursor: &SessionCursor, at: Mono) -> CursorSnapshot {
        CursorSnapshot { seq: cursor.seq, lsn: cursor.lsn, view: cursor.view.clone(), at }
    }
}

/// The latest acknowledged state, and the candidate that will replace it.
#[derive(Debug, Clone)]
pub struct Acks {
    confirmed: CursorSnapshot,
    candidate: Option<Box<CursorSnapshot>>,
}

impl Acks {
    /// Starts at `cursor`: the client has everything up to it, and a replay can resend the rest.
    #[must_use]
    pub fn new(cursor: &SessionCursor, now: Mono) -> Acks {
        Acks { confirmed: CursorSnapshot::new(cursor, now), candidate: None }
    }

    /// Records a heartbeat that acknowledges `seq`. A number that was never assigned is ignored.
    pub fn ack(&mut self, seq: u64, cursor: &SessionCursor, now: Mono) {
        if seq == cursor.seq {
            (self.confirmed, self.candidate) = (CursorSnapshot::new(cursor, now), None);
        } else if seq < cursor.seq {
            if let Some(candidate) = self.candidate.take_if(|candidate| candidate.seq <= seq) {
                self.confirmed = *candidate;
            }
            self.candidate.get_or_insert_with(|| Box::new(CursorSnapshot::new(cursor, now)));
        }
    }

    /// Assumes that a client has everything if its acknowledged state has not advanced for `max_age`, so that
    /// one client cannot pin the journal. If it did miss an event, it must identify again.
    pub fn expire(&mut self, cursor: &SessionCursor, now: Mono, max_age: Duration) {
        if now.since(self.confirmed.at) > max_age {
            *self = Acks::new(cursor, now);
        }
    }

    /// The lowest sequence number from which a RESUME can be served.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.confirmed.seq
    }

    /// The LSN after which a replay starts.
    #[must_use]
    pub fn lsn(&self) -> u64 {
        self.confirmed.lsn
    }

    /// Returns `cursor` reset to the acknowledged state.
    #[must_use]
    pub fn rewind(&self, cursor: &SessionCursor) -> SessionCursor {
        let CursorSnapshot { seq, lsn, view, .. } = self.confirmed.clone();
        SessionCursor { seq, lsn, view, skip: cursor.skip.clone(), ..*cursor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::fixture::new_cursor;

    fn cursor_at(seq: u64, lsn: u64) -> SessionCursor {
        SessionCursor { seq, lsn, ..new_cursor() }
    }

    #[test]
    fn current_ack_confirms_the_latest_state() {
        let mut acks = Acks::new(&cursor_at(1, 10), Mono(0));
        acks.ack(5, &cursor_at(5, 20), Mono(0));
        assert_eq!((acks.seq(), acks.lsn()), (5, 20));
        acks.ack(5, &cursor_at(5, 90), Mono(0));
        assert_eq!((acks.seq(), acks.lsn()), (5, 90));
        assert_eq!(acks.rewind(&cursor_at(7, 99)), cursor_at(5, 90));
    }

    #[test]
    fn lagging_ack_confirms_the_candidate_once_reached() {
        let mut acks = Acks::new(&cursor_at(1, 10), Mono(0));
        acks.ack(3, &cursor_at(5, 20), Mono(0));
        assert_eq!(acks.seq(), 1);
        acks.ack(4, &cursor_at(8, 30), Mono(0));
        assert_eq!(acks.seq(), 1);
        acks.ack(6, &cursor_at(9, 40), Mono(0));
        assert_eq!((acks.seq(), acks.lsn()), (5, 20));
        acks.ack(9, &cursor_at(11, 50), Mono(0));
        assert_eq!((acks.seq(), acks.lsn()), (9, 40));
    }

    #[test]
    fn future_and_stale_acks_are_ignored() {
        let mut acks = Acks::new(&cursor_at(3, 10), Mono(0));
        acks.ack(9, &cursor_at(5, 20), Mono(0));
        acks.ack(1, &cursor_at(5, 20), Mono(0));
        assert_eq!((acks.seq(), acks.lsn()), (3, 10));
    }

    #[test]
    fn unacknowledged_state_expires() {
        let (max_age, secs) = (Duration::from_secs(100), |s: u64| Mono(s * 1_000_000_000));
        let mut acks = Acks::new(&cursor_at(1, 10), secs(0));
        acks.ack(0, &cursor_at(5, 20), secs(60));
        acks.expire(&cursor_at(5, 20), secs(100), max_age);
        assert_eq!((acks.seq(), acks.lsn()), (1, 10));
        acks.expire(&cursor_at(6, 30), secs(101), max_age);
        assert_eq!((acks.seq(), acks.lsn()), (6, 30));
        // A fresh acknowledgement keeps its position for the full `max_age`.
        acks.ack(6, &cursor_at(6, 30), secs(190));
        acks.expire(&cursor_at(7, 40), secs(290), max_age);
        assert_eq!((acks.seq(), acks.lsn()), (6, 30));
    }
}
