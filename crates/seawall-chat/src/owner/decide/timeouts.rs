//! Member timeouts. [`GuildState::permissions`] enforces them.
//!
//! A timeout is stored apart from the member, so leaving the guild and joining again does not end it.

use super::{Context, ranks_above, require_in_guild};
use crate::error::ApiError;
use crate::id::Id;
use crate::model::Member;
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Sets or removes a member's timeout.
pub(super) fn set(
    state: &GuildState,
    cx: &Context<'_>,
    member: &mut Member,
    until: Patch<String>,
) -> Result<(), ApiError> {
    let until = match until {
        Patch::Set(until) => Some(until),
        Patch::Clear if member.communication_disabled_until.is_some() => None,
        Patch::Clear | Patch::Keep => return Ok(()),
    };
    require_in_guild(state, cx.caller(), Permissions::MODERATE_MEMBERS)?;
    let is_exempt = state.permissions(member.user.id, cx.now).has(Permissions::ADMINISTRATOR);
    if is_exempt && until.is_some() || !ranks_above(state, cx.requester, member.user.id) {
        return Err(ApiError::MissingPermissions);
    }
    member.communication_disabled_until = until;
    Ok(())
}

/// Rejects a timed-out member's action that needs no permission of its own: editing, or adding to an existing
/// reaction.
pub(super) fn forbid(state: &GuildState, cx: &Context<'_>) -> Result<(), ApiError> {
    let is_timed_out = |user: Id| state.is_timed_out(user, cx.now);
    if cx.requester.is_some_and(is_timed_out) { Err(ApiError::MissingPermissions) } else { Ok(()) }
}
