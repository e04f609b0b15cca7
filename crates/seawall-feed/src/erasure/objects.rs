//! Reads all comments and then all posts, a page at a time. The graph has no list of a user's comments, nor of posts
//! whose creation was interrupted, so only a scan finds them.

use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::Graph;
use crate::id::Id;

pub(super) struct ObjectPage {
    /// Posts or comments, each with its author.
    pub(super) authored: Vec<(Id, Id)>,
    /// The position of the next page; `None` after the last.
    pub(super) next: Option<String>,
}

/// Reads the page at `TYPE.CURSOR`. Any other position is the start, such as one that an earlier release saved.
pub(super) async fn read_page(
    graph: &Graph,
    position: &str,
    deadline: Deadline,
) -> Result<ObjectPage, FeedError> {
    let (kind, cursor) = position.split_once('.').unwrap_or(("comment", "0"));
    let page = graph.authored_page(kind, cursor, deadline).await?;

    let next = match page.next {
        Some(cursor) => Some(format!("{kind}.{cursor}")),
        None => (kind == "comment").then(|| "post.0".to_owned()),
    };
    let authored = page.items.iter().map(|object| (object.id, object.author)).collect();
    Ok(ObjectPage { authored, next })
}
