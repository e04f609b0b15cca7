//! Deletes a user's associations and content from the graph.
//!
//! The graph's cascading delete removes an object's lists and their inverses. Three lists lead to more, and are emptied
//! first: `authored`, `has_comment` and `apart`. Their entries go only after what they lead to, so the lists are the
//! record of what is left.

use std::time::Duration;

use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::{Write, edges, number};
use crate::id::Id;
use crate::service::{REQUESTED, REQUESTED_BY, ServiceDeps};

/// Blocks by others have no inverse, and are found through `apart`.
pub(super) const TRAVERSED_LISTS: [&str; 2] = ["apart", "authored"];
/// The other lists of a user that the feed writes.
const USER_LISTS: [&str; 11] = [
    "follows",
    "followed_by",
    REQUESTED,
    REQUESTED_BY,
    "blocks",
    "mutes",
    "likes",
    "shares",
    "hides",
    "interacted",
    "interacted_by",
];
/// The lists of a post or comment.
const CONTENT_LISTS: [&str; 5] = ["liked_by", "shared_by", "has_comment", "authored_by", "commented_on"];
/// Associations per read.
const PAGE_SIZE: u64 = 100;
/// Deletions in flight: a quarter of the feed's write connections.
pub(super) const CONCURRENCY: usize = 4;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds of the pause between two looks at a cascading delete, which doubles.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_secs(1);
/// Looks without progress after which the step fails, and is repeated later.
const IDLE_POLLS_MAX: u32 = 60;

#[derive(Clone, Copy)]
pub(super) struct Lists<'a>(pub(super) &'a ServiceDeps);

impl Lists<'_> {
    pub(super) fn deadline(self) -> Deadline {
        Deadline::after(self.0.clock.now(), CALL_TIMEOUT)
    }

    /// Deletes the head of one of [`TRAVERSED_LISTS`]. Returns the number of entries, which is 0 once it is empty.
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

    /// Deletes the user's remaining associations, and returns their number.
    pub(super) async fn erase_user(self, user: Id) -> Result<u64, FeedError> {
        let count = self.count(user, &USER_LISTS).await?;
        self.delete_cascading(user, &USER_LISTS).await?;
        Ok(count)
    }

    /// Deletes a post or comment, with the reactions, shares and comments that it has.
    pub(super) async fn erase_content(self, id: Id) -> Result<(), FeedError> {
        loop {
            let comments = self.head(id, "has_comment").await?;
            if comments.is_empty() || self.0.keeps_comments {
                return self.delete_cascading(id, &CONTENT_LISTS).await;
            }

            let mut writes = Vec::new();
            for comment in comments {
                writes.extend([Write::Delete(comment), Write::Unlink(id, "has_comment", comment)]);
            }
            self.0.graph.transact(&writes, None, self.deadline()).await?;
        }
    }

    /// Erases a missing post or comment only if it has associations. A cascade uses up its id, and the graph may lack
    /// the object only because an import has not reached it.
    pub(super) async fn erase_leftovers(self, id: Id) -> Result<(), FeedError> {
        if self.count(id, &CONTENT_LISTS).await? > 0 {
            self.erase_content(id).await?;
        }
        Ok(())
    }

    /// Returns once `lists` are empty.
    async fn delete_cascading(self, id: Id, lists: &[&str]) -> Result<(), FeedError> {
        self.0.graph.delete_cascading(id, self.deadline()).await?;

        let mut pause = POLL_MIN;
        let mut lowest = u64::MAX;
        let mut idle_polls = 0;
        while idle_polls < IDLE_POLLS_MAX {
            let left = self.count(id, lists).await?;
            if left == 0 {
                return Ok(());
            }
            idle_polls = if left < lowest { 0 } else { idle_polls + 1 };
            lowest = lowest.min(left);

            tokio::time::sleep(pause).await;
            pause = POLL_MAX.min(pause * 2);
        }
        Err(FeedError::Internal(format!("the graph's cascading delete of {id} makes no progress")))
    }

    async fn count(self, from: Id, lists: &[&str]) -> Result<u64, FeedError> {
        let mut pipeline = Pipeline::new();
        for list in lists {
            pipeline.command(4).arg("ASSOC.COUNT").number(from.get()).arg(list).arg("CRITICAL");
        }
        let response = self.0.graph.read_bulk(&pipeline, self.deadline()).await?;
        let mut replies = response.values();
        lists.iter().map(|_| number(&mut replies).map(i64::unsigned_abs)).sum()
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
