//! What is said to the feed cache, and what it says. All of it serialises: in one process it is handed over as it is,
//! between machines it will be sent to the member of the ring that a reader belongs to.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::id::Id;
use crate::time::Timestamp;

/// A post in somebody's feed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The post.
    pub post: Id,
    /// Whose.
    pub author: Id,
    /// Who shared it; nobody where it is here for its author.
    pub by: Option<Id>,
    /// When it was posted or shared.
    pub at: Timestamp,
    /// What the ranker thought of it; higher is better, and only within one feed.
    pub score: f32,
}

impl Entry {
    /// Sorts newest first. The id decides only between equal times, which imported and older data can have.
    #[must_use]
    pub fn newest_first(&self) -> Reverse<(Timestamp, Id)> {
        Reverse((self.at, self.post))
    }
}

/// By what a feed is in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// A model.
    Ranked,
    /// What a model thought earlier, because it could not be asked.
    Cached,
    /// Time.
    #[default]
    Latest,
}

/// A feed as it was made from the graph.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Built {
    /// Best first.
    pub entries: Vec<Entry>,
    /// By what.
    pub order: Order,
    /// The version of the model.
    pub model: u64,
    /// When, in seconds since 1970.
    pub at: u32,
    /// A part of the graph could not be asked: posts may be missing.
    pub is_partial: bool,
    /// How many people the reader follows.
    pub follows: u32,
    /// Those of them with so many followers that their posts are not brought here: whoever reads looks for newer ones.
    pub celebrities: Vec<Id>,
}

/// Asks for the best posts of a reader's feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// Whose feed.
    pub reader: Id,
    /// At most so many.
    pub max: u32,
    /// So many of them will be shown, as far as they are still there.
    pub shown: u32,
    /// Marks of posts that were shown on earlier pages ([`mark`]), ascending.
    pub not: Vec<u64>,
    /// Nothing newer than this, in seconds since 1970: what comes while somebody turns pages is for the next visit.
    pub until: u32,
    /// By time, whatever a model thinks.
    pub by_time: bool,
}

/// What there is of a feed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Page {
    /// The best of those asked for.
    pub entries: Vec<Entry>,
    /// Whether there are others behind them.
    pub more: bool,
    /// By what they are in order.
    pub order: Order,
    /// The version of the model.
    pub model: u64,
    /// When the feed was made, in seconds since 1970.
    pub built_at: u32,
    /// It should be made anew, by whoever is told so.
    pub is_due: bool,
    /// See [`Built::is_partial`].
    pub is_partial: bool,
    /// Posts of some people are left out, because the reader follows so many.
    pub sampled: bool,
    /// See [`Built::celebrities`].
    pub celebrities: Vec<Id>,
}

/// A feed is about to be made.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Begun {
    /// To be shown when it is ready.
    pub build: u64,
    /// What was there before, for its scores.
    pub before: Vec<Entry>,
    /// Posts the reader was shown lately.
    pub shown: Vec<Id>,
}

/// A new post for some readers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Push {
    /// The post.
    pub entry: Entry,
    /// For whom. Those without a feed here need none: theirs is made when they come.
    pub readers: Vec<Id>,
    /// Which of them.
    pub to: Audience,
}

/// Which readers a post is brought to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    /// All that are active.
    All,
    /// Those who are reading now; the others come later.
    Online,
}

/// What became of a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pushed {
    /// Feeds that have it now.
    pub delivered: u32,
    /// Readers that are active, and not among the audience.
    pub others: u32,
}

/// What a page remembers of a post: 40 of the bits that the graph drew at random.
#[must_use]
pub fn mark(post: Id) -> u64 {
    post.get() & MARK_MAX
}

/// The highest mark.
pub const MARK_MAX: u64 = (1 << 40) - 1;

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn survives<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(message: &T) {
        let sent = serde_json::to_vec(message).unwrap();
        assert_eq!(&serde_json::from_slice::<T>(&sent).unwrap(), message);
    }

    #[test]
    fn messages_survive_being_sent() {
        let id = |n: u64| Id::try_from(n).unwrap();
        let entry =
            Entry { post: id(1), author: id(2), by: Some(id(3)), at: Timestamp::new(4, 5), score: 0.5 };
        survives(&Look { reader: id(1), max: 25, shown: 20, not: vec![7], until: 9, by_time: true });
        survives(&Built { entries: vec![entry], celebrities: vec![id(5)], ..Built::default() });
        survives(&Begun { build: 1, before: vec![entry], shown: vec![id(1)] });
        survives(&Push { entry, readers: vec![id(1)], to: Audience::Online });
        survives(&Pushed { delivered: 1, others: 2 });
        survives(&Page {
            entries: vec![entry],
            more: true,
            order: Order::Ranked,
            model: 3,
            built_at: 4,
            is_due: true,
            is_partial: false,
            sampled: false,
            celebrities: vec![],
        });
    }

    #[test]
    fn an_entry_takes_40_bytes() {
        assert_eq!(size_of::<Entry>(), 40);
    }
}
