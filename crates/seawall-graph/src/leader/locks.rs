//! Striped locks that serialize writes per id pair and per object.
//!
//! A cross-shard write takes several steps, which must not interleave with another write of the same pair. An
//! update is a read-modify-write, so of two concurrent updates of one object, one would be wasted.

use std::hash::{BuildHasher, Hash, RandomState};

use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use tokio::sync::{Mutex, MutexGuard};

use crate::call::GraphError;

/// Number of stripes. Memory is fixed, and with a full group commit in flight (256 writes), one write in
/// thirty waits for an unrelated key.
const STRIPES: usize = 4096;

pub(super) struct StripedLocks {
    locks: Box<[Mutex<()>]>,
    hasher: RandomState,
}

impl StripedLocks {
    pub(super) fn new() -> StripedLocks {
        StripedLocks { locks: (0..STRIPES).map(|_| Mutex::new(())).collect(), hasher: RandomState::new() }
    }

    /// Locks the stripe of `key`, waiting until `deadline` at most.
    pub(super) async fn lock(
        &self,
        key: &impl Hash,
        clock: &dyn Clock,
        deadline: Deadline,
    ) -> Result<MutexGuard<'_, ()>, GraphError> {
        let index = self.hasher.hash_one(key) % STRIPES as u64;
        let stripe = &self.locks[index as usize];
        if let Ok(guard) = stripe.try_lock() {
            return Ok(guard);
        }
        let remaining = deadline.at.since(clock.now());
        tokio::time::timeout(remaining, stripe.lock()).await.map_err(|_| GraphError::DeadlineExceeded)
    }
}
