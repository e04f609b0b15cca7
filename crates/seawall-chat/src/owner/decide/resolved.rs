//! The `resolved` data of an interaction: the users, roles and channels that its options or values name.

use serde_json::{Value, json};

use super::messages::ChannelRef;
use super::{Caller, extended};
use crate::bots::definition::{CHANNEL, MENTIONABLE, ROLE, USER};
use crate::bots::{Reference, items};
use crate::error::ApiError;
use crate::id::Id;
use crate::state::role_json;

/// Adds `resolved` to `data`. A user must be in the guild or DM, and a channel visible to the caller.
pub(super) fn add(
    data: &mut Value,
    channel_ref: ChannelRef<'_>,
    caller: Caller,
    references: &[Reference],
) -> Result<(), ApiError> {
    for Reference { kind, id, channel_types } in references {
        let mut put = |group: &str, value: Value| data["resolved"][group][id.to_string()] = value;
        let role = match channel_ref {
            ChannelRef::Guild(state, _) => state.roles.get(id),
            ChannelRef::Direct(_) => None,
        };
        let types = items(channel_types);
        match (*kind, channel_ref.find_user(*id), role) {
            (USER | MENTIONABLE, Some(user), _) => {
                put("users", json!(user));
                member(channel_ref, caller, *id).into_iter().for_each(|member| put("members", member));
            }
            (ROLE | MENTIONABLE, _, Some(role)) => put("roles", role_json(role)),
            (CHANNEL, ..) => {
                let found = channel(channel_ref, caller, *id).filter(|_| channel_ref.guild().is_some());
                let found = found.filter(|c| types.is_empty() || types.contains(&c["type"]));
                put("channels", found.ok_or_else(|| unknown("channel of an allowed type", *id))?);
            }
            (USER, ..) => return Err(unknown("member", *id)),
            (ROLE, ..) => return Err(unknown("role", *id)),
            _ => return Err(unknown("member or role", *id)),
        }
    }
    Ok(())
}

fn unknown(what: &str, id: Id) -> ApiError {
    ApiError::field("data", "INTERACTION_VALUE_INVALID", format!("{id} is not a {what} here."))
}

/// A member, with its permissions in the channel.
pub(super) fn member(channel_ref: ChannelRef<'_>, caller: Caller, user: Id) -> Option<Value> {
    let ChannelRef::Guild(state, channel) = channel_ref else { return None };
    let permissions = state.permissions_in(user, channel, caller.now);
    Some(extended(state.members.get(&user)?, json!({ "permissions": permissions })))
}

/// A channel or thread of the same guild, or the DM, with the caller's permissions in it.
pub(super) fn channel(channel_ref: ChannelRef<'_>, caller: Caller, id: Id) -> Option<Value> {
    let other = match channel_ref {
        ChannelRef::Guild(state, _) => ChannelRef::Guild(state, id),
        direct @ ChannelRef::Direct(_) => direct,
    };
    let (channel, permissions) = other.permissions(caller).ok()?;
    let mut found = other.thread().map_or_else(|| json!(channel), |thread| thread.json(None));
    found["permissions"] = json!(permissions);
    // Up to 60 KB for each of 25 options would not fit in an event.
    if id != channel_ref.channel() {
        found["permission_overwrites"] = json!([]);
    }
    Some(found)
}
