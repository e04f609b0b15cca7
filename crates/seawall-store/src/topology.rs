//! Relates state that a system saved earlier, such as change stream positions, to the shards of today.
//!
//! A saved value for each shard is enough to do that. A split leaves the index and the first hash of every
//! existing shard unchanged, so the first `n` shards of today start where the `n` saved ones did. Anything that
//! undoes a split starts a new history.

use seawall_policy::placement::hash;

use crate::files::ShardSet;
use crate::history::Fork;
use crate::types::Position;

/// The hash range and the [history](crate::Shard::history) of each shard of a set that is spread by ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The first hash of each shard.
    starts: Vec<i64>,
    histories: Vec<u64>,
}

impl ShardSet {
    /// The set's topology, which does not change while the set is open.
    #[must_use]
    pub fn topology(&self) -> Topology {
        let (starts, histories) = self.iter().map(|shard| (shard.hk_min(), shard.history())).unzip();
        Topology { starts, histories }
    }
}

impl Topology {
    /// Identifies the topology. Positions mean the same to two parties whose ids are equal.
    #[must_use]
    pub fn id(&self) -> String {
        let shards = self.starts.iter().zip(&self.histories);
        let bytes = shards.flat_map(|(start, history)| [start.to_le_bytes(), history.to_le_bytes()]);
        format!("{:016x}", hash::of(&bytes.flatten().collect::<Vec<_>>()))
    }

    /// The history of each shard. Save it with any state that is derived from the shards.
    #[must_use]
    pub fn histories(&self) -> &[u64] {
        &self.histories
    }

    /// One number for the histories of all shards: 0 until one of them changes, and unaffected by a split.
    #[must_use]
    pub fn history(&self) -> u64 {
        let distinct: std::collections::BTreeSet<u64> = self.histories.iter().copied().collect();
        distinct.into_iter().fold(0, |all, history| match history {
            0 => all,
            _ => hash::of(&[all.to_le_bytes(), history.to_le_bytes()].concat()),
        })
    }

    /// The shard whose range follows that of `shard`. After a split, that is not always the next index.
    ///
    /// # Panics
    /// If there is no such shard as `shard`.
    #[must_use]
    pub fn next_by_hash(&self, shard: u32) -> Option<u32> {
        let later = (0..).zip(&self.starts).filter(|(_, start)| **start > self.starts[shard as usize]);
        later.min_by_key(|(_, start)| **start).map(|(index, _)| index)
    }

    /// Whether `shard` still has every commit that it, or the shard it was split from, had when
    /// [`Topology::histories`] was `saved`. An empty `saved` stands for a set that had never lost any.
    ///
    /// # Panics
    /// If there is no such shard as `shard`.
    #[must_use]
    pub fn continues(&self, shard: u32, saved: &[u64]) -> bool {
        self.histories[shard as usize] == self.saved_history(shard as usize, saved)
    }

    /// Translates `positions`, one for each shard when [`Topology::histories`] was `saved`, to today's shards.
    /// Following each shard from its result yields exactly the events that came after `positions`. `None` if a
    /// shard has started a new history, so that state derived from the earlier events must be discarded.
    #[must_use]
    pub fn carry_over(&self, positions: &[Position], saved: &[u64]) -> Option<Vec<Position>> {
        self.carry_over_forks(positions, saved, &[])
    }

    /// Like [`Topology::carry_over`], but a shard whose [fork](crate::Shard::fork) left the saved history gets the last
    /// position that survived, if that is earlier. `forks` has an entry for each shard.
    #[must_use]
    pub fn carry_over_forks(
        &self,
        positions: &[Position],
        saved: &[u64],
        forks: &[Option<Fork>],
    ) -> Option<Vec<Position>> {
        if positions.len() > self.starts.len() {
            return None;
        }
        let carry = |shard: usize| {
            let origin = self.origin(shard, positions.len())?;
            if self.continues(shard as u32, saved) {
                return Some(positions[origin]);
            }
            let fork = (*forks.get(shard)?)?;
            (fork.previous == self.saved_history(shard, saved)).then(|| positions[origin].min(fork.position))
        };
        (0..self.starts.len()).map(carry).collect()
    }

    fn saved_history(&self, shard: usize, saved: &[u64]) -> u64 {
        self.origin(shard, saved.len()).map_or(0, |origin| saved[origin])
    }

    /// The shard that held the keys of `shard` when there were `count` shards.
    fn origin(&self, shard: usize, count: usize) -> Option<usize> {
        let earlier = self.starts.iter().take(count).enumerate();
        let below = earlier.filter(|(_, start)| **start <= self.starts[shard]);
        below.max_by_key(|(_, start)| **start).map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two shards. Shard 0 was split into 0 and 2, then 1 into 1 and 3, then 2 into 2 and 4.
    fn split_three_times(histories: [u64; 5]) -> Topology {
        Topology { starts: vec![-80, 0, -40, 40, -20], histories: histories.into() }
    }

    #[test]
    fn halves_continue_from_the_position_of_their_origin() {
        let carry = |histories, positions: &[u64], saved: &[u64]| {
            let positions: Vec<_> = positions.iter().copied().map(Position).collect();
            let carried = split_three_times(histories).carry_over(&positions, saved)?;
            Some(carried.iter().map(|position| position.0).collect::<Vec<_>>())
        };
        assert_eq!(carry([0; 5], &[10, 11], &[]), Some(vec![10, 11, 10, 11, 10]));
        assert_eq!(carry([7, 8, 7, 8, 7], &[10, 11, 12], &[7, 8, 7]), Some(vec![10, 11, 12, 11, 12]));
        assert_eq!(carry([7, 8, 7, 9, 7], &[10, 11, 12], &[7, 8, 7]), None, "a half lost commits");
        assert_eq!(carry([0, 8, 0, 8, 0], &[10, 11], &[]), None, "a shard lost commits before its split");
        assert_eq!(carry([0; 5], &[1; 6], &[0; 6]), None, "a shard has gone");
        assert_eq!(carry([0; 5], &[], &[]), None);
    }

    #[test]
    fn shards_are_visited_in_hash_order() {
        let topology = split_three_times([0; 5]);
        let order: Vec<_> = std::iter::successors(Some(0), |shard| topology.next_by_hash(*shard)).collect();
        assert_eq!(order, [0, 2, 4, 1, 3]);
    }

    #[test]
    fn position_goes_back_to_the_fork_of_its_own_history_only() {
        let topology = Topology { starts: vec![i64::MIN, 0], histories: vec![7, 9] };
        let carry = |position, previous| {
            let forks = [None, Some(Fork { previous, position: Position(20) })];
            topology.carry_over_forks(&[Position(30), Position(position)], &[7, 8], &forks)
        };
        assert_eq!(carry(15, 8), Some(vec![Position(30), Position(15)]));
        assert_eq!(carry(25, 8), Some(vec![Position(30), Position(20)]));
        assert_eq!(carry(15, 5), None, "another history lies in between");
    }

    #[test]
    fn split_changes_the_id_but_not_the_history() {
        let before = Topology { starts: vec![-80, 0], histories: vec![7, 0] };
        let (split, restored) = (split_three_times([7, 0, 7, 0, 7]), split_three_times([7, 0, 7, 9, 7]));
        assert!(before.id() != split.id() && split.id() != restored.id());
        assert!(before.history() == split.history() && split.history() != restored.history());
        assert_eq!(split_three_times([0; 5]).history(), 0);
    }
}
