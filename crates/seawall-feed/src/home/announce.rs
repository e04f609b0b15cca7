//! Announces a celebrity's post. The work depends on this process's open event streams, not on the author's followers.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::HomeFeeds;
use crate::cache::message::{Audience, Entry, Push};
use crate::error::FeedError;
use crate::graph::{edge_time, query};

const READERS_PER_READ: usize = 500;

impl HomeFeeds {
    /// Pushes the entry to the followers with an event stream. The others pull it with their next first page.
    pub(crate) async fn announce(&self, entry: Entry, deadline: Deadline) -> Result<(), FeedError> {
        let cache = &self.deps.cache;
        let source = entry.shared_by.unwrap_or(entry.author);
        cache.add_celebrity(source);

        let mut readers = Vec::new();
        let mut without_feed = Vec::new();
        for reader in cache.subscribers() {
            match cache.has_source(reader, source) {
                Some(true) => readers.push(reader),
                Some(false) => {}
                None => without_feed.push(reader),
            }
        }
        let _ = cache.push(&Push { entry, readers, to: Audience::All });

        for chunk in without_feed.chunks(READERS_PER_READ) {
            let mut pipeline = Pipeline::new();
            for reader in chunk {
                query::edge(&mut pipeline, *reader, "follows", source);
            }
            let response = self.deps.graph.read_bulk(&pipeline, deadline).await?;

            let replies = &mut response.values();
            let mut readers = Vec::new();
            for reader in chunk {
                readers.extend(edge_time(replies)?.map(|_| *reader));
            }
            let _ = cache.push(&Push { entry, readers, to: Audience::All });
        }
        Ok(())
    }
}
