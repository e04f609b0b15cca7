//! Candidate generation: reads the posts and shares of followed users from the graph, with their ranking
//! signals.
//!
//! It takes three round trips for any number of users: the reader's own lists, the newest posts of each
//! followed user, and the engagement counts of the selected posts. Each cached list costs the graph a few
//! microseconds. If some users posted more than their equal quota and the feed has room, only their lists are
//! read further. Cached engagement counts are validated by a request for changes, which concurrent pages share.

use std::collections::HashMap;

use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Replies, Value};
use seawall_policy::deadline::Deadline;

use super::hydrate::Hydrator;
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::changes::COUNTED_LISTS;
use crate::graph::query::range;
use crate::graph::{Edge, EdgeWithFields, Graph, Object, counts, edges, edges_with_fields, number, objects};
use crate::id::Id;
use crate::rank::{CandidateSignals, DecayedCounts};
use crate::service::MUTES_MAX;
use crate::time::Timestamp;

/// Maximum followed users read per feed. A reader following more gets a subset that rotates hourly.
pub(super) const FOLLOWED_MAX: u64 = 2_000;
/// Posts read per round trip, divided equally among the followed users.
const POSTS_PER_ROUND: usize = 4_000;
/// Maximum posts read per user.
const PER_USER_MAX: usize = 500;
/// Minimum posts read per user.
const PER_USER_MIN: usize = 3;
/// Maximum extra rounds. Each reads about eight times as far: from 3 posts to 500.
const EXTRA_ROUNDS_MAX: usize = 3;
/// The last fifth of a feed goes first to the users that have less than a twentieth of it.
const RESERVE_DIVISOR: usize = 5;
const QUOTA_DIVISOR: usize = 20;
/// Most recent interaction partners read, in each direction.
const INTERACTIONS_LIMIT: u64 = 500;
/// Most recently hidden posts read.
const HIDDEN_LIMIT: u64 = 100;
/// Half-life of a hidden post's penalty, in seconds.
const HIDDEN_HALF_LIFE: f32 = 14.0 * 86_400.0;
/// Half-life of an author's activity count, in seconds.
const ACTIVITY_HALF_LIFE: f32 = 7.0 * 86_400.0;

/// A post that may appear in the feed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Candidate {
    pub(super) entry: Entry,
    pub(super) signals: CandidateSignals,
    /// Time-decayed count of this author's posts that the reader hid.
    pub(super) hidden: f32,
}

#[derive(Debug, Default)]
pub(super) struct CandidateSet {
    /// Newest first.
    pub(super) candidates: Vec<Candidate>,
    pub(super) follows: u32,
    /// The followed users that were read, sorted.
    pub(super) sources: Vec<Id>,
    pub(super) celebrities: Vec<Id>,
    /// Sorted.
    pub(super) muted: Vec<Id>,
    /// Some post lists or engagement counts were unavailable.
    pub(super) is_partial: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct CandidateLimits {
    pub(super) candidates: usize,
    /// Follower count above which an author's posts are fetched at read time.
    pub(super) celebrity_threshold: u32,
}

/// Data from the reader's own lists.
struct ReaderLists {
    follows: u32,
    users: Vec<Id>,
    muted: Vec<Id>,
    given: HashMap<Id, DecayedCounts>,
    received: HashMap<Id, DecayedCounts>,
    hidden: HashMap<Id, f32>,
}

pub(super) async fn gather_candidates(
    graph: &Graph,
    hydrator: &Hydrator,
    reader: Id,
    now: u32,
    limits: CandidateLimits,
    deadline: Deadline,
) -> Result<CandidateSet, FeedError> {
    let lists = fetch_reader_lists(graph, reader, now, deadline).await?;
    let (mut sources, is_partial) =
        fetch_recent(graph, &lists.users, now, limits.candidates, deadline).await?;

    let mut set = CandidateSet { follows: lists.follows, is_partial, ..CandidateSet::default() };
    let is_celebrity =
        |source: &&RecentPosts| source.followers > limits.celebrity_threshold && source.user != reader;
    set.celebrities = sources.iter().filter(is_celebrity).map(|source| source.user).collect();
    let mut entries = merge(&sources, limits.candidates);
    for _ in 0..EXTRA_ROUNDS_MAX {
        let further = read_further(graph, &mut sources, &entries, limits.candidates, deadline).await;
        set.is_partial |= further.is_err();
        if further != Ok(true) {
            break;
        }
        entries = merge(&sources, limits.candidates);
    }
    let (engagement, is_partial) = fetch_engagement(graph, hydrator, &mut entries, deadline).await?;
    set.is_partial |= is_partial;

    let by_user: HashMap<Id, &RecentPosts> = sources.iter().map(|source| (source.user, source)).collect();
    set.candidates = entries
        .into_iter()
        .zip(engagement)
        // A followed user may have shared a muted user's post.
        .filter(|(entry, _)| lists.muted.binary_search(&entry.author).is_err())
        .map(|(entry, [likes, comments, shares])| {
            let source = by_user.get(&entry.author);
            let signals = CandidateSignals {
                given: lists.given.get(&entry.author).copied().unwrap_or_default(),
                received: lists.received.get(&entry.author).copied().unwrap_or_default(),
                posted: entry.at.seconds(),
                author_posts: source.map_or(0.0, |source| source.activity),
                author_followers: source.map_or(0, |source| source.followers),
                likes,
                comments,
                shares,
            };
            let hidden = lists.hidden.get(&entry.author).copied().unwrap_or_default();
            Candidate { entry, signals, hidden }
        })
        .collect();
    set.muted = lists.muted;
    set.sources = lists.users.into_iter().filter(|user| *user != reader).collect();
    set.sources.sort_unstable();
    Ok(set)
}

/// Merges all lists and keeps `max` entries.
fn merge(sources: &[RecentPosts], max: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    for source in sources {
        entries.extend(source.posted.edges.iter().map(|edge| entry(edge, source.user, None)));
        // The real author of a share is resolved later, only for the selected entries.
        entries.extend(source.shared.edges.iter().map(|edge| entry(edge, source.user, Some(source.user))));
    }
    keep_newest(&mut entries, max);
    entries
}

fn entry(edge: &Edge, author: Id, shared_by: Option<Id>) -> Entry {
    Entry::new(edge.to, author, shared_by, edge.at)
}

/// Sorts newest first and keeps each post once, preferring the author's entry over a share.
fn keep_newest(entries: &mut Vec<Entry>, max: usize) {
    entries
        .sort_unstable_by_key(|entry| (entry.post, entry.shared_by.is_some(), std::cmp::Reverse(entry.at)));
    entries.dedup_by_key(|entry| entry.post);
    entries.sort_unstable_by_key(Entry::newest_first);
    truncate_fairly(entries, max);
}

/// Keeps `max` of the sorted entries. Keeping only the newest would let one prolific user fill the feed.
fn truncate_fairly(entries: &mut Vec<Entry>, max: usize) {
    if entries.len() <= max {
        return;
    }

    let mut counts: HashMap<Id, usize> = HashMap::new();
    let mut passed_over = Vec::new();
    for entry in std::mem::take(entries) {
        if entries.len() == max {
            break;
        }
        let count = counts.entry(entry.shared_by.unwrap_or(entry.author)).or_default();
        *count += 1;
        if entries.len() < max - max / RESERVE_DIVISOR || *count <= max.div_ceil(QUOTA_DIVISOR) {
            entries.push(entry);
        } else {
            passed_over.push(entry);
        }
    }

    passed_over.truncate(max - entries.len());
    entries.append(&mut passed_over);
    entries.sort_by_key(Entry::newest_first);
}

async fn fetch_reader_lists(
    graph: &Graph,
    reader: Id,
    now: u32,
    deadline: Deadline,
) -> Result<ReaderLists, FeedError> {
    let mut pipeline = Pipeline::new();
    pipeline.command(3).arg("ASSOC.COUNT").number(reader.get()).arg("follows");
    range(&mut pipeline, reader, "follows", 0, FOLLOWED_MAX);
    range(&mut pipeline, reader, "mutes", 0, MUTES_MAX);
    for (list, limit) in
        [("interacted", INTERACTIONS_LIMIT), ("interacted_by", INTERACTIONS_LIMIT), ("hides", HIDDEN_LIMIT)]
    {
        pipeline.command(6).arg("ASSOC.RANGE").number(reader.get()).arg(list);
        pipeline.number(0).number(limit).arg("WITHDATA");
    }
    let response = graph.read_bulk(&pipeline, deadline).await?;
    let replies = &mut response.values();

    let follows = u64::try_from(number(replies)?).unwrap_or(0);
    let mut users: Vec<Id> = edges(replies)?.iter().map(|edge| edge.to).collect();
    let mut muted: Vec<Id> = edges(replies)?.iter().map(|edge| edge.to).collect();
    muted.sort_unstable();
    let (given, received) = (decode_interactions(replies)?, decode_interactions(replies)?);
    let mut hidden = HashMap::new();
    let author = |author: &mut Option<Id>, name: &[u8], value: Value<'_>| {
        if name == b"author" {
            *author = value.number().and_then(|id| Id::try_from(id).ok());
        }
    };
    for EdgeWithFields { edge, fields } in edges_with_fields(replies, author)? {
        if let Some(author) = fields {
            *hidden.entry(author).or_default() += decay(now, edge.at, HIDDEN_HALF_LIFE);
        }
    }
    if follows > FOLLOWED_MAX {
        users = sample_follows(graph, reader, now, follows, deadline).await?;
    }
    users.retain(|user| muted.binary_search(user).is_err());
    // The feed includes the reader's own posts.
    users.push(reader);
    Ok(ReaderLists {
        follows: u32::try_from(follows).unwrap_or(u32::MAX),
        users,
        muted,
        given,
        received,
        hidden,
    })
}

/// Returns a slice of a long follow list that rotates hourly.
async fn sample_follows(
    graph: &Graph,
    reader: Id,
    now: u32,
    follows: u64,
    deadline: Deadline,
) -> Result<Vec<Id>, FeedError> {
    let parts = follows.div_ceil(FOLLOWED_MAX);
    let from = (u64::from(now / 3600) + reader.get()) % parts * FOLLOWED_MAX;
    let mut pipeline = Pipeline::new();
    range(&mut pipeline, reader, "follows", from.min(follows - FOLLOWED_MAX), FOLLOWED_MAX);
    let response = graph.read_bulk(&pipeline, deadline).await?;
    Ok(edges(&mut response.values())?.iter().map(|edge| edge.to).collect())
}

fn decode_interactions(replies: &mut Replies<'_>) -> Result<HashMap<Id, DecayedCounts>, FeedError> {
    Ok(crate::graph::interaction_counts(replies)?.into_iter().collect())
}

/// A user's recent posts and shares.
struct RecentPosts {
    user: Id,
    followers: u32,
    posted: ListPrefix,
    shared: ListPrefix,
    activity: f32,
}

/// A prefix of a list, newest first.
struct ListPrefix {
    edges: Vec<Edge>,
    /// The requested length. If it was reached, the list may have more entries.
    requested: u64,
}

impl ListPrefix {
    /// Whether the unread remainder may hold entries newer than `after`.
    fn may_have_newer(&self, after: Timestamp) -> bool {
        self.edges.len() as u64 == self.requested && self.edges.last().is_some_and(|last| last.at > after)
    }
}

async fn fetch_recent(
    graph: &Graph,
    users: &[Id],
    now: u32,
    candidates: usize,
    deadline: Deadline,
) -> Result<(Vec<RecentPosts>, bool), FeedError> {
    let per_user =
        (POSTS_PER_ROUND / users.len().max(1)).clamp(PER_USER_MIN, PER_USER_MAX).min(candidates) as u64;
    let mut pipeline = Pipeline::new();
    // Start with a command that cannot fail, so one unavailable shard does not fail the whole pipeline.
    pipeline.command(1).arg("PING");
    command_with_ids(&mut pipeline, &["ASSOC.MCOUNT", "followed_by"], users);
    for user in users {
        range(&mut pipeline, *user, "authored", 0, per_user);
        range(&mut pipeline, *user, "shares", 0, per_user.div_ceil(4));
    }
    let response = graph.read_bulk(&pipeline, deadline).await?;
    let replies = &mut response.values();
    replies.skip_value();
    let mut is_partial = false;
    let followers = counts(replies).unwrap_or_else(|_| {
        is_partial = true;
        vec![0; users.len()]
    });
    let mut list = |requested| {
        let edges = edges(replies);
        is_partial |= edges.is_err();
        ListPrefix { edges: edges.unwrap_or_default(), requested }
    };
    let decode_source = |(user, followers): (&Id, u32)| {
        let (posted, shared) = (list(per_user), list(per_user.div_ceil(4)));
        let activity = posted.edges.iter().map(|edge| decay(now, edge.at, ACTIVITY_HALF_LIFE)).sum();
        RecentPosts { user: *user, followers, posted, shared, activity }
    };
    let sources = users.iter().zip(followers).map(decode_source).collect();
    Ok((sources, is_partial))
}

/// Reads further in the lists whose remainder may belong in `selected`. Returns false if there are none.
async fn read_further(
    graph: &Graph,
    sources: &mut [RecentPosts],
    selected: &[Entry],
    candidates: usize,
    deadline: Deadline,
) -> Result<bool, FeedError> {
    // While the feed has room, no post is too old.
    let oldest =
        selected.last().filter(|_| selected.len() == candidates).map_or(Timestamp::default(), |last| last.at);
    let mut truncated: Vec<_> = sources
        .iter_mut()
        .flat_map(|source| {
            [(source.user, "authored", &mut source.posted), (source.user, "shares", &mut source.shared)]
        })
        .filter(|(.., list)| list.may_have_newer(oldest))
        .collect();
    let per_list = (POSTS_PER_ROUND / truncated.len().max(1)).min(candidates) as u64;
    truncated.retain(|(.., list)| list.requested < per_list);
    if truncated.is_empty() {
        return Ok(false);
    }
    let mut pipeline = Pipeline::new();
    for (user, name, _) in &truncated {
        range(&mut pipeline, *user, name, 0, per_list);
    }
    let response = graph.read_bulk(&pipeline, deadline).await?;
    let replies = &mut response.values();
    for (.., list) in truncated {
        *list = ListPrefix { edges: edges(replies)?, requested: per_list };
    }
    Ok(true)
}

/// Reads each entry's reaction, comment and share counts, resolves the authors of shares, and drops deleted
/// shared posts. The flag is set if a read failed; then those counts are zero, or all shares are dropped.
async fn fetch_engagement(
    graph: &Graph,
    hydrator: &Hydrator,
    entries: &mut Vec<Entry>,
    deadline: Deadline,
) -> Result<(Vec<[u32; 3]>, bool), FeedError> {
    if entries.is_empty() {
        return Ok((Vec::new(), false));
    }
    let shared: Vec<Id> =
        entries.iter().filter(|entry| entry.shared_by.is_some()).map(|entry| entry.post).collect();
    let posts: Vec<Id> = entries.iter().map(|entry| entry.post).collect();
    let known = hydrator.known_engagement(&posts, deadline).await;
    let missing = known.missing();
    let mut lists: [Vec<u32>; 3] = Default::default();
    if missing.is_empty() && shared.is_empty() {
        return Ok((known.complete(&lists), false));
    }

    let mut pipeline = Pipeline::new();
    // As in `fetch_recent`: a multi-key command fails entirely if one shard is down.
    pipeline.command(1).arg("PING");
    if !missing.is_empty() {
        for list in COUNTED_LISTS {
            command_with_ids(&mut pipeline, &["ASSOC.MCOUNT", list], &missing);
        }
    }
    if !shared.is_empty() {
        command_with_ids(&mut pipeline, &["OBJ.MGET"], &shared);
    }
    let response = graph.read_bulk(&pipeline, deadline).await?;
    let replies = &mut response.values();
    replies.skip_value();
    if !missing.is_empty() {
        lists = COUNTED_LISTS.map(|_| counts(replies).unwrap_or_default());
    }
    let mut is_partial = lists.iter().any(|list| list.len() < missing.len());

    let mut authors = HashMap::new();
    if !shared.is_empty() {
        let found = objects(replies);
        is_partial |= found.is_err();
        for (post, object) in shared.iter().zip(found.unwrap_or_default()) {
            if let Some(Object::Post(found)) = object {
                authors.insert(*post, found.author);
            }
        }
    }

    let mut engagement = Vec::with_capacity(entries.len());
    let mut rows = known.complete(&lists).into_iter();
    entries.retain_mut(|entry| {
        let Some(row) = rows.next() else { return false };
        if entry.shared_by.is_some() {
            let Some(author) = authors.get(&entry.post) else { return false };
            entry.author = *author;
        }
        engagement.push(row);
        true
    });
    Ok((engagement, is_partial))
}

/// Exponential decay factor from `at` to `now`, with `half_life` in seconds.
fn decay(now: u32, at: Timestamp, half_life: f32) -> f32 {
    (-(now.saturating_sub(at.seconds()) as f32) / half_life).exp2()
}

/// Appends a command followed by a list of ids.
pub(super) fn command_with_ids(pipeline: &mut Pipeline, prefix: &[&str], ids: &[Id]) {
    pipeline.command(prefix.len() + ids.len());
    for arg in prefix {
        pipeline.arg(arg);
    }
    pipeline.numbers(ids.iter().map(|id| id.get()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;

    #[test]
    fn keep_newest_deduplicates_and_prefers_author_entry() {
        let edge = |to: u64, at: u32| Edge { to: id(to), at: Timestamp::new(at, 0) };
        let (ann, bob) = (id(1), id(2));
        let mut entries = vec![
            entry(&edge(10, 100), ann, None),
            entry(&edge(10, 150), bob, Some(bob)),
            entry(&edge(11, 120), bob, Some(bob)),
            entry(&edge(11, 130), ann, Some(ann)),
            entry(&edge(12, 90), ann, None),
        ];
        keep_newest(&mut entries, 2);
        let actual: Vec<_> =
            entries.iter().map(|entry| (entry.post, entry.shared_by, entry.at.seconds())).collect();
        assert_eq!(actual, [(id(11), Some(ann), 130), (id(10), None, 100)]);
    }

    #[test]
    fn decay_halves_after_one_half_life() {
        assert!(
            (decay(1_000_000, Timestamp::new(1_000_000 - 604_800, 0), ACTIVITY_HALF_LIFE) - 0.5).abs() < 1e-6
        );
        assert_eq!(decay(5, Timestamp::new(9, 0), ACTIVITY_HALF_LIFE), 1.0, "a clock that is ahead");
    }
}
