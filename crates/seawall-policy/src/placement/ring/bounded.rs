//! Consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2016).
//!
//! A member is full at `ceil(bound × mean)`, and further keys go to the next member on the ring with spare
//! capacity. Since the bound is above 1, there always is one.
//!
//! ## Key movement
//!
//! A removed member's keys may fill another member, which then overflows, and a lower mean may push members
//! over their cap. The effect depends on the number of keys per member. The table shows the extra movement
//! between surviving members at a bound of 1.10, averaged over 40 sets of names and keys, when 10 members
//! lose one (minimum movement 10 %) or gain one (9.1 %):
//!
//! | keys per member | not on their first choice | [`assign`](Ring::assign): 10 to 9 | 10 to 11 | [`reassign`](Ring::reassign), both |
//! |---|---|---|---|---|
//! | 1,000 and more | none | none | none | none |
//! | 100 | 1.0 % | 0.3 % | 0.3 % | none |
//! | 10 | 8 % | 3.9 % | 3.7 % | none |
//!
//! So the stateless `assign` stays within k/n + 2 % from about 100 keys per member. For fewer (say, 64 shards
//! on 8 nodes) use `reassign`, which takes the current assignment. Removing members then moves only their
//! keys, and adding members moves only the minimum: when n become n + k, the cap falls from `bound × m/n` to
//! `bound × m/(n+k)`, so the excess is at most m × k/(n+k), exactly the new members' share. (Rounding may add
//! one key per member.)

use std::collections::{BTreeMap, BTreeSet};

use super::Ring;

/// The maximum load of a member, as a multiple of the mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// An integer, because in floating point 1.1 × 10 is slightly over 11 and the cap would be 12.
    permille: u32,
}

/// Error for a bound outside 1 to 10.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error("bound: must be 1 to 10, such as 1.10, got {0}")]
pub struct BoundError(pub f64);

impl Default for Bound {
    /// 1.10: enforces the 10 % above the mean that a plain ring only approximates.
    fn default() -> Bound {
        Bound { permille: 1_100 }
    }
}

impl Bound {
    /// Allows at most `factor` times the mean, rounded to three decimals.
    ///
    /// # Errors
    /// If `factor` is below 1 (some keys would not fit) or above 10 (no effect).
    pub fn new(factor: f64) -> Result<Bound, BoundError> {
        let permille = (factor * 1_000.0).round();
        if !(1_000.0..=10_000.0).contains(&permille) {
            return Err(BoundError(factor));
        }
        Ok(Bound { permille: permille as u32 })
    }

    /// The cap on the share of `total` for a member with `weight`, where all weights sum to `total_weight`.
    #[must_use]
    pub fn cap(self, total: u64, weight: u32, total_weight: u64) -> u64 {
        let allowed = u128::from(self.permille) * u128::from(total) * u128::from(weight);
        u64::try_from(allowed.div_ceil(1_000 * u128::from(total_weight.max(1)))).unwrap_or(u64::MAX)
    }

    /// Whether `load` is below the cap. Avoids the division.
    fn has_room(self, load: u64, total: u64, weight: u32, total_weight: u64) -> bool {
        let allowed = u128::from(self.permille) * u128::from(total) * u128::from(weight);
        // An overflowing load saturates and correctly counts as full.
        (1_000 * u128::from(total_weight)).saturating_mul(u128::from(load)) < allowed
    }
}

impl<T> Ring<T> {
    /// The member for the next request with this key: the first from its owner onwards that is below `bound`
    /// times the mean.
    ///
    /// `load` returns a member's in-flight requests and may be called repeatedly; `total` is their sum. Both
    /// exclude this request. Returns `None` if the ring is empty or all members are full. The latter happens
    /// only if the loads add up to more than `total`, as they may when read concurrently; fall back to
    /// [`owner`](Ring::owner).
    #[must_use]
    pub fn owner_below(
        &self,
        key_hash: u64,
        bound: Bound,
        total: u64,
        load: impl Fn(&T) -> u64,
    ) -> Option<&T> {
        let total = total.saturating_add(1);
        let has_capacity =
            |m: usize| bound.has_room(load(&self.members[m]), total, self.weights[m], self.weights_sum);
        self.first_with_capacity(key_hash, has_capacity).map(|m| &self.members[m])
    }

    /// Assigns all `keys` (hashes) so that no member has more than `bound` times the mean, rounded up.
    /// Returns the owners in the order of `keys`, or `None` if the ring is empty.
    ///
    /// Keys are placed in hash order, so the result does not depend on the order of members or keys (except
    /// that keys with equal hashes may swap owners). With few keys per member, use
    /// [`reassign`](Ring::reassign).
    #[must_use]
    pub fn assign(&self, keys: &[u64], bound: Bound) -> Option<Vec<&T>> {
        let mut capacity = Capacity::new(self, keys.len(), bound)?;
        let mut owners = vec![0; keys.len()];
        for i in indices_by_hash(keys.len(), |i| keys[i]) {
            owners[i] = capacity.assign(keys[i]);
        }
        Some(owners.into_iter().map(|m| &self.members[m]).collect())
    }

    /// Like [`assign`](Ring::assign), but moves as few keys as possible from the `current` pairs of hash and
    /// owner.
    ///
    /// A key moves if its owner has left the ring or exceeds the bound (highest hashes first). It goes to the
    /// first new member (one not in `before`) in ring order that is below the mean, or else to the first
    /// member with spare capacity. A new member still below the mean then takes keys for which it precedes
    /// the current owner on the ring.
    #[must_use]
    pub fn reassign(&self, before: &Ring<T>, current: &[(u64, Option<&T>)], bound: Bound) -> Option<Vec<&T>>
    where
        T: Ord,
    {
        let mut capacity = Capacity::new(self, current.len(), bound)?;
        capacity.set_new_member_quotas(before, current.len());
        let by_member: BTreeMap<&T, usize> = self.weighted_members().map(|m| (&self.members[m], m)).collect();
        let order = indices_by_hash(current.len(), |i| current[i].0);
        let mut owners: Vec<Option<usize>> = vec![None; current.len()];
        for &i in &order {
            let holder = current[i].1.and_then(|holder| by_member.get(holder)).copied();
            owners[i] = holder.filter(|m| capacity.try_reserve(*m));
        }
        let (retained, displaced): (Vec<usize>, Vec<usize>) =
            order.iter().partition(|i| owners[**i].is_some());
        // Fill new members with displaced keys first, so that fewer other keys have to move.
        for i in displaced {
            let key = current[i].0;
            owners[i] = capacity.move_to_new_member(key, None).or_else(|| Some(capacity.assign(key)));
        }
        for i in retained {
            if let Some(new_member) = capacity.move_to_new_member(current[i].0, owners[i]) {
                owners[i] = Some(new_member);
            }
        }
        Some(owners.into_iter().flatten().map(|m| &self.members[m]).collect())
    }

    /// The maximum number of keys per member.
    fn caps(&self, keys: usize, bound: Bound) -> Vec<u64> {
        self.weights.iter().map(|weight| bound.cap(keys as u64, *weight, self.weights_sum)).collect()
    }

    /// Indices of the members with non-zero weight.
    fn weighted_members(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|m| self.weights[*m] > 0)
    }

    /// The first member from `key_hash` onwards with spare capacity.
    fn first_with_capacity(&self, key_hash: u64, has_capacity: impl Fn(usize) -> bool) -> Option<usize> {
        let mut walk = self.walk(key_hash);
        let near = walk.by_ref().take(self.members.len()).find(|m| has_capacity(*m));
        // If all members are full, walking the whole ring could take a million checks. Check each member once
        // before continuing.
        near.or_else(|| {
            if self.weighted_members().any(&has_capacity) { walk.find(|m| has_capacity(*m)) } else { None }
        })
    }
}

/// Remaining capacity per member during an assignment.
struct Capacity<'a, T> {
    ring: &'a Ring<T>,
    /// Keys left until the cap.
    remaining: Vec<u64>,
    /// Keys left until the mean for new members; 0 for the others. Never above `remaining`.
    quota: Vec<u64>,
}

impl<'a, T> Capacity<'a, T> {
    fn new(ring: &'a Ring<T>, keys: usize, bound: Bound) -> Option<Capacity<'a, T>> {
        if ring.points.is_empty() {
            return None;
        }
        Some(Capacity { ring, remaining: ring.caps(keys, bound), quota: vec![0; ring.members.len()] })
    }

    /// Gives the members that were not in `before` a quota equal to the mean.
    fn set_new_member_quotas(&mut self, before: &Ring<T>, keys: usize)
    where
        T: Ord,
    {
        let old: BTreeSet<&T> = before.weighted_members().map(|m| &before.members[m]).collect();
        let mean = self.ring.caps(keys, Bound { permille: 1_000 });
        for m in self.ring.weighted_members().filter(|m| !old.contains(&self.ring.members[*m])) {
            self.quota[m] = mean[m];
        }
    }

    /// Uses one unit of a member's capacity. Returns `false` if it is full.
    fn try_reserve(&mut self, member: usize) -> bool {
        let has_capacity = self.remaining[member] > 0;
        self.remaining[member] -= u64::from(has_capacity);
        self.quota[member] = self.quota[member].saturating_sub(u64::from(has_capacity));
        has_capacity
    }

    /// Assigns a key to the first member in ring order with spare capacity.
    fn assign(&mut self, key: u64) -> usize {
        let found = self.ring.first_with_capacity(key, |m| self.remaining[m] > 0);
        // The bound is at least 1, so the caps add up to at least the number of keys.
        let member = found.expect("total capacity covers all keys");
        self.try_reserve(member);
        member
    }

    /// Moves a key to the first new member in ring order with quota left, unless its `holder` comes first.
    /// Frees the holder's capacity.
    fn move_to_new_member(&mut self, key: u64, holder: Option<usize>) -> Option<usize> {
        if self.quota.iter().all(|quota| *quota == 0) {
            return None;
        }
        let first = self.ring.walk(key).find(|m| Some(*m) == holder || self.quota[*m] > 0);
        let new_member = first.filter(|m| Some(*m) != holder)?;
        self.quota[new_member] -= 1;
        self.remaining[new_member] -= 1;
        if let Some(holder) = holder {
            self.remaining[holder] += 1;
        }
        Some(new_member)
    }
}

/// The indices `0..n`, sorted by `hash`.
fn indices_by_hash(n: usize, hash: impl Fn(usize) -> u64) -> Vec<usize> {
    let mut order: Vec<usize> = (0..n).collect();
    order.sort_by_key(|i| hash(*i));
    order
}
