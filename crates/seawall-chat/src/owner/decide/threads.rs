//! Threads: starting, changing, archiving and deleting them, and their members.

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::messages::{ChannelRef, is_slowed, plan_edit};
use super::{Context, LookupRow, Plan, PlanResult, RowChange, event, raw, too_many};
use crate::command::ChannelFields;
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::{Channel, Message, iso, parse_timestamp};
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::ThreadRow;
use crate::thread::{Thread, ThreadMetadata};

/// Threads of a guild that are not archived, and members of a thread (Discord's limits).
const ACTIVE_MAX: usize = 1000;
const MEMBERS_MAX: usize = 1000;
/// Threads of a guild, archived ones included. All of them are in memory.
pub(crate) const IN_GUILD_MAX: usize = 20_000;
/// Threads of a channel. Their ids must fit in the channel's CHANNEL_DELETE.
pub(crate) const IN_CHANNEL_MAX: usize = 5000;

/// The settings of a new thread.
pub struct NewThread {
    pub name: String,
    pub auto_archive_duration: u32,
    pub rate_limit_per_user: u32,
    /// The result of looking up the message that it starts from, if any.
    pub message: Option<Option<Message>>,
}

/// Starts a thread, whose first members are the caller and the person whose message it starts from.
///
/// # Errors
/// A hidden channel, a missing permission, an unknown message or one that has a thread, slow mode, or too many threads.
pub fn start(state: &GuildState, cx: &mut Context<'_>, parent: Id, new: NewThread) -> PlanResult {
    let (channel_ref, owner_id, guild) = (ChannelRef::Guild(state, parent), cx.user()?, state.guild.id);
    let history = if new.message.is_some() { Permissions::READ_HISTORY } else { Permissions::NONE };
    let (channel, permissions) =
        channel_ref.require(cx.caller(), Permissions::CREATE_PUBLIC_THREADS.with(history))?;
    if channel.kind != Channel::TEXT {
        return Err(ApiError::WrongChannelType);
    }
    let message = new.message.map(|found| found.ok_or(ApiError::UnknownMessage)).transpose()?;
    // The flag outlives the thread. Its id is not used again, because its messages may not all be swept yet.
    if message.as_ref().is_some_and(|message| message.flags & Message::HAS_THREAD != 0) {
        return Err(ApiError::ThreadExists);
    }
    if channel_ref.find_user(owner_id).is_some_and(|user| is_slowed(user, permissions)) {
        check_slow_mode(state, channel, owner_id, cx.now)?;
    }
    check_active(state)?;
    if state.threads.len() >= IN_GUILD_MAX {
        return Err(too_many("threads", IN_GUILD_MAX));
    }
    if state.threads_in(parent).count() >= IN_CHANNEL_MAX {
        return Err(too_many("threads", IN_CHANNEL_MAX));
    }
    let (id, now) = (message.as_ref().map_or_else(|| (cx.ids)(), |message| message.id), iso(cx.now));
    let author = message.as_ref().map(|message| &message.author).filter(|author| !author.bot);
    let author = author
        .map(|author| author.id)
        .filter(|author| *author != owner_id && state.can_view(*author, parent));
    let members = [owner_id].into_iter().chain(author);
    let thread = Thread {
        channel: Channel {
            name: Some(new.name),
            parent_id: Some(parent),
            nsfw: channel.nsfw,
            rate_limit_per_user: new.rate_limit_per_user,
            ..Channel::new(id, Channel::THREAD, Some(guild))
        },
        owner_id,
        metadata: ThreadMetadata {
            archived: false,
            auto_archive_duration: new.auto_archive_duration,
            archive_timestamp: now.clone(),
            locked: false,
            create_timestamp: now.clone(),
        },
        message_count: 0,
        members: members.clone().map(|user| (user, now.clone())).collect(),
    };
    let mut d = thread.json(None);
    d["newly_created"] = true.into();
    let mut plan = put(&thread, vec![dispatch(cx, EventKind::ThreadCreate, &thread, &d)]);
    plan.events.extend(members.map(|user| members_event(state, cx, &thread, user)));
    if let Some(mut message) = message {
        (message.flags, message.thread) = (message.flags | Message::HAS_THREAD, Some(thread.json(None)));
        let edit = plan_edit(channel_ref, message);
        plan.rows.extend(edit.rows);
        plan.events.extend(edit.events);
    }
    Ok(Plan { lookups: vec![LookupRow::Channel(id, guild)], reply: raw(&thread.json(cx.requester)), ..plan })
}

/// Changes a thread's settings. Its creator may rename and archive it, and anyone who can post may unarchive it.
///
/// # Errors
/// A hidden thread, a missing permission, a setting that threads lack, or it is archived and stays so.
pub fn update(
    state: &GuildState,
    cx: &mut Context<'_>,
    before: &Thread,
    fields: ChannelFields,
) -> PlanResult {
    let (_, permissions) = ChannelRef::Guild(state, before.channel.id).permissions(cx.caller())?;
    let keeps_place = fields.position.is_none() && fields.parent_id == Patch::Keep;
    let keeps_access = fields.nsfw.is_none() && fields.permission_overwrites.is_none();
    let keeps_kind = fields.kind.is_none() && fields.topic == Patch::Keep;
    if !(keeps_place && keeps_access && keeps_kind) {
        return Err(ApiError::WrongChannelType);
    }
    let mut thread = before.clone();
    let (old, new) = (&before.metadata, &mut thread.metadata);
    new.archived = fields.archived.unwrap_or(old.archived);
    new.locked = fields.locked.unwrap_or(old.locked);
    new.auto_archive_duration = fields.auto_archive_duration.unwrap_or(old.auto_archive_duration);
    let is_timer_changed = new.auto_archive_duration != old.auto_archive_duration;
    if is_timer_changed || new.archived != old.archived {
        new.archive_timestamp = iso(cx.now);
    }
    thread.channel.name = fields.name.or(thread.channel.name);
    let slow_mode = before.channel.rate_limit_per_user;
    thread.channel.rate_limit_per_user = fields.rate_limit_per_user.unwrap_or(slow_mode);
    let new = &thread.metadata;
    let needs_creator =
        is_timer_changed || thread.channel.name != before.channel.name || new.archived && !old.archived;
    let needs_moderator = old.locked
        || new.locked
        || thread.channel.rate_limit_per_user != slow_mode
        || needs_creator && cx.requester != Some(before.owner_id)
        || !permissions.has(Permissions::SEND_MESSAGES);
    if needs_moderator && !permissions.has(Permissions::MANAGE_THREADS) {
        return Err(ApiError::MissingPermissions);
    }
    let reply = thread.json(cx.requester);
    match (old.archived, new.archived) {
        _ if thread == *before => return Ok(Plan::no_op(&reply)),
        (true, true) if old.locked == new.locked => return Err(ApiError::ThreadArchived),
        (true, false) => check_active(state)?,
        _ => {}
    }
    Ok(Plan { reply: raw(&reply), ..put_update(cx, &thread) })
}

/// Deletes a thread and its messages.
///
/// # Errors
/// A hidden thread or a missing permission.
pub fn delete(state: &GuildState, cx: &mut Context<'_>, thread: &Thread) -> PlanResult {
    let Channel { id, kind, guild_id, parent_id, .. } = thread.channel;
    ChannelRef::Guild(state, id).require(cx.caller(), Permissions::MANAGE_THREADS)?;
    let d = json!({ "id": id, "type": kind, "guild_id": guild_id, "parent_id": parent_id });
    let events = vec![dispatch(cx, EventKind::ThreadDelete, thread, &d)];
    Ok(Plan::new(vec![RowChange::Thread(ThreadRow::Deleted(id))], events, &thread.json(None)))
}

/// Adds or removes a member.
///
/// # Errors
/// A hidden or archived thread, a missing permission, a user that cannot view it, or too many members.
pub fn set_member(
    state: &GuildState,
    cx: &mut Context<'_>,
    thread: &Thread,
    user: Id,
    is_member: bool,
) -> PlanResult {
    let needed = match is_member {
        _ if cx.requester == Some(user) => Permissions::NONE,
        true => Permissions::SEND_MESSAGES,
        false => Permissions::MANAGE_THREADS,
    };
    ChannelRef::Guild(state, thread.channel.id).require(cx.caller(), needed)?;
    if thread.metadata.archived {
        return Err(ApiError::ThreadArchived);
    }
    if thread.members.contains_key(&user) == is_member {
        return Ok(Plan::no_op(&()));
    }
    let mut thread = thread.clone();
    if !is_member {
        thread.members.remove(&user);
    } else if !state.can_view(user, thread.parent()) {
        return Err(ApiError::UnknownMember);
    } else if thread.members.len() >= MEMBERS_MAX {
        return Err(too_many("thread participants", MEMBERS_MAX));
    } else {
        thread.members.insert(user, iso(cx.now));
    }
    Ok(put(&thread, vec![members_event(state, cx, &thread, user)]))
}

/// Whether a message by `author` must be preceded by [`enter`].
#[must_use]
pub fn must_enter(thread: &Thread, author: Option<Id>) -> bool {
    thread.metadata.archived || joiner(thread, author).is_some()
}

fn joiner(thread: &Thread, author: Option<Id>) -> Option<Id> {
    author.filter(|user| !thread.members.contains_key(user) && thread.members.len() < MEMBERS_MAX)
}

/// What precedes a message: the thread is unarchived, and the author joins it. The caller checks the permissions.
///
/// # Errors
/// Too many active threads.
pub fn enter(state: &GuildState, cx: &Context<'_>, before: &Thread, author: Option<Id>) -> PlanResult {
    let (mut thread, mut events) = (before.clone(), Vec::new());
    if thread.metadata.archived {
        check_active(state)?;
        (thread.metadata.archived, thread.metadata.archive_timestamp) = (false, iso(cx.now));
        events.push(dispatch(cx, EventKind::ThreadUpdate, &thread, &thread.json(None)));
    }
    if let Some(user) = joiner(before, author) {
        thread.members.insert(user, iso(cx.now));
        events.push(members_event(state, cx, &thread, user));
    }
    Ok(if events.is_empty() { Plan::no_op(&()) } else { put(&thread, events) })
}

/// Archives a thread that is idle. For any other, stores when to check again.
#[must_use]
pub fn archive_if_idle(cx: &Context<'_>, thread: &Thread) -> Plan {
    if thread.archive_due().is_none_or(|due| due > cx.now) {
        return put(thread, Vec::new());
    }
    let mut thread = thread.clone();
    (thread.metadata.archived, thread.metadata.archive_timestamp) = (true, iso(cx.now));
    put_update(cx, &thread)
}

/// As in Discord, a user may start one thread per interval of the channel's slow mode.
fn check_slow_mode(state: &GuildState, channel: &Channel, user: Id, now: Wall) -> Result<(), ApiError> {
    let interval = i64::from(channel.rate_limit_per_user) * 1000;
    let own = state.threads_in(channel.id).filter(|thread| thread.owner_id == user);
    let last = own.map(|thread| thread.metadata.create_timestamp.as_str()).max().and_then(parse_timestamp);
    // The clock of an earlier owner may have been ahead.
    let left = last.map_or(0, |last| interval - now.0.saturating_sub(last.0).max(0));
    match u32::try_from(left) {
        Ok(millis @ 1..) => Err(ApiError::SlowMode { retry_after: f64::from(millis) / 1000.0 }),
        _ => Ok(()),
    }
}

fn check_active(state: &GuildState) -> Result<(), ApiError> {
    let active = state.threads.values().filter(|thread| !thread.metadata.archived).count();
    if active < ACTIVE_MAX { Ok(()) } else { Err(too_many("active threads", ACTIVE_MAX)) }
}

fn put(thread: &Thread, events: Vec<Event>) -> Plan {
    Plan::new(vec![RowChange::Thread(ThreadRow::Put(Box::new(thread.clone())))], events, &())
}

fn put_update(cx: &Context<'_>, thread: &Thread) -> Plan {
    put(thread, vec![dispatch(cx, EventKind::ThreadUpdate, thread, &thread.json(None))])
}

fn dispatch(cx: &Context<'_>, t: EventKind, thread: &Thread, d: &Value) -> Event {
    let guild = thread.channel.guild_id.unwrap_or_default();
    event(t, Audience::Channel { guild, channel: thread.parent() }, cx.requester, d)
}

/// Says that `user` has joined or left, as `thread` shows.
fn members_event(state: &GuildState, cx: &Context<'_>, thread: &Thread, user: Id) -> Event {
    let mut d =
        json!({ "id": thread.channel.id, "guild_id": state.guild.id, "member_count": thread.members.len() });
    match thread.member_json(user) {
        Some(mut added) => {
            (added["member"], added["presence"]) = (json!(state.members.get(&user)), Value::Null);
            d["added_members"] = json!([added]);
        }
        None => d["removed_member_ids"] = json!([user]),
    }
    dispatch(cx, EventKind::ThreadMembersUpdate, thread, &d)
}
