//! Updates readers' cached feeds and wakes their event streams, in whichever process owns them.
//!
//! An update is acknowledged only by a process that holds the reader's range. If the range has moved, the sender learns
//! that and must send it again later. What the previous owner acknowledged needs no second delivery, because the next
//! one builds its feeds from the graph.

use std::sync::Arc;

use axum::extract::{Request, State};
use seawall_cluster::ownership::{Member, Ownership};
use seawall_net::body;
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use serde::{Deserialize, Serialize};

use super::lanes::{self, Lanes};
use super::{UPDATE_PATH, is_local, range_of};
use crate::cache::FeedCache;
use crate::cache::message::{Audience, Entry, Push};
use crate::home::HomeFeeds;
use crate::id::Id;
use crate::metrics::Metrics;
use crate::service::Service;

/// A change for some readers. Each is safe to apply twice.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// Adds a post to their feeds.
    Push(Entry, Audience),
    /// They have a new notification.
    Wake,
    /// Their feeds must be built again.
    Invalidate,
    /// They must no longer see this user's posts.
    RemoveAuthor(Id),
}

/// The result of an update.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The owner of some reader was not reached, so the update must be sent again.
    pub is_incomplete: bool,
    /// Some readers with a cached feed are outside the audience.
    pub has_deferred: bool,
}

type RemoteReaders = Vec<(Arc<Member>, Vec<Id>)>;

/// Reaches the cached feed of any reader.
pub struct Readers {
    ownership: Ownership,
    cache: Arc<FeedCache>,
    home_feeds: Arc<HomeFeeds>,
    metrics: Metrics,
    lanes: Arc<Lanes>,
}

impl Readers {
    #[must_use]
    pub fn new(
        ownership: Ownership,
        cache: Arc<FeedCache>,
        home_feeds: Arc<HomeFeeds>,
        metrics: Metrics,
        tasks: Tasks,
    ) -> Arc<Readers> {
        let lanes = Lanes::new(UPDATE_PATH, ownership.clone(), tasks);
        Arc::new(Readers { ownership, cache, home_feeds, metrics, lanes })
    }

    /// Applies an update to at most 10,000 readers, with one message to each of their owners.
    pub async fn update(&self, update: Update, readers: Vec<Id>) -> Receipt {
        let (local, remote) = self.by_owner(readers);
        // Serialising our own types cannot fail.
        let encode = |readers| serde_json::to_vec(&(update, readers)).unwrap_or_default();
        let replies = Vec::from_iter(remote.into_iter().map(|(to, ids)| self.lanes.send(&to, encode(ids))));
        let mut total = self.apply(update, local);
        for reply in replies {
            let receipt = reply.await.ok().and_then(|reply| serde_json::from_slice::<Receipt>(&reply).ok());
            total.is_incomplete |= receipt.is_none_or(|receipt| receipt.is_incomplete);
            total.has_deferred |= receipt.is_some_and(|receipt| receipt.has_deferred);
        }
        total
    }

    /// Separates the readers of each other member from the rest.
    fn by_owner(&self, mut readers: Vec<Id>) -> (Vec<Id>, RemoteReaders) {
        let (view, mut remote) = (self.ownership.view(), RemoteReaders::new());
        readers.retain(|reader| {
            let Some(owner) = view.owner(range_of(*reader)) else { return true };
            if view.own().is_some_and(|own| own.number() == owner.number()) {
                return true;
            }
            match remote.iter_mut().find(|(member, _)| member.number() == owner.number()) {
                Some((_, readers)) => readers.push(*reader),
                None => remote.push((owner.clone(), vec![*reader])),
            }
            false
        });
        (readers, remote)
    }

    /// Applies an update to those of the readers that this process serves.
    fn apply(&self, update: Update, mut readers: Vec<Id>) -> Receipt {
        let count = readers.len();
        readers.retain(|reader| is_local(&self.ownership, *reader));
        let mut receipt = Receipt { is_incomplete: readers.len() < count, has_deferred: false };
        if receipt.is_incomplete {
            self.ownership.refresh();
        }
        match update {
            Update::Push(entry, to) => {
                let result = self.cache.push(&Push { entry, readers, to });
                self.metrics.deliveries.inc_by(result.delivered.into());
                receipt.has_deferred = result.deferred > 0;
            }
            Update::Wake => readers.into_iter().for_each(|reader| self.cache.wake(reader)),
            Update::Invalidate => readers.into_iter().for_each(|reader| self.home_feeds.invalidate(reader)),
            Update::RemoveAuthor(author) => {
                readers.into_iter().for_each(|reader| self.home_feeds.remove_author(reader, author));
            }
        }
        receipt
    }
}

/// Applies a batch of updates from another member.
pub(super) async fn receive(
    State(service): State<Arc<Service>>,
    request: Request,
) -> Result<Vec<u8>, Problem> {
    let (head, body) = request.into_parts();
    let (batch, mut response) = (body::read(&head.headers, body, lanes::BODY_MAX).await?, Vec::new());
    for message in lanes::frames(batch.freeze()) {
        let (update, readers) = body::parse(&message)?;
        let receipt = service.deps().readers.apply(update, readers);
        lanes::put_frame(&mut response, &[&serde_json::to_vec(&receipt).unwrap_or_default()]);
    }
    Ok(response)
}
