//! Who may read what a user has written.
//!
//! [`Standing`] is the only place that decides it. Hydration fills one in from its caches, and everything else gets one
//! from the service. A private installation refuses anonymous callers before either is reached.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::changes::FOLLOWS;
use crate::graph::{Graph, interaction_counts, query};
use crate::id::Id;

/// How a writer stands towards one viewer. The default shows nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Standing {
    /// The account is neither deleted nor suspended.
    pub(crate) is_present: bool,
    /// One of the two blocks the other.
    pub(crate) is_blocked: bool,
    pub(crate) is_locked: bool,
    /// The account is locked, and the viewer is its user or one of its followers.
    pub(crate) is_approved: bool,
}

impl Standing {
    /// Whether the viewer may read the writer's posts and shares, with their pictures and comments.
    pub(crate) fn shows_posts(self) -> bool {
        self.shows_comments() && (!self.is_locked || self.is_approved)
    }

    /// A block hides neither the profile nor its avatar.
    pub(crate) fn shows_avatar(self) -> bool {
        Standing { is_blocked: false, ..self }.shows_posts()
    }

    /// Whether the viewer may read the writer's comments on a readable post, and be notified by the writer.
    pub(crate) fn shows_comments(self) -> bool {
        self.is_present && !self.is_blocked
    }
}

/// Those of some locked accounts that have approved the viewer. Without any, it makes no request.
pub(crate) async fn approving(
    graph: &Graph,
    viewer: Option<Id>,
    locked: &[Id],
    deadline: Deadline,
) -> Result<Vec<Id>, FeedError> {
    let Some(viewer) = viewer else { return Ok(Vec::new()) };
    let (mut approving, others): (Vec<Id>, Vec<Id>) =
        locked.iter().copied().partition(|user| *user == viewer);
    if others.is_empty() {
        return Ok(approving);
    }

    let mut pipeline = Pipeline::new();
    query::get(&mut pipeline, viewer, FOLLOWS, &others);
    // Boxed, so that the future of a page without locked accounts stays small.
    let response = Box::pin(graph.read(&pipeline, deadline)).await?;
    approving.extend(interaction_counts(&mut response.values())?.into_iter().map(|(user, _)| user));
    Ok(approving)
}
