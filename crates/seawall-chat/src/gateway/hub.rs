//! The gateway's shared state: its log of entries and the sessions that receive them.
//!
//! Every entry goes through `Hub::append`, which assigns its LSN, writes it to the journal and the ring, and
//! marks its possible recipients dirty. The lock around `HubState` makes the order total. The only blocking
//! call under it is one `write` to the journal file.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Place;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Mono};
use seawall_store::Position;
use tokio::sync::Notify;

use super::adopt::JournalCache;
use super::entry::{Checkpoint, Entry, EntryBody, Recipients, SessionId};
use super::frame::Slot;
use super::handler::{INVALID_SESSION, RECONNECT};
use super::journal::{self, Writer};
use super::payload::CloseReason;
use super::presence::Presences;
use super::replica::Replica;
use super::ring::Ring;
use super::session::{Session, SessionState};
use super::shedder::{EventShedder, ShedContext};
use super::visibility::HiddenChannels;
use crate::api::admin::{self, KickMode};
use crate::config::Config;
use crate::event::EventKind;
use crate::id::Id;
use crate::metrics::Metrics;
use crate::owner::Client;
use crate::storage::Storage;

/// Age at which the journal starts a new segment, which keeps its checkpoints recent.
const SEGMENT_AGE: Duration = Duration::from_secs(60);
/// Size at which the journal starts a new segment.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Minimum time that a segment is kept after the last session needed it. Retention must exceed the session
/// TTL.
const RETENTION_MIN: Duration = Duration::from_secs(600);
/// How long a reaction waits to be batched with other events while degradation delays reactions. Otherwise
/// each reaction in a burst costs one `write` per recipient.
const REACTION_DELAY: Duration = Duration::from_secs(1);
/// The window of the IDENTIFY rate limit.
const IDENTIFY_WINDOW: Duration = Duration::from_secs(5);

/// The gateway of this process.
pub struct Hub {
    pub(super) config: Config,
    /// This gateway's id, generated at each start.
    pub(super) gateway: String,
    /// The `resume_gateway_url` sent to clients.
    pub(super) url: String,
    /// The directory that holds the journals of all gateways.
    pub(super) journal_root: PathBuf,
    /// The kernel's boot id.
    pub(super) boot_id: String,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) tasks: Tasks,
    pub(super) storage: Arc<Storage>,
    pub(super) owner: Client,
    /// The guilds cached in this process.
    pub replica: Arc<Replica>,
    pub(super) metrics: Metrics,
    pub(super) ring: Ring,
    pub(super) presences: Presences,
    pub(super) shedder: EventShedder,
    /// Journals of other gateways, read once for all of their sessions.
    pub(super) journal_cache: JournalCache,
    /// The LSN up to which all recipients have been marked dirty.
    marked_lsn: AtomicU64,
    state: Mutex<HubState>,
    /// Sessions that may have something to send.
    pub(super) dirty: Mutex<Vec<Arc<Session>>>,
    /// Wakes the sequencer when there are dirty sessions.
    pub(super) wake: Notify,
    pub(super) is_draining: AtomicBool,
    identify_counts: Mutex<HashMap<Id, (Mono, u32)>>,
}

/// The log and the session indices, guarded by one lock.
pub(super) struct HubState {
    journal: Writer,
    /// Per shard, the change stream position up to which events have become entries. The journal lags
    /// briefly, or for as long as it cannot be written.
    pub(super) positions: Box<[Position]>,
    pub(super) sessions: HashMap<SessionId, Arc<Session>>,
    pub(super) by_user: HashMap<Id, Vec<Arc<Session>>>,
    pub(super) by_guild: HashMap<Id, Vec<Arc<Session>>>,
    /// Per guild, the channels hidden from each user that has a session here.
    pub(super) hidden: HashMap<Id, HiddenChannels>,
    /// Users with a session being opened. Their views are maintained as if it already existed.
    watched: HashMap<Id, u32>,
    /// When deferred sessions must be flushed at the latest, or `None` if there are none.
    flush_deadline: Option<Mono>,
}

/// A failed append, with the entries that were not written.
pub(super) struct AppendError {
    pub(super) error: journal::JournalError,
    pub(super) bodies: Vec<EntryBody>,
}

/// The gateway's dependencies.
pub struct HubParts {
    /// The chat configuration.
    pub config: Config,
    /// The `resume_gateway_url` sent to clients.
    pub url: String,
    /// The process's data directory.
    pub data_dir: PathBuf,
    /// The sharded storage.
    pub storage: Arc<Storage>,
    /// The client of the owner, which executes commands and publishes events.
    pub owner: Client,
    /// The change stream position to start from, per shard.
    pub positions: Box<[Position]>,
    /// The chat metrics.
    pub metrics: Metrics,
    /// The inputs for load shedding.
    pub shed_context: ShedContext,
}

impl Hub {
    /// Creates a gateway with a new journal and no sessions.
    ///
    /// # Errors
    /// The journal cannot be created. The error names the path.
    pub fn new(parts: HubParts, host: &Host) -> Result<Arc<Hub>, Fault> {
        let HubParts { config, url, data_dir, storage, owner, positions, metrics, shed_context } = parts;
        let journal_root = data_dir.join(crate::NAME);
        let gateway = format!("{:08x}", u32::from_be_bytes(seawall_net::random::bytes()?));
        let boot_id = journal::boot_id().map_err(|e| Fault::because("cannot read the boot id", e))?;
        let options = journal::Options {
            root: journal_root.clone(),
            gateway: gateway.clone(),
            boot_id: boot_id.clone(),
            segment_age: SEGMENT_AGE,
            segment_bytes: SEGMENT_BYTES,
            retention: RETENTION_MIN.max(config.session_ttl * 2),
            skip_writes: host.plants.has("no-journal"),
        };
        let journal = Writer::create(options, host.clock.now(), &positions)
            .map_err(|e| Fault::because("cannot create the gateway journal", e))?;
        Ok(Arc::new(Hub {
            shedder: EventShedder::new(shed_context, metrics.clone()),
            ring: Ring::new(0, config.ring_entries, config.ring_bytes),
            config,
            gateway,
            url,
            journal_root,
            boot_id,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            replica: Arc::new(Replica::new(storage.clone(), &positions)),
            storage,
            owner,
            metrics,
            presences: Presences::default(),
            journal_cache: JournalCache::default(),
            marked_lsn: AtomicU64::new(0),
            state: Mutex::new(HubState {
                journal,
                positions,
                sessions: HashMap::new(),
                by_user: HashMap::new(),
                by_guild: HashMap::new(),
                hidden: HashMap::new(),
                watched: HashMap::new(),
                flush_deadline: None,
            }),
            dirty: Mutex::default(),
            wake: Notify::new(),
            is_draining: AtomicBool::new(false),
            identify_counts: Mutex::default(),
        }))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, HubState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks up a session on this gateway.
    pub(super) fn session(&self, id: SessionId) -> Option<Arc<Session>> {
        self.state().sessions.get(&id).cloned()
    }

    /// Lists all sessions, for the admin API.
    #[must_use]
    pub fn sessions(&self) -> Vec<admin::SessionInfo> {
        let all: Vec<_> = self.state().sessions.values().cloned().collect();
        let info = |session: Arc<Session>| {
            let state = session.lock();
            admin::SessionInfo {
                id: session.id.to_string(),
                user: session.user,
                connected: state.conn.is_some(),
                seq: state.cursor.seq,
                guilds: state.cursor.view.guilds().len(),
                intents: state.cursor.intents,
                gateway: self.gateway.clone(),
            }
        };
        all.into_iter().map(info).collect()
    }

    /// Ends a session or only its connection. Returns false if there is no such session or connection.
    pub async fn kick(&self, session: &str, mode: KickMode) -> bool {
        let Some(session) = session.parse().ok().and_then(|id| self.session(id)) else { return false };
        let conn = session.lock().conn.clone();
        match mode {
            KickMode::Tcp => conn.map(|conn| conn.abort()).is_some(),
            KickMode::Reconnect => conn
                .map(|conn| {
                    conn.send(RECONNECT);
                    conn.close(CloseReason::Reconnect("Reconnect."))
                })
                .is_some(),
            KickMode::Invalid => {
                // Send first: ending the session closes the connection.
                if let Some(conn) = conn {
                    conn.send(INVALID_SESSION);
                }
                self.end_session(&session);
                self.delete_record(&session).await;
                true
            }
        }
    }

    /// Counts an IDENTIFY and returns whether the user is within the rate limit.
    pub(super) fn allow_identify(&self, user: Id) -> bool {
        let now = self.clock.now();
        let mut identify_counts = self.identify_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = identify_counts.entry(user).or_insert((now, 0));
        if now.since(count.0) >= IDENTIFY_WINDOW {
            *count = (now, 0);
        }
        count.1 += 1;
        count.1 <= self.config.identify_max
    }

    /// Drops IDENTIFY counters whose window has passed.
    pub(super) fn expire_identify_counts(&self, now: Mono) {
        let mut identify_counts = self.identify_counts.lock().unwrap_or_else(PoisonError::into_inner);
        identify_counts.retain(|_, (since, _)| now.since(*since) < IDENTIFY_WINDOW);
    }

    /// Appends entries to the log and marks their possible recipients dirty.
    ///
    /// # Errors
    /// The journal cannot be written. Nothing has changed.
    pub(super) fn append(&self, hub_state: &mut HubState, bodies: Vec<EntryBody>) -> Result<(), AppendError> {
        if bodies.is_empty() {
            return Ok(());
        }
        let mut lsn = hub_state.journal.head();
        let assign_lsn = |body: EntryBody| {
            lsn += u64::from(body.is_numbered());
            Entry { lsn, body }
        };
        let entries: Vec<Entry> = bodies.into_iter().map(assign_lsn).collect();
        if let Err(error) = hub_state.journal.append(&entries) {
            return Err(AppendError { error, bodies: entries.into_iter().map(|entry| entry.body).collect() });
        }
        self.metrics.journal_bytes.inc_by(entries.iter().map(payload_len).sum());
        let slots: Vec<_> = entries
            .into_iter()
            .filter(|entry| entry.body.is_numbered())
            .map(|entry| Arc::new(Slot::new(entry)))
            .collect();
        self.metrics.entries.inc_by(slots.len() as u64);
        self.ring.push(slots.iter().cloned());
        self.mark_recipients(hub_state, &slots);
        self.marked_lsn.store(hub_state.journal.head(), Ordering::Release);
        Ok(())
    }

    /// Marks each possible recipient dirty, from the first entry that may concern it. Delayed reactions enter
    /// the log like any event; only the flush is deferred, and only for sessions with nothing but reactions
    /// pending.
    fn mark_recipients(&self, hub_state: &mut HubState, slots: &[Arc<Slot>]) {
        let delay_reactions = self.shedder.degradation().effects().reactions_delayed;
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
                    hub_state.by_guild.get(guild).map_or(&[][..], Vec::as_slice)
                }
                EntryBody::View { user, .. } => hub_state.by_user.get(user).map_or(&[][..], Vec::as_slice),
                EntryBody::Dispatch { to: Recipients::Users(users), .. } => {
                    users.iter().filter_map(|user| hub_state.by_user.get(user)).flatten().for_each(mark);
                    continue;
                }
                EntryBody::Dispatch { to: Recipients::Session(session), .. } => {
                    hub_state.sessions.get(session).map_or(&[][..], std::slice::from_ref)
                }
                EntryBody::Checkpoint(_) | EntryBody::SessionEnded { .. } | EntryBody::Progress { .. } => {
                    continue;
                }
            };
            sessions.iter().for_each(&mut mark);
        }
        if has_deferred {
            hub_state.flush_deadline.get_or_insert(self.clock.now() + REACTION_DELAY);
        }
        self.push_dirty(dirty);
    }

    /// When deferred sessions must be flushed, if there are any.
    pub(super) fn flush_deadline(&self) -> Option<Mono> {
        self.state().flush_deadline
    }

    /// Queues the deferred sessions once their deadline has passed. Those flushed in the meantime are
    /// skipped.
    pub(super) fn release_deferred(&self, now: Mono) {
        let all: Vec<_> = {
            let mut hub_state = self.state();
            if hub_state.flush_deadline.is_none_or(|at| now < at) {
                return;
            }
            hub_state.flush_deadline = None;
            hub_state.sessions.values().cloned().collect()
        };
        self.push_dirty(all.into_iter().filter(|session| std::mem::take(&mut session.lock().is_deferred)));
    }

    /// Queues sessions for the next flush.
    pub(super) fn push_dirty(&self, sessions: impl IntoIterator<Item = Arc<Session>>) {
        let mut all = self.dirty.lock().unwrap_or_else(PoisonError::into_inner);
        let before = all.len();
        all.extend(sessions);
        let has_added = all.len() > before;
        drop(all);
        if has_added {
            self.wake.notify_one();
        }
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
        hub_state: &mut HubState,
        session: &Arc<Session>,
        entries: Vec<EntryBody>,
    ) -> Result<(), AppendError> {
        hub_state.sessions.insert(session.id, session.clone());
        hub_state.by_user.entry(session.user).or_default().push(session.clone());
        let guilds: Vec<Id> = session.lock().cursor.view.guilds().map(|(guild, _)| guild).collect();
        for guild in guilds {
            hub_state.subscribe(guild, session);
        }
        if let Err(failure) = self.append(hub_state, entries) {
            hub_state.remove(session);
            return Err(failure);
        }
        self.metrics.sessions.set(hub_state.sessions.len() as i64);
        Ok(())
    }

    /// Ends a session permanently.
    pub(super) fn end_session(&self, session: &Arc<Session>) {
        let mut hub_state = self.state();
        if !hub_state.sessions.contains_key(&session.id) {
            return;
        }
        hub_state.remove(session);
        let mut state = session.lock();
        state.is_ended = true;
        let conn = state.conn.take();
        drop(state);
        if let Err(failure) =
            self.append(&mut hub_state, vec![EntryBody::SessionEnded { session: session.id }])
        {
            // A journal reader still finds the session, but rejects it after checking its record.
            tracing::debug!(trouble = %failure.error, "cannot write session end to the journal");
        }
        self.metrics.sessions.set(hub_state.sessions.len() as i64);
        drop(hub_state);
        if let Some(conn) = conn {
            conn.close(CloseReason::Reconnect("The session has ended."));
        }
        self.presences.queue_report(session);
    }

    /// Deletes an ended session's record. A leftover record is harmless.
    pub(super) async fn delete_record(&self, session: &Session) {
        if let Err(error) = self.storage.session_delete(&session.id.to_string()).await {
            tracing::debug!(%error, "cannot delete the record of an ended session");
        }
    }

    /// Starts a new journal segment if one is due.
    pub(super) fn roll_journal(&self, now: Mono) {
        let mut hub_state = self.state();
        if !hub_state.journal.is_due(now) {
            return;
        }
        let max_age = self.checkpoint_max_age();
        let HubState { journal, sessions, .. } = &mut *hub_state;
        let checkpoints: Vec<Checkpoint> =
            sessions.values().map(|session| session.recent_checkpoint(now, max_age)).collect();
        if let Err(error) = journal.roll(now, &checkpoints) {
            tracing::debug!(%error, "cannot start a new journal segment, keeping the current one");
        }
    }

    /// How long a session's checkpoint stays at the client's last acknowledgement. It exceeds the time for
    /// which a client can be disconnected, acknowledge late, or stay silent after resuming.
    pub(super) fn checkpoint_max_age(&self) -> Duration {
        self.config.session_ttl + self.heartbeat_timeout() * 4
    }

    /// How long a journal is kept after its last write.
    pub(super) fn journal_retention(&self) -> Duration {
        RETENTION_MIN.max(self.config.session_ttl * 2)
    }
}

/// An entry's size in the journal, excluding its header.
fn payload_len(entry: &Entry) -> u64 {
    match &entry.body {
        EntryBody::Dispatch { d, .. } => d.len() as u64,
        _ => 0,
    }
}

/// Marks a session dirty from `lsn` on, for an immediate or a deferred flush. Returns true if it became
/// deferred.
fn mark_dirty(session: &Arc<Session>, lsn: u64, is_immediate: bool, dirty: &mut Vec<Arc<Session>>) -> bool {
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

impl HubState {
    /// The LSN of the newest entry.
    pub(super) fn head(&self) -> u64 {
        self.journal.head()
    }

    /// Maintains a user's views until a matching call of [`HubState::unwatch`].
    pub(super) fn watch(&mut self, user: Id) {
        *self.watched.entry(user).or_default() += 1;
    }

    /// Undoes one [`HubState::watch`].
    pub(super) fn unwatch(&mut self, user: Id) {
        if let Place::Occupied(mut count) = self.watched.entry(user) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.drop_unused_views(user);
            }
        }
    }

    /// Whether a user has a session here or is opening one.
    pub(super) fn has_user(&self, user: Id) -> bool {
        self.by_user.contains_key(&user) || self.watched.contains_key(&user)
    }

    /// Whether any local user is a member of the guild.
    pub(super) fn has_subscribers(&self, guild: Id) -> bool {
        self.hidden.get(&guild).is_some_and(|hidden| !hidden.is_empty())
    }

    /// Subscribes a session to a guild's events.
    pub(super) fn subscribe(&mut self, guild: Id, session: &Arc<Session>) {
        let sessions = self.by_guild.entry(guild).or_default();
        if !sessions.iter().any(|existing| Arc::ptr_eq(existing, session)) {
            sessions.push(session.clone());
        }
    }

    /// Unsubscribes users from the guilds they have left. Call it after their sessions have been marked
    /// dirty.
    pub(super) fn unsubscribe(&mut self, departures: &[(Id, Id)]) {
        for (guild, user) in departures {
            if self.hidden.get(guild).is_some_and(|hidden| hidden.contains_key(user)) {
                continue;
            }
            if let Place::Occupied(mut sessions) = self.by_guild.entry(*guild) {
                sessions.get_mut().retain(|session| session.user != *user);
                if sessions.get().is_empty() {
                    sessions.remove();
                }
            }
        }
    }

    fn remove(&mut self, session: &Arc<Session>) {
        self.sessions.remove(&session.id);
        let guilds = self.hidden.iter().filter(|(_, hidden)| hidden.contains_key(&session.user));
        for guild in guilds.map(|(guild, _)| *guild).collect::<Vec<_>>() {
            remove_from_index(&mut self.by_guild, guild, session);
        }
        remove_from_index(&mut self.by_user, session.user, session);
        self.drop_unused_views(session.user);
    }

    fn drop_unused_views(&mut self, user: Id) {
        if !self.has_user(user) {
            self.hidden.retain(|_, hidden| {
                hidden.remove(&user);
                !hidden.is_empty()
            });
        }
    }
}

fn remove_from_index(index: &mut HashMap<Id, Vec<Arc<Session>>>, id: Id, session: &Arc<Session>) {
    if let Place::Occupied(mut sessions) = index.entry(id) {
        let list = sessions.get_mut();
        if let Some(at) = list.iter().position(|s| Arc::ptr_eq(s, session)) {
            list.swap_remove(at);
        }
        if list.is_empty() {
            sessions.remove();
        }
    }
}

/// Builds a dispatch for one session.
pub(super) fn to_session(session: SessionId, t: EventKind, d: impl Into<Bytes>) -> EntryBody {
    let to = Recipients::Session(session);
    EntryBody::Dispatch { origin: None, to, t, author: None, mentions: Box::default(), d: d.into() }
}
