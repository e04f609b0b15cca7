//! Creating, updating and deleting guilds.

use serde_json::json;

use super::{Context, LookupRow, Plan, PlanResult, RowChange, event, guild_permissions, require_in_guild};
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::id::Id;
use crate::model::{Channel, Guild, Member, Role, User, iso};
use crate::owner::decide::members::member_json;
use crate::patch::{Patch, patch};
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Creates a guild with `@everyone`, a channel `general`, and its owner as the only member. Gateways derive
/// GUILD_CREATE from the owner's member-add event, as for any new member.
#[must_use]
pub fn create(cx: &mut Context<'_>, name: String, owner: User) -> Plan {
    let id = (cx.ids)();
    let channel =
        Channel { name: Some("general".to_owned()), ..Channel::new((cx.ids)(), Channel::TEXT, Some(id)) };
    let everyone = Role {
        id,
        name: "@everyone".to_owned(),
        color: 0,
        hoist: false,
        position: 0,
        permissions: Permissions::EVERYONE,
        mentionable: false,
    };
    let member = Member::new(owner, iso(cx.now));
    let owner = member.user.id;
    let guild = Guild {
        id,
        name,
        icon: None,
        owner_id: owner,
        description: None,
        system_channel_id: Some(channel.id),
    };
    let state = GuildState {
        guild: guild.clone(),
        roles: [(id, everyone.clone())].into(),
        channels: [(channel.id, channel.clone())].into(),
        threads: [].into(),
        members: [(owner, member.clone())].into(),
    };
    let rows = vec![
        RowChange::GuildCreated(guild),
        RowChange::Role(id, everyone),
        RowChange::Channel(id, channel.clone()),
        RowChange::Member(id, member.clone()),
    ];
    let dispatch = event(EventKind::MemberAdd, Audience::Guild(id), Some(owner), &member_json(id, &member));
    let mut plan = Plan::new(rows, vec![dispatch], &state.guild_create(owner, &[&member], &[], false));
    plan.lookups = vec![LookupRow::Channel(channel.id, id), LookupRow::Guild(owner, id)];
    plan
}

#[derive(Debug, Default)]
pub struct GuildChanges {
    pub name: Option<String>,
    pub description: Patch<String>,
    pub system_channel_id: Patch<Id>,
    pub owner_id: Option<Id>,
}

/// Updates a guild.
///
/// # Errors
/// A missing permission, or the channel or the new owner does not exist.
pub fn update(state: &GuildState, cx: &mut Context<'_>, changes: GuildChanges) -> PlanResult {
    require_in_guild(state, cx.caller(), Permissions::MANAGE_GUILD)?;
    let mut next = state.clone_settings();
    if let Some(owner) = changes.owner_id.filter(|owner| *owner != state.guild.owner_id) {
        if cx.requester.is_some_and(|requester| requester != state.guild.owner_id) {
            return Err(ApiError::MissingPermissions);
        }
        if !state.members.contains_key(&owner) {
            return Err(ApiError::UnknownMember);
        }
        next.guild.owner_id = owner;
    }
    if let Some(name) = changes.name {
        next.guild.name = name;
    }
    patch(&mut next.guild.description, changes.description);
    if let Patch::Set(channel) = changes.system_channel_id {
        let is_text = state.channels.get(&channel).is_some_and(|c| c.kind == Channel::TEXT);
        if !is_text {
            let message = "Must be a text channel of this guild.";
            return Err(ApiError::field("system_channel_id", "CHANNEL_TYPE_INVALID", message));
        }
    }
    patch(&mut next.guild.system_channel_id, changes.system_channel_id);
    if next.guild == state.guild {
        return Ok(Plan::no_op(&next.guild_json()));
    }
    let payload = next.guild_json();
    let dispatch = event(EventKind::GuildUpdate, Audience::Guild(next.guild.id), cx.requester, &payload);
    Ok(Plan::new(vec![RowChange::Guild(next.guild)], vec![dispatch], &payload))
}

/// Deletes a guild.
///
/// # Errors
/// The caller is not the guild owner.
pub fn delete(state: &GuildState, cx: &mut Context<'_>) -> PlanResult {
    guild_permissions(state, cx.caller())?;
    let id = state.guild.id;
    if cx.requester.is_some_and(|requester| requester != state.guild.owner_id) {
        return Err(ApiError::MissingPermissions);
    }
    let dispatch = event(EventKind::GuildDelete, Audience::Guild(id), cx.requester, &json!({ "id": id }));
    let mut plan = Plan::new(vec![RowChange::GuildDeleted(id)], vec![dispatch], &());
    plan.stale_lookups = state.members.keys().map(|user| LookupRow::Guild(*user, id)).collect();
    plan.stale_lookups.extend(state.channels.keys().map(|channel| LookupRow::Channel(*channel, id)));
    Ok(plan)
}

impl GuildState {
    /// Clones what [`GuildState::guild_json`] needs, omitting the possibly many members and channels.
    fn clone_settings(&self) -> GuildState {
        GuildState {
            guild: self.guild.clone(),
            roles: self.roles.clone(),
            channels: Default::default(),
            threads: Default::default(),
            members: Default::default(),
        }
    }

    /// The guild object with these settings.
    pub(super) fn guild_json_with(&self, guild: Guild) -> serde_json::Value {
        GuildState { guild, ..self.clone_settings() }.guild_json()
    }
}
