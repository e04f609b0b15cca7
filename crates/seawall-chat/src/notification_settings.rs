//! What a user wants to be notified of in one guild, or in DMs. `page/notification-settings.js` has the same rules.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::id::Id;
use crate::model::iso;
use crate::state::GuildState;

/// Channels with a setting of their own, for one user in one guild.
pub(crate) const OVERRIDES_MAX: usize = 500;

/// The values are those of Discord's `message_notifications`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Level {
    All = 0,
    Mentions = 1,
    Nothing = 2,
    #[default]
    Inherit = 3,
}

/// The setting of a guild, category, channel or thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) level: Level,
    pub(crate) is_muted: bool,
    /// Unix time in milliseconds. Without it, a mute does not end.
    pub(crate) mute_ends_at: Option<i64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// That of the guild, or of all DMs.
    pub(crate) base: Setting,
    pub(crate) overrides: BTreeMap<Id, Setting>,
    /// Counts the changes, so that a client can order responses and events.
    pub(crate) version: u64,
}

impl Setting {
    fn is_muted_at(self, now: Wall) -> bool {
        self.is_muted && self.mute_ends_at.is_none_or(|end| now.0 < end)
    }

    fn json(self) -> Value {
        let mute_config = self.mute_ends_at.map(|end| json!({ "end_time": iso(Wall(end)) }));
        json!({ "message_notifications": self.level as u8, "muted": self.is_muted, "mute_config": mute_config })
    }
}

impl Settings {
    /// Whether some level is [`Level::All`].
    pub(crate) fn wants_all_somewhere(&self) -> bool {
        self.overrides.values().chain([&self.base]).any(|setting| setting.level == Level::All)
    }

    pub(crate) fn allows_direct(&self, channel: Id, now: Wall) -> bool {
        self.resolve([channel].into_iter(), now) != Level::Nothing
    }

    /// The level in effect in a channel or thread; never [`Level::Inherit`].
    pub(crate) fn level_in(&self, guild: &GuildState, channel: Id, user: Id, now: Wall) -> Level {
        // A thread, its channel and that one's category.
        let path = std::iter::successors(Some(channel), |id| guild.channel_or_thread(*id)?.parent_id).take(3);
        let has_own_level = self.overrides.get(&channel).is_some_and(|own| own.level != Level::Inherit);

        match (self.resolve(path, now), guild.threads.get(&channel).filter(|_| !has_own_level)) {
            (Level::Nothing, _) => Level::Nothing,
            (_, Some(thread)) if thread.members.contains_key(&user) => Level::All,
            (Level::All, None) => Level::All,
            _ => Level::Mentions,
        }
    }

    /// The innermost level that is set, or [`Level::Nothing`] if anything on the path is muted.
    fn resolve(&self, path: impl Iterator<Item = Id>, now: Wall) -> Level {
        let mut level = Level::Inherit;
        for setting in path.filter_map(|id| self.overrides.get(&id)).chain([&self.base]) {
            if setting.is_muted_at(now) {
                return Level::Nothing;
            }
            if level == Level::Inherit {
                level = setting.level;
            }
        }
        level
    }

    /// Drops the overrides that have no effect.
    pub(crate) fn prune(&mut self, now: Wall) {
        self.overrides.retain(|_, setting| setting.level != Level::Inherit || setting.is_muted_at(now));
    }

    /// Discord's user guild settings object.
    pub(crate) fn json(&self, guild: Option<Id>) -> Value {
        let overrides = self.overrides.iter().map(|(channel, setting)| {
            let mut entry = setting.json();
            entry["channel_id"] = json!(channel);
            entry
        });

        let mut settings = self.base.json();
        settings["guild_id"] = json!(guild);
        settings["channel_overrides"] = overrides.collect();
        settings["version"] = self.version.into();
        settings
    }
}
