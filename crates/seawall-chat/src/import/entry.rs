//! A message to import, its id, and the limits on its parts.

use std::collections::HashSet;

use seawall_policy::Wall;
use seawall_policy::placement::hash;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::bots::formats;
use crate::form::Form;
use crate::id::Id;
use crate::model::{Emoji, Message};
use crate::owner::limits::Limits;
use crate::{attachments, rich};

/// Attachments of one message.
pub const FILES_MAX: usize = attachments::ATTACHMENTS_MAX;
/// Reactions to one message. Each is a statement of the message's commit.
const REACTIONS_MAX: usize = 900;
/// Text, embeds and components as JSON. The event of a reply must have room for them.
const BYTES_MAX: usize = 80 << 10;
/// The bits of an id below its time.
const SEQUENCE_MASK: u64 = (1 << 22) - 1;

/// The id in `channel` of the message or thread that has the snowflake `source`.
///
/// It keeps the time. The other bits are shifted by an amount that depends on the channel, because the search index and
/// the threads need ids that differ between channels, also between two copies of one.
#[must_use]
pub fn message_id(channel: Id, source: Id) -> Id {
    let shifted = source.0.wrapping_add(hash::of(&channel.0.to_be_bytes()));
    Id((source.0 & !SEQUENCE_MASK) | (shifted & SEQUENCE_MASK))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Author<U> {
    User(U),
    /// The name of a sender that has no account.
    Webhook(String),
}

/// A thread, which is created with its first message. If it starts from a message, it has that one's id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadRef {
    pub id: Id,
    pub name: String,
}

/// A message. `U` identifies a user and `F` a file: in a request, by an id and by the response to an upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Entry<U = Id, F = Value> {
    pub id: Id,
    pub author: Author<U>,
    pub content: String,
    pub edited_at: Option<String>,
    pub is_pinned: bool,
    pub reply_to: Option<Id>,
    pub thread: Option<ThreadRef>,
    pub flags: u64,
    pub embeds: Vec<Value>,
    pub components: Vec<Value>,
    /// Each emoji with one user.
    pub reactions: Vec<(String, U)>,
    pub files: Vec<F>,
}

/// What of a message is not imported, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Omission {
    #[error("message dated in the future")]
    Future,
    #[error("message of more than 80 KiB")]
    TooLarge,
    #[error("message by a deleted account")]
    DeletedAuthor,
    #[error("message in a deleted thread")]
    DeletedThread,
    #[error("message older than its author's retention period")]
    Expired,
    #[error("reaction by a deleted or unknown account")]
    DeletedReactor,
    #[error("reaction with a custom emoji")]
    CustomEmoji,
    #[error("reactions beyond 900, or beyond 20 emoji")]
    Reactions,
    #[error("invalid or excess part of an embed or component")]
    RichPart,
    #[error("pin beyond the channel's limit")]
    Pin,
    #[error("thread beyond the limit; its message became a reply")]
    Thread,
}

impl<U, F> Entry<U, F> {
    /// A message with only text.
    pub fn new(id: Id, author: Author<U>, content: String) -> Self {
        Entry {
            id,
            author,
            content,
            edited_at: None,
            is_pinned: false,
            reply_to: None,
            thread: None,
            flags: 0,
            embeds: Vec::new(),
            components: Vec::new(),
            reactions: Vec::new(),
            files: Vec::new(),
        }
    }
}

impl Entry {
    /// Removes the parts that cannot be stored, and returns what it removed.
    ///
    /// # Errors
    /// The message cannot be stored at all.
    pub fn clean(&mut self, now: Wall) -> Result<Vec<Omission>, Omission> {
        // The guild's later messages would get ids after it.
        if self.id.time() > now {
            return Err(Omission::Future);
        }

        self.content.retain(|c| c != '\0');
        self.flags &= Message::COMPONENTS_V2;
        let mut omissions = self.clean_reactions();
        omissions.extend(self.clean_rich_parts());

        let json = serde_json::to_vec(&(&self.content, &self.embeds, &self.components));
        if json.is_ok_and(|json| json.len() <= BYTES_MAX) { Ok(omissions) } else { Err(Omission::TooLarge) }
    }

    fn clean_reactions(&mut self) -> Vec<Omission> {
        let mut omissions = Vec::new();
        let mut seen = HashSet::new();
        let mut kinds = HashSet::new();
        for (emoji, user) in std::mem::take(&mut self.reactions) {
            let has_room = kinds.contains(&emoji) || kinds.len() < Limits::default().emoji_max;
            if !Emoji::is_valid(&emoji) {
                omissions.push(Omission::CustomEmoji);
            } else if !has_room || self.reactions.len() == REACTIONS_MAX {
                omissions.push(Omission::Reactions);
            } else if seen.insert((emoji.clone(), user)) {
                kinds.insert(emoji.clone());
                self.reactions.push((emoji, user));
            }
        }

        omissions.dedup();
        omissions
    }

    fn clean_rich_parts(&mut self) -> Option<Omission> {
        if self.embeds.is_empty() && self.components.is_empty() {
            return None;
        }

        let mut embeds = self.embeds.clone();
        formats::fit(&mut embeds);
        let is_shortened = embeds != self.embeds;

        let mut form = Form::new(json!({ "embeds": embeds, "components": self.components })).ok()?;
        self.embeds = rich::embeds(&mut form).unwrap_or_default();
        self.components = rich::components(&mut form).unwrap_or_default();
        (is_shortened || form.finish().is_err()).then_some(Omission::RichPart)
    }
}
