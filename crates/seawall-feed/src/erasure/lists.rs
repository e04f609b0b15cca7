//! Deletes a user's associations and content from the graph.
//!
//! A list is emptied from its head, and an association goes only after what it leads to, so the lists themselves are
//! the record of what is left. The graph deletes each inverse and corrects both counts.

use std::time::Duration;

use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::edges;
use crate::id::Id;
use crate::service::{REQUESTED, REQUESTED_BY, ServiceDeps};

/// The lists of a user that the feed writes. Blocks by others have no inverse, and are found through `apart`.
pub(super) const USER_LISTS: [&str; 13] = [
    "follows",
    "followed_by",
    REQUESTED,
    REQUESTED_BY,
    "apart",
    "blocks",
    "mutes",
    "likes",
    "shares",
    "hides",
    "interacted",
    "interacted_by",
    "authored",
];
/// The lists of a post or comment.
const CONTENT_LISTS: [&str; 4] = ["liked_by", "shared_by", "has_comment", "commented_on"];
/// Associations per read.
const PAGE_SIZE: u64 = 100;
/// Deletions in flight: a quarter of the feed's write connections.
pub(super) const CONCURRENCY: usize = 4;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) struct Lists<'a>(pub(super) &'a ServiceDeps);

impl Lists<'_> {
    pub(super) fn deadline(self) -> Deadline {
        Deadline::after(self.0.clock.now(), CALL_TIMEOUT)
    }

    /// Deletes the head of one of a user's lists. Returns the number of entries, which is 0 once it is empty.
    pub(super) async fn erase_page(self, user: Id, list: &'static str) -> Result<usize, FeedError> {
        let page = self.head(user, list).await?;
        let (count, graph) = (page.len(), &self.0.graph);
        let erase = |to| async move {
            match list {
                "authored" => self.erase_content(to).await?,
                "apart" => drop(graph.unlink(to, "blocks", user, self.deadline()).await?),
                _ => {}
            }
            graph.unlink(user, list, to, self.deadline()).await.map(drop)
        };
        iter(page).map(Ok).try_for_each_concurrent(CONCURRENCY, erase).await.map(|()| count)
    }

    /// Deletes a post or comment, with the reactions, shares and comments that it has. The object goes last, so that
    /// a scan finds it again after an interruption.
    pub(super) async fn erase_content(self, id: Id) -> Result<(), FeedError> {
        let graph = &self.0.graph;
        for list in CONTENT_LISTS {
            loop {
                let page = self.head(id, list).await?;
                if page.is_empty() {
                    break;
                }
                for to in page {
                    if list == "has_comment" && !self.0.keeps_comments {
                        graph.delete(to, self.deadline()).await?;
                    }
                    graph.unlink(id, list, to, self.deadline()).await?;
                }
            }
        }
        graph.delete(id, self.deadline()).await.map(drop)
    }

    /// Reads from the database: a cache that cannot reach it might report a list as empty.
    async fn head(self, from: Id, list: &str) -> Result<Vec<Id>, FeedError> {
        let mut pipeline = Pipeline::new();
        pipeline.command(7).arg("ASSOC.RANGE").number(from.get()).arg(list);
        pipeline.number(0_u64).number(PAGE_SIZE).arg("MICROS").arg("CRITICAL");
        let response = self.0.graph.read_bulk(&pipeline, self.deadline()).await?;
        Ok(edges(&mut response.values())?.into_iter().map(|edge| edge.to).collect())
    }
}
