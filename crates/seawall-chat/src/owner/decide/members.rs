//! Guild members: joining, leaving, nicknames, roles and bans.

use serde_json::{Value, json};

use super::messages::{ChannelRef, bulk_delete_event};
use super::roles::check_below;
use super::{
    Context, LookupRow, Plan, PlanResult, RowChange, event, extended, guild_permissions, ranks_above,
    require_in_guild, timeouts, too_many,
};
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::{Ban, Member, User, iso};
use crate::patch::{Patch, patch};
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::ThreadRow;

#[must_use]
pub fn member_json(guild: Id, member: &Member) -> Value {
    extended(member, json!({ "guild_id": guild, "avatar": null, "banner": null }))
}

/// The partial member object of messages, whose recipients already have the user.
#[must_use]
pub fn without_user(member: &Member) -> Value {
    let mut payload = extended(member, json!({}));
    if let Value::Object(fields) = &mut payload {
        fields.remove("user");
        fields.remove("pending");
    }
    payload
}

/// A user that is about to join a guild.
#[derive(Debug)]
pub struct Joiner {
    pub user: User,
    /// The number of other guilds it is in.
    pub guilds: usize,
    /// The end of a timeout from an earlier membership.
    pub timeout: Option<String>,
}

/// Makes a user a member; the caller has authorized that. An existing member is unchanged.
///
/// # Errors
/// Too many members, or too many guilds.
pub fn join(state: &GuildState, cx: &mut Context<'_>, joiner: Joiner) -> PlanResult {
    let Joiner { user, guilds, timeout } = joiner;
    let guild = state.guild.id;
    if let Some(member) = state.members.get(&user.id) {
        return Ok(Plan::no_op(member));
    }
    if guilds >= cx.limits.guilds_max {
        return Err(too_many("guilds", cx.limits.guilds_max));
    }
    if state.members.len() >= cx.limits.members_max {
        return Err(too_many("guild members", cx.limits.members_max));
    }
    let member = Member { communication_disabled_until: timeout, ..Member::new(user, iso(cx.now)) };
    let id = member.user.id;
    let dispatch =
        event(EventKind::MemberAdd, Audience::Guild(guild), Some(id), &member_json(guild, &member));
    let mut plan = Plan::new(vec![RowChange::Member(guild, member.clone())], vec![dispatch], &member);
    if !state.threads.is_empty() {
        // 0.2.0 keeps the entries of a user who leaves, and the next load would count them again.
        plan.rows.push(RowChange::Thread(ThreadRow::MemberRemoved(id)));
    }
    plan.lookups = vec![LookupRow::Guild(id, guild)];
    Ok(plan)
}

/// Updates a member's nickname, roles or timeout.
///
/// # Errors
/// A missing permission, a member or role that does not rank below the caller, or an unknown member or role.
pub fn update(
    state: &GuildState,
    cx: &mut Context<'_>,
    user: Id,
    nick: Patch<String>,
    roles: Option<Vec<Id>>,
    timeout: Patch<String>,
) -> PlanResult {
    let permissions = guild_permissions(state, cx.caller())?;
    let found = state.members.get(&user).ok_or(ApiError::UnknownMember)?;
    let mut member = found.clone();
    if nick != Patch::Keep {
        let is_self = cx.requester == Some(user);
        let needed = if is_self { Permissions::CHANGE_NICK } else { Permissions::MANAGE_NICKS };
        let is_allowed = permissions.has(needed) || is_self && permissions.has(Permissions::MANAGE_NICKS);
        if !is_allowed || !is_self && !ranks_above(state, cx.requester, user) {
            return Err(ApiError::MissingPermissions);
        }
        patch(&mut member.nick, nick);
        member.nick = member.nick.filter(|nick| !nick.is_empty());
    }
    if let Some(mut roles) = roles {
        // discord.js includes @everyone in the list.
        roles.retain(|role| *role != state.guild.id);
        roles.sort_unstable();
        roles.dedup();
        let touched = roles.iter().filter(|r| !found.roles.contains(r));
        let touched = touched.chain(found.roles.iter().filter(|r| !roles.contains(r)));
        for role in touched {
            check_assignable(state, cx.requester, permissions, *role)?;
        }
        member.roles = roles;
    }
    timeouts::set(state, cx, &mut member, timeout)?;
    Ok(plan_update(state, cx, found, member))
}

/// Adds or removes a member's role.
///
/// # Errors
/// A missing permission, a role that does not rank below the caller, or an unknown member or role.
pub fn set_role(state: &GuildState, cx: &mut Context<'_>, user: Id, role: Id, has: bool) -> PlanResult {
    let permissions = guild_permissions(state, cx.caller())?;
    check_assignable(state, cx.requester, permissions, role)?;
    let found = state.members.get(&user).ok_or(ApiError::UnknownMember)?;
    let mut member = found.clone();
    member.roles.retain(|r| *r != role);
    if has {
        member.roles.push(role);
        member.roles.sort_unstable();
    }
    Ok(super::channels::without_reply(plan_update(state, cx, found, member)))
}

fn check_assignable(
    state: &GuildState,
    requester: Option<Id>,
    permissions: Permissions,
    role: Id,
) -> Result<(), ApiError> {
    if !permissions.has(Permissions::MANAGE_ROLES) {
        return Err(ApiError::MissingPermissions);
    }
    let found = state.roles.get(&role).ok_or(ApiError::UnknownRole)?;
    // `@everyone` cannot be assigned or removed.
    if role == state.guild.id {
        return Err(ApiError::UnknownRole);
    }
    check_below(state, requester, found)
}

fn plan_update(state: &GuildState, cx: &Context<'_>, before: &Member, member: Member) -> Plan {
    if *before == member {
        return Plan::no_op(&member);
    }
    let dispatch = update_event(state.guild.id, cx.requester, &member);
    let mut rows = vec![RowChange::Member(state.guild.id, member.clone())];
    if before.communication_disabled_until != member.communication_disabled_until {
        let until = member.communication_disabled_until.clone();
        rows.push(RowChange::Timeout(state.guild.id, member.user.id, until));
    }
    Plan::new(rows, vec![dispatch], &member)
}

fn update_event(guild: Id, author: Option<Id>, member: &Member) -> Event {
    let event = event(EventKind::MemberUpdate, Audience::Guild(guild), author, &member_json(guild, member));
    Event { mentions: vec![member.user.id], ..event }
}

/// Updates a member's copy of its user profile.
///
/// # Errors
/// The user is no longer a member.
pub fn update_profile(state: &GuildState, cx: &mut Context<'_>, user: User) -> PlanResult {
    let found = state.members.get(&user.id).ok_or(ApiError::UnknownMember)?;
    let member = Member { user, ..found.clone() };
    Ok(plan_update(state, cx, found, member))
}

/// Kicks a member, or lets the caller leave. The guild owner cannot leave.
///
/// # Errors
/// A missing permission, a member that does not rank below the caller, or an unknown member.
pub fn remove(state: &GuildState, cx: &mut Context<'_>, user: Id) -> PlanResult {
    let is_self = cx.requester == Some(user);
    let needed = if is_self { Permissions::NONE } else { Permissions::KICK_MEMBERS };
    require_in_guild(state, cx.caller(), needed)?;
    let found = state.members.get(&user).ok_or(ApiError::UnknownMember)?;
    if state.guild.owner_id == user || !is_self && !ranks_above(state, cx.requester, user) {
        return Err(ApiError::MissingPermissions);
    }
    let rows = vec![RowChange::MemberRemoved(state.guild.id, user)];
    let mut plan = Plan::new(rows, vec![remove_event(state, cx, found)], &());
    plan.stale_lookups = vec![LookupRow::Guild(user, state.guild.id)];
    Ok(plan)
}

fn remove_event(state: &GuildState, cx: &Context<'_>, member: &Member) -> Event {
    let guild = state.guild.id;
    let d = json!({ "guild_id": guild, "user": member.user });
    event(EventKind::MemberRemove, Audience::Guild(guild), cx.requester, &d)
}

/// Bans a user, member or not, and deletes the (channel, message) pairs in `recent`.
///
/// # Errors
/// A missing permission, or a user that does not rank below the caller.
pub fn ban(state: &GuildState, cx: &mut Context<'_>, ban: Ban, recent: &[(Id, Id)]) -> PlanResult {
    require_in_guild(state, cx.caller(), Permissions::BAN_MEMBERS)?;
    let (guild, id) = (state.guild.id, ban.user.id);
    if state.guild.owner_id == id || cx.requester == Some(id) || !ranks_above(state, cx.requester, id) {
        return Err(ApiError::MissingPermissions);
    }
    let d = json!({ "guild_id": guild, "user": ban.user });
    let mut rows = vec![RowChange::Ban(guild, ban)];
    let mut events = vec![event(EventKind::BanAdd, Audience::Guild(guild), cx.requester, &d)];
    let mut stale = Vec::new();
    if let Some(member) = state.members.get(&id) {
        rows.push(RowChange::MemberRemoved(guild, id));
        events.push(remove_event(state, cx, member));
        stale.push(LookupRow::Guild(id, guild));
    }
    for channel in state.channels.keys().chain(state.threads.keys()) {
        let ids =
            recent.iter().filter(|(c, _)| c == channel).map(|(_, message)| *message).collect::<Vec<_>>();
        if !ids.is_empty() {
            events.push(bulk_delete_event(ChannelRef::Guild(state, *channel), cx.requester, &ids));
        }
        rows.extend(ids.into_iter().map(|message| RowChange::MessageDeleted(*channel, message)));
    }
    Ok(Plan { stale_lookups: stale, ..Plan::new(rows, events, &()) })
}

/// Removes a ban.
///
/// # Errors
/// A missing permission, or the user is not banned.
pub fn unban(state: &GuildState, cx: &mut Context<'_>, banned: Option<User>) -> PlanResult {
    require_in_guild(state, cx.caller(), Permissions::BAN_MEMBERS)?;
    let user = banned.ok_or(ApiError::UnknownBan)?;
    let guild = state.guild.id;
    let d = json!({ "guild_id": guild, "user": user });
    let dispatch = event(EventKind::BanRemove, Audience::Guild(guild), cx.requester, &d);
    Ok(Plan::new(vec![RowChange::BanRemoved(guild, user.id)], vec![dispatch], &()))
}
