//! Events that the owners publish to the gateways: one record per event, never one per recipient.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::id::Id;

/// A dispatch before it has a sequence number. Durable events are written to the change stream in the same
/// commit as the change they describe; ephemeral ones (typing) exist only in memory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Event {
    pub t: EventKind,
    /// The users that may receive it.
    pub to: Audience,
    /// The user that caused it. Authors receive their own content even without the MESSAGE_CONTENT intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Id>,
    /// Users that need no privileged intent for it: those a message mentions receive its content, and the subject of a
    /// member update receives the event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mentions: Vec<Id>,
    /// The payload, identical for all recipients.
    pub d: Box<RawValue>,
}

impl Event {
    /// The user that a member event is about.
    #[must_use]
    pub fn member(&self) -> Option<Id> {
        #[derive(Deserialize)]
        struct MemberPayload {
            user: UserRef,
        }
        #[derive(Deserialize)]
        struct UserRef {
            id: Id,
        }
        let is_member_event =
            matches!(self.t, EventKind::MemberAdd | EventKind::MemberUpdate | EventKind::MemberRemove);
        let parse = || serde_json::from_str::<MemberPayload>(self.d.get()).ok();
        is_member_event.then(parse).flatten().map(|member| member.user.id)
    }
}

/// The users that may receive an event, before filtering by intents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// Every member of a guild.
    Guild(Id),
    /// The members that can view a channel.
    Channel { guild: Id, channel: Id },
    /// Specific users, regardless of guild: for DMs and profile updates.
    Users(Vec<Id>),
}

impl Audience {
    /// The guild, if the audience is within one.
    #[must_use]
    pub fn guild(&self) -> Option<Id> {
        match self {
            Audience::Guild(guild) | Audience::Channel { guild, .. } => Some(*guild),
            Audience::Users(_) => None,
        }
    }
}

/// A dispatch event's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EventKind {
    /// A guild's full state.
    #[serde(rename = "GUILD_CREATE")]
    GuildCreate,
    #[serde(rename = "GUILD_UPDATE")]
    GuildUpdate,
    /// A guild was deleted, or the recipient left it.
    #[serde(rename = "GUILD_DELETE")]
    GuildDelete,
    #[serde(rename = "CHANNEL_CREATE")]
    ChannelCreate,
    #[serde(rename = "CHANNEL_UPDATE")]
    ChannelUpdate,
    #[serde(rename = "CHANNEL_DELETE")]
    ChannelDelete,
    #[serde(rename = "CHANNEL_RECIPIENT_ADD")]
    RecipientAdd,
    #[serde(rename = "CHANNEL_RECIPIENT_REMOVE")]
    RecipientRemove,
    /// A message was pinned or unpinned.
    #[serde(rename = "CHANNEL_PINS_UPDATE")]
    ChannelPinsUpdate,
    #[serde(rename = "GUILD_ROLE_CREATE")]
    RoleCreate,
    #[serde(rename = "GUILD_ROLE_UPDATE")]
    RoleUpdate,
    #[serde(rename = "GUILD_ROLE_DELETE")]
    RoleDelete,
    #[serde(rename = "GUILD_MEMBER_ADD")]
    MemberAdd,
    #[serde(rename = "GUILD_MEMBER_UPDATE")]
    MemberUpdate,
    /// A member left or was removed.
    #[serde(rename = "GUILD_MEMBER_REMOVE")]
    MemberRemove,
    /// The response to Request Guild Members.
    #[serde(rename = "GUILD_MEMBERS_CHUNK")]
    MembersChunk,
    #[serde(rename = "GUILD_AUDIT_LOG_ENTRY_CREATE")]
    AuditLogEntryCreate,
    #[serde(rename = "GUILD_BAN_ADD")]
    BanAdd,
    #[serde(rename = "GUILD_BAN_REMOVE")]
    BanRemove,
    #[serde(rename = "INVITE_CREATE")]
    InviteCreate,
    #[serde(rename = "INVITE_DELETE")]
    InviteDelete,
    /// A user's status or activities changed.
    #[serde(rename = "PRESENCE_UPDATE")]
    PresenceUpdate,
    #[serde(rename = "MESSAGE_CREATE")]
    MessageCreate,
    #[serde(rename = "MESSAGE_UPDATE")]
    MessageUpdate,
    #[serde(rename = "MESSAGE_DELETE")]
    MessageDelete,
    #[serde(rename = "MESSAGE_DELETE_BULK")]
    MessageDeleteBulk,
    /// The recipient's read position in a channel changed.
    #[serde(rename = "MESSAGE_ACK")]
    MessageAck,
    /// The recipient's notification settings changed.
    #[serde(rename = "USER_GUILD_SETTINGS_UPDATE")]
    UserGuildSettingsUpdate,
    #[serde(rename = "MESSAGE_REACTION_ADD")]
    ReactionAdd,
    #[serde(rename = "MESSAGE_REACTION_REMOVE")]
    ReactionRemove,
    #[serde(rename = "MESSAGE_REACTION_REMOVE_ALL")]
    ReactionRemoveAll,
    #[serde(rename = "MESSAGE_REACTION_REMOVE_EMOJI")]
    ReactionRemoveEmoji,
    #[serde(rename = "INTERACTION_CREATE")]
    InteractionCreate,
    /// The bot has responded to the recipient's interaction.
    #[serde(rename = "INTERACTION_SUCCESS")]
    InteractionSuccess,
    #[serde(rename = "INTERACTION_MODAL_CREATE")]
    ModalCreate,
    #[serde(rename = "APPLICATION_COMMAND_AUTOCOMPLETE_RESPONSE")]
    AutocompleteResponse,
    #[serde(rename = "WEBHOOKS_UPDATE")]
    WebhooksUpdate,
    #[serde(rename = "THREAD_CREATE")]
    ThreadCreate,
    #[serde(rename = "THREAD_UPDATE")]
    ThreadUpdate,
    #[serde(rename = "THREAD_DELETE")]
    ThreadDelete,
    /// The active threads of a channel to which the recipient has gained access.
    #[serde(rename = "THREAD_LIST_SYNC")]
    ThreadListSync,
    #[serde(rename = "THREAD_MEMBERS_UPDATE")]
    ThreadMembersUpdate,
    #[serde(rename = "TYPING_START")]
    TypingStart,
    /// The recipient's own profile changed.
    #[serde(rename = "USER_UPDATE")]
    UserUpdate,
    /// A gateway request was rate limited. Generated by a gateway for one session.
    #[serde(rename = "RATE_LIMITED")]
    RateLimited,
    /// A resumed session has received all missed events. Generated by a gateway for one session.
    #[serde(rename = "RESUMED")]
    Resumed,
}

/// Intents by name (Discord's bit numbers).
pub mod intents {
    /// Guilds, channels, roles.
    pub const GUILDS: u64 = 1;
    /// Members joining, leaving and changing.
    pub const GUILD_MEMBERS: u64 = 1 << 1;
    /// Bans and the audit log.
    pub const GUILD_MODERATION: u64 = 1 << 2;
    pub const GUILD_WEBHOOKS: u64 = 1 << 5;
    pub const GUILD_INVITES: u64 = 1 << 6;
    pub const GUILD_PRESENCES: u64 = 1 << 8;
    pub const GUILD_MESSAGES: u64 = 1 << 9;
    pub const GUILD_MESSAGE_REACTIONS: u64 = 1 << 10;
    pub const GUILD_MESSAGE_TYPING: u64 = 1 << 11;
    pub const DIRECT_MESSAGES: u64 = 1 << 12;
    pub const DIRECT_MESSAGE_REACTIONS: u64 = 1 << 13;
    pub const DIRECT_MESSAGE_TYPING: u64 = 1 << 14;
    /// Content of messages that neither mention the user nor come from it.
    pub const MESSAGE_CONTENT: u64 = 1 << 15;
    /// Every defined bit; others are rejected with close code 4013.
    pub const KNOWN: u64 = ((1 << 17) - 1) | (0b11 << 20) | (0b11 << 24);
}

impl EventKind {
    #[must_use]
    pub fn is_reaction(self) -> bool {
        use EventKind::{ReactionAdd, ReactionRemove, ReactionRemoveAll, ReactionRemoveEmoji};
        matches!(self, ReactionAdd | ReactionRemove | ReactionRemoveAll | ReactionRemoveEmoji)
    }

    /// Whether a process of 0.2.0 or earlier must not be given it during a rolling upgrade.
    pub(crate) fn is_newer_than_0_2(self) -> bool {
        matches!(
            self,
            EventKind::AuditLogEntryCreate
                | EventKind::UserGuildSettingsUpdate
                | EventKind::RecipientAdd
                | EventKind::RecipientRemove
        )
    }

    /// The name sent in a dispatch's `t` field.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EventKind::GuildCreate => "GUILD_CREATE",
            EventKind::GuildUpdate => "GUILD_UPDATE",
            EventKind::GuildDelete => "GUILD_DELETE",
            EventKind::ChannelCreate => "CHANNEL_CREATE",
            EventKind::ChannelUpdate => "CHANNEL_UPDATE",
            EventKind::ChannelDelete => "CHANNEL_DELETE",
            EventKind::RecipientAdd => "CHANNEL_RECIPIENT_ADD",
            EventKind::RecipientRemove => "CHANNEL_RECIPIENT_REMOVE",
            EventKind::ChannelPinsUpdate => "CHANNEL_PINS_UPDATE",
            EventKind::RoleCreate => "GUILD_ROLE_CREATE",
            EventKind::RoleUpdate => "GUILD_ROLE_UPDATE",
            EventKind::RoleDelete => "GUILD_ROLE_DELETE",
            EventKind::MemberAdd => "GUILD_MEMBER_ADD",
            EventKind::MemberUpdate => "GUILD_MEMBER_UPDATE",
            EventKind::MemberRemove => "GUILD_MEMBER_REMOVE",
            EventKind::MembersChunk => "GUILD_MEMBERS_CHUNK",
            EventKind::AuditLogEntryCreate => "GUILD_AUDIT_LOG_ENTRY_CREATE",
            EventKind::BanAdd => "GUILD_BAN_ADD",
            EventKind::BanRemove => "GUILD_BAN_REMOVE",
            EventKind::InviteCreate => "INVITE_CREATE",
            EventKind::InviteDelete => "INVITE_DELETE",
            EventKind::PresenceUpdate => "PRESENCE_UPDATE",
            EventKind::MessageCreate => "MESSAGE_CREATE",
            EventKind::MessageUpdate => "MESSAGE_UPDATE",
            EventKind::MessageDelete => "MESSAGE_DELETE",
            EventKind::MessageDeleteBulk => "MESSAGE_DELETE_BULK",
            EventKind::MessageAck => "MESSAGE_ACK",
            EventKind::UserGuildSettingsUpdate => "USER_GUILD_SETTINGS_UPDATE",
            EventKind::ReactionAdd => "MESSAGE_REACTION_ADD",
            EventKind::ReactionRemove => "MESSAGE_REACTION_REMOVE",
            EventKind::ReactionRemoveAll => "MESSAGE_REACTION_REMOVE_ALL",
            EventKind::ReactionRemoveEmoji => "MESSAGE_REACTION_REMOVE_EMOJI",
            EventKind::InteractionCreate => "INTERACTION_CREATE",
            EventKind::InteractionSuccess => "INTERACTION_SUCCESS",
            EventKind::ModalCreate => "INTERACTION_MODAL_CREATE",
            EventKind::AutocompleteResponse => "APPLICATION_COMMAND_AUTOCOMPLETE_RESPONSE",
            EventKind::WebhooksUpdate => "WEBHOOKS_UPDATE",
            EventKind::ThreadCreate => "THREAD_CREATE",
            EventKind::ThreadUpdate => "THREAD_UPDATE",
            EventKind::ThreadDelete => "THREAD_DELETE",
            EventKind::ThreadListSync => "THREAD_LIST_SYNC",
            EventKind::ThreadMembersUpdate => "THREAD_MEMBERS_UPDATE",
            EventKind::TypingStart => "TYPING_START",
            EventKind::UserUpdate => "USER_UPDATE",
            EventKind::RateLimited => "RATE_LIMITED",
            EventKind::Resumed => "RESUMED",
        }
    }

    /// The intents that subscribe a session to this event: in a guild, and in a DM. `None` if no intent is
    /// required.
    #[must_use]
    pub fn intents(self) -> Option<(u64, u64)> {
        use intents::*;
        Some(match self {
            EventKind::GuildCreate
            | EventKind::GuildUpdate
            | EventKind::GuildDelete
            | EventKind::RoleCreate
            | EventKind::RoleUpdate
            | EventKind::RoleDelete
            | EventKind::ChannelCreate
            | EventKind::ChannelUpdate
            | EventKind::RecipientAdd
            | EventKind::RecipientRemove
            | EventKind::ChannelDelete => (GUILDS, 0),
            EventKind::ChannelPinsUpdate => (GUILDS, DIRECT_MESSAGES),
            EventKind::MemberAdd | EventKind::MemberUpdate | EventKind::MemberRemove => (GUILD_MEMBERS, 0),
            EventKind::BanAdd | EventKind::BanRemove | EventKind::AuditLogEntryCreate => {
                (GUILD_MODERATION, 0)
            }
            EventKind::InviteCreate | EventKind::InviteDelete => (GUILD_INVITES, 0),
            EventKind::WebhooksUpdate => (GUILD_WEBHOOKS, 0),
            EventKind::ThreadCreate
            | EventKind::ThreadUpdate
            | EventKind::ThreadDelete
            | EventKind::ThreadListSync
            | EventKind::ThreadMembersUpdate => (GUILDS, 0),
            EventKind::InteractionCreate
            | EventKind::InteractionSuccess
            | EventKind::ModalCreate
            | EventKind::AutocompleteResponse => return None,
            EventKind::PresenceUpdate => (GUILD_PRESENCES, 0),
            EventKind::MessageCreate | EventKind::MessageUpdate | EventKind::MessageDelete => {
                (GUILD_MESSAGES, DIRECT_MESSAGES)
            }
            EventKind::MessageDeleteBulk => (GUILD_MESSAGES, 0),
            EventKind::ReactionAdd
            | EventKind::ReactionRemove
            | EventKind::ReactionRemoveAll
            | EventKind::ReactionRemoveEmoji => (GUILD_MESSAGE_REACTIONS, DIRECT_MESSAGE_REACTIONS),
            EventKind::TypingStart => (GUILD_MESSAGE_TYPING, DIRECT_MESSAGE_TYPING),
            EventKind::MessageAck
            | EventKind::MembersChunk
            | EventKind::UserUpdate
            | EventKind::UserGuildSettingsUpdate
            | EventKind::RateLimited
            | EventKind::Resumed => {
                return None;
            }
        })
    }
}

/// A user's presence, merged from all its sessions by the owner process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Presence {
    pub user: Id,
    /// `online`, `idle`, `dnd` or `offline`; an invisible user appears `offline`.
    pub status: String,
    /// Activities, as the client sent them.
    #[serde(default)]
    pub activities: Vec<Box<RawValue>>,
}
