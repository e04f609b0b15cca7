//! What every format is read into. As JSON, it is Seawall's own format. A *key* is an id of the source.

use std::collections::{BTreeMap, BTreeSet};

use seawall_chat::id::Id;
use seawall_chat::import::{Entry, ThreadRef};
use seawall_chat::model::Role;
use seawall_chat::permissions::Permissions;
use serde::{Deserialize, Serialize};

/// The file with the [`Manifest`].
pub(super) const MANIFEST: &str = "seawall-chat.json";
pub(super) const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest<T> {
    pub(super) version: u32,
    pub(super) outline: T,
}

/// An export without its messages.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outline {
    /// `None` if there are only DMs.
    pub(super) guild: Option<Guild>,
    pub(super) people: BTreeMap<String, Person>,
    /// Without `@everyone`.
    pub(super) roles: Vec<Role>,
    /// A category precedes its channels.
    pub(super) channels: Vec<Channel>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Guild {
    pub(super) key: String,
    pub(super) name: String,
    pub(super) everyone: Permissions,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Person {
    pub(super) name: String,
    pub(super) display_name: Option<String>,
    pub(super) is_bot: bool,
    pub(super) is_active: bool,
    pub(super) is_member: bool,
    pub(super) nick: Option<String>,
    pub(super) roles: Vec<Id>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    #[default]
    Text,
    Voice,
    Category,
    Direct,
    Group,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Channel {
    pub(super) key: String,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) topic: Option<String>,
    pub(super) category: Option<String>,
    pub(super) nsfw: bool,
    pub(super) slow_seconds: u32,
    /// Whether the source says that it is hidden from members without roles.
    pub(super) is_private: bool,
    pub(super) overwrites: Vec<Overwrite>,
    /// The people of a DM or a group DM, or the members of a channel.
    pub(super) people: BTreeSet<String>,
    pub(super) parts: Vec<Part>,
    /// Counted by the first pass.
    #[serde(skip)]
    pub(super) messages: u64,
    /// The threads that the guild has room for, chosen by the first pass.
    #[serde(skip)]
    pub(super) threads: BTreeSet<Id>,
    /// Pinned messages that may not say so themselves.
    #[serde(skip)]
    pub(super) pins: BTreeSet<Id>,
}

/// A file of messages.
#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) path: String,
    /// The thread that all of them are in.
    pub(super) thread: Option<ThreadRef>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Overwrite {
    pub(super) subject: Subject,
    pub(super) allow: Permissions,
    pub(super) deny: Permissions,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Subject {
    Everyone,
    Role(Id),
    Person(String),
}

/// A message with the source's ids. Its text mentions people, roles and channels by their keys.
pub(super) type Record = Entry<String, FileRef>;

#[derive(Serialize, Deserialize)]
pub(super) struct FileRef {
    pub(super) name: String,
    pub(super) description: Option<String>,
    /// Its name in the export.
    pub(super) path: Option<String>,
    /// Where it can be downloaded otherwise. It may contain a token.
    pub(super) url: Option<String>,
    pub(super) size: u64,
}

impl Channel {
    pub(super) fn deny(&mut self, subject: Subject, deny: Permissions) {
        self.overwrites.push(Overwrite { subject, allow: Permissions::NONE, deny });
    }

    /// Lets those of its people view it whose key passes `filter`.
    pub(super) fn admit(&mut self, filter: impl Fn(&str) -> bool) {
        for key in self.people.iter().filter(|key| filter(key.as_str())) {
            let subject = Subject::Person(key.clone());
            self.overwrites.push(Overwrite {
                subject,
                allow: Permissions::VIEW_CHANNEL,
                deny: Permissions::NONE,
            });
        }
    }
}
