//! Serves home feeds: looks a feed up in the cache, builds it on a miss, and hydrates one page.
//!
//! ```text
//! page ─► cache: post ids ────────────────────► hydrate: current content ─► items
//!           │ missing or expired                   │ graph unavailable
//!           └─► candidates ─► ranker ─► cache      └─► last page served, marked as stale
//! ```
//!
//! A page request never fails. If necessary it returns less, with a banner that says so.

mod announce;
mod candidates;
pub mod cursor;
pub mod encoded;
pub mod hydrate;
pub mod rank;
mod shares;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use tokio::sync::{OnceCell, Semaphore};

use self::candidates::{CandidateLimits, gather_candidates};
use self::cursor::Cursor;
use self::encoded::{Basis, ENCODED_BYTES, KeptPage, KeptWeighter};
use self::hydrate::{Celebrities, HydratedPage, Hydrator};
use self::rank::{RankerClient, order_candidates};
use crate::cache::FeedCache;
use crate::cache::message::{Audience, BuiltFeed, CachePage, Entry, Order, PageQuery, Push};
use crate::degradation::Degradation;
use crate::error::FeedError;
use crate::graph::{Graph, RETRY_AFTER};
use crate::id::Id;
use crate::metrics::{FeedSource, Metrics};
use crate::model::{CachedItem, Explanation, FeedPage};
use crate::rank::wire::RankRequest;
use crate::rank::{CandidateSignals, Reason};
use crate::time::unix_seconds;
use crate::user_flags::UserFlags;
use crate::warming::{Kind, Ledger};

/// Extra entries fetched per page, because some posts may be deleted.
const OVERFETCH: usize = 5;
/// Maximum lookups to fill one page.
const LOOKUPS_MAX: usize = 4;
const REBUILD_TIMEOUT: Duration = Duration::from_secs(5);
/// Memory for the last page served to each reader, counting shared items once per reader.
const LAST_PAGES_BYTES: u64 = 64 << 20;
/// Banner for a feed that is really empty.
const EMPTY_NOTICE: &str =
    "There is nothing here yet. Your posts, and those of people you follow, appear here.";

/// A request for one page of a home feed.
#[derive(Debug, Clone, Default)]
pub struct FeedQuery {
    /// Maximum posts to return.
    pub limit: usize,
    /// Cursor from the previous page; `None` for the first page.
    pub after: Option<Cursor>,
    /// Sorts chronologically instead of by score.
    pub latest: bool,
}

/// Settings for building feeds.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Maximum posts per feed.
    pub len: usize,
    /// Follower count above which an author's posts are fetched at read time.
    pub celebrity_threshold: u32,
    /// Maximum concurrent builds. Without it, losing the cache would flood the graph.
    pub builds_max: usize,
}

pub struct HomeDeps {
    pub flags: Arc<UserFlags>,
    /// The source of truth.
    pub graph: Graph,
    pub media: Arc<seawall_media::Media>,
    pub cache: Arc<FeedCache>,
    pub ranker: Arc<RankerClient>,
    pub degradation: Degradation,
    pub clock: Arc<dyn Clock>,
    /// Runs background rebuilds.
    pub tasks: Tasks,
    pub metrics: Metrics,
    pub ledger: Ledger,
}

type SharedBuild = Arc<OnceCell<Arc<BuiltFeed>>>;

/// Builds and serves the home feeds of all readers.
pub struct HomeFeeds {
    deps: HomeDeps,
    options: Options,
    /// Running builds, shared by concurrent requests for the same reader (single flight).
    builds: Mutex<HashMap<Id, SharedBuild>>,
    build_permits: Semaphore,
    /// The last first page served to each reader: the fallback when the graph is unavailable.
    last_pages: Cache<Id, Arc<[CachedItem]>, PageWeighter>,
    encoded: Cache<Id, Arc<KeptPage>, KeptWeighter>,
    hydrator: Hydrator,
}

#[derive(Clone)]
struct PageWeighter;

impl Weighter<Id, Arc<[CachedItem]>> for PageWeighter {
    fn weight(&self, _: &Id, items: &Arc<[CachedItem]>) -> u64 {
        (128 + items.iter().map(CachedItem::size).sum::<usize>()) as u64
    }
}

impl HomeFeeds {
    #[must_use]
    pub fn new(deps: HomeDeps, options: Options) -> Arc<HomeFeeds> {
        Arc::new(HomeFeeds {
            hydrator: Hydrator::new(
                deps.graph.clone(),
                deps.media.clone(),
                deps.flags.clone(),
                deps.clock.clone(),
            ),
            deps,
            options,
            builds: Mutex::default(),
            build_permits: Semaphore::new(options.builds_max),
            last_pages: Cache::with_weighter(4_096, LAST_PAGES_BYTES, PageWeighter),
            encoded: Cache::with_weighter(4_096, ENCODED_BYTES, KeptWeighter),
        })
    }

    /// Returns the hydrator, which profile timelines and single posts use too.
    #[must_use]
    pub fn hydrator(&self) -> &Hydrator {
        &self.hydrator
    }

    /// Returns the record of visits and warmed feeds.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.deps.ledger
    }

    /// Builds a feed ahead of its reader's request.
    pub async fn warm(&self, kind: Kind, reader: Id, deadline: Deadline) {
        let build = async { self.get_or_build(reader, deadline).await.is_ok() };
        self.deps.ledger.track(kind, reader, unix_seconds(self.deps.clock.wall()), build).await;
    }

    /// Forgets everything that was read from the graph.
    pub fn clear(&self) {
        // First, so that no later request joins a build that began earlier.
        self.builds.lock().clear();
        self.deps.cache.clear();
        self.last_pages.clear();
        self.encoded.clear();
        self.hydrator.clear();
    }

    /// Forgets the feeds of readers whose range changes hands.
    pub fn forget_readers(&self, is_affected: &dyn Fn(Id) -> bool) {
        self.builds.lock().retain(|reader, _| !is_affected(*reader));
        self.deps.cache.forget(is_affected);
        self.encoded.retain(|reader, _| !is_affected(*reader));
        self.last_pages.retain(|reader, _| !is_affected(*reader));
    }

    /// Returns a page of a reader's feed. Never fails.
    pub async fn page(self: &Arc<HomeFeeds>, reader: Id, query: FeedQuery, deadline: Deadline) -> FeedPage {
        self.page_with_basis(reader, query, deadline).await.0
    }

    async fn page_with_basis(
        self: &Arc<HomeFeeds>,
        reader: Id,
        query: FeedQuery,
        deadline: Deadline,
    ) -> (FeedPage, Option<Basis>) {
        let (is_first, mut basis) = (query.after.is_none(), None);
        let effects = self.deps.degradation.effects();
        let mut home = match self.try_page(reader, &query, &mut basis, deadline).await {
            Ok((home, true)) => {
                if is_first
                    && !self.last_pages.get(&reader).is_some_and(|last| same_items(&last, &home.items))
                {
                    self.last_pages.insert(reader, home.items.clone());
                }
                home
            }
            // Serve an incomplete page, but do not keep it as the fallback.
            Ok((home, false)) if !home.items.is_empty() => home,
            result => {
                let error = result.err().map(|error| error.to_string());
                tracing::debug!(%reader, error, "cannot read the feed; serving the fallback page");
                self.fallback_page(reader, query.after.as_ref())
            }
        };
        home.level = effects.level;
        home.notice = home.notice.or_else(|| match (effects.banner, home.items.is_empty() && is_first) {
            (Some(banner), true) => Some(format!("{banner} {EMPTY_NOTICE}")),
            (None, true) => Some(EMPTY_NOTICE.to_owned()),
            (banner, false) => banner.map(str::to_owned),
        });
        self.deps.metrics.pages_served.inc();
        (home, basis)
    }

    /// Returns the page and whether it is complete. Sets `basis` if the page can be reused.
    async fn try_page(
        self: &Arc<HomeFeeds>,
        reader: Id,
        query: &FeedQuery,
        basis: &mut Option<Basis>,
        deadline: Deadline,
    ) -> Result<(FeedPage, bool), FeedError> {
        let is_first = query.after.is_none();
        let now = unix_seconds(self.deps.clock.wall());
        let mut cursor = query.after.clone().unwrap_or_else(|| Cursor::new(now));
        let mut items = Vec::with_capacity(query.limit);
        let mut has_fetched_celebrities = !is_first;
        let mut home = FeedPage::default();
        let (mut more, mut is_partial) = (true, false);
        let mut unavailable: Vec<Id> = Vec::new();
        for round in 0..LOOKUPS_MAX {
            let remaining = query.limit - items.len();
            let page_query = PageQuery {
                reader,
                max: u32::try_from(remaining + OVERFETCH).unwrap_or(u32::MAX),
                shown: u32::try_from(remaining).unwrap_or(u32::MAX),
                exclude: cursor.clone().with_shown(unavailable.iter().copied()).shown,
                until: if is_first { u32::MAX } else { cursor.since },
                by_time: query.latest || self.deps.degradation.effects().chronological,
            };
            let page = self.lookup(&page_query, round == 0, deadline).await?;
            let celebrities = if has_fetched_celebrities { &[][..] } else { &page.celebrities };
            let celebrities = Celebrities { users: celebrities, since: page.built_at };
            let HydratedPage {
                items: hydrated,
                newer,
                unavailable: newly_unavailable,
                invalid_shares,
                expires_at,
            } = self
                .hydrator
                .hydrate(Some(reader), &page.entries, celebrities, deadline)
                .await?
                .without_hidden();
            (home.order, home.model, home.sampled) = (page.order, page.model, page.sampled);
            // Do this before pushing newer posts: an invalid share would block a valid one of the same post.
            let has_fallbacks = match self.replace_shares(reader, &invalid_shares, deadline).await {
                Ok(has_fallbacks) => has_fallbacks && round + 1 < LOOKUPS_MAX,
                Err(_) => {
                    unavailable.extend(invalid_shares.iter().map(|share| share.post));
                    false
                }
            };
            let has_newer =
                !std::mem::replace(&mut has_fetched_celebrities, true) && self.push_newer(reader, newer);
            if has_newer || has_fallbacks {
                // These entries belong on this page, so repeat the lookup.
                continue;
            }
            unavailable.extend(newly_unavailable);
            is_partial |= page.is_partial;
            let taken = hydrated.len().min(remaining);
            // The cursor also skips deleted posts, up to the last one shown.
            let consumed = match hydrated.get(taken.wrapping_sub(1)) {
                Some((index, _)) if hydrated.len() >= remaining => index + 1,
                _ => page.entries.len(),
            };
            // Posts that are unavailable now may appear on a later page.
            let consumed_posts = page.entries[..consumed].iter().map(|entry| entry.post);
            cursor = cursor.with_shown(consumed_posts.filter(|post| !unavailable.contains(post)));
            items.extend(hydrated.into_iter().take(taken).map(|(_, item)| item));
            more = page.more || consumed < page.entries.len();
            if items.len() >= query.limit || !more {
                let is_settled = !is_partial && !page.needs_rebuild && unavailable.is_empty();
                // The change log does not cover the celebrities' new posts.
                if is_first
                    && round == 0
                    && is_settled
                    && page.celebrities.is_empty()
                    && invalid_shares.is_empty()
                {
                    *basis =
                        expires_at.map(|expires_at| Basis { query: page_query, entries: page, expires_at });
                }
                break;
            }
        }
        home.next = (more && cursor.shown.len() < cursor::SHOWN_MAX).then(|| cursor.encode());
        home.items = items.into();
        Ok((home, unavailable.is_empty() && !is_partial))
    }

    async fn lookup(
        self: &Arc<HomeFeeds>,
        query: &PageQuery,
        record_metrics: bool,
        deadline: Deadline,
    ) -> Result<CachePage, FeedError> {
        let cache = &self.deps.cache;
        let cached = cache.get_page(query);
        if record_metrics {
            self.deps.ledger.record_visit(
                query.reader,
                cached.is_some(),
                unix_seconds(self.deps.clock.wall()),
            );
        }
        if let Some(page) = cached {
            if page.needs_rebuild && !page.has_gap {
                self.rebuild_in_background(query.reader);
            }
            if record_metrics {
                self.deps.metrics.record_home_request(FeedSource::Cached);
            }
            return Ok(if page.has_gap {
                Box::pin(self.close_gap(page, query, deadline)).await
            } else {
                page
            });
        }
        // Boxed, so that the future of a cached page stays small.
        let built = Box::pin(self.get_or_build(query.reader, deadline)).await?;
        if record_metrics {
            self.deps.metrics.record_home_request(FeedSource::Built);
        }
        Ok(cache.page_from_build(&built, query))
    }

    /// Rebuilds a feed that has dropped pushed posts. If that fails, there is still time to serve the `cached` page.
    async fn close_gap(&self, cached: CachePage, query: &PageQuery, deadline: Deadline) -> CachePage {
        let now = self.deps.clock.now();
        let build_by = Deadline::after(now, deadline.remaining(now) / 2);
        let Ok(built) = self.get_or_build(query.reader, build_by).await else {
            return CachePage { is_partial: true, ..cached };
        };

        // The cache also has the posts that arrived during the build.
        let current = self.deps.cache.peek_page(query).filter(|page| !page.has_gap);
        current.unwrap_or_else(|| self.deps.cache.page_from_build(&built, query))
    }

    /// Replaces or removes invalid shares in the reader's feed. Returns true if any post stays under another
    /// source.
    async fn replace_shares(
        &self,
        reader: Id,
        invalid: &[Entry],
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        if invalid.is_empty() {
            return Ok(false);
        }
        let fallbacks =
            Box::pin(shares::fallbacks(&self.deps.graph, &self.deps.flags, reader, invalid, deadline))
                .await?;
        let cache = &self.deps.cache;
        for (share, fallback) in invalid.iter().zip(&fallbacks) {
            cache.replace_share(reader, share, *fallback);
        }
        Ok(fallbacks.iter().any(Option::is_some))
    }

    /// Pushes newer celebrity posts into the reader's feed. Returns true if any was new.
    fn push_newer(&self, reader: Id, newer: Vec<Entry>) -> bool {
        let cache = &self.deps.cache;
        let push = |entry| cache.push(&Push { entry, readers: vec![reader], to: Audience::All }).delivered;
        newer.into_iter().rev().map(push).sum::<u32>() > 0
    }

    fn fallback_page(&self, reader: Id, after: Option<&Cursor>) -> FeedPage {
        // This process may have missed the broadcast of a suspension.
        let is_shown = |item: &CachedItem| !self.deps.flags.is_suspended(item.author.id);
        let last = self.last_pages.get(&reader).filter(|last| after.is_none() && last.iter().all(is_shown));
        let source = if last.is_some() { FeedSource::Stale } else { FeedSource::Unavailable };
        self.deps.metrics.record_home_request(source);
        let notice = match last {
            Some(_) => "We cannot reach our servers right now. This is what you saw last.",
            None => "We cannot reach our servers right now. Please try again in a moment.",
        };
        FeedPage {
            items: last.unwrap_or_default(),
            // Return the same cursor, so the client can retry this page.
            next: after.map(Cursor::encode),
            stale: true,
            notice: Some(notice.to_owned()),
            ..FeedPage::default()
        }
    }

    /// Rebuilds a feed in the background, unless a build is already running.
    fn rebuild_in_background(self: &Arc<HomeFeeds>, reader: Id) {
        if self.builds.lock().contains_key(&reader) {
            return;
        }
        let this = self.clone();
        self.deps.tasks.connection("feed-ahead", async move {
            let deadline = Deadline::after(this.deps.clock.now(), REBUILD_TIMEOUT);
            if let Err(error) = this.get_or_build(reader, deadline).await {
                tracing::debug!(%reader, %error, "background feed rebuild failed");
            }
        });
    }

    /// Builds and caches a feed. Concurrent callers share one build.
    ///
    /// # Errors
    /// The graph is unavailable, or no build permit became free before the deadline.
    pub async fn get_or_build(&self, reader: Id, deadline: Deadline) -> Result<Arc<BuiltFeed>, FeedError> {
        let shared = self.builds.lock().entry(reader).or_default().clone();
        let result = shared.get_or_try_init(|| self.build(reader, deadline)).await.cloned();
        let mut builds = self.builds.lock();
        if builds.get(&reader).is_some_and(|current| Arc::ptr_eq(current, &shared)) {
            builds.remove(&reader);
        }
        result
    }

    async fn build(&self, reader: Id, deadline: Deadline) -> Result<Arc<BuiltFeed>, FeedError> {
        let now = self.deps.clock.now();
        let acquired = tokio::time::timeout(deadline.remaining(now), self.build_permits.acquire()).await;
        let Ok(Ok(_permit)) = acquired else { return Err(FeedError::Overloaded) };
        let cache = &self.deps.cache;
        let context = cache.begin_build(reader);
        // A post whose fan-out passed this reader before `begin_build` must be among the candidates.
        let sync_by = Deadline::after(self.deps.clock.now(), deadline.remaining(self.deps.clock.now()) / 2);
        let is_synced = self.deps.graph.sync(sync_by).await.is_ok();
        let effects = self.deps.degradation.effects();
        let now = unix_seconds(self.deps.clock.wall());
        let len = if effects.half_candidates { self.options.len / 2 } else { self.options.len };
        let limits =
            CandidateLimits { candidates: len, celebrity_threshold: self.options.celebrity_threshold };
        let set = gather_candidates(&self.deps.graph, &self.hydrator, reader, now, limits, deadline).await?;

        let response = if effects.chronological || set.candidates.is_empty() {
            None
        } else {
            let candidates = set.candidates.iter().map(|candidate| candidate.signals).collect();
            self.deps.ranker.rank(&RankRequest { now, candidates, explain: None }, deadline).await
        };
        let previous = if effects.chronological { &[][..] } else { &context.previous };
        let ranked = order_candidates(&set.candidates, response.as_ref(), previous, &context.shown);
        let built = BuiltFeed {
            entries: ranked.entries,
            // An empty feed has nothing to rank, which is no failure of the ranker.
            order: if set.candidates.is_empty() && !effects.chronological {
                Order::Ranked
            } else {
                ranked.order
            },
            model: ranked.model,
            at: now,
            is_partial: set.is_partial || !is_synced,
            follows: set.follows,
            sources: set.sources,
            celebrities: set.celebrities,
            muted: set.muted,
        };
        // The cache rejects the feed if a follow or block happened meanwhile. It still serves this request;
        // the next one rebuilds.
        cache.finish_build(reader, context.build, built.clone());
        Ok(Arc::new(built))
    }

    /// Invalidates a reader's feed after their follow list changed. The next read rebuilds it.
    pub fn invalidate(&self, reader: Id) {
        self.builds.lock().remove(&reader);
        self.deps.cache.invalidate(reader);
    }

    pub fn remove_author(&self, reader: Id, author: Id) {
        self.builds.lock().remove(&reader);
        self.last_pages.remove(&reader);
        self.deps.cache.remove_author(reader, author);
    }

    /// Drops the cached copies of a deleted user's posts and shares, which would be served while the graph is down.
    pub fn forget_user(&self, user: Id) {
        self.last_pages.remove(&user);
        self.remove_from_fallbacks(user);
        self.encoded.clear();
        self.hydrator().forget_user(user);
    }

    /// Drops the fallback pages that have a user's posts or shares.
    pub(crate) fn remove_from_fallbacks(&self, user: Id) {
        self.last_pages.retain(|_, page| !page.iter().any(|item| item.names(user)));
    }

    /// Removes a post from the reader's fallback page.
    pub fn remove_post(&self, reader: Id, post: Id) {
        if let Some(last) = self.last_pages.get(&reader) {
            let rest = last.iter().filter(|item| item.id != post).cloned().collect();
            // Another thread may have dropped the page meanwhile, for a block or an erasure.
            drop(self.last_pages.replace(reader, rest, false));
        }
    }

    /// Explains why a post is in a reader's feed. Returns `None` if it is not.
    pub async fn explain(
        &self,
        reader: Id,
        post: Id,
        deadline: Deadline,
    ) -> Result<Option<Explanation>, FeedError> {
        let now = unix_seconds(self.deps.clock.wall());
        let limits = CandidateLimits {
            candidates: self.options.len,
            celebrity_threshold: self.options.celebrity_threshold,
        };
        let set = gather_candidates(&self.deps.graph, &self.hydrator, reader, now, limits, deadline).await?;
        let index = set.candidates.iter().position(|candidate| candidate.entry.post == post);
        let Some(index) = index else {
            return if set.is_partial {
                Err(FeedError::Unavailable { retry_after: RETRY_AFTER })
            } else {
                Ok(None)
            };
        };
        let target = set.candidates[index];
        // Candidates include hidden, deleted and blocked posts, which only hydration filters out.
        let no_celebrities = Celebrities::default();
        let hydrated = self.hydrator.hydrate(Some(reader), &[target.entry], no_celebrities, deadline).await?;
        if hydrated.without_hidden().into_complete()?.is_empty() {
            return Ok(None);
        }
        let origin = match target.entry {
            entry if entry.author == reader => "You wrote it.",
            entry if entry.shared_by == Some(reader) => "You shared it.",
            entry if entry.shared_by.is_some() => "Somebody you follow shared it.",
            _ => "You follow its author.",
        };
        let mut reasons = vec![origin.to_owned()];
        if target.hidden > 0.0 {
            reasons.push("You hid posts by its author, so it ranks lower.".to_owned());
        }
        let candidates = set.candidates.iter().map(|candidate| candidate.signals).collect();
        let request = RankRequest { now, candidates, explain: u32::try_from(index).ok() };
        let response = self.deps.ranker.rank(&request, deadline).await;
        let model = response.as_ref().map_or(0, |response| response.model);
        let Some(points) = response.and_then(|response| response.reasons) else {
            reasons.push("Posts are currently in chronological order.".to_owned());
            return Ok(Some(Explanation { words: reasons, points: Vec::new(), model }));
        };
        let points: Vec<(Reason, f32)> = Reason::ALL.into_iter().zip(points).collect();
        let best = points.iter().max_by(|a, b| a.1.total_cmp(&b.1)).filter(|(_, points)| *points > 0.0);
        reasons.extend(best.and_then(|(reason, _)| describe_reason(*reason, &target.signals)));
        Ok(Some(Explanation { words: reasons, points, model }))
    }
}

/// Whether two pages hold the same cached items, and therefore the same counts.
fn same_items(a: &[CachedItem], b: &[CachedItem]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.ptr_eq(b))
}

/// Describes a post's strongest ranking reason. Returns `None` if the model credits a signal that the post
/// lacks. The text states actual counts, however much the model weighs a single reaction.
fn describe_reason(reason: Reason, signals: &CandidateSignals) -> Option<String> {
    let responses = signals.likes.saturating_add(signals.comments).saturating_add(signals.shares);
    let (applies, text) = match reason {
        Reason::New => (true, "It is new."),
        Reason::YouToThem => (signals.given.last > 0, "You have reacted to its author."),
        Reason::TheyToYou => (signals.received.last > 0, "Its author has reacted to you."),
        Reason::Author => (signals.author_followers > 1, "Others follow its author, too."),
        Reason::Response if responses > 1 => {
            return Some(format!("It got {responses} reactions, comments and shares in total."));
        }
        Reason::Response => (responses == 1, "Somebody reacted to it."),
    };
    applies.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_text_matches_actual_signals() {
        let liked = |likes| {
            describe_reason(Reason::Response, &CandidateSignals { likes, ..CandidateSignals::default() })
        };
        assert_eq!(liked(0), None);
        assert_eq!(liked(1).as_deref(), Some("Somebody reacted to it."));
        assert_eq!(liked(12).as_deref(), Some("It got 12 reactions, comments and shares in total."));
        let empty = CandidateSignals::default();
        for reason in [Reason::YouToThem, Reason::TheyToYou, Reason::Author] {
            assert_eq!(describe_reason(reason, &empty), None, "{reason:?}");
        }
    }
}
