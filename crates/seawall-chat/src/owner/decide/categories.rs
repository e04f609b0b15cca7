//! Categories: permission syncing, and moving channels.
//!
//! Permissions are not inherited. A channel whose overwrites equal its category's is *synced*, and a change to the
//! category's overwrites is copied to its synced channels in the same commit.

use std::collections::BTreeMap;

use super::channels::plan_updates;
use super::{Context, PlanResult, guild_permissions, require_in_channel, require_in_guild};
use crate::command::ChannelMove;
use crate::error::ApiError;
use crate::id::Id;
use crate::model::{Channel, Overwrite};
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Channels in one category (Discord's limit).
const CHILDREN_MAX: usize = 50;

/// The channels that follow a category whose overwrites change to `next`, with that change applied.
pub(super) fn synced_children(state: &GuildState, category: &Channel, next: &[Overwrite]) -> Vec<Channel> {
    let before = effective(&category.permission_overwrites);
    let is_synced =
        |c: &&Channel| c.parent_id == Some(category.id) && effective(&c.permission_overwrites) == before;
    let follow = |c: &Channel| Channel { permission_overwrites: next.to_vec(), ..c.clone() };
    state.channels.values().filter(is_synced).map(follow).collect()
}

/// Overwrites in a comparable form: sorted, and without those that neither allow nor deny anything.
fn effective(overwrites: &[Overwrite]) -> Vec<&Overwrite> {
    let mut all: Vec<_> = overwrites.iter().filter(|o| o.allow.with(o.deny) != Permissions::NONE).collect();
    all.sort_unstable_by_key(|o| o.id);
    all
}

/// Gives a channel the overwrites of its category, if it has one.
pub(super) fn sync(state: &GuildState, channel: &mut Channel) {
    if let Some(category) = channel.parent_id.and_then(|id| state.channels.get(&id)) {
        channel.permission_overwrites.clone_from(&category.permission_overwrites);
    }
}

/// Puts a channel into a category or takes it out. Its overwrites stay as they are.
pub(super) fn set_parent(
    state: &GuildState,
    channel: &mut Channel,
    parent: Option<Id>,
) -> Result<(), ApiError> {
    if let Some(parent) = parent.filter(|_| parent != channel.parent_id) {
        let is_category = state.channels.get(&parent).is_some_and(|c| c.kind == Channel::CATEGORY);
        if !is_category || channel.kind == Channel::CATEGORY {
            let message = "Category does not exist, or this channel cannot be in one";
            return Err(ApiError::field("parent_id", "CHANNEL_PARENT_INVALID", message));
        }
        if state.channels.values().filter(|c| c.parent_id == Some(parent)).count() >= CHILDREN_MAX {
            let message = format!("Maximum number of channels in category reached ({CHILDREN_MAX})");
            return Err(ApiError::field("parent_id", "CHANNEL_PARENT_MAX_CHANNELS", message));
        }
    }
    channel.parent_id = parent;
    Ok(())
}

pub(super) fn parent_after(channel: &Channel, parent: &Patch<Id>) -> Option<Id> {
    match parent {
        Patch::Keep => channel.parent_id,
        Patch::Clear => None,
        Patch::Set(parent) => Some(*parent),
    }
}

/// Reorders channels and moves at most one to another category, all in one commit.
///
/// # Errors
/// An unknown channel, a missing permission, an invalid parent, or more than one change of parent.
pub fn arrange(state: &GuildState, cx: &mut Context<'_>, moves: &[ChannelMove]) -> PlanResult {
    let permissions = guild_permissions(state, cx.caller())?;
    let is_reparented = |entry: &&ChannelMove| {
        state.channels.get(&entry.id).is_some_and(|c| parent_after(c, &entry.parent_id) != c.parent_id)
    };
    if moves.iter().filter(is_reparented).count() > 1 {
        return Err(ApiError::SeveralParents);
    }
    let manages = |channel| require_in_channel(state, cx.caller(), channel, Permissions::MANAGE_CHANNELS);
    let mut next = BTreeMap::new();
    for entry in moves {
        let found = state.channels.get(&entry.id).ok_or(ApiError::UnknownChannel)?;
        let channel = next.entry(entry.id).or_insert_with(|| found.clone());
        if is_reparented(&entry) {
            let parent = parent_after(found, &entry.parent_id);
            manages(entry.id)?;
            set_parent(state, channel, parent)?;
            match parent {
                Some(parent) => manages(parent)?.1,
                None => require_in_guild(state, cx.caller(), Permissions::MANAGE_CHANNELS)?,
            };
        } else if !permissions.has(Permissions::MANAGE_CHANNELS)
            && found.parent_id.is_none_or(|id| manages(id).is_err())
        {
            return Err(ApiError::MissingPermissions);
        }
        if entry.lock_permissions {
            require_in_channel(state, cx.caller(), entry.id, Permissions::MANAGE_ROLES)?;
            sync(state, channel);
        }
        channel.position = entry.position.unwrap_or(channel.position);
    }
    Ok(plan_updates(state, cx, next.into_values().collect(), &()))
}
