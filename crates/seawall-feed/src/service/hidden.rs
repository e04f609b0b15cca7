//! The list of the posts that a user has hidden.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::paging::{ListEntry, Pager};
use super::{ListCursor, Service};
use crate::cache::message::Entry;
use crate::error::FeedError;
use crate::graph::{RETRY_AFTER, edges, query};
use crate::home::hydrate::Celebrities;
use crate::id::Id;
use crate::model::{CachedItem, Timeline};

impl Service {
    /// Lists the hidden posts that the user may still read, the one hidden last first.
    pub(crate) async fn hidden_posts(
        &self,
        user: Id,
        after: ListCursor,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<CachedItem>, FeedError> {
        let hydrator = self.deps.home_feeds.hydrator();
        let mut pager = Pager::new(user, &["hides"], after, limit);
        while let Some(listed) = pager.read(self, deadline).await? {
            let (listed, entries): (Vec<_>, Vec<_>) =
                self.hidden_entries(listed, deadline).await?.into_iter().unzip();
            let hydrated = hydrator.hydrate(Some(user), &entries, Celebrities::default(), deadline).await?;
            // The cursor would move past an unavailable post.
            if !hydrated.unavailable.is_empty() {
                return Err(FeedError::Unavailable { retry_after: RETRY_AFTER });
            }

            for (index, item) in hydrated.items {
                pager.add(&listed[index], item);
            }
        }
        Ok(pager.finish())
    }

    /// Finds the author and the time of each post that still exists.
    async fn hidden_entries(
        &self,
        listed: Vec<ListEntry>,
        deadline: Deadline,
    ) -> Result<Vec<(ListEntry, Entry)>, FeedError> {
        if listed.is_empty() {
            return Ok(Vec::new());
        }

        let mut pipeline = Pipeline::new();
        for entry in &listed {
            query::range(&mut pipeline, entry.edge.to, "authored_by", 0, 1);
        }
        let response = self.deps.graph.read(&pipeline, deadline).await?;

        let replies = &mut response.values();
        let mut entries = Vec::new();
        for entry in listed {
            if let Some(authored) = edges(replies)?.pop() {
                entries.push((entry, Entry::new(entry.edge.to, authored.to, None, authored.at)));
            }
        }
        Ok(entries)
    }
}
