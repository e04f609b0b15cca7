//! The cluster's time: the median of the members' wall clocks, which each writes into its lease at every renewal.
//!
//! The database's clock would not do, because it runs on one of the same hosts. The median is kept as an offset from the
//! monotonic clock, so a step of this host's wall clock is caught at the next reading, before any id is made from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use seawall_policy::{Clock, Mono, Wall};

/// A wall clock this close to the cluster's is used as it is. A renewal can be seconds old when another process reads it.
const TOLERANCE_MS: u64 = 5_000;
/// The offset of a process that has no other to compare with.
const ALONE: i64 = i64::MIN;

pub(super) struct ClusterClock {
    host: Arc<dyn Clock>,
    offset: AtomicI64,
}

/// Wall time minus this process's monotonic time, in milliseconds.
pub(super) fn offset(wall: Wall, at: Mono) -> i64 {
    wall.0.saturating_sub(millis(at))
}

fn millis(at: Mono) -> i64 {
    (at.0 / 1_000_000).cast_signed()
}

pub(super) fn agree(a: i64, b: i64) -> bool {
    a.abs_diff(b) <= TOLERANCE_MS
}

impl ClusterClock {
    pub(super) fn new(host: Arc<dyn Clock>) -> ClusterClock {
        ClusterClock { host, offset: AtomicI64::new(ALONE) }
    }

    pub(super) fn own_offset(&self) -> i64 {
        offset(self.host.wall(), self.host.now())
    }

    /// Takes the median of this host's offset and the others'. In a tie, the one that has not jumped wins.
    pub(super) fn vote(&self, mut offsets: Vec<i64>) {
        if offsets.is_empty() {
            return self.offset.store(ALONE, Ordering::Relaxed);
        }
        let own = self.own_offset();
        let previous =
            Some(self.offset.load(Ordering::Relaxed)).filter(|known| *known != ALONE).unwrap_or(own);

        offsets.push(own);
        offsets.sort_unstable();
        let lower = offsets[(offsets.len() - 1) / 2];
        let upper = offsets[offsets.len() / 2];
        let is_lower = !agree(lower, upper) && lower.abs_diff(previous) < upper.abs_diff(previous);
        self.offset.store(if is_lower { lower } else { upper }, Ordering::Relaxed);
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Mono {
        self.host.now()
    }

    fn coarse(&self) -> Mono {
        self.host.coarse()
    }

    fn wall(&self) -> Wall {
        let own = self.host.wall();
        let offset = self.offset.load(Ordering::Relaxed);
        let agreed = offset.saturating_add(millis(self.host.coarse()));
        if offset == ALONE || agree(own.0, agreed) { own } else { Wall(agreed) }
    }
}
