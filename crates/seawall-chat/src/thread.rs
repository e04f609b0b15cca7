//! Threads: channels inside a text channel.
//!
//! A thread has its parent's permissions, and its events are addressed to those that can view the parent. So a
//! session's view lists no threads, and creating one changes no view. That is why there are no private threads.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::event::EventKind;
use crate::id::Id;
use crate::model::{Channel, extended, parse_timestamp};
use crate::state::GuildState;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Thread {
    #[serde(flatten)]
    pub channel: Channel,
    /// Its creator.
    pub owner_id: Id,
    #[serde(rename = "thread_metadata")]
    pub metadata: ThreadMetadata,
    /// Messages sent, including those deleted since.
    pub message_count: u64,
    /// When each member joined.
    #[serde(skip)]
    pub members: BTreeMap<Id, String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ThreadMetadata {
    pub archived: bool,
    /// Minutes without activity after which it is archived.
    pub auto_archive_duration: u32,
    /// When it was created, archived or unarchived, or its duration was changed.
    pub archive_timestamp: String,
    pub locked: bool,
    pub create_timestamp: String,
}

/// A change to the threads of a channel, or to one thread.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThreadRequest {
    /// Starts a thread. One that starts from a message takes that message's id.
    Start {
        message: Option<Id>,
        name: String,
        auto_archive_duration: u32,
        rate_limit_per_user: u32,
    },
    SetMember {
        user: Id,
        is_member: bool,
    },
}

impl Thread {
    #[must_use]
    pub fn parent(&self) -> Id {
        self.channel.parent_id.unwrap_or_default()
    }

    /// The thread object; with `member`, if `user` has joined.
    #[must_use]
    pub fn json(&self, user: Option<Id>) -> Value {
        let counts = json!({ "member_count": self.members.len(), "total_message_sent": self.message_count });
        let mut thread = extended(self, counts);
        if let Some(member) = user.and_then(|user| self.member_json(user)) {
            thread["member"] = member;
        }
        thread
    }

    #[must_use]
    pub fn member_json(&self, user: Id) -> Option<Value> {
        let joined = self.members.get(&user)?;
        Some(json!({ "id": self.channel.id, "user_id": user, "join_timestamp": joined, "flags": 0 }))
    }

    /// When it is archived unless there is activity; `None` if it is archived already.
    #[must_use]
    pub fn archive_due(&self) -> Option<Wall> {
        let changed = parse_timestamp(&self.metadata.archive_timestamp);
        let active = changed.max(self.channel.last_message_id.map(Id::time))?;
        let duration = i64::from(self.metadata.auto_archive_duration) * 60_000;
        (!self.metadata.archived).then(|| Wall(active.0.saturating_add(duration)))
    }
}

#[derive(Deserialize)]
struct MembersUpdate {
    id: Id,
    #[serde(default)]
    added_members: Vec<AddedMember>,
    #[serde(default)]
    removed_member_ids: Vec<Id>,
}

#[derive(Deserialize)]
struct AddedMember {
    user_id: Id,
    join_timestamp: String,
}

impl GuildState {
    /// A channel or a thread.
    #[must_use]
    pub fn channel_or_thread(&self, id: Id) -> Option<&Channel> {
        self.channels.get(&id).or_else(|| self.threads.get(&id).map(|thread| &thread.channel))
    }

    /// The channel whose permissions and audience apply in `id`: a thread's parent, or else `id` itself.
    #[must_use]
    pub fn parent_or_self(&self, id: Id) -> Id {
        self.threads.get(&id).map_or(id, Thread::parent)
    }

    pub fn threads_in(&self, channel: Id) -> impl Iterator<Item = &Thread> {
        self.threads.values().filter(move |thread| thread.parent() == channel)
    }

    /// The threads that are not archived and that `user` can view.
    pub fn active_threads(&self, user: Id) -> impl Iterator<Item = &Thread> {
        self.threads.values().filter(move |t| !t.metadata.archived && self.can_view(user, t.parent()))
    }

    /// Records a new message. Idempotent, because the messages of a channel come in id order.
    pub(crate) fn record_message(&mut self, channel: Id, message: Id) {
        let id = Some(message);
        if let Some(channel) = self.channels.get_mut(&channel) {
            channel.last_message_id = channel.last_message_id.max(id);
        } else if let Some(thread) = self.threads.get_mut(&channel).filter(|t| t.channel.last_message_id < id)
        {
            thread.channel.last_message_id = id;
            thread.message_count += 1;
        }
    }

    /// Applies one of the events whose names start with `THREAD_`.
    pub(crate) fn apply_thread_event(&mut self, t: EventKind, d: &str) -> serde_json::Result<()> {
        if matches!(t, EventKind::ThreadCreate | EventKind::ThreadUpdate) {
            let mut thread: Thread = serde_json::from_str(d)?;
            thread.members = self.threads.remove(&thread.channel.id).map(|t| t.members).unwrap_or_default();
            self.threads.insert(thread.channel.id, thread);
            return Ok(());
        }
        let update: MembersUpdate = serde_json::from_str(d)?;
        if t == EventKind::ThreadDelete {
            self.threads.remove(&update.id);
        } else if let Some(thread) = self.threads.get_mut(&update.id) {
            thread.members.extend(update.added_members.into_iter().map(|m| (m.user_id, m.join_timestamp)));
            thread.members.retain(|user, _| !update.removed_member_ids.contains(user));
        }
        Ok(())
    }
}
