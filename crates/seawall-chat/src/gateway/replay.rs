//! Runs a session's cursor over past entries to find the dispatches that its client missed.

use super::cursor::SessionCursor;
use super::entry::{EntryBody, to_session};
use super::frame::Slot;
use super::journal;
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
    /// The missed dispatches, readdressed to this session.
    missed: Vec<EntryBody>,
    missed_bytes: usize,
}

impl Replay {
    pub(super) fn new(cursor: SessionCursor, seq: u64) -> Replay {
        Replay { cursor, seq, missed: Vec::new(), missed_bytes: 0 }
    }

    pub(super) fn step(&mut self, slot: &Slot) -> Result<(), ResumeError> {
        let Some(delivery) = self.cursor.step(slot.entry()) else { return Ok(()) };
        if delivery.seq <= self.seq {
            return Ok(());
        }
        if let (EntryBody::Dispatch { t, .. }, Some(d)) =
            (&slot.entry().body, slot.payload(delivery.with_content))
        {
            self.missed_bytes += d.len();
            self.missed.push(to_session(self.cursor.session, *t, d));
        }
        if self.missed.len() as u64 > RESUME_EVENTS_MAX || self.missed_bytes > REPLAY_BYTES_MAX {
            Err(ResumeError::Invalid(ResumeOutcome::TooFarBehind))
        } else {
            Ok(())
        }
    }

    /// Processes the ring up to its head.
    pub(super) fn catch_up(&mut self, ring: &Ring) -> Result<(), ResumeError> {
        let batch = ring.after(self.cursor.lsn, usize::MAX);
        let batch = batch.map_err(|_| ResumeError::Invalid(ResumeOutcome::TooFarBehind))?;
        batch.after(self.cursor.lsn).unwrap_or_default().iter().try_for_each(|slot| self.step(slot))
    }

    /// Returns a cursor at the client's sequence number and the head of the log, and the missed dispatches.
    /// `None` if the client claims a number that was never assigned.
    pub(super) fn finish(self, log_state: &LogState) -> Option<(SessionCursor, Vec<EntryBody>)> {
        let cursor = SessionCursor { seq: self.seq, lsn: log_state.head(), ..self.cursor };
        (self.cursor.seq >= self.seq).then_some((cursor, self.missed))
    }
}

/// Returns `cursor` advanced past `missed`, which was appended directly after it.
pub(super) fn cursor_after(cursor: &SessionCursor, missed: &[EntryBody]) -> SessionCursor {
    let count = missed.len() as u64;
    SessionCursor { seq: cursor.seq + count, lsn: cursor.lsn + count, ..cursor.clone() }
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
