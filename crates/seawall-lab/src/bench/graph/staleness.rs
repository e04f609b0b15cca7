//! Detects stale reads: one second after a write is acknowledged, another client must not read anything
//! older.
//!
//! Each write carries a stamp. A write is *older* than another if it was acknowledged before the other
//! started. Concurrent writes are unordered, and either may win. A read is stale if it returns a write older
//! than the checked one. An absent item must be explained by a deletion that is not older.

use std::collections::{HashMap, VecDeque};

use super::op::Key;

/// Delay from a write's acknowledgement to its check.
pub(super) const CHECK_DELAY_NANOS: u64 = 1_000_000_000;
/// Limit on pending checks. Further writes go unchecked.
pub(super) const PENDING_CHECKS_MAX: usize = 2_000;

/// When a write started and when it was acknowledged.
#[derive(Debug, Clone, Copy)]
struct Write {
    started: u64,
    acknowledged: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Check {
    pub due: u64,
    pub key: Key,
    stamp: u32,
}

/// Records every write to one side.
#[derive(Debug)]
pub(super) struct StalenessTracker {
    /// Indexed by stamp. Stamp 0 is the initial data.
    writes: Vec<Write>,
    /// The stamp of each key's latest deletion.
    deleted: HashMap<Key, u32>,
    pending: VecDeque<Check>,
    pub checked: u64,
    pub stale: u64,
}

impl Default for StalenessTracker {
    fn default() -> StalenessTracker {
        StalenessTracker {
            writes: vec![Write { started: 0, acknowledged: 0 }],
            deleted: HashMap::new(),
            pending: VecDeque::new(),
            checked: 0,
            stale: 0,
        }
    }
}

impl StalenessTracker {
    /// Records the start of a write and returns its stamp.
    pub(super) fn begin(&mut self, key: Key, is_deletion: bool, now: u64) -> u32 {
        let stamp = self.writes.len() as u32;
        self.writes.push(Write { started: now, acknowledged: u64::MAX });
        if is_deletion {
            self.deleted.insert(key.canonical(), stamp);
        }
        stamp
    }

    /// Records a write's acknowledgement and schedules a check if there is room.
    pub(super) fn acknowledge(&mut self, key: Key, stamp: u32, now: u64) {
        self.writes[stamp as usize].acknowledged = now;
        if self.pending.len() < PENDING_CHECKS_MAX {
            self.pending.push_back(Check { due: now + CHECK_DELAY_NANOS, key, stamp });
        }
    }

    pub(super) fn pop_due(&mut self, now: u64) -> Option<Check> {
        if self.pending.front()?.due > now { None } else { self.pending.pop_front() }
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.pending.front().map(|check| check.due)
    }

    /// Records the stamp that a check's read returned and decides whether it is stale.
    pub(super) fn record_read(&mut self, check: Check, observed: Option<u32>) {
        let expected = self.writes[check.stamp as usize];
        let deleted = self.deleted.get(&check.key.canonical()).copied();
        let is_gone = observed.is_none() && deleted.is_some();
        let observed = observed.or(deleted);
        // A deleted object stays deleted: a later update has no effect.
        let stays_gone = is_gone && matches!(check.key, Key::Object(_));
        let is_fresh = observed.and_then(|stamp| self.writes.get(stamp as usize).map(|write| (stamp, write)));
        let is_fresh = is_fresh
            .is_some_and(|(stamp, write)| stamp == check.stamp || write.acknowledged >= expected.started);
        self.checked += 1;
        self.stale += u64::from(!is_fresh && !stays_gone);
    }
}

#[cfg(test)]
mod tests {
    use super::super::op::{AssocType, Edge};
    use super::*;

    const KEY: Key = Key::Edge(Edge { id1: 7, kind: AssocType::Other, id2: 8 });

    /// Applies `writes` (start, acknowledgement, is deletion) and returns whether reading `observed` is stale
    /// for the write at index `checked`.
    fn is_stale(writes: &[(u64, u64, bool)], checked: usize, observed: Option<u32>) -> bool {
        let mut tracker = StalenessTracker::default();
        let stamps: Vec<u32> =
            writes.iter().map(|(started, _, deletes)| tracker.begin(KEY, *deletes, *started)).collect();
        for (stamp, (_, acknowledged, _)) in stamps.iter().zip(writes) {
            tracker.acknowledge(KEY, *stamp, *acknowledged);
        }
        let check = Check { due: 0, key: KEY, stamp: stamps[checked] };
        tracker.record_read(check, observed);
        tracker.stale == 1
    }

    #[test]
    fn only_older_writes_are_stale() {
        let sequential = [(10, 20, false), (30, 40, false)];
        assert!(!is_stale(&sequential, 1, Some(2)));
        assert!(!is_stale(&sequential, 0, Some(2)), "newer is fresh");
        assert!(is_stale(&sequential, 1, Some(1)));
        assert!(is_stale(&sequential, 1, Some(0)), "the initial data is stale");
        assert!(is_stale(&sequential, 1, None), "absent without a deletion");
        let concurrent = [(10, 35, false), (30, 40, false)];
        assert!(!is_stale(&concurrent, 1, Some(1)), "either concurrent write may win");
    }

    #[test]
    fn deleted_items_may_be_absent_but_not_reappear() {
        let deleted = [(10, 20, false), (30, 40, true)];
        assert!(!is_stale(&deleted, 1, None));
        assert!(!is_stale(&deleted, 0, None));
        assert!(is_stale(&deleted, 1, Some(1)));
        let written_again = [(10, 20, true), (30, 40, false)];
        assert!(is_stale(&written_again, 1, None));
    }

    #[test]
    fn update_of_deleted_object_has_no_effect() {
        let (object, mut tracker) = (Key::Object(1), StalenessTracker::default());
        let deletion = tracker.begin(object, true, 10);
        tracker.acknowledge(object, deletion, 20);
        let update = tracker.begin(object, false, 30);
        tracker.acknowledge(object, update, 40);
        let check = Check { due: 0, key: object, stamp: update };
        tracker.record_read(check, None);
        assert_eq!(tracker.stale, 0);
        tracker.record_read(check, Some(0));
        assert_eq!(tracker.stale, 1);
    }

    #[test]
    fn checks_are_delayed_and_bounded() {
        let mut tracker = StalenessTracker::default();
        for _ in 0..PENDING_CHECKS_MAX + 10 {
            let stamp = tracker.begin(KEY, false, 1);
            tracker.acknowledge(KEY, stamp, 5);
        }
        assert_eq!(
            (tracker.pop_due(CHECK_DELAY_NANOS + 4), tracker.next_due()),
            (None, Some(CHECK_DELAY_NANOS + 5))
        );
        let mut count = 0;
        while let Some(check) = tracker.pop_due(CHECK_DELAY_NANOS + 5) {
            tracker.record_read(check, Some(check.stamp));
            count += 1;
        }
        assert_eq!(
            (count, tracker.checked, tracker.stale),
            (PENDING_CHECKS_MAX, PENDING_CHECKS_MAX as u64, 0)
        );
    }
}
