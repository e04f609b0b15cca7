//! Handles RESUME: replays the dispatches that a client missed.
//!
//! The cursor is rewound to the last acknowledged state, and dispatches up to the client's `seq` are skipped.
//! Usually all entries are still in the ring, and a normal flush sends them. Older entries are read from the
//! journal. In that case, as in a takeover, the missed dispatches are appended to the log again,
//! so that the next resume finds everything in one journal. They are sent from the replay's
//! own buffer, because they may not fit in the ring.
//!
//! Any inconsistency results in INVALID_SESSION: a client that identifies again loses nothing, whereas one
//! that continues after a gap does.

use std::sync::Arc;

use seawall_net::host::chain;
use seawall_policy::Wall;

use super::acks::Acks;
use super::adopt::Adopter;
use super::backlog::Missed;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, SessionId};
use super::env::Env;
use super::frame::Slot;
use super::journal::{self, Contents, Reader};
use super::log::{Log, LogState};
use super::payload::{self, CloseReason};
use super::replay::{RESUME_EVENTS_MAX, Replay, ResumeError, append_failed, concurrent_resume, uncertain};
use super::session::Session;
use super::sessions::{HandshakeOutcome, Sessions, storage_unavailable};
use super::topic::Topic;
use crate::metrics::ResumeOutcome;
use crate::storage::{self, SessionRecord};

/// Resumes sessions on new connections.
pub(super) struct ResumeHandler {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) adopter: Arc<Adopter>,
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

    /// The record that a session of this gateway has, unless another gateway has claimed it.
    fn expected_record(&self, request: &payload::Resume) -> Option<SessionRecord> {
        let session = self.log.session(request.session.parse().ok()?)?;
        let generation = session.lock().generation;
        Some(SessionRecord {
            id: request.session.clone(),
            user: session.user,
            token_hash: session.token_hash,
            gateway: self.env.gateway.clone(),
            generation,
            // A resume does not use it.
            created: Wall::default(),
        })
    }

    /// Avoids reading the record, which the claim checks anyway: a local session's is known, and a takeover may start
    /// from the one in Redis. If that fails, the store says why.
    async fn try_with_hint(
        &self,
        conn: &Arc<Connection>,
        request: &payload::Resume,
    ) -> Result<(Arc<Session>, ResumeOutcome), ResumeError> {
        if let Some(expected) = self.expected_record(request) {
            let result = self.try_resume(conn, request, Some(expected)).await;
            if result.as_ref().err() != Some(&concurrent_resume()) {
                return result;
            }
        }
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
        let record = async {
            match hint {
                None => self.env.storage.session(&request.session).await,
                hint => Ok(hint),
            }
        };
        let (record, user) = tokio::join!(record, self.env.storage.user_of_token(&request.token));
        let record = record.map_err(storage_unavailable)?;
        let token_hash = storage::token_hash(&request.token);
        let Some(record) = record.filter(|record| record.token_hash == token_hash) else {
            return Err(unknown);
        };
        if user.map_err(storage_unavailable)?.is_none() {
            return Err(CloseReason::AuthenticationFailed.into());
        }
        let resumed = self.resume_or_adopt(conn, id, seq, &record).await;
        if matches!(resumed, Err(ResumeError::Invalid(_))) {
            // An earlier attempt of the client, on a gateway that was slow, may have moved the session meanwhile.
            let current = self.env.storage.session(&record.id).await.map_err(storage_unavailable)?;
            let is_ours = |record: &SessionRecord| record.gateway == self.env.gateway;
            if current.is_some_and(|current| current != record && !(is_ours(&current) && is_ours(&record))) {
                return Err(concurrent_resume());
            }
        }
        let (session, outcome) = resumed?;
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
                    if !session.is_connected() {
                        // An earlier takeover may have ended before it knew the outcome of its claim.
                        self.adopter.claim(&session, record).await?;
                    }
                    return Err(concurrent_resume());
                }
                self.sessions.release(&session);
            }
            let session = self.adopter.adopt(conn, id, seq, record).await?;
            return Ok((session, ResumeOutcome::Adopted));
        }
        let Some(session) = local else { return Err(ResumeError::Invalid(ResumeOutcome::Unknown)) };
        replay_start(&self.log.lock(), &session, seq)?;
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
        let base = replay_start(&log_state, session, seq)?;
        if base.lsn < self.log.ring.tail() || seq < base.seq {
            return Ok(None);
        }
        if log_state.is_fenced(session) {
            return Err(concurrent_resume());
        }
        if log_state.head() - base.lsn > RESUME_EVENTS_MAX {
            // Only then can the session exceed the replay limit, so check it with a dry run.
            Replay::new(base.clone(), seq).finish(&self.log.ring, &log_state)?;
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
        let replay = if self.log.lock().is_in_database() {
            self.log.committed().await?;
            let replay = |contents: &Contents| Ok(Replay::of_journal(contents, session.id, seq)?.0);
            let journal = self.adopter.journal_cache.get(&self.env, &self.env.gateway)?;
            journal.read(&self.env, (session.id, seq), replay).await?
        } else {
            let replay = Replay::new(replay_start(&self.log.lock(), session, seq)?, seq);
            let dir = journal::dir(&self.env.journal_root, &self.env.gateway);
            let boot_id = self.env.boot_id.clone();
            let read = self.env.tasks.blocking(move || replay_files(replay, &dir, &boot_id)).await;
            read.map_err(|_| uncertain())??
        };
        let missed = self.append_missed(conn, session, seq, replay)?;
        // The newest of the missed dispatches may not be committed yet.
        if let Err(close) = self.log.committed().await {
            session.disconnect(&mut session.lock(), conn, self.env.clock.now());
            return Err(close.into());
        }
        self.sessions.send_missed(conn, session, seq, missed).await;
        Ok(())
    }

    /// Appends the dispatches read from the journal to the log again, and attaches the session after them.
    fn append_missed(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
        replay: Replay,
    ) -> Result<Vec<Missed>, ResumeError> {
        let mut log_state = self.log.lock();
        // Check again: another RESUME may have won, or the session may have ended.
        replay_start(&log_state, session, seq)?;
        if log_state.is_fenced(session) {
            return Err(concurrent_resume());
        }
        let (cursor, missed) = replay.finish(&self.log.ring, &log_state)?;
        let generation = session.lock().generation;
        let checkpoint = Checkpoint { token_hash: session.token_hash, generation, cursor };
        let (checkpoint, cursor) =
            self.log.append_missed(&mut log_state, checkpoint, &missed).map_err(append_failed)?;
        session.lock().acks = Acks::new(&checkpoint.cursor, self.env.clock.now());
        let floor = cursor.seq;
        self.sessions.attach(&mut log_state, conn, session, cursor, floor, true)?;
        Ok(missed)
    }
}

/// Returns the session's acknowledged cursor, if it can be resumed after `seq`. If that cursor is beyond `seq`, the
/// dispatches in between are in the session's backlog.
fn replay_start(log_state: &LogState, session: &Session, seq: u64) -> Result<SessionCursor, ResumeError> {
    let state = session.lock();
    if state.is_ended {
        return Err(ResumeError::Invalid(ResumeOutcome::Unknown));
    }
    // Below the checkpoint the cursor state is lost. Above the cursor, the client claims dispatches that were
    // never sent.
    let is_lost = seq < state.acks.seq() && !log_state.has_backlog(session.id, seq, state.acks.seq());
    if is_lost || seq > state.cursor.seq.max(state.floor) {
        return Err(uncertain());
    }
    Ok(state.acks.rewind(&state.cursor))
}

/// Runs the replay over this gateway's journal files, up to their current end.
fn replay_files(mut replay: Replay, dir: &std::path::Path, boot_id: &str) -> Result<Replay, ResumeError> {
    let unreadable = |error: journal::JournalError| {
        tracing::warn!(error = %chain(&error), "cannot read journal, the session must identify again");
        uncertain()
    };
    let entries = Reader::open(dir, boot_id)
        .and_then(|reader| reader.entries(replay.cursor.lsn))
        .map_err(unreadable)?;
    for entry in entries {
        let entry = entry.map_err(unreadable)?;
        if Topic::of(&entry.body).may_affect(&replay.cursor) {
            replay.step(&Arc::new(Slot::new(entry)))?;
        } else {
            replay.cursor.skip_to(entry.lsn);
        }
    }
    Ok(replay)
}

#[cfg(test)]
mod tests;
