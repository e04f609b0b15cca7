//! A gateway session: its cursor, acknowledgements, presence and current connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Mono;

use super::acks::Acks;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, SessionId};
use super::payload::ClientPresence;
use crate::id::Id;

/// A session on this gateway. It lives until its client closes normally or stays disconnected beyond the
/// session TTL.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) user: Id,
    pub(super) token_hash: [u8; 32],
    /// Above this member count, GUILD_CREATE omits offline members.
    pub(super) large_threshold: usize,
    /// Mirrors `conn.is_some()`, so that thousands of sessions can be scanned without locking each.
    is_connected: AtomicBool,
    /// Boxed to save memory. Each finished task leaves a hole of 272 bytes in glibc's heap that aligned allocations, such
    /// as the next task, cannot reuse. Either half of a session fits there, and the whole does not.
    state: Box<Mutex<SessionState>>,
}

pub(super) struct SessionState {
    /// Incremented each time the session's record is claimed.
    pub(super) generation: u64,
    /// The position in the log. It does not advance while disconnected.
    pub(super) cursor: SessionCursor,
    /// Where a replay can start.
    pub(super) acks: Acks,
    /// The client already has the sequence numbers up to this one, so a rewound cursor does not resend them.
    pub(super) floor: u64,
    /// Entries after the cursor may concern the session. While false, the cursor may skip all entries.
    pub(super) is_dirty: bool,
    /// The session is dirty but not yet queued for a flush, because its entries may be delayed.
    pub(super) is_deferred: bool,
    /// READY and the guilds, or a replay, are being written. No other dispatch may be sent.
    pub(super) is_corked: bool,
    pub(super) conn: Option<Arc<Connection>>,
    /// The time of the last heartbeat, connect or disconnect.
    pub(super) last_seen: Mono,
    pub(super) presence: ClientPresence,
    /// The presence is queued to be reported to the owner process.
    pub(super) is_report_queued: bool,
    /// The presence changed too often and will be reported after a delay.
    pub(super) is_presence_delayed: bool,
    /// The session's record has an earlier presence.
    pub(super) is_presence_unsaved: bool,
    /// The session cannot be resumed.
    pub(super) is_ended: bool,
    /// Recent requests for a guild's full member list, for rate limiting.
    pub(super) member_requests: Vec<(Id, Mono)>,
}

impl Session {
    /// Creates a session without a connection.
    pub(super) fn new(
        checkpoint: Checkpoint,
        large_threshold: usize,
        presence: ClientPresence,
        now: Mono,
    ) -> Arc<Session> {
        let Checkpoint { token_hash, generation, cursor } = checkpoint;
        Arc::new(Session {
            id: cursor.session,
            user: cursor.user,
            token_hash,
            large_threshold,
            is_connected: AtomicBool::new(false),
            state: Box::new(Mutex::new(SessionState {
                generation,
                acks: Acks::new(&cursor, now),
                floor: cursor.seq,
                cursor,
                is_dirty: false,
                is_deferred: false,
                is_corked: false,
                conn: None,
                last_seen: now,
                presence,
                is_report_queued: false,
                is_presence_delayed: false,
                is_presence_unsaved: false,
                is_ended: false,
                member_requests: Vec::new(),
            })),
        })
    }

    /// Hold only for short in-memory work. Lock order: the log first, then the session.
    pub(super) fn lock(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Acquire)
    }

    /// Attaches a connection and returns the previous one.
    pub(super) fn connect(
        &self,
        state: &mut SessionState,
        conn: &Arc<Connection>,
        now: Mono,
    ) -> Option<Arc<Connection>> {
        self.is_connected.store(true, Ordering::Release);
        state.last_seen = now;
        state.conn.replace(conn.clone())
    }

    /// Detaches `conn` if it is still the session's connection.
    pub(super) fn disconnect(&self, state: &mut SessionState, conn: &Arc<Connection>, now: Mono) -> bool {
        if !state.conn.as_ref().is_some_and(|current| Arc::ptr_eq(current, conn)) {
            return false;
        }
        self.is_connected.store(false, Ordering::Release);
        state.conn = None;
        state.is_corked = false;
        state.last_seen = now;
        true
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        self.checkpoint_of(&self.lock())
    }

    /// Like [`Session::checkpoint`], but first expires an acknowledgement older than `max_age`.
    pub(super) fn recent_checkpoint(&self, now: Mono, max_age: Duration) -> Checkpoint {
        let mut state = self.lock();
        let SessionState { acks, cursor, .. } = &mut *state;
        acks.expire(cursor, now, max_age);
        self.checkpoint_of(&state)
    }

    fn checkpoint_of(&self, state: &SessionState) -> Checkpoint {
        let cursor = state.acks.rewind(&state.cursor);
        Checkpoint { token_hash: self.token_hash, generation: state.generation, cursor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_state_fits_the_hole_of_a_finished_task() {
        assert!(size_of::<Mutex<SessionState>>() <= 264, "see `Session::state`");
    }
}
