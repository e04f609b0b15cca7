//! Handles RESUME: replays the dispatches that a client missed.
//!
//! The cursor is rewound to the last acknowledged state, and dispatches up to the client's `seq` are skipped.
//! Usually all entries are still in the ring, and a normal flush sends them. Older entries are read from the
//! journal. In that case, as in a takeover, the missed dispatches are appended to the log again for this
//! session alone, so that the next resume finds everything in one journal. They are sent from the replay's
//! own buffer, because they may not fit in the ring.
//!
//! Any inconsistency results in INVALID_SESSION: a client that identifies again loses nothing, whereas one
//! that continues after a gap does.

use std::sync::Arc;

use seawall_net::host::chain;

use super::acks::Acks;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, Entry, EntryBody, SessionId};
use super::frame::{Slot, write_dispatch};
use super::hub::{AppendError, Hub, HubState, to_session};
use super::identify::{HandshakeOutcome, storage_unavailable};
use super::journal::{self, Reader};
use super::payload::{self, CloseReason};
use super::session::Session;
use crate::event::EventKind;
use crate::metrics::ResumeOutcome;
use crate::storage::{self, SessionRecord};

/// Most events replayed on one resume. A session that is further behind must identify again.
const RESUME_EVENTS_MAX: u64 = 5000;

/// Maximum payload bytes that a replay collects: 5,000 of the longest messages, and less than one journal
/// record.
const REPLAY_BYTES_MAX: usize = 48 << 20;

/// Why a session cannot be resumed.
pub(super) enum ResumeError {
    /// Send INVALID_SESSION.
    Invalid(ResumeOutcome),
    /// Close the connection.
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

    /// Processes one entry.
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
    pub(super) fn catch_up(&mut self, hub: &Hub) -> Result<(), ResumeError> {
        let batch = hub.ring.after(self.cursor.lsn, usize::MAX);
        let batch = batch.map_err(|_| ResumeError::Invalid(ResumeOutcome::TooFarBehind))?;
        batch.after(self.cursor.lsn).unwrap_or_default().iter().try_for_each(|slot| self.step(slot))
    }

    /// Returns a cursor at the client's sequence number and the head of the log, and the missed dispatches.
    /// `None` if the client claims a number that was never assigned.
    pub(super) fn finish(self, hub_state: &HubState) -> Option<(SessionCursor, Vec<EntryBody>)> {
        let cursor = SessionCursor { seq: self.seq, lsn: hub_state.head(), ..self.cursor };
        (self.cursor.seq >= self.seq).then_some((cursor, self.missed))
    }
}

/// Returns `cursor` advanced past `missed`, which was appended directly after it.
pub(super) fn cursor_after(cursor: &SessionCursor, missed: &[EntryBody]) -> SessionCursor {
    let count = missed.len() as u64;
    SessionCursor { seq: cursor.seq + count, lsn: cursor.lsn + count, ..cursor.clone() }
}

impl Hub {
    /// Resumes a session on a new connection.
    pub(super) async fn resume(
        &self,
        conn: &Arc<Connection>,
        request: payload::Resume,
    ) -> Result<HandshakeOutcome, CloseReason> {
        match self.try_resume(conn, &request).await {
            Ok((session, outcome)) => {
                self.metrics.resume(outcome);
                Ok(HandshakeOutcome::Established(session))
            }
            Err(ResumeError::Invalid(reason)) => {
                self.metrics.resume(reason);
                tracing::debug!(session = request.session, ?reason, "session cannot be resumed");
                Ok(HandshakeOutcome::Invalid)
            }
            Err(ResumeError::Close(close)) => Err(close),
        }
    }

    async fn try_resume(
        &self,
        conn: &Arc<Connection>,
        request: &payload::Resume,
    ) -> Result<(Arc<Session>, ResumeOutcome), ResumeError> {
        let unknown = ResumeError::Invalid(ResumeOutcome::Unknown);
        let (Ok(id), Some(seq)) = (request.session.parse::<SessionId>(), request.seq) else {
            return Err(unknown);
        };
        let record = self.storage.session(&request.session).await.map_err(|e| storage_unavailable(&e))?;
        let token_hash = storage::token_hash(&request.token);
        let Some(record) = record.filter(|record| record.token_hash == token_hash) else {
            return Err(unknown);
        };
        let is_valid =
            self.storage.user_of_token(&request.token).await.map_err(|e| storage_unavailable(&e))?.is_some();
        if !is_valid {
            return Err(CloseReason::AuthenticationFailed.into());
        }
        let (session, outcome) = self.resume_or_adopt(conn, id, seq, &record).await?;
        if matches!(outcome, ResumeOutcome::Adopted) {
            // The session was not registered here during the takeover, so a token reset could have missed it.
            self.recheck_token(&session, &request.token).await?;
        }
        Ok((session, outcome))
    }

    /// Resumes locally or by takeover, depending on the gateway named in `record`.
    async fn resume_or_adopt(
        &self,
        conn: &Arc<Connection>,
        id: SessionId,
        seq: u64,
        record: &SessionRecord,
    ) -> Result<(Arc<Session>, ResumeOutcome), ResumeError> {
        let local = self.session(id);
        if record.gateway != self.gateway {
            if let Some(session) = local {
                if session.lock().generation > record.generation {
                    return Err(concurrent_resume());
                }
                self.release_session(&session);
            }
            let session = self.adopt(conn, id, seq, record).await?;
            return Ok((session, ResumeOutcome::Adopted));
        }
        let Some(session) = local else { return Err(ResumeError::Invalid(ResumeOutcome::Unknown)) };
        replay_start(&session, seq)?;
        self.claim_record(&session, record).await?;
        if let Some(resumed) = self.resume_from_ring(conn, &session, seq)? {
            return Ok((session, resumed));
        }
        self.resume_from_journal(conn, &session, seq).await?;
        Ok((session, ResumeOutcome::Journal))
    }

    /// Claims the session's record for this gateway. That aborts a concurrent takeover from an earlier
    /// attempt of the client, whose copy of our journal lacks the sequence numbers assigned from now on.
    async fn claim_record(&self, session: &Session, record: &SessionRecord) -> Result<(), ResumeError> {
        let expected = (record.gateway.as_str(), record.generation);
        let claimed = self.storage.session_take_over(&record.id, expected, &self.gateway).await;
        if !claimed.map_err(|e| storage_unavailable(&e))? {
            return Err(concurrent_resume());
        }
        let mut state = session.lock();
        state.generation = state.generation.max(record.generation + 1);
        Ok(())
    }

    /// Returns `None` if the ring does not reach back far enough.
    fn resume_from_ring(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
    ) -> Result<Option<ResumeOutcome>, ResumeError> {
        let mut hub_state = self.state();
        let base = replay_start(session, seq)?;
        if base.lsn < self.ring.tail() {
            return Ok(None);
        }
        if hub_state.head() - base.lsn > RESUME_EVENTS_MAX {
            // Only then can the session exceed the replay limit, so check it with a dry run.
            Replay::new(base.clone(), seq).catch_up(self)?;
        }
        self.attach(&mut hub_state, conn, session, base, seq, false)?;
        Ok(Some(ResumeOutcome::Memory))
    }

    async fn resume_from_journal(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
    ) -> Result<(), ResumeError> {
        let replay = Replay::new(replay_start(session, seq)?, seq);
        let dir = journal::dir(&self.journal_root, &self.gateway);
        let boot_id = self.boot_id.clone();
        let read = self.tasks.blocking(move || replay_journal(replay, &dir, &boot_id)).await;
        let mut replay = read.map_err(|_| ResumeError::Invalid(ResumeOutcome::Uncertain))??;
        let missed = self.append_missed(conn, session, seq, &mut replay)?;
        self.send_missed(conn, session, seq, missed).await;
        Ok(())
    }

    /// Appends the dispatches read from the journal to the log again, and attaches the session after them.
    fn append_missed(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
        replay: &mut Replay,
    ) -> Result<Vec<EntryBody>, ResumeError> {
        let mut hub_state = self.state();
        // Check again: another RESUME may have won, or the session may have ended.
        replay_start(session, seq)?;
        replay.catch_up(self)?;
        let replay = std::mem::replace(replay, Replay::new(replay.cursor.clone(), seq));
        let (cursor, missed) =
            replay.finish(&hub_state).ok_or(ResumeError::Invalid(ResumeOutcome::Uncertain))?;
        let generation = session.lock().generation;
        let checkpoint = Checkpoint { token_hash: session.token_hash, generation, cursor: cursor.clone() };
        let mut entries = vec![EntryBody::Checkpoint(Box::new(checkpoint))];
        entries.extend(missed.iter().cloned());
        self.append(&mut hub_state, entries).map_err(append_failed)?;
        session.lock().acks = Acks::new(&cursor, self.clock.now());
        let cursor = cursor_after(&cursor, &missed);
        let floor = cursor.seq;
        self.attach(&mut hub_state, conn, session, cursor, floor, true)?;
        Ok(missed)
    }

    /// Attaches the connection and appends RESUMED after the missed dispatches. Sequence numbers up to
    /// `floor` are not sent.
    pub(super) fn attach(
        &self,
        hub_state: &mut HubState,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        cursor: SessionCursor,
        floor: u64,
        is_corked: bool,
    ) -> Result<(), ResumeError> {
        // The session may have ended since it was registered. It would then never be marked dirty.
        if !hub_state.sessions.get(&session.id).is_some_and(|registered| Arc::ptr_eq(registered, session)) {
            return Err(ResumeError::Invalid(ResumeOutcome::Unknown));
        }
        let previous = {
            let mut state = session.lock();
            let previous = session.connect(&mut state, conn, self.clock.now());
            state.cursor = cursor;
            state.floor = floor;
            state.is_dirty = true;
            state.is_corked = is_corked;
            previous
        };
        if let Some(previous) = previous.filter(|previous| !Arc::ptr_eq(previous, conn)) {
            previous.close(CloseReason::Reconnect("The session was resumed on another connection."));
        }
        // Re-appended dispatches already have a checkpoint. Otherwise write one, so that a later takeover
        // finds the same generation in the journal and in the record.
        let checkpoint = (!is_corked).then(|| EntryBody::Checkpoint(Box::new(session.checkpoint())));
        let entries =
            checkpoint.into_iter().chain([to_session(session.id, EventKind::Resumed, "{}")]).collect();
        if let Err(failure) = self.append(hub_state, entries) {
            session.disconnect(&mut session.lock(), conn, self.clock.now());
            return Err(append_failed(failure));
        }
        self.push_dirty([session.clone()]);
        Ok(())
    }

    /// Sends the missed dispatches directly, since they may not fit in the ring, then uncorks the session.
    pub(super) async fn send_missed(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
        missed: Vec<EntryBody>,
    ) {
        for (body, next_seq) in missed.into_iter().zip(seq + 1..) {
            let (is_open, has_buffered) = {
                let mut frame = Vec::new();
                let mut writer = conn.writer();
                write_dispatch(
                    &mut frame,
                    &Slot::new(Entry { lsn: 0, body }),
                    next_seq,
                    true,
                    writer.codec(),
                );
                writer.write(&frame);
                (writer.is_open(), writer.has_buffered())
            };
            if !is_open {
                break;
            }
            self.metrics.dispatches.inc();
            if has_buffered {
                conn.drained().await;
            }
        }
        session.lock().is_corked = false;
        self.push_dirty([session.clone()]);
    }

    /// Ends the local copy of a session that another gateway has taken over.
    pub(super) fn release_session(&self, session: &Arc<Session>) {
        tracing::debug!(session = %session.id, "session taken over by another gateway");
        self.end_session(session);
    }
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

/// Returns the cursor that a replay starts from, if the session can be resumed after `seq`.
fn replay_start(session: &Session, seq: u64) -> Result<SessionCursor, ResumeError> {
    let state = session.lock();
    if state.is_ended {
        return Err(ResumeError::Invalid(ResumeOutcome::Unknown));
    }
    // Below the checkpoint the cursor state is lost. Above the cursor, the client claims dispatches that were
    // never sent.
    if seq < state.acks.seq() || seq > state.cursor.seq.max(state.floor) {
        return Err(ResumeError::Invalid(ResumeOutcome::Uncertain));
    }
    Ok(state.acks.rewind(&state.cursor))
}

/// Runs the replay over this gateway's journal, up to its current end.
fn replay_journal(mut replay: Replay, dir: &std::path::Path, boot_id: &str) -> Result<Replay, ResumeError> {
    let uncertain = |error: journal::JournalError| {
        tracing::warn!(error = %chain(&error), "cannot read journal, the session must identify again");
        ResumeError::Invalid(ResumeOutcome::Uncertain)
    };
    let entries =
        Reader::open(dir, boot_id).and_then(|reader| reader.entries(replay.cursor.lsn)).map_err(uncertain)?;
    for entry in entries {
        let entry: Entry = entry.map_err(uncertain)?;
        if entry.body.is_numbered() {
            replay.step(&Slot::new(entry))?;
        }
    }
    Ok(replay)
}

#[cfg(test)]
mod tests;
