//! Application commands, interactions, ephemeral messages and webhooks. `hk` is the shard-key hash.

use seawall_store::{Op, Row, Sql};
use serde_json::Value;

use super::rows::{json, to_json};
use super::{ChannelLocation, Storage, StorageError, hk_guild, hk_user};
use crate::bots::{EPHEMERAL_TTL, Interaction, TOKEN_TTL, Webhook, expiry};
use crate::id::Id;
use crate::model::Message;

pub(super) const SCHEMA: &str = "
-- All commands of a bot in one guild, or its global ones if guild_id is 0. Placed with the bot's user.
CREATE TABLE chat_commands (
    hk BIGINT NOT NULL,
    application_id BIGINT NOT NULL,
    guild_id BIGINT NOT NULL,
    version BIGINT NOT NULL,
    commands TEXT NOT NULL,
    PRIMARY KEY (hk, application_id, guild_id)
);
-- Interactions, and the ephemeral messages that respond to them. Placed with the channel's messages.
CREATE TABLE chat_interactions (
    hk BIGINT NOT NULL,
    channel_id BIGINT NOT NULL,
    id BIGINT NOT NULL,
    is_message BOOLEAN NOT NULL,
    body TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    PRIMARY KEY (hk, channel_id, id)
);
CREATE INDEX chat_interactions_expiry ON chat_interactions (expires_at);
-- chat_homes maps a webhook to its guild, as it does a channel or a thread.
CREATE TABLE chat_webhooks (
    hk BIGINT NOT NULL,
    guild_id BIGINT NOT NULL,
    id BIGINT NOT NULL,
    channel_id BIGINT NOT NULL,
    body TEXT NOT NULL,
    PRIMARY KEY (hk, guild_id, id)
);
-- due_at is when to check whether the thread is idle, and NULL once it is archived.
CREATE TABLE chat_threads (
    hk BIGINT NOT NULL,
    guild_id BIGINT NOT NULL,
    id BIGINT NOT NULL,
    channel_id BIGINT NOT NULL,
    body TEXT NOT NULL,
    members TEXT NOT NULL,
    due_at BIGINT,
    message_count BIGINT NOT NULL,
    last_message_id BIGINT,
    PRIMARY KEY (hk, guild_id, id)
);
CREATE INDEX chat_threads_due ON chat_threads (due_at) WHERE due_at IS NOT NULL;";

const COMMANDS: Sql = Sql {
    name: "a bot's commands",
    text: "SELECT version, commands FROM chat_commands WHERE hk = $1 AND application_id = $2 AND guild_id = $3",
};
const COMMANDS_PUT: Sql = Sql {
    name: "replace a bot's commands",
    text: "INSERT INTO chat_commands (hk, application_id, guild_id, version, commands) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, application_id, guild_id) DO UPDATE SET version = $4, commands = $5
           WHERE chat_commands.version = $6",
};
const INTERACTION: Sql = Sql {
    name: "an interaction or ephemeral message",
    text: "SELECT body FROM chat_interactions
           WHERE hk = $1 AND channel_id = $2 AND id = $3 AND is_message = $4 AND expires_at > $5",
};
const INTERACTION_PUT: Sql = Sql {
    name: "put an interaction or ephemeral message",
    text: "INSERT INTO chat_interactions (hk, channel_id, id, is_message, body, expires_at)
           VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (hk, channel_id, id) DO UPDATE SET body = $5",
};
const INTERACTION_DELETE: Sql = Sql {
    name: "delete an ephemeral message",
    text: "DELETE FROM chat_interactions WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const EXPIRED: Sql = Sql {
    name: "the oldest expired interactions",
    text: "SELECT expires_at, hk FROM chat_interactions WHERE expires_at <= $1 ORDER BY expires_at LIMIT $2",
};
const EXPIRED_DELETE: Sql = Sql {
    name: "delete expired interactions",
    text: "DELETE FROM chat_interactions WHERE hk = $1 AND expires_at <= $2",
};
const WEBHOOK: Sql = Sql {
    name: "a webhook",
    text: "SELECT body FROM chat_webhooks WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
const WEBHOOKS: Sql = Sql {
    name: "the webhooks of a guild",
    text: "SELECT body FROM chat_webhooks WHERE hk = $1 AND guild_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const WEBHOOKS_BY: Sql = Sql {
    name: "the webhooks that a user created",
    text: "SELECT guild_id, id, body FROM chat_webhooks WHERE body LIKE $1 ORDER BY guild_id, id LIMIT $2",
};
const WEBHOOK_PUT: Sql = Sql {
    name: "put a webhook",
    text: "INSERT INTO chat_webhooks (hk, guild_id, id, channel_id, body) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, guild_id, id) DO UPDATE SET channel_id = $4, body = $5",
};
const WEBHOOK_DELETE: Sql = Sql {
    name: "delete a webhook",
    text: "DELETE FROM chat_webhooks WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
pub(super) const DELETE_CHANNEL_WEBHOOKS: Sql = Sql {
    name: "delete a channel's webhooks",
    text: "DELETE FROM chat_webhooks WHERE hk = $1 AND guild_id = $2 AND channel_id = $3",
};
pub(super) const DELETE_WEBHOOKS: Sql =
    Sql { name: "delete all webhooks", text: "DELETE FROM chat_webhooks WHERE hk = $1 AND guild_id = $2" };

/// A change to a row that is placed with a guild or DM.
#[derive(Debug, Clone, PartialEq)]
pub enum BotRow {
    Interaction(Box<Interaction>),
    Ephemeral(Box<Message>),
    /// Channel, message.
    EphemeralDeleted(Id, Id),
    Webhook(Webhook),
    /// Guild, webhook.
    WebhookDeleted(Id, Id),
}

impl BotRow {
    /// `hk` is that of the guild or DM.
    pub(crate) fn op(&self, hk: i64) -> Op {
        let put = |channel: Id, id: Id, is_message: bool, body, ttl| {
            let expires_at = expiry(id, ttl).0.into();
            let args = vec![hk.into(), channel.into(), id.into(), is_message.into(), body, expires_at];
            Op::one(&INTERACTION_PUT, args)
        };
        match self {
            BotRow::Interaction(i) => put(i.channel, i.id, false, to_json(i), TOKEN_TTL),
            BotRow::Ephemeral(m) => put(m.channel_id, m.id, true, to_json(m), EPHEMERAL_TTL),
            BotRow::EphemeralDeleted(channel, id) => {
                Op::any(&INTERACTION_DELETE, vec![hk.into(), (*channel).into(), (*id).into()])
            }
            BotRow::Webhook(w) => {
                let args = vec![hk.into(), w.guild_id.into(), w.id.into(), w.channel_id.into(), to_json(w)];
                Op::one(&WEBHOOK_PUT, args)
            }
            BotRow::WebhookDeleted(guild, id) => {
                Op::one(&WEBHOOK_DELETE, vec![hk.into(), (*guild).into(), (*id).into()])
            }
        }
    }
}

/// A bot's commands in one scope.
#[derive(Debug, Default)]
pub(crate) struct CommandSet {
    version: i64,
    pub(crate) commands: Vec<Value>,
}

impl CommandSet {
    /// Replaces the set; conflicts if it has changed since it was read. Shard key: the bot.
    pub(crate) fn replace(&self, bot: Id, guild: Option<Id>, commands: &[Value]) -> Op {
        let mut args = vec![hk_user(bot).into(), bot.into(), guild.unwrap_or_default().into()];
        args.extend([(self.version + 1).into(), to_json(commands), self.version.into()]);
        Op::one(&COMMANDS_PUT, args)
    }
}

impl Storage {
    /// A bot's commands in a guild, or its global ones.
    pub(crate) async fn commands(&self, bot: Id, guild: Option<Id>) -> Result<CommandSet, StorageError> {
        let found =
            self.read(&COMMANDS, hk_user(bot), vec![bot.into(), guild.unwrap_or_default().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(CommandSet::default()) };
        Ok(CommandSet { version: row.int(0)?, commands: json(row, 1)? })
    }

    async fn unexpired(
        &self,
        location: ChannelLocation,
        channel: Id,
        id: Id,
        is_message: bool,
    ) -> Result<Option<Row>, StorageError> {
        let args = vec![channel.into(), id.into(), is_message.into(), self.now().0.into()];
        Ok(self.read(&INTERACTION, location.hk(channel), args).await?.rows.pop())
    }

    /// An interaction whose token has not expired.
    pub(crate) async fn interaction(
        &self,
        location: ChannelLocation,
        channel: Id,
        id: Id,
    ) -> Result<Option<Interaction>, StorageError> {
        self.unexpired(location, channel, id, false).await?.map(|row| json(&row, 0)).transpose()
    }

    /// A message of the history or an ephemeral one. The caller must check whom an ephemeral one is for.
    pub(crate) async fn any_message(
        &self,
        location: ChannelLocation,
        channel: Id,
        id: Id,
    ) -> Result<Option<Message>, StorageError> {
        match self.message(location, channel, id, Id::default()).await? {
            None => self.unexpired(location, channel, id, true).await?.map(|row| json(&row, 0)).transpose(),
            found => Ok(found),
        }
    }

    /// The writes that delete the `max` oldest expired interactions and ephemeral messages, each with its `hk`.
    pub(crate) async fn expired_interactions(&self, max: usize) -> Result<Vec<(i64, Op)>, StorageError> {
        let mut newest = std::collections::BTreeMap::new();
        for row in &self.merged(&EXPIRED, vec![self.now().0.into()], max).await? {
            newest.insert(row.int(1)?, row.int(0)?);
        }
        let delete = |(hk, at): (i64, i64)| (hk, Op::any(&EXPIRED_DELETE, vec![hk.into(), at.into()]));
        Ok(newest.into_iter().map(delete).collect())
    }

    /// A webhook of `location`, which has none if it is a DM.
    pub(crate) async fn webhook(
        &self,
        location: ChannelLocation,
        id: Id,
    ) -> Result<Option<Webhook>, StorageError> {
        let Some(guild) = location.guild() else { return Ok(None) };
        let found = self.read(&WEBHOOK, hk_guild(guild), vec![guild.into(), id.into()]).await?;
        found.rows.first().map(|row| json(row, 0)).transpose()
    }

    /// At most `max` webhooks that a user created, also in guilds that it has left. Scans all webhooks.
    pub(crate) async fn webhooks_by(&self, user: Id, max: usize) -> Result<Vec<Webhook>, StorageError> {
        let pattern = format!("%\"creator_id\":\"{user}\"%");
        self.merged(&WEBHOOKS_BY, vec![pattern.into()], max).await?.iter().map(|row| json(row, 2)).collect()
    }

    pub(crate) async fn webhooks(&self, guild: Id) -> Result<Vec<Webhook>, StorageError> {
        self.read_all_pages(&WEBHOOKS, hk_guild(guild), guild, |row| json(row, 0), |w: &Webhook| w.id).await
    }
}
