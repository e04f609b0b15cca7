//! Reads all comments and then all posts, a page at a time. The graph has no list of a user's comments, nor of posts
//! whose creation was interrupted, so only a scan finds them.

use seawall_net::resp::Replies;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::{Graph, array, next_reply, scan_cursor};
use crate::id::Id;

/// A post has up to 20 kB of text.
const PAGE_SIZE: u64 = 500;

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
    let mut pipeline = Pipeline::new();
    pipeline.command(5).arg("OBJ.SCAN").arg(kind).arg(cursor).arg("COUNT").number(PAGE_SIZE);
    let response = graph.read_bulk(&pipeline, deadline).await?;

    let replies = &mut response.values();
    let next = match scan_cursor(replies)? {
        Some(cursor) => Some(format!("{kind}.{cursor}")),
        None => (kind == "comment").then(|| "post.0".to_owned()),
    };
    let mut authored = Vec::new();
    for _ in 0..array(replies)? {
        authored.extend(id_and_author(replies)?);
    }
    Ok(ObjectPage { authored, next })
}

/// `None` for an object without an author, which another application has written.
fn id_and_author(replies: &mut Replies<'_>) -> Result<Option<(Id, Id)>, FeedError> {
    let mut id = None;
    let mut author = None;
    for _ in 0..array(replies)? / 2 {
        let name = next_reply(replies)?.text();
        let value = next_reply(replies)?.number().and_then(|number| Id::try_from(number).ok());
        match name {
            Some("id") => id = id.or(value),
            Some("author") => author = value,
            _ => {}
        }
    }
    Ok(id.zip(author))
}
