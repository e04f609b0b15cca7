//! Runs a session's cursor over past entries to find the dispatches that its client missed.

use std::sync::Arc;

use seawall_store::Position;

use super::backlog::Missed;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, EntryBody, SessionId};
use super::frame::Slot;
use super::journal::{self, Contents};
use super::log::{AppendError, LogState};
use super::payload::CloseReason;
use super::ring::Ring;
use crate::metrics::ResumeOutcome;

/// Most events replayed on one resume. A session that is further behind must identify again.
pub(super) const RESUME_EVENTS_MAX: u64 = 5000;
/// Maximum payload bytes that a replay collects: 5,000 of the longest messages, and less than one journal
/// record.
const REPLAY_BYTES_MAX: usize = 48 << 20;

/// Why a session cannot be resumed.
#[derive(PartialEq)]
pub(super) enum ResumeError {
    /// Send INVALID_SESSION.
    Invalid(ResumeOutcome),
    Close(CloseReason),
}

impl From<CloseReason> for ResumeError {
    fn from(close: CloseReason) -> ResumeError {
        ResumeError::Close(close)
    }
}

/// Runs a cursor over past entries and collects the dispatches that the client missed.
pub(super) struct Replay {
    pub(super) cursor: SessionCursor,
    /// The last sequence number that the client received.
    seq: u64,
    missed: Vec<Missed>,
    missed_bytes: usize,
}

impl Replay {
    pub(super) fn new(cursor: SessionCursor, seq: u64) -> Replay {
        Replay { cursor, seq, missed: Vec::new(), missed_bytes: 0 }
    }

    /// Replays a journal to its end, from the session's checkpoint, which it also returns.
    pub(super) fn of_journal(
        journal: &Contents,
        session: SessionId,
        seq: u64,
    ) -> Result<(Replay, &Checkpoint), ResumeError> {
        let (checkpoint, backlog) = journal.sessions.get(&session).ok_or_else(uncertain)?;
        let mut replay = Replay::new(checkpoint.cursor.clone(), seq);
        if seq < checkpoint.cursor.seq {
            let missed = backlog.as_ref().and_then(|backlog| backlog.after(seq)).ok_or_else(uncertain)?;
            for (lsn, with_content) in missed {
                let entry =
                    journal.after(lsn.saturating_sub(1)).and_then(<[_]>::first).ok_or_else(uncertain)?;
                replay.push(&entry.slot, with_content)?;
            }
        }
        for entry in journal.after(checkpoint.cursor.lsn).ok_or_else(uncertain)? {
            if entry.topic.may_affect(&replay.cursor) {
                replay.step(&entry.slot)?;
            }
        }
        replay.cursor.skip_to(journal.head());
        Ok((replay, checkpoint))
    }

    /// After lost commits: drops the dispatches of events beyond the positions that `survived`, and stops skipping
    /// sequence numbers, whose entries are lost.
    pub(super) fn forget_lost(&mut self, survived: &[Position]) {
        self.seq = self.seq.min(self.cursor.seq);
        self.missed.retain(|missed| match missed.slot.entry().body {
            EntryBody::Dispatch { origin: Some((shard, at)), .. } => {
                survived.get(shard as usize) >= Some(&at)
            }
            _ => true,
        });
    }

    pub(super) fn step(&mut self, slot: &Arc<Slot>) -> Result<(), ResumeError> {
        match self.cursor.step(slot.entry()) {
            Some(delivery) if delivery.seq > self.seq => self.push(slot, delivery.with_content),
            _ => Ok(()),
        }
    }

    fn push(&mut self, slot: &Arc<Slot>, with_content: bool) -> Result<(), ResumeError> {
        self.missed_bytes += slot.entry().body.payload_len();
        self.missed.push(Missed { slot: slot.clone(), with_content });
        if self.missed.len() as u64 > RESUME_EVENTS_MAX || self.missed_bytes > REPLAY_BYTES_MAX {
            Err(ResumeError::Invalid(ResumeOutcome::TooFarBehind))
        } else {
            Ok(())
        }
    }

    /// Processes the log up to its head. Returns a cursor at the client's sequence number and that head, and the
    /// missed dispatches.
    pub(super) fn finish(
        mut self,
        ring: &Ring,
        log_state: &LogState,
    ) -> Result<(SessionCursor, Vec<Missed>), ResumeError> {
        loop {
            let slots = ring.next_for(&mut self.cursor, usize::MAX);
            let slots = slots.map_err(|_| ResumeError::Invalid(ResumeOutcome::TooFarBehind))?;
            if slots.is_empty() {
                break;
            }
            slots.iter().try_for_each(|slot| self.step(slot))?;
        }
        log_state.unpublished().try_for_each(|slot| self.step(slot))?;
        if self.cursor.seq < self.seq {
            // The client claims a number that was never assigned.
            return Err(uncertain());
        }
        Ok((SessionCursor { seq: self.seq, lsn: log_state.head(), ..self.cursor }, self.missed))
    }
}

/// An exact replay cannot be guaranteed.
pub(super) fn uncertain() -> ResumeError {
    ResumeError::Invalid(ResumeOutcome::Uncertain)
}

/// Maps a failed append: an oversized replay cannot be resumed, and any other journal error makes the client
/// retry.
pub(super) fn append_failed(failure: AppendError) -> ResumeError {
    match failure.error {
        journal::JournalError::TooLarge { .. } => ResumeError::Invalid(ResumeOutcome::TooFarBehind),
        _ => CloseReason::Reconnect("The journal is full; try again.").into(),
    }
}

/// A concurrent RESUME of the same session is in progress or has just won. The client's next attempt sees the
/// result.
pub(super) fn concurrent_resume() -> ResumeError {
    CloseReason::Reconnect("The session is being resumed; try again.").into()
}
