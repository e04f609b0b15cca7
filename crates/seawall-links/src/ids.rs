//! Leases blocks of ids such that no id is used twice, even if the store has forgotten that it was.
//!
//! A restore or a lossy failover sets the counters back, while the lost links' codes stay published. Skipping ahead
//! cannot fix that: the store does not know how far the counters had got, and two restores of one backup would skip to
//! the same place. Only the time tells them apart.
//!
//! So once any shard has a new [history](seawall_store::Shard::history), ids are *timed*. Their codes are one
//! character longer, and therefore differ from all that came before. Each timed id stands for an instant. A process
//! uses it only after that instant, and only if it opened the store before it. Lost commits end every incarnation that
//! could have used their ids, so all of those ids stand for instants before the next one opens the store.
//!
//! Restores use up nothing: the ids last until 2163, however many there are. The hosts' clocks must differ by less
//! than the time between a loss and the next start.
//!
//! A clock that was once ahead leaves the counter in the future, and waiting for it could take years. Until then,
//! blocks are drawn at random from the upper half of the ids, which timed ids reach in 2094.

use std::sync::{Arc, Once};
use std::time::Duration;

use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Wall};
use seawall_store::{ShardSet, Spread};

use crate::allocator::{Block, Layout};
use crate::codes::{Codes, LONG_LEN};
use crate::config::Config;
use crate::storage::{Storage, StorageError};

/// The instant of the first timed id: 2025-01-01. Like the next two constants, it must never change.
const EPOCH: Wall = Wall(1_735_689_600_000);
/// Timed ids per millisecond, which also limits the average rate of creates.
const IDS_PER_MS: u64 = 50;
/// Timed counters share the rate, so more of them would make one busy shard wait sooner.
const TIMED_COUNTERS_MAX: u32 = 5;
/// A timed block covers at most this fraction of the time since the store was opened. So as many processes can lease
/// one without waiting for the clock.
const PROCESSES: i64 = 16;
/// The least time that a timed block covers.
const BLOCK_MS_MIN: i64 = 5;
/// A counter that is further ahead of the clock shows that some host's clock is or was wrong.
const AHEAD_MS_MAX: i64 = 2_000;

pub struct IdSource {
    storage: Arc<Storage>,
    clock: Arc<dyn Clock>,
    layout: Layout,
    block_size: u32,
    /// When the store was opened, if ids are timed.
    timed_from: Option<Wall>,
    clock_warning: Once,
}

impl IdSource {
    /// Call it after the store was opened.
    #[must_use]
    pub fn new(storage: Arc<Storage>, config: &Config, clock: Arc<dyn Clock>) -> IdSource {
        let set = storage.shards();
        let is_timed = set.iter().any(|shard| shard.history() != 0);
        // Not `config.shards`, which may be raised after a split.
        let counters = set.initial_len().min(if is_timed { TIMED_COUNTERS_MAX } else { u32::MAX });
        let draws = if config.spread == Spread::Ranges { draws(set) } else { set.len() };
        IdSource {
            layout: Layout { shards: set.len(), counters, draws },
            block_size: config.block_size.max(draws),
            timed_from: is_timed.then(|| clock.wall()),
            clock_warning: Once::new(),
            storage,
            clock,
        }
    }

    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The permutation for these ids.
    #[must_use]
    pub fn codes(&self, secret: &[u8; 16]) -> Codes {
        if self.timed_from.is_some() { Codes::long(secret) } else { Codes::new(secret) }
    }

    /// Leases a block of a counter, `skip` blocks further on. Timed ids never run into taken codes, and skip none.
    pub async fn lease(&self, counter: u32, skip: u32, deadline: Deadline) -> Result<Block, StorageError> {
        let (size, end) = match self.timed_from {
            Some(opened_at) => match self.lease_timed(counter, opened_at, deadline).await {
                Err(StorageError::ClockBehind) => (self.block_size, self.random_end()?),
                leased => leased?,
            },
            None => {
                let with_skipped = self.block_size.saturating_mul(skip.saturating_add(1));
                (self.block_size, self.storage.lease(counter, with_skipped, deadline).await?)
            }
        };
        Ok(Block { counter, next: end - u64::from(size), end })
    }

    /// The end of a random block. If it has taken codes, their inserts conflict and another block is drawn.
    fn random_end(&self) -> Result<u64, StorageError> {
        self.clock_warning.call_once(|| {
            tracing::warn!(
                "a clock is or was wrong; drawing codes at random until it reaches the store's counter"
            );
        });
        let random = seawall_net::random::bytes().map_err(|_| StorageError::ClockBehind)?;

        let half = 62_u64.pow(LONG_LEN as u32) / u64::from(self.layout.counters) / 2;
        let size = u64::from(self.block_size);
        Ok(half + size + u64::from_ne_bytes(random) % (half - size))
    }

    /// Returns the block's size and end, once all of its instants have passed.
    async fn lease_timed(
        &self,
        counter: u32,
        opened_at: Wall,
        deadline: Deadline,
    ) -> Result<(u32, u64), StorageError> {
        let now = self.clock.wall();
        if opened_at.0.min(now.0) < EPOCH.0 || opened_at.0 >= now.0 + AHEAD_MS_MAX {
            return Err(StorageError::ClockBehind);
        }
        let per_ms = IDS_PER_MS / u64::from(self.layout.counters);
        let value_at = |ms: i64| (ms - EPOCH.0).cast_unsigned() * per_ms;
        let block_ms = ((now.0 - opened_at.0) / PROCESSES).max(BLOCK_MS_MIN).cast_unsigned();
        let size =
            u32::try_from(block_ms * per_ms).unwrap_or(u32::MAX).clamp(self.layout.draws, self.block_size);
        let allowed = value_at(opened_at.0 + 1)..=value_at(now.0 + AHEAD_MS_MAX);
        let end = match self.storage.lease_timed(counter, size, allowed, deadline).await {
            Err(StorageError::Conflict { .. }) => return Err(StorageError::ClockBehind),
            end => end?,
        };
        let wait_ms = EPOCH.0 + end.div_ceil(per_ms).cast_signed() - self.clock.wall().0;
        if wait_ms > 0 {
            let wait = Duration::from_millis(wait_ms.cast_unsigned());
            if wait > deadline.remaining(self.clock.now()) {
                return Err(StorageError::Busy);
            }
            tokio::time::sleep(wait).await;
        }
        Ok((size, end))
    }
}

/// How many of the smallest shard's ranges fit into all hashes.
fn draws(set: &ShardSet) -> u32 {
    let mut starts: Vec<i128> = set.iter().map(|shard| shard.hk_min().into()).collect();
    starts.push(i128::from(i64::MAX) + 1);
    starts.sort_unstable();
    let narrowest = starts.windows(2).map(|pair| pair[1] - pair[0]).min().unwrap_or(1).max(1);
    u32::try_from(((1 << 64) + narrowest / 2) / narrowest).unwrap_or(u32::MAX)
}
