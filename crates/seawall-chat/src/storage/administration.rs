//! Server administrators, their settings, and the owners of bots. `hk` is the shard-key hash.

use seawall_store::{Batch, Op, Sql};
use serde::{Deserialize, Serialize};

use super::rows::{id, json, to_json};
use super::{Storage, StorageError, hk_user};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    -- Placed with the user.
    CREATE TABLE chat_administrators (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    -- Placed with the bot, which is user_id. A bot without a row has no owner and is not public.
    CREATE TABLE chat_applications (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        owner_id BIGINT,
        is_public BOOLEAN NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    CREATE INDEX chat_applications_owner ON chat_applications (owner_id, user_id);";

/// Settings are on the first shard.
const SETTINGS_HK: i64 = i64::MIN;
/// Bots read for one owner: far more than are allowed, because concurrent requests can pass that limit.
const BOTS_READ_MAX: usize = 1000;

const PROMOTE: Sql = Sql {
    name: "add a server administrator",
    text: "INSERT INTO chat_administrators (hk, user_id)
           SELECT hk, id FROM chat_users WHERE hk = $1 AND id = $2 AND NOT bot ON CONFLICT (hk, user_id) DO NOTHING",
};
const DEMOTE: Sql = Sql {
    name: "remove a server administrator",
    text: "DELETE FROM chat_administrators WHERE hk = $1 AND user_id = $2",
};
const OWNER_PUT: Sql = Sql {
    name: "set a bot's owner",
    text: "INSERT INTO chat_applications (hk, user_id, owner_id, is_public)
           SELECT hk, id, CAST($3 AS BIGINT), FALSE FROM chat_users WHERE hk = $1 AND id = $2
           ON CONFLICT (hk, user_id) DO UPDATE SET owner_id = excluded.owner_id",
};
const PUBLIC_PUT: Sql = Sql {
    name: "set whether a bot is public",
    text: "INSERT INTO chat_applications (hk, user_id, is_public)
           SELECT hk, id, CAST($3 AS BOOLEAN) FROM chat_users WHERE hk = $1 AND id = $2
           ON CONFLICT (hk, user_id) DO UPDATE SET is_public = excluded.is_public",
};
const BOTS_OF: Sql = Sql {
    name: "the bots of an owner",
    text: "SELECT user_id FROM chat_applications WHERE owner_id = $1 ORDER BY user_id LIMIT $2",
};
const SETTING: Sql =
    Sql { name: "a server setting", text: "SELECT value FROM chat_settings WHERE hk = $1 AND name = $2" };
const SETTING_PUT: Sql = Sql {
    name: "put a server setting",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, $2, $3)
           ON CONFLICT (hk, name) DO UPDATE SET value = $3",
};

/// Something that server administrators can reserve for themselves.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setting {
    GuildCreation,
    BotCreation,
}

impl Setting {
    /// Its name in the store and in the API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Setting::GuildCreation => "guild_creation",
            Setting::BotCreation => "bot_creation",
        }
    }
}

/// The value of a [`Setting`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Allowed {
    Everyone,
    Administrators,
}

/// Shard key: the bot.
pub(crate) fn bot_owner_put(bot: Id, owner: Option<Id>) -> Op {
    Op::any(&OWNER_PUT, vec![hk_user(bot).into(), bot.into(), owner.into()])
}

impl Storage {
    /// Never cached, so that a demotion or deactivation counts at once in every process.
    pub(crate) async fn is_administrator(&self, user: Id) -> Result<bool, StorageError> {
        let found = self.account(user).await?;
        Ok(found.is_some_and(|account| account.is_administrator && account.deactivated_at.is_none()))
    }

    pub(crate) async fn set_administrator(
        &self,
        user: Id,
        is_administrator: bool,
    ) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let op = Op::any(if is_administrator { &PROMOTE } else { &DEMOTE }, vec![hk.into(), user.into()]);
        self.write_resolved(Batch::new(hk, vec![op])).await.map(drop)
    }

    /// The oldest first.
    pub(crate) async fn bots_of(&self, owner: Id) -> Result<Vec<Id>, StorageError> {
        self.merged(&BOTS_OF, vec![owner.into()], BOTS_READ_MAX).await?.iter().map(|row| id(row, 0)).collect()
    }

    pub(crate) async fn set_bot_owner(&self, bot: Id, owner: Option<Id>) -> Result<(), StorageError> {
        self.write_resolved(Batch::new(hk_user(bot), vec![bot_owner_put(bot, owner)])).await.map(drop)
    }

    pub(crate) async fn set_bot_public(&self, bot: Id, is_public: bool) -> Result<(), StorageError> {
        let hk = hk_user(bot);
        let put = Op::any(&PUBLIC_PUT, vec![hk.into(), bot.into(), is_public.into()]);
        self.write_resolved(Batch::new(hk, vec![put])).await.map(drop)
    }

    pub(crate) async fn server_setting(&self, setting: Setting) -> Result<Allowed, StorageError> {
        let found = self.read(&SETTING, SETTINGS_HK, vec![setting.name().into()]).await?;
        found.rows.first().map_or(Ok(Allowed::Everyone), |row| json(row, 0))
    }

    pub(crate) async fn set_server_settings(
        &self,
        values: &[(Setting, Allowed)],
    ) -> Result<(), StorageError> {
        let mut ops = Vec::new();
        for (setting, value) in values {
            ops.push(Op::any(&SETTING_PUT, vec![SETTINGS_HK.into(), setting.name().into(), to_json(value)]));
        }
        self.write_resolved(Batch::new(SETTINGS_HK, ops)).await.map(drop)
    }
}
