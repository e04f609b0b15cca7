//! Session takeover from another gateway process, or from this one's predecessor after a restart.
//!
//! ```text
//! its journal:  checkpoint ── entries ── end (D: its change stream position)
//! the store:                             D ──── events ──── R: our change stream position
//! our log:                                                  R ──── entries ──── now
//! ```
//! The session's cursor runs over all three. The middle part (the gap) has no view entries, so an event there
//! that may change the user's view aborts the takeover. The dispatches that the client missed are then
//! appended to our log. Finally the session record is claimed by compare-and-swap, so only one of two
//! competing gateways wins.
//!
//! If a shard was split since, the gap of both halves starts at its D. If one has started a new history, the client
//! may have received events that no longer exist, so it must identify again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::{Clock, Mono};
use seawall_store::Position;

use super::connection::Connection;
use super::entry::{Checkpoint, Entry, EntryBody, SessionId, dispatch};
use super::env::Env;
use super::frame::Slot;
use super::journal::{self, LoadedJournal, Reader};
use super::log::Log;
use super::payload::{ClientPresence, CloseReason};
use super::replay::{Replay, ResumeError, append_failed, concurrent_resume, cursor_after};
use super::reporter::PresenceReporter;
use super::session::Session;
use super::sessions::{Sessions, storage_unavailable};
use super::view_loader::ViewLoader;
use super::visibility;
use crate::event::{Event, EventKind};
use crate::metrics::ResumeOutcome;
use crate::storage::{ChangeStreamError, SessionRecord};

/// Maximum payload bytes loaded from a journal. Checkpoints of active sessions are at most a minute apart.
const LOAD_BYTES_MAX: usize = 256 << 20;
/// How long a dead gateway's journal stays cached: its sessions all reconnect at about the same time.
const JOURNAL_CACHE_TTL: Duration = Duration::from_secs(30);
/// Events per read of the gap.
const GAP_PAGE_SIZE: usize = 500;
/// Maximum events read from a gap. After a longer outage the client must identify again.
const GAP_EVENTS_MAX: usize = 200_000;
/// The `large_threshold` of an adopted session, whose client's own value is unknown.
const LARGE_THRESHOLD: usize = 50;

/// Caches the journals of other gateways. A dead gateway's journal is read once for all its sessions. A live
/// gateway keeps appending until the client moves here, so its journal is read again, once for all callers
/// that arrived after the previous read started.
#[derive(Default)]
pub(super) struct JournalCache(Mutex<HashMap<String, (Mono, CacheSlot)>>);

/// The task that holds the lock does the read.
type CacheSlot = Arc<tokio::sync::Mutex<Option<CachedJournal>>>;

/// The result of one read of a journal.
struct CachedJournal {
    started_at: Mono,
    is_live: bool,
    journal: Option<Arc<LoadedJournal>>,
}

impl JournalCache {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<String, (Mono, CacheSlot)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops entries older than [`JOURNAL_CACHE_TTL`].
    pub(super) fn evict_expired(&self, now: Mono) {
        self.lock().retain(|_, (started_at, _)| now.since(*started_at) < JOURNAL_CACHE_TTL);
    }

    /// Returns a copy of the journal that is no older than this call. `read` also reports whether it is still
    /// being written.
    async fn load(
        &self,
        gateway: &str,
        clock: &dyn Clock,
        read: impl Future<Output = (Option<Arc<LoadedJournal>>, bool)>,
    ) -> Option<Arc<LoadedJournal>> {
        let requested_at = clock.now();
        let new_slot = || (requested_at, CacheSlot::default());
        let slot = self.lock().entry(gateway.to_owned()).or_insert_with(new_slot).1.clone();
        let mut cached = slot.lock().await;
        if let Some(cached) =
            cached.as_ref().filter(|cached| !cached.is_live || cached.started_at > requested_at)
        {
            return cached.journal.clone();
        }
        let started_at = clock.now();
        let (journal, is_live) = read.await;
        *cached = Some(CachedJournal { started_at, is_live, journal: journal.clone() });
        journal
    }
}

fn uncertain() -> ResumeError {
    ResumeError::Invalid(ResumeOutcome::Uncertain)
}

/// The later position in each shard.
fn later_of(a: &[Position], b: &[Position]) -> Arc<[Position]> {
    a.iter().zip(b).map(|(a, b)| *a.max(b)).collect()
}

/// Takes sessions over from other gateways.
pub(super) struct Adopter {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) views: Arc<ViewLoader>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) journal_cache: Arc<JournalCache>,
}

impl Adopter {
    pub(super) async fn adopt(
        &self,
        conn: &Arc<Connection>,
        id: SessionId,
        seq: u64,
        record: &SessionRecord,
    ) -> Result<Arc<Session>, ResumeError> {
        let journal = self.load_journal(&record.gateway).await.ok_or_else(uncertain)?;
        let topology = self.env.storage.topology();
        let carry_over = |positions| topology.carry_over(positions, &journal.histories).ok_or_else(uncertain);
        let journaled = carry_over(&journal.positions)?;
        let checkpoint = journal.checkpoints.get(&id).ok_or_else(uncertain)?;
        let is_current =
            checkpoint.token_hash == record.token_hash && checkpoint.generation == record.generation;
        if !is_current || checkpoint.cursor.seq > seq {
            return Err(uncertain());
        }
        let mut replay = Replay::new(checkpoint.cursor.clone(), seq);
        let entries = journal.batch.after(checkpoint.cursor.lsn).ok_or_else(uncertain)?;
        entries.iter().try_for_each(|slot| replay.step(slot))?;
        // A session that the other gateway had itself adopted may be ahead of that gateway.
        let received = match &checkpoint.cursor.skip {
            Some(skip) => later_of(&journaled, &carry_over(skip)?),
            None => journaled.as_slice().into(),
        };
        replay.cursor.skip = Some(received.clone());

        let (user, client_shard) = (checkpoint.cursor.user, checkpoint.cursor.client_shard);
        let watch = self.views.watch(user);
        let guilds = self.views.load_guilds(user, client_shard).await.map_err(storage_unavailable)?;
        let (lsn, positions, view) = {
            let mut log_state = self.log.lock();
            let view = self.views.track_view(&mut log_state, user, client_shard, &guilds);
            (log_state.head(), log_state.positions.clone(), view)
        };
        for (shard, (from, to)) in journaled.iter().zip(&positions).enumerate() {
            self.replay_gap(&mut replay, shard as u32, *from, *to).await?;
        }
        if replay.cursor.view != view {
            return Err(uncertain());
        }
        replay.cursor.lsn = lsn;
        replay.cursor.skip = Some(later_of(&received, &positions));
        if conn.is_peer_closed().await {
            // The client may have resumed on its old gateway instead, so leave the session there.
            return Err(CloseReason::Reconnect("The connection has ended.").into());
        }
        let (session, missed) = self.register_adopted(replay, record)?;
        drop(watch);

        let expected = (record.gateway.as_str(), record.generation);
        let taken = self.env.storage.session_take_over(&record.id, expected, &self.env.gateway).await;
        if !matches!(taken, Ok(true)) {
            self.sessions.end(&session);
            return Err(taken.err().map_or_else(uncertain, |error| storage_unavailable(error).into()));
        }
        let cursor = cursor_after(&session.lock().cursor, &missed);
        let floor = cursor.seq;
        self.sessions.attach(&mut self.log.lock(), conn, &session, cursor, floor, true)?;
        self.sessions.send_missed(conn, &session, seq, missed).await;
        self.reporter.queue_report(&session);
        Ok(session)
    }

    /// Replays the change stream events that are in neither gateway's journal.
    async fn replay_gap(
        &self,
        replay: &mut Replay,
        shard: u32,
        mut from: Position,
        to: Position,
    ) -> Result<(), ResumeError> {
        let mut scanned = 0;
        while from < to {
            let events = match self.env.storage.changes(shard, from, GAP_PAGE_SIZE).await {
                Ok(events) => events,
                Err(ChangeStreamError::TooOld { .. }) => return Err(uncertain()),
                Err(ChangeStreamError::Read(error)) => return Err(storage_unavailable(error).into()),
            };
            let Some((last, _)) = events.last() else { return Ok(()) };
            from = *last;
            scanned += events.len();
            if scanned > GAP_EVENTS_MAX {
                return Err(ResumeError::Invalid(ResumeOutcome::TooFarBehind));
            }
            for (at, event) in events.into_iter().take_while(|(at, _)| *at <= to) {
                if may_change_view(&event, replay) {
                    return Err(uncertain());
                }
                let entry = Entry { lsn: replay.cursor.lsn + 1, body: dispatch(event, Some((shard, at))) };
                replay.step(&Slot::new(entry))?;
            }
        }
        Ok(())
    }

    /// Registers the session and appends its missed dispatches to our log.
    fn register_adopted(
        &self,
        mut replay: Replay,
        record: &SessionRecord,
    ) -> Result<(Arc<Session>, Vec<EntryBody>), ResumeError> {
        let mut log_state = self.log.lock();
        if log_state.index.sessions.contains_key(&replay.cursor.session) {
            return Err(concurrent_resume());
        }
        replay.catch_up(&self.log.ring)?;
        let (cursor, missed) = replay.finish(&log_state).ok_or_else(uncertain)?;
        let checkpoint =
            Checkpoint { token_hash: record.token_hash, generation: record.generation + 1, cursor };
        let mut entries = vec![EntryBody::Checkpoint(Box::new(checkpoint.clone()))];
        entries.extend(missed.iter().cloned());
        let session =
            Session::new(checkpoint, LARGE_THRESHOLD, ClientPresence::default(), self.env.clock.now());
        self.log.register(&mut log_state, &session, entries).map_err(append_failed)?;
        Ok((session, missed))
    }

    /// Loads another gateway's journal up to its current end.
    async fn load_journal(&self, gateway: &str) -> Option<Arc<LoadedJournal>> {
        // Accept only gateway ids, to prevent path traversal.
        if !gateway.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        let dir = journal::dir(&self.env.journal_root, gateway);
        let read = async {
            let boot = self.env.boot_id.clone();
            let read = self.env.tasks.blocking(move || {
                let reader = Reader::open(&dir, &boot)?;
                let is_live = reader.is_live()?;
                reader.load(LOAD_BYTES_MAX).map(|load| (Arc::new(load), is_live))
            });
            match read.await {
                Ok(Ok((load, is_live))) => (Some(load), is_live),
                Ok(Err(error)) => {
                    tracing::warn!(gateway, error = %chain(&error), "cannot read journal, its sessions must identify again");
                    (None, false)
                }
                Err(_) => (None, false),
            }
        };
        self.journal_cache.load(gateway, &*self.env.clock, read).await
    }
}

/// Whether an event may change the session's view. Without view entries the effect cannot be computed.
fn may_change_view(event: &Event, replay: &Replay) -> bool {
    let Some(guild) = event.to.guild() else { return false };
    let is_own = visibility::member_of(event) == Some(replay.cursor.user);
    match event.t {
        EventKind::MemberAdd | EventKind::MemberUpdate | EventKind::MemberRemove => is_own,
        // A new role has no members yet.
        EventKind::RoleCreate => false,
        _ if !replay.cursor.view.contains(guild) => false,
        EventKind::ChannelCreate | EventKind::ChannelUpdate | EventKind::ChannelDelete => {
            has_overwrites(event)
        }
        kind => visibility::may_change(kind),
    }
}

fn has_overwrites(event: &Event) -> bool {
    #[derive(serde::Deserialize)]
    struct Overwrites {
        #[serde(default)]
        permission_overwrites: Vec<serde::de::IgnoredAny>,
    }
    serde_json::from_str::<Overwrites>(event.d.get()).is_ok_and(|o| !o.permission_overwrites.is_empty())
}

#[cfg(test)]
mod tests;
