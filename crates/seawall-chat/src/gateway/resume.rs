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
use super::adopt::Adopter;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, EntryBody, SessionId};
use super::env::Env;
use super::frame::Slot;
use super::journal::{self, Reader};
use super::log::Log;
use super::payload::{self, CloseReason};
use super::replay::{RESUME_EVENTS_MAX, Replay, ResumeError, append_failed, concurrent_resume, cursor_after};
use super::session::Session;
use super::sessions::{HandshakeOutcome, Sessions, storage_unavailable};
use crate::metrics::ResumeOutcome;
use crate::storage::{self, SessionRecord};

/// Resumes sessions on new connections.
pub(super) struct ResumeHandler {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) adopter: Adopter,
}

impl ResumeHandler {
    pub(super) async fn resume(
        &self,
        conn: &Arc<Connection>,
        request: payload::Resume,
    ) -> Result<HandshakeOutcome, CloseReason> {
        match self.try_with_hint(conn, &request).await {
            Ok((session, outcome)) => {
                self.env.metrics.resume(outcome);
                Ok(HandshakeOutcome::Established(session))
            }
            Err(ResumeError::Invalid(reason)) => {
                self.env.metrics.resume(reason);
                tracing::debug!(session = request.session, ?reason, "session cannot be resumed");
                Ok(HandshakeOutcome::Invalid)
            }
            Err(ResumeError::Close(close)) => Err(close),
        }
    }

    /// A takeover may start from the record in Redis. If it fails, the store says why.
    async fn try_with_hint(
        &self,
        conn: &Arc<Connection>,
        request: &payload::Resume,
    ) -> Result<(Arc<Session>, ResumeOutcome), ResumeError> {
        let is_elsewhere = || request.session.parse().is_ok_and(|id| self.log.session(id).is_none());
        let mut hint = None;
        if is_elsewhere() {
            hint =
                self.env.storage.shared_session(&request.session, storage::token_hash(&request.token)).await;
        }
        let hint = hint.filter(|hint| hint.gateway != self.env.gateway && is_elsewhere());
        let result = self.try_resume(conn, request, hint.clone()).await;
        let Some(hint) = hint.filter(|_| result.is_err()) else { return result };
        match self.env.storage.recheck_session(&hint.id).await.map_err(storage_unavailable)? {
            None => Err(ResumeError::Invalid(ResumeOutcome::Unknown)),
            Some(record) if record == hint => result,
            Some(_) => Err(concurrent_resume()),
        }
    }

    async fn try_resume(
        &self,
        conn: &Arc<Connection>,
        request: &payload::Resume,
        hint: Option<SessionRecord>,
    ) -> Result<(Arc<Session>, ResumeOutcome), ResumeError> {
        let unknown = ResumeError::Invalid(ResumeOutcome::Unknown);
        let (Ok(id), Some(seq)) = (request.session.parse::<SessionId>(), request.seq) else {
            return Err(unknown);
        };
        let record = match hint {
            None => self.env.storage.session(&request.session).await.map_err(storage_unavailable)?,
            hint => hint,
        };
        let token_hash = storage::token_hash(&request.token);
        let Some(record) = record.filter(|record| record.token_hash == token_hash) else {
            return Err(unknown);
        };
        if self.env.storage.user_of_token(&request.token).await.map_err(storage_unavailable)?.is_none() {
            return Err(CloseReason::AuthenticationFailed.into());
        }
        let (session, outcome) = self.resume_or_adopt(conn, id, seq, &record).await?;
        if matches!(outcome, ResumeOutcome::Adopted) {
            // The session was not registered here during the takeover, so a token reset could have missed it.
            self.sessions.recheck_token(&session, &request.token).await?;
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
        let local = self.log.session(id);
        if record.gateway != self.env.gateway {
            if let Some(session) = local {
                if session.lock().generation > record.generation {
                    return Err(concurrent_resume());
                }
                self.sessions.release(&session);
            }
            let session = self.adopter.adopt(conn, id, seq, record).await?;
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
        let claimed = self.env.storage.session_take_over(&record.id, expected, &self.env.gateway).await;
        if !claimed.map_err(storage_unavailable)? {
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
        let mut log_state = self.log.lock();
        let base = replay_start(session, seq)?;
        if base.lsn < self.log.ring.tail() {
            return Ok(None);
        }
        if log_state.head() - base.lsn > RESUME_EVENTS_MAX {
            // Only then can the session exceed the replay limit, so check it with a dry run.
            Replay::new(base.clone(), seq).catch_up(&self.log.ring)?;
        }
        self.sessions.attach(&mut log_state, conn, session, base, seq, false)?;
        Ok(Some(ResumeOutcome::Memory))
    }

    async fn resume_from_journal(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
    ) -> Result<(), ResumeError> {
        let replay = Replay::new(replay_start(session, seq)?, seq);
        let dir = journal::dir(&self.env.journal_root, &self.env.gateway);
        let boot_id = self.env.boot_id.clone();
        let read = self.env.tasks.blocking(move || replay_journal(replay, &dir, &boot_id)).await;
        let replay = read.map_err(|_| ResumeError::Invalid(ResumeOutcome::Uncertain))??;
        let missed = self.append_missed(conn, session, seq, replay)?;
        self.sessions.send_missed(conn, session, seq, missed).await;
        Ok(())
    }

    /// Appends the dispatches read from the journal to the log again, and attaches the session after them.
    fn append_missed(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
        mut replay: Replay,
    ) -> Result<Vec<EntryBody>, ResumeError> {
        let mut log_state = self.log.lock();
        // Check again: another RESUME may have won, or the session may have ended.
        replay_start(session, seq)?;
        replay.catch_up(&self.log.ring)?;
        let (cursor, missed) =
            replay.finish(&log_state).ok_or(ResumeError::Invalid(ResumeOutcome::Uncertain))?;
        let generation = session.lock().generation;
        let checkpoint = Checkpoint { token_hash: session.token_hash, generation, cursor: cursor.clone() };
        let mut entries = vec![EntryBody::Checkpoint(Box::new(checkpoint))];
        entries.extend(missed.iter().cloned());
        self.log.append(&mut log_state, entries).map_err(append_failed)?;
        session.lock().acks = Acks::new(&cursor, self.env.clock.now());
        let cursor = cursor_after(&cursor, &missed);
        let floor = cursor.seq;
        self.sessions.attach(&mut log_state, conn, session, cursor, floor, true)?;
        Ok(missed)
    }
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
        let entry = entry.map_err(uncertain)?;
        if entry.body.is_numbered() {
            replay.step(&Slot::new(entry))?;
        }
    }
    Ok(replay)
}

#[cfg(test)]
mod tests;
