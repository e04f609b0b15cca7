//! The protocol between the server and `seawall chat import` or `export`. Only the command knows the file formats.
//!
//! The server records what it has imported: an account, guild, role or channel by its *key*, which names it in its
//! source, and a message by its id. So every request can be repeated, and what was deleted since stays deleted.

mod entry;

use serde::{Deserialize, Serialize};

pub use self::entry::{Author, Entry, FILES_MAX, Omission, ThreadRef, message_id};
use crate::command::{ChannelFields, RoleFields};
use crate::id::Id;
use crate::model::{Channel, Guild, Member, Message, Role, User};
use crate::owner::decide::threads;
use crate::permissions::Permissions;

/// Messages in one request.
pub const BATCH_MAX: usize = 200;
/// An import fills a guild up to this many threads, so that users can still start new ones.
pub const GUILD_THREADS_MAX: usize = threads::IN_GUILD_MAX / 5 * 4;
/// The same for a channel.
pub const CHANNEL_THREADS_MAX: usize = threads::IN_CHANNEL_MAX / 5 * 4;
/// The scope of the keys that belong to no guild.
pub const GLOBAL: Id = Id(0);

/// The body of `POST /api/admin/import`. The response is [`Created`], unless a variant names another.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Returns [`SizeLimits`].
    Limits,
    /// Returns the [`Found`] of a key, or null. `scope` is a guild or [`GLOBAL`].
    Find {
        scope: Id,
        key: String,
    },
    /// Returns the id of two users' DM, or null.
    FindDirect(Id, Id),
    /// Returns those of `ids` that were imported before.
    FindMessages {
        channel: Id,
        ids: Vec<Id>,
    },
    User {
        key: String,
        user: NewUser,
    },
    /// Makes a key stand for an existing account.
    Link {
        key: String,
        user: Id,
    },
    /// Creates a guild without channels, also if the key's earlier guild was deleted.
    Guild {
        key: String,
        name: String,
        owner: Id,
        everyone: Permissions,
    },
    Role {
        guild: Id,
        key: String,
        role: Role,
    },
    Member {
        guild: Id,
        user: Id,
        nick: Option<String>,
        roles: Vec<Id>,
    },
    Channel {
        guild: Id,
        key: String,
        channel: Box<Channel>,
    },
    Direct(Id, Id),
    /// A group DM.
    Group {
        key: String,
        name: String,
        users: Vec<Id>,
    },
    /// Adds messages to a channel and its threads. Returns [`Outcome`].
    Messages {
        channel: Id,
        entries: Vec<Entry>,
    },
    /// Tells clients of a guild channel's newest message. Returns null.
    Finish {
        channel: Id,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct NewUser {
    pub username: String,
    pub display_name: Option<String>,
    pub is_bot: bool,
    pub is_active: bool,
}

/// In bytes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SizeLimits {
    pub body: usize,
    pub file: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Found {
    pub id: Id,
    pub is_deleted: bool,
    /// Whether it is a channel that a member without roles can view.
    pub is_public: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Created {
    pub id: Id,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub imported: u64,
    pub existing: u64,
    pub omissions: Vec<(Id, Omission)>,
}

/// A validated change, for the actor that owns its rows.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    Role {
        guild: Id,
        key: String,
        fields: RoleFields,
    },
    Member {
        guild: Id,
        user: Id,
        nick: Option<String>,
        roles: Vec<Id>,
    },
    Channel {
        guild: Id,
        key: String,
        fields: ChannelFields,
    },
    Direct(Id, Id),
    /// They fit in one commit.
    Messages {
        channel: Id,
        messages: Vec<Prepared>,
    },
    Finish {
        channel: Id,
    },
}

/// An [`Entry`] with its users' profiles.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Prepared {
    pub message: Message,
    pub thread: Option<ThreadRef>,
    pub reactions: Vec<(String, Id)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ExportedGuild {
    pub guild: Guild,
    pub roles: Vec<Role>,
    pub members: Vec<Member>,
    pub channels: Vec<Channel>,
    pub threads: Vec<Channel>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ExportedMessage {
    pub message: Message,
    pub reactions: Vec<(String, User)>,
}

/// A name on one line, of at most `max` characters. `None` if nothing is left of it.
#[must_use]
pub fn clean_name(text: &str, max: usize) -> Option<String> {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let name: String = Vec::from_iter(words).join(" ").chars().take(max).collect();
    (!name.is_empty()).then(|| name.trim_end().to_owned())
}
