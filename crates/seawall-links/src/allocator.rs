//! Allocates unique codes from blocks of ids leased from the store.
//!
//! ## Blocks
//!
//! A block is a range of a counter reserved for this process. The counter is advanced durably before
//! the first id is used, so a crash skips the rest of the block and never repeats an id. An id is `value *
//! counters + counter`, so ids of different counters never collide. Counter `i` is on shard `i`. Their number must
//! never change, so a shard that a split has added uses the counter of another.
//!
//! ## Codes for a given shard
//!
//! Codes are permuted, so a code's shard is effectively random. A create with an Idempotency-Key must be
//! stored on the key's shard, where a retry looks for it. For such a create the allocator generates codes
//! until one maps to that shard; the others go to a short spare queue per shard and are used first.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

use crate::codes::Codes;
use crate::name::Name;

/// Maximum spare codes per shard. Further codes are dropped, which skips ids but never repeats them.
const SPARES_MAX: usize = 64;
/// Codes generated per allocation, as a multiple of [`Layout::draws`]. All miss once in e^32 calls.
const DRAWS_FACTOR: u32 = 32;
/// Maximum leases per allocation. One or two normally suffice. A block has at least [`Layout::draws`] ids,
/// so this covers the draws above.
const LEASES_MAX: u32 = 64;

/// The shards that codes are stored on, and the counters that ids come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub shards: u32,
    pub counters: u32,
    /// How many codes it takes on average to get one on the smallest shard.
    pub draws: u32,
}

/// A leased range of one counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    pub counter: u32,
    /// The next unused counter value.
    pub next: u64,
    /// The end of the range, exclusive.
    pub end: u64,
}

/// Why no code could be allocated.
#[derive(Debug, PartialEq, Eq)]
pub enum AllocateError<E> {
    /// No block could be leased.
    Lease(E),
    /// The code space is used up, or the draw and lease limits were reached (practically impossible).
    Exhausted,
}

pub struct Allocator {
    codes: Codes,
    layout: Layout,
    shard_of: Box<dyn Fn(&Name) -> u32 + Send + Sync>,
    state: Mutex<AllocatorState>,
    /// Serializes leases, so that 100 creates that find the block empty lease one block, not 100. An async
    /// mutex, because a lease waits for the disk.
    lease_lock: tokio::sync::Mutex<()>,
}

struct AllocatorState {
    block: Option<Block>,
    spares: Box<[VecDeque<Name>]>,
    /// Round-robin cursor: the shard for the next lease and spare code when the caller names no shard.
    cursor: u32,
}

impl Allocator {
    /// Creates an allocator with no block. `shard_of` maps a code to the shard that stores it.
    #[must_use]
    pub fn new(
        codes: Codes,
        layout: Layout,
        shard_of: impl Fn(&Name) -> u32 + Send + Sync + 'static,
    ) -> Allocator {
        let spares = (0..layout.shards).map(|_| VecDeque::new()).collect();
        Allocator {
            codes,
            layout,
            shard_of: Box::new(shard_of),
            state: Mutex::new(AllocatorState { block: None, spares, cursor: 0 }),
            lease_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Allocates a unique code on `target_shard`, or on any shard. Calls `lease` when a block is needed, with
    /// the target shard's counter if there is one, so that an unavailable shard blocks only its own creates.
    pub async fn allocate<E, F>(
        &self,
        target_shard: Option<u32>,
        lease: impl Fn(u32) -> F,
    ) -> Result<Name, AllocateError<E>>
    where
        F: Future<Output = Result<Block, E>>,
    {
        for _ in 0..LEASES_MAX {
            if let Some(name) = self.take(target_shard) {
                return Ok(name);
            }
            let _lease_guard = self.lease_lock.lock().await;
            // The previous lock holder may have leased a block already.
            if let Some(name) = self.take(target_shard) {
                return Ok(name);
            }
            let shard = target_shard.unwrap_or_else(|| self.next_shard());
            let block = lease(shard % self.layout.counters).await.map_err(AllocateError::Lease)?;
            let end = block.end.checked_mul(u64::from(self.layout.counters));
            if end.is_none_or(|end| end > self.codes.space()) {
                return Err(AllocateError::Exhausted);
            }
            // Install the block and take a code atomically, so that other tasks cannot use up a small block
            // first.
            if let Some(name) = self.take_after(target_shard, |state| state.block = Some(block)) {
                return Ok(name);
            }
        }
        Err(AllocateError::Exhausted)
    }

    /// Drops the current block and all spare codes, so that the next allocation leases a new block.
    pub fn discard(&self) {
        let mut state = self.state();
        state.block = None;
        state.spares.iter_mut().for_each(VecDeque::clear);
    }

    /// Returns a code that is known to be unused to the spare queue.
    pub fn release(&self, name: Name) {
        let shard = (self.shard_of)(&name);
        self.state().push_spare(shard, name);
    }

    fn take(&self, target_shard: Option<u32>) -> Option<Name> {
        self.take_after(target_shard, |_| {})
    }

    fn take_after(
        &self,
        target_shard: Option<u32>,
        update: impl FnOnce(&mut AllocatorState),
    ) -> Option<Name> {
        let mut state = self.state();
        update(&mut state);
        let spare_shard = target_shard.unwrap_or(state.cursor);
        if let Some(name) = state.spares[spare_shard as usize].pop_front() {
            return Some(name);
        }
        for _ in 0..self.layout.draws.saturating_mul(DRAWS_FACTOR) {
            // An id without a code (a reserved word) is skipped.
            let Some(name) = self.codes.code(state.next_id(self.layout.counters)?) else { continue };
            let shard = (self.shard_of)(&name);
            if target_shard.is_none_or(|target_shard| target_shard == shard) {
                return Some(name);
            }
            state.push_spare(shard, name);
        }
        None
    }

    fn next_shard(&self) -> u32 {
        let mut state = self.state();
        state.cursor = (state.cursor + 1) % self.layout.shards;
        state.cursor
    }

    fn state(&self) -> MutexGuard<'_, AllocatorState> {
        self.state.lock()
    }
}

impl AllocatorState {
    fn next_id(&mut self, counters: u32) -> Option<u64> {
        let block = self.block.as_mut().filter(|b| b.next < b.end)?;
        let value = block.next;
        block.next += 1;
        Some(value * u64::from(counters) + u64::from(block.counter))
    }

    fn push_spare(&mut self, shard: u32, name: Name) {
        let spares = &mut self.spares[shard as usize];
        if spares.len() < SPARES_MAX {
            spares.push_back(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::convert::Infallible;
    use std::sync::Arc;

    use seawall_store::hk;

    use super::*;
    use crate::codes::SPACE;

    /// A fake store's counters, shared by the allocators of several processes.
    #[derive(Clone)]
    struct Counters(Arc<Mutex<Vec<u64>>>, u64);

    impl Counters {
        fn new(shards: u32, block: u64) -> Counters {
            Counters(Arc::new(Mutex::new(vec![0; shards as usize])), block)
        }

        async fn lease(&self, shard: u32) -> Result<Block, Infallible> {
            let mut counters = self.0.lock();
            let next = counters[shard as usize];
            counters[shard as usize] += self.1;
            Ok(Block { counter: shard, next, end: next + self.1 })
        }
    }

    fn shard_of(shards: u32) -> impl Fn(&Name) -> u32 + Send + Sync + 'static {
        move |name| ((u128::from(hk(name.as_str().as_bytes()) as u64) * u128::from(shards)) >> 64) as u32
    }

    fn new_allocator(shards: u32) -> Allocator {
        Allocator::new(
            Codes::new(&[7; 16]),
            Layout { shards, counters: shards, draws: shards },
            shard_of(shards),
        )
    }

    #[tokio::test]
    async fn codes_stay_unique_across_processes_and_crashes() {
        for (shards, block) in [(1, 10), (3, 10), (8, 100)] {
            let counters = Counters::new(shards, block);
            let mut seen = HashSet::new();
            for incarnation in 0..20 {
                let allocators = [new_allocator(shards), new_allocator(shards)];
                for i in 0..50 {
                    // With and without a target shard; each run ends partway through its blocks.
                    let target_shard = (i % 3 == 0).then_some((i + incarnation) % shards);
                    for allocator in &allocators {
                        let name = allocator.allocate(target_shard, |s| counters.lease(s)).await.unwrap();
                        assert!(target_shard.is_none_or(|w| shard_of(shards)(&name) == w));
                        assert!(seen.insert(name.clone()), "{name} was allocated twice");
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn codes_stay_unique_across_splits_and_their_rollback() {
        let (counters, mut seen) = (Counters::new(2, 100), HashSet::new());
        for shards in [2, 3, 2, 5] {
            let layout = Layout { shards, counters: 2, draws: shards };
            let allocator = Allocator::new(Codes::new(&[7; 16]), layout, shard_of(shards));
            for i in 0..500 {
                let name = allocator.allocate(Some(i % shards), |s| counters.lease(s)).await.unwrap();
                assert_eq!(shard_of(shards)(&name), i % shards);
                assert!(seen.insert(name.clone()), "{name} was allocated twice");
            }
        }
    }

    #[tokio::test]
    async fn spare_codes_for_other_shards_are_used_later() {
        let counters = Counters::new(2, 100);
        let allocator = new_allocator(2);
        let mut names = HashSet::new();
        for i in 0..90 {
            names.insert(allocator.allocate(Some(i % 2), |s| counters.lease(s)).await.unwrap());
        }
        assert_eq!(names.len(), 90);
        let leased = counters.0.lock().iter().sum::<u64>();
        assert!(leased <= 200, "{leased} ids leased for 90 codes");
    }

    #[tokio::test]
    async fn spare_queue_is_bounded() {
        let counters = Counters::new(2, 10_000);
        let allocator = new_allocator(2);
        for _ in 0..2_000 {
            allocator.allocate(Some(0), |s| counters.lease(s)).await.unwrap();
        }
        assert_eq!(allocator.state().spares[1].len(), SPARES_MAX);
    }

    #[tokio::test]
    async fn released_code_is_allocated_again() {
        let counters = Counters::new(1, 10);
        let allocator = new_allocator(1);
        let name = allocator.allocate(None, |s| counters.lease(s)).await.unwrap();
        allocator.release(name.clone());
        assert_eq!(allocator.allocate(Some(0), |s| counters.lease(s)).await, Ok(name));
    }

    #[tokio::test]
    async fn lease_failure_is_returned() {
        let failing = |_| async { Err::<Block, _>("disk") };
        assert_eq!(new_allocator(1).allocate(None, failing).await, Err(AllocateError::Lease("disk")));
    }

    #[tokio::test]
    async fn exhausted_code_space_is_an_error() {
        let beyond =
            |counter| async move { Ok::<_, Infallible>(Block { counter, next: SPACE - 1, end: SPACE + 1 }) };
        assert_eq!(new_allocator(1).allocate(None, beyond).await, Err(AllocateError::Exhausted));
    }
}
