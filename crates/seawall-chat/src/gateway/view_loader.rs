//! Loads a user's guilds and computes the view that a new or adopted session starts with.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::cursor::ClientShard;
use super::env::Env;
use super::log::{Log, LogState};
use super::replica::{self, Replica, SharedGuild};
use super::view::View;
use crate::id::Id;
use crate::storage::StorageError;

/// A guild that a new session is about to subscribe to. Holding its state prevents eviction.
pub(super) type PinnedGuild = (Id, Option<SharedGuild>);

/// Keeps the guilds of local users loaded.
pub(super) struct ViewLoader {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) replica: Arc<Replica>,
}

impl ViewLoader {
    /// Maintains a user's views until the guard is dropped.
    pub(super) fn watch(&self, user: Id) -> WatchGuard<'_> {
        self.log.lock().index.watch(user);
        WatchGuard { log: &self.log, user }
    }

    /// Loads a user's guilds and waits until the sequencer has processed everything committed so far, so that
    /// the client does not get a snapshot followed by the events it already contains. Hold the result until
    /// [`ViewLoader::track_view`] has run.
    pub(super) async fn load_guilds(
        &self,
        user: Id,
        client_shard: ClientShard,
    ) -> Result<Vec<PinnedGuild>, StorageError> {
        let mut guilds = self.env.storage.guilds_of(user).await?;
        guilds.retain(|guild| client_shard.contains(*guild));
        let shards: BTreeSet<u32> =
            guilds.iter().map(|guild| self.env.storage.shard_of_guild(*guild)).collect();
        let mut pinned = Vec::with_capacity(guilds.len());
        for guild in guilds {
            pinned.push((guild, self.replica.get_or_load(guild).await?));
        }
        self.replica.subscribe(user).await;
        for shard in shards {
            let newest = self.env.storage.position(shard).await?;
            // Ignore a timeout: the loaded state is then the best available.
            self.replica.wait_applied(shard, newest).await;
        }
        Ok(pinned)
    }

    /// Computes a user's current view of its loaded guilds, and maintains it from now on.
    pub(super) fn track_view(
        &self,
        log_state: &mut LogState,
        user: Id,
        client_shard: ClientShard,
        guilds: &[PinnedGuild],
    ) -> View {
        let hidden = log_state.index.hidden.iter();
        let joined =
            hidden.filter(|(guild, members)| client_shard.contains(**guild) && members.contains_key(&user));
        let mut all: Vec<Id> =
            joined.map(|(guild, _)| *guild).chain(guilds.iter().map(|pinned| pinned.0)).collect();
        all.sort_unstable();
        all.dedup();
        let mut view = Vec::new();
        for guild in all {
            let state = self.replica.cached(guild);
            let Some(hidden) = state.and_then(|state| replica::hidden_from(&state, user)) else { continue };
            log_state.index.hidden.entry(guild).or_default().insert(user, hidden.clone());
            view.push((guild, hidden));
        }
        View::new(view)
    }

    /// Evicts guilds without subscribers and returns the number still cached. Holds the log's lock so that no
    /// session subscribes meanwhile; a session about to subscribe pins its guilds.
    pub(super) fn evict_idle_guilds(&self) -> usize {
        let log_state = self.log.lock();
        self.replica
            .evict_idle(self.env.config.guilds_idle_max, |guild| log_state.index.hidden.contains_key(&guild))
    }
}

/// Maintains a user's views while a session is being opened.
pub(super) struct WatchGuard<'a> {
    log: &'a Log,
    user: Id,
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        self.log.lock().index.unwatch(self.user);
    }
}
