//! Events whose recipients depend on permissions beyond seeing a channel.
//!
//! The recipients are resolved once, before the journal, so a replay needs no guild state.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde_json::json;

use super::entry::{EntryBody, to_users};
use super::visibility::HiddenChannels;
use crate::audit;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Narrows a ban, invite or audit log event to the members in `members` that may receive it.
pub(super) fn restrict(event: &mut Event, state: &GuildState, members: &HiddenChannels, now: Wall) {
    let is_allowed: &dyn Fn(Id) -> bool = match (event.t, &event.to) {
        (EventKind::BanAdd | EventKind::BanRemove, _) => &move |user| {
            state.permissions(user, now).has_any(Permissions::BAN_MEMBERS.with(Permissions::VIEW_AUDIT_LOG))
        },
        (EventKind::InviteCreate | EventKind::InviteDelete, &Audience::Channel { channel, .. }) => {
            &move |user| state.permissions_in(user, channel, now).has(Permissions::MANAGE_CHANNELS)
        }
        (EventKind::AuditLogEntryCreate, &Audience::Channel { channel, .. }) => {
            &move |user| audit::may_read(state, user, Some(channel), now)
        }
        (EventKind::AuditLogEntryCreate, _) => &move |user| audit::may_read(state, user, None, now),
        _ => return,
    };
    event.to = Audience::Users(members.keys().copied().filter(|user| is_allowed(*user)).collect());
}

/// CHANNEL_CREATE for the users that have gained access to each channel. They may never have received one, and
/// libraries drop the events of a channel that they do not know. Its threads follow it.
pub(super) fn announce(
    state: &GuildState,
    revealed: BTreeMap<Id, Vec<Id>>,
) -> impl Iterator<Item = EntryBody> {
    revealed.into_iter().flat_map(|(id, users)| {
        let active = state.threads_in(id).filter(|thread| !thread.metadata.archived);
        let threads = Vec::from_iter(active.map(|thread| thread.json(None)));
        let sync = (!threads.is_empty()).then(|| {
            let d =
                json!({ "guild_id": state.guild.id, "channel_ids": [id], "threads": threads, "members": [] });
            to_users(users.clone(), EventKind::ThreadListSync, d.to_string())
        });
        let category = announce_category(state, id, &users);
        let create = |channel| to_users(users, EventKind::ChannelCreate, json!(channel).to_string());
        category.into_iter().chain(state.channels.get(&id).map(create)).chain(sync)
    })
}

/// CHANNEL_CREATE of a channel's category, for those of `users` that know it only through its channels.
fn announce_category(state: &GuildState, channel: Id, users: &[Id]) -> Option<EntryBody> {
    let category = state.channels.get(&state.channels.get(&channel)?.parent_id?)?;
    let users = Vec::from_iter(users.iter().copied().filter(|user| !state.can_view(*user, category.id)));
    (!users.is_empty()).then(|| to_users(users, EventKind::ChannelCreate, json!(category).to_string()))
}
