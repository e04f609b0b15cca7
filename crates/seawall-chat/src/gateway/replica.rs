//! The in-process cache of guild state: loaded on demand, then updated by each event.
//!
//! Events that arrive during a load are buffered, and those newer than the loaded state are applied before it
//! becomes visible. A cached guild is therefore never older than what the sequencer has dispatched.
//! Concurrent readers share one load.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use seawall_store::Position;
use tokio::sync::watch;

use crate::event::{Event, EventKind};
use crate::id::Id;
use crate::owner::Interest;
use crate::state::GuildState;
use crate::storage::{Storage, StorageError};

/// How long a reader waits for the events of its own writes. They normally arrive within milliseconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum events buffered during a load. On overflow the load restarts.
const BUFFERED_EVENTS_MAX: usize = 10_000;

pub type SharedGuild = Arc<RwLock<GuildState>>;

/// The guilds cached in this process.
pub struct Replica {
    storage: Arc<Storage>,
    guilds: Mutex<HashMap<Id, CacheEntry>>,
    /// Covers the cached guilds, their members and the local users.
    pub(super) interest: Arc<Interest>,
    /// Per shard, the newest write acknowledged to this process.
    last_write: Box<[AtomicU64]>,
    /// Per shard, the position up to which events have been applied.
    applied: watch::Sender<Box<[Position]>>,
    /// A logical clock for LRU eviction.
    lru_clock: AtomicU64,
}

enum CacheEntry {
    /// Being loaded. Holds the events that have arrived since, or `None` after an overflow.
    Loading {
        buffered: Option<Vec<(Position, Event)>>,
        done: watch::Receiver<()>,
    },
    Ready(CachedGuild),
}

struct CachedGuild {
    state: SharedGuild,
    /// The loaded state already contained the events up to this position.
    loaded_at: Position,
    last_used: u64,
}

fn read_lock(state: &SharedGuild) -> parking_lot::RwLockReadGuard<'_, GuildState> {
    state.read()
}

impl Replica {
    /// Creates an empty cache that follows events from `positions`.
    #[must_use]
    pub fn new(storage: Arc<Storage>, positions: &[Position]) -> Replica {
        Replica {
            storage,
            guilds: Mutex::default(),
            interest: Arc::new(Interest::none()),
            last_write: positions.iter().map(|p| AtomicU64::new(p.0)).collect(),
            applied: watch::Sender::new(positions.into()),
            lru_clock: AtomicU64::new(0),
        }
    }

    /// Returns a guild's state, loading it if needed, or `None` if it does not exist. The state includes
    /// every write passed to [`Replica::observe_write`].
    ///
    /// # Errors
    /// The load fails, or events do not arrive in time.
    pub async fn guild(&self, id: Id) -> Result<Option<SharedGuild>, StorageError> {
        let shard = self.storage.shard_of_guild(id);
        let was_cached = self.contains(id);
        let Some((state, loaded_at)) = self.load(id).await? else { return Ok(None) };
        if !was_cached {
            // The caller may count the members that are online.
            self.interest.until_confirmed().await;
        }
        let target =
            Position(self.last_write(shard).map_or(0, |last_write| last_write.load(Ordering::Acquire)));
        if loaded_at >= target {
            return Ok(Some(state));
        }
        if !self.wait_applied(shard, target).await {
            return Err(StorageError::Busy);
        }
        // The awaited events may have deleted the guild.
        self.get_or_load(id).await
    }

    /// Waits until a shard's events are applied up to `target`. Returns false on timeout.
    pub(super) async fn wait_applied(&self, shard: u32, target: Position) -> bool {
        let mut applied = self.applied.subscribe();
        let caught_up = applied.wait_for(|positions| position_of(positions, shard) >= target);
        tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.is_ok()
    }

    /// Returns a guild's state, loading it if needed.
    pub(super) async fn get_or_load(&self, id: Id) -> Result<Option<SharedGuild>, StorageError> {
        Ok(self.load(id).await?.map(|(state, _)| state))
    }

    /// Records an acknowledged write, so that later reads include it (read-your-writes).
    pub fn observe_write(&self, at: Option<(u32, Position)>) {
        if let Some((shard, at)) = at
            && let Some(last_write) = self.last_write(shard)
        {
            last_write.fetch_max(at.0, Ordering::AcqRel);
        }
    }

    #[must_use]
    pub fn cached(&self, id: Id) -> Option<SharedGuild> {
        match self.lock().get(&id) {
            Some(CacheEntry::Ready(cached)) => Some(cached.state.clone()),
            _ => None,
        }
    }

    /// Whether a guild is cached or being loaded. A load that begins later contains all events that have arrived.
    pub(super) fn contains(&self, id: Id) -> bool {
        self.lock().contains_key(&id)
    }

    /// Subscribes to the typing in a user's DMs, and waits briefly for the presences in the cached guilds.
    pub(super) async fn subscribe(&self, user: Id) {
        self.interest.add([user]);
        self.interest.until_confirmed().await;
    }

    /// Drops from the interest what is no longer cached, unless it was added since the last call.
    pub(super) fn renew_interest(&self) {
        let ids: Vec<Id> = self.lock().keys().copied().collect();
        ids.into_iter()
            .filter_map(|id| self.cached(id))
            .for_each(|state| self.add_interest(&read_lock(&state)));
        self.interest.expire();
    }

    fn add_interest(&self, state: &GuildState) {
        self.interest.add(state.members.keys().copied().chain([state.guild.id]));
    }

    /// Applies an event unless the state already contains it. Returns the resulting state if the guild is
    /// cached.
    pub(super) fn apply(&self, id: Id, at: Position, event: &Event) -> Option<SharedGuild> {
        let mut guilds = self.lock();
        match guilds.get_mut(&id)? {
            CacheEntry::Loading { buffered, .. } => {
                match buffered {
                    Some(events) if events.len() < BUFFERED_EVENTS_MAX => events.push((at, event.clone())),
                    too_many => *too_many = None,
                }
                None
            }
            CacheEntry::Ready(cached) => {
                let state = cached.state.clone();
                let is_new = at > cached.loaded_at;
                drop(guilds);
                if is_new {
                    if event.t == EventKind::MemberAdd {
                        self.interest.add(event.member());
                    }
                    apply_event(&mut state.write(), event);
                }
                Some(state)
            }
        }
    }

    /// Records that all events up to `positions` have been applied.
    pub(super) fn set_applied(&self, positions: &[Position]) {
        self.applied.send_replace(positions.into());
    }

    /// Removes a deleted guild.
    pub(super) fn remove(&self, id: Id) {
        self.lock().remove(&id);
    }

    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    /// Evicts the least recently used idle guilds until `max` idle ones remain. A guild is idle if it is
    /// neither needed nor referenced. Returns the number of cached guilds.
    pub(super) fn evict_idle(&self, max: usize, is_needed: impl Fn(Id) -> bool) -> usize {
        let mut guilds = self.lock();
        let mut idle: Vec<_> = guilds
            .iter()
            .filter_map(|(id, entry)| match entry {
                // New references are only taken under the lock held here, so the count cannot rise.
                CacheEntry::Ready(cached) if !is_needed(*id) && Arc::strong_count(&cached.state) == 1 => {
                    Some((cached.last_used, *id))
                }
                _ => None,
            })
            .collect();
        if idle.len() > max {
            idle.sort_unstable();
            for (_, id) in &idle[..idle.len() - max] {
                guilds.remove(id);
            }
        }
        guilds.len()
    }

    fn last_write(&self, shard: u32) -> Option<&AtomicU64> {
        self.last_write.get(shard as usize)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Id, CacheEntry>> {
        self.guilds.lock()
    }

    /// Also returns the position at which the state was loaded.
    pub(super) async fn load(&self, id: Id) -> Result<Option<(SharedGuild, Position)>, StorageError> {
        loop {
            let mut waiting = match self.begin_load(id) {
                LoadStart::Cached(state, loaded_at) => return Ok(Some((state, loaded_at))),
                LoadStart::Waiting(done) => done,
                LoadStart::Started(load) => match load.run().await? {
                    LoadOutcome::Found(state, loaded_at) => return Ok(Some((state, loaded_at))),
                    LoadOutcome::NotFound => return Ok(None),
                    LoadOutcome::Retry => continue,
                },
            };
            // The loader signals completion by dropping the sender, so ignore the error and check again.
            drop(waiting.changed().await);
        }
    }

    fn begin_load(&self, id: Id) -> LoadStart<'_> {
        let mut guilds = self.lock();
        match guilds.get_mut(&id) {
            Some(CacheEntry::Ready(cached)) => {
                cached.last_used = self.lru_clock.fetch_add(1, Ordering::Relaxed);
                LoadStart::Cached(cached.state.clone(), cached.loaded_at)
            }
            Some(CacheEntry::Loading { done, .. }) => LoadStart::Waiting(done.clone()),
            None => {
                let (done_tx, done) = watch::channel(());
                guilds.insert(id, CacheEntry::Loading { buffered: Some(Vec::new()), done });
                LoadStart::Started(LoadGuard { replica: self, id, _done_tx: done_tx })
            }
        }
    }
}

enum LoadStart<'a> {
    Cached(SharedGuild, Position),
    Waiting(watch::Receiver<()>),
    Started(LoadGuard<'a>),
}

enum LoadOutcome {
    Found(SharedGuild, Position),
    NotFound,
    /// The event buffer overflowed.
    Retry,
}

/// One load in progress. If it fails or is cancelled, it removes its placeholder and the waiters retry.
struct LoadGuard<'a> {
    replica: &'a Replica,
    id: Id,
    _done_tx: watch::Sender<()>,
}

impl LoadGuard<'_> {
    async fn run(self) -> Result<LoadOutcome, StorageError> {
        let found = self.replica.storage.guild(self.id).await?;
        let Some((mut state, loaded_at)) = found else { return Ok(LoadOutcome::NotFound) };
        let mut guilds = self.replica.lock();
        let Some(CacheEntry::Loading { buffered: Some(events), .. }) = guilds.remove(&self.id) else {
            return Ok(LoadOutcome::Retry);
        };
        for (_, event) in events.iter().filter(|(at, _)| *at > loaded_at) {
            apply_event(&mut state, event);
        }
        self.replica.add_interest(&state);
        let state = Arc::new(RwLock::new(state));
        let last_used = self.replica.lru_clock.fetch_add(1, Ordering::Relaxed);
        guilds.insert(self.id, CacheEntry::Ready(CachedGuild { state: state.clone(), loaded_at, last_used }));
        Ok(LoadOutcome::Found(state, loaded_at))
    }
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        let mut guilds = self.replica.lock();
        if matches!(guilds.get(&self.id), Some(CacheEntry::Loading { .. })) {
            guilds.remove(&self.id);
        }
    }
}

fn apply_event(state: &mut GuildState, event: &Event) {
    if let Err(malformed) = state.apply(event) {
        tracing::error!(error = %seawall_net::host::chain(&malformed), "cannot apply event, skipping it");
    }
}

fn position_of(positions: &[Position], shard: u32) -> Position {
    positions.get(shard as usize).copied().unwrap_or_default()
}

/// Returns the channels hidden from `user`, or `None` if the user is not a member.
pub(super) fn hidden_from(state: &SharedGuild, user: Id) -> Option<Arc<[Id]>> {
    let state = read_lock(state);
    state.members.contains_key(&user).then(|| state.hidden_channels(user))
}
