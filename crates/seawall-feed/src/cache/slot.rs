//! One reader's feed in memory. Knows no clock and no lock.
//!
//! ```text
//! fresh: brought since, newest last ──┐
//!                                     ├──► a page: fresh ones on top, then the ranked ones; those shown before left out
//! built: ranked when it was made ─────┘
//! ```
//!
//! While a feed is being made, posts go on arriving. They are kept, because nobody can say whether the one who makes it
//! has seen them; what both have is one.

use std::time::Duration;

use seawall_policy::Mono;

use super::message::{Begun, Built, Entry, Look, Order, Page, mark};
use crate::id::Id;

/// Posts brought to a feed before it is to be ranked anew: a screen's worth.
const FRESH_DUE: usize = 20;
/// Posts brought to a feed that nobody looks at. When there are more, the oldest go: it is made anew when somebody does.
const FRESH_MAX: usize = 100;
/// Posts that are remembered as shown.
const SHOWN_MAX: usize = 200;
/// A reshare of a post that is among so many newest is left out (Mastodon's rule).
pub const RESHARE_WITHIN: usize = 40;
/// How long a feed is good for that was made while a part of the graph could not be asked.
const PARTIAL_FOR: Duration = Duration::from_secs(10);
/// After so long whoever makes a feed is not waited for any more, and another may.
const BUILD_MAX: Duration = Duration::from_secs(10);

/// How long a feed is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    /// Until it is made anew while it goes on being served.
    pub fresh_for: Duration,
    /// Until it is not served any more.
    pub stale_max: Duration,
}

/// One reader's feed.
#[derive(Debug, Default)]
pub(super) struct Slot {
    built: Option<Built>,
    built_at: Mono,
    /// Oldest first, in whatever order the workers delivered them.
    fresh: Vec<Entry>,
    /// Newest last.
    shown: Vec<Id>,
    /// The running build, since when, and which posts of `fresh` were there when it began.
    building: Option<(u64, Mono, Vec<Id>)>,
    /// When somebody last looked.
    read_at: Mono,
}

impl Slot {
    pub(super) fn read_at(&self) -> Mono {
        self.read_at
    }

    pub(super) fn follows(&self) -> u32 {
        self.built.as_ref().map_or(0, |built| built.follows)
    }

    /// Bytes on the heap.
    pub(super) fn size(&self) -> usize {
        let built = self.built.as_ref();
        let entries = self.fresh.capacity() + built.map_or(0, |built| built.entries.capacity());
        let ids = self.shown.capacity() + built.map_or(0, |built| built.celebrities.capacity());
        entries * size_of::<Entry>() + ids * size_of::<Id>()
    }

    /// Nothing where there is no feed, or one that is too old.
    pub(super) fn look(&mut self, look: &Look, now: Mono, lives: Lifetimes) -> Option<Page> {
        self.read_at = now;
        let age = now.since(self.built_at);
        let is_partial = self.built.as_ref().is_some_and(|built| built.is_partial);
        let fresh_for = if is_partial { lives.fresh_for.min(PARTIAL_FOR) } else { lives.fresh_for };
        let built = self.built.as_ref().filter(|_| age < lives.stale_max)?;
        let is_due = (age >= fresh_for || self.fresh.len() >= FRESH_DUE)
            && self.building.as_ref().is_none_or(|(_, since, _)| now.since(*since) >= BUILD_MAX);

        let is_wanted = |entry: &&Entry| {
            (look.not.is_empty() || look.not.binary_search(&mark(entry.post)).is_err())
                && entry.at.seconds() <= look.until
        };
        let all = self.fresh.iter().rev().chain(&built.entries).filter(is_wanted);
        let max = look.max as usize;
        let (entries, more) = if look.by_time {
            let mut all: Vec<Entry> = all.copied().collect();
            all.sort_by_key(Entry::newest_first);
            let more = all.len() > max;
            all.truncate(max);
            (all, more)
        } else {
            let mut all = all.copied();
            let entries: Vec<Entry> = all.by_ref().take(max).collect();
            let more = all.next().is_some();
            (entries, more)
        };
        let page = Page {
            more,
            order: if look.by_time { Order::Latest } else { built.order },
            model: built.model,
            built_at: built.at,
            is_due,
            is_partial,
            sampled: false,
            celebrities: built.celebrities.clone(),
            entries,
        };
        self.note_shown(&page, look);
        Some(page)
    }

    pub(super) fn note_shown(&mut self, page: &Page, look: &Look) {
        for entry in page.entries.iter().take(look.shown as usize) {
            if !self.shown.contains(&entry.post) {
                self.shown.push(entry.post);
            }
        }
        let over = self.shown.len().saturating_sub(SHOWN_MAX);
        self.shown.drain(..over);
    }

    pub(super) fn begin(&mut self, build: u64, now: Mono) -> Begun {
        self.building = Some((build, now, self.fresh.iter().map(|entry| entry.post).collect()));
        self.read_at = now;
        let before = self.built.as_ref().map_or_else(Vec::new, |built| built.entries.clone());
        Begun { build, before, shown: self.shown.clone() }
    }

    /// False: another build has begun since, or the feed was forgotten.
    pub(super) fn put(&mut self, build: u64, built: Built, now: Mono) -> bool {
        let Some((_, _, known)) = self.building.take_if(|(running, _, _)| *running == build) else {
            return false;
        };
        self.fresh.retain(|fresh| !known.contains(&fresh.post));
        self.fresh.retain(|fresh| built.entries.iter().all(|entry| entry.post != fresh.post));
        self.fresh.shrink_to_fit();
        (self.built, self.built_at) = (Some(built), now);
        true
    }

    /// False: it has the post already.
    pub(super) fn push(&mut self, entry: Entry) -> bool {
        if self.fresh.iter().any(|fresh| fresh.post == entry.post) {
            return false;
        }
        if let Some(built) = &mut self.built {
            // Whatever its time says: a feed is made while posts go on arriving.
            match built.entries.iter().position(|old| old.post == entry.post) {
                Some(place) if entry.by.is_none() || place < RESHARE_WITHIN => return false,
                // Shared long after it was posted: it comes up again.
                Some(place) => drop(built.entries.remove(place)),
                None => {}
            }
        }
        if self.fresh.len() >= FRESH_MAX {
            self.fresh.remove(0);
        }
        self.insert_fresh(entry);
        true
    }

    fn insert_fresh(&mut self, entry: Entry) {
        self.fresh.insert(self.fresh.partition_point(|fresh| fresh.at <= entry.at), entry);
    }

    /// Replaces a share that is no longer valid by another source of the same post, or removes it.
    pub(super) fn replace(&mut self, share: &Entry, by: Option<Entry>) {
        let is_share = |entry: &Entry| entry.post == share.post && entry.by == share.by;
        if let Some(place) = self.fresh.iter().position(is_share) {
            self.fresh.remove(place);
            if let Some(entry) = by {
                self.insert_fresh(entry);
            }
        }
        if let Some(built) = &mut self.built
            && let Some(place) = built.entries.iter().position(is_share)
        {
            match by {
                Some(entry) => built.entries[place] = Entry { score: built.entries[place].score, ..entry },
                None => drop(built.entries.remove(place)),
            }
        }
    }

    /// Whom the reader follows has changed: nothing that is here, or being made, is right any more.
    pub(super) fn forget(&mut self) {
        (self.built, self.building) = (None, None);
        self.fresh = Vec::new();
    }

    /// Takes out an author's posts. Their shares stay until a page finds them invalid and looks for another source.
    pub(super) fn drop_author(&mut self, author: Id) {
        let is_other = |entry: &Entry| entry.author != author;
        // A build that runs may have read what held before.
        self.building = None;
        self.fresh.retain(is_other);
        if let Some(built) = &mut self.built {
            built.entries.retain(is_other);
            built.celebrities.retain(|one| *one != author);
        }
    }

    /// Posts brought since a moment, in seconds since 1970.
    pub(super) fn newer(&self, than: u32) -> u32 {
        self.fresh.iter().filter(|entry| entry.at.seconds() > than).count() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    const LIVES: Lifetimes =
        Lifetimes { fresh_for: Duration::from_secs(300), stale_max: Duration::from_secs(26 * 3600) };

    fn id(n: u64) -> Id {
        Id::try_from(n).unwrap()
    }

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    fn entry(post: u64, time: u32) -> Entry {
        Entry { post: id(post), author: id(1), by: None, at: Timestamp::new(time, 0), score: 0.0 }
    }

    fn shared(post: u64, time: u32) -> Entry {
        Entry { by: Some(id(9)), ..entry(post, time) }
    }

    fn all() -> Look {
        Look { reader: id(1), max: 100, shown: 100, not: vec![], until: u32::MAX, by_time: false }
    }

    fn slot(posts: impl IntoIterator<Item = u64>, now: Mono) -> Slot {
        let mut slot = Slot::default();
        slot.begin(1, now);
        let entries = posts.into_iter().map(|post| entry(post, 100)).collect();
        assert!(slot.put(1, Built { entries, at: 100, ..Built::default() }, now));
        slot
    }

    fn posts(slot: &mut Slot, look: &Look, now: Mono) -> Vec<u64> {
        let page = slot.look(look, now, LIVES).unwrap();
        page.entries.iter().map(|entry| entry.post.get()).collect()
    }

    #[test]
    fn what_was_brought_since_stands_on_top_and_what_was_shown_is_left_out() {
        let mut slot = slot([5, 3, 4], at(0));
        assert!(slot.push(entry(6, 101)) && slot.push(entry(7, 102)));
        assert!(!slot.push(entry(6, 101)) && !slot.push(entry(5, 100)), "once each");
        let first = Look { max: 2, ..all() };
        assert_eq!(posts(&mut slot, &first, at(1)), [7, 6]);
        let second = Look { not: vec![6, 7], ..first.clone() };
        assert_eq!(posts(&mut slot, &second, at(1)), [5, 3]);
        slot.push(entry(8, 200));
        let third = Look { not: vec![3, 5, 6, 7], until: 102, ..first };
        assert_eq!(
            posts(&mut slot, &third, at(1)),
            [4],
            "what came while pages were turned is for the next visit"
        );
        assert_eq!(posts(&mut slot, &Look { by_time: true, ..all() }, at(1)), [8, 7, 6, 5, 4, 3]);
    }

    #[test]
    fn a_feed_is_due_after_five_minutes_or_a_screen_of_news_and_gone_after_26_hours() {
        let is_due = |slot: &mut Slot, now| slot.look(&all(), now, LIVES).map(|page| page.is_due);
        let mut old = slot([1], at(0));
        assert_eq!(is_due(&mut old, at(299)), Some(false));
        assert_eq!(is_due(&mut old, at(300)), Some(true));
        old.begin(2, at(300));
        assert_eq!(is_due(&mut old, at(301)), Some(false), "somebody is at it");
        assert_eq!(is_due(&mut old, at(310)), Some(true), "who is at it does not come back");
        assert_eq!(is_due(&mut old, at(26 * 3600)), None);
        let mut busy = slot([1], at(0));
        (2..21).for_each(|post| assert!(busy.push(entry(post, 101))));
        assert_eq!(is_due(&mut busy, at(1)), Some(false));
        busy.push(entry(21, 101));
        assert_eq!(is_due(&mut busy, at(1)), Some(true));
    }

    #[test]
    fn what_is_brought_while_a_feed_is_made_is_kept_once() {
        let mut slot = slot([1], at(0));
        slot.push(entry(2, 101));
        let begun = slot.begin(2, at(5));
        assert_eq!(begun.before, [entry(1, 100)]);
        slot.push(entry(3, 102));
        slot.push(entry(4, 103));
        // Who made it has seen 3, and not 4.
        let entries = vec![entry(3, 102), entry(2, 101), entry(1, 100)];
        assert!(!slot.put(1, Built::default(), at(6)), "an older build");
        assert!(slot.put(2, Built { entries, at: 103, ..Built::default() }, at(6)));
        assert_eq!(posts(&mut slot, &all(), at(6)), [4, 3, 2, 1]);
    }

    #[test]
    fn posts_delivered_out_of_order_are_shown_newest_first() {
        let mut slot = slot([], at(0));
        for (post, micros) in [(7, 2), (9, 1), (5, 4), (8, 3)] {
            slot.push(Entry { at: Timestamp::new(101, micros), ..entry(post, 0) });
        }
        for by_time in [false, true] {
            assert_eq!(posts(&mut slot, &Look { by_time, ..all() }, at(1)), [5, 8, 7, 9]);
        }
    }

    #[test]
    fn a_reshare_of_something_recent_is_left_out_and_of_something_old_comes_up() {
        let mut slot = slot(1..=50, at(0));
        assert!(!slot.push(shared(40, 200)), "among the first 40");
        assert!(slot.push(shared(41, 200)));
        let now = posts(&mut slot, &all(), at(1));
        assert_eq!((now[0], now.len()), (41, 50));
    }

    #[test]
    fn a_post_that_the_maker_of_a_feed_has_seen_is_not_brought_again_whatever_its_time() {
        let mut slot = slot([1, 2], at(0));
        assert!(!slot.push(entry(2, 101)), "stamped a second after the feed was begun, and in it");
        assert_eq!(posts(&mut slot, &all(), at(1)), [1, 2]);
    }

    #[test]
    fn a_forgotten_feed_does_not_come_back_with_the_build_that_ran() {
        let mut slot = slot([1], at(0));
        slot.begin(2, at(1));
        slot.forget();
        assert!(!slot.put(2, Built::default(), at(2)));
        assert!(slot.look(&all(), at(2), LIVES).is_none());
    }

    #[test]
    fn a_feed_with_gaps_is_made_again_soon() {
        let mut slot = Slot::default();
        slot.begin(1, at(0));
        slot.put(1, Built { is_partial: true, ..Built::default() }, at(0));
        let is_due = |slot: &mut Slot, now| slot.look(&all(), now, LIVES).unwrap().is_due;
        assert_eq!((is_due(&mut slot, at(9)), is_due(&mut slot, at(10))), (false, true));
    }

    #[test]
    fn an_author_can_be_taken_out_and_a_build_that_runs_is_of_no_use_then() {
        let mut slot = slot([1, 2], at(0));
        slot.push(Entry { author: id(7), ..entry(3, 101) });
        slot.begin(2, at(1));
        slot.drop_author(id(1));
        assert_eq!(posts(&mut slot, &all(), at(1)), [3]);
        assert!(!slot.put(2, Built::default(), at(2)));
    }

    #[test]
    fn nobody_who_is_away_for_long_fills_memory() {
        let mut slot = slot([], at(0));
        (1..=1000).for_each(|post| assert!(slot.push(entry(post, 101))));
        assert_eq!(slot.fresh.len(), FRESH_MAX);
        assert_eq!(slot.fresh[0].post, id(901), "the newest stay");
        assert_eq!(slot.newer(100), 100);
    }
}
