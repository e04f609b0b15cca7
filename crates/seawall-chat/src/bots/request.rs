//! The commands about application commands, interactions and webhooks that the API sends to an owner.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::command::{MessageChanges, MessageFields};
use crate::id::Id;

/// A change to a bot's commands in one scope. The definitions are validated and have no ids yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandsEdit {
    /// Returns the new list.
    Overwrite(Vec<Value>),
    /// Replaces the command with this id, or else with the same name and type. Returns `[is_new, command]`.
    Put(Option<Id>, Value),
    Delete(Id),
}

/// A request to the actor of a channel. One that a token in the URL authorizes has no requester.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BotRequest {
    /// Creates an interaction. Returns `{"id", "nonce"}`.
    Invoke {
        input: Input,
        nonce: Option<Value>,
        attachment_size_limit: u64,
    },
    /// Returns Discord's interaction callback response.
    Respond {
        interaction: Id,
        callback: Callback,
    },
    /// Sends a follow-up or a webhook's message.
    Send {
        sender: Sender,
        fields: MessageFields,
        username: Option<String>,
        avatar_url: Option<Value>,
    },
    /// Edits a message of the sender, or deletes it if there are no changes.
    Change {
        sender: Sender,
        message: Id,
        changes: Option<MessageChanges>,
    },
    CreateWebhook {
        name: String,
    },
    UpdateWebhook {
        webhook: Id,
        name: Option<String>,
        channel: Option<Id>,
    },
    DeleteWebhook {
        webhook: Id,
    },
}

/// The holder of a token that the API has verified.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sender {
    Interaction(Id),
    Webhook(Id),
}

/// What a user did.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Input {
    Command {
        /// The definition, without its options.
        command: Value,
        /// The user's options, validated against the definition.
        options: Vec<Value>,
        references: Vec<Reference>,
        /// The user or message of a context menu command.
        target: Option<Id>,
        is_autocomplete: bool,
    },
    Component {
        message: Id,
        custom_id: String,
        values: Vec<String>,
    },
    /// Submits the modal that was the response to `trigger`.
    Modal {
        trigger: Id,
        components: Vec<Value>,
    },
}

/// A user, role or channel that a user has chosen. Only the owner can tell whether it exists.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Reference {
    /// The option type.
    pub kind: i64,
    pub id: Id,
    /// The allowed types of a channel; any if this is not a list or is empty.
    pub channel_types: Value,
}

/// The first response to an interaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Callback {
    /// A new message; an empty one with the flag LOADING if it is deferred.
    Message(MessageFields),
    /// Edits the message whose component was used, or only acknowledges.
    Update(Option<MessageChanges>),
    Choices(Vec<Value>),
    Modal(Value),
}
