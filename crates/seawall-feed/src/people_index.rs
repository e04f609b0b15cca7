//! Adds users to the search index, in the process that owns the first range.
//!
//! A handle's row says whether its user is indexed. One job therefore covers new users, a crash during a sign-up, and
//! the users of a release that had no index. It only adds words, so it cannot undo a concurrent rename.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;

use crate::cluster::until_first;
use crate::error::FeedError;
use crate::id::Id;
use crate::service::{Service, index_words};

const INTERVAL: Duration = Duration::from_secs(1);
const BATCH_SIZE: usize = 200;
/// Users written concurrently, so that the store can commit them together.
const CONCURRENCY: usize = 32;
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn start(service: Arc<Service>, host: &Host) {
    let tasks = host.tasks.clone();
    host.tasks.critical("feed-people", async move {
        let deps = service.deps();
        let mut commits: Vec<_> =
            (0..deps.storage.shards()).map(|shard| deps.storage.changed(shard)).collect();
        // An idle store is not read again.
        let mut is_due = true;
        while tasks.tick(INTERVAL).await {
            until_first(&deps.ownership, true).await;
            for shard in commits.iter_mut().filter(|shard| shard.has_changed().unwrap_or(true)) {
                shard.mark_unchanged();
                is_due = true;
            }
            while is_due && !tasks.is_stopping() {
                match index_batch(&service).await {
                    Ok(count) => is_due = count == BATCH_SIZE,
                    Err(error) => {
                        tracing::debug!(%error, "cannot index users for search; will retry");
                        break;
                    }
                }
            }
        }
    });
}

/// Returns the number of users indexed.
async fn index_batch(service: &Service) -> Result<usize, FeedError> {
    let deps = service.deps();
    let users = deps.storage.unindexed_users(BATCH_SIZE).await?;
    if users.is_empty() {
        return Ok(0);
    }
    let deadline = Deadline::after(deps.clock.now(), BATCH_TIMEOUT);
    // The sign-up may have gone through another graph follower.
    deps.graph.sync(deadline).await?;
    let ids: Vec<Id> = users.iter().map(|(id, _)| *id).collect();
    let authors = service.authors(&ids, deadline).await?;
    let mut writes = Vec::new();
    for ((id, handle), author) in users.into_iter().zip(authors) {
        writes.push(async move {
            let words = index_words(&handle, &author.map(|author| author.name).unwrap_or_default());
            deps.storage.index_user(id, &words, false, deadline).await?;
            deps.storage.mark_indexed(id, &handle).await
        });
    }
    iter(writes).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok(ids.len())
}
