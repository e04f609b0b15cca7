//! The gateway's log: the one order in which all dispatches are journaled and sent.
//!
//! Every entry goes through `Log::append`, which assigns its LSN, writes it to the journal and the ring, and
//! marks its possible recipients dirty. The lock around `LogState` makes the order total. The only blocking
//! call under it is one `write` to the journal file.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::Position;

use super::dirty::{DirtyQueue, mark_dirty};
use super::entry::{Checkpoint, Entry, EntryBody, Recipients, SessionId};
use super::env::Env;
use super::frame::Slot;
use super::index::SessionIndex;
use super::journal::{self, Writer};
use super::ring::Ring;
use super::session::{Session, SessionState};
use crate::degradation::Degradation;
use crate::id::Id;

/// Age at which the journal starts a new segment, which keeps its checkpoints recent.
const SEGMENT_AGE: Duration = Duration::from_secs(60);
/// Size at which the journal starts a new segment.
const SEGMENT_BYTES: u64 = 64 << 20;
/// How long a reaction waits to be batched with other events while degradation delays reactions. Otherwise
/// each reaction in a burst costs one `write` per recipient.
const REACTION_DELAY: Duration = Duration::from_secs(1);

/// The journal and the ring, and the sessions that read them.
pub(super) struct Log {
    env: Arc<Env>,
    degradation: Degradation,
    state: Mutex<LogState>,
    pub(super) ring: Ring,
    pub(super) dirty: DirtyQueue,
    /// The LSN up to which all recipients have been marked dirty.
    marked_lsn: AtomicU64,
}

/// Everything that the log's lock guards.
pub(super) struct LogState {
    journal: Writer,
    /// Per shard, the change stream position up to which events have become entries. The journal lags
    /// briefly, or for as long as it cannot be written.
    pub(super) positions: Box<[Position]>,
    pub(super) index: SessionIndex,
    /// When deferred sessions must be flushed at the latest, or `None` if there are none.
    flush_deadline: Option<Mono>,
}

impl LogState {
    /// The LSN of the newest entry.
    pub(super) fn head(&self) -> u64 {
        self.journal.head()
    }
}

/// A failed append, with the entries that were not written.
pub(super) struct AppendError {
    pub(super) error: journal::JournalError,
    pub(super) bodies: Vec<EntryBody>,
}

impl Log {
    /// Creates an empty log with a new journal. `skip_writes` is the `no-journal` failpoint.
    pub(super) fn create(
        env: Arc<Env>,
        degradation: Degradation,
        positions: Box<[Position]>,
        skip_writes: bool,
    ) -> Result<Log, journal::JournalError> {
        let options = journal::Options {
            root: env.journal_root.clone(),
            gateway: env.gateway.clone(),
            boot_id: env.boot_id.clone(),
            histories: env.storage.topology().histories().into(),
            segment_age: SEGMENT_AGE,
            segment_bytes: SEGMENT_BYTES,
            retention: env.journal_retention(),
            skip_writes,
        };
        let journal = Writer::create(options, env.clock.now(), &positions)?;
        let state = LogState { journal, positions, index: SessionIndex::default(), flush_deadline: None };
        Ok(Log {
            state: Mutex::new(state),
            ring: Ring::new(0, env.config.ring_entries, env.config.ring_bytes),
            dirty: DirtyQueue::default(),
            marked_lsn: AtomicU64::new(0),
            env,
            degradation,
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn session(&self, id: SessionId) -> Option<Arc<Session>> {
        self.lock().index.sessions.get(&id).cloned()
    }

    pub(super) fn sessions(&self) -> Vec<Arc<Session>> {
        self.lock().index.sessions.values().cloned().collect()
    }

    /// Appends entries to the log and marks their possible recipients dirty.
    ///
    /// # Errors
    /// The journal cannot be written. Nothing has changed.
    pub(super) fn append(&self, log_state: &mut LogState, bodies: Vec<EntryBody>) -> Result<(), AppendError> {
        if bodies.is_empty() {
            return Ok(());
        }
        let mut lsn = log_state.journal.head();
        let assign_lsn = |body: EntryBody| {
            lsn += u64::from(body.is_numbered());
            Entry { lsn, body }
        };
        let entries: Vec<Entry> = bodies.into_iter().map(assign_lsn).collect();
        if let Err(error) = log_state.journal.append(&entries) {
            return Err(AppendError { error, bodies: entries.into_iter().map(|entry| entry.body).collect() });
        }
        let bytes: usize = entries.iter().map(|entry| entry.body.payload_len()).sum();
        self.env.metrics.journal_bytes.inc_by(bytes as u64);
        let slots: Vec<_> = entries
            .into_iter()
            .filter(|entry| entry.body.is_numbered())
            .map(|entry| Arc::new(Slot::new(entry)))
            .collect();
        self.env.metrics.entries.inc_by(slots.len() as u64);
        self.ring.push(slots.iter().cloned());
        self.mark_recipients(log_state, &slots);
        self.marked_lsn.store(log_state.journal.head(), Ordering::Release);
        Ok(())
    }

    /// Marks each possible recipient dirty, from the first entry that may concern it. Delayed reactions enter
    /// the log like any event; only the flush is deferred, and only for sessions with nothing but reactions
    /// pending.
    fn mark_recipients(&self, log_state: &mut LogState, slots: &[Arc<Slot>]) {
        let delay_reactions = self.degradation.effects().reactions_delayed;
        // The guilds already visited, and whether their sessions are flushed immediately.
        let mut guilds: Vec<(Id, bool)> = Vec::new();
        let (mut dirty, mut has_deferred) = (Vec::new(), false);
        for slot in slots {
            let Entry { lsn, body } = slot.entry();
            // Never defer a dispatch for a single session: it is part of a replay.
            let is_immediate = !matches!(body, EntryBody::Dispatch { t, to, .. }
                if delay_reactions && t.is_reaction() && !matches!(to, Recipients::Session(_)));
            let mut mark = |session: &Arc<Session>| {
                has_deferred |= mark_dirty(session, *lsn, is_immediate, &mut dirty);
            };
            let sessions = match body {
                EntryBody::Dispatch {
                    to: Recipients::Guild(guild) | Recipients::Channel { guild, .. },
                    ..
                } => {
                    match guilds.iter_mut().find(|(visited, _)| visited == guild) {
                        Some((_, was_immediate)) if *was_immediate || !is_immediate => continue,
                        Some((_, was_immediate)) => *was_immediate = true,
                        None => guilds.push((*guild, is_immediate)),
                    }
                    log_state.index.by_guild.get(guild).map_or(&[][..], Vec::as_slice)
                }
                EntryBody::View { user, .. } => {
                    log_state.index.by_user.get(user).map_or(&[][..], Vec::as_slice)
                }
                EntryBody::Dispatch { to: Recipients::Users(users), .. } => {
                    users
                        .iter()
                        .filter_map(|user| log_state.index.by_user.get(user))
                        .flatten()
                        .for_each(mark);
                    continue;
                }
                EntryBody::Dispatch { to: Recipients::Session(session), .. } => {
                    log_state.index.sessions.get(session).map_or(&[][..], std::slice::from_ref)
                }
                EntryBody::Checkpoint(_) | EntryBody::SessionEnded { .. } | EntryBody::Progress { .. } => {
                    continue;
                }
            };
            sessions.iter().for_each(&mut mark);
        }
        if has_deferred {
            log_state.flush_deadline.get_or_insert(self.env.clock.now() + REACTION_DELAY);
        }
        self.dirty.push(dirty);
    }

    /// When deferred sessions must be flushed, if there are any.
    pub(super) fn flush_deadline(&self) -> Option<Mono> {
        self.lock().flush_deadline
    }

    /// Queues the deferred sessions once their deadline has passed. Those flushed in the meantime are
    /// skipped.
    pub(super) fn release_deferred(&self, now: Mono) {
        let all: Vec<_> = {
            let mut log_state = self.lock();
            if log_state.flush_deadline.is_none_or(|at| now < at) {
                return;
            }
            log_state.flush_deadline = None;
            log_state.index.sessions.values().cloned().collect()
        };
        self.dirty.push(all.into_iter().filter(|session| std::mem::take(&mut session.lock().is_deferred)));
    }

    /// Advances a clean, connected session past entries that do not concern it, which keeps its checkpoint
    /// recent.
    pub(super) fn skip_if_clean(&self, state: &mut SessionState) {
        if !state.is_dirty && state.conn.is_some() {
            state.cursor.skip_to(self.marked_lsn.load(Ordering::Acquire));
        }
    }

    /// Registers a session and appends its first entries.
    ///
    /// # Errors
    /// The journal cannot be written. The session is not registered.
    pub(super) fn register(
        &self,
        log_state: &mut LogState,
        session: &Arc<Session>,
        entries: Vec<EntryBody>,
    ) -> Result<(), AppendError> {
        log_state.index.insert(session);
        if let Err(failure) = self.append(log_state, entries) {
            log_state.index.remove(session);
            return Err(failure);
        }
        self.env.metrics.sessions.set(log_state.index.sessions.len() as i64);
        Ok(())
    }

    /// Starts a new journal segment if one is due.
    pub(super) fn roll_journal(&self, now: Mono) {
        let mut log_state = self.lock();
        if !log_state.journal.is_due(now) {
            return;
        }
        let max_age = self.env.checkpoint_max_age();
        let LogState { journal, index, .. } = &mut *log_state;
        let checkpoints: Vec<Checkpoint> =
            index.sessions.values().map(|session| session.recent_checkpoint(now, max_age)).collect();
        if let Err(error) = journal.roll(now, &checkpoints) {
            tracing::debug!(%error, "cannot start a new journal segment, keeping the current one");
        }
    }
}
