//! Releases the notifications that were held during degradation, in one transaction and one wake-up per recipient.
//!
//! A request commits its held notification before it is acknowledged, and the release moves it atomically, so a crash
//! loses none. A notification's deduplication key makes a second release, by a former owner, harmless.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use seawall_net::host::Host;
use seawall_net::telemetry::Counter;
use seawall_policy::deadline::Deadline;

use crate::cluster::readers::Update;
use crate::fanout::{JOB_TIMEOUT, Worker};
use crate::id::Id;
use crate::storage::{RangeSet, Scan, Storage, StorageError, StoredNotification};

const INTERVAL: Duration = Duration::from_secs(10);
/// Notifications per transaction.
const GROUP_MAX: usize = 200;
/// Recipients served concurrently, so that the store can commit them together.
const CONCURRENCY: usize = 16;

struct Batcher {
    worker: Arc<Worker>,
    batches: Counter,
    notifications: Counter,
}

/// Releases the held notifications of this process's ranges at every interval, whatever the degradation level.
pub(crate) fn start(worker: Arc<Worker>, host: &Host) {
    let mut commits: Vec<_> =
        (0..worker.storage.shards()).map(|shard| worker.storage.changed(shard)).collect();
    let batcher = Batcher {
        worker,
        batches: host.metrics.counter("notification_batches", "Groups of held notifications released"),
        notifications: host.metrics.counter("notifications_batched", "Notifications released in groups"),
    };
    let tasks = host.tasks.clone();
    host.tasks.critical("feed-notifications", async move {
        // The ranges that had nothing left after the last commit. An idle store is not read again.
        let mut drained = RangeSet::EMPTY;
        while tasks.sleep(INTERVAL).await {
            for shard in commits.iter_mut().filter(|shard| shard.has_changed().unwrap_or(true)) {
                shard.mark_unchanged();
                drained = RangeSet::EMPTY;
            }
            let owned = RangeSet::owned(&batcher.worker.ownership.view());
            match batcher.release(owned.without(&drained)).await {
                Ok(()) => drained = owned,
                Err(error) => tracing::warn!(%error, "cannot release held notifications; will retry"),
            }
        }
    });
}

impl Batcher {
    async fn release(&self, ranges: RangeSet) -> Result<(), StorageError> {
        let (worker, mut scan, mut result) = (&self.worker, Scan::new(ranges), Ok(()));
        while let Some(page) = worker.storage.scan_held(&mut scan).await? {
            let recipients: Vec<_> =
                page.chunk_by(|a, b| a.0 == b.0).map(|held| self.release_to(held)).collect();
            let results: Vec<_> = iter(recipients).buffer_unordered(CONCURRENCY).collect().await;
            // Ranking signals come last and share one deadline, so that a slow graph delays little.
            let deadline = Deadline::after(worker.clock.now(), JOB_TIMEOUT);
            let mut counting = Vec::new();
            for released in results {
                match released {
                    Ok((to, new)) => counting.push(async move {
                        for notification in new {
                            worker.count_interaction(to, &notification, deadline).await;
                        }
                    }),
                    // One failing shard must not hold up the others.
                    Err(error) => result = Err(error),
                }
            }
            iter(counting).buffer_unordered(CONCURRENCY).collect::<()>().await;
        }
        result
    }

    /// Releases the notifications of one recipient, and returns those that are not repeats.
    async fn release_to(
        &self,
        held: &[(Id, StoredNotification)],
    ) -> Result<(Id, Vec<StoredNotification>), StorageError> {
        let (to, mut new) = (held[0].0, Vec::new());
        for group in held.chunks(GROUP_MAX) {
            let added = release_group(&self.worker.storage, to, group).await;
            // Also after an error, since the write may have committed.
            self.worker.readers.update(Update::Wake, vec![to]).await;
            let added = added?;
            self.batches.inc();
            self.notifications.inc_by(added.len() as u64);
            new.extend(added);
        }
        Ok((to, new))
    }
}

async fn release_group(
    storage: &Storage,
    to: Id,
    group: &[(Id, StoredNotification)],
) -> Result<Vec<StoredNotification>, StorageError> {
    // Either account may have been erased meanwhile.
    let is_recipient_deleted = storage.deletion(to).await?.is_some();
    let (mut released, mut discarded) = (Vec::new(), Vec::new());
    for (_, notification) in group {
        let is_deleted = is_recipient_deleted || storage.deletion(notification.from).await?.is_some();
        if is_deleted { &mut discarded } else { &mut released }.push(*notification);
    }
    storage.release_notifications(to, released, discarded).await
}
