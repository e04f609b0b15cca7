//! A notification as the outbox stores it, and as its receiver gets it.

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::gateway::Replica;
use crate::id::Id;
use crate::markup::cover_spoilers;
use crate::model::{Message, User};
use crate::storage::push::Pending;
use crate::storage::{ChannelLocation, Storage, StorageError};

/// With six bytes for an escaped character and the longest names, a payload stays within Web Push's 3,993 bytes.
const PREVIEW_CHARS_MAX: usize = 300;

#[derive(Serialize, Deserialize)]
pub(super) struct Notification {
    pub(super) user_id: Id,
    pub(super) channel_id: Id,
    guild_id: Option<Id>,
    message_id: Id,
    count: i64,
    /// `None` for a webhook.
    pub(super) subscription_id: Option<String>,
}

impl Notification {
    pub(super) fn encode(row: &Pending, subscription_id: Option<String>) -> Vec<u8> {
        let Pending { user: user_id, channel: channel_id, guild: guild_id, message: message_id, .. } = *row;
        let count = row.messages;
        json!(Notification { user_id, channel_id, guild_id, message_id, count, subscription_id })
            .to_string()
            .into()
    }

    /// The JSON to send. `None` if the only message is gone, or the user is not active or cannot view the channel.
    pub(super) async fn render(
        &self,
        storage: &Storage,
        replica: &Replica,
        created_at: Wall,
    ) -> Result<Option<String>, StorageError> {
        let Notification { user_id, channel_id, guild_id, message_id, count, .. } = *self;
        let location = guild_id.map_or(ChannelLocation::Direct, ChannelLocation::Guild);
        let message = storage.message(location, channel_id, message_id, user_id).await?;
        if (message.is_none() && count == 1) || storage.active_user(user_id).await?.is_none() {
            return Ok(None);
        }
        let mut guild_name = None;
        let mut roles = Vec::new();
        let channel_name;
        if let Some(guild) = guild_id {
            let Some(state) = replica.guild(guild).await? else { return Ok(None) };
            let state = state.read();
            if !state.can_view(user_id, channel_id) {
                return Ok(None);
            }
            guild_name = Some(state.guild.name.clone());
            channel_name = state.channel_or_thread(channel_id).and_then(|channel| channel.name.clone());
            let mentioned = message.iter().flat_map(|message| &message.mention_roles);
            roles.extend(mentioned.filter_map(|id| Some((*id, state.roles.get(id)?.name.clone()))));
        } else {
            let direct = storage.direct(channel_id).await?;
            let Some(direct) = direct.filter(|direct| direct.recipient(user_id).is_some()) else {
                return Ok(None);
            };
            channel_name = direct.name;
        }
        let message = message.map(|message| {
            let author = json!({ "id": message.author.id, "name": display_name(&message.author) });
            json!({ "id": message.id, "author": author, "preview": preview(&message, &roles) })
        });
        let data = json!({
            "user_id": user_id, "guild_id": guild_id, "guild_name": guild_name, "channel_id": channel_id,
            "channel_name": channel_name, "count": count, "message": message,
        });
        let event = json!({ "type": "chat.notification", "timestamp": created_at.to_string(), "data": data });
        Ok(Some(event.to_string()))
    }
}

fn display_name(user: &User) -> &str {
    user.global_name.as_deref().unwrap_or(&user.username)
}

/// The start of the content, with names in place of mentions, and without spoilers.
fn preview(message: &Message, roles: &[(Id, String)]) -> String {
    let name_of = |mention: &str| match mention.strip_prefix('&') {
        Some(id) => roles.iter().find(|role| id.parse().ok() == Some(role.0)).map(|role| role.1.as_str()),
        None => {
            let id = mention.trim_start_matches('!').parse().ok()?;
            message.mentions.iter().find(|user| user.id == id).map(display_name)
        }
    };
    let content = cover_spoilers(&message.content);
    let mut parts = content.split("<@");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('>').and_then(|(mention, rest)| Some((name_of(mention)?, rest))) {
            Some((name, rest)) => text.extend(["@", name, rest]),
            None => text.extend(["<@", part]),
        }
    }
    match text.char_indices().nth(PREVIEW_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
