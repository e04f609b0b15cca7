//! One reader's cached feed. It takes no locks and reads no clock.
//!
//! ```text
//! fresh: pushed since the build, newest last ──┐
//!                                              ├──► page: fresh first, then ranked, minus earlier pages
//! built: ranked at build time ─────────────────┘
//! ```
//!
//! Posts keep arriving during a build. They are retained because the build may have missed them, and
//! deduplicated when it finishes.

use std::collections::HashSet;
use std::time::Duration;

use seawall_policy::Mono;

use super::message::{BuildContext, BuiltFeed, CachePage, Entry, Order, PageQuery, fingerprint};
use crate::id::Id;

/// Pushed posts that trigger a rebuild: about one screen.
const REBUILD_THRESHOLD: usize = 20;
/// Minimum age for such a rebuild. Without it, a burst of posts would rebuild every polled feed many times a second.
const REBUILD_AGE_MIN: Duration = Duration::from_secs(5);
/// Pushed posts that trigger a rebuild at any age. It leaves room for those that arrive during the build.
const URGENT_REBUILD_THRESHOLD: usize = FRESH_MAX - REBUILD_THRESHOLD;
/// Maximum pushed posts in an unread feed. The oldest are dropped; the next read waits for a rebuild.
pub(crate) const FRESH_MAX: usize = 100;
/// Maximum posts remembered as shown.
const SHOWN_MAX: usize = 200;
/// A share is ignored if its post is already within this many top entries (Mastodon's rule).
pub const RESHARE_WINDOW: usize = 40;
/// Freshness TTL of a feed built while part of the graph was unavailable.
const PARTIAL_TTL: Duration = Duration::from_secs(10);
/// After this long, a running build is presumed lost and another may start.
const BUILD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttls {
    /// Age at which the feed is rebuilt in the background while still being served.
    pub fresh_for: Duration,
    /// Age at which the feed is no longer served.
    pub stale_max: Duration,
}

#[derive(Debug, Default)]
pub(super) struct CachedFeed {
    built: Option<BuiltFeed>,
    built_at: Mono,
    /// Oldest first, in whatever order the workers delivered them.
    fresh: Vec<Entry>,
    /// Newest last.
    shown: Vec<Id>,
    /// The running build's id, its start time, and the posts that `fresh` held at that time.
    building: Option<(u64, Mono, Vec<Id>)>,
    read_at: Mono,
    /// A pushed post was dropped that `built` lacks.
    has_gap: bool,
    /// One was dropped that the running build may lack too.
    build_has_gap: bool,
    /// The version of the announced celebrities that `built` includes.
    pub(super) celebrities_version: u64,
}

impl CachedFeed {
    pub(super) fn read_at(&self) -> Mono {
        self.read_at
    }

    /// Counts the reader as active.
    pub(super) fn touch(&mut self, now: Mono) {
        self.read_at = now;
    }

    pub(super) fn is_built(&self) -> bool {
        self.built.is_some()
    }

    pub(super) fn follows(&self) -> u32 {
        self.built.as_ref().map_or(0, |built| built.follows)
    }

    /// Whether the reader follows a user; `None` until the feed is built.
    pub(super) fn has_source(&self, user: Id) -> Option<bool> {
        self.built.as_ref().map(|built| built.sources.binary_search(&user).is_ok())
    }

    /// Adds the followed users that have become celebrities since the build.
    pub(super) fn add_celebrities(&mut self, all: &HashSet<Id>) {
        let Some(built) = &mut self.built else { return };
        built.celebrities.extend(built.sources.iter().filter(|user| all.contains(*user)));
        built.celebrities.sort_unstable();
        built.celebrities.dedup();
    }

    /// Bytes on the heap.
    pub(super) fn size(&self) -> usize {
        let built = self.built.as_ref();
        let entries = self.fresh.capacity() + built.map_or(0, |built| built.entries.capacity());
        let ids = self.shown.capacity()
            + built.map_or(0, |built| {
                built.sources.capacity() + built.celebrities.capacity() + built.muted.capacity()
            });
        entries * size_of::<Entry>() + ids * size_of::<Id>()
    }

    /// Returns `None` if the feed is missing or expired.
    pub(super) fn get_page(&mut self, query: &PageQuery, now: Mono, ttls: Ttls) -> Option<CachePage> {
        self.read_at = now;
        let age = now.since(self.built_at);
        let is_partial = self.built.as_ref().is_some_and(|built| built.is_partial);
        let fresh_for = if is_partial { ttls.fresh_for.min(PARTIAL_TTL) } else { ttls.fresh_for };
        let built = self.built.as_ref().filter(|_| age < ttls.stale_max)?;
        let threshold = if age < REBUILD_AGE_MIN { URGENT_REBUILD_THRESHOLD } else { REBUILD_THRESHOLD };
        let needs_rebuild = (age >= fresh_for || self.fresh.len() >= threshold)
            && self.building.as_ref().is_none_or(|(_, since, _)| now.since(*since) >= BUILD_TIMEOUT);

        let is_included = |entry: &&Entry| {
            (query.exclude.is_empty() || query.exclude.binary_search(&fingerprint(entry.post)).is_err())
                && entry.at.seconds() <= query.until
        };
        let all = self.fresh.iter().rev().chain(&built.entries).filter(is_included);
        let max = query.max as usize;
        let (entries, more) = if query.by_time {
            let mut all: Vec<Entry> = all.copied().collect();
            all.sort_by_key(Entry::newest_first);
            let more = all.len() > max;
            all.truncate(max);
            (all, more)
        } else {
            let mut all = all.copied();
            let mut entries = Vec::with_capacity(max.min(self.fresh.len() + built.entries.len()));
            entries.extend(all.by_ref().take(max));
            let more = all.next().is_some();
            (entries, more)
        };
        let page = CachePage {
            more,
            order: if query.by_time { Order::Latest } else { built.order },
            model: built.model,
            built_at: built.at,
            needs_rebuild,
            has_gap: self.has_gap,
            is_partial,
            sampled: false,
            celebrities: built.celebrities.clone(),
            entries,
        };
        if !page.has_gap {
            self.record_shown(&page, query);
        }
        Some(page)
    }

    pub(super) fn record_shown(&mut self, page: &CachePage, query: &PageQuery) {
        for entry in page.entries.iter().take(query.shown as usize) {
            // From the end, where the posts of the previous page are.
            if !self.shown.iter().rev().any(|post| *post == entry.post) {
                self.shown.push(entry.post);
            }
        }
        let excess = self.shown.len().saturating_sub(SHOWN_MAX);
        self.shown.drain(..excess);
    }

    pub(super) fn begin_build(&mut self, build_id: u64, now: Mono) -> BuildContext {
        self.building = Some((build_id, now, self.fresh.iter().map(|entry| entry.post).collect()));
        self.read_at = now;
        self.build_has_gap = false;
        let previous = self.built.as_ref().map_or_else(Vec::new, |built| built.entries.clone());
        BuildContext { build: build_id, previous, shown: self.shown.clone() }
    }

    /// Returns false if another build has started since, or the feed was invalidated.
    pub(super) fn finish_build(&mut self, build_id: u64, built: BuiltFeed, now: Mono) -> bool {
        let Some((_, _, preexisting)) = self.building.take_if(|(running, _, _)| *running == build_id) else {
            return false;
        };
        self.fresh.retain(|fresh| !preexisting.contains(&fresh.post) && !built.is_muted(fresh));
        self.fresh.retain(|fresh| built.entries.iter().all(|entry| entry.post != fresh.post));
        self.fresh.shrink_to_fit();
        self.has_gap = self.build_has_gap;
        self.celebrities_version = 0;
        (self.built, self.built_at) = (Some(built), now);
        true
    }

    /// Returns false if the feed already has the post, or its source is muted.
    pub(super) fn push(&mut self, entry: Entry) -> bool {
        if self.fresh.iter().any(|fresh| fresh.post == entry.post) {
            return false;
        }
        if let Some(built) = &mut self.built {
            if built.is_muted(&entry) {
                return false;
            }
            // Ignore the timestamp: a build can include posts created after it started.
            match built.entries.iter().position(|old| old.post == entry.post) {
                Some(index) if entry.shared_by.is_none() || index < RESHARE_WINDOW => return false,
                // A share of a post far down the feed moves it back to the top.
                Some(index) => drop(built.entries.remove(index)),
                None => {}
            }
        }
        if self.fresh.len() >= FRESH_MAX {
            let dropped = self.fresh.remove(0).post;
            self.has_gap = true;
            self.build_has_gap |=
                self.building.as_ref().is_some_and(|(_, _, earlier)| !earlier.contains(&dropped));
        }
        self.insert_fresh(entry);
        true
    }

    fn insert_fresh(&mut self, entry: Entry) {
        self.fresh.insert(self.fresh.partition_point(|fresh| fresh.at <= entry.at), entry);
    }

    /// Replaces a share that is no longer valid by another source of the same post, or removes it.
    pub(super) fn replace_share(&mut self, share: &Entry, fallback: Option<Entry>) {
        let is_share = |entry: &Entry| entry.post == share.post && entry.shared_by == share.shared_by;
        if let Some(index) = self.fresh.iter().position(is_share) {
            self.fresh.remove(index);
            if let Some(entry) = fallback {
                self.insert_fresh(entry);
            }
        }
        if let Some(built) = &mut self.built
            && let Some(index) = built.entries.iter().position(is_share)
        {
            match fallback {
                Some(entry) => built.entries[index] = Entry { score: built.entries[index].score, ..entry },
                None => drop(built.entries.remove(index)),
            }
        }
    }

    /// Discards the feed and any running build, because the reader's follow list changed.
    pub(super) fn invalidate(&mut self) {
        (self.built, self.building) = (None, None);
        self.fresh = Vec::new();
    }

    /// Removes an author's posts. Their shares stay until a page finds them invalid and looks for another
    /// source.
    pub(super) fn remove_author(&mut self, author: Id) {
        let is_other = |entry: &Entry| entry.author != author;
        // A running build may have read the old state.
        self.building = None;
        self.fresh.retain(is_other);
        if let Some(built) = &mut self.built {
            built.entries.retain(is_other);
            built.sources.retain(|source| *source != author);
            built.celebrities.retain(|celebrity| *celebrity != author);
        }
    }

    /// Counts the posts pushed after `since`, in Unix seconds.
    pub(super) fn count_newer(&self, since: u32) -> u32 {
        self.fresh.iter().filter(|entry| entry.at.seconds() > since).count() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;
    use crate::time::Timestamp;

    const TTLS: Ttls =
        Ttls { fresh_for: Duration::from_secs(300), stale_max: Duration::from_secs(26 * 3600) };

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    fn entry(post: u64, time: u32) -> Entry {
        Entry::new(id(post), id(1), None, Timestamp::new(time, 0))
    }

    fn shared(post: u64, time: u32) -> Entry {
        Entry { shared_by: Some(id(9)), ..entry(post, time) }
    }

    fn query_all() -> PageQuery {
        PageQuery { reader: id(1), max: 100, shown: 100, exclude: vec![], until: u32::MAX, by_time: false }
    }

    fn feed_with(posts: impl IntoIterator<Item = u64>, now: Mono) -> CachedFeed {
        let mut feed = CachedFeed::default();
        feed.begin_build(1, now);
        let entries = posts.into_iter().map(|post| entry(post, 100)).collect();
        assert!(feed.finish_build(1, BuiltFeed { entries, at: 100, ..BuiltFeed::default() }, now));
        feed
    }

    fn posts(feed: &mut CachedFeed, query: &PageQuery, now: Mono) -> Vec<u64> {
        let page = feed.get_page(query, now, TTLS).unwrap();
        page.entries.iter().map(|entry| entry.post.get()).collect()
    }

    #[test]
    fn pushed_posts_come_first_and_earlier_pages_are_excluded() {
        let mut feed = feed_with([5, 3, 4], at(0));
        assert!(feed.push(entry(6, 101)) && feed.push(entry(7, 102)));
        assert!(!feed.push(entry(6, 101)) && !feed.push(entry(5, 100)), "duplicates are rejected");
        let first = PageQuery { max: 2, ..query_all() };
        assert_eq!(posts(&mut feed, &first, at(1)), [7, 6]);
        let second = PageQuery { exclude: vec![6, 7], ..first.clone() };
        assert_eq!(posts(&mut feed, &second, at(1)), [5, 3]);
        feed.push(entry(8, 200));
        let third = PageQuery { exclude: vec![3, 5, 6, 7], until: 102, ..first };
        assert_eq!(posts(&mut feed, &third, at(1)), [4], "posts that arrive during pagination are excluded");
        assert_eq!(posts(&mut feed, &PageQuery { by_time: true, ..query_all() }, at(1)), [8, 7, 6, 5, 4, 3]);
    }

    #[test]
    fn feed_needs_rebuild_by_age_or_pushes_then_expires() {
        let needs_rebuild = |feed: &mut CachedFeed, now| {
            feed.get_page(&query_all(), now, TTLS).map(|page| page.needs_rebuild)
        };
        let mut old = feed_with([1], at(0));
        assert_eq!(needs_rebuild(&mut old, at(299)), Some(false));
        assert_eq!(needs_rebuild(&mut old, at(300)), Some(true));
        old.begin_build(2, at(300));
        assert_eq!(needs_rebuild(&mut old, at(301)), Some(false), "a build is running");
        assert_eq!(needs_rebuild(&mut old, at(310)), Some(true), "the running build timed out");
        assert_eq!(needs_rebuild(&mut old, at(26 * 3600)), None);
        let mut busy = feed_with([1], at(0));
        (2..21).for_each(|post| assert!(busy.push(entry(post, 101))));
        assert_eq!(needs_rebuild(&mut busy, at(5)), Some(false));
        busy.push(entry(21, 101));
        assert_eq!(needs_rebuild(&mut busy, at(5)), Some(true));
        (22..81).for_each(|post| assert!(busy.push(entry(post, 101))));
        assert_eq!(needs_rebuild(&mut busy, at(4)), Some(false), "it was just built");
        busy.push(entry(81, 101));
        assert_eq!(needs_rebuild(&mut busy, at(0)), Some(true), "pushed posts would soon be dropped");
    }

    #[test]
    fn posts_pushed_during_build_appear_once() {
        let mut feed = feed_with([1], at(0));
        feed.push(entry(2, 101));
        let context = feed.begin_build(2, at(5));
        assert_eq!(context.previous, [entry(1, 100)]);
        feed.push(entry(3, 102));
        feed.push(entry(4, 103));
        // The build saw 3 but not 4.
        let entries = vec![entry(3, 102), entry(2, 101), entry(1, 100)];
        assert!(!feed.finish_build(1, BuiltFeed::default(), at(6)), "an older build");
        assert!(feed.finish_build(2, BuiltFeed { entries, at: 103, ..BuiltFeed::default() }, at(6)));
        assert_eq!(posts(&mut feed, &query_all(), at(6)), [4, 3, 2, 1]);
    }

    #[test]
    fn out_of_order_pushes_are_sorted_newest_first() {
        let mut feed = feed_with([], at(0));
        for (post, micros) in [(7, 2), (9, 1), (5, 4), (8, 3)] {
            feed.push(Entry { at: Timestamp::new(101, micros), ..entry(post, 0) });
        }
        for by_time in [false, true] {
            assert_eq!(posts(&mut feed, &PageQuery { by_time, ..query_all() }, at(1)), [5, 8, 7, 9]);
        }
    }

    #[test]
    fn reshare_is_ignored_only_near_the_top() {
        let mut feed = feed_with(1..=50, at(0));
        assert!(!feed.push(shared(40, 200)), "among the first 40");
        assert!(feed.push(shared(41, 200)));
        let actual = posts(&mut feed, &query_all(), at(1));
        assert_eq!((actual[0], actual.len()), (41, 50));
    }

    #[test]
    fn push_of_built_post_is_ignored_regardless_of_time() {
        let mut feed = feed_with([1, 2], at(0));
        assert!(!feed.push(entry(2, 101)), "created after the build started, but included in it");
        assert_eq!(posts(&mut feed, &query_all(), at(1)), [1, 2]);
    }

    #[test]
    fn invalidation_rejects_the_running_build() {
        let mut feed = feed_with([1], at(0));
        feed.begin_build(2, at(1));
        feed.invalidate();
        assert!(!feed.finish_build(2, BuiltFeed::default(), at(2)));
        assert!(feed.get_page(&query_all(), at(2), TTLS).is_none());
    }

    #[test]
    fn partial_feed_is_rebuilt_sooner() {
        let mut feed = CachedFeed::default();
        feed.begin_build(1, at(0));
        feed.finish_build(1, BuiltFeed { is_partial: true, ..BuiltFeed::default() }, at(0));
        let needs_rebuild =
            |feed: &mut CachedFeed, now| feed.get_page(&query_all(), now, TTLS).unwrap().needs_rebuild;
        assert_eq!((needs_rebuild(&mut feed, at(9)), needs_rebuild(&mut feed, at(10))), (false, true));
    }

    #[test]
    fn removing_author_drops_posts_and_running_build() {
        let mut feed = feed_with([1, 2], at(0));
        feed.push(Entry { author: id(7), ..entry(3, 101) });
        feed.begin_build(2, at(1));
        feed.remove_author(id(1));
        assert_eq!(posts(&mut feed, &query_all(), at(1)), [3]);
        assert!(!feed.finish_build(2, BuiltFeed::default(), at(2)));
    }

    #[test]
    fn build_closes_a_gap_unless_it_may_have_missed_a_dropped_post() {
        for (pushed_during_build, has_gap) in [(100, false), (101, true)] {
            let mut feed = feed_with([], at(0));
            (1..=101).for_each(|post| assert!(feed.push(entry(post, 101))));
            assert!(feed.has_gap);

            feed.begin_build(2, at(1));
            (0..pushed_during_build).for_each(|post| assert!(feed.push(entry(200 + post, 102))));
            feed.finish_build(2, BuiltFeed::default(), at(2));
            assert_eq!(feed.has_gap, has_gap);
        }
    }

    #[test]
    fn unread_feed_has_bounded_size() {
        let mut feed = feed_with([], at(0));
        (1..=1000).for_each(|post| assert!(feed.push(entry(post, 101))));
        assert_eq!(feed.fresh.len(), FRESH_MAX);
        assert_eq!(feed.fresh[0].post, id(901), "the newest stay");
        assert_eq!(feed.count_newer(100), 100);
    }
}
