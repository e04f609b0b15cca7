//! What a follower knows of each shard's change stream: how far it has applied it, and when it last found nothing more.
//!
//! Every check compares that time with the clock. A timer is not enough: after SIGSTOP, a waiting request may run
//! before it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Mono;
use seawall_store::Position;

use crate::call::Key;

/// The staleness bound: a read that is neither marked nor refused reflects every write that is this old.
const STALENESS_MAX: Duration = Duration::from_secs(1);
/// After this long without a confirmation, the shard counts as unavailable and reads no longer wait for one.
const CONFIRMATION_VALID: Duration = Duration::from_secs(2);
/// Slots of `changed_at`, for all shards. A collision costs a read of the store, and only while the leader is behind.
const SLOTS: usize = 1 << 16;
const SLOTS_PER_SHARD_MIN: usize = 256;

pub(super) struct Streams {
    shards: Box<[Stream]>,
    /// Until when all shards count as confirmed.
    current_until: AtomicU64,
    /// Until when all shards are within the staleness bound.
    fresh_until: AtomicU64,
    /// Serializes updates of both.
    confirming: Mutex<()>,
}

pub(super) struct Stream {
    pub(super) applied: AtomicU64,
    /// When the last read that reached the end began; the maximum until the follower starts to tail the shard.
    confirmed_at: AtomicU64,
    fresh_until: AtomicU64,
    /// The position of the last change, by the hash of its key.
    changed_at: Box<[AtomicU64]>,
    /// A write that the stream has yet to deliver, and when it was acknowledged.
    lag_probe: Mutex<Option<(Position, Mono)>>,
}

impl Streams {
    pub(super) fn new(shards: u32) -> Streams {
        let slots = (SLOTS / shards as usize).max(SLOTS_PER_SHARD_MIN);
        let stream = |_| Stream {
            applied: AtomicU64::new(0),
            confirmed_at: AtomicU64::new(u64::MAX),
            fresh_until: AtomicU64::new(u64::MAX),
            changed_at: (0..slots).map(|_| AtomicU64::new(0)).collect(),
            lag_probe: Mutex::new(None),
        };
        Streams {
            shards: (0..shards).map(stream).collect(),
            current_until: AtomicU64::new(u64::MAX),
            fresh_until: AtomicU64::new(u64::MAX),
            confirming: Mutex::new(()),
        }
    }

    pub(super) fn get(&self, shard: u32) -> &Stream {
        &self.shards[shard as usize]
    }

    #[inline]
    pub(super) fn are_confirmed(&self, now: Mono) -> bool {
        now.0 < self.current_until.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn are_fresh(&self, now: Mono) -> bool {
        now.0 < self.fresh_until.load(Ordering::Acquire)
    }

    /// A read that began `at` reached the end of the stream as it was at `as_of`.
    pub(super) fn confirm(&self, shard: u32, at: Mono, as_of: Mono) {
        let _guard = self.confirming.lock();
        self.get(shard).confirmed_at.store(at.0, Ordering::Release);
        self.get(shard).fresh_until.store((as_of + STALENESS_MAX).0, Ordering::Release);
        let fresh_until = self.shards.iter().map(|stream| stream.fresh_until.load(Ordering::Acquire)).min();
        self.fresh_until.store(fresh_until.unwrap_or(0), Ordering::Release);
        self.current_until
            .store(self.shards.iter().map(Stream::valid_until).min().unwrap_or(0), Ordering::Release);
    }
}

impl Stream {
    pub(super) fn confirmed_at(&self) -> Mono {
        Mono(self.confirmed_at.load(Ordering::Acquire))
    }

    pub(super) fn is_fresh(&self, now: Mono) -> bool {
        now.0 < self.fresh_until.load(Ordering::Acquire)
    }

    pub(super) fn valid_until(&self) -> u64 {
        self.confirmed_at().0.saturating_add(CONFIRMATION_VALID.as_nanos() as u64)
    }

    /// Call it before the cache applies the change, so that a fill either sees this or is overtaken by the change.
    pub(super) fn note_change(&self, key: Key, at: Position) {
        self.slot(key).fetch_max(at.0, Ordering::AcqRel);
    }

    pub(super) fn note_unknown_changes(&self, at: Position) {
        self.changed_at.iter().for_each(|slot| _ = slot.fetch_max(at.0, Ordering::AcqRel));
    }

    /// A position at or after the last change of `key` that the follower has seen. It will not see that change again,
    /// so a fill must include it.
    pub(super) fn last_change(&self, key: Key) -> Position {
        Position(self.slot(key).load(Ordering::Acquire))
    }

    fn slot(&self, key: Key) -> &AtomicU64 {
        &self.changed_at[(key.hash() % self.changed_at.len() as u64) as usize]
    }

    /// Starts to measure the lag of a write, unless another is being measured.
    pub(super) fn probe_lag(&self, at: Position, now: Mono) {
        self.lag_probe().get_or_insert((at, now));
    }

    /// The lag of the measured write, once it is applied.
    pub(super) fn take_lag(&self, now: Mono) -> Option<Duration> {
        let probe = self.lag_probe().take_if(|(at, _)| at.0 <= self.applied.load(Ordering::Acquire));
        probe.map(|(_, acknowledged)| now.since(acknowledged))
    }

    fn lag_probe(&self) -> MutexGuard<'_, Option<(Position, Mono)>> {
        self.lag_probe.lock()
    }
}
