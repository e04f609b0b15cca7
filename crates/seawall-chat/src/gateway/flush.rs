//! Sends pending dispatches to dirty sessions, in as few writes as possible.
//!
//! Sessions are flushed sequentially on the sequencer's task, so a thousand recipients cost a thousand
//! `write`s and no wake-ups. A session whose socket is full keeps its position in the ring, and its own task
//! continues when the socket becomes writable.
//!
//! A round over the sessions costs a `write` for each, however few events it carries. So after a round with many
//! events per session, the next one waits briefly for more. At lower rates nothing waits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::connection::Connection;
use super::env::Env;
use super::frame::{Slot, write_dispatch};
use super::log::Log;
use super::payload::CloseReason;
use super::ring::{Batch, Lagged};
use super::session::{Session, SessionState};
use crate::degradation::Degradation;

/// Sessions flushed before yielding to other tasks.
const YIELD_EVERY: usize = 64;
/// Target size of one write. A client that stops reading pins little more than this.
const WRITE_BYTES: usize = 128 * 1024;
/// Maximum entries per read of the ring.
const READ_ENTRIES_MAX: usize = 1024;
/// Dispatches per session in one round from which the next round waits, for half the time that this one took.
const LINGER_DISPATCHES_MIN: u64 = 16;
/// A shorter wait is below the timer's resolution.
const LINGER_MIN: Duration = Duration::from_millis(1);
const LINGER_MAX: Duration = Duration::from_millis(20);

/// Writes the log's entries to the sessions' sockets.
pub(super) struct Flusher {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) degradation: Degradation,
}

impl Flusher {
    /// Flushes the sessions that are dirty now. Later ones wake the sequencer again, so that a stream of them cannot
    /// keep it from the event feed. While dispatch is off they stay dirty.
    pub(super) async fn flush(&self) {
        if self.is_dispatch_off() {
            return;
        }
        let dirty = self.log.dirty.take();
        if dirty.is_empty() {
            return;
        }
        self.log.dirty.is_flushing.store(true, Ordering::Relaxed);
        let (started, shared) = (self.env.clock.now(), self.shared_batch(&dirty));
        let (mut scratch, mut sent) = (Vec::new(), 0);
        for chunk in dirty.chunks(YIELD_EVERY) {
            for session in chunk {
                self.flush_one(session, shared.as_ref(), &mut scratch, &mut sent);
            }
            tokio::task::yield_now().await;
        }
        let linger = (self.env.clock.now().since(started) / 2).min(LINGER_MAX);
        if sent >= LINGER_DISPATCHES_MIN * dirty.len() as u64 && linger >= LINGER_MIN {
            tokio::time::sleep(linger).await;
        }
        self.log.dirty.is_flushing.store(false, Ordering::Relaxed);
    }

    pub(super) fn flush_session(&self, session: &Arc<Session>) {
        if self.is_dispatch_off() {
            return;
        }
        self.flush_one(session, None, &mut Vec::new(), &mut 0);
    }

    /// Handles a change of degradation level: if dispatch is on, requeues the sessions that were skipped.
    pub(super) fn on_degradation_change(&self) {
        if !self.is_dispatch_off() {
            let all = self.log.sessions();
            self.log.dirty.push(all.into_iter().filter(|session| session.lock().is_dirty));
        }
    }

    fn is_dispatch_off(&self) -> bool {
        self.degradation.effects().dispatch_off
    }

    /// Reads the entries that most dirty sessions need, so that one read of the ring serves them all. A session that
    /// is far behind, as after a RESUME, reads only its own entries.
    fn shared_batch(&self, dirty: &[Arc<Session>]) -> Option<Batch> {
        let oldest = self.log.ring.head().saturating_sub(READ_ENTRIES_MAX as u64);
        let from = dirty.iter().map(|session| session.lock().cursor.lsn).find(|lsn| *lsn >= oldest)?;
        self.log.ring.after(from, READ_ENTRIES_MAX).ok()
    }

    /// Adds the number of dispatches to `sent`.
    fn flush_one(
        &self,
        session: &Arc<Session>,
        shared: Option<&Batch>,
        scratch: &mut Vec<u8>,
        sent: &mut u64,
    ) {
        let mut state = session.lock();
        let Some(conn) = state.conn.clone() else {
            state.is_dirty = false;
            return;
        };
        state.is_deferred = false;
        // The session stays dirty. It is flushed when it is uncorked or its socket drains.
        if !state.is_dirty || state.is_corked || conn.has_buffered() {
            return;
        }
        loop {
            scratch.clear();
            let seq_before = state.cursor.seq;
            let result = match shared.and_then(|batch| batch.after(state.cursor.lsn)) {
                Some(slots) if !slots.is_empty() => {
                    Ok(self.encode_dispatches(&mut state, slots, &conn, scratch))
                }
                _ => self.log.ring.next_for(&mut state.cursor, READ_ENTRIES_MAX).map(|slots| {
                    if slots.is_empty() {
                        0
                    } else {
                        self.encode_dispatches(&mut state, &slots, &conn, scratch)
                    }
                }),
            };
            *sent += state.cursor.seq - seq_before;
            match result {
                Err(Lagged) => return self.close_slow_consumer(&mut state, &conn),
                Ok(0) => {
                    state.is_dirty = false;
                    return;
                }
                Ok(_) if scratch.is_empty() => {}
                Ok(_) => {
                    let mut writer = conn.writer();
                    writer.write(scratch);
                    if writer.has_buffered() || !writer.is_open() {
                        return;
                    }
                }
            }
        }
    }

    /// Encodes dispatches into `scratch` until there is enough for one write. Returns the number of entries
    /// consumed.
    fn encode_dispatches(
        &self,
        state: &mut SessionState,
        slots: &[Arc<Slot>],
        conn: &Connection,
        scratch: &mut Vec<u8>,
    ) -> usize {
        let mut writer = conn.writer();
        let (mut consumed, mut sent) = (0, 0);
        for slot in slots {
            consumed += 1;
            if let Some(delivery) = state.cursor.step(slot.entry())
                && delivery.seq > state.floor
            {
                sent += 1;
                write_dispatch(scratch, slot, delivery.seq, delivery.with_content, writer.codec());
                if scratch.len() >= WRITE_BYTES {
                    break;
                }
            }
        }
        self.env.metrics.dispatches.inc_by(sent);
        consumed
    }

    /// Disconnects a session whose next entry has left the ring. The client reconnects and resumes from the
    /// journal. The session stays dirty so that a heartbeat cannot advance its cursor in the meantime.
    pub(super) fn close_slow_consumer(&self, state: &mut SessionState, conn: &Connection) {
        debug_assert!(state.is_dirty, "only a dirty session can lag");
        if conn.close(CloseReason::Reconnect("Too slow.")) {
            self.env.metrics.slow_consumers.inc();
        }
    }
}
