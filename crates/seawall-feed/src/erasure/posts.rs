//! Deletes what a deleted post leaves behind.
//!
//! Its comments, reactions and shares are found through a queue. Notifications have no index by post, so a daily pass
//! reads them all. That pass also leads to the posts that release 0.2.0 deleted without queueing them.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_net::resp::client::Pipeline;
use serde::{Deserialize, Serialize};

use super::lists::Lists;
use super::{IDLE_INTERVAL, NOTIFICATIONS_PER_READ, PAUSE_MAX};
use crate::error::FeedError;
use crate::graph::{object, objects};
use crate::id::Id;
use crate::service::ServiceDeps;
use crate::storage::{NotificationKey, StoredNotification};

const POSTS_PER_READ: usize = 1000;
/// A post has up to 20 kB of text.
const OBJECTS_PER_READ: usize = 100;
/// The name of the saved pass over the notifications.
const PASS: &str = "notifications";
const PASS_INTERVAL_MS: u64 = 86_400_000;
/// How often the job looks whether that pass is due.
const PASS_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
struct Pass {
    started_at: i64,
    /// `None` once it has finished.
    after: Option<NotificationKey>,
}

/// Never returns. `settle` is how long a request that began before a deletion may still write.
pub(super) async fn run(deps: &ServiceDeps, settle: Duration) {
    let posts = async {
        loop {
            pause_after(erase_queued(deps, settle).await, IDLE_INTERVAL).await;
        }
    };
    let notifications = async {
        // At a start, the graph may not be found yet.
        tokio::time::sleep(settle).await;
        loop {
            pause_after(continue_pass(deps).await, PASS_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = posts => {}
        () = notifications => {}
    }
}

async fn pause_after(had_work: Result<bool, FeedError>, idle: Duration) {
    let pause = match had_work {
        Ok(true) => PAUSE_MAX,
        Ok(false) => idle,
        Err(error) => {
            tracing::warn!(?error, "clean-up of deleted posts interrupted; it will continue after a delay");
            IDLE_INTERVAL
        }
    };
    tokio::time::sleep(pause).await;
}

async fn erase_queued(deps: &ServiceDeps, settle: Duration) -> Result<bool, FeedError> {
    let queued = deps.storage.deleted_posts(POSTS_PER_READ).await?;
    if queued.is_empty() {
        return Ok(false);
    }

    tokio::time::sleep(settle).await;
    for post in &queued {
        if is_deleted(deps, post.id).await? {
            Lists(deps).erase_content(post.id).await?;
        }
        deps.storage.dequeue_deleted_post(post).await?;
    }
    Ok(true)
}

/// Returns whether the database, not a cache, says that the post or comment is gone.
async fn is_deleted(deps: &ServiceDeps, id: Id) -> Result<bool, FeedError> {
    let mut pipeline = Pipeline::new();
    pipeline.command(3).arg("OBJ.GET").number(id.get()).arg("CRITICAL");
    let response = deps.graph.read_bulk(&pipeline, Lists(deps).deadline()).await?;
    Ok(object(&mut response.values())?.is_none())
}

/// Examines one page of notifications. Returns false if no pass is due.
async fn continue_pass(deps: &ServiceDeps) -> Result<bool, FeedError> {
    let now = deps.clock.wall().0;
    let saved = deps.storage.erasure_progress::<Pass>(PASS).await?;
    let current =
        saved.filter(|pass| pass.after.is_some() || pass.started_at.abs_diff(now) < PASS_INTERVAL_MS);
    let mut pass = current.unwrap_or(Pass { started_at: now, after: Some(NotificationKey::START) });
    let Some(after) = pass.after else { return Ok(false) };

    let page = deps.storage.scan_notifications(after, NOTIFICATIONS_PER_READ).await?;
    if page.is_empty() && after == NotificationKey::START {
        return Ok(false);
    }

    let all = page.iter().flat_map(|(_, notification)| targets(*notification)).collect();
    let deleted = erase_deleted_among(deps, all).await?;
    for (key, notification) in &page {
        if targets(*notification).any(|target| deleted.contains(&target)) {
            deps.storage.delete_notification(*key).await?;
        }
    }

    pass.after = page.last().map(|(key, _)| *key);
    let state = serde_json::to_string(&pass).map_err(|error| FeedError::Internal(error.to_string()))?;
    deps.storage.save_erasure_progress(PASS, Some(state)).await?;
    Ok(true)
}

fn targets(notification: Option<StoredNotification>) -> impl Iterator<Item = Id> {
    notification.into_iter().flat_map(|notification| notification.kind.targets())
}

/// Returns those of `ids` that are gone.
async fn erase_deleted_among(deps: &ServiceDeps, ids: BTreeSet<Id>) -> Result<BTreeSet<Id>, FeedError> {
    let ids = Vec::from_iter(ids);
    let mut deleted = BTreeSet::new();
    for chunk in ids.chunks(OBJECTS_PER_READ) {
        let mut pipeline = Pipeline::new();
        pipeline.command(1 + chunk.len()).arg("OBJ.MGET").numbers(chunk.iter().map(|id| id.get()));
        let response = deps.graph.read_bulk(&pipeline, Lists(deps).deadline()).await?;
        let found = objects(&mut response.values())?;

        for (id, cached) in chunk.iter().zip(found) {
            if cached.is_none() && is_deleted(deps, *id).await? {
                Lists(deps).erase_leftovers(*id).await?;
                deleted.insert(*id);
            }
        }
    }
    Ok(deleted)
}
