//! The queue of sessions that may have something to send.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::session::Session;

/// The sessions waiting for the next flush.
#[derive(Default)]
pub(super) struct DirtyQueue {
    sessions: Mutex<Vec<Arc<Session>>>,
    /// Sessions have been taken and are not all flushed yet.
    pub(super) is_flushing: AtomicBool,
    /// Wakes the sequencer, which flushes.
    pub(super) wake: Notify,
}

impl DirtyQueue {
    pub(super) fn push(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        let mut all = self.sessions.lock();
        let before = all.len();
        all.extend(sessions);
        let has_added = all.len() > before;
        drop(all);
        if has_added {
            self.wake.notify_one();
        }
    }

    /// Whether dispatches are waiting to be sent.
    pub(super) fn is_busy(&self) -> bool {
        self.is_flushing.load(Ordering::Relaxed) || !self.sessions.lock().is_empty()
    }

    pub(super) fn take(&self) -> Vec<Arc<Session>> {
        std::mem::take(&mut *self.sessions.lock())
    }
}

/// Marks a session dirty from `lsn` on, for an immediate or a deferred flush. Returns true if it became
/// deferred.
pub(super) fn mark_dirty(
    session: &Arc<Session>,
    lsn: u64,
    is_immediate: bool,
    dirty: &mut Vec<Arc<Session>>,
) -> bool {
    if !session.is_connected() {
        return false;
    }
    let mut state = session.lock();
    if state.conn.is_none() || (state.is_dirty && !state.is_deferred) {
        return false;
    }
    if !state.is_dirty {
        state.cursor.skip_to(lsn.saturating_sub(1));
        state.is_dirty = true;
        state.is_deferred = !is_immediate;
        if !is_immediate {
            return true;
        }
    }
    if is_immediate {
        state.is_deferred = false;
        dirty.push(session.clone());
    }
    false
}
