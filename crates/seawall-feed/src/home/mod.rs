//! A reader's home feed: looked up, made where there is none, filled and shown.
//!
//! ```text
//! page ─► cache: which posts ─────────────► fill: what they are now ─► items
//!           │ none, or too old                 │ the graph cannot be asked
//!           └─► gather ─► ranker ─► cache      └─► what was shown last, marked as stale
//! ```
//!
//! A page is always answered: with less, if need be, and with words that say so.

pub mod cursor;
pub mod fill;
mod gather;
pub mod rank;
mod shares;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use tokio::sync::{OnceCell, Semaphore};

use self::cursor::Cursor;
use self::fill::{Celebrities, Filled, Filler};
use self::gather::{Extent, gather};
use self::rank::{Ranker, in_order};
use crate::cache::FeedCache;
use crate::cache::message::{Audience, Built, Entry, Look, Page, Push};
use crate::degrade::Ladder;
use crate::graph::{Graph, RETRY};
use crate::id::Id;
use crate::metrics::{Metrics, Served};
use crate::model::{Home, Shown, Why};
use crate::rank::wire::Question;
use crate::rank::{Evidence, Reason};
use crate::refusal::Refusal;

/// Posts looked up beyond those asked for, because some may be gone.
const SPARE: usize = 5;
/// How often more posts are looked up for a page of which too many are gone.
const ROUNDS: usize = 4;
/// How long a feed may take that is made before anybody asks for it.
const AHEAD: Duration = Duration::from_secs(5);
/// Memory for what was shown last, as if nothing of it was shown to several.
const LAST_BYTES: u64 = 64 << 20;
/// Why a feed is empty of which nothing is missing.
const EMPTY: &str = "There is nothing here yet: follow somebody, or post something.";

/// What a reader asks for.
#[derive(Debug, Clone, Default)]
pub struct Ask {
    /// At most so many posts.
    pub limit: usize,
    /// After which pages; none for the first.
    pub after: Option<Cursor>,
    /// By time instead of by a model.
    pub latest: bool,
}

/// How feeds are made.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Posts in a feed.
    pub len: usize,
    /// Followers beyond which an author's posts are looked for by their readers.
    pub celebrity: u32,
    /// Feeds made at a time. Without this a lost cache would ask the graph for everything at once.
    pub pulls_max: usize,
}

/// What home feeds are made of.
pub struct Parts {
    /// Where everything is.
    pub graph: Graph,
    /// What is ready.
    pub cache: Arc<FeedCache>,
    /// Who puts it in order.
    pub ranker: Arc<Ranker>,
    /// What is given up at the moment.
    pub ladder: Ladder,
    /// What time it is.
    pub clock: Arc<dyn Clock>,
    /// Where feeds are made ahead.
    pub tasks: Tasks,
    /// What is counted.
    pub metrics: Metrics,
}

type Flight = Arc<OnceCell<Arc<Built>>>;

/// All home feeds.
pub struct Homes {
    parts: Parts,
    options: Options,
    /// Feeds that are being made, for all who wait for the same.
    flights: Mutex<HashMap<Id, Flight>>,
    pulls: Semaphore,
    /// What each reader was shown last, for when the graph cannot be asked.
    last: Cache<Id, Arc<[Shown]>, Size>,
    filler: Filler,
}

#[derive(Clone)]
struct Size;

impl Weighter<Id, Arc<[Shown]>> for Size {
    fn weight(&self, _: &Id, items: &Arc<[Shown]>) -> u64 {
        (128 + items.iter().map(Shown::size).sum::<usize>()) as u64
    }
}

impl Homes {
    /// Over these parts.
    #[must_use]
    pub fn new(parts: Parts, options: Options) -> Arc<Homes> {
        Arc::new(Homes {
            filler: Filler::new(parts.graph.clone(), parts.clock.clone()),
            parts,
            options,
            flights: Mutex::default(),
            pulls: Semaphore::new(options.pulls_max),
            last: Cache::with_weighter(4_096, LAST_BYTES, Size),
        })
    }

    /// Who fills pages, those of other lists too.
    #[must_use]
    pub fn filler(&self) -> &Filler {
        &self.filler
    }

    /// A page of somebody's feed. There always is one.
    pub async fn page(self: &Arc<Homes>, reader: Id, ask: Ask, deadline: Deadline) -> Home {
        let is_first = ask.after.is_none();
        let effects = self.parts.ladder.effects();
        let mut home = match self.try_page(reader, &ask, deadline).await {
            Ok((home, true)) => {
                if is_first && !self.last.get(&reader).is_some_and(|last| are_same(&last, &home.items)) {
                    self.last.insert(reader, home.items.clone());
                }
                home
            }
            // A part of a page is shown, and not remembered.
            Ok((home, false)) if !home.items.is_empty() => home,
            missing => {
                let refusal = missing.err().map(|refusal| refusal.to_string());
                tracing::debug!(%reader, refusal, "a feed cannot be read");
                self.without_graph(reader, ask.after.as_ref())
            }
        };
        home.level = effects.level;
        home.notice = home.notice.or_else(|| match (effects.banner, home.items.is_empty() && is_first) {
            (Some(banner), true) => Some(format!("{banner} {EMPTY}")),
            (None, true) => Some(EMPTY.to_owned()),
            (banner, false) => banner.map(str::to_owned),
        });
        home
    }

    /// Also whether nothing is missing that may be there.
    async fn try_page(
        self: &Arc<Homes>,
        reader: Id,
        ask: &Ask,
        deadline: Deadline,
    ) -> Result<(Home, bool), Refusal> {
        let (is_first, now) = (ask.after.is_none(), self.now());
        let mut cursor = ask.after.clone().unwrap_or_else(|| Cursor::new(now));
        let mut items = Vec::with_capacity(ask.limit);
        let mut has_looked_newer = !is_first;
        let mut home = Home::default();
        let (mut more, mut is_partial) = (true, false);
        let mut refused: Vec<Id> = Vec::new();
        for round in 0..ROUNDS {
            let wanted = ask.limit - items.len();
            let look = Look {
                reader,
                max: u32::try_from(wanted + SPARE).unwrap_or(u32::MAX),
                shown: u32::try_from(wanted).unwrap_or(u32::MAX),
                not: cursor.clone().with(refused.iter().copied()).shown,
                until: if is_first { u32::MAX } else { cursor.since },
                by_time: ask.latest || self.parts.ladder.effects().chronological,
            };
            let page = self.look(&look, round == 0, deadline).await?;
            let celebrities = if has_looked_newer { &[][..] } else { &page.celebrities };
            let celebrities = Celebrities { people: celebrities, since: page.built_at };
            let Filled { items: filled, newer, refused: some, invalid_shares } =
                self.filler.fill(Some(reader), &page.entries, celebrities, deadline).await?;
            (home.order, home.model, home.sampled) = (page.order, page.model, page.sampled);
            // Before newer posts are brought: an invalid share would keep a valid one of the same post out.
            let has_fallbacks = match self.replace_shares(reader, &invalid_shares, deadline).await {
                Ok(has_fallbacks) => has_fallbacks && round + 1 < ROUNDS,
                Err(_) => {
                    refused.extend(invalid_shares.iter().map(|share| share.post));
                    false
                }
            };
            let has_newer = !std::mem::replace(&mut has_looked_newer, true) && self.bring(reader, newer);
            if has_newer || has_fallbacks {
                // They belong on this page: looked up again with them.
                continue;
            }
            refused.extend(some);
            is_partial |= page.is_partial;
            let taken = filled.len().min(wanted);
            // Those that are gone are passed over for good, up to the last that is shown.
            let passed = match filled.get(taken.wrapping_sub(1)) {
                Some((place, _)) if filled.len() >= wanted => place + 1,
                _ => page.entries.len(),
            };
            // What cannot be read now may come on a later page.
            let passed_over = page.entries[..passed].iter().map(|entry| entry.post);
            cursor = cursor.with(passed_over.filter(|post| !refused.contains(post)));
            items.extend(filled.into_iter().take(taken).map(|(_, item)| item));
            more = page.more || passed < page.entries.len();
            if items.len() >= ask.limit || !more {
                break;
            }
        }
        home.next = (more && cursor.shown.len() < cursor::SHOWN_MAX).then(|| cursor.text());
        home.items = items.into();
        Ok((home, refused.is_empty() && !is_partial))
    }

    async fn look(self: &Arc<Homes>, look: &Look, counts: bool, deadline: Deadline) -> Result<Page, Refusal> {
        let member = self.parts.cache.of(look.reader);
        if let Some(page) = member.look(look) {
            if page.is_due {
                self.ahead(look.reader);
            }
            if counts {
                self.parts.metrics.served(Served::Ready);
            }
            return Ok(page);
        }
        let built = self.make(look.reader, deadline).await?;
        if counts {
            self.parts.metrics.served(Served::Made);
        }
        Ok(member.page_of(&built, look))
    }

    /// Takes invalid shares out of the reader's feed. True if any post stays there under another source.
    async fn replace_shares(
        &self,
        reader: Id,
        invalid: &[Entry],
        deadline: Deadline,
    ) -> Result<bool, Refusal> {
        if invalid.is_empty() {
            return Ok(false);
        }
        let fallbacks = shares::fallbacks(&self.parts.graph, reader, invalid, deadline).await?;
        let member = self.parts.cache.of(reader);
        for (share, fallback) in invalid.iter().zip(&fallbacks) {
            member.replace(reader, share, *fallback);
        }
        Ok(fallbacks.iter().any(Option::is_some))
    }

    /// Puts newer posts of celebrities into the reader's feed; whether any of them was new there.
    fn bring(&self, reader: Id, newer: Vec<Entry>) -> bool {
        let member = self.parts.cache.of(reader);
        let push = |entry| member.push(&Push { entry, readers: vec![reader], to: Audience::All }).delivered;
        newer.into_iter().rev().map(push).sum::<u32>() > 0
    }

    fn without_graph(&self, reader: Id, after: Option<&Cursor>) -> Home {
        let last = self.last.get(&reader).filter(|_| after.is_none());
        self.parts.metrics.served(if last.is_some() { Served::Stale } else { Served::Nothing });
        let notice = match last {
            Some(_) => "We are having trouble reaching our servers: this is what you saw last.",
            None => "We are having trouble reaching our servers. Please try again in a moment.",
        };
        Home {
            items: last.unwrap_or_default(),
            // The same page, once it can be had.
            next: after.map(Cursor::text),
            stale: true,
            notice: Some(notice.to_owned()),
            ..Home::default()
        }
    }

    /// Makes a feed in the background, if there is room for it.
    fn ahead(self: &Arc<Homes>, reader: Id) {
        if self.flights().contains_key(&reader) {
            return;
        }
        let this = self.clone();
        self.parts.tasks.connection("feed-ahead", async move {
            let deadline = Deadline::after(this.parts.clock.now(), AHEAD);
            if let Err(refusal) = this.make(reader, deadline).await {
                tracing::debug!(%reader, %refusal, "a feed could not be made anew");
            }
        });
    }

    /// Makes a feed and keeps it; one for all who ask at the same time.
    ///
    /// # Errors
    /// The graph cannot be asked, or there was no room in time.
    pub async fn make(&self, reader: Id, deadline: Deadline) -> Result<Arc<Built>, Refusal> {
        let flight = self.flights().entry(reader).or_default().clone();
        let made = flight.get_or_try_init(|| self.build(reader, deadline)).await.cloned();
        let mut flights = self.flights();
        if flights.get(&reader).is_some_and(|current| Arc::ptr_eq(current, &flight)) {
            flights.remove(&reader);
        }
        made
    }

    async fn build(&self, reader: Id, deadline: Deadline) -> Result<Arc<Built>, Refusal> {
        let now = self.parts.clock.now();
        let room = tokio::time::timeout(deadline.remaining(now), self.pulls.acquire()).await;
        let Ok(Ok(_room)) = room else { return Err(Refusal::Busy) };
        let member = self.parts.cache.of(reader);
        let begun = member.begin(reader);
        let effects = self.parts.ladder.effects();
        let now = self.now();
        let len = if effects.half { self.options.len / 2 } else { self.options.len };
        let extent = Extent { candidates: len, celebrity: self.options.celebrity };
        let gathered = gather(&self.parts.graph, reader, now, extent, deadline).await?;

        let answer = if effects.chronological || gathered.candidates.is_empty() {
            None
        } else {
            let candidates = gathered.candidates.iter().map(|one| one.evidence).collect();
            self.parts.ranker.ask(&Question { now, candidates, explain: None }, deadline).await
        };
        let before = if effects.chronological { &[][..] } else { &begun.before };
        let ranked = in_order(&gathered.candidates, answer.as_ref(), before, &begun.shown);
        let built = Built {
            entries: ranked.entries,
            order: ranked.order,
            model: ranked.model,
            at: now,
            is_partial: gathered.is_partial,
            follows: gathered.follows,
            celebrities: gathered.celebrities,
        };
        // Not taken: somebody was followed or blocked meanwhile. It answers this reader, and is made again for the next.
        member.put(reader, begun.build, built.clone());
        Ok(Arc::new(built))
    }

    /// Whom a reader follows has changed: their feed is made anew when they look.
    pub fn forget(&self, reader: Id) {
        self.flights().remove(&reader);
        self.parts.cache.of(reader).forget(reader);
    }

    /// Takes somebody out of a reader's feed at once.
    pub fn drop_author(&self, reader: Id, author: Id) {
        self.flights().remove(&reader);
        self.last.remove(&reader);
        self.parts.cache.of(reader).drop_author(reader, author);
    }

    /// Takes a post out of what is shown while the graph cannot be asked.
    pub fn drop_post(&self, reader: Id, post: Id) {
        if let Some(last) = self.last.get(&reader) {
            self.last.insert(reader, last.iter().filter(|item| item.id != post).cloned().collect());
        }
    }

    /// Why a post is in somebody's feed. `None`: it is not.
    ///
    /// # Errors
    /// The graph cannot be asked.
    pub async fn why(&self, reader: Id, post: Id, deadline: Deadline) -> Result<Option<Why>, Refusal> {
        let now = self.now();
        let extent = Extent { candidates: self.options.len, celebrity: self.options.celebrity };
        let gathered = gather(&self.parts.graph, reader, now, extent, deadline).await?;
        let place = gathered.candidates.iter().position(|one| one.entry.post == post);
        let Some(place) = place else {
            return if gathered.is_partial { Err(Refusal::Unavailable { retry: RETRY }) } else { Ok(None) };
        };
        let found = gathered.candidates[place];
        // Gathered is what could be there. What is hidden, deleted or between the two who block each other is not shown.
        let nobody = Celebrities::default();
        let shown = self.filler.fill(Some(reader), &[found.entry], nobody, deadline).await?;
        if shown.whole()?.is_empty() {
            return Ok(None);
        }
        let mut words = vec![
            match found.entry {
                entry if entry.author == reader => "You wrote it.",
                entry if entry.by == Some(reader) => "You shared it.",
                entry if entry.by.is_some() => "Somebody you follow shared it.",
                _ => "You follow its author.",
            }
            .to_owned(),
        ];
        if found.hidden > 0.0 {
            words.push("You hid posts of its author, so it stands lower.".to_owned());
        }
        let candidates = gathered.candidates.iter().map(|one| one.evidence).collect();
        let question = Question { now, candidates, explain: u32::try_from(place).ok() };
        let answer = self.parts.ranker.ask(&question, deadline).await;
        let model = answer.as_ref().map_or(0, |answer| answer.model);
        let Some(points) = answer.and_then(|answer| answer.reasons) else {
            words.push("Posts are in the order of their time at the moment.".to_owned());
            return Ok(Some(Why { words, points: Vec::new(), model }));
        };
        let points: Vec<(Reason, f32)> = Reason::ALL.into_iter().zip(points).collect();
        let best = points.iter().max_by(|a, b| a.1.total_cmp(&b.1)).filter(|(_, points)| *points > 0.0);
        words.extend(best.and_then(|(reason, _)| said(*reason, &found.evidence)));
        Ok(Some(Why { words, points, model }))
    }

    /// Seconds since 1970.
    fn now(&self) -> u32 {
        u32::try_from(self.parts.clock.wall().0 / 1000).unwrap_or(u32::MAX)
    }

    fn flights(&self) -> MutexGuard<'_, HashMap<Id, Flight>> {
        self.flights.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether two pages show the very same, each with the same counts.
fn are_same(one: &[Shown], other: &[Shown]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(one, other)| one.is(other))
}

/// What speaks most for a post, to its reader; nothing where a model counts as a merit what is not there. Of one reaction
/// a model may make much, the words do not.
fn said(reason: Reason, of: &Evidence) -> Option<String> {
    let responses = of.likes.saturating_add(of.comments).saturating_add(of.shares);
    let (is_so, words) = match reason {
        Reason::New => (true, "It is new."),
        Reason::YouToThem => (of.given.last > 0, "You have reacted to its author."),
        Reason::TheyToYou => (of.received.last > 0, "Its author has reacted to you."),
        Reason::Author => (of.author_followers > 1, "Others follow its author, too."),
        Reason::Response if responses > 1 => {
            return Some(format!("It got {responses} reactions, comments and shares."));
        }
        Reason::Response => (responses == 1, "Somebody reacted to it."),
    };
    is_so.then(|| words.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_told_of_many_where_there_was_one() {
        let liked = |likes| said(Reason::Response, &Evidence { likes, ..Evidence::default() });
        assert_eq!(liked(0), None);
        assert_eq!(liked(1).as_deref(), Some("Somebody reacted to it."));
        assert_eq!(liked(12).as_deref(), Some("It got 12 reactions, comments and shares."));
        let nothing = Evidence::default();
        for reason in [Reason::YouToThem, Reason::TheyToYou, Reason::Author] {
            assert_eq!(said(reason, &nothing), None, "{reason:?}");
        }
    }
}
