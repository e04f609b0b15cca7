//! Notification settings. `hk` is the shard-key hash.
//!
//! Those for a guild are a column of the member, so they end with the membership, and their changes are in the same
//! change stream as the guild's messages. Those for DMs are a column of the user.

use std::collections::BTreeMap;

use seawall_store::{Batch, Op, Sql, Value};

use super::rows::{id, json, opt_text, to_json};
use super::{Storage, StorageError, hk_guild, hk_user};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::notification_settings::Settings;

/// Keeps a page of the largest settings, about 45 KB each, within the limit of a read.
const PAGE_ROWS: usize = 250;

pub(super) const SCHEMA: &str = "
    ALTER TABLE chat_users ADD COLUMN notifications TEXT;
    ALTER TABLE chat_members ADD COLUMN notifications TEXT;
    CREATE INDEX chat_members_notifications ON chat_members (hk, guild_id, user_id)
        WHERE notifications IS NOT NULL;";

const OF_USER: Sql = Sql {
    name: "a user's notification settings",
    text: "SELECT notifications FROM chat_users WHERE hk = $1 AND id = $2",
};
const OF_MEMBER: Sql = Sql {
    name: "a member's notification settings",
    text: "SELECT notifications FROM chat_members WHERE hk = $1 AND user_id = $2 AND guild_id = $3",
};
const OF_GUILD: Sql = Sql {
    name: "the notification settings in a guild",
    text: "SELECT user_id, notifications FROM chat_members
           WHERE hk = $1 AND guild_id = $2 AND user_id > $3 AND notifications IS NOT NULL ORDER BY user_id LIMIT $4",
};
const REPLACE_OF_USER: Sql = Sql {
    name: "replace a user's notification settings",
    text: "UPDATE chat_users SET notifications = $4 WHERE hk = $1 AND id = $2 AND COALESCE(notifications, '') = $3",
};
const REPLACE_OF_MEMBER: Sql = Sql {
    name: "replace a member's notification settings",
    text: "UPDATE chat_members SET notifications = $4
           WHERE hk = $1 AND user_id = $2 AND COALESCE(notifications, '') = $3 AND guild_id = $5",
};

#[derive(Default)]
pub(crate) struct StoredSettings {
    pub(crate) settings: Settings,
    /// The column as it was read; empty for NULL.
    text: String,
}

impl Storage {
    /// A user's settings for a guild, or for DMs.
    pub(crate) async fn notification_settings(
        &self,
        user: Id,
        guild: Option<Id>,
    ) -> Result<StoredSettings, StorageError> {
        let found = match guild {
            Some(guild) => self.read(&OF_MEMBER, hk_guild(guild), vec![user.into(), guild.into()]).await?,
            None => self.read(&OF_USER, hk_user(user), vec![user.into()]).await?,
        };
        let Some(row) = found.rows.first() else { return Ok(StoredSettings::default()) };
        let Some(text) = opt_text(row, 0)? else { return Ok(StoredSettings::default()) };
        Ok(StoredSettings { settings: json(row, 0)?, text })
    }

    /// Stores changed settings and sends them to the user's sessions. Conflicts if the row has changed since it was read.
    pub(crate) async fn replace_notification_settings(
        &self,
        user: Id,
        guild: Option<Id>,
        stored: &StoredSettings,
    ) -> Result<(), StorageError> {
        let (sql, hk) = match guild {
            Some(guild) => (&REPLACE_OF_MEMBER, hk_guild(guild)),
            None => (&REPLACE_OF_USER, hk_user(user)),
        };
        let mut args = vec![hk.into(), user.into(), stored.text.as_str().into(), to_json(&stored.settings)];
        args.extend(guild.map(Value::from));

        let d = serde_json::value::to_raw_value(&stored.settings.json(guild));
        let event = Event {
            t: EventKind::UserGuildSettingsUpdate,
            to: Audience::Users(vec![user]),
            author: Some(user),
            mentions: Vec::new(),
            d: d.map_err(|e| StorageError::Failed(e.to_string()))?,
        };

        let mut write = Batch::new(hk, vec![Op::one(sql, args)]);
        write.tell.push(super::event(&event, guild.unwrap_or(user)));
        self.write_resolved(write).await.map(drop)
    }

    /// The settings of those members that have any.
    pub(crate) async fn notification_settings_in(
        &self,
        guild: Id,
    ) -> Result<BTreeMap<Id, Settings>, StorageError> {
        let mut all = BTreeMap::new();
        let mut after = Id(0);
        loop {
            let args = vec![guild.into(), after.into(), (PAGE_ROWS as i64).into()];
            let found = self.read(&OF_GUILD, hk_guild(guild), args).await?;
            for row in &found.rows {
                after = id(row, 0)?;
                all.insert(after, json(row, 1)?);
            }
            if found.rows.len() < PAGE_ROWS {
                return Ok(all);
            }
        }
    }
}
