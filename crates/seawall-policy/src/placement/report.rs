//! Measures a placement: how evenly it distributes keys, and how many move when membership changes.
//!
//! Any function from hash to member can be measured on a fixed sample, the hashes of 0, 1, 2 and so on. With
//! n keys per member, sampling error is about 1/√n of a share: 1 % for 100,000 keys on ten members.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::hash;

/// The hashes of the first `keys` sample keys.
pub fn sample(keys: u64) -> impl Iterator<Item = u64> {
    (0..keys).map(|i| hash::of(&i.to_be_bytes()))
}

/// A placement to measure. Members are assumed to have equal weights.
#[derive(Debug, Clone, Copy)]
pub struct View<'a, M, F> {
    /// All members that should get a share, including any that get none.
    pub members: &'a [M],
    /// Maps a hash to its member.
    pub place: F,
}

/// Statistics of the load distribution across members.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Imbalance {
    /// Number of members.
    pub members: usize,
    /// Mean load per member, in keys or as a fraction of the ring.
    pub mean: f64,
    /// The highest load divided by the mean.
    pub max_over_mean: f64,
    /// The lowest load divided by the mean.
    pub min_over_mean: f64,
    /// The standard deviation divided by the mean.
    pub deviation_over_mean: f64,
}

impl Imbalance {
    /// Computes the statistics from each member's share or key count. All are 0 if there is no load.
    #[must_use]
    pub fn of(loads: &[f64]) -> Imbalance {
        let members = loads.len();
        let mean = loads.iter().sum::<f64>() / members.max(1) as f64;
        if mean <= 0.0 {
            return Self { members, mean, max_over_mean: 0.0, min_over_mean: 0.0, deviation_over_mean: 0.0 };
        }
        let squares: f64 = loads.iter().map(|load| (load - mean) * (load - mean)).sum();
        Imbalance {
            members,
            mean,
            max_over_mean: loads.iter().copied().fold(0.0, f64::max) / mean,
            min_over_mean: loads.iter().copied().fold(f64::INFINITY, f64::min) / mean,
            deviation_over_mean: (squares / members as f64).sqrt() / mean,
        }
    }

    /// Measures a placement on a sample of `keys` keys.
    pub fn measure<M: Ord>(view: &View<'_, M, impl Fn(u64) -> Option<M>>, keys: u64) -> Imbalance {
        let mut counts = KeyCounts::new(view.members);
        sample(keys).for_each(|key| counts.count((view.place)(key).as_ref()));
        Imbalance::of(&counts.loads)
    }
}

impl fmt::Display for Imbalance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Imbalance { members, max_over_mean, min_over_mean, deviation_over_mean, .. } = self;
        let members = if *members == 1 { "1 member".to_owned() } else { format!("{members} members") };
        write!(
            f,
            "{members}: the busiest has {max_over_mean:.3} times the mean, the least busy \
                 {min_over_mean:.3}, standard deviation {:.2} %",
            100.0 * deviation_over_mean
        )
    }
}

/// The keys moved by a membership change, as fractions of all keys.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Movement {
    /// Keys that moved to another member.
    pub moved: f64,
    /// The minimum that must move: k/n when k of n members leave, k/(n+k) when k join n.
    pub due: f64,
    /// Movement beyond the minimum.
    pub excess: f64,
    /// Keys that moved between two members present both before and after.
    pub between_survivors: f64,
}

impl fmt::Display for Movement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Movement { moved, due, excess, between_survivors } = self;
        write!(
            f,
            "{:.2} % of the keys move where the minimum is {:.2} % ({:+.2} %), {:.2} % between members \
                 that stay",
            100.0 * moved,
            100.0 * due,
            100.0 * excess,
            100.0 * between_survivors
        )
    }
}

/// The effect of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Change {
    /// The distribution before the change.
    pub before: Imbalance,
    /// The distribution after the change.
    pub after: Imbalance,
    /// The keys that moved.
    pub movement: Movement,
}

impl Change {
    /// Compares two placements on a sample of `keys` keys.
    pub fn measure<M: Ord>(
        before: &View<'_, M, impl Fn(u64) -> Option<M>>,
        after: &View<'_, M, impl Fn(u64) -> Option<M>>,
        keys: u64,
    ) -> Change {
        let (mut old, mut new) = (KeyCounts::new(before.members), KeyCounts::new(after.members));
        let (mut moved, mut between) = (0u64, 0u64);
        for key in sample(keys) {
            let (from, to) = ((before.place)(key), (after.place)(key));
            old.count(from.as_ref());
            new.count(to.as_ref());
            if from != to {
                let stays = |member: &M| old.index.contains_key(member) && new.index.contains_key(member);
                moved += 1;
                between +=
                    u64::from([&from, &to].into_iter().all(|member| member.as_ref().is_some_and(stays)));
            }
        }
        let fraction = |count: u64| count as f64 / keys.max(1) as f64;
        let survivors = old.index.keys().filter(|member| new.index.contains_key(*member)).count();
        let (moved, due) = (fraction(moved), min_movement(old.loads.len(), new.loads.len(), survivors));
        Change {
            before: Imbalance::of(&old.loads),
            after: Imbalance::of(&new.loads),
            movement: Movement { moved, due, excess: moved - due, between_survivors: fraction(between) },
        }
    }
}

impl fmt::Display for Change {
    /// Three lines.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "before: {}\nafter: {}\n{}", self.before, self.after, self.movement)
    }
}

/// Key counts per member.
struct KeyCounts<'a, M> {
    index: BTreeMap<&'a M, usize>,
    loads: Vec<f64>,
}

impl<M: Ord> KeyCounts<'_, M> {
    fn new(members: &[M]) -> KeyCounts<'_, M> {
        let index = members.iter().enumerate().map(|(i, member)| (member, i)).collect();
        KeyCounts { index, loads: vec![0.0; members.len()] }
    }

    /// Ignores keys without a known member.
    fn count(&mut self, member: Option<&M>) {
        if let Some(at) = member.and_then(|member| self.index.get(member)) {
            self.loads[*at] += 1.0;
        }
    }
}

/// The minimum movement between even placements: a surviving member keeps the smaller of its two shares.
fn min_movement(before: usize, after: usize, survivors: usize) -> f64 {
    match before.max(after) {
        0 => 0.0,
        max_members => 1.0 - survivors as f64 / max_members as f64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imbalance_of_known_loads() {
        let uneven = Imbalance::of(&[2.0, 3.0, 7.0]);
        assert_eq!((uneven.mean, uneven.max_over_mean, uneven.min_over_mean), (4.0, 1.75, 0.5));
        assert!((uneven.deviation_over_mean - (14.0f64 / 3.0).sqrt() / 4.0).abs() < 1e-12);
        assert_eq!(
            uneven.to_string(),
            "3 members: the busiest has 1.750 times the mean, the least busy 0.500, standard deviation \
                 54.01 %"
        );
    }

    #[test]
    fn minimum_movement_for_leaves_and_joins() {
        for (actual, expected) in [
            (min_movement(10, 7, 7), 0.3),
            (min_movement(7, 10, 7), 0.3),
            (min_movement(10, 11, 10), 1.0 / 11.0),
        ] {
            assert!((actual - expected).abs() < 1e-12, "{actual}");
        }
        assert!((min_movement(10, 10, 9) - 0.1).abs() < 1e-12, "one replaced by another");
        assert_eq!([min_movement(0, 0, 0), min_movement(0, 5, 0), min_movement(5, 5, 5)], [0.0, 1.0, 0.0]);
    }

    #[test]
    fn detects_movement_between_surviving_members() {
        let (all, fewer) = (["a", "b", "c"], ["a", "b"]);
        let before = View { members: &all, place: |hash: u64| Some(all[(hash % 3) as usize]) };
        // "a" and "b" swap keys, and those of "c" go to "a".
        let after = View { members: &fewer, place: |hash: u64| Some(["b", "a", "a"][(hash % 3) as usize]) };
        let movement = Change::measure(&before, &after, 30_000).movement;
        assert!(movement.moved == 1.0 && (movement.between_survivors - 2.0 / 3.0).abs() < 0.01);
        assert!((movement.excess - 2.0 / 3.0).abs() < 1e-12);
        assert!(
            movement
                .to_string()
                .starts_with("100.00 % of the keys move where the minimum is 33.33 % (+66.67 %), 66.")
        );
    }

    #[test]
    fn empty_input_does_not_divide_by_zero() {
        let empty: View<'_, u32, _> = View { members: &[], place: |_: u64| None };
        assert_eq!(Imbalance::measure(&empty, 10).max_over_mean, 0.0);
        assert_eq!(Change::measure(&empty, &empty, 0).movement.moved, 0.0);
    }
}
