//! Role management. A caller can manage only roles below its highest one, and grant only permissions it has.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::json;

use super::{Context, Plan, PlanResult, RowChange, event, require_in_guild, too_many};
use crate::command::RoleFields;
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::form::UNSUPPORTED;
use crate::id::Id;
use crate::model::Role;
use crate::permissions::Permissions;
use crate::state::{GuildState, role_json, role_rank};

/// Creates a role just above `@everyone`.
///
/// # Errors
/// A missing permission, too many roles, or permissions that the caller lacks.
pub fn create(state: &GuildState, cx: &mut Context<'_>, fields: RoleFields) -> PlanResult {
    let permissions = require_in_guild(state, cx.caller(), Permissions::MANAGE_ROLES)?;
    if state.roles.len() >= cx.limits.roles_max {
        return Err(too_many("guild roles", cx.limits.roles_max));
    }
    let guild = state.guild.id;
    let everyone = state.roles.get(&guild).map_or(Permissions::NONE, |r| r.permissions);
    let mut role = Role {
        id: (cx.ids)(),
        name: "new role".to_owned(),
        color: 0,
        hoist: false,
        position: 1,
        // Defaults to the permissions of `@everyone` that the caller also has.
        permissions: Permissions(everyone.0 & permissions.0),
        mentionable: false,
    };
    if fields.permissions.is_some_and(|requested| !permissions.has(requested)) {
        return Err(ApiError::MissingPermissions);
    }
    apply_fields(&mut role, fields);
    check_position(state, cx, &role)?;
    let d = json!({ "guild_id": guild, "role": role_json(&role) });
    let dispatch = event(EventKind::RoleCreate, Audience::Guild(guild), cx.requester, &d);
    let payload = role_json(&role);
    Ok(Plan::new(vec![RowChange::Role(guild, role)], vec![dispatch], &payload))
}

/// Updates a role. `@everyone` keeps its name and position.
///
/// # Errors
/// A missing permission, a role that does not rank below the caller, or an unknown role.
pub fn update(state: &GuildState, cx: &mut Context<'_>, id: Id, fields: RoleFields) -> PlanResult {
    let permissions = require_in_guild(state, cx.caller(), Permissions::MANAGE_ROLES)?;
    let found = state.roles.get(&id).ok_or(ApiError::UnknownRole)?;
    let guild = state.guild.id;
    let mut role = found.clone();
    apply_fields(&mut role, fields);
    check_change(state, cx, found, &role)?;
    if !permissions.has(Permissions(role.permissions.0 ^ found.permissions.0)) {
        return Err(ApiError::MissingPermissions);
    }
    let payload = role_json(&role);
    if role == *found {
        return Ok(Plan::no_op(&payload));
    }
    let d = json!({ "guild_id": guild, "role": payload });
    let dispatch = event(EventKind::RoleUpdate, Audience::Guild(guild), cx.requester, &d);
    Ok(Plan::new(vec![RowChange::Role(guild, role)], vec![dispatch], &payload))
}

/// Reorders roles in one commit. An entry that changes nothing may name any role: libraries send the whole list.
///
/// # Errors
/// A missing permission, an unknown role, or a role that is not below the caller's highest, before or after.
pub fn arrange(state: &GuildState, cx: &mut Context<'_>, positions: Vec<(Id, i64)>) -> PlanResult {
    require_in_guild(state, cx.caller(), Permissions::MANAGE_ROLES)?;
    let guild = state.guild.id;
    let positions = BTreeMap::from_iter(positions);
    let is_renumbering = is_renumbering(state, cx.requester, &positions);

    let mut plan = Plan::no_op(&());
    for (id, position) in positions {
        let found = state.roles.get(&id).ok_or(ApiError::UnknownRole)?;
        if position == found.position {
            continue;
        }
        let role = Role { position, ..found.clone() };
        if !is_renumbering {
            check_change(state, cx, found, &role)?;
        }
        let d = json!({ "guild_id": guild, "role": role_json(&role) });
        plan.events.push(event(EventKind::RoleUpdate, Audience::Guild(guild), cx.requester, &d));
        plan.rows.push(RowChange::Role(guild, role));
    }
    Ok(plan)
}

/// Whether `positions` numbers the roles 0, 1, 2 and so on, and reorders only those below the requester. New roles
/// share position 1, as in Discord, so there may be no room below a role until it has a higher number itself.
fn is_renumbering(state: &GuildState, requester: Option<Id>, positions: &BTreeMap<Id, i64>) -> bool {
    let requested = |role: &Role| positions.get(&role.id).copied().unwrap_or(role.position);
    let mut before = Vec::from_iter(state.roles.values());
    before.sort_by_key(|role| role_rank(role));
    let mut after = before.clone();
    after.sort_by_key(|role| requested(role));

    before.into_iter().zip(after).zip(0_i64..).all(|((old, new), position)| {
        let is_movable = old.id != state.guild.id && check_below(state, requester, old).is_ok();
        requested(new) == position && (is_movable || old.id == new.id)
    })
}

fn check_change(state: &GuildState, cx: &Context<'_>, before: &Role, after: &Role) -> Result<(), ApiError> {
    let is_moved = after.position != before.position;
    if before.id != state.guild.id {
        check_below(state, cx.requester, before)?;
        return if is_moved { check_position(state, cx, after) } else { Ok(()) };
    }
    if is_moved || after.name != before.name {
        let field = if is_moved { "position" } else { "name" };
        return Err(ApiError::field(field, UNSUPPORTED, "This cannot be changed for @everyone."));
    }
    Ok(())
}

/// Deletes a role. Applying the event removes it from members and overwrites.
///
/// # Errors
/// A missing permission, a role that does not rank below the caller, `@everyone`, or an unknown role.
pub fn delete(state: &GuildState, cx: &mut Context<'_>, id: Id) -> PlanResult {
    require_in_guild(state, cx.caller(), Permissions::MANAGE_ROLES)?;
    let found = state.roles.get(&id).ok_or(ApiError::UnknownRole)?;
    let guild = state.guild.id;
    if id == guild {
        return Err(ApiError::MissingPermissions);
    }
    check_below(state, cx.requester, found)?;
    let d = json!({ "guild_id": guild, "role_id": id });
    let dispatch = event(EventKind::RoleDelete, Audience::Guild(guild), cx.requester, &d);
    Ok(Plan::new(vec![RowChange::RoleDeleted(guild, id)], vec![dispatch], &()))
}

pub fn check_below(state: &GuildState, requester: Option<Id>, role: &Role) -> Result<(), ApiError> {
    let is_below = requester.is_none_or(|requester| role_rank(role) < state.rank(requester));
    if is_below { Ok(()) } else { Err(ApiError::MissingPermissions) }
}

fn check_position(state: &GuildState, cx: &Context<'_>, role: &Role) -> Result<(), ApiError> {
    if role.position < 1 {
        return Err(ApiError::field("position", "NUMBER_TYPE_MIN", "Value should be 1 or more."));
    }
    // Compares the full rank: at the position of the caller's highest role, the older id wins.
    let rank = (role.position, Reverse(role.id));
    let is_below = cx.requester.is_none_or(|requester| rank < state.rank(requester));
    if is_below { Ok(()) } else { Err(ApiError::MissingPermissions) }
}

fn apply_fields(role: &mut Role, fields: RoleFields) {
    role.name = fields.name.unwrap_or_else(|| std::mem::take(&mut role.name));
    role.color = fields.color.unwrap_or(role.color);
    role.hoist = fields.hoist.unwrap_or(role.hoist);
    role.permissions = fields.permissions.unwrap_or(role.permissions);
    role.mentionable = fields.mentionable.unwrap_or(role.mentionable);
    role.position = fields.position.unwrap_or(role.position);
}
