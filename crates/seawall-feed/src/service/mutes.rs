//! Mutes. A feed is built without the muted users and refuses their deliveries, so serving a page checks nothing.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::Service;
use crate::error::FeedError;
use crate::graph::{edges, query};
use crate::id::Id;

/// Users that one user can mute. Every build of a feed reads them all.
pub(crate) const MUTES_MAX: u64 = 1_000;

impl Service {
    /// Keeps another user's posts, shares and notifications from a user. The other user is not told.
    pub async fn mute(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        if user == other {
            return Err(FeedError::Invalid("you cannot mute yourself".to_owned()));
        }
        self.check_write(user)?;
        self.check_rate(&self.follow_limiter, user)?;
        self.author(other, deadline).await?;
        let muted = self.muted(user, deadline).await?;
        if muted.len() as u64 >= MUTES_MAX && !muted.contains(&other) {
            return Err(FeedError::Invalid(format!(
                "you can mute at most {MUTES_MAX} users; unmute one first"
            )));
        }
        let linked = self.deps.graph.link_once(user, "mutes", other, &[], self.random_key(), deadline).await;
        // Also after an error, since the write may have committed.
        self.deps.home_feeds.remove_author(user, other);
        self.deps.home_feeds.invalidate(user);
        linked.map(drop)
    }

    pub async fn unmute(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        let unlinked = self.deps.graph.unlink(user, "mutes", other, deadline).await;
        self.deps.home_feeds.invalidate(user);
        unlinked.map(drop)
    }

    pub(super) async fn muted(&self, user: Id, deadline: Deadline) -> Result<Vec<Id>, FeedError> {
        let mut pipeline = Pipeline::new();
        query::range(&mut pipeline, user, "mutes", 0, MUTES_MAX);
        let response = self.deps.graph.read(&pipeline, deadline).await?;
        Ok(edges(&mut response.values())?.iter().map(|edge| edge.to).collect())
    }
}
