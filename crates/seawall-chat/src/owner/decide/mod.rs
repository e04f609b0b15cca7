//! Command validation and planning as pure functions, so that every rule is a table of cases.
//!
//! Each function takes the guild state, rows read beforehand and the command, and returns a [`Plan`] or an
//! [`ApiError`]. Checks always run in the same order: may the caller know that the resource exists (if not,
//! it is reported as unknown), does the caller have permission, and only then, is the command valid.
//!
//! ## What is absent
//!
//! No I/O and no clock. The caller supplies ids and random codes.

pub(crate) mod audit;
pub mod categories;
pub mod channels;
pub mod commands;
pub(crate) mod groups;
pub mod guilds;
pub(crate) mod import;
pub mod interactions;
pub mod invites;
pub mod members;
pub mod mentions;
pub mod messages;
pub mod purge;
pub mod reactions;
mod resolved;
pub mod responses;
pub mod roles;
pub mod threads;
mod timeouts;
pub mod users;
pub mod webhooks;

use serde::Serialize;
use serde_json::value::RawValue;

use seawall_policy::Wall;

use crate::audit::AuditEntry;
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
pub use crate::model::extended;
use crate::model::{Ban, Channel, Guild, Invite, Member, Message, Role, User};
use crate::owner::limits::Limits;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::import::ImportRow;
use crate::storage::{BotRow, ThreadRow};

/// A row change. All rows of a plan are in one shard and commit together.
#[derive(Debug, Clone, PartialEq)]
pub enum RowChange {
    GuildCreated(Guild),
    Guild(Guild),
    /// Deletes a guild and everything in it.
    GuildDeleted(Id),
    Role(Id, Role),
    RoleDeleted(Id, Id),
    Channel(Id, Channel),
    /// Deletes a channel and its messages.
    ChannelDeleted(Id, Id),
    Thread(ThreadRow),
    Bot(BotRow),
    Member(Id, Member),
    MemberRemoved(Id, Id),
    /// A timeout is set or removed: guild, user, its end.
    Timeout(Id, Id, Option<String>),
    Ban(Id, Ban),
    BanRemoved(Id, Id),
    /// Adds to a guild's audit log.
    Audit(Id, Box<AuditEntry>),
    Invite(Invite),
    /// Counts one use of an invite.
    InviteUsed(Id, String),
    InviteDeleted(Id, String),
    Message(Box<Message>),
    MessageEdited(Box<Message>),
    /// A message without an event of its own.
    ImportedMessage(Box<Message>),
    Import(ImportRow),
    /// Deletes a message and its reactions.
    MessageDeleted(Id, Id),
    /// Pins or unpins a message: channel, message, pin time.
    Pin(Id, Id, Option<Wall>),
    /// A reaction: channel, message, emoji, user, time.
    Reaction(Id, Id, String, Id, Wall),
    /// Updates the profiles of a DM's recipients.
    Recipients(Id, Vec<User>),
    /// Creates or updates a group DM.
    Group(Box<Channel>),
    /// Deletes a DM; its messages are swept afterwards.
    DirectDeleted(Id),
    /// Sets or removes a retention policy: guild, days, version.
    Retention(Id, Option<u32>, Id),
    /// Removes reactions: channel, message, emoji (or all), user (or all).
    ReactionRemoved(Id, Id, Option<String>, Option<Id>),
}

/// A secondary index entry on another shard. Written before the plan's rows; a stale one is harmless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupRow {
    /// Maps a channel, a thread or a webhook to its guild.
    Channel(Id, Id),
    /// Maps a user to one of its guilds.
    Guild(Id, Id),
    /// Maps a user to one of its group DMs.
    Group(Id, Id),
    /// Maps an invite code to its guild.
    Invite(String, Id),
}

/// A command's plan, or why it is rejected.
pub type PlanResult = Result<Plan, ApiError>;

/// The effects of an accepted command.
#[derive(Debug)]
pub struct Plan {
    /// Rows to write. If empty, nothing is written and the events are ephemeral.
    pub rows: Vec<RowChange>,
    pub events: Vec<Event>,
    /// The response body.
    pub reply: Box<RawValue>,
    /// Lookup rows to write first.
    pub lookups: Vec<LookupRow>,
    /// Lookup rows to delete after the commit.
    pub stale_lookups: Vec<LookupRow>,
}

impl Plan {
    #[must_use]
    pub fn new(rows: Vec<RowChange>, events: Vec<Event>, reply: &impl Serialize) -> Plan {
        Plan { rows, events, reply: raw(reply), lookups: Vec::new(), stale_lookups: Vec::new() }
    }

    /// A plan that changes nothing, because the state is already as requested.
    #[must_use]
    pub fn no_op(reply: &impl Serialize) -> Plan {
        Plan::new(Vec::new(), Vec::new(), reply)
    }
}

/// Inputs common to all decisions.
pub struct Context<'a> {
    /// The requesting user; `None` is the operator.
    pub requester: Option<Id>,
    pub now: Wall,
    pub limits: &'a Limits,
    pub ids: &'a mut dyn FnMut() -> Id,
}

/// The subject of a permission check. The time matters because timeouts expire.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// The user; `None` is the operator.
    pub user: Option<Id>,
    pub now: Wall,
}

impl Context<'_> {
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller { user: self.requester, now: self.now }
    }

    /// The requester, for commands that need a user.
    ///
    /// # Errors
    /// The requester is the operator.
    pub fn user(&self) -> Result<Id, ApiError> {
        self.requester.ok_or(ApiError::Unauthorized)
    }
}

/// The caller's permissions in the guild.
///
/// # Errors
/// The caller is not a member; the guild is reported as unknown.
pub fn guild_permissions(state: &GuildState, caller: Caller) -> Result<Permissions, ApiError> {
    let Some(user) = caller.user else { return Ok(Permissions::ALL) };
    if !state.members.contains_key(&user) {
        return Err(ApiError::UnknownGuild);
    }
    Ok(state.permissions(user, caller.now))
}

/// Like [`guild_permissions`], and requires `needed`.
///
/// # Errors
/// The caller is not a member or lacks a permission.
pub fn require_in_guild(
    state: &GuildState,
    caller: Caller,
    needed: Permissions,
) -> Result<Permissions, ApiError> {
    let permissions = guild_permissions(state, caller)?;
    if permissions.has(needed) { Ok(permissions) } else { Err(ApiError::MissingPermissions) }
}

/// A channel and the caller's permissions in it.
///
/// # Errors
/// The channel does not exist, or the caller is not a member or cannot view it.
pub fn channel_permissions(
    state: &GuildState,
    caller: Caller,
    channel: Id,
) -> Result<(&Channel, Permissions), ApiError> {
    let found = state.channels.get(&channel).ok_or(ApiError::UnknownChannel)?;
    let Some(user) = caller.user else { return Ok((found, Permissions::ALL)) };
    if !state.members.contains_key(&user) {
        return Err(ApiError::UnknownChannel);
    }
    let permissions = state.permissions_in(user, channel, caller.now);
    if permissions.has(Permissions::VIEW_CHANNEL) {
        Ok((found, permissions))
    } else {
        Err(ApiError::MissingAccess)
    }
}

/// Like [`channel_permissions`], and requires `needed`.
///
/// # Errors
/// As for [`channel_permissions`], or the caller lacks a permission.
pub fn require_in_channel(
    state: &GuildState,
    caller: Caller,
    channel: Id,
    needed: Permissions,
) -> Result<(&Channel, Permissions), ApiError> {
    let (found, permissions) = channel_permissions(state, caller, channel)?;
    if permissions.has(needed) { Ok((found, permissions)) } else { Err(ApiError::MissingPermissions) }
}

/// Whether the requester outranks a member. The operator ranks highest, then the guild owner.
#[must_use]
pub fn ranks_above(state: &GuildState, requester: Option<Id>, member: Id) -> bool {
    requester.is_none_or(|requester| state.rank(requester) > state.rank(member))
}

/// Builds an event, serializing its payload once for all recipients.
#[must_use]
pub fn event(t: EventKind, to: Audience, author: Option<Id>, d: &impl Serialize) -> Event {
    Event { t, to, author, mentions: Vec::new(), d: raw(d) }
}

#[must_use]
pub fn raw(value: &impl Serialize) -> Box<RawValue> {
    // Cannot fail: our types hold only strings, numbers and maps with string keys.
    serde_json::value::to_raw_value(value).unwrap_or_else(|_| RawValue::NULL.to_owned())
}

#[must_use]
pub fn too_many(resource: &str, max: usize) -> ApiError {
    ApiError::TooMany { what: resource.to_owned(), max: max as u64 }
}
