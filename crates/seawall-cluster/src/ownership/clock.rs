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
    /// The result of the last vote with others, which outlasts them. It is [`ALONE`] before the first.
    last_agreed: AtomicI64,
    /// This host's offset in that vote.
    last_own: AtomicI64,
}

/// Another process's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Vote {
    pub(super) offset: i64,
    /// Whether it joined before this process, and has not been outvoted.
    pub(super) is_senior: bool,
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
        ClusterClock {
            host,
            offset: AtomicI64::new(ALONE),
            last_agreed: AtomicI64::new(ALONE),
            last_own: AtomicI64::new(ALONE),
        }
    }

    pub(super) fn own_offset(&self) -> i64 {
        offset(self.host.wall(), self.host.now())
    }

    fn last_agreed(&self) -> Option<i64> {
        Some(self.last_agreed.load(Ordering::Relaxed)).filter(|offset| *offset != ALONE)
    }

    /// Whether this host's clock differs from the last time that the cluster agreed on.
    pub(super) fn is_outvoted(&self) -> bool {
        self.last_agreed().is_some_and(|agreed| !agree(agreed, self.own_offset()))
    }

    /// Takes the median of this host's offset and the others'. In a tie, the time that the cluster had wins. A process
    /// that has just started learns it from one that was there before.
    pub(super) fn vote(&self, votes: &[Vote]) {
        let own = self.own_offset();
        if votes.is_empty() {
            // The departed ones may have been the wrong ones, so the earlier time stays: it expires nothing too soon.
            let is_ahead = self.is_outvoted() && self.last_agreed() < Some(own);
            let was_set = !agree(own, self.last_own.load(Ordering::Relaxed));
            if was_set || !is_ahead {
                self.offset.store(ALONE, Ordering::Relaxed);
            }
            return;
        }

        let senior = votes.iter().find(|vote| vote.is_senior).map(|vote| vote.offset);
        let previous = self.last_agreed().or(senior).unwrap_or(own);

        let mut offsets = Vec::from_iter(votes.iter().map(|vote| vote.offset).chain([own]));
        offsets.sort_unstable();
        let lower = offsets[(offsets.len() - 1) / 2];
        let upper = offsets[offsets.len() / 2];
        let is_lower = !agree(lower, upper) && lower.abs_diff(previous) < upper.abs_diff(previous);

        let agreed = if is_lower { lower } else { upper };
        self.offset.store(agreed, Ordering::Relaxed);
        self.last_agreed.store(agreed, Ordering::Relaxed);
        self.last_own.store(own, Ordering::Relaxed);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use seawall_testkit::clock::TestClock;

    use super::*;

    #[test]
    fn outvoted_process_that_is_left_alone_keeps_the_earlier_time_until_its_clock_is_set() {
        const DAY_MS: i64 = 86_400_000;
        for (peer_days, alone_days) in [(40, 0), (-40, -40)] {
            let host = TestClock::new();
            let clock = ClusterClock::new(host.clone());
            let days_from_host = || (clock.wall().0 - host.wall().0 + DAY_MS / 2).div_euclid(DAY_MS);

            clock.vote(&[Vote { offset: clock.own_offset() + peer_days * DAY_MS, is_senior: true }]);
            assert_eq!(days_from_host(), peer_days);

            clock.vote(&[]);
            assert_eq!(days_from_host(), alone_days);

            host.advance_wall(Duration::from_secs(3600));
            clock.vote(&[]);
            assert_eq!(days_from_host(), 0);
        }
    }
}
