//! The life of a registered session: attaching a new connection, and every way in which a session ends.

use std::sync::Arc;

use seawall_net::host::chain;

use super::backlog::Missed;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{EntryBody, to_session};
use super::env::Env;
use super::frame::write_dispatch;
use super::log::{Log, LogState};
use super::payload::{CloseReason, INVALID_SESSION};
use super::replay::{ResumeError, append_failed};
use super::reporter::PresenceReporter;
use super::session::Session;
use super::session_admin::{KickMode, SessionInfo};
use crate::event::EventKind;
use crate::metrics::ResumeOutcome;
use crate::storage::{SessionMove, StorageError, TokenReset};

/// Missed dispatches sent in one write.
const REPLAY_WRITE_DISPATCHES: usize = 32;

/// The result of IDENTIFY or RESUME.
pub(super) enum HandshakeOutcome {
    Established(Arc<Session>),
    /// INVALID_SESSION: the client may try again with IDENTIFY.
    Invalid,
}

/// Logs a storage error and returns the close reason that makes the client retry.
pub(super) fn storage_unavailable(error: StorageError) -> CloseReason {
    tracing::warn!(error = %chain(&error), "storage read failed, asking the client to reconnect");
    CloseReason::Reconnect("The service is not available; try again.")
}

/// Attaches, lists and ends sessions.
pub(super) struct Sessions {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) reporter: Arc<PresenceReporter>,
}

impl Sessions {
    /// Attaches the connection and appends RESUMED after the missed dispatches. Sequence numbers up to
    /// `floor` are not sent.
    pub(super) fn attach(
        &self,
        log_state: &mut LogState,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        cursor: SessionCursor,
        floor: u64,
        is_corked: bool,
    ) -> Result<(), ResumeError> {
        // The session may have ended since it was registered. It would then never be marked dirty.
        let registered = log_state.index.sessions.get(&session.id);
        if !registered.is_some_and(|registered| Arc::ptr_eq(registered, session)) {
            return Err(ResumeError::Invalid(ResumeOutcome::Unknown));
        }
        let previous = {
            let mut state = session.lock();
            let previous = session.connect(&mut state, conn, self.env.clock.now());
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
        if let Err(failure) = self.log.append(log_state, entries) {
            session.disconnect(&mut session.lock(), conn, self.env.clock.now());
            return Err(append_failed(failure));
        }
        self.log.dirty.push([session.clone()]);
        Ok(())
    }

    /// Sends the missed dispatches directly, since they may not fit in the ring, then uncorks the session.
    pub(super) async fn send_missed(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        seq: u64,
        missed: Vec<Missed>,
    ) {
        for (chunk, first_seq) in
            missed.chunks(REPLAY_WRITE_DISPATCHES).zip((seq + 1..).step_by(REPLAY_WRITE_DISPATCHES))
        {
            let (is_open, has_buffered) = {
                let mut frame = Vec::new();
                let mut writer = conn.writer();
                for (missed, seq) in chunk.iter().zip(first_seq..) {
                    write_dispatch(&mut frame, &missed.slot, seq, missed.with_content, writer.codec());
                }
                writer.write(&frame);
                (writer.is_open(), writer.has_buffered())
            };
            if !is_open {
                break;
            }
            self.env.metrics.dispatches.inc_by(chunk.len() as u64);
            if has_buffered {
                conn.drained().await;
            }
            tokio::task::yield_now().await;
        }
        session.lock().is_corked = false;
        self.log.dirty.push([session.clone()]);
    }

    /// Checks the token again after the session is registered. A token reset before that would have missed
    /// the session.
    ///
    /// # Errors
    /// The token is invalid or cannot be checked. The session has been ended.
    pub(super) async fn recheck_token(&self, session: &Arc<Session>, token: &str) -> Result<(), CloseReason> {
        let close = match self.env.storage.user_of_token(token).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => CloseReason::AuthenticationFailed,
            Err(error) => storage_unavailable(error),
        };
        self.end_with(session, close);
        Err(close)
    }

    /// Ends a session permanently.
    pub(super) fn end(&self, session: &Arc<Session>) {
        let mut log_state = self.log.lock();
        if !log_state.index.sessions.contains_key(&session.id) {
            return;
        }
        log_state.index.remove(session);
        let mut state = session.lock();
        state.is_ended = true;
        let conn = state.conn.take();
        drop(state);
        let ended = EntryBody::SessionEnded { session: session.id };
        if let Err(failure) = self.log.append(&mut log_state, vec![ended]) {
            // A journal reader still finds the session, but rejects it after checking its record.
            tracing::debug!(error = %failure.error, "cannot write session end to the journal");
        }
        self.env.metrics.sessions.set(log_state.index.sessions.len() as i64);
        drop(log_state);
        if let Some(conn) = conn {
            conn.close(CloseReason::Reconnect("The session has ended."));
        }
        self.reporter.queue_report(session);
    }

    /// Ends a session, closing its connection with this reason.
    pub(super) fn end_with(&self, session: &Arc<Session>, close: CloseReason) {
        let conn = session.lock().conn.clone();
        if let Some(conn) = conn {
            conn.close(close);
        }
        self.end(session);
    }

    /// Ends the local copy of a session that another gateway has taken over.
    pub(super) fn release(&self, session: &Arc<Session>) {
        tracing::debug!(session = %session.id, "session taken over by another gateway");
        self.end(session);
    }

    /// Ends a session that has been disconnected beyond its TTL.
    pub(super) async fn expire(&self, session: &Arc<Session>) {
        self.end(session);
        self.delete_record(session).await;
    }

    /// Deletes an ended session's record. A leftover record is harmless.
    pub(super) async fn delete_record(&self, session: &Session) {
        if let Err(error) = self.env.storage.session_delete(&session.id.to_string(), &self.env.gateway).await
        {
            tracing::debug!(%error, "cannot delete the record of an ended session");
        }
    }

    /// Releases a session that another gateway has taken over.
    pub(super) fn on_session_moved(&self, session_move: &SessionMove) {
        if session_move.gateway == self.env.gateway {
            return;
        }
        let Some(session) = session_move.session.parse().ok().and_then(|id| self.log.session(id)) else {
            return;
        };
        // The session may have moved back since.
        if session.lock().generation < session_move.generation {
            self.release(&session);
        }
    }

    /// Ends the sessions opened with a revoked token. Their records are left to the cleanup, since that token
    /// cannot resume them.
    pub(super) fn on_token_reset(&self, reset: &TokenReset) {
        self.env.storage.revocations.fetch_add(1, std::sync::atomic::Ordering::AcqRel);
        let all = self.log.lock().index.by_user.get(&reset.user).cloned().unwrap_or_default();
        for session in all.iter().filter(|session| reset.revokes(session.token_hash)) {
            self.end_with(session, CloseReason::AuthenticationFailed);
        }
    }

    /// Lists all sessions, for the admin API.
    pub(super) fn list(&self) -> Vec<SessionInfo> {
        let all = self.log.sessions();
        let info = |session: Arc<Session>| {
            let state = session.lock();
            SessionInfo {
                id: session.id.to_string(),
                user: session.user,
                connected: state.conn.is_some(),
                seq: state.cursor.seq,
                guilds: state.cursor.view.guilds().len(),
                intents: state.cursor.intents,
                gateway: self.env.gateway.clone(),
            }
        };
        all.into_iter().map(info).collect()
    }

    /// Ends a session or only its connection. Returns false if there is no such session or connection.
    pub(super) async fn kick(&self, session: &str, mode: KickMode) -> bool {
        let Some(session) = session.parse().ok().and_then(|id| self.log.session(id)) else { return false };
        let conn = session.lock().conn.clone();
        match mode {
            KickMode::Tcp => conn.map(|conn| conn.abort()).is_some(),
            KickMode::Reconnect => conn.map(|conn| conn.request_reconnect()).is_some(),
            KickMode::Invalid => {
                // Send first: ending the session closes the connection.
                if let Some(conn) = conn {
                    conn.send(INVALID_SESSION);
                }
                self.end(&session);
                self.delete_record(&session).await;
                true
            }
        }
    }
}
