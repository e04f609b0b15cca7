//! Guild channels and their permission overwrites.

use serde::Serialize;

use super::{
    Context, LookupRow, Plan, PlanResult, RowChange, categories, event, require_in_channel, require_in_guild,
    too_many,
};
use crate::command::ChannelFields;
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::form::UNSUPPORTED;
use crate::id::Id;
use crate::model::{Channel, Invite, Overwrite};
use crate::patch::patch;
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Creates a channel. In a category and without overwrites of its own, it is synced to the category.
///
/// # Errors
/// A missing permission, too many channels, or invalid fields.
pub fn create(state: &GuildState, cx: &mut Context<'_>, mut fields: ChannelFields) -> PlanResult {
    let permissions = require_in_guild(state, cx.caller(), Permissions::MANAGE_CHANNELS)?;
    if state.channels.len() >= cx.limits.channels_max {
        return Err(too_many("guild channels", cx.limits.channels_max));
    }
    let kind = fields.kind.unwrap_or(Channel::TEXT);
    if ![Channel::TEXT, Channel::VOICE, Channel::CATEGORY].contains(&kind) {
        return Err(ApiError::field("type", "BASE_TYPE_CHOICES", "Value must be one of {0, 2, 4}."));
    }
    if fields.name.is_none() {
        return Err(ApiError::field("name", "BASE_TYPE_REQUIRED", "This field is required"));
    }
    let guild = state.guild.id;
    let last = state.channels.values().map(|c| c.position).max();
    let position = last.map_or(0, |p| p.saturating_add(1));
    let mut channel = Channel { position, ..Channel::new((cx.ids)(), kind, Some(guild)) };
    // Libraries send an empty list when their caller gives no overwrites.
    let overwrites = fields.permission_overwrites.take().filter(|list| !list.is_empty());
    apply_fields(&mut channel, state, cx, permissions, fields)?;
    match overwrites {
        None => categories::sync(state, &mut channel),
        Some(overwrites) => {
            // Discord's rule: only administrators may set MANAGE_ROLES in a new channel.
            let is_admin = permissions.has(Permissions::ADMINISTRATOR);
            let settable =
                if is_admin { permissions } else { permissions.without(Permissions::MANAGE_ROLES) };
            check_overwrites(state, cx, settable, &[], &overwrites)?;
            channel.permission_overwrites = overwrites;
        }
    }
    let event = channel_event(state, cx, EventKind::ChannelCreate, &channel);
    let id = channel.id;
    let mut plan = Plan::new(vec![RowChange::Channel(guild, channel.clone())], vec![event], &channel);
    plan.lookups = vec![LookupRow::Channel(id, guild)];
    Ok(plan)
}

/// Updates a channel.
///
/// # Errors
/// A hidden channel, a missing permission, or invalid fields.
pub fn update(state: &GuildState, cx: &mut Context<'_>, id: Id, fields: ChannelFields) -> PlanResult {
    let (found, permissions) = require_in_channel(state, cx.caller(), id, Permissions::MANAGE_CHANNELS)?;
    if fields.kind.is_some_and(|kind| kind != found.kind) {
        return Err(ApiError::field("type", UNSUPPORTED, "The type of a channel cannot be changed."));
    }
    let mut channel = found.clone();
    apply_fields(&mut channel, state, cx, permissions, fields)?;

    // Members that lose the channel receive the event that hides it, which must not have the new name or topic.
    let hiding = Channel { name: found.name.clone(), topic: found.topic.clone(), ..channel.clone() };
    let needs_own_event = hiding != channel && hiding.permission_overwrites != found.permission_overwrites;
    let mut plan = plan_update(state, cx, found, channel);
    if needs_own_event {
        plan.events.insert(0, channel_event(state, cx, EventKind::ChannelUpdate, &hiding));
    }
    Ok(plan)
}

/// Deletes a channel with its invites, threads and webhooks. A category's channels remain, without a parent.
///
/// # Errors
/// A hidden channel or a missing permission.
pub fn delete(state: &GuildState, cx: &mut Context<'_>, id: Id, invites: &[Invite]) -> PlanResult {
    let (channel, _) = require_in_channel(state, cx.caller(), id, Permissions::MANAGE_CHANNELS)?;
    let guild = state.guild.id;
    let mut rows = vec![RowChange::ChannelDeleted(guild, id)];
    let mut events = vec![channel_event(state, cx, EventKind::ChannelDelete, channel)];
    let threads = Vec::from_iter(state.threads_in(id).map(|thread| thread.channel.id));
    if !threads.is_empty() {
        // For the search index, which cannot look them up afterwards.
        events[0].d = super::raw(&super::extended(channel, serde_json::json!({ "thread_ids": threads })));
    }
    for child in state.channels.values().filter(|c| c.parent_id == Some(id)) {
        let child = Channel { parent_id: None, ..child.clone() };
        events.push(channel_event(state, cx, EventKind::ChannelUpdate, &child));
        rows.push(RowChange::Channel(guild, child));
    }
    if state.guild.system_channel_id == Some(id) {
        let mut settings = state.guild.clone();
        settings.system_channel_id = None;
        let payload = state.guild_json_with(settings.clone());
        events.push(event(EventKind::GuildUpdate, Audience::Guild(guild), cx.requester, &payload));
        rows.push(RowChange::Guild(settings));
    }
    let codes = invites.iter().filter(|i| i.channel_id == id).map(|i| i.code.clone());
    // A guild can have more invites than fit in one commit. The rest remain and are rejected as unknown.
    rows.extend(codes.take(INVITES_WITH_CHANNEL_MAX).map(|code| RowChange::InviteDeleted(guild, code)));
    let mut plan = Plan::new(rows, events, channel);
    plan.stale_lookups = vec![LookupRow::Channel(id, guild)];
    Ok(plan)
}

/// Maximum invites deleted in the same commit as their channel.
const INVITES_WITH_CHANNEL_MAX: usize = 256;

/// Sets one permission overwrite.
///
/// # Errors
/// A hidden channel, a missing permission, or an unknown role.
pub fn set_overwrite(state: &GuildState, cx: &mut Context<'_>, id: Id, overwrite: Overwrite) -> PlanResult {
    let (found, permissions) = require_in_channel(state, cx.caller(), id, Permissions::MANAGE_ROLES)?;
    let mut next = found.permission_overwrites.clone();
    next.retain(|o| o.id != overwrite.id);
    next.push(overwrite);
    check_overwrites(state, cx, permissions, &found.permission_overwrites, &next)?;
    let channel = Channel { permission_overwrites: next, ..found.clone() };
    Ok(without_reply(plan_update(state, cx, found, channel)))
}

/// Deletes one permission overwrite, if it exists.
///
/// # Errors
/// A hidden channel or a missing permission.
pub fn delete_overwrite(state: &GuildState, cx: &mut Context<'_>, id: Id, target: Id) -> PlanResult {
    let (found, permissions) = require_in_channel(state, cx.caller(), id, Permissions::MANAGE_ROLES)?;
    let mut next = found.permission_overwrites.clone();
    next.retain(|o| o.id != target);
    check_overwrites(state, cx, permissions, &found.permission_overwrites, &next)?;
    let channel = Channel { permission_overwrites: next, ..found.clone() };
    Ok(without_reply(plan_update(state, cx, found, channel)))
}

/// The same plan with an empty response.
pub(super) fn without_reply(plan: Plan) -> Plan {
    Plan { reply: super::raw(&()), ..plan }
}

/// Stores a changed channel; for a category, also its synced channels.
fn plan_update(state: &GuildState, cx: &Context<'_>, before: &Channel, channel: Channel) -> Plan {
    let mut all = vec![channel.clone()];
    if before.permission_overwrites != channel.permission_overwrites {
        all.extend(categories::synced_children(state, before, &channel.permission_overwrites));
    }
    plan_updates(state, cx, all, &channel)
}

/// A row and an event for each of the channels that differs from its current state.
pub(super) fn plan_updates(
    state: &GuildState,
    cx: &Context<'_>,
    mut channels: Vec<Channel>,
    reply: &impl Serialize,
) -> Plan {
    channels.retain(|channel| state.channels.get(&channel.id) != Some(channel));
    let events =
        channels.iter().map(|channel| channel_event(state, cx, EventKind::ChannelUpdate, channel)).collect();
    let rows = channels.into_iter().map(|channel| RowChange::Channel(state.guild.id, channel)).collect();
    Plan::new(rows, events, reply)
}

fn channel_event(state: &GuildState, cx: &Context<'_>, t: EventKind, channel: &Channel) -> Event {
    event(t, Audience::Channel { guild: state.guild.id, channel: channel.id }, cx.requester, channel)
}

fn apply_fields(
    channel: &mut Channel,
    state: &GuildState,
    cx: &Context<'_>,
    permissions: Permissions,
    fields: ChannelFields,
) -> Result<(), ApiError> {
    if let Some(name) = fields.name {
        channel.name = Some(name);
    }
    patch(&mut channel.topic, fields.topic);
    let parent = categories::parent_after(channel, &fields.parent_id);
    categories::set_parent(state, channel, parent)?;
    channel.position = fields.position.unwrap_or(channel.position);
    channel.nsfw = fields.nsfw.unwrap_or(channel.nsfw);
    channel.rate_limit_per_user = fields.rate_limit_per_user.unwrap_or(channel.rate_limit_per_user);
    if let Some(next) = fields.permission_overwrites
        && next != channel.permission_overwrites
    {
        if !permissions.has(Permissions::MANAGE_ROLES) {
            return Err(ApiError::MissingPermissions);
        }
        check_overwrites(state, cx, permissions, &channel.permission_overwrites, &next)?;
        channel.permission_overwrites = next;
    }
    Ok(())
}

/// The caller may change only permissions that it has itself, and roles must exist. So must the member of a new
/// overwrite, because joining deletes a user's overwrites.
fn check_overwrites(
    state: &GuildState,
    cx: &Context<'_>,
    permissions: Permissions,
    before: &[Overwrite],
    next: &[Overwrite],
) -> Result<(), ApiError> {
    if next.len() > cx.limits.overwrites_max {
        return Err(too_many("permission overwrites", cx.limits.overwrites_max));
    }
    for o in next {
        if next.iter().filter(|other| other.id == o.id).count() > 1 {
            let message = "One target appears more than once";
            return Err(ApiError::field("permission_overwrites", "OVERWRITE_TARGET_REPEATED", message));
        }
        if o.kind == Overwrite::ROLE && !state.roles.contains_key(&o.id) {
            return Err(ApiError::UnknownRole);
        }
        if o.kind == Overwrite::MEMBER && !state.members.contains_key(&o.id) && !before.contains(o) {
            return Err(ApiError::UnknownMember);
        }
    }
    let bits_of = |overwrites: &[Overwrite], id: Id| {
        let found = overwrites.iter().find(|o| o.id == id);
        found.map_or((Permissions::NONE, Permissions::NONE), |o| (o.allow, o.deny))
    };
    for id in before.iter().chain(next).map(|o| o.id) {
        let ((allow, deny), (new_allow, new_deny)) = (bits_of(before, id), bits_of(next, id));
        let touched = Permissions(allow.0 ^ new_allow.0 | deny.0 ^ new_deny.0);
        if !permissions.has(touched) {
            return Err(ApiError::MissingPermissions);
        }
    }
    Ok(())
}
