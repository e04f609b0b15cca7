//! Reads a whole list, or all posts or comments, a page at a time.

use seawall_net::resp::client::Pipeline;
use seawall_net::resp::{Replies, Value};
use seawall_policy::deadline::Deadline;

use super::{EdgeWithFields, Graph, array, edges_with_fields, next_reply, scan_cursor, unexpected_reply};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::Reaction;

pub(crate) const FIRST_CURSOR: &str = "0";
const EDGES_PER_PAGE: u64 = 100;
/// A post has up to 20 kB of text.
const OBJECTS_PER_PAGE: u64 = 500;

pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    pub(crate) next: Option<String>,
}

/// An association, with its reaction if it has one. Its time is in whole seconds.
pub(crate) type ListItem = EdgeWithFields<Option<Reaction>>;

/// A post or a comment.
pub(crate) struct Authored {
    pub(crate) id: Id,
    pub(crate) author: Id,
    pub(crate) text: String,
}

impl Graph {
    pub(crate) async fn list_page(
        &self,
        from: Id,
        list: &str,
        cursor: &str,
        deadline: Deadline,
    ) -> Result<Page<ListItem>, FeedError> {
        let mut pipeline = Pipeline::new();
        pipeline.command(7).arg("ASSOC.SCAN").number(from.get()).arg(list).arg(cursor);
        pipeline.arg("COUNT").number(EDGES_PER_PAGE).arg("WITHDATA");
        let response = self.read_bulk(&pipeline, deadline).await?;

        let replies = &mut response.values();
        let next = scan_cursor(replies)?.map(str::to_owned);
        Ok(Page { items: edges_with_fields(replies, set_reaction)?, next })
    }

    /// A page of all users' objects of the type `post` or `comment`.
    pub(crate) async fn authored_page(
        &self,
        kind: &str,
        cursor: &str,
        deadline: Deadline,
    ) -> Result<Page<Authored>, FeedError> {
        let mut pipeline = Pipeline::new();
        pipeline.command(5).arg("OBJ.SCAN").arg(kind).arg(cursor).arg("COUNT").number(OBJECTS_PER_PAGE);
        let response = self.read_bulk(&pipeline, deadline).await?;

        let replies = &mut response.values();
        let next = scan_cursor(replies)?.map(str::to_owned);
        let mut items = Vec::new();
        for _ in 0..array(replies)? {
            items.extend(authored(replies)?);
        }
        Ok(Page { items, next })
    }
}

fn set_reaction(reaction: &mut Option<Reaction>, field: &[u8], value: Value<'_>) {
    if field == b"reaction" {
        *reaction = value.text().and_then(Reaction::from_name);
    }
}

/// `None` for another application's object, which has no author.
fn authored(replies: &mut Replies<'_>) -> Result<Option<Authored>, FeedError> {
    let mut id = None;
    let mut author = None;
    let mut text = String::new();
    for _ in 0..array(replies)? / 2 {
        let field = next_reply(replies)?;
        let value = next_reply(replies)?;
        match field.text() {
            Some("id") if id.is_none() => id = value.number().and_then(|id| Id::try_from(id).ok()),
            Some("author") => author = value.number().and_then(|id| Id::try_from(id).ok()),
            Some("text") => text = value.text().unwrap_or_default().to_owned(),
            _ => {}
        }
    }

    let id = id.ok_or_else(unexpected_reply)?;
    Ok(author.map(|author| Authored { id, author, text }))
}
