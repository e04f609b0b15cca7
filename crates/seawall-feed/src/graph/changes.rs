//! Tracks the graph's change events, to validate cached reads.
//!
//! `GRAPH.CHANGES` goes first in a pipeline, so every later reply is at least as new as the [`ReadVersion`]
//! it returns. Versions include the graph's incarnation (an id for each start), so those from different
//! instances, or from before a restart, are never compared.

use std::collections::HashMap;

use parking_lot::{RwLock, RwLockReadGuard};
use quick_cache::DefaultHashBuilder;
use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Replies, Value};

use super::{array, next_reply, number};
use crate::error::FeedError;
use crate::id::Id;

/// Maximum changes tracked. On overflow the older half is dropped, which invalidates the reads before it.
const CHANGES_MAX: usize = 32_768;

/// Lists counted for each post: reactions, comments and shares.
pub const COUNTED_LISTS: [&str; 3] = ["liked_by", "has_comment", "shared_by"];
/// A reader's lists that affect a page: blocked users, hidden posts and reactions.
pub const READER_LISTS: [&str; 3] = [APART, "hides", "likes"];
/// The users that block a user, or that the user blocks.
pub const APART: &str = "apart";
/// The list that says whether a reader may see the posts of a locked account.
pub const FOLLOWS: &str = "follows";
/// The list that says whether a share in a feed still exists.
pub const SHARES: &str = "shares";

/// The part of an object that a change affects. Lists that are always read together count as one, and those that no
/// cached read depends on are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChangeTarget {
    /// Its fields, or one of [`COUNTED_LISTS`].
    Object,
    /// The list [`APART`].
    Blocks,
    /// Another of [`READER_LISTS`], or [`FOLLOWS`].
    ReaderLists,
    /// The list [`SHARES`].
    Shares,
}

/// The position in the graph's change stream at which a value was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadVersion {
    incarnation: i64,
    sequence: i64,
}

/// Thread-safe wrapper around a [`ChangeLog`].
#[derive(Debug, Default)]
pub struct ChangeTracker(RwLock<ChangeLog>);

/// The changes received so far.
#[derive(Debug, Default)]
pub struct ChangeLog {
    incarnation: i64,
    /// All changes after this sequence number are known.
    known_since: i64,
    latest: i64,
    /// Sequence number of the latest change to each target. A page looks up about fifty, so SipHash is too slow.
    changes: HashMap<(Id, ChangeTarget), i64, DefaultHashBuilder>,
}

impl ChangeTracker {
    /// Appends a request for the changes since the last reply.
    pub fn request_changes(&self, pipeline: &mut Pipeline) {
        let ChangeLog { incarnation, latest, .. } = *self.log();
        pipeline.command(3).arg("GRAPH.CHANGES");
        pipeline.number(incarnation.unsigned_abs()).number(latest.unsigned_abs());
    }

    /// Applies the reply and returns the version of the later replies in the same pipeline. If the graph
    /// returns an error, returns `None` and invalidates all cached reads.
    pub fn apply_reply(&self, replies: &mut Replies<'_>) -> Option<ReadVersion> {
        let parsed = parse_reply(replies);
        let mut log = self.0.write();
        let Ok((version, changes)) = parsed else {
            *log = ChangeLog::default();
            return None;
        };
        log.apply(version, changes);
        Some(version)
    }

    /// Locks the log for validating cached reads.
    pub fn log(&self) -> RwLockReadGuard<'_, ChangeLog> {
        self.0.read()
    }
}

impl ChangeLog {
    /// The newest version known. Whatever is read from now on is at least as new.
    #[must_use]
    pub fn version(&self) -> ReadVersion {
        ReadVersion { incarnation: self.incarnation, sequence: self.latest }
    }

    /// Whether the log shows that none of `targets` has changed since `version`.
    #[must_use]
    pub fn is_unchanged(
        &self,
        version: ReadVersion,
        targets: impl IntoIterator<Item = (Id, ChangeTarget)>,
    ) -> bool {
        let is_after = |key| self.changes.get(&key).is_some_and(|change| *change > version.sequence);
        version.incarnation == self.incarnation
            && version.sequence >= self.known_since
            && (version.sequence >= self.latest || !targets.into_iter().any(is_after))
    }

    /// Applies one reply. Replies may arrive out of order.
    fn apply(&mut self, to: ReadVersion, changes: Option<Vec<Option<(Id, ChangeTarget)>>>) {
        if to.incarnation != self.incarnation {
            *self = ChangeLog {
                incarnation: to.incarnation,
                known_since: to.sequence,
                latest: to.sequence,
                changes: HashMap::default(),
            };
        }
        let previous = self.latest;
        self.latest = previous.max(to.sequence);
        let Some(changes) = changes else {
            return self.truncate(to.sequence);
        };
        let first = to.sequence - changes.len() as i64;
        if first > previous {
            // Another incarnation replied since this request was sent, so the changes in between are unknown.
            self.truncate(first);
        }
        for (sequence, key) in (first + 1..).zip(changes).filter(|(sequence, _)| *sequence > previous) {
            if let Some(key) = key {
                self.changes.insert(key, sequence);
            }
        }
        if self.changes.len() > CHANGES_MAX {
            self.truncate(self.known_since.midpoint(self.latest));
        }
    }

    /// Drops old changes, which invalidates all reads older than `before`.
    fn truncate(&mut self, before: i64) {
        self.known_since = self.known_since.max(before);
        self.changes.retain(|_, sequence| *sequence > before);
    }
}

type ChangesReply = (ReadVersion, Option<Vec<Option<(Id, ChangeTarget)>>>);

fn parse_reply(replies: &mut Replies<'_>) -> Result<ChangesReply, FeedError> {
    array(replies)?;
    let version = ReadVersion { incarnation: number(replies)?, sequence: number(replies)? };
    let Value::Array(len) = next_reply(replies)? else { return Ok((version, None)) };
    let change = |_| {
        let id = Id::try_from(number(replies)?).ok();
        let target = match next_reply(replies)? {
            Value::Null => Some(ChangeTarget::Object),
            list => match list.text().unwrap_or_default() {
                name if COUNTED_LISTS.contains(&name) => Some(ChangeTarget::Object),
                APART => Some(ChangeTarget::Blocks),
                name if name == FOLLOWS || READER_LISTS.contains(&name) => Some(ChangeTarget::ReaderLists),
                SHARES => Some(ChangeTarget::Shares),
                _ => None,
            },
        };
        Ok(id.zip(target))
    };
    Ok((version, Some((0..len / 2).map(change).collect::<Result<_, FeedError>>()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;

    fn apply(tracker: &ChangeTracker, reply: &str) -> ReadVersion {
        tracker.apply_reply(&mut Replies::new(reply.replace(' ', "\r\n").as_bytes())).unwrap()
    }

    fn is_unchanged(tracker: &ChangeTracker, version: ReadVersion, key: (Id, ChangeTarget)) -> bool {
        tracker.log().is_unchanged(version, [key])
    }

    #[test]
    fn read_stays_valid_until_its_target_changes() {
        let tracker = ChangeTracker::default();
        let (post, liked) = ((id(7), ChangeTarget::Object), (id(7), ChangeTarget::ReaderLists));
        let first = apply(&tracker, "*3 :5 :10 $-1 ");
        assert!(is_unchanged(&tracker, first, post));
        // Two lists of the object change, but not the object itself.
        let second = apply(&tracker, "*3 :5 :12 *4 :7 $6 shares :7 $5 likes ");
        assert!(is_unchanged(&tracker, first, post));
        assert!(!is_unchanged(&tracker, first, liked) && is_unchanged(&tracker, second, liked));
        let third = apply(&tracker, "*3 :5 :14 *4 :7 $-1 :9 $8 authored ");
        assert!(!is_unchanged(&tracker, second, post) && is_unchanged(&tracker, third, post));
        // An earlier reply arrives late.
        apply(&tracker, "*3 :5 :11 *2 :7 $5 likes ");
        assert!(!is_unchanged(&tracker, second, post) && is_unchanged(&tracker, third, liked));
        apply(&tracker, "*3 :5 :15 *2 :7 $8 liked_by ");
        assert!(!is_unchanged(&tracker, third, post), "a count is part of the post");
    }

    #[test]
    fn gap_or_new_incarnation_invalidates_all_reads() {
        let (tracker, post) = (ChangeTracker::default(), (id(7), ChangeTarget::Object));
        let first = apply(&tracker, "*3 :5 :10 $-1 ");
        let second = apply(&tracker, "*3 :5 :99 $-1 ");
        assert!(!is_unchanged(&tracker, first, post) && is_unchanged(&tracker, second, post));
        let other = apply(&tracker, "*3 :6 :99 $-1 ");
        assert!(!is_unchanged(&tracker, second, post) && is_unchanged(&tracker, other, post));
        // The first incarnation again, replying to requests sent at 99 and 101 before the other one replied.
        let first = apply(&tracker, "*3 :5 :100 *2 :9 $-1 ");
        apply(&tracker, "*3 :5 :102 *2 :9 $-1 ");
        assert!(!is_unchanged(&tracker, first, post), "change 101 was never received");
        let other = apply(&tracker, "*3 :6 :99 $-1 ");
        assert_eq!(tracker.apply_reply(&mut Replies::new(b"-ERR unknown command\r\n")), None);
        assert!(!is_unchanged(&tracker, other, post), "an error reply invalidates all reads");
    }

    #[test]
    fn change_log_is_bounded() {
        let tracker = ChangeTracker::default();
        let first = apply(&tracker, "*3 :5 :0 $-1 ");
        let total = CHANGES_MAX as i64 + 1;
        let changes: String = (1..=total).map(|n| format!(":{n} $-1 ")).collect();
        let last = apply(&tracker, &format!("*3 :5 :{total} *{} {changes}", 2 * total));
        assert!(tracker.log().changes.len() <= CHANGES_MAX / 2 + 1);
        let untouched = (id(1 << 20), ChangeTarget::Object);
        assert!(!is_unchanged(&tracker, first, untouched) && is_unchanged(&tracker, last, untouched));
    }
}
