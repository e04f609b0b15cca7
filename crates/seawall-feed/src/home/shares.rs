//! Finds another source for a post whose share is no longer valid.
//!
//! A feed holds each post once, under one source: its author or one sharer. When that share is withdrawn, or
//! the sharer is suspended or has a block with the reader or the author, the post still belongs in the feed if the reader
//! follows another source.

use std::collections::HashSet;

use futures_util::future::try_join_all;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::candidates::FOLLOWED_MAX;
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::query::{edge, get, range};
use crate::graph::{Edge, Graph, edge_time, edges, interaction_counts};
use crate::id::Id;
use crate::service::MUTES_MAX;
use crate::user_flags::UserFlags;

/// The newest sharers of a post that are considered. An older one is found when the feed is next built.
const SHARERS_MAX: u64 = 1_000;

/// For each share, the entry that takes its place: the author's if the reader follows the author, else the newest
/// share by a followed user, as when a feed is built. That is the share itself if it arrived before the graph's follower
/// knew of it.
pub(super) async fn fallbacks(
    graph: &Graph,
    flags: &UserFlags,
    reader: Id,
    shares: &[Entry],
    deadline: Deadline,
) -> Result<Vec<Option<Entry>>, FeedError> {
    graph.sync(deadline).await?;
    let mut pipeline = Pipeline::new();
    range(&mut pipeline, reader, "follows", 0, FOLLOWED_MAX);
    range(&mut pipeline, reader, "mutes", 0, MUTES_MAX);
    for share in shares {
        range(&mut pipeline, share.post, "authored_by", 0, 1);
        range(&mut pipeline, share.post, "shared_by", 0, SHARERS_MAX);
        edge(&mut pipeline, reader, "apart", share.shared_by.unwrap_or(share.author));
    }
    let response = graph.read_bulk(&pipeline, deadline).await?;
    let replies = &mut response.values();
    let mut sources: HashSet<Id> = edges(replies)?.iter().map(|edge| edge.to).chain([reader]).collect();
    sources.retain(|source| !flags.is_suspended(*source));
    for muted in edges(replies)? {
        sources.remove(&muted.to);
    }

    let mut candidates = Vec::with_capacity(shares.len());
    for share in shares {
        let authors = edges(replies)?;
        let sharers = edges(replies)?;
        let blocked = edge_time(replies)?.and(share.shared_by);
        let is_source = |edge: &&Edge| Some(edge.to) != blocked && sources.contains(&edge.to);
        let shared = |edge: &Edge| Entry { shared_by: Some(edge.to), at: edge.at, ..*share };
        candidates.push(match authors.iter().find(|edge| sources.contains(&edge.to)) {
            Some(edge) => vec![Entry { shared_by: None, at: edge.at, ..*share }],
            None => sharers.iter().filter(is_source).map(shared).collect(),
        });
    }
    try_join_all(candidates.iter().map(|entries| first_unblocked(graph, entries, deadline))).await
}

/// The first of a post's entries whose sharer, if any, has no block with the author.
async fn first_unblocked(
    graph: &Graph,
    entries: &[Entry],
    deadline: Deadline,
) -> Result<Option<Entry>, FeedError> {
    let sharers: Vec<Id> = entries.iter().filter_map(|entry| entry.shared_by).collect();
    if sharers.is_empty() {
        return Ok(entries.first().copied());
    }

    let mut pipeline = Pipeline::new();
    get(&mut pipeline, entries[0].author, "apart", &sharers);
    let blocked = interaction_counts(&mut graph.read_bulk(&pipeline, deadline).await?.values())?;
    Ok(entries.iter().find(|entry| blocked.iter().all(|(user, _)| Some(*user) != entry.shared_by)).copied())
}
