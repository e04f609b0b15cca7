//! Chat clients for drills: a [`listener`] holds a gateway session like a stock client library, a [`sender`]
//! posts messages over REST, and [`tally`] compares the delivered messages with the stored history.

pub mod listener;
pub mod sender;
pub mod tally;

/// The fields of a chat message that drills check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChatMessage {
    pub channel: u64,
    /// The message id, which increases within a channel.
    pub id: u64,
    /// The text, unique within a run.
    pub content: String,
}

impl ChatMessage {
    /// Parses a message object.
    #[must_use]
    pub fn from_json(message: &serde_json::Value) -> Option<ChatMessage> {
        let id = |field: &str| message[field].as_str()?.parse().ok();
        Some(ChatMessage {
            channel: id("channel_id")?,
            id: id("id")?,
            content: message["content"].as_str()?.to_owned(),
        })
    }
}
