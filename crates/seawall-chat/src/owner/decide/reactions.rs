//! Adding and removing reactions. Unicode emoji only: there are no custom emoji.

use serde_json::{Value, json};

use super::messages::ChannelRef;
use super::{Context, Plan, PlanResult, RowChange, event};
use crate::error::ApiError;
use crate::event::EventKind;
use crate::id::Id;
use crate::model::{Emoji, Message};
use crate::permissions::Permissions;

pub(super) fn reaction_json(channel_ref: ChannelRef<'_>, message: Id, emoji: Option<&str>) -> Value {
    let mut d = json!({ "channel_id": channel_ref.channel(), "message_id": message });
    if let (Some(name), Value::Object(fields)) = (emoji, &mut d) {
        fields.insert("emoji".to_owned(), json!(Emoji { id: None, name: name.to_owned() }));
    }
    channel_ref.with_guild_fields(d, None)
}

/// Adds the caller's reaction. `found` must be read from the caller's point of view.
///
/// # Errors
/// A hidden channel, a missing permission, an unknown message or emoji, or too many distinct emoji.
pub fn add(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    found: Option<&Message>,
    emoji: String,
) -> PlanResult {
    let user = cx.user()?;
    let (channel, permissions) = channel_ref.require(cx.caller(), Permissions::READ_HISTORY)?;
    channel_ref.forbid_timed_out(cx)?;
    let message = found.ok_or(ApiError::UnknownMessage)?;
    if !Emoji::is_single(&emoji) {
        return Err(ApiError::UnknownEmoji);
    }
    match message.reactions.iter().find(|r| r.emoji.name == emoji) {
        Some(existing) if existing.me => return Ok(Plan::no_op(&())),
        Some(_) => {}
        None if !permissions.has(Permissions::ADD_REACTIONS) => return Err(ApiError::MissingPermissions),
        None if message.reactions.len() >= cx.limits.emoji_max => return Err(ApiError::TooManyReactions),
        None => {}
    }
    let mut d = reaction_json(channel_ref, message.id, Some(&emoji));
    if let Value::Object(fields) = &mut d {
        fields.insert("user_id".to_owned(), json!(user));
        fields.insert("message_author_id".to_owned(), json!(message.author.id));
        fields.insert("burst".to_owned(), json!(false));
        fields.insert("type".to_owned(), json!(0));
        if let ChannelRef::Guild(state, _) = channel_ref {
            fields.insert("member".to_owned(), json!(state.members.get(&user)));
        }
    }
    let dispatch = event(EventKind::ReactionAdd, channel_ref.audience(), Some(user), &d);
    let row = RowChange::Reaction(channel.id, message.id, emoji, user, cx.now);
    Ok(Plan::new(vec![row], vec![dispatch], &()))
}

/// Removes reactions. `found` must be read from the point of view of the user whose reaction is removed.
///
/// # Errors
/// A hidden channel, a missing permission, or an unknown message.
pub fn remove(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    found: Option<&Message>,
    emoji: Option<String>,
    user: Option<Id>,
) -> PlanResult {
    let (channel, permissions) = channel_ref.require(cx.caller(), Permissions::READ_HISTORY)?;
    let is_own = cx.requester.is_none() || emoji.is_some() && user.is_some() && user == cx.requester;
    if !is_own && !permissions.has(Permissions::MANAGE_MESSAGES) {
        return Err(ApiError::MissingPermissions);
    }
    let message = found.ok_or(ApiError::UnknownMessage)?;
    let exists = match &emoji {
        Some(emoji) => {
            let existing = message.reactions.iter().find(|r| r.emoji.name == *emoji);
            existing.is_some_and(|r| user.is_none() || r.me)
        }
        None => !message.reactions.is_empty(),
    };
    if !exists {
        return match emoji {
            Some(emoji) if !Emoji::is_valid(&emoji) => Err(ApiError::UnknownEmoji),
            _ => Ok(Plan::no_op(&())),
        };
    }
    let mut d = reaction_json(channel_ref, message.id, emoji.as_deref());
    let t = match (&emoji, user) {
        (Some(_), Some(user)) => {
            if let Value::Object(fields) = &mut d {
                fields.insert("user_id".to_owned(), json!(user));
                fields.insert("burst".to_owned(), json!(false));
                fields.insert("type".to_owned(), json!(0));
            }
            EventKind::ReactionRemove
        }
        (Some(_), None) => EventKind::ReactionRemoveEmoji,
        (None, _) => EventKind::ReactionRemoveAll,
    };
    let dispatch = event(t, channel_ref.audience(), user.or(cx.requester), &d);
    let reactor = user.filter(|_| emoji.is_some());
    let row = RowChange::ReactionRemoved(channel.id, message.id, emoji, reactor);
    Ok(Plan::new(vec![row], vec![dispatch], &()))
}
