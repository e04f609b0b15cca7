//! Striped locks that serialize writes per id pair and per object.
//!
//! A cross-shard write takes several steps, which must not interleave with another write of the same pair. An
//! update is a read-modify-write, so of two concurrent updates of one object, one would be wasted.

use std::collections::BTreeSet;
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
        self.lock_stripe(self.stripe(key), clock, deadline).await
    }

    pub(super) fn stripe(&self, key: &impl Hash) -> usize {
        (self.hasher.hash_one(key) % STRIPES as u64) as usize
    }

    /// Locks in ascending order, so callers cannot deadlock. The caller must hold no stripe.
    pub(super) async fn lock_all(
        &self,
        stripes: BTreeSet<usize>,
        clock: &dyn Clock,
        deadline: Deadline,
    ) -> Result<Vec<MutexGuard<'_, ()>>, GraphError> {
        let mut guards = Vec::with_capacity(stripes.len());
        for index in stripes {
            guards.push(self.lock_stripe(index, clock, deadline).await?);
        }
        Ok(guards)
    }

    async fn lock_stripe(
        &self,
        index: usize,
        clock: &dyn Clock,
        deadline: Deadline,
    ) -> Result<MutexGuard<'_, ()>, GraphError> {
        let stripe = &self.locks[index];
        if let Ok(guard) = stripe.try_lock() {
            return Ok(guard);
        }
        let remaining = deadline.at.since(clock.now());
        tokio::time::timeout(remaining, stripe.lock()).await.map_err(|_| GraphError::DeadlineExceeded)
    }
}
