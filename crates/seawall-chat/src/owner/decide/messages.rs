//! Messages in guild channels and DMs: create, edit, delete, pin, and the typing indicator.

use serde_json::{Value, json};

use seawall_policy::Wall;

use super::members::without_user;
use super::mentions::{AllowedMentions, parse_mentions};
use super::{
    Caller, Context, Plan, PlanResult, RowChange, channel_permissions, event, extended, raw, timeouts,
};
use crate::attachments;
use crate::command::{MessageChanges, MessageFields};
use crate::error::{ApiError, BulkDeleteError};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::{Channel, Message, MessageReference, Origin, User, iso};
use crate::owner::limits::BULK_DELETE_AGE_MAX;
use crate::permissions::Permissions;
use crate::rich;
use crate::state::GuildState;
use crate::storage::ThreadRow;
use crate::thread::Thread;

#[derive(Clone, Copy)]
pub enum ChannelRef<'a> {
    Guild(&'a GuildState, Id),
    Direct(&'a Channel),
}

impl<'a> ChannelRef<'a> {
    /// The channel and the caller's permissions in it. All users of a DM have the same permissions.
    ///
    /// # Errors
    /// The channel does not exist or is hidden from the caller.
    pub fn permissions(self, caller: Caller) -> Result<(&'a Channel, Permissions), ApiError> {
        match self {
            ChannelRef::Guild(state, id) => {
                let found = channel_permissions(state, caller, state.parent_or_self(id))?;
                let Some(thread) = self.thread() else { return Ok(found) };
                let own = caller.user.map(|user| state.permissions_in(user, id, caller.now));
                Ok((&thread.channel, own.unwrap_or(Permissions::ALL)))
            }
            ChannelRef::Direct(channel) => {
                let is_recipient =
                    caller.user.is_none_or(|user| channel.recipients.iter().any(|r| r.id == user));
                let permissions = Permissions::EVERYONE.without(Permissions::MANAGE_MESSAGES);
                if is_recipient { Ok((channel, permissions)) } else { Err(ApiError::UnknownChannel) }
            }
        }
    }

    /// Like [`ChannelRef::permissions`], and requires `needed`.
    ///
    /// # Errors
    /// As for [`ChannelRef::permissions`], or the caller lacks a permission.
    pub fn require(
        self,
        caller: Caller,
        needed: Permissions,
    ) -> Result<(&'a Channel, Permissions), ApiError> {
        let (channel, permissions) = self.permissions(caller)?;
        if permissions.has(needed) { Ok((channel, permissions)) } else { Err(ApiError::MissingPermissions) }
    }

    /// Rejects a caller that is timed out in the channel's guild.
    pub(super) fn forbid_timed_out(self, cx: &Context<'_>) -> Result<(), ApiError> {
        match self {
            ChannelRef::Guild(state, _) => timeouts::forbid(state, cx),
            ChannelRef::Direct(_) => Ok(()),
        }
    }

    #[must_use]
    pub fn channel(self) -> Id {
        match self {
            ChannelRef::Guild(_, channel) => channel,
            ChannelRef::Direct(channel) => channel.id,
        }
    }

    #[must_use]
    pub fn guild(self) -> Option<Id> {
        match self {
            ChannelRef::Guild(state, _) => Some(state.guild.id),
            ChannelRef::Direct(_) => None,
        }
    }

    #[must_use]
    pub fn thread(self) -> Option<&'a Thread> {
        match self {
            ChannelRef::Guild(state, channel) => state.threads.get(&channel),
            ChannelRef::Direct(_) => None,
        }
    }

    /// The recipients of the channel's events.
    #[must_use]
    pub fn audience(self) -> Audience {
        match self {
            ChannelRef::Guild(state, channel) => {
                Audience::Channel { guild: state.guild.id, channel: state.parent_or_self(channel) }
            }
            ChannelRef::Direct(channel) => Audience::Users(channel.recipients.iter().map(|r| r.id).collect()),
        }
    }

    /// Looks up a guild member or DM recipient.
    #[must_use]
    pub fn find_user(self, user: Id) -> Option<&'a User> {
        match self {
            ChannelRef::Guild(state, _) => state.members.get(&user).map(|m| &m.user),
            ChannelRef::Direct(channel) => channel.recipients.iter().find(|r| r.id == user),
        }
    }

    /// Adds `guild_id` and the acting `member` to a payload, in guild channels.
    #[must_use]
    pub fn with_guild_fields(self, mut d: Value, member: Option<Id>) -> Value {
        if let (ChannelRef::Guild(state, _), Value::Object(fields)) = (self, &mut d) {
            fields.insert("guild_id".to_owned(), json!(state.guild.id));
            if let Some(member) = member.and_then(|user| state.members.get(&user)) {
                fields.insert("member".to_owned(), without_user(member));
            }
        }
        d
    }
}

/// The result of looking up the message being replied to.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplyTarget {
    NotAReply,
    Found(Box<Message>),
    /// The referenced message does not exist.
    Missing,
}

/// Who sends a message: a member, or the bot or webhook of a token.
pub struct Author {
    pub user: User,
    pub permissions: Permissions,
    /// The message's type, unless it is a reply.
    pub kind: u8,
    pub origin: Origin,
}

/// Checks that the caller may post in a channel, and returns its permissions there.
///
/// # Errors
/// A hidden channel or one without messages, a missing permission, or a locked thread.
pub fn check_can_send(channel_ref: ChannelRef<'_>, cx: &Context<'_>) -> Result<Permissions, ApiError> {
    let (channel, permissions) = channel_ref.require(cx.caller(), Permissions::SEND_MESSAGES)?;
    if !channel.has_messages() {
        return Err(ApiError::WrongChannelType);
    }
    let is_locked = channel_ref.thread().is_some_and(|thread| thread.metadata.locked);
    if is_locked && !permissions.has(Permissions::MANAGE_THREADS) {
        return Err(ApiError::ThreadLocked);
    }
    Ok(permissions)
}

/// Creates a message. `wait` is the caller's remaining slow-mode time in seconds.
///
/// # Errors
/// A hidden channel, a missing permission, slow mode, or an empty message.
pub fn create(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    fields: MessageFields,
    reply_target: ReplyTarget,
    wait: Option<f64>,
) -> PlanResult {
    let author = cx.user()?;
    let permissions = check_can_send(channel_ref, cx)?;
    if !fields.embeds.is_empty() && !permissions.has(Permissions::EMBED_LINKS) {
        return Err(ApiError::MissingPermissions);
    }
    if !fields.attachments.is_empty() && !permissions.has(Permissions::ATTACH_FILES) {
        return Err(ApiError::MissingPermissions);
    }
    if fields.reply_to.is_some() && !permissions.has(Permissions::READ_HISTORY) {
        return Err(ApiError::MissingPermissions);
    }
    let user = channel_ref.find_user(author).cloned().ok_or(ApiError::UnknownChannel)?;
    if let Some(retry_after) = wait.filter(|_| is_slowed(&user, permissions)) {
        return Err(ApiError::SlowMode { retry_after });
    }
    let author = Author { user, permissions, kind: Message::DEFAULT, origin: Origin::default() };
    create_as(channel_ref, cx, author, fields, reply_target)
}

/// Whether slow mode applies to a user.
pub(super) fn is_slowed(user: &User, permissions: Permissions) -> bool {
    let bypass =
        Permissions::BYPASS_SLOWMODE.with(Permissions::MANAGE_MESSAGES).with(Permissions::MANAGE_CHANNELS);
    !user.bot && !permissions.has_any(bypass)
}

/// Creates a message whose author may post it.
pub(super) fn create_as(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    author: Author,
    fields: MessageFields,
    reply_target: ReplyTarget,
) -> PlanResult {
    let Author { user, permissions, kind, origin } = author;
    let channel = channel_ref.channel();
    let is_empty = fields.content.is_empty() && !fields.has_more_than_text();
    if is_empty && fields.flags & Message::LOADING == 0 {
        return Err(ApiError::EmptyMessage);
    }
    let referenced = match reply_target {
        ReplyTarget::NotAReply => None,
        ReplyTarget::Found(message) => Some(message),
        ReplyTarget::Missing if fields.fail_if_not_exists => {
            let path = "message_reference";
            return Err(ApiError::field(path, "REPLIES_UNKNOWN_MESSAGE", "Unknown message"));
        }
        ReplyTarget::Missing => None,
    };
    let mut message = Message {
        id: (cx.ids)(),
        channel_id: channel,
        author: user,
        content: fields.content,
        timestamp: iso(cx.now),
        edited_timestamp: None,
        tts: false,
        mention_everyone: false,
        mentions: Vec::new(),
        mention_roles: Vec::new(),
        attachments: fields.attachments,
        embeds: fields.embeds,
        components: fields.components,
        reactions: Vec::new(),
        pinned: false,
        kind,
        flags: fields.flags,
        nonce: fields.nonce,
        message_reference: None,
        referenced_message: None,
        is_reference_unavailable: false,
        origin,
        thread: None,
    };
    rich::check_layout(&message)?;
    if let Some(mut referenced) = referenced {
        // Include one level of the reply chain only.
        referenced.referenced_message = None;
        message.kind = Message::REPLY;
        message.message_reference = Some(MessageReference {
            kind: 0,
            message_id: Some(referenced.id),
            channel_id: Some(channel),
            guild_id: channel_ref.guild(),
        });
        message.referenced_message = Some(referenced);
    }
    resolve_mentions(
        channel_ref,
        permissions,
        &AllowedMentions::from_json(fields.allowed_mentions.as_ref()),
        &mut message,
    );
    let dispatch = message_event(channel_ref, EventKind::MessageCreate, &message);
    let reply = raw(&message);
    let count = channel_ref.thread().map(|_| RowChange::Thread(ThreadRow::Message(channel, message.id)));
    let rows = [RowChange::Message(Box::new(message))].into_iter().chain(count).collect();
    Ok(Plan { reply, ..Plan::new(rows, vec![dispatch], &()) })
}

fn resolve_mentions(
    channel_ref: ChannelRef<'_>,
    permissions: Permissions,
    allowed: &AllowedMentions,
    message: &mut Message,
) {
    let mut text = message.content.clone();
    rich::collect_text(&message.components, &mut text);
    let mentions = parse_mentions(&text);
    let may_mention_all = permissions.has(Permissions::MENTION_EVERYONE);
    message.mention_everyone = mentions.everyone && may_mention_all && allowed.everyone();
    let users = mentions.users.iter().filter(|id| allowed.user(**id));
    message.mentions = users.filter_map(|id| channel_ref.find_user(*id)).cloned().collect();
    if let Some(referenced) = message.referenced_message.as_ref().filter(|_| allowed.replied())
        && !message.mentions.iter().any(|user| user.id == referenced.author.id)
    {
        message.mentions.push(referenced.author.clone());
    }
    message.mention_roles = match channel_ref {
        ChannelRef::Guild(state, _) => {
            let is_mentioned = |id: &&Id| {
                let role = state.roles.get(id).filter(|r| r.id != state.guild.id);
                allowed.role(**id) && role.is_some_and(|r| r.mentionable || may_mention_all)
            };
            mentions.roles.iter().filter(is_mentioned).copied().collect()
        }
        ChannelRef::Direct(_) => Vec::new(),
    };
}

fn message_event(channel_ref: ChannelRef<'_>, t: EventKind, message: &Message) -> Event {
    let kind = match channel_ref {
        ChannelRef::Guild(state, channel) => {
            state.channel_or_thread(channel).map_or(Channel::TEXT, |c| c.kind)
        }
        ChannelRef::Direct(channel) => channel.kind,
    };
    let d = channel_ref
        .with_guild_fields(extended(message, json!({ "channel_type": kind })), Some(message.author.id));
    let mut dispatch = event(t, channel_ref.audience(), Some(message.author.id), &d);
    dispatch.mentions = message.mentions.iter().map(|u| u.id).collect();
    dispatch
}

/// Edits the caller's own message, or only the flags of another user's.
///
/// # Errors
/// A hidden channel, another user's message, an unknown message, or an empty result.
pub fn update(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    found: Option<Message>,
    changes: MessageChanges,
) -> PlanResult {
    let (_, permissions) = channel_ref.permissions(cx.caller())?;
    channel_ref.forbid_timed_out(cx)?;
    update_as(channel_ref, cx, permissions, found, changes)
}

/// Like [`update`], with these permissions. Without a requester, any message counts as the caller's own.
pub(super) fn update_as(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    permissions: Permissions,
    found: Option<Message>,
    changes: MessageChanges,
) -> PlanResult {
    let before = found.ok_or(ApiError::UnknownMessage)?;
    let is_own = cx.requester.is_none_or(|requester| requester == before.author.id);
    let is_only_flags = changes.content.is_none()
        && changes.embeds.is_none()
        && changes.components.is_none()
        && changes.attachments.is_none();
    let may_flag = is_only_flags && permissions.has(Permissions::MANAGE_MESSAGES);
    if !is_own && !may_flag {
        return Err(ApiError::NotAuthor);
    }
    if is_own
        && changes.embeds.as_ref().is_some_and(|e| !e.is_empty())
        && !permissions.has(Permissions::EMBED_LINKS)
    {
        return Err(ApiError::MissingPermissions);
    }
    let mut message = before.clone();
    if let Some(flags) = changes.flags {
        // SUPPRESS_EMBEDS can be set and cleared, COMPONENTS_V2 only set. Discord ignores changes to the others.
        let settable = Message::SUPPRESS_EMBEDS | if is_own { Message::COMPONENTS_V2 } else { 0 };
        message.flags = before.flags & !Message::SUPPRESS_EMBEDS | flags & settable;
    }
    let is_v2 = message.flags & Message::COMPONENTS_V2 != 0;
    let has_new_text = if is_v2 { changes.components.is_some() } else { changes.content.is_some() };
    message.content = changes.content.unwrap_or(message.content);
    message.embeds = changes.embeds.unwrap_or(message.embeds);
    message.components = changes.components.unwrap_or(message.components);
    message.attachments = changes.attachments.unwrap_or_default().apply(message.attachments)?;
    message.embeds.iter_mut().for_each(|embed| attachments::resolve_references(embed, &message.attachments));
    if message.content.is_empty()
        && [&message.attachments, &message.embeds, &message.components].iter().all(|list| list.is_empty())
    {
        return Err(ApiError::EmptyMessage);
    }
    rich::check_layout(&message)?;
    if has_new_text {
        resolve_mentions(
            channel_ref,
            permissions,
            &AllowedMentions::from_json(changes.allowed_mentions.as_ref()),
            &mut message,
        );
    }
    if message == before {
        return Ok(Plan::no_op(&message));
    }
    if !is_only_flags && message.flags & Message::LOADING == 0 {
        message.edited_timestamp = Some(iso(cx.now));
    }
    message.flags &= !Message::LOADING;
    Ok(plan_edit(channel_ref, message))
}

/// Stores an edited message. Its event is shared by all recipients, so no reaction has `me` set.
pub(super) fn plan_edit(channel_ref: ChannelRef<'_>, message: Message) -> Plan {
    let reply = raw(&message);
    let dispatch =
        message_event(channel_ref, EventKind::MessageUpdate, &without_own_reactions(message.clone()));
    Plan { reply, ..Plan::new(vec![RowChange::MessageEdited(Box::new(message))], vec![dispatch], &()) }
}

fn without_own_reactions(mut message: Message) -> Message {
    for reaction in &mut message.reactions {
        reaction.me = false;
    }
    message
}

/// Deletes the caller's own message, or with MANAGE_MESSAGES another user's.
///
/// # Errors
/// A hidden channel, a missing permission, or an unknown message.
pub fn delete(channel_ref: ChannelRef<'_>, cx: &mut Context<'_>, found: Option<&Message>) -> PlanResult {
    let (channel, permissions) = channel_ref.permissions(cx.caller())?;
    let message = found.ok_or(ApiError::UnknownMessage)?;
    let is_own = cx.requester.is_none_or(|requester| requester == message.author.id);
    if !is_own && !permissions.has(Permissions::MANAGE_MESSAGES) {
        return Err(ApiError::MissingPermissions);
    }
    let d = channel_ref.with_guild_fields(json!({ "id": message.id, "channel_id": channel.id }), None);
    let dispatch = event(EventKind::MessageDelete, channel_ref.audience(), cx.requester, &d);
    Ok(Plan::new(vec![RowChange::MessageDeleted(channel.id, message.id)], vec![dispatch], &()))
}

/// Validates a bulk delete.
///
/// # Errors
/// The channel is a DM, or the messages are too few, too many or too old.
pub fn check_bulk_delete(channel_ref: ChannelRef<'_>, now: Wall, messages: &[Id]) -> Result<(), ApiError> {
    if channel_ref.guild().is_none() {
        return Err(ApiError::WrongChannelType);
    }
    let distinct = messages.iter().collect::<std::collections::BTreeSet<_>>();
    if !(2..=100).contains(&distinct.len()) {
        return Err(ApiError::BulkDelete(BulkDeleteError::Count));
    }
    let age_max = i64::try_from(BULK_DELETE_AGE_MAX.as_millis()).unwrap_or(i64::MAX);
    let oldest = Id::at(Wall(now.0.saturating_sub(age_max)));
    match distinct.first() {
        Some(first) if **first < oldest => Err(ApiError::BulkDelete(BulkDeleteError::TooOld)),
        _ => Ok(()),
    }
}

/// Bulk-deletes the `existing` messages of a guild channel.
///
/// # Errors
/// A hidden channel or a missing permission.
pub fn bulk_delete(channel_ref: ChannelRef<'_>, cx: &mut Context<'_>, mut existing: Vec<Id>) -> PlanResult {
    let (channel, _) = channel_ref.require(cx.caller(), Permissions::MANAGE_MESSAGES)?;
    channel_ref.guild().ok_or(ApiError::WrongChannelType)?;
    existing.sort_unstable();
    existing.dedup();
    if existing.is_empty() {
        return Ok(Plan::no_op(&()));
    }
    let dispatch = bulk_delete_event(channel_ref, cx.requester, &existing);
    let rows = existing.into_iter().map(|id| RowChange::MessageDeleted(channel.id, id)).collect();
    Ok(Plan::new(rows, vec![dispatch], &()))
}

pub(super) fn bulk_delete_event(channel_ref: ChannelRef<'_>, author: Option<Id>, ids: &[Id]) -> Event {
    let d = json!({ "ids": ids, "channel_id": channel_ref.channel(), "guild_id": channel_ref.guild() });
    event(EventKind::MessageDeleteBulk, channel_ref.audience(), author, &d)
}

/// Pins or unpins a message. `pins` are the channel's pins, latest first.
///
/// # Errors
/// A hidden channel, a missing permission, an unknown message, or too many pins.
pub fn pin(
    channel_ref: ChannelRef<'_>,
    cx: &mut Context<'_>,
    found: Option<Message>,
    is_pinned: bool,
    pins: &[(Id, Wall)],
) -> PlanResult {
    let (channel, permissions) = channel_ref.permissions(cx.caller())?;
    // MANAGE_MESSAGES counts too: stored roles were set up when it was the permission for pins.
    if channel_ref.guild().is_some()
        && !permissions.has_any(Permissions::PIN_MESSAGES.with(Permissions::MANAGE_MESSAGES))
    {
        return Err(ApiError::MissingPermissions);
    }
    let mut message = found.ok_or(ApiError::UnknownMessage)?;
    if message.pinned == is_pinned {
        return Ok(Plan::no_op(&()));
    }
    if is_pinned && pins.len() >= cx.limits.pins_max {
        return Err(ApiError::TooManyPins);
    }
    message.pinned = is_pinned;

    // The time is the cursor of the list of pins, so no two may share one.
    let pinned_at = pins.first().map_or(cx.now, |(_, latest)| Wall(cx.now.0.max(latest.0 + 1)));
    let remaining = pins.iter().find(|(id, _)| *id != message.id).map(|(_, at)| *at);
    let last = if is_pinned { Some(pinned_at) } else { remaining }.map(iso);
    let d =
        channel_ref.with_guild_fields(json!({ "channel_id": channel.id, "last_pin_timestamp": last }), None);
    let rows = vec![RowChange::Pin(channel.id, message.id, is_pinned.then_some(pinned_at))];
    let events = vec![
        event(EventKind::ChannelPinsUpdate, channel_ref.audience(), cx.requester, &d),
        message_event(channel_ref, EventKind::MessageUpdate, &without_own_reactions(message)),
    ];
    Ok(Plan::new(rows, events, &()))
}

/// Triggers the typing indicator. Nothing is stored.
///
/// # Errors
/// A hidden channel, or no permission to send messages.
pub fn typing(channel_ref: ChannelRef<'_>, cx: &mut Context<'_>) -> PlanResult {
    let user = cx.user()?;
    let (channel, _) = channel_ref.require(cx.caller(), Permissions::SEND_MESSAGES)?;
    let seconds = cx.now.0.div_euclid(1000);
    let d = json!({ "channel_id": channel.id, "user_id": user, "timestamp": seconds });
    let member = match channel_ref {
        // The full member, for clients that have not cached it yet.
        ChannelRef::Guild(state, _) => state.members.get(&user),
        ChannelRef::Direct(_) => None,
    };
    let mut d = channel_ref.with_guild_fields(d, None);
    if let (Some(member), Value::Object(fields)) = (member, &mut d) {
        fields.insert("member".to_owned(), json!(member));
    }
    let dispatch = event(EventKind::TypingStart, channel_ref.audience(), Some(user), &d);
    Ok(Plan::new(Vec::new(), vec![dispatch], &()))
}
