//! An actor's newest text messages, so that a reply to one needs no round trip to the database before its commit.
//!
//! Only the actor changes its messages, and a former owner's reply is fenced, so the copies need no check.

use std::collections::VecDeque;
use std::time::Duration;

use seawall_policy::Mono;

use super::decide::RowChange;
use crate::id::Id;
use crate::model::{Message, iso};

/// With the next two limits, an actor keeps about 30 KB at most.
const MESSAGES_MAX: usize = 16;
const CONTENT_BYTES_MAX: usize = 500;
const MENTIONS_MAX: usize = 4;

/// Far below the age at which the history tier can drop a message without the actor.
const AGE_MAX: Duration = Duration::from_secs(600);

/// Oldest first, each with the time of its commit.
#[derive(Default)]
pub(super) struct RecentMessages(VecDeque<(Mono, Box<Message>)>);

impl RecentMessages {
    pub(super) fn record(&mut self, mut message: Box<Message>, now: Mono) {
        let is_text =
            message.attachments.is_empty() && message.embeds.is_empty() && message.components.is_empty();
        if !is_text || message.content.len() > CONTENT_BYTES_MAX || message.mentions.len() > MENTIONS_MAX {
            return;
        }

        message.nonce = None;
        message.referenced_message = None;
        if self.0.len() == MESSAGES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, message));
    }

    /// The message as a read would return it, but without the one that it replies to.
    pub(super) fn find(&self, channel: Id, id: Id, now: Mono) -> Option<Message> {
        let (at, message) =
            self.0.iter().find(|(_, message)| message.id == id && message.channel_id == channel)?;
        (now.since(*at) < AGE_MAX).then(|| Message { timestamp: iso(id.time()), ..Message::clone(message) })
    }

    /// Drops the messages that `rows` may change. Call it before they are written.
    pub(super) fn invalidate(&mut self, rows: &[RowChange]) {
        for row in rows {
            match row {
                RowChange::Reaction(_, id, ..) | RowChange::ReactionRemoved(_, id, ..) => {
                    self.0.retain(|(_, message)| message.id != *id);
                }
                _ => self.0.clear(),
            }
        }
    }
}
