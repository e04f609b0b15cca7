//! The feed cache: what each active reader would see, ready to be shown.
//!
//! It may be lost at any time without losing anything: a feed that is not here is made from the graph. Posts reach it
//! by the queue, and only the feeds that are here: whoever has not looked for a week has none.
//!
//! A reader belongs to the member of a ring. There is one member yet; what is said to it ([`message`]) is ready to be sent.

pub mod message;
mod slot;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_policy::placement::hash;
use seawall_policy::placement::ring::Ring;
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;

use self::message::{Audience, Begun, Built, Entry, Look, Page, Push, Pushed};
use self::slot::Slot;
pub use self::slot::{Lifetimes, RESHARE_WITHIN};
use crate::id::Id;

/// Whoever has looked within this time is reading now.
const ONLINE: Duration = Duration::from_secs(15 * 60);
/// What a feed takes besides its lists: the slot, its lock, and its place in the table.
const SLOT_BYTES: u64 = 256;
/// Points of a member on the ring: with one member any number will do.
const POINTS: u32 = 64;

/// What a member is made with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Bytes for all feeds together.
    pub budget: u64,
    /// How long a feed is good for.
    pub lives: Lifetimes,
    /// Whoever has not looked for so long has no feed here.
    pub active_within: Duration,
    /// Whoever follows more people than this gets only a part of their posts.
    pub lossy_above: u32,
}

/// How the cache does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Feeds in memory.
    pub feeds: u64,
    /// Bytes they take.
    pub bytes: u64,
    /// Looks that found a feed.
    pub hits: u64,
    /// Looks that did not.
    pub misses: u64,
}

#[derive(Clone)]
struct Weigh;

/// A feed with what it weighed when it was put there: the cache asks again when it takes it out, and must hear the same.
#[derive(Clone)]
struct Held {
    slot: Arc<Mutex<Slot>>,
    weight: u64,
}

impl Held {
    fn new(slot: Arc<Mutex<Slot>>) -> Held {
        let weight = SLOT_BYTES + lock(&slot).size() as u64;
        Held { slot, weight }
    }
}

impl Weighter<Id, Held> for Weigh {
    fn weight(&self, _: &Id, held: &Held) -> u64 {
        held.weight
    }
}

/// One member of the ring.
pub struct Member {
    slots: Cache<Id, Held, Weigh>,
    options: Options,
    clock: Arc<dyn Clock>,
    builds: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    /// Lifetimes are multiplied by this while the cache itself is in trouble (S1, level 2).
    stretch: AtomicU64,
    /// Who waits for news of their feed.
    waiting: Mutex<HashMap<Id, watch::Sender<()>>>,
}

impl Member {
    fn new(options: Options, clock: Arc<dyn Clock>) -> Member {
        // A feed of four people's posts takes some 2 KiB.
        let expected = usize::try_from(options.budget / 2_048).unwrap_or(usize::MAX).clamp(64, 1 << 20);
        Member {
            slots: Cache::with_weighter(expected, options.budget, Weigh),
            options,
            clock,
            builds: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            stretch: AtomicU64::new(1),
            waiting: Mutex::default(),
        }
    }

    /// The best posts of a reader's feed; nothing where there is none.
    #[must_use]
    pub fn look(&self, look: &Look) -> Option<Page> {
        let stretch = self.stretch.load(Ordering::Relaxed) as u32;
        let Lifetimes { fresh_for, stale_max } = self.options.lives;
        let lives = Lifetimes { fresh_for: fresh_for * stretch, stale_max: stale_max * stretch };
        let found = self.slots.get(&look.reader).and_then(|held| {
            let mut slot = lock(&held.slot);
            let sampled = slot.follows() > self.options.lossy_above;
            let page = slot.look(look, self.clock.now(), lives)?;
            Some(Page { sampled, ..page })
        });
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    /// A page of a feed that was just made, whether or not it could be kept.
    #[must_use]
    pub fn page_of(&self, built: &Built, look: &Look) -> Page {
        let mut slot = Slot::default();
        let now = Mono::default();
        let begun = slot.begin(0, now);
        slot.put(begun.build, built.clone(), now);
        let for_ever = Lifetimes { fresh_for: Duration::MAX, stale_max: Duration::MAX };
        let page = slot.look(look, now, for_ever).unwrap_or_default();
        if let Some(held) = self.slots.peek(&look.reader) {
            lock(&held.slot).note_shown(&page, look);
        }
        Page { sampled: built.follows > self.options.lossy_above, ..page }
    }

    /// A reader's feed is about to be made: from now on posts are kept for it.
    #[must_use]
    pub fn begin(&self, reader: Id) -> Begun {
        let build = self.builds.fetch_add(1, Ordering::Relaxed) + 1;
        let held = self.slots.get(&reader).unwrap_or_else(|| {
            let held = Held::new(Arc::default());
            self.slots.insert(reader, held.clone());
            held
        });
        lock(&held.slot).begin(build, self.clock.now())
    }

    /// It is made. False: it is of no use any more, because something changed meanwhile that it may not know.
    pub fn put(&self, reader: Id, build: u64, built: Built) -> bool {
        let Some(held) = self.slots.peek(&reader) else { return false };
        let is_taken = lock(&held.slot).put(build, built, self.clock.now());
        if is_taken {
            // Weighed anew.
            self.slots.insert(reader, Held::new(held.slot));
        }
        is_taken
    }

    /// Brings a post to readers.
    #[must_use]
    pub fn push(&self, push: &Push) -> Pushed {
        let (now, mut pushed) = (self.clock.now(), Pushed::default());
        for reader in &push.readers {
            // Not `get`: a post that is brought is no sign of life.
            let Some(held) = self.slots.peek(reader) else { continue };
            let mut slot = lock(&held.slot);
            let quiet = now.since(slot.read_at());
            if quiet >= self.options.active_within {
                drop(slot);
                self.slots.remove(reader);
                continue;
            }
            let is_online = quiet < ONLINE;
            if push.to == Audience::Online && !is_online {
                pushed.others += 1;
                continue;
            }
            if !self.is_kept(push, *reader, slot.follows()) {
                continue;
            }
            let before = slot.size();
            if slot.push(push.entry) {
                pushed.delivered += 1;
                let has_grown = slot.size() != before;
                drop(slot);
                if has_grown {
                    self.slots.insert(*reader, Held::new(held.slot));
                }
                self.wake(*reader);
            }
        }
        pushed
    }

    /// Of the posts for somebody who follows too many, each is kept with the same chance, and always decided alike.
    fn is_kept(&self, push: &Push, reader: Id, follows: u32) -> bool {
        let is_own = push.entry.author == reader || push.entry.by == Some(reader);
        if is_own || follows <= self.options.lossy_above {
            return true;
        }
        let key = [push.entry.post.get().to_le_bytes(), reader.get().to_le_bytes()].concat();
        let drawn = hash::of(&key) >> 32;
        drawn * u64::from(follows) < u64::from(self.options.lossy_above) << 32
    }

    /// Forgets a reader's feed: whom they follow has changed.
    pub fn forget(&self, reader: Id) {
        // Emptied and not taken out: whoever holds it at this moment would put it back as it was.
        if let Some(held) = self.slots.peek(&reader) {
            lock(&held.slot).forget();
        }
    }

    /// Takes an author out of a reader's feed at once.
    pub fn drop_author(&self, reader: Id, author: Id) {
        if let Some(held) = self.slots.peek(&reader) {
            lock(&held.slot).drop_author(author);
        }
    }

    /// Replaces an invalid share in a reader's feed by another source of the same post, or removes it.
    pub fn replace(&self, reader: Id, share: &Entry, by: Option<Entry>) {
        if let Some(held) = self.slots.peek(&reader) {
            lock(&held.slot).replace(share, by);
        }
    }

    /// Forgets all feeds.
    pub fn clear(&self) {
        self.slots.clear();
    }

    /// How many posts have come for a reader since a moment, in seconds since 1970.
    #[must_use]
    pub fn newer(&self, reader: Id, than: u32) -> u32 {
        self.slots.peek(&reader).map_or(0, |held| lock(&held.slot).newer(than))
    }

    /// Tells when something has come for a reader.
    #[must_use]
    pub fn listen(&self, reader: Id) -> watch::Receiver<()> {
        let mut waiting = lock(&self.waiting);
        // Those who have left are forgotten when somebody comes.
        if waiting.len() > 64 && waiting.len().is_power_of_two() {
            waiting.retain(|_, sender| sender.receiver_count() > 0);
        }
        waiting.entry(reader).or_insert_with(|| watch::Sender::new(())).subscribe()
    }

    /// Wakes whoever listens for a reader.
    pub fn wake(&self, reader: Id) {
        let mut waiting = lock(&self.waiting);
        if waiting.get(&reader).is_some_and(|sender| sender.send(()).is_err()) {
            waiting.remove(&reader);
        }
    }

    /// Makes feeds last so many times as long.
    pub fn stretch(&self, times: u32) {
        self.stretch.store(u64::from(times.max(1)), Ordering::Relaxed);
    }

    fn usage(&self) -> Usage {
        Usage {
            feeds: self.slots.len() as u64,
            bytes: self.slots.weight(),
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
        }
    }
}

/// All members, and whose feed is where.
pub struct FeedCache {
    ring: Ring<usize>,
    members: Box<[Member]>,
}

impl FeedCache {
    /// One member, in this process.
    #[must_use]
    pub fn new(options: Options, clock: Arc<dyn Clock>) -> Arc<FeedCache> {
        Arc::new(FeedCache {
            ring: Ring::new(&[(0, 1)], POINTS),
            members: [Member::new(options, clock)].into(),
        })
    }

    /// The member a reader belongs to.
    #[must_use]
    pub fn of(&self, reader: Id) -> &Member {
        &self.members[self.place(reader)]
    }

    fn place(&self, reader: Id) -> usize {
        self.ring.owner(hash::of(&reader.get().to_le_bytes())).copied().unwrap_or(0)
    }

    /// Brings a post to readers, to each member those that are its own.
    #[must_use]
    pub fn push(&self, push: Push) -> Pushed {
        if let [only] = &*self.members {
            return only.push(&push);
        }
        let mut by_member = vec![Vec::new(); self.members.len()];
        push.readers.iter().for_each(|reader| by_member[self.place(*reader)].push(*reader));
        let each = self
            .members
            .iter()
            .zip(by_member)
            .map(|(member, readers)| member.push(&Push { readers, ..push.clone() }));
        each.fold(Pushed::default(), |sum, one| Pushed {
            delivered: sum.delivered + one.delivered,
            others: sum.others + one.others,
        })
    }

    /// All members, for what concerns every one of them.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter()
    }

    /// How all of them together do.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.members().map(Member::usage).fold(Usage::default(), |sum, one| Usage {
            feeds: sum.feeds + one.feeds,
            bytes: sum.bytes + one.bytes,
            hits: sum.hits + one.hits,
            misses: sum.misses + one.misses,
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
