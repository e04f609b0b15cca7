//! Replays a gap for one session, including the changes of its view.
//!
//! An event carries only new values, so a guild's state in the middle of a gap is unknown. The session's view is
//! known at both ends, though. A change that no later one overlaps has therefore left the view as it is at the end,
//! and is replayed exactly. Any other change aborts the takeover.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use seawall_policy::Wall;
use serde::Deserialize;
use serde_json::json;

use super::GapEvent;
use crate::event::{Event, EventKind};
use crate::gateway::audience;
use crate::gateway::cursor::SessionCursor;
use crate::gateway::entry::{Entry, EntryBody, dispatch, to_users};
use crate::gateway::frame::Slot;
use crate::gateway::replay::{Replay, ResumeError, uncertain};
use crate::gateway::replica::SharedGuild;
use crate::gateway::view::View;
use crate::gateway::view_loader::PinnedGuild;
use crate::gateway::visibility::{self, HiddenChannels};
use crate::id::Id;

/// What an event may change for the members of its guild.
pub(super) enum Effect {
    /// Any channel, for every member.
    Guild(EventKind),
    /// Any channel, for the role's holders.
    Role(Id),
    /// Any channel, for one member.
    Member(EventKind, Id),
    Channel {
        t: EventKind,
        id: Id,
        has_overwrites: bool,
    },
    /// Nothing, but its recipients depend on their permissions.
    Restricted(Box<Event>),
}

impl Effect {
    pub(super) fn of(event: &Event) -> Option<(Id, Effect)> {
        #[derive(Deserialize)]
        struct Object {
            id: Id,
            #[serde(default)]
            permission_overwrites: Vec<serde::de::IgnoredAny>,
        }
        #[derive(Deserialize)]
        struct RolePayload {
            role: Object,
        }
        let (guild, t, d) = (event.to.guild()?, event.t, event.d.get());
        let effect = match t {
            EventKind::BanAdd
            | EventKind::BanRemove
            | EventKind::InviteCreate
            | EventKind::InviteDelete
            | EventKind::AuditLogEntryCreate => Some(Effect::Restricted(Box::new(event.clone()))),
            // A new role has no members yet.
            _ if t == EventKind::RoleCreate || !visibility::may_change(t) => return None,
            EventKind::RoleUpdate => {
                serde_json::from_str(d).ok().map(|RolePayload { role }| Effect::Role(role.id))
            }
            EventKind::ChannelCreate | EventKind::ChannelUpdate | EventKind::ChannelDelete => {
                serde_json::from_str(d).ok().map(|Object { id, permission_overwrites }| Effect::Channel {
                    t,
                    id,
                    has_overwrites: !permission_overwrites.is_empty(),
                })
            }
            _ => event.member().map(|user| Effect::Member(t, user)),
        };
        Some((guild, effect.unwrap_or(Effect::Guild(t))))
    }

    /// Whether it may change what the user can do in `channel`, or in any channel if that is `None`.
    fn overlaps(&self, channel: Option<Id>) -> bool {
        match self {
            Effect::Restricted(_) => false,
            Effect::Channel { id, .. } => channel.is_none_or(|channel| channel == *id),
            Effect::Guild(_) | Effect::Role(_) | Effect::Member(..) => true,
        }
    }
}

/// A user's guilds at the end of the gap.
pub(in crate::gateway) struct Present {
    pub(in crate::gateway) view: View,
    /// Each guild's state, which keeps changing, and the user's roles in it.
    guilds: HashMap<Id, (SharedGuild, Vec<Id>)>,
    now: Wall,
}

impl Present {
    /// Call it under the same lock of the log as `view` was computed.
    pub(in crate::gateway) fn new(user: Id, view: View, guilds: &[PinnedGuild], now: Wall) -> Present {
        let with_roles = |(guild, state): &PinnedGuild| {
            let state = state.as_ref()?;
            let roles = state.read().members.get(&user)?.roles.clone();
            Some((*guild, (state.clone(), roles)))
        };
        Present { view, guilds: guilds.iter().filter_map(with_roles).collect(), now }
    }

    fn may_hold(&self, guild: Id, role: Id) -> bool {
        role == guild || self.guilds.get(&guild).is_none_or(|(_, roles)| roles.contains(&role))
    }
}

fn is_audit(event: &Event) -> bool {
    event.t == EventKind::AuditLogEntryCreate
}

fn hidden_in(view: &View, guild: Id) -> Option<&[Id]> {
    view.guilds().find(|(id, _)| *id == guild).map(|(_, hidden)| hidden)
}

/// The effects that may concern the session, each with the index of its event and its guild.
fn effects<'a>(
    events: &'a [GapEvent],
    cursor: &SessionCursor,
    present: &Present,
) -> Vec<(usize, Id, &'a Effect)> {
    let (mut found, mut with_other_roles) = (Vec::new(), Vec::new());
    for (index, event) in events.iter().enumerate().rev() {
        let Some((guild, effect)) = &event.effect else { continue };
        let is_relevant = match effect {
            Effect::Member(_, user) => *user == cursor.user && cursor.client_shard.contains(*guild),
            _ if !cursor.view.contains(*guild) => false,
            Effect::Role(role) => present.may_hold(*guild, *role) || with_other_roles.contains(guild),
            Effect::Guild(_) | Effect::Channel { .. } | Effect::Restricted(_) => true,
        };
        if is_relevant {
            // Before such an event, the user may have had other roles than now.
            if matches!(effect, Effect::Member(..) | Effect::Guild(EventKind::RoleDelete)) {
                with_other_roles.push(*guild);
            }
            found.push((index, *guild, effect));
        }
    }
    found.reverse();
    found
}

/// Whether any of the events may change the session's view.
pub(in crate::gateway) fn has_changes(
    events: &[GapEvent],
    cursor: &SessionCursor,
    present: &Present,
) -> bool {
    effects(events, cursor, present).iter().any(|(.., effect)| effect.overlaps(None))
}

/// Runs the replay over one shard's part of the gap.
pub(in crate::gateway) fn replay(
    replay: &mut Replay,
    events: &[GapEvent],
    present: &Present,
) -> Result<(), ResumeError> {
    let effects = effects(events, &replay.cursor, present);
    let mut effects = effects.as_slice();
    for (index, event) in events.iter().enumerate() {
        match effects.split_first() {
            Some((&(at, guild, effect), later)) if at == index => {
                effects = later;
                let is_last = |channel| !later.iter().any(|(_, id, e)| *id == guild && e.overlaps(channel));
                apply(replay, event, (guild, effect), &is_last, present)?;
            }
            _ if event.topic.may_affect(&replay.cursor) => step(replay, &event.slot)?,
            _ => {}
        }
    }
    Ok(())
}

/// Replays one event with the same entries around it as the sequencer would have appended.
fn apply(
    replay: &mut Replay,
    event: &GapEvent,
    (guild, effect): (Id, &Effect),
    is_last: &dyn Fn(Option<Id>) -> bool,
    present: &Present,
) -> Result<(), ResumeError> {
    let user = replay.cursor.user;
    let Some(old) = hidden_in(&replay.cursor.view, guild).map(<[Id]>::to_vec) else {
        // A join needs a GUILD_CREATE with the state of that time.
        return if matches!(effect, Effect::Member(EventKind::MemberAdd, _)) {
            Err(uncertain())
        } else {
            Ok(())
        };
    };
    let state = || {
        let (state, _) = present.guilds.get(&guild).ok_or_else(uncertain)?;
        Ok::<_, ResumeError>(state.read())
    };
    let at_end = || hidden_in(&present.view, guild).ok_or_else(uncertain);
    let (new, is_before): (Vec<Id>, bool) = match effect {
        Effect::Guild(t @ EventKind::GuildDelete) | Effect::Member(t @ EventKind::MemberRemove, _) => {
            step(replay, &event.slot)?;
            replay.cursor.view = replay.cursor.view.with(guild, None);
            let removed = to_users(vec![user], EventKind::GuildDelete, json!({ "id": guild }).to_string());
            return if *t == EventKind::MemberRemove { step_new(replay, removed) } else { Ok(()) };
        }
        // The present permissions decide on audit log entries, as in the REST API.
        Effect::Restricted(restricted) if is_audit(restricted) && !present.guilds.contains_key(&guild) => {
            return Ok(());
        }
        Effect::Restricted(restricted) if is_audit(restricted) || is_last(None) => {
            let mut restricted = Event::clone(restricted);
            let members = HiddenChannels::from([(user, Arc::default())]);
            audience::restrict(&mut restricted, &*state()?, &members, present.now);
            return step_new(replay, dispatch(restricted, None));
        }
        Effect::Channel { t, id, has_overwrites } => {
            let is_hidden = match t {
                EventKind::ChannelDelete => false,
                _ if is_last(Some(*id)) => at_end()?.contains(id),
                _ if !has_overwrites && old.is_empty() => false,
                _ => return Err(uncertain()),
            };
            let others = old.iter().copied().filter(|channel| channel != id);
            let is_gained = *t == EventKind::ChannelUpdate && !is_hidden;
            (others.chain(is_hidden.then_some(*id)).collect(), is_gained || *t == EventKind::ChannelCreate)
        }
        _ if is_last(None) => (at_end()?.to_vec(), false),
        _ => return Err(uncertain()),
    };
    let revealed: BTreeMap<Id, Vec<Id>> =
        old.iter().filter(|channel| !new.contains(channel)).map(|channel| (*channel, vec![user])).collect();
    let announcements =
        if revealed.is_empty() { Vec::new() } else { audience::announce(&*state()?, revealed).collect() };
    let view = replay.cursor.view.with(guild, Some(&new.into()));
    if is_before {
        replay.cursor.view = view.clone();
    }
    announcements.into_iter().try_for_each(|body| step_new(replay, body))?;
    step(replay, &event.slot)?;
    replay.cursor.view = view;
    Ok(())
}

fn step(replay: &mut Replay, slot: &Arc<Slot>) -> Result<(), ResumeError> {
    // These entries are in no log, and all have LSN 1.
    replay.cursor.lsn = 0;
    replay.step(slot)
}

fn step_new(replay: &mut Replay, body: EntryBody) -> Result<(), ResumeError> {
    step(replay, &Arc::new(Slot::new(Entry { lsn: 1, body })))
}
