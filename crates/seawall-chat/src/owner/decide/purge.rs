//! Deletions that the clean-up jobs ask for. They have no requester, so nothing is authorized here.

use std::cmp::Reverse;

use seawall_policy::Wall;
use serde_json::json;

use super::guilds::{self, GuildChanges};
use super::messages::{ChannelRef, bulk_delete_event, plan_edit};
use super::{Context, LookupRow, Plan, PlanResult, RowChange, channels, event, reactions};
use crate::event::{Audience, EventKind};
use crate::id::Id;
use crate::model;
use crate::model::{Channel, Message, User, iso};
use crate::state::GuildState;
use crate::storage::ReactionKey;

/// Channels whose overwrites one plan rewrites. Each may take 60 KB, in its row and in its event.
const CHANNELS_MAX: usize = 4;

/// The rows of a user in a guild that are not in [`GuildState`].
#[derive(Debug)]
pub struct UserRows {
    pub is_banned: bool,
    pub has_timeout: bool,
    /// Code and channel of some of its invites.
    pub invites: Vec<(String, Id)>,
}

/// Stands in for a deleted user in events, which would otherwise store its profile again.
pub(super) fn placeholder(id: Id) -> User {
    model::new_user(id, "Deleted User".to_owned(), None, false)
}

/// Deletes messages. `pins` are the channel's pins, latest first.
#[must_use]
pub fn messages(channel_ref: ChannelRef<'_>, ids: &[Id], pins: &[(Id, Wall)]) -> Plan {
    let channel = channel_ref.channel();
    let to_channel = |t, d| event(t, channel_ref.audience(), None, &channel_ref.with_guild_fields(d, None));
    let single = |id| to_channel(EventKind::MessageDelete, json!({ "id": id, "channel_id": channel }));
    let mut events = match channel_ref.guild() {
        Some(_) if ids.len() > 1 => vec![bulk_delete_event(channel_ref, None, ids)],
        // No intent delivers MESSAGE_DELETE_BULK in a DM.
        _ => ids.iter().map(single).collect(),
    };
    if pins.iter().any(|(id, _)| ids.contains(id)) {
        let last = pins.iter().find(|(id, _)| !ids.contains(id)).map(|(_, at)| iso(*at));
        let d = json!({ "channel_id": channel, "last_pin_timestamp": last });
        events.push(to_channel(EventKind::ChannelPinsUpdate, d));
    }
    Plan::new(ids.iter().map(|id| RowChange::MessageDeleted(channel, *id)).collect(), events, &())
}

#[must_use]
pub fn reactions(channel_ref: ChannelRef<'_>, keys: &[ReactionKey]) -> Plan {
    let mut plan = Plan::no_op(&());
    for ReactionKey { message, emoji, user } in keys.iter().cloned() {
        let d = reactions::reaction_json(channel_ref, message, Some(&emoji));
        let d = super::extended(&d, json!({ "user_id": user, "burst": false, "type": 0 }));
        plan.events.push(event(EventKind::ReactionRemove, channel_ref.audience(), Some(user), &d));
        plan.rows.push(RowChange::ReactionRemoved(channel_ref.channel(), message, Some(emoji), Some(user)));
    }
    plan
}

/// Removes the profiles of `users` from a message's mentions and its interaction. Its text is its author's, and stays.
#[must_use]
pub fn mentions(channel_ref: ChannelRef<'_>, found: Option<Message>, users: &[Id]) -> Plan {
    let Some(mut message) = found else { return Plan::no_op(&()) };
    message.mentions.retain(|user| !users.contains(&user.id));
    if let Some(user) = message.origin.user().filter(|user| users.contains(user)) {
        message.origin.set_user(&json!(placeholder(user)));
    }
    // The response is stored with the idempotency key, and would copy the message there.
    channels::without_reply(plan_edit(channel_ref, message))
}

/// Removes a deleted user's profile from a DM, which stays for the `remaining` user. Without one, deletes the DM.
#[must_use]
pub fn direct(channel: &Channel, user: Id, remaining: Option<&User>) -> Plan {
    let Some(remaining) = remaining else {
        return Plan::new(vec![RowChange::DirectDeleted(channel.id)], Vec::new(), &());
    };
    let row = RowChange::Recipients(channel.id, vec![remaining.clone(), placeholder(user)]);

    let view = Channel { recipients: vec![placeholder(user)], ..channel.clone() };
    let update = event(EventKind::ChannelUpdate, Audience::Users(vec![remaining.id]), None, &view);
    // Bots get no channel events for DMs.
    Plan::new(vec![row], if remaining.bot { Vec::new() } else { vec![update] }, &())
}

/// One step of removing a deleted user from a guild. Repeat it until the plan is empty.
///
/// # Errors
/// Never without a requester.
pub fn member(state: &GuildState, cx: &mut Context<'_>, user: Id, rows: UserRows) -> PlanResult {
    let guild = state.guild.id;
    if state.guild.owner_id == user {
        let others = state.members.values().filter(|member| member.user.id != user);
        let successor = others.max_by_key(|m| (!m.user.bot, state.rank(m.user.id), Reverse(&m.joined_at)));
        return match successor.map(|member| member.user.id) {
            None => guilds::delete(state, cx),
            owner_id => guilds::update(state, cx, GuildChanges { owner_id, ..GuildChanges::default() }),
        };
    }
    let mut plan = grants(state, cx, user, rows.invites);
    let d = json!({ "guild_id": guild, "user": placeholder(user) });
    if state.members.contains_key(&user) {
        plan.rows.push(RowChange::MemberRemoved(guild, user));
        plan.events.push(event(EventKind::MemberRemove, Audience::Guild(guild), None, &d));
    }
    if rows.is_banned {
        plan.rows.push(RowChange::BanRemoved(guild, user));
        plan.events.push(event(EventKind::BanRemove, Audience::Guild(guild), None, &d));
    }
    if rows.has_timeout {
        plan.rows.push(RowChange::Timeout(guild, user, None));
    }
    Ok(plan)
}

/// One step of deleting a user's overwrites and `invites` (code and channel). Repeat it until the plan is empty.
#[must_use]
pub fn grants(state: &GuildState, cx: &Context<'_>, user: Id, invites: Vec<(String, Id)>) -> Plan {
    let naming = state.channels.values().filter(|c| c.permission_overwrites.iter().any(|o| o.id == user));
    let mut changed = naming.take(CHANNELS_MAX).cloned().collect::<Vec<_>>();
    for channel in &mut changed {
        channel.permission_overwrites.retain(|overwrite| overwrite.id != user);
    }
    let mut plan = channels::plan_updates(state, cx, changed, &());

    let guild = state.guild.id;
    for (code, channel) in invites {
        let d = json!({ "guild_id": guild, "channel_id": channel, "code": code });
        plan.events.push(event(EventKind::InviteDelete, Audience::Channel { guild, channel }, None, &d));
        plan.rows.push(RowChange::InviteDeleted(guild, code.clone()));
        plan.stale_lookups.push(LookupRow::Invite(code, guild));
    }
    plan
}
