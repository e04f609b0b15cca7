//! The gateway's log: the one order in which all dispatches are journaled and sent.
//!
//! Every entry goes through `Log::append`, which assigns its LSN and writes it to the journal. It is then
//! *published*: pushed to the ring, with its possible recipients marked dirty. The lock around `LogState` makes the
//! order total. The only blocking call under it is one `write` to a journal file.
//!
//! With a journal in the database, `append` only buffers, and `committer` publishes the entries once they are
//! committed. The log's head, and so a new session's cursor, can therefore be ahead of the ring's. A journal in files
//! buffers only events, and only while it cannot be written.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Mono;
use seawall_store::Position;
use tokio::sync::{Notify, watch};

use super::backlog::{Copies, Missed};
use super::cursor::SessionCursor;
use super::dirty::{DirtyQueue, mark_dirty};
use super::entry::{Checkpoint, Entry, EntryBody, Recipients, SessionId, to_session};
use super::env::Env;
use super::frame::Slot;
use super::index::SessionIndex;
use super::journal::{self, JournalError, database};
use super::payload::CloseReason;
use super::ring::Ring;
use super::session::{Session, SessionState};
use crate::degradation::Degradation;
use crate::id::Id;
use crate::storage::{Fence, JournalRow};

/// Age at which the journal starts a new segment, which keeps its checkpoints recent.
const SEGMENT_AGE: Duration = Duration::from_secs(60);
/// Size at which the journal starts a new segment.
const SEGMENT_BYTES: u64 = 64 << 20;
/// How long a reaction waits to be batched with other events while degradation delays reactions. Otherwise
/// each reaction in a burst costs one `write` per recipient.
const REACTION_DELAY: Duration = Duration::from_secs(1);
/// How long a handshake waits for the journal's commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The journal and the ring, and the sessions that read them.
pub(super) struct Log {
    env: Arc<Env>,
    degradation: Degradation,
    /// Held by the sequencer from applying events until it has appended their entries. Lock order: this, then `state`.
    pub(super) batch: Mutex<()>,
    state: Mutex<LogState>,
    pub(super) ring: Ring,
    pub(super) dirty: DirtyQueue,
    /// The LSN up to which all recipients have been marked dirty.
    marked_lsn: AtomicU64,
    /// The offset up to which the journal is committed to the database.
    committed: watch::Sender<u64>,
    /// Wakes the committer.
    pub(super) has_rows: Notify,
    /// Ends the committer's pause, because a handshake is waiting.
    pub(super) is_awaited: Notify,
}

enum Journal {
    File(journal::Writer),
    Database(database::Writer),
}

/// Everything that the log's lock guards.
pub(super) struct LogState {
    journal: Journal,
    /// The entries that are not yet committed, each with the offset at which its batch ends, or 0 in files.
    unpublished: VecDeque<(u64, Arc<Slot>)>,
    copies: Copies,
    /// For sessions that another gateway has begun to take over, the generation that it claims.
    fences: HashMap<SessionId, u64>,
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
        match &self.journal {
            Journal::File(writer) => writer.head(),
            Journal::Database(writer) => writer.head(),
        }
    }

    /// The entries that follow the ring's head.
    pub(super) fn unpublished(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.unpublished.iter().map(|(_, slot)| slot)
    }

    #[cfg(test)]
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        if let Journal::File(writer) = &mut self.journal {
            writer.set_disk_full(is_full);
        }
    }

    pub(super) fn is_in_database(&self) -> bool {
        matches!(self.journal, Journal::Database(_))
    }

    /// Whether a backlog has the session's dispatches after `seq`, up to its checkpoint at `checkpoint_seq`.
    pub(super) fn has_backlog(&self, session: SessionId, seq: u64, checkpoint_seq: u64) -> bool {
        let Journal::Database(writer) = &self.journal else { return false };
        writer.backlog(session, checkpoint_seq).is_some_and(|backlog| backlog.after(seq).is_some())
    }

    /// Whether another gateway may be taking the session over, so that it must not get a connection here.
    pub(super) fn is_fenced(&self, session: &Session) -> bool {
        self.fences.get(&session.id).is_some_and(|generation| *generation >= session.lock().generation)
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
        let journal = if env.storage.is_shared() && !skip_writes {
            Journal::Database(database::Writer::new(options, env.clock.now(), &positions))
        } else {
            Journal::File(journal::Writer::create(options, env.clock.now(), &positions)?)
        };
        let (unpublished, copies, fences, index) = Default::default();
        let state = LogState { journal, unpublished, copies, fences, positions, index, flush_deadline: None };
        Ok(Log {
            batch: Mutex::new(()),
            state: Mutex::new(state),
            ring: Ring::new(0, env.config.ring_entries, env.config.ring_bytes),
            dirty: DirtyQueue::default(),
            marked_lsn: AtomicU64::new(0),
            committed: watch::Sender::new(0),
            has_rows: Notify::new(),
            is_awaited: Notify::new(),
            env,
            degradation,
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    /// Locks the log for computing a view. Within a batch the guilds are ahead of the log's head, and the session would
    /// get earlier events under later permissions.
    pub(super) fn lock_between_batches(&self) -> MutexGuard<'_, LogState> {
        let _batch = self.batch.lock();
        self.lock()
    }

    pub(super) fn session(&self, id: SessionId) -> Option<Arc<Session>> {
        self.lock().index.sessions.get(&id).cloned()
    }

    pub(super) fn sessions(&self) -> Vec<Arc<Session>> {
        self.lock().index.sessions.values().cloned().collect()
    }

    /// Appends entries to the log, to be published as soon as they are in the journal.
    ///
    /// # Errors
    /// The journal cannot be written. Nothing has changed.
    pub(super) fn append(&self, log_state: &mut LogState, bodies: Vec<EntryBody>) -> Result<(), AppendError> {
        self.append_with(log_state, bodies, |writer, entries| writer.append(entries))
    }

    /// Appends the sequencer's entries, also while the disk is full. The sequencer keeps the guilds current for the
    /// API too, so reads and permission checks would otherwise wait with it.
    ///
    /// # Errors
    /// The journal's buffer is full, or the batch is too large. Nothing has changed.
    pub(super) fn append_events(
        &self,
        log_state: &mut LogState,
        bodies: Vec<EntryBody>,
    ) -> Result<(), AppendError> {
        self.append_with(log_state, bodies, journal::Writer::append_or_buffer)
    }

    fn append_with(
        &self,
        log_state: &mut LogState,
        bodies: Vec<EntryBody>,
        append_to_file: fn(&mut journal::Writer, &[Entry]) -> Result<(), JournalError>,
    ) -> Result<(), AppendError> {
        if bodies.is_empty() {
            return Ok(());
        }
        let mut lsn = log_state.head();
        let assign_lsn = |body: EntryBody| {
            lsn += u64::from(body.is_numbered());
            Entry { lsn, body }
        };
        let entries: Vec<Entry> = bodies.into_iter().map(assign_lsn).collect();
        let appended = match &mut log_state.journal {
            Journal::File(writer) => append_to_file(writer, &entries),
            Journal::Database(writer) => writer.append(&entries),
        };
        if let Err(error) = appended {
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
        match &log_state.journal {
            Journal::File(writer) if writer.has_buffered() => {
                log_state.unpublished.extend(slots.into_iter().map(|slot| (0, slot)));
            }
            Journal::File(_) => {
                self.publish_entries(log_state, 0);
                self.ring.push(slots.iter().cloned());
                self.mark_recipients(log_state, &slots);
            }
            Journal::Database(writer) => {
                log_state.unpublished.extend(slots.into_iter().map(|slot| (writer.end(), slot)));
                self.has_rows.notify_one();
            }
        }
        Ok(())
    }

    /// Journals the dispatches that a client missed after `checkpoint`, so that a later replay needs only this
    /// journal. Returns the checkpoint that the session now has, and the cursor after the dispatches.
    ///
    /// # Errors
    /// The journal cannot be written.
    pub(super) fn append_missed(
        &self,
        log_state: &mut LogState,
        mut checkpoint: Checkpoint,
        missed: &[Missed],
    ) -> Result<(Checkpoint, SessionCursor), AppendError> {
        let SessionCursor { session, seq, .. } = checkpoint.cursor;
        let (last_seq, head) = (seq + missed.len() as u64, log_state.head());
        let Journal::Database(writer) = &log_state.journal else {
            let copy = |Missed { slot, with_content }: &Missed| match &slot.entry().body {
                EntryBody::Dispatch { t, .. } => Some(to_session(session, *t, slot.payload(*with_content)?)),
                _ => None,
            };
            let first = EntryBody::Checkpoint(Box::new(checkpoint.clone()));
            self.append(log_state, [first].into_iter().chain(missed.iter().filter_map(copy)).collect())?;
            let cursor = SessionCursor { seq: last_seq, lsn: log_state.head(), ..checkpoint.cursor.clone() };
            return Ok((checkpoint, cursor));
        };
        let failed = |error: JournalError| AppendError { error, bodies: Vec::new() };
        writer.check_capacity().map_err(failed)?;
        let (backlog, bodies) = log_state.copies.backlog(seq, missed, head);
        self.append(log_state, bodies).inspect_err(|_| log_state.copies = Copies::default())?;
        (checkpoint.cursor.seq, checkpoint.cursor.lsn) = (last_seq, log_state.head());
        if let Journal::Database(writer) = &mut log_state.journal {
            writer.append_backlog(checkpoint.clone(), backlog).map_err(failed)?;
        }
        self.has_rows.notify_one();
        let cursor = checkpoint.cursor.clone();
        Ok((checkpoint, cursor))
    }

    /// Waits until everything appended so far is in the journal.
    pub(super) async fn committed(&self) -> Result<(), CloseReason> {
        let end = match &self.lock().journal {
            Journal::File(_) => return Ok(()),
            Journal::Database(writer) => writer.end(),
        };
        if *self.committed.borrow() >= end {
            return Ok(());
        }
        self.has_rows.notify_one();
        self.is_awaited.notify_one();
        let mut committed = self.committed.subscribe();
        match tokio::time::timeout(COMMIT_TIMEOUT, committed.wait_for(|offset| *offset >= end)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(CloseReason::Reconnect("The service is not available; try again.")),
        }
    }

    /// The next row to commit, if the journal is in the database.
    pub(super) fn take_row(&self) -> Option<JournalRow> {
        let Journal::Database(writer) = &mut self.lock().journal else { return None };
        writer.take_row()
    }

    /// Disconnects the sessions that other gateways are taking over. They stay resumable, since a takeover can fail.
    pub(super) fn apply_fences(&self, fences: &[Fence]) {
        for fence in fences {
            let mut log_state = self.lock();
            let session =
                fence.session.parse().ok().and_then(|id| log_state.index.sessions.get(&id).cloned());
            let Some(session) = session else { continue };
            let generation = log_state.fences.entry(session.id).or_default();
            *generation = fence.generation.max(*generation);
            let conn = log_state.is_fenced(&session).then(|| session.lock().conn.clone()).flatten();
            if let Some(conn) = conn {
                conn.close(CloseReason::Reconnect("The session is being resumed on another connection."));
            }
        }
    }

    /// Publishes the entries of the batches that are committed up to offset `end`.
    pub(super) fn publish(&self, end: u64) {
        self.publish_entries(&mut self.lock(), end);
        self.committed.send_replace(end);
    }

    fn publish_entries(&self, log_state: &mut LogState, end: u64) {
        let count = log_state.unpublished.partition_point(|(offset, _)| *offset <= end);
        if let Some((_, first)) = log_state.unpublished.front().filter(|_| count > 0) {
            // A user that leaves a guild is unsubscribed at once, but must still get the guild's earlier entries.
            let leaving = log_state.unpublished().filter_map(|slot| match &slot.entry().body {
                EntryBody::View { user, hidden: None, .. } => log_state.index.by_user.get(user),
                _ => None,
            });
            let leaving: Vec<_> = leaving.flatten().cloned().collect();
            let (lsn, mut dirty) = (first.entry().lsn, Vec::new());
            let slots: Vec<_> = log_state.unpublished.drain(..count).map(|(_, slot)| slot).collect();
            self.ring.push(slots.iter().cloned());
            leaving.iter().for_each(|session| _ = mark_dirty(session, lsn, true, &mut dirty));
            self.dirty.push(dirty);
            self.mark_recipients(log_state, &slots);
        }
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
        if let Some(last) = slots.last() {
            self.marked_lsn.store(last.entry().lsn, Ordering::Release);
        }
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

    /// Starts a new journal segment if one is due, and writes the entries and positions that have been waiting.
    pub(super) fn roll_journal(&self, now: Mono) {
        let log_state = &mut *self.lock();
        if let Journal::File(writer) = &mut log_state.journal {
            // The journal has logged the error.
            if writer.flush().is_err() {
                return;
            }
            self.publish_entries(log_state, 0);
        }

        let LogState { journal, index, copies, fences, .. } = log_state;
        let max_age = self.env.checkpoint_max_age();
        let checkpoints = || -> Vec<Checkpoint> {
            index.sessions.values().map(|session| session.recent_checkpoint(now, max_age)).collect()
        };
        let written = match journal {
            Journal::File(writer) if writer.is_due(now) => writer.roll(now, &checkpoints()),
            Journal::File(_) => return,
            Journal::Database(writer) if writer.is_due(now) => {
                *copies = Copies::default();
                fences.retain(|session, _| index.sessions.contains_key(session));
                writer.roll(now, &checkpoints())
            }
            Journal::Database(_) if index.sessions.is_empty() => return,
            Journal::Database(writer) => writer.append_progress(now),
        };
        if let Err(error) = written {
            tracing::debug!(%error, "cannot start a new journal segment, keeping the current one");
        }
        self.has_rows.notify_one();
    }
}
