//! Computes the view changes that an event causes, and whether each applies before or after the event.
//!
//! A user that loses access must still receive the event that revokes it, and a user that gains access must
//! receive the event that grants it. A new channel is hidden before its CHANNEL_CREATE, and a deleted one
//! leaves the hidden list after its CHANNEL_DELETE.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::entry::EntryBody;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::state::GuildState;

/// The hidden channels of each local member of one guild.
pub(super) type HiddenChannels = HashMap<Id, Arc<[Id]>>;

/// The view entries to append before and after one event.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ViewChanges {
    pub(super) before: Vec<EntryBody>,
    pub(super) after: Vec<EntryBody>,
    /// For each channel, the users that have gained access to it.
    pub(super) revealed: BTreeMap<Id, Vec<Id>>,
}

/// Whether an event of this kind can change a view.
pub(super) fn may_change(kind: EventKind) -> bool {
    matches!(
        kind,
        EventKind::GuildUpdate
            | EventKind::GuildDelete
            | EventKind::ChannelCreate
            | EventKind::ChannelUpdate
            | EventKind::ChannelDelete
            | EventKind::RoleCreate
            | EventKind::RoleUpdate
            | EventKind::RoleDelete
            | EventKind::MemberAdd
            | EventKind::MemberUpdate
            | EventKind::MemberRemove
    )
}

/// Computes the view changes for existing members and updates `members`. `state` must already contain the
/// event. A user in `members` that is no longer a member loses the guild.
pub(super) fn changes(
    event: &Event,
    state: &GuildState,
    guild: Id,
    members: &mut HiddenChannels,
) -> ViewChanges {
    let mut changes = ViewChanges::default();
    if !may_change(event.t) {
        return changes;
    }
    // A member event affects only that member.
    let only = event.member();
    members.retain(|user, hidden| {
        if only.is_some_and(|only| only != *user) {
            return true;
        }
        let is_member = event.t != EventKind::GuildDelete && state.members.contains_key(user);
        let new_hidden = is_member.then(|| state.hidden_channels(*user));
        if new_hidden.as_ref() == Some(hidden) {
            return true;
        }
        // Both lists are sorted.
        let is_revealed = |channel: &&Id| {
            new_hidden.as_ref().is_some_and(|new_hidden| new_hidden.binary_search(channel).is_err())
                && state.channels.contains_key(channel)
        };
        for channel in hidden.iter().filter(is_revealed) {
            changes.revealed.entry(*channel).or_default().push(*user);
        }
        let is_before = new_hidden.as_ref().is_some_and(|new| applies_before(event, hidden, new));
        let view = EntryBody::View { user: *user, guild, hidden: new_hidden.clone() };
        if is_before {
            changes.before.push(view)
        } else {
            changes.after.push(view)
        }
        let Some(new_hidden) = new_hidden else { return false };
        *hidden = new_hidden;
        true
    });
    changes
}

fn applies_before(event: &Event, old: &[Id], new: &[Id]) -> bool {
    let Audience::Channel { channel, .. } = &event.to else { return false };
    match event.t {
        EventKind::ChannelCreate => true,
        // The user gained access to the channel.
        EventKind::ChannelUpdate => old.contains(channel) && !new.contains(channel),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;

    use super::*;
    use crate::model::{Channel, Guild, Member, Overwrite, Role, User};
    use crate::permissions::Permissions;

    const GUILD: Id = Id(1);
    const OWNER: Id = Id(2);
    const ME: Id = Id(3);
    const CHANNEL: Id = Id(10);

    fn from_json<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn state() -> GuildState {
        let user = |id: Id| from_json::<User>(json!({"id": id, "username": "u"}));
        let member = |id| from_json::<Member>(json!({"user": user(id), "joined_at": "x"}));
        let role: Role =
            from_json(json!({"id": GUILD, "name": "@everyone", "permissions": Permissions::EVERYONE}));
        GuildState {
            guild: from_json::<Guild>(json!({"id": GUILD, "name": "g", "owner_id": OWNER})),
            roles: BTreeMap::from([(GUILD, role)]),
            channels: BTreeMap::from([(CHANNEL, channel(false))]),
            threads: BTreeMap::new(),
            members: [OWNER, ME].map(|id| (id, member(id))).into(),
        }
    }

    fn channel(is_hidden: bool) -> Channel {
        let deny = Overwrite {
            id: GUILD,
            kind: Overwrite::ROLE,
            allow: Permissions::NONE,
            deny: Permissions::VIEW_CHANNEL,
        };
        let overwrites = if is_hidden { vec![deny] } else { vec![] };
        from_json(json!({"id": CHANNEL, "type": 0, "guild_id": GUILD, "permission_overwrites": overwrites}))
    }

    fn event(t: EventKind, to: Audience, d: &impl serde::Serialize) -> Event {
        Event { t, to, author: None, mentions: vec![], d: to_raw_value(d).unwrap() }
    }

    fn channel_event(t: EventKind, d: &Channel) -> Event {
        event(t, Audience::Channel { guild: GUILD, channel: CHANNEL }, d)
    }

    fn hidden(ids: &[Id]) -> EntryBody {
        EntryBody::View { user: ME, guild: GUILD, hidden: Some(ids.into()) }
    }

    fn apply(state: &mut GuildState, members: &mut HiddenChannels, event: &Event) -> ViewChanges {
        state.apply(event).unwrap();
        changes(event, state, GUILD, members)
    }

    #[test]
    fn access_is_lost_after_and_gained_before_the_event() {
        let (mut state, mut members) = (state(), HiddenChannels::from([(ME, [].into()), (OWNER, [].into())]));
        let hide = channel_event(EventKind::ChannelUpdate, &channel(true));
        let lost = apply(&mut state, &mut members, &hide);
        assert_eq!(lost, ViewChanges { after: vec![hidden(&[CHANNEL])], ..ViewChanges::default() });
        let show = channel_event(EventKind::ChannelUpdate, &channel(false));
        let gained = apply(&mut state, &mut members, &show);
        assert_eq!(
            gained,
            ViewChanges { before: vec![hidden(&[])], after: vec![], revealed: [(CHANNEL, vec![ME])].into() }
        );
    }

    #[test]
    fn private_channel_stays_hidden_from_create_to_delete() {
        let (mut state, mut members) = (state(), HiddenChannels::from([(ME, [].into())]));
        state.channels.clear();
        let created =
            apply(&mut state, &mut members, &channel_event(EventKind::ChannelCreate, &channel(true)));
        assert_eq!(created, ViewChanges { before: vec![hidden(&[CHANNEL])], ..ViewChanges::default() });
        let deleted =
            apply(&mut state, &mut members, &channel_event(EventKind::ChannelDelete, &channel(true)));
        assert_eq!(deleted, ViewChanges { after: vec![hidden(&[])], ..ViewChanges::default() });
    }

    #[test]
    fn removed_member_loses_the_guild_after_the_event() {
        let (mut state, mut members) = (state(), HiddenChannels::from([(ME, [].into()), (OWNER, [].into())]));
        let d = json!({"guild_id": GUILD, "user": {"id": ME}});
        let left =
            apply(&mut state, &mut members, &event(EventKind::MemberRemove, Audience::Guild(GUILD), &d));
        assert_eq!(left.after, [EntryBody::View { user: ME, guild: GUILD, hidden: None }]);
        assert_eq!(members.into_keys().collect::<Vec<_>>(), [OWNER]);
    }

    #[test]
    fn deleted_guild_is_removed_from_all_views() {
        let (mut state, mut members) = (state(), HiddenChannels::from([(ME, [].into()), (OWNER, [].into())]));
        let deleted = event(EventKind::GuildDelete, Audience::Guild(GUILD), &json!({"id": GUILD}));
        assert_eq!(apply(&mut state, &mut members, &deleted).after.len(), 2);
        assert!(members.is_empty());
    }

    #[test]
    fn messages_do_not_change_views() {
        let mut members = HiddenChannels::from([(ME, [CHANNEL].into())]);
        let message =
            event(EventKind::MessageCreate, Audience::Channel { guild: GUILD, channel: CHANNEL }, &json!({}));
        assert_eq!(changes(&message, &state(), GUILD, &mut members), ViewChanges::default());
    }
}
