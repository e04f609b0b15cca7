//! The notification settings in the guilds of one shard, invalidated by that shard's change stream.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use crate::event::Audience;
use crate::id::Id;
use crate::notification_settings::Settings;
use crate::storage::{Storage, StorageError, Summary, Trait};

/// Guilds, members and overrides that are loaded before the cache starts again empty.
const ENTRIES_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct GuildSettings {
    pub(super) by_user: BTreeMap<Id, Settings>,
    /// The members that want every message of some channel.
    pub(super) watchers: Vec<Id>,
}

#[derive(Default)]
pub(super) struct SettingsCache {
    guilds: HashMap<Id, GuildSettings>,
    entries: usize,
}

impl SettingsCache {
    /// Whether a change must be decoded to tell if it notifies a user. Final only after [`Self::load_for`].
    pub(super) fn may_notify(&self, change: Summary<'_>) -> bool {
        if change.has(Trait::Notifying) != Some(false) {
            return true;
        }
        let settings = guild_of_message(change).and_then(|guild| self.guilds.get(&guild));
        settings.is_some_and(|settings| !settings.watchers.is_empty())
    }

    /// Loads the settings that apply to a change. It needs only the header, so no payload is read in vain.
    pub(super) async fn load_for(
        &mut self,
        storage: &Storage,
        change: Summary<'_>,
    ) -> Result<(), StorageError> {
        if let Some(guild) = guild_of_message(change) {
            self.get(storage, guild).await?;
        }
        Ok(())
    }

    /// Call with every change, in order. A member that joins again has lost its settings.
    pub(super) fn observe(&mut self, change: Summary<'_>) {
        let Some(guild) = change.subject() else { return };
        let Some(cached) = self.guilds.get(&guild) else { return };
        if change.has(Trait::Settings) == Some(true)
            || change.may_add_member(|user| cached.by_user.contains_key(&user))
        {
            self.guilds.remove(&guild);
        }
    }

    pub(super) async fn get(&mut self, storage: &Storage, guild: Id) -> Result<&GuildSettings, StorageError> {
        if self.entries > ENTRIES_MAX && !self.guilds.contains_key(&guild) {
            *self = SettingsCache::default();
        }
        let vacant = match self.guilds.entry(guild) {
            Entry::Occupied(cached) => return Ok(cached.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };

        let by_user = storage.notification_settings_in(guild).await?;
        self.entries += 1 + by_user.values().map(|settings| 1 + settings.overrides.len()).sum::<usize>();
        let watching = by_user.iter().filter(|(_, settings)| settings.wants_all_somewhere());
        let watchers = watching.map(|(user, _)| *user).collect();
        Ok(vacant.insert(GuildSettings { by_user, watchers }))
    }
}

fn guild_of_message(change: Summary<'_>) -> Option<Id> {
    let Some(Audience::Channel { guild, .. }) = change.audience() else { return None };
    let has_text = change.has(Trait::Message) == Some(true) && change.has(Trait::Searchable) == Some(true);
    has_text.then_some(guild)
}
