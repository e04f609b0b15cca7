//! Requests and responses of the feed cache. In one process they are passed by value; all are serialisable so
//! that they can be sent to a remote cache node.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::Id;
use crate::time::Timestamp;

/// A reference to a post in a feed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub post: Id,
    pub author: Id,
    /// The sharer, or `None` if the entry comes from the author.
    pub shared_by: Option<Id>,
    /// When it was posted or shared.
    pub at: Timestamp,
    /// Ranking score. Higher is better; comparable only within one feed.
    pub score: f32,
}

impl Entry {
    /// An entry that has not been ranked.
    #[must_use]
    pub fn new(post: Id, author: Id, shared_by: Option<Id>, at: Timestamp) -> Entry {
        Entry { post, author, shared_by, at, score: 0.0 }
    }

    /// Sorts newest first. The id decides only between equal times, which imported and older data can have.
    #[must_use]
    pub fn newest_first(&self) -> Reverse<(Timestamp, Id)> {
        Reverse((self.at, self.post))
    }
}

/// How a feed is ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// By the ranking model.
    Ranked,
    /// By earlier scores, because the ranker was unavailable.
    Cached,
    /// Chronologically.
    #[default]
    Latest,
}

/// A feed built from the graph.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct BuiltFeed {
    /// Best first.
    pub entries: Vec<Entry>,
    pub order: Order,
    /// Version of the ranking model.
    pub model: u64,
    /// Build time, in Unix seconds.
    pub at: u32,
    /// Part of the graph was unavailable, so posts may be missing.
    pub is_partial: bool,
    /// Number of users the reader follows.
    pub follows: u32,
    /// The followed users that it was built from, sorted.
    pub sources: Vec<Id>,
    /// Followed users with too many followers for fan-out. Their newer posts are fetched at read time.
    pub celebrities: Vec<Id>,
    /// The users that the reader mutes, sorted.
    pub muted: Vec<Id>,
}

impl BuiltFeed {
    /// Whether the reader mutes the entry's author or sharer.
    pub(crate) fn is_muted(&self, entry: &Entry) -> bool {
        [Some(entry.author), entry.shared_by]
            .iter()
            .flatten()
            .any(|user| self.muted.binary_search(user).is_ok())
    }
}

/// Requests a page of a reader's feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuery {
    pub reader: Id,
    /// Maximum entries to return.
    pub max: u32,
    /// How many of the entries will be shown, if their posts still exist.
    pub shown: u32,
    /// Sorted [`fingerprint`]s of the posts shown on earlier pages.
    pub exclude: Vec<u64>,
    /// Excludes entries newer than this, in Unix seconds, so that posts arriving during pagination wait for
    /// the next visit.
    pub until: u32,
    /// Sorts chronologically instead of by score.
    pub by_time: bool,
}

/// A page of entries from the cache.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CachePage {
    /// The best matching entries.
    pub entries: Vec<Entry>,
    /// Whether more entries follow.
    pub more: bool,
    pub order: Order,
    /// Version of the ranking model.
    pub model: u64,
    /// When the feed was built, in Unix seconds.
    pub built_at: u32,
    /// The caller should start a rebuild.
    pub needs_rebuild: bool,
    /// More posts arrived than the feed retains, so the caller should wait for that rebuild.
    pub has_gap: bool,
    /// See [`BuiltFeed::is_partial`].
    pub is_partial: bool,
    /// Some posts are omitted because the reader follows too many users.
    pub sampled: bool,
    /// See [`BuiltFeed::celebrities`].
    pub celebrities: Vec<Id>,
}

/// Returned when a feed build starts.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct BuildContext {
    /// Build id, to pass back with the result.
    pub build: u64,
    /// The previous entries, whose scores are the ranking fallback.
    pub previous: Vec<Entry>,
    /// Posts recently shown to the reader.
    pub shown: Vec<Id>,
}

/// Delivers a new post to a set of readers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Push {
    pub entry: Entry,
    /// The recipients. Those without a cached feed are skipped; their feeds are built on demand.
    pub readers: Vec<Id>,
    /// Which of the recipients to deliver to now.
    pub to: Audience,
}

/// Which readers a push delivers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    /// All active readers: those with a cached feed.
    All,
    /// Only users that read their feed in the last 15 minutes. The rest get the post later.
    Online,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PushResult {
    /// Feeds that received the post.
    pub delivered: u32,
    /// Active readers skipped because they are outside the audience.
    pub deferred: u32,
}

/// Returns the 40 random bits of a post id that cursors store.
#[must_use]
pub fn fingerprint(post: Id) -> u64 {
    post.get() & FINGERPRINT_MAX
}

pub const FINGERPRINT_MAX: u64 = (1 << 40) - 1;

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::id::id;

    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(message: &T) {
        let sent = serde_json::to_vec(message).unwrap();
        assert_eq!(&serde_json::from_slice::<T>(&sent).unwrap(), message);
    }

    #[test]
    fn messages_round_trip_through_json() {
        let entry = Entry {
            post: id(1),
            author: id(2),
            shared_by: Some(id(3)),
            at: Timestamp::new(4, 5),
            score: 0.5,
        };
        assert_round_trip(&PageQuery {
            reader: id(1),
            max: 25,
            shown: 20,
            exclude: vec![7],
            until: 9,
            by_time: true,
        });
        assert_round_trip(&BuiltFeed {
            entries: vec![entry],
            celebrities: vec![id(5)],
            ..BuiltFeed::default()
        });
        assert_round_trip(&BuildContext { build: 1, previous: vec![entry], shown: vec![id(1)] });
        assert_round_trip(&Push { entry, readers: vec![id(1)], to: Audience::Online });
        assert_round_trip(&PushResult { delivered: 1, deferred: 2 });
        assert_round_trip(&CachePage {
            entries: vec![entry],
            more: true,
            order: Order::Ranked,
            model: 3,
            built_at: 4,
            needs_rebuild: true,
            has_gap: false,
            is_partial: false,
            sampled: false,
            celebrities: vec![],
        });
    }

    #[test]
    fn entry_is_40_bytes() {
        assert_eq!(size_of::<Entry>(), 40);
    }
}
