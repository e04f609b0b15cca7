//! Limits concurrent reads per shard. Further reads queue until a permit is free or they time out.
//!
//! Reads queue instead of failing because a cold cache misses on everything at once, and a request for 1,000
//! objects that fails on the hundredth would be retried as a whole.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::call::GraphError;

/// Maximum queued reads per shard: a few of the largest multi-gets. Further reads are rejected as overloaded.
pub(super) const WAITING_MAX: usize = 65_536;

pub(super) struct ReadPermits(Box<[ShardPermits]>);

struct ShardPermits {
    permits: Semaphore,
    waiting: AtomicUsize,
}

/// Counts one queued read until it is dropped.
struct QueueGuard<'a>(&'a AtomicUsize);

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ReadPermits {
    pub(super) fn new(shards: u32, per_shard: usize) -> ReadPermits {
        let shard = |_| ShardPermits {
            permits: Semaphore::new(per_shard.min(Semaphore::MAX_PERMITS)),
            waiting: AtomicUsize::new(0),
        };
        ReadPermits((0..shards).map(shard).collect())
    }

    /// Acquires a permit, waiting at most `timeout`.
    pub(super) async fn acquire(
        &self,
        shard: u32,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, GraphError> {
        let ShardPermits { permits, waiting } = &self.0[shard as usize];
        if let Ok(permit) = permits.try_acquire() {
            return Ok(permit);
        }
        let before = waiting.fetch_add(1, Ordering::Relaxed);
        let _guard = QueueGuard(waiting);
        if before >= WAITING_MAX {
            return Err(GraphError::Busy);
        }
        match tokio::time::timeout(timeout, permits.acquire()).await {
            Ok(Ok(permit)) => Ok(permit),
            // The semaphore is never closed, so this is the timeout.
            Ok(Err(_)) | Err(_) => Err(GraphError::Busy),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_queue_for_a_permit_per_shard() {
        let permits = ReadPermits::new(2, 1);
        let held = permits.acquire(0, Duration::ZERO).await.unwrap();
        assert_eq!(permits.acquire(0, Duration::from_millis(1)).await.err(), Some(GraphError::Busy));
        drop(permits.acquire(1, Duration::ZERO).await.unwrap());
        let waiter = permits.acquire(0, Duration::from_secs(60));
        let release = async { drop(held) };
        assert!(tokio::join!(waiter, release).0.is_ok());
        assert_eq!(permits.0[0].waiting.load(Ordering::Relaxed), 0);
    }
}
