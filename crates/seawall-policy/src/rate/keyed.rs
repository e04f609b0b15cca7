//! Per-key rate limiter in a fixed-size, set-associative table.
//!
//! ```text
//! set   keys  │ 7f3a… │ 02c1… │   0   │ … │   eight keys, one cache line
//!       tats  │ 12.31 │ 12.05 │   0   │ … │   their TATs, the next line
//! ```
//!
//! A key's hash selects a set, and the key can occupy any of its eight slots. A hit is lock-free, like
//! [`Limiter`](super::Limiter): a load to reject, a compare-and-swap to admit. Only a miss takes a lock (one
//! of 64, by set), so that two threads inserting the same key cannot give it two slots and twice its limit.
//!
//! ## Eviction
//!
//! A new key takes the slot with the oldest TAT **and inherits that TAT**. It is nearly always in the past,
//! so nothing is lost. Only if all eight TATs are in the future does the new key start with the smallest of
//! their debts, while the evicted key's debt is forgiven. [`Keyed::evictions`] counts these cases; if it
//! grows steadily, `keys_max` is too small. If the inherited debt is too large, the request is rejected and
//! nothing is evicted.
//!
//! If new keys started with a full burst, nine keys taking turns in one set would never be limited. With
//! inheritance, one key can exceed its limit by being evicted, but a set never admits more than eight limits,
//! nor the table more than one limit per slot.
//!
//! ## Race between key and TAT
//!
//! A slot is reassigned under the lock in three steps: TAT to `MOVING`, new key, new TAT. A thread looking
//! for the old key reads key, TAT, key. If it sees the new TAT, it also sees the new key and retries. If it
//! sees the old TAT, its compare-and-swap fails once reassignment has started. There is no ABA problem,
//! because a slot's TAT only grows, across all of its keys.

use std::time::Duration;

use super::core::{Exhausted, Gcra, Quota};
use super::policy::{KEYS_MAX, Policy};
use crate::sync::{AtomicU64, Mutex, Ordering, lock};
use crate::{Mono, Rng};

/// Slots per set: the keys that fit in one cache line. At 50 % occupancy, 2 % of the sets get more than eight
/// keys. Under loom, two slots are enough to cover all races.
const WAYS: usize = if cfg!(loom) { 2 } else { 8 };

/// Number of lock stripes, chosen to exceed the number of threads.
const LOCKS_MAX: usize = 64;

/// Marks an empty slot. A key that hashes to this is stored as 1.
const EMPTY: u64 = 0;

/// The TAT of a slot that is being reassigned.
const MOVING: u64 = u64::MAX;

/// A rate limit per key. See [`super`] for the algorithm.
#[derive(Debug)]
pub struct Keyed {
    gcra: Gcra,
    seed: u64,
    /// Applied to key hashes: all ones, or zero if all keys share one limit.
    mask: u64,
    sets: Box<[Set]>,
    locks: Box<[Mutex<()>]>,
    evictions: AtomicU64,
}

/// Aligned to two cache lines, because x86 fetches them in pairs.
#[derive(Debug)]
#[repr(align(128))]
struct Set {
    keys: [AtomicU64; WAYS],
    tats: [AtomicU64; WAYS],
}

impl Keyed {
    /// Creates a table for `keys_max` keys, rounded down to whole sets of eight (at least one set). All
    /// memory, 16 bytes per key, is allocated here. If `keys_max` is 0, all keys share one limit.
    ///
    /// Keep `seed` secret from clients, so that they cannot choose addresses that collide in one set.
    #[must_use]
    pub fn new(policy: &Policy, seed: u64) -> Keyed {
        let sets = (policy.keys_max.min(KEYS_MAX) as usize / WAYS).max(1);
        Keyed {
            gcra: Gcra::new(policy),
            seed,
            mask: if policy.keys_max == 0 { 0 } else { u64::MAX },
            sets: (0..sets).map(|_| Set::new()).collect(),
            locks: (0..sets.min(LOCKS_MAX)).map(|_| Mutex::new(())).collect(),
            evictions: AtomicU64::new(0),
        }
    }

    /// Admits one request for the key with this hash. All 64 bits should depend on the key, as with
    /// [`placement::hash::of`](crate::placement::hash::of); keys with equal hashes share a limit. An IPv6
    /// client owns a whole /64, so hash the prefix, not the address.
    #[inline]
    pub fn check(&self, key_hash: u64, now: Mono) -> Result<(), Exhausted> {
        self.check_n(key_hash, 1, now)
    }

    /// Admits all `n` requests for this key or none. Always succeeds if `n` is 0.
    ///
    /// # Errors
    /// [`Exhausted`] if the limit is exceeded, and always if `n` exceeds the burst.
    #[inline]
    pub fn check_n(&self, key_hash: u64, n: u32, now: Mono) -> Result<(), Exhausted> {
        if n == 0 {
            return Ok(());
        }
        self.charge(self.gcra, key_hash, n, now).map(|_| ())
    }

    /// Admits one request for this key and returns the remaining quota.
    #[inline]
    pub fn take(&self, key_hash: u64, now: Mono) -> Result<Quota, Exhausted> {
        self.charge(self.gcra, key_hash, 1, now).map(|tat| self.gcra.quota_after_admission(tat, now))
    }

    /// Charges `n` requests that another process has admitted, even beyond the burst: the key is then rejected until it
    /// has repaid them. Charges nothing if that would take longer than `debt_max`.
    pub fn debit(&self, key_hash: u64, n: u32, debt_max: Duration, now: Mono) {
        if n > 0 {
            let _ = self.charge(self.gcra.with_debt(debt_max), key_hash, n, now);
        }
    }

    /// This key's remaining quota, without consuming any.
    #[must_use]
    pub fn quota(&self, key_hash: u64, now: Mono) -> Quota {
        self.gcra.quota(self.tat(key_hash), now)
    }

    /// Charges `n` requests and returns the key's new TAT.
    #[inline]
    fn charge(&self, gcra: Gcra, key_hash: u64, n: u32, now: Mono) -> Result<u64, Exhausted> {
        let key = self.key(key_hash);
        let (index, set) = self.set(key);
        set.charge(gcra, key, n, now).unwrap_or_else(|| self.insert(gcra, index, key, n, now))
    }

    /// How many requests for this key would be admitted immediately: the `r` of a `RateLimit` header.
    #[must_use]
    pub fn remaining(&self, key_hash: u64, now: Mono) -> u32 {
        self.gcra.remaining(self.tat(key_hash), now)
    }

    /// Seconds until this key's full burst is available, rounded up: the `t` of a `RateLimit` header.
    #[must_use]
    pub fn reset(&self, key_hash: u64, now: Mono) -> u64 {
        Gcra::reset(self.tat(key_hash), now)
    }

    /// Total number of keys evicted while their TAT was still in the future.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.evictions.load(Ordering::Relaxed)
    }

    /// The key's TAT, or 0 if the key is absent or being inserted.
    fn tat(&self, key_hash: u64) -> u64 {
        let key = self.key(key_hash);
        self.set(key).1.find(key).map_or(0, |(_, tat)| tat)
    }

    /// Every bit of the result depends on every bit of the hash and the seed.
    #[inline]
    fn key(&self, key_hash: u64) -> u64 {
        match Rng::new((key_hash & self.mask) ^ self.seed).next_u64() {
            EMPTY => 1,
            key => key,
        }
    }

    #[inline]
    fn set(&self, key: u64) -> (usize, &Set) {
        let index = ((u128::from(key) * self.sets.len() as u128) >> 64) as usize;
        (index, &self.sets[index])
    }

    /// Inserts a missing key into the slot with the oldest TAT and charges it.
    #[cold]
    fn insert(&self, gcra: Gcra, index: usize, key: u64, n: u32, now: Mono) -> Result<u64, Exhausted> {
        let set = &self.sets[index];
        let _guard = lock(&self.locks[index % self.locks.len()]);
        // Another thread may have inserted it while we waited for the lock.
        if let Some(result) = set.charge(gcra, key, n, now) {
            return result;
        }
        // Repeats if the slot's current key was charged concurrently, since it may no longer be the oldest.
        loop {
            let (way, tat) = set.oldest();
            let next = gcra.next(tat, now, n)?;
            if set.tats[way].compare_exchange(tat, MOVING, Ordering::Relaxed, Ordering::Relaxed).is_err() {
                continue;
            }
            if tat > now.0 {
                self.evictions.fetch_add(1, Ordering::Relaxed);
            }
            set.keys[way].store(key, Ordering::Release);
            set.tats[way].store(next, Ordering::Release);
            return Ok(next);
        }
    }
}

impl Set {
    fn new() -> Set {
        Set {
            keys: std::array::from_fn(|_| AtomicU64::new(EMPTY)),
            tats: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// A consistent read of the key's slot and TAT. `None` if the key is absent or its slot is being
    /// reassigned.
    #[inline]
    fn find(&self, key: u64) -> Option<(usize, u64)> {
        let way = self.keys.iter().position(|stored| stored.load(Ordering::Acquire) == key)?;
        let tat = self.tats[way].load(Ordering::Acquire);
        (tat != MOVING && self.keys[way].load(Ordering::Relaxed) == key).then_some((way, tat))
    }

    /// Admits or rejects a key in this set. `None` if the key is absent.
    #[inline]
    fn charge(&self, gcra: Gcra, key: u64, n: u32, now: Mono) -> Option<Result<u64, Exhausted>> {
        // Repeats only if another thread was admitted, as in `Limiter`, or the slot was reassigned.
        loop {
            let (way, tat) = self.find(key)?;
            let next = match gcra.next(tat, now, n) {
                Ok(next) => next,
                rejected => return Some(rejected),
            };
            let swap = self.tats[way].compare_exchange_weak(tat, next, Ordering::Relaxed, Ordering::Relaxed);
            if swap.is_ok() {
                return Some(Ok(next));
            }
        }
    }

    /// The slot with the oldest TAT. Under the lock, so none is `MOVING`.
    fn oldest(&self) -> (usize, u64) {
        let tats = self.tats.iter().map(|tat| tat.load(Ordering::Relaxed));
        tats.enumerate().min_by_key(|(_, tat)| *tat).unwrap_or((0, MOVING))
    }
}
