//! Caches the engagement counts that ranking needs. A burst of posts rebuilds the feeds of all their readers, which have
//! many candidates in common.
//!
//! The change log validates the counts. They affect the order of a feed, never which posts it has.

use quick_cache::sync::Cache;
use seawall_policy::Mono;

use super::CACHE_TTL;
use crate::graph::changes::{ChangeLog, ChangeTarget, ReadVersion};
use crate::id::Id;

/// Capacity: the candidates of over a hundred full feeds that have none in common.
const POSTS_MAX: usize = 65_536;

/// A post's reactions, comments and shares.
pub(crate) type Engagement = [u32; 3];

#[derive(Clone, Copy)]
struct CachedEngagement {
    counts: Engagement,
    version: ReadVersion,
    expires_at: Mono,
}

pub(super) struct EngagementCache(Cache<Id, CachedEngagement>);

/// The cached counts of some posts, to be completed from the graph.
pub(crate) struct EngagementLookup<'a> {
    cache: &'a EngagementCache,
    posts: Vec<(Id, Option<CachedEngagement>)>,
    /// Counts that are read after the lookup are at least as new.
    version: ReadVersion,
    expires_at: Mono,
}

impl EngagementCache {
    pub(super) fn new() -> EngagementCache {
        EngagementCache(Cache::new(POSTS_MAX))
    }

    pub(super) fn clear(&self) {
        self.0.clear();
    }

    /// `version` is the change log's current one. The hits are yet to be validated.
    pub(super) fn lookup(&self, posts: &[Id], version: ReadVersion, now: Mono) -> EngagementLookup<'_> {
        let find = |post: &Id| (*post, self.0.get(post).filter(|cached| now < cached.expires_at));
        let posts = posts.iter().map(find).collect();
        EngagementLookup { cache: self, posts, version, expires_at: now + CACHE_TTL }
    }
}

impl EngagementLookup<'_> {
    pub(super) fn has_hits(&self) -> bool {
        self.posts.iter().any(|(_, cached)| cached.is_some())
    }

    pub(super) fn drop_changed(&mut self, log: &ChangeLog) {
        self.version = log.version();
        for (post, cached) in &mut self.posts {
            let target = (*post, ChangeTarget::Object);
            *cached = cached.filter(|hit| log.is_unchanged(hit.version, [target]));
        }
    }

    pub(super) fn drop_hits(&mut self) {
        for (_, cached) in &mut self.posts {
            *cached = None;
        }
    }

    pub(crate) fn missing(&self) -> Vec<Id> {
        self.posts.iter().filter(|(_, cached)| cached.is_none()).map(|(post, _)| *post).collect()
    }

    /// Returns the counts of all posts, given each list's counts of the missing ones. A list that could not be read is
    /// empty: it counts as zero, and nothing is cached.
    pub(crate) fn complete(self, lists: &[Vec<u32>; 3]) -> Vec<Engagement> {
        let mut lists = lists.each_ref().map(|list| list.iter().copied());
        let mut all = Vec::with_capacity(self.posts.len());
        for (post, cached) in self.posts {
            if let Some(hit) = cached {
                all.push(hit.counts);
                continue;
            }

            let read = lists.each_mut().map(Iterator::next);
            let counts = read.map(Option::unwrap_or_default);
            if read.iter().all(Option::is_some) {
                let cached = CachedEngagement { counts, version: self.version, expires_at: self.expires_at };
                self.cache.0.insert(post, cached);
            }
            all.push(counts);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::resp::Replies;

    use super::*;
    use crate::graph::changes::ChangeTracker;
    use crate::id::id;

    const START: Mono = Mono(0);

    fn apply(tracker: &ChangeTracker, reply: &str) -> ReadVersion {
        tracker.apply_reply(&mut Replies::new(reply.replace(' ', "\r\n").as_bytes())).unwrap()
    }

    #[test]
    fn counts_are_read_again_unless_known_to_be_unchanged() {
        let posts = [7, 8].map(id);
        for (case, changes, now, missing) in [
            ("another post", "*3 :5 :11 *2 :9 $8 liked_by ", START, vec![]),
            ("reaction", "*3 :5 :11 *2 :7 $8 liked_by ", START, vec![id(7)]),
            ("comment", "*3 :5 :11 *2 :8 $11 has_comment ", START, vec![id(8)]),
            ("share", "*3 :5 :11 *2 :8 $9 shared_by ", START, vec![id(8)]),
            ("gap", "*3 :5 :99 $-1 ", START, posts.to_vec()),
            ("another follower", "*3 :6 :10 $-1 ", START, posts.to_vec()),
            ("expired", "*3 :5 :10 *0 ", START + CACHE_TTL, posts.to_vec()),
        ] {
            let tracker = ChangeTracker::default();
            let version = apply(&tracker, "*3 :5 :10 $-1 ");
            let cache = EngagementCache::new();
            cache.lookup(&posts, version, START).complete(&[vec![1, 4], vec![2, 5], vec![3, 6]]);

            let mut lookup = cache.lookup(&posts, version, now);
            apply(&tracker, changes);
            lookup.drop_changed(&tracker.log());
            assert_eq!(lookup.missing(), missing, "{case}");
        }
    }

    #[test]
    fn partial_counts_are_merged_in_order_but_not_cached() {
        let version = ChangeLog::default().version();
        let cache = EngagementCache::new();
        cache.lookup(&[id(8)], version, START).complete(&[vec![1], vec![2], vec![3]]);

        let posts = [7, 8, 9].map(id);
        let all = cache.lookup(&posts, version, START).complete(&[vec![4, 6], vec![], vec![5, 7]]);
        assert_eq!(all, [[4, 0, 5], [1, 2, 3], [6, 0, 7]]);
        assert_eq!(cache.lookup(&posts, version, START).missing(), [id(7), id(9)]);
    }
}
