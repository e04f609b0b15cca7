//! Creating, deleting and accepting invites.

use serde_json::{Value, json};

use seawall_policy::Wall;

use super::{
    Context, LookupRow, Plan, PlanResult, RowChange, event, extended, members, require_in_channel, too_many,
};
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::id::Id;
use crate::model::{Channel, Invite, User, iso};
use crate::permissions::Permissions;
use crate::state::GuildState;

#[derive(Debug, Clone, Copy)]
pub struct InviteOptions {
    pub channel: Id,
    /// Lifetime in seconds; 0 never expires.
    pub max_age: u32,
    /// Maximum uses; 0 is unlimited.
    pub max_uses: u32,
    /// Create a new invite even if an equivalent one exists.
    pub unique: bool,
}

/// Creates an invite, or returns an equivalent unused one from the same user.
///
/// # Errors
/// A hidden channel, a missing permission, a category, or too many invites.
pub fn create(
    state: &GuildState,
    cx: &mut Context<'_>,
    options: InviteOptions,
    inviter: User,
    existing: &[Invite],
    code: String,
) -> PlanResult {
    let (channel, _) = require_in_channel(state, cx.caller(), options.channel, Permissions::CREATE_INVITE)?;
    if channel.kind == Channel::CATEGORY {
        return Err(ApiError::WrongChannelType);
    }
    let is_equal = |i: &&Invite| {
        i.uses == 0
            && (i.channel_id, i.inviter.id) == (options.channel, inviter.id)
            && (i.max_age, i.max_uses) == (options.max_age, options.max_uses)
    };
    if let Some(equal) = existing.iter().find(is_equal).filter(|_| !options.unique) {
        return Ok(Plan::no_op(&invite_json(state, equal)));
    }
    if existing.len() >= cx.limits.invites_max {
        return Err(too_many("invites", cx.limits.invites_max));
    }
    let invite = Invite {
        code: code.clone(),
        guild_id: state.guild.id,
        channel_id: options.channel,
        inviter,
        created_at: iso(cx.now),
        max_age: options.max_age,
        max_uses: options.max_uses,
        uses: 0,
        temporary: false,
    };
    let payload = invite_json(state, &invite);
    let audience = Audience::Channel { guild: state.guild.id, channel: options.channel };
    let d = extended(&invite, json!({ "expires_at": expires_at(cx.now, options.max_age) }));
    let dispatch = event(EventKind::InviteCreate, audience, cx.requester, &d);
    let mut plan = Plan::new(vec![RowChange::Invite(invite)], vec![dispatch], &payload);
    plan.lookups = vec![LookupRow::Invite(code, state.guild.id)];
    Ok(plan)
}

fn expires_at(from: Wall, max_age: u32) -> Option<String> {
    (max_age > 0).then(|| iso(Wall(from.0.saturating_add(i64::from(max_age) * 1000))))
}

/// Deletes an invite.
///
/// # Errors
/// An unknown invite or a missing permission.
pub fn delete(state: &GuildState, cx: &mut Context<'_>, found: Option<&Invite>) -> PlanResult {
    let invite = found.ok_or(ApiError::UnknownInvite)?;
    let guild = state.guild.id;
    if let Some(requester) = cx.requester {
        if !state.members.contains_key(&requester) {
            return Err(ApiError::UnknownInvite);
        }
        let in_channel = state.permissions_in(requester, invite.channel_id, cx.now);
        let is_allowed = in_channel.has(Permissions::MANAGE_CHANNELS)
            || state.permissions(requester, cx.now).has(Permissions::MANAGE_GUILD);
        if !is_allowed {
            return Err(ApiError::MissingPermissions);
        }
    }
    let d = json!({ "guild_id": guild, "channel_id": invite.channel_id, "code": invite.code });
    let audience = Audience::Channel { guild, channel: invite.channel_id };
    let dispatch = event(EventKind::InviteDelete, audience, cx.requester, &d);
    let rows = vec![RowChange::InviteDeleted(guild, invite.code.clone())];
    let mut plan = Plan::new(rows, vec![dispatch], &invite_json(state, invite));
    plan.stale_lookups = vec![LookupRow::Invite(invite.code.clone(), guild)];
    Ok(plan)
}

/// Joins a guild by invite; `found` must still be valid. An existing member does not consume a use.
///
/// # Errors
/// An unknown invite, a banned user, or too many members or guilds.
pub fn accept(
    state: &GuildState,
    cx: &mut Context<'_>,
    found: Option<&Invite>,
    joiner: members::Joiner,
    is_banned: bool,
) -> PlanResult {
    let invite = found.ok_or(ApiError::UnknownInvite)?;
    if !state.channels.contains_key(&invite.channel_id) {
        return Err(ApiError::UnknownInvite);
    }
    if is_banned {
        return Err(ApiError::Banned);
    }
    if state.members.contains_key(&joiner.user.id) {
        return Ok(Plan::no_op(&invite_json(state, invite)));
    }
    let mut plan = members::join(state, cx, joiner)?;
    let invite = Invite { uses: invite.uses.saturating_add(1), ..invite.clone() };
    plan.reply = super::raw(&invite_json(state, &invite));
    plan.rows.push(RowChange::InviteUsed(state.guild.id, invite.code));
    Ok(plan)
}

/// The REST invite object, with a partial guild and channel.
#[must_use]
pub fn invite_json(state: &GuildState, invite: &Invite) -> Value {
    let channel = state.channels.get(&invite.channel_id);
    let channel = channel.map(|c| json!({ "id": c.id, "name": c.name, "type": c.kind }));
    let guild = &state.guild;
    extended(
        invite,
        json!({
            "type": 0,
            "guild": {
                "id": guild.id,
                "name": guild.name,
                "icon": guild.icon,
                "splash": null,
                "banner": null,
                "description": guild.description,
                "features": [],
                "verification_level": 0,
                "vanity_url_code": null,
                "nsfw": false,
                "nsfw_level": 0,
                "premium_subscription_count": 0,
            },
            "channel": channel,
            "approximate_member_count": state.members.len(),
        }),
    )
}
