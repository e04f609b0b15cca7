//! Search queries and results, serializable for forwarding between processes.

use serde::{Deserialize, Serialize};

use crate::id::Id;

/// Values of the `has` filter. Files, stickers and polls are never stored, so those filters are accepted but
/// match nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Has {
    /// A URL in the content.
    Link,
    Embed,
    /// Any file.
    File,
    /// An image, as a file or in an embed.
    Image,
    /// A video, as a file or in an embed.
    Video,
    /// An audio file.
    Sound,
    Sticker,
    Poll,
    /// A forwarded message.
    Snapshot,
}

impl Has {
    /// Every value with its name in the API.
    pub const ALL: [(&'static str, Has); 9] = [
        ("link", Has::Link),
        ("embed", Has::Embed),
        ("file", Has::File),
        ("image", Has::Image),
        ("video", Has::Video),
        ("sound", Has::Sound),
        ("sticker", Has::Sticker),
        ("poll", Has::Poll),
        ("snapshot", Has::Snapshot),
    ];
}

/// Values of the `author_type` filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthorType {
    User,
    Bot,
    /// An incoming webhook. Responses to interactions count as their bot's.
    Webhook,
}

impl AuthorType {
    /// Every value with its name in the API.
    pub const ALL: [(&'static str, AuthorType); 3] =
        [("user", AuthorType::User), ("bot", AuthorType::Bot), ("webhook", AuthorType::Webhook)];
}

/// Order of the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    #[default]
    Newest,
    Oldest,
    /// Highest score first, with ties broken by newest.
    Relevance,
}

/// A search query. All filters must match; within a list of ids, any one suffices.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    pub guild: Id,
    /// The channels to search, limited to those whose history the user can read. An empty list matches
    /// nothing.
    pub channels: Vec<Id>,
    /// Words that must all occur. Empty matches any message.
    pub content: String,
    /// The author is one of these users.
    pub authors: Vec<Id>,
    pub author_types: Vec<AuthorType>,
    /// The author has none of these types.
    pub author_types_not: Vec<AuthorType>,
    /// Mentions one of these users.
    pub mentions: Vec<Id>,
    /// Has all of these.
    pub has: Vec<Has>,
    /// Has none of these.
    pub has_not: Vec<Has>,
    /// Only pinned, or only unpinned, messages.
    pub pinned: Option<bool>,
    /// Exclusive lower bound of the message id.
    pub min_id: Option<Id>,
    /// Exclusive upper bound of the message id.
    pub max_id: Option<Id>,
    /// Page size.
    pub limit: usize,
    /// Number of results to skip.
    pub offset: usize,
    pub sort: Sort,
}

/// A matching message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    pub channel: Id,
    pub message: Id,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Hits {
    /// Total number of matches.
    pub total: usize,
    /// The requested page, in order.
    pub page: Vec<Hit>,
}
