//! Hydration: turns feed entries into displayable posts, with one pipeline per page and a second if something
//! just changed.
//!
//! Feeds store only post ids. Edits, deletions, unshares, hides and blocks are detected here from the graph's
//! cache, so they never have to be applied to a million feeds.
//!
//! The viewer-independent form of each post is cached with its JSON, and so is each reader's state for their
//! page. The [`ChangeTracker`] validates both, so only changed or uncached data is read again.

mod engagement;
mod fetches;
mod reader;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_media::Media;
use seawall_net::resp::Replies;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};

use self::engagement::{EngagementCache, EngagementLookup};
use self::fetches::{Fetches, PostKey, key_of};
use self::reader::{ReaderQuery, ReaderState};
use super::candidates::command_with_ids;
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::changes::{
    APART, COUNTED_LISTS, ChangeLog, ChangeTarget, ChangeTracker, ReadVersion, SHARES,
};
use crate::graph::{
    Edge, Graph, Object, Post, Profile, RETRY_AFTER, Rounds, counts, edge_time, edges, objects, query,
};
use crate::id::Id;
use crate::model::{CachedItem, Item, Picture};
use crate::pictures;
use crate::time::Timestamp;
use crate::user_flags::UserFlags;
use crate::visibility::{Standing, approving};

/// Maximum newer posts read per celebrity, and as many shares. It is one more than a feed retains, so that the feed
/// notices a gap.
const NEWER_MAX: u64 = crate::cache::FRESH_MAX as u64 + 1;
/// Capacity of the cache of authors of posts shared by celebrities.
const AUTHORS_MAX: usize = 4_096;
/// Seconds before the build time that are read again. A post in flight during the build may be missing, and
/// duplicates are ignored.
const OVERLAP_SECS: u32 = 5;
/// Memory for cached posts: about 60,000.
const POSTS_BYTES: u64 = 64 << 20;
/// Memory for cached reader state: about 30,000 readers.
const READERS_BYTES: u64 = 32 << 20;
/// Cached values expire after this long, which bounds the effect of a missed change event.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// Celebrities whose newer posts are fetched along with a page.
#[derive(Debug, Clone, Copy, Default)]
pub struct Celebrities<'a> {
    pub users: &'a [Id],
    /// Fetches posts newer than this, in Unix seconds.
    pub since: u32,
}

#[derive(Debug, Default)]
pub struct HydratedPage {
    /// The visible posts in request order, each with its index in the request.
    pub items: Vec<(usize, CachedItem)>,
    /// Posts and shares by celebrities since the feed was built, newest first.
    pub newer: Vec<Entry>,
    /// Posts that may exist but are currently unreadable.
    pub unavailable: Vec<Id>,
    /// Shares that were withdrawn, or whose sharer has a block with the reader or the author. They are not among the items.
    pub invalid_shares: Vec<Entry>,
    /// Until when the items may be reused while they are unchanged (`is_unchanged`); `None` if not at all.
    pub expires_at: Option<Mono>,
}

impl HydratedPage {
    /// Leaves out the posts that the reader has hidden, as a home feed does.
    pub(crate) fn without_hidden(mut self) -> HydratedPage {
        self.items.retain(|(_, item)| !item.hidden);
        self
    }

    /// Returns the items, for callers that would mistake an omitted post for a deleted one.
    ///
    /// # Errors
    /// Some posts are currently unreadable.
    pub fn into_complete(self) -> Result<Vec<CachedItem>, FeedError> {
        if !self.unavailable.is_empty() {
            return Err(FeedError::Unavailable { retry_after: RETRY_AFTER });
        }
        Ok(self.items.into_iter().map(|(_, item)| item).collect())
    }
}

/// Hydrates pages and caches what it reads.
pub struct Hydrator {
    flags: Arc<UserFlags>,
    media: Arc<Media>,
    graph: Graph,
    clock: Arc<dyn Clock>,
    changes: ChangeTracker,
    /// Requests for the changes alone.
    polls: Rounds,
    posts: Cache<PostKey, CachedRead<Option<CachedItem>>, SizeWeighter>,
    fetches: Fetches,
    engagement: EngagementCache,
    readers: Cache<Id, CachedRead<Arc<ReaderState>>, SizeWeighter>,
    /// Authors of posts shared by celebrities; `None` for deleted posts. Every first page needs them, and
    /// they never change.
    authors: Cache<Id, Option<Id>>,
}

/// A cached read from the graph. Deleted posts are cached too.
#[derive(Clone)]
struct CachedRead<T> {
    value: T,
    /// The entry's time, which changes if the post is shared again. 0 for reader state.
    at: Timestamp,
    version: ReadVersion,
    expires_at: Mono,
}

/// The load state of one part of a page.
enum LoadState<T> {
    Missing,
    /// Taken from the cache and not yet validated.
    Cached(CachedRead<T>),
    Loaded(T),
}

struct PendingPage<'a> {
    reader: Option<Id>,
    entries: &'a [Entry],
    reader_state: LoadState<Arc<ReaderState>>,
    posts: Vec<LoadState<Option<CachedItem>>>,
    unavailable: Vec<Id>,
    withdrawn: Vec<Entry>,
    expires_at: Option<Mono>,
}

#[derive(Clone)]
struct SizeWeighter;

impl Weighter<PostKey, CachedRead<Option<CachedItem>>> for SizeWeighter {
    fn weight(&self, _: &PostKey, cached: &CachedRead<Option<CachedItem>>) -> u64 {
        (128 + cached.value.as_ref().map_or(0, CachedItem::size)) as u64
    }
}

impl Weighter<Id, CachedRead<Arc<ReaderState>>> for SizeWeighter {
    fn weight(&self, _: &Id, cached: &CachedRead<Arc<ReaderState>>) -> u64 {
        (256 + cached.value.size()) as u64
    }
}

impl Hydrator {
    #[must_use]
    pub fn new(graph: Graph, media: Arc<Media>, flags: Arc<UserFlags>, clock: Arc<dyn Clock>) -> Hydrator {
        Hydrator {
            flags,
            media,
            graph,
            clock,
            changes: ChangeTracker::default(),
            polls: Rounds::default(),
            posts: Cache::with_weighter(4_096, POSTS_BYTES, SizeWeighter),
            fetches: Fetches::default(),
            engagement: EngagementCache::new(),
            readers: Cache::with_weighter(4_096, READERS_BYTES, SizeWeighter),
            authors: Cache::new(AUTHORS_MAX),
        }
    }

    pub(super) fn forget_user(&self, user: Id) {
        self.posts.retain(|_, cached| !cached.value.as_ref().is_some_and(|item| item.names(user)));
        self.readers.remove(&user);
    }

    /// Hydrates a page for a reader. Without a reader, it has the public posts.
    pub async fn hydrate(
        &self,
        reader: Option<Id>,
        entries: &[Entry],
        celebrities: Celebrities<'_>,
        deadline: Deadline,
    ) -> Result<HydratedPage, FeedError> {
        if entries.is_empty() && celebrities.users.is_empty() {
            return Ok(HydratedPage::default());
        }
        let mut page = self.page_from_cache(reader, entries);
        self.join_fetches(&mut page).await;
        let mut newer = self.load(&mut page, celebrities, deadline).await?;
        if self.join_fetches(&mut page).await {
            // The first load has brought the log up to date.
            page.drop_changed(&self.changes.log());
        }
        if !page.is_loaded() {
            // Some cached parts were invalid. No unvalidated parts remain, so one more load is enough.
            self.load(&mut page, Celebrities::default(), deadline).await?;
        }
        self.resolve_authors(&mut newer, deadline).await;
        let approved = approving(&self.graph, reader, &page.locked_authors(), deadline).await?;
        let unavailable = std::mem::take(&mut page.unavailable);
        let invalid_shares = page.invalid_shares(&self.flags);
        let expires_at = page.expires_at;
        Ok(HydratedPage {
            items: page.items(&self.flags, &approved),
            newer,
            unavailable,
            invalid_shares,
            expires_at,
        })
    }

    /// A version that every later hydration reflects.
    pub(super) fn version(&self) -> ReadVersion {
        self.changes.log().version()
    }

    /// Whether the graph confirms that nothing that a reader's page shows has changed since `version`.
    pub(super) async fn is_unchanged(
        &self,
        reader: Id,
        entries: &[Entry],
        version: ReadVersion,
        deadline: Deadline,
    ) -> bool {
        let advance = |version| {
            let (log, posts) = (self.changes.log(), entries.iter().flat_map(post_targets));
            log.is_unchanged(version, posts.chain(reader_targets(reader))).then(|| log.version())
        };
        // A change that is already known needs no request.
        let Some(version) = advance(version) else { return false };
        self.poll_changes(deadline).await.is_ok() && advance(version).is_some()
    }

    /// The cached engagement counts of `posts` that the graph confirms as unchanged.
    pub(super) async fn known_engagement(&self, posts: &[Id], deadline: Deadline) -> EngagementLookup<'_> {
        let mut lookup = self.engagement.lookup(posts, self.version(), self.clock.coarse());
        if lookup.has_hits() && self.poll_changes(deadline).await.is_ok() {
            lookup.drop_changed(&self.changes.log());
        } else {
            lookup.drop_hits();
        }
        lookup
    }

    /// Waits for the missing posts that other requests are reading, and takes them from the cache. Returns whether
    /// there were any.
    async fn join_fetches(&self, page: &mut PendingPage<'_>) -> bool {
        let missing = page.entries.iter().zip(&page.posts).filter(|(_, state)| state.is_missing());
        let Some(running) = self.fetches.running(missing.map(|(entry, _)| entry)) else { return false };
        running.await;
        let (now, log) = (self.clock.coarse(), self.changes.log());
        for (entry, state) in page.entries.iter().zip(&mut page.posts).filter(|(_, state)| state.is_missing())
        {
            *state = self.cached_post(entry, now, &log);
            page.expires_at = page.expires_at.map(|at| state.expires_at().map_or(at, |other| at.min(other)));
        }
        true
    }

    fn cached_post(&self, entry: &Entry, now: Mono, log: &ChangeLog) -> LoadState<Option<CachedItem>> {
        let cached = self.posts.get(&key_of(entry));
        let cached = cached.filter(|cached| now < cached.expires_at && cached.at == entry.at);
        LoadState::from_cache(cached, log, post_targets(entry))
    }

    /// Brings the change log up to date, with one request for all concurrent callers.
    async fn poll_changes(&self, deadline: Deadline) -> Result<(), FeedError> {
        let poll = async move || {
            let mut pipeline = Pipeline::new();
            self.changes.request_changes(&mut pipeline);
            let response = self.graph.read_cached(&pipeline, deadline).await?;
            self.changes.apply_reply(&mut response.values());
            Ok(())
        };
        self.polls.join(self.graph.wait_max(deadline), || async move { poll().await }.boxed()).await
    }

    /// Sets the author of each shared entry. Entries whose author is unavailable are dropped; the next
    /// request finds them again.
    async fn resolve_authors(&self, entries: &mut Vec<Entry>, deadline: Deadline) {
        let is_unknown =
            |entry: &&Entry| entry.shared_by.is_some() && self.authors.get(&entry.post).is_none();
        let unknown: Vec<Entry> = entries.iter().filter(is_unknown).copied().collect();
        if !unknown.is_empty()
            && let Ok((found, unavailable)) = self.fetch_individually(&unknown, &[], deadline).await
        {
            for (entry, object) in unknown.iter().zip(found) {
                match object {
                    Some(Object::Post(post)) => self.authors.insert(entry.post, Some(post.author)),
                    _ if unavailable.contains(&entry.post) => {}
                    _ => self.authors.insert(entry.post, None),
                }
            }
        }
        entries.retain_mut(|entry| {
            if entry.shared_by.is_some() {
                let Some(author) = self.authors.get(&entry.post).flatten() else { return false };
                entry.author = author;
            }
            true
        });
    }

    pub(super) fn clear(&self) {
        self.posts.clear();
        self.engagement.clear();
        self.readers.clear();
        self.authors.clear();
    }

    /// Starts a page from the cached values that are not known to have changed.
    fn page_from_cache<'a>(&self, reader: Option<Id>, entries: &'a [Entry]) -> PendingPage<'a> {
        let (now, log) = (self.clock.coarse(), self.changes.log());
        let reader_state = match reader {
            Some(reader) if !entries.is_empty() => {
                let cached = self.readers.get(&reader);
                let cached = cached.filter(|read| now < read.expires_at);
                LoadState::from_cache(cached, &log, reader_targets(reader))
            }
            // No reader, or an empty page.
            _ => LoadState::Loaded(Arc::default()),
        };
        let posts: Vec<_> = entries.iter().map(|entry| self.cached_post(entry, now, &log)).collect();
        let expiries = posts.iter().filter_map(LoadState::expires_at).chain(reader_state.expires_at());
        PendingPage {
            reader,
            entries,
            expires_at: Some(expiries.fold(now + CACHE_TTL, Mono::min)),
            reader_state,
            posts,
            unavailable: Vec::new(),
            withdrawn: Vec::new(),
        }
    }

    /// Reads the missing parts and drops cached parts that have changed. Returns newer celebrity posts.
    async fn load(
        &self,
        page: &mut PendingPage<'_>,
        celebrities: Celebrities<'_>,
        deadline: Deadline,
    ) -> Result<Vec<Entry>, FeedError> {
        let missing: Vec<usize> =
            (0..page.posts.len()).filter(|index| page.posts[*index].is_missing()).collect();
        let to_fetch: Vec<Entry> = missing.iter().map(|index| page.entries[*index]).collect();
        let reader_query = match &page.reader_state {
            LoadState::Missing => ReaderQuery::new(&ReaderState::default(), page.entries),
            LoadState::Cached(known) => ReaderQuery::new(&known.value, page.entries),
            LoadState::Loaded(_) => None,
        };
        if to_fetch.is_empty() && reader_query.is_none() && celebrities.users.is_empty() {
            self.poll_changes(deadline).await?;
            page.drop_changed(&self.changes.log());
            return Ok(Vec::new());
        }
        let _fetch = self.fetches.begin(&to_fetch);
        let mut pipeline = Pipeline::new();
        // Must come first, so that the later replies are at least as new as its version.
        self.changes.request_changes(&mut pipeline);
        if let Some((reader, query)) = page.reader.zip(reader_query.as_ref()) {
            query.request(reader, &mut pipeline);
        }
        // The replies from the reader's own shard are required. The rest may fail individually.
        let required = pipeline.len();
        let user_ids = users_on_page(&to_fetch);
        if !to_fetch.is_empty() {
            let posts: Vec<Id> = to_fetch.iter().map(|entry| entry.post).collect();
            COUNTED_LISTS
                .into_iter()
                .for_each(|list| command_with_ids(&mut pipeline, &["ASSOC.MCOUNT", list], &posts));
            command_with_ids(&mut pipeline, &["OBJ.MGET"], &[&posts[..], &user_ids].concat());
        }
        for entry in &to_fetch {
            if let Some(sharer) = entry.shared_by {
                query::edge(&mut pipeline, sharer, SHARES, entry.post);
                query::edge(&mut pipeline, sharer, APART, entry.author);
            }
        }
        let since = Timestamp::new(celebrities.since.saturating_sub(OVERLAP_SECS), 0);
        for celebrity in celebrities.users {
            for list in ["authored", "shares"] {
                query::time_range(&mut pipeline, *celebrity, list, Timestamp::MAX, since, NEWER_MAX);
            }
        }
        let response = self.graph.read_requiring(required, &pipeline, deadline).await?;
        let replies = &mut response.values();
        let version = self.changes.apply_reply(replies);
        let expires_at = self.clock.coarse() + CACHE_TTL;
        if let Some((reader, query)) = page.reader.zip(reader_query) {
            let value = Arc::new(query.decode(replies)?);
            if let LoadState::Cached(known) = &mut page.reader_state {
                // It is as old as its oldest part, and is validated with the other cached parts.
                known.value = value;
                self.readers.insert(reader, known.clone());
            } else {
                if let Some(version) = version {
                    let (value, at) = (value.clone(), Timestamp::default());
                    self.readers.insert(reader, CachedRead { value, at, version, expires_at });
                }
                page.reader_state = LoadState::Loaded(value);
            }
        }
        page.drop_changed(&self.changes.log());
        let (counts, found) = if to_fetch.is_empty() {
            ([const { None }; 3], Ok(Vec::new()))
        } else {
            (COUNTED_LISTS.map(|_| counts(replies).ok()), objects(replies))
        };
        let is_withdrawn =
            |entry: &Entry| entry.shared_by.map_or(Ok(false), |_| decode_is_withdrawn(replies));
        let withdrawn: Vec<Result<bool, FeedError>> = to_fetch.iter().map(is_withdrawn).collect();
        let newer = decode_celebrity_posts(replies, celebrities.users);
        // Partial results are served but not cached.
        let is_complete = counts.iter().all(Option::is_some) && found.is_ok();
        page.expires_at = page.expires_at.filter(|_| is_complete || to_fetch.is_empty());
        let found = match found {
            Err(FeedError::Unavailable { .. }) => {
                let (found, unavailable) = self.fetch_individually(&to_fetch, &user_ids, deadline).await?;
                let is_unavailable = |entry: &&Entry| {
                    let ids = [Some(entry.post), Some(entry.author), entry.shared_by];
                    ids.iter().flatten().any(|id| unavailable.contains(id))
                };
                page.unavailable.extend(to_fetch.iter().filter(is_unavailable).map(|entry| entry.post));
                found
            }
            found => found?,
        };

        if to_fetch.is_empty() {
            return Ok(newer);
        }
        let mut pictures = self.pictures(&to_fetch, &found).await;
        let items = build_items(&self.media, &to_fetch, &user_ids, found);
        for ((nth, index), hydrated) in missing.into_iter().enumerate().zip(items) {
            if withdrawn[nth] != Ok(false) {
                match withdrawn[nth] {
                    Ok(_) => page.withdrawn.push(to_fetch[nth]),
                    Err(_) => page.unavailable.push(to_fetch[nth].post),
                }
                page.posts[index] = LoadState::Loaded(None);
                continue;
            }
            let Ok(pictures) = pictures.remove(&nth).unwrap_or(Ok(Vec::new())) else {
                page.unavailable.push(to_fetch[nth].post);
                (page.posts[index], page.expires_at) = (LoadState::Loaded(None), None);
                continue;
            };
            // An unavailable count must not hide the post.
            let count = |list_index: usize| {
                counts[list_index].as_ref().and_then(|all| all.get(nth)).copied().unwrap_or_default()
            };
            let (reactions, comments, shares) = (count(0), count(1), count(2));
            let hydrated = hydrated
                .map(|item| CachedItem::with_json(Item { pictures, reactions, comments, shares, ..item }));
            let entry = &to_fetch[nth];
            if let Some(version) = version.filter(|_| is_complete) {
                let cached = CachedRead { value: hydrated.clone(), at: entry.at, version, expires_at };
                self.posts.insert(key_of(entry), cached);
            }
            page.posts[index] = LoadState::Loaded(hydrated);
        }
        Ok(newer)
    }

    /// Reads the pictures of the posts that have some, by their index.
    async fn pictures(
        &self,
        entries: &[Entry],
        found: &[Option<Object>],
    ) -> HashMap<usize, Result<Vec<Picture>, FeedError>> {
        let mut reads = Vec::new();
        for (index, (entry, object)) in entries.iter().zip(found).enumerate() {
            if let Some(Object::Post(Post { author, has_pictures: true, .. })) = object {
                reads.push(async move { (index, pictures::of_post(&self.media, *author, entry.post).await) });
            }
        }
        join_all(reads).await.into_iter().collect()
    }

    /// Fetches objects one at a time, because a multi-get fails entirely if one shard is down. Also returns
    /// the ids that are unavailable.
    async fn fetch_individually(
        &self,
        posts: &[Entry],
        user_ids: &[Id],
        deadline: Deadline,
    ) -> Result<(Vec<Option<Object>>, HashSet<Id>), FeedError> {
        let mut pipeline = Pipeline::new();
        // The first reply decides the pipeline's outcome, so start with a command that cannot fail.
        pipeline.command(1).arg("PING");
        let ids: Vec<Id> = posts.iter().map(|entry| entry.post).chain(user_ids.iter().copied()).collect();
        ids.iter().for_each(|id| command_with_ids(&mut pipeline, &["OBJ.MGET"], &[*id]));
        let response = self.graph.read(&pipeline, deadline).await?;
        let replies = &mut response.values();
        replies.skip_value();
        let mut unavailable = HashSet::new();
        let decode = |id| match objects(replies) {
            Ok(mut list) => list.pop().flatten(),
            Err(_) => {
                unavailable.insert(id);
                None
            }
        };
        Ok((ids.into_iter().map(decode).collect(), unavailable))
    }
}

impl<T> LoadState<T> {
    fn from_cache(
        cached: Option<CachedRead<T>>,
        log: &ChangeLog,
        targets: impl IntoIterator<Item = (Id, ChangeTarget)>,
    ) -> Self {
        let cached = cached.filter(|cached| log.is_unchanged(cached.version, targets));
        // With the newer version, the next check costs nothing unless more changes arrive.
        cached.map_or(LoadState::Missing, |cached| {
            LoadState::Cached(CachedRead { version: log.version(), ..cached })
        })
    }

    fn expires_at(&self) -> Option<Mono> {
        if let LoadState::Cached(cached) = self { Some(cached.expires_at) } else { None }
    }

    fn is_missing(&self) -> bool {
        matches!(self, LoadState::Missing)
    }

    /// Promotes an unchanged cached value to loaded, and marks a changed one as missing.
    fn drop_changed(&mut self, log: &ChangeLog, targets: impl Iterator<Item = (Id, ChangeTarget)>) {
        *self = match std::mem::replace(self, LoadState::Missing) {
            LoadState::Cached(cached) if log.is_unchanged(cached.version, targets) => {
                LoadState::Loaded(cached.value)
            }
            LoadState::Cached(_) | LoadState::Missing => LoadState::Missing,
            LoadState::Loaded(value) => LoadState::Loaded(value),
        };
    }
}

impl PendingPage<'_> {
    fn is_loaded(&self) -> bool {
        !self.reader_state.is_missing() && !self.posts.iter().any(LoadState::is_missing)
    }

    fn drop_changed(&mut self, log: &ChangeLog) {
        self.reader_state.drop_changed(log, self.reader.into_iter().flat_map(reader_targets));
        for (state, entry) in self.posts.iter_mut().zip(self.entries) {
            state.drop_changed(log, post_targets(entry));
        }
    }

    fn invalid_shares(&mut self, flags: &UserFlags) -> Vec<Entry> {
        let mut invalid = std::mem::take(&mut self.withdrawn);
        if let LoadState::Loaded(reader_state) = &self.reader_state {
            let is_blocked = |entry: &&Entry| {
                entry.shared_by.is_some_and(|sharer| !standing(reader_state, flags, sharer).shows_posts())
            };
            invalid.retain(|entry| !is_blocked(&entry));
            invalid.extend(self.entries.iter().filter(is_blocked));
        }
        invalid
    }

    fn locked_authors(&self) -> Vec<Id> {
        let locked = self.posts.iter().filter_map(|state| match state {
            LoadState::Loaded(Some(item)) if item.locked => Some(item.author.id),
            _ => None,
        });
        locked.collect()
    }

    /// Returns the items that the reader may see. `approved` has the locked accounts that have approved the reader.
    fn items(self, flags: &UserFlags, approved: &[Id]) -> Vec<(usize, CachedItem)> {
        let LoadState::Loaded(reader_state) = self.reader_state else { return Vec::new() };
        let mut items = Vec::with_capacity(self.posts.len());
        for (index, (entry, state)) in self.entries.iter().zip(self.posts).enumerate() {
            let LoadState::Loaded(Some(hydrated)) = state else { continue };
            let author = Standing {
                is_locked: hydrated.locked,
                is_approved: approved.contains(&hydrated.author.id),
                ..standing(&reader_state, flags, hydrated.author.id)
            };
            if !author.shows_posts()
                || entry.shared_by.is_some_and(|sharer| !standing(&reader_state, flags, sharer).shows_posts())
            {
                continue;
            }
            items.push(match (reader_state.reaction(entry.post), reader_state.is_hidden(entry.post)) {
                (None, false) => (index, hydrated),
                (your_reaction, hidden) => {
                    (index, Item { your_reaction, hidden, ..(*hydrated).clone() }.into())
                }
            });
        }
        items
    }
}

/// A user's standing without their lock. That is enough for a sharer: a share comes from the feed of a follower, or from
/// a timeline that the reader may see.
fn standing(reader_state: &ReaderState, flags: &UserFlags, user: Id) -> Standing {
    Standing {
        is_present: !flags.is_suspended(user),
        is_blocked: reader_state.is_blocked(user),
        ..Standing::default()
    }
}

fn post_targets(entry: &Entry) -> impl Iterator<Item = (Id, ChangeTarget)> + use<> {
    let of_sharer = |sharer| {
        [ChangeTarget::Object, ChangeTarget::Shares, ChangeTarget::Blocks].map(|target| (sharer, target))
    };
    let objects = [entry.post, entry.author].map(|id| (id, ChangeTarget::Object));
    objects.into_iter().chain(entry.shared_by.into_iter().flat_map(of_sharer))
}

/// The change targets that a reader's state depends on.
fn reader_targets(reader: Id) -> [(Id, ChangeTarget); 2] {
    [(reader, ChangeTarget::ReaderLists), (reader, ChangeTarget::Blocks)]
}

/// A share also counts as withdrawn while there is a block between its sharer and the post's author.
fn decode_is_withdrawn(replies: &mut Replies<'_>) -> Result<bool, FeedError> {
    // Both replies are consumed even if the first is an error.
    let share = edge_time(replies);
    let block = edge_time(replies);
    Ok(share?.is_none() || block?.is_some())
}

/// Joins post objects with their authors and sharers. Counts are left at zero.
fn build_items(
    media: &Media,
    posts: &[Entry],
    user_ids: &[Id],
    found: Vec<Option<Object>>,
) -> Vec<Option<Item>> {
    let mut found = found.into_iter();
    let post_objects: Vec<Option<Object>> = found.by_ref().take(posts.len()).collect();
    let profiles: HashMap<Id, Profile> = (user_ids.iter().zip(found))
        .filter_map(|(id, object)| match object {
            Some(Object::User(profile)) => Some((*id, profile)),
            _ => None,
        })
        .collect();
    let author = |id: Id| {
        let profile = profiles.get(&id)?;
        // Only approved readers get a locked account's posts and shares.
        Some(crate::avatars::author(media, id, profile, true))
    };
    let item = |(entry, object): (&Entry, Option<Object>)| {
        let Some(Object::Post(Post { author: author_id, text, url, edited, .. })) = object else {
            return None;
        };
        let shared_by = match entry.shared_by {
            Some(shared_by) => Some(author(shared_by)?),
            None => None,
        };
        Some(Item {
            id: entry.post,
            author: author(author_id)?,
            text,
            url,
            pictures: Vec::new(),
            at: entry.at.seconds(),
            edited,
            shared_by,
            locked: profiles.get(&author_id)?.is_locked,
            reactions: 0,
            comments: 0,
            shares: 0,
            hidden: false,
            your_reaction: None,
        })
    };
    posts.iter().zip(post_objects).map(item).collect()
}

/// Decodes recent celebrity posts and shares, skipping unavailable lists. The author of a share is resolved
/// later.
fn decode_celebrity_posts(replies: &mut Replies<'_>, users: &[Id]) -> Vec<Entry> {
    let mut newer = Vec::new();
    for celebrity in users {
        for shared_by in [None, Some(*celebrity)] {
            let entry = |edge: &Edge| Entry::new(edge.to, *celebrity, shared_by, edge.at);
            newer.extend(edges(replies).unwrap_or_default().iter().map(entry));
        }
    }
    newer.sort_by_key(Entry::newest_first);
    newer
}

/// Returns the distinct authors and sharers of the entries.
fn users_on_page(entries: &[Entry]) -> Vec<Id> {
    let mut users = Vec::from_iter(entries.iter().map(|entry| entry.author));
    users.extend(entries.iter().filter_map(|entry| entry.shared_by));
    users.sort_unstable();
    users.dedup();
    users
}
