//! After a restore, repeats the locks of accounts, blocks and removals of followers that came after the restored moment.
//!
//! Until that is done, the process reads nothing from the graph, which would show private posts, and is not ready.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::host::Host;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;

use crate::error::FeedError;
use crate::graph::Graph;
use crate::graph::changes::FOLLOWS;
use crate::id::Id;
use crate::service::block_writes;
use crate::storage::{Removal, Storage};

/// Concurrent writes.
const BATCH_SIZE: usize = 16;
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// True also if the store cannot be read.
pub(crate) async fn may_exist(storage: &Storage) -> bool {
    let found = tokio::try_join!(storage.pending_locks(1), storage.pending_removals(1));
    !found.is_ok_and(|(users, removals)| users.is_empty() && removals.is_empty())
}

/// Call it before anything reads from `graph`. It retries until the process stops.
pub(crate) fn start(storage: Storage, graph: Graph, host: &Host) {
    graph.set_lacks_locks(true);

    let tasks = host.tasks.clone();
    let clock = host.clock.clone();
    host.tasks.critical("feed-pending-locks", async move {
        let mut is_found = graph.has_been_usable();
        drop(is_found.wait_for(|is_found| *is_found).await);

        while let Err(error) = repeat_all(&storage, &graph, &clock).await {
            tracing::warn!(%error, "cannot repeat locks, blocks and removals after a restore; will retry");
            if !tasks.sleep(RETRY_DELAY).await {
                return;
            }
        }
        graph.set_lacks_locks(false);
    });
}

async fn repeat_all(storage: &Storage, graph: &Graph, clock: &Arc<dyn Clock>) -> Result<(), FeedError> {
    loop {
        let users = storage.pending_locks(BATCH_SIZE).await?;
        let removals = storage.pending_removals(BATCH_SIZE).await?;
        let deadline = Deadline::after(clock.now(), BATCH_TIMEOUT);
        if users.is_empty() && removals.is_empty() {
            // Another process may have written them through another graph follower.
            return graph.sync(deadline).await;
        }
        try_join_all(users.into_iter().map(|user| lock(storage, graph, user, deadline))).await?;
        try_join_all(removals.into_iter().map(|removal| remove(storage, graph, removal, deadline))).await?;
    }
}

async fn lock(storage: &Storage, graph: &Graph, user: Id, deadline: Deadline) -> Result<(), FeedError> {
    graph.update(user, &[("private", Some("true"))], deadline).await?;
    Ok(storage.record_lock(user, true, deadline).await?)
}

async fn remove(
    storage: &Storage,
    graph: &Graph,
    removal: Removal,
    deadline: Deadline,
) -> Result<(), FeedError> {
    if removal.is_block {
        // The blocked account may be newer than the restored moment. Readers skip its id, as that of a deleted one.
        graph.transact(&block_writes(removal.user, removal.follower), None, deadline).await?;
    } else {
        graph.unlink(removal.follower, FOLLOWS, removal.user, deadline).await?;
    }
    Ok(storage.delete_pending_removal(removal, deadline).await?)
}
