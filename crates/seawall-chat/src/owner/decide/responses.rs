//! What a token in the URL may do: respond to an interaction, and send, edit and delete its own messages.

use serde_json::{Value, json};

use super::interactions::bot_permissions;
use super::messages::{self, Author, ChannelRef, ReplyTarget};
use super::{Caller, Context, Plan, PlanResult, RowChange, event, extended, raw, threads};
use crate::bots::{Callback, Interaction, Webhook, find_component};
use crate::command::{MessageChanges, MessageFields};
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::model::{Message, Origin};
use crate::permissions::Permissions;
use crate::storage::BotRow;

/// The bot of an interaction, as the author of a message of type `kind`.
///
/// # Errors
/// The channel is gone, or the bot has left the guild.
pub fn bot_author(
    channel_ref: ChannelRef<'_>,
    cx: &Context<'_>,
    interaction: &Interaction,
    kind: u8,
) -> Result<Author, ApiError> {
    channel_ref.permissions(Caller { user: None, now: cx.now })?;
    let id = Some(interaction.application);
    let user = channel_ref.find_user(interaction.application).ok_or(ApiError::MissingAccess)?.clone();
    let mut metadata = interaction.metadata.clone();
    if let Some(original) = interaction.original {
        metadata["original_response_message_id"] = json!(original);
    }
    let origin =
        Origin { webhook_id: id, application_id: id, interaction_metadata: Some(metadata), avatar_url: None };
    let permissions = bot_permissions(channel_ref, Caller { user: id, now: cx.now });
    Ok(Author { user, permissions, kind, origin })
}

/// A webhook as an author in its channel or in one of that channel's threads.
///
/// # Errors
/// Any other channel, or a locked thread.
pub fn webhook_author(
    channel_ref: ChannelRef<'_>,
    webhook: &Webhook,
    username: Option<String>,
    avatar_url: Option<Value>,
) -> Result<Author, ApiError> {
    let thread = channel_ref.thread();
    if thread.map_or(channel_ref.channel(), |thread| thread.parent()) != webhook.channel_id {
        return Err(ApiError::UnknownChannel);
    }
    if thread.is_some_and(|thread| thread.metadata.locked) {
        return Err(ApiError::ThreadLocked);
    }
    let (webhook_id, application_id) = (Some(webhook.id), webhook.application_id);
    let origin = Origin { webhook_id, application_id, interaction_metadata: None, avatar_url };
    Ok(Author {
        user: webhook.author(username),
        permissions: Permissions::ALL,
        kind: Message::DEFAULT,
        origin,
    })
}

/// The first response to an interaction. `source` is the message whose component was used.
///
/// # Errors
/// It has had a response, the type does not suit it, or the message is invalid.
pub fn respond(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    mut interaction: Interaction,
    source: Option<Message>,
    callback: Callback,
) -> PlanResult {
    if interaction.is_acknowledged {
        return Err(ApiError::AlreadyAcknowledged);
    }
    let author = bot_author(channel_ref, cx, &interaction, interaction.message_kind)?;
    let (user, ids) = (interaction.user, json!({ "id": interaction.id, "nonce": interaction.nonce }));
    let to_user = |t, d: Value| event(t, Audience::Users(vec![user]), None, &extended(&ids, d));
    let only_event = |t, d| Plan::new(Vec::new(), vec![to_user(t, d)], &());
    let is_autocomplete = interaction.kind == Interaction::AUTOCOMPLETE;
    let (kind, mut plan) = match callback {
        Callback::Choices(choices) if is_autocomplete => {
            (8, only_event(EventKind::AutocompleteResponse, json!({ "choices": choices })))
        }
        // Also when deferred: bots read that message from `resource`, which has no type 5.
        Callback::Message(fields) if !is_autocomplete => (4, send(channel_ref, cx, author, fields)?),
        Callback::Update(changes) if interaction.source.is_some() => match changes {
            Some(changes) => (7, change(channel_ref, cx, &author, source, Some(changes))?),
            None => (6, Plan::no_op(&source.ok_or(ApiError::UnknownMessage)?)),
        },
        Callback::Modal(modal) if !is_autocomplete && interaction.kind != Interaction::MODAL_SUBMIT => {
            let application = json!({ "id": author.user.id, "name": author.user.username });
            let d =
                extended(&modal, json!({ "channel_id": interaction.channel, "application": application }));
            interaction.modal = Some(modal);
            (9, only_event(EventKind::ModalCreate, d))
        }
        _ => {
            let message = "This type of response does not suit this interaction.";
            return Err(ApiError::field("type", "INTERACTION_CALLBACK_TYPE_INVALID", message));
        }
    };
    let mut reply = json!({ "interaction": { "id": interaction.id, "type": interaction.kind } });
    if let Ok(message) = serde_json::from_str::<Message>(plan.reply.get()) {
        interaction.original = Some(message.id);
        let summary = &mut reply["interaction"];
        summary["response_message_id"] = json!(message.id);
        summary["response_message_loading"] = (message.flags & Message::LOADING != 0).into();
        summary["response_message_ephemeral"] = (message.flags & Message::EPHEMERAL != 0).into();
        if matches!(kind, 4 | 7) {
            reply["resource"] = json!({ "type": kind, "message": message });
        }
    }
    if !is_autocomplete {
        plan.events.push(to_user(EventKind::InteractionSuccess, json!({})));
    }
    interaction.is_acknowledged = true;
    plan.rows.push(RowChange::Bot(BotRow::Interaction(Box::new(interaction))));
    Ok(Plan { reply: raw(&reply), ..plan })
}

/// Sends a follow-up. As in Discord, the first one after a deferral fills the message that is loading.
///
/// # Errors
/// The interaction has had no response yet, or the message is invalid.
pub fn follow_up(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    interaction: &Interaction,
    original: Option<Message>,
    fields: MessageFields,
) -> PlanResult {
    if !interaction.is_acknowledged || interaction.kind == Interaction::AUTOCOMPLETE {
        return Err(ApiError::UnknownWebhook);
    }
    let author = bot_author(channel_ref, cx, interaction, Message::DEFAULT)?;
    match original.filter(|message| message.flags & Message::LOADING != 0) {
        None => send(channel_ref, cx, author, fields),
        loading => change(channel_ref, cx, &author, loading, Some(fields.into())),
    }
}

/// Sends a message. It unarchives a thread that is not locked.
///
/// # Errors
/// The message is invalid.
pub fn send(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    author: Author,
    fields: MessageFields,
) -> PlanResult {
    check_components(&author, &fields.components)?;
    let viewer = author.origin.user().filter(|_| fields.flags & Message::EPHEMERAL != 0);
    let mut plan = messages::create_as(channel_ref, cx, author, fields, ReplyTarget::NotAReply)?;
    if let (ChannelRef::Guild(state, _), Some(thread), None) = (channel_ref, channel_ref.thread(), viewer)
        && !thread.metadata.locked
    {
        let first = threads::enter(state, cx, thread, None)?;
        plan.rows.extend(first.rows);
        plan.events.splice(..0, first.events);
    }
    Ok(only_for(viewer, plan))
}

/// Edits a message that the token owns, or deletes it if there are no changes.
///
/// # Errors
/// The message is gone, or would be invalid.
pub fn change(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    author: &Author,
    found: Option<Message>,
    changes: Option<MessageChanges>,
) -> PlanResult {
    let ephemeral = found.as_ref().filter(|message| message.flags & Message::EPHEMERAL != 0);
    let viewer = ephemeral.and_then(|message| message.origin.user());
    let plan = match changes {
        Some(changes) => {
            check_components(author, changes.components.as_deref().unwrap_or_default())?;
            messages::update_as(channel_ref, cx, author.permissions, found, changes)?
        }
        None => messages::delete(channel_ref, cx, found.as_ref())?,
    };
    Ok(only_for(viewer, plan))
}

/// Only a bot can receive the interactions of a component.
fn check_components(author: &Author, components: &[Value]) -> Result<(), ApiError> {
    let is_interactive = find_component(components, &|c| c["custom_id"].is_string()).is_some();
    if is_interactive && author.origin.application_id.is_none() {
        let message = "Only a webhook that a bot has created can send interactive components.";
        return Err(ApiError::field("components", "COMPONENT_NOT_ALLOWED", message));
    }
    Ok(())
}

/// With a `viewer`, turns the plan for a message into that for an ephemeral one: outside the history, and dispatched
/// to that user alone.
fn only_for(viewer: Option<crate::id::Id>, mut plan: Plan) -> Plan {
    let Some(viewer) = viewer else { return plan };
    let convert = |row| match row {
        RowChange::Message(message) | RowChange::MessageEdited(message) => Some(BotRow::Ephemeral(message)),
        RowChange::MessageDeleted(channel, id) => Some(BotRow::EphemeralDeleted(channel, id)),
        _ => None,
    };
    plan.rows = plan.rows.into_iter().filter_map(convert).map(RowChange::Bot).collect();
    plan.events.iter_mut().for_each(|event| event.to = Audience::Users(vec![viewer]));
    plan
}
