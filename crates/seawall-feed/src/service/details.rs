//! What only the web pages show. It is read apart from hydration, so that the API's home feed does not pay for it.

use std::collections::HashMap;

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::Service;
use crate::error::FeedError;
use crate::graph::{Object, edge_time, interaction_counts, query};
use crate::id::Id;
use crate::model::CachedItem;

#[derive(Default)]
pub(crate) struct ShareDetails {
    /// The posts that the viewer has shared.
    pub(crate) by_viewer: Vec<Id>,
    /// When the posts that appear as shares were written, in Unix seconds.
    pub(crate) posted_at: HashMap<Id, u32>,
}

impl Service {
    pub(crate) async fn share_details(
        &self,
        viewer: Option<Id>,
        items: &[CachedItem],
        deadline: Deadline,
    ) -> Result<ShareDetails, FeedError> {
        let shares: Vec<&CachedItem> = items.iter().filter(|item| item.shared_by.is_some()).collect();
        let mut details = ShareDetails::default();
        if items.is_empty() || (viewer.is_none() && shares.is_empty()) {
            return Ok(details);
        }
        let mut pipeline = Pipeline::new();
        if let Some(viewer) = viewer {
            query::get(&mut pipeline, viewer, "shares", &Vec::from_iter(items.iter().map(|item| item.id)));
        }
        shares.iter().for_each(|item| query::edge(&mut pipeline, item.author.id, "authored", item.id));
        let response = self.deps.graph.read(&pipeline, deadline).await?;
        let replies = &mut response.values();
        if viewer.is_some() {
            details.by_viewer = interaction_counts(replies)?.into_iter().map(|(id, _)| id).collect();
        }
        for item in shares {
            details.posted_at.extend(edge_time(replies)?.map(|at| (item.id, at.seconds())));
        }
        Ok(details)
    }

    /// The texts of those posts and comments that exist.
    pub(crate) async fn texts(
        &self,
        ids: &[Id],
        deadline: Deadline,
    ) -> Result<HashMap<Id, String>, FeedError> {
        let text = |(id, object): (&Id, Option<Object>)| match object? {
            Object::Post(post) => Some((*id, post.text)),
            Object::Comment(comment) => Some((*id, comment.text)),
            _ => None,
        };
        Ok(ids.iter().zip(self.objects(ids, deadline).await?).filter_map(text).collect())
    }
}
