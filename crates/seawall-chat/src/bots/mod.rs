//! What bots use beyond messages: application commands, interactions and incoming webhooks.
//!
//! ```text
//! user ── POST /interactions ──► the channel's owner ── commit ──► INTERACTION_CREATE ──► the bot's gateway
//! bot ─── callback with token ─► the channel's owner ── commit ──► MESSAGE_CREATE ──────► the user's gateway
//! ```
//!
//! An interaction is a row beside its channel's messages, and its token names that channel. Any process can therefore
//! serve any step, and the channel's actor decides which of two responses is the first.
//!
//! This module has the types and the validation. The routes are in `api`, and the decisions in `owner::decide`.

pub(crate) mod definition;
pub(crate) mod formats;
pub(crate) mod modal;
pub(crate) mod options;
mod request;
pub(crate) mod select;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::request::{BotRequest, Callback, CommandsEdit, Input, Reference, Sender};
use crate::id::{Id, parse_id};
use crate::model;
pub use crate::model::Origin;
use crate::model::{Message, User};

/// How long an interaction's token is valid (Discord's value).
pub(crate) const TOKEN_TTL: Duration = Duration::from_secs(15 * 60);

/// How long an ephemeral message is kept, so that it can be edited and its components used.
pub(crate) const EPHEMERAL_TTL: Duration = Duration::from_secs(3600);

/// When something expires that was created with `id`.
pub(crate) fn expiry(id: Id, ttl: Duration) -> Wall {
    Wall(id.time().0.saturating_add(i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX)))
}

/// A stored interaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Interaction {
    pub id: Id,
    /// [`Interaction::COMMAND`] and so on.
    pub kind: u8,
    /// The application, whose id is its bot's.
    pub application: Id,
    pub user: Id,
    pub channel: Id,
    pub token_hash: [u8; 32],
    /// The hash of the bot's token when it received the interaction. The interaction's token ends with that one.
    #[serde(default)]
    pub bot_token_hash: Option<Vec<u8>>,
    /// The user's nonce, echoed in the events for the user.
    pub nonce: Option<Value>,
    /// The `interaction_metadata` of its messages.
    pub metadata: Value,
    /// The type of its first message.
    pub message_kind: u8,
    /// The message whose component was used.
    pub source: Option<Id>,
    pub is_acknowledged: bool,
    /// The message that `@original` names.
    pub original: Option<Id>,
    /// The modal that the bot has opened, until the user submits it.
    pub modal: Option<Value>,
}

impl Interaction {
    pub const COMMAND: u8 = 2;
    pub const COMPONENT: u8 = 3;
    pub const AUTOCOMPLETE: u8 = 4;
    pub const MODAL_SUBMIT: u8 = 5;

    /// Formats a token: `channel.interaction.secret`.
    pub(crate) fn token(channel: Id, id: Id, secret: &[u8; 32]) -> String {
        format!("{channel}.{id}.{}", URL_SAFE_NO_PAD.encode(secret))
    }

    /// The channel and interaction that a token claims, unverified. `None` for a webhook's token, which has no dots.
    pub(crate) fn parse_token(token: &str) -> Option<(Id, Id)> {
        let mut parts = token.split('.');
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }

    /// Whether its token may read, edit and delete a message of its channel.
    pub(crate) fn owns(&self, message: &Message) -> bool {
        let sent_by = message.origin.interaction_metadata.as_ref().and_then(|m| parse_id(&m["id"]));
        self.original == Some(message.id) || sent_by == Some(self.id)
    }
}

/// An incoming webhook.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Webhook {
    pub id: Id,
    pub guild_id: Id,
    pub channel_id: Id,
    pub name: String,
    /// Not hashed, because Discord's API lists it, and bots find their webhooks that way.
    pub token: String,
    pub creator_id: Option<Id>,
    /// The creator, if it is a bot. It receives the interactions with the webhook's components.
    pub application_id: Option<Id>,
}

impl Webhook {
    pub(crate) fn token(secret: &[u8; 48]) -> String {
        URL_SAFE_NO_PAD.encode(secret)
    }

    /// The author of its messages, under its own name or another.
    pub(crate) fn author(&self, username: Option<String>) -> User {
        let user = model::new_user(self.id, username.unwrap_or_else(|| self.name.clone()), None, true);
        User { discriminator: "0000".to_owned(), ..user }
    }

    pub(crate) fn owns(&self, message: &Message) -> bool {
        message.origin.webhook_id == Some(self.id)
    }
}

/// The items of a JSON array; none for any other value.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The first component, at any depth, for which `is_wanted` holds.
pub(crate) fn find_component<'a>(list: &'a [Value], is_wanted: &dyn Fn(&Value) -> bool) -> Option<&'a Value> {
    list.iter().find_map(|component| {
        let direct = [component, &component["accessory"], &component["component"]];
        let found = direct.into_iter().find(|candidate| is_wanted(candidate));
        found.or_else(|| find_component(items(&component["components"]), is_wanted))
    })
}
