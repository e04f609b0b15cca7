//! The members and the owner of each range: the value that all processes update by compare-and-swap.
//!
//! Each range has an *owner*, which may serve it, and a *target*, where the ring wants it. A range changes owner in only
//! two ways: the owner releases it to the target, or the owner is removed.
//!
//! With regions, each member declares the ranges whose shard has its primary in the member's region. A range goes to
//! those members if there are any. The targets so depend only on the stored layout, and members that disagree about a
//! promotion for a moment do not undo each other's changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use seawall_policy::placement::hash;
use seawall_policy::placement::ring::{Bound, Ring};
use serde::{Deserialize, Serialize};

use super::{RANGES, Range};

/// The numbers of live members differ modulo this, so that they can serve as the worker field of a snowflake id.
pub const NUMBERS_DISTINCT: u32 = 1024;
/// No member gets more than this times the mean number of ranges.
const LOAD_BOUND: f64 = 1.05;
/// The bound evens out the shares, so the ring needs few points.
const RING_POINTS: u32 = 1_000;
/// The owner of a range while there is no member.
const NO_MEMBER: u32 = 0;

/// A process that holds a lease.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub(super) number: u32,
    /// Different for every start. Before a `+` it names a restored store's generation, and after an `@` the network
    /// namespace. Each `~` starts a capability: older releases would drop a new field when they rewrite the layout.
    pub(super) holder: String,
    pub(super) address: String,
    /// The secret that other processes present to it.
    pub(super) key: String,
    pub(super) is_healthy: bool,
    /// Whether it is on the ring.
    pub(super) is_placed: bool,
    /// The members that it cannot reach.
    pub(super) unreachable: BTreeSet<u32>,
    /// It is never on the ring.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_follower_only: bool,
    /// The first and last index of each run of ranges whose home is its region. Empty without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) homes: Vec<(usize, usize)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) region: Option<String>,
    /// Its host loses many packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_lossy: bool,
    /// Its host's wall clock differs from the cluster's time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_clock_outvoted: bool,
    /// See `merge`.
    #[serde(default)]
    pub(super) proposed_division: u64,
    #[serde(default)]
    pub(super) adopted_division: u64,
}

impl Member {
    /// Identifies the process until it loses its lease; see [`NUMBERS_DISTINCT`].
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Whether it runs a release without ranges, and so leads the whole system.
    #[must_use]
    pub fn is_single_leader(&self) -> bool {
        self.number == NO_MEMBER
    }

    /// The `index`-th of its [addresses](super::Settings::new); 0 is its HTTP port.
    #[must_use]
    pub fn addr(&self, index: usize) -> Option<SocketAddr> {
        self.address.split(' ').nth(index)?.parse().ok()
    }

    /// The bearer token that its [routes for peers](super::Ownership::protect) require.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Whether it has [announced](super::Settings::with_capability) `name`.
    #[must_use]
    pub fn has_capability(&self, name: &str) -> bool {
        self.holder.split(['~', '@']).any(|part| part == name)
    }

    fn is_home_of(&self, range: Range) -> bool {
        self.homes.iter().any(|(first, last)| (*first..=*last).contains(&range.index()))
    }

    /// `other` as this member may use it. A restored store lists the processes of its original, which may still run, so
    /// they have no address until their leases have expired here.
    pub(super) fn view_of(&self, other: &Member) -> Member {
        let [ours, theirs] = [self, other].map(|member| member.holder.split_once('+').map(|(id, _)| id));
        if ours == theirs { other.clone() } else { Member { address: String::new(), ..other.clone() } }
    }

    /// Whether `other` has exited, because this member has bound its port. The address alone does not prove that:
    /// every machine has a 127.0.0.1.
    pub(super) fn replaces(&self, other: &Member) -> bool {
        let [ours, theirs] = [self, other].map(|member| member.holder.split_once('@').map(|(_, id)| id));
        self.address == other.address && ours.is_some() && ours == theirs
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {} at {}", self.number, self.address)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    last_number: u32,
    pub(super) members: Vec<Member>,
    owners: Vec<u32>,
    targets: Vec<u32>,
}

impl Default for Layout {
    fn default() -> Layout {
        let none = vec![NO_MEMBER; RANGES];
        Layout { last_number: NO_MEMBER, members: Vec::new(), owners: none.clone(), targets: none }
    }
}

impl Layout {
    pub(super) fn parse(text: &str) -> Option<Layout> {
        let layout: Layout = serde_json::from_str(text).ok()?;
        (layout.owners.len() == RANGES && layout.targets.len() == RANGES).then_some(layout)
    }

    pub(super) fn member(&self, number: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.number == number)
    }

    pub(super) fn owner(&self, range: Range) -> u32 {
        self.owners[range.index()]
    }

    pub(super) fn is_moving(&self, range: Range) -> bool {
        self.owners[range.index()] != self.targets[range.index()]
    }

    /// Adds a member and returns its number, or `None` if there is no room. It inherits the ranges of `replaced`, which
    /// must have stopped serving them. A member that has a number keeps it, and is refused while another has that.
    pub(super) fn join(&mut self, mut member: Member, replaced: Option<u32>) -> Option<u32> {
        let replaced = replaced.and_then(|number| self.member(number)).map(|old| (old.number, old.is_placed));
        if replaced.is_none() && self.members.len() >= RANGES {
            return None;
        }
        let is_free =
            |n: &u32| self.members.iter().all(|m| m.number % NUMBERS_DISTINCT != n % NUMBERS_DISTINCT);
        let is_taken = |n: u32| self.member(n).is_some() && replaced.is_none_or(|(old, _)| old != n);
        let number = match member.number {
            NO_MEMBER => (self.last_number + 1..).find(is_free)?,
            own if is_taken(own) => return None,
            own => own,
        };
        (self.last_number, member.number, member.is_placed) = (number, number, member.is_healthy);
        if let Some((old, was_placed)) = replaced {
            member.is_placed |= was_placed;
            self.members.retain(|member| member.number != old);
            self.owners.iter_mut().chain(&mut self.targets).filter(|n| **n == old).for_each(|n| *n = number);
        }
        member.is_placed &= !member.is_follower_only;
        self.members.push(member);
        self.rebalance();
        Some(number)
    }

    /// Removes a member, which must have stopped serving.
    pub(super) fn remove(&mut self, number: u32) {
        self.members.retain(|member| member.number != number);
        self.members.iter_mut().for_each(|member| _ = member.unreachable.remove(&number));
        self.rebalance();
    }

    /// Replaces the member with the same number.
    pub(super) fn update(&mut self, new: Member) {
        if let Some(member) = self.members.iter_mut().find(|old| old.number == new.number && **old != new) {
            *member = new;
            self.rebalance();
        }
    }

    /// Hands a range to its target. The owner must have stopped serving it.
    pub(super) fn release(&mut self, range: Range) {
        self.owners[range.index()] = self.targets[range.index()];
    }

    /// Whether `number` is on the losing side of a partition between members that all reach the store: it has no link
    /// to a member with ranges that fewer members miss, or as many and it is older. A follower always loses.
    pub(super) fn is_isolated(&self, number: u32) -> bool {
        let Some(own) = self.member(number) else { return false };
        let is_cut =
            |a: &Member, b: &Member| a.unreachable.contains(&b.number) || b.unreachable.contains(&a.number);
        let rank = |a: &Member| (self.members.iter().filter(|b| is_cut(a, b)).count(), a.number);
        let loses_to = |other: &Member| own.is_follower_only || rank(other) < rank(own);
        self.members.iter().any(|other| other.is_placed && is_cut(own, other) && loses_to(other))
    }

    /// Whether most members that can own ranges in `own`'s region lose no packets. Otherwise the network is at fault.
    pub(super) fn is_loss_exceptional(&self, own: &Member) -> bool {
        let is_peer = |m: &&Member| m.holder != own.holder && m.region == own.region && !m.is_follower_only;
        let peers = self.members.iter().filter(is_peer);
        let lossy = peers.clone().filter(|member| member.is_lossy).count();
        peers.count() - lossy > lossy + 1
    }

    fn rebalance(&mut self) {
        // Any owner is better than none.
        if !self.members.iter().any(|member| member.is_placed)
            && let Some(best) = self
                .members
                .iter_mut()
                .filter(|m| !m.is_follower_only)
                .max_by_key(|m| (m.is_healthy, Reverse(m.number)))
        {
            best.is_placed = true;
        }
        let mut by_candidates: BTreeMap<BTreeSet<u32>, Vec<Range>> = BTreeMap::new();
        Range::all().for_each(|range| by_candidates.entry(self.candidates(range)).or_default().push(range));
        by_candidates.iter().for_each(|(candidates, ranges)| self.spread(ranges, candidates));
        for range in Range::all() {
            if self.member(self.owner(range)).is_none() {
                self.release(range);
            }
        }
    }

    /// The members on the ring that are in the range's home, or else all that are on the ring.
    fn candidates(&self, range: Range) -> BTreeSet<u32> {
        let placed = || self.members.iter().filter(|member| member.is_placed);
        let has_home = placed().any(|member| member.is_home_of(range));
        placed().filter(|member| !has_home || member.is_home_of(range)).map(|member| member.number).collect()
    }

    /// Changes the targets of `ranges` as little as possible, unless they are exactly the `candidates` already.
    fn spread(&mut self, ranges: &[Range], candidates: &BTreeSet<u32>) {
        let targets = Vec::from_iter(ranges.iter().map(|range| self.targets[range.index()]));
        let before: BTreeSet<u32> = targets.iter().copied().filter(|n| *n != NO_MEMBER).collect();
        if before != *candidates {
            let new =
                reassign(ranges, &targets, &before, candidates).unwrap_or(vec![NO_MEMBER; ranges.len()]);
            ranges.iter().zip(new).for_each(|(range, target)| self.targets[range.index()] = target);
        }
    }
}

fn reassign(
    ranges: &[Range],
    targets: &[u32],
    before: &BTreeSet<u32>,
    after: &BTreeSet<u32>,
) -> Option<Vec<u32>> {
    let ring =
        |numbers: &BTreeSet<u32>| Ring::new(&Vec::from_iter(numbers.iter().map(|n| (*n, 1))), RING_POINTS);
    let keys = ranges.iter().map(|range| hash::of(&[range.index() as u8]));
    let (current, ring, before) =
        (Vec::from_iter(keys.zip(targets.iter().map(Some))), ring(after), ring(before));
    Some(ring.reassign(&before, &current, Bound::new(LOAD_BOUND).ok()?)?.into_iter().copied().collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn join(layout: &mut Layout, replaced: Option<u32>) -> u32 {
        layout.join(Member { is_healthy: true, ..Member::default() }, replaced).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn joins_and_removals_move_only_the_share_that_must(steps in prop::collection::vec(0..12_usize, 1..14)) {
            let mut layout = Layout::default();
            join(&mut layout, None);
            for step in steps {
                let before = layout.clone();
                let moved = |layout: &Layout| Vec::from_iter((0..RANGES).filter(|i| layout.targets[*i] != before.targets[*i]));
                if let Some(member) = before.members.get(step).filter(|_| before.members.len() > 1) {
                    layout.remove(member.number);
                    prop_assert!(moved(&layout).iter().all(|i| before.targets[*i] == member.number));
                } else {
                    let number = join(&mut layout, None);
                    prop_assert_eq!(&layout.owners, &before.owners, "only owners release ranges");
                    let (share, moved) = (RANGES / layout.members.len(), moved(&layout));
                    prop_assert!((share..=share + 1).contains(&layout.targets.iter().filter(|n| **n == number).count()));
                    prop_assert!(moved.len() <= share + layout.members.len());
                    Range::all().for_each(|range| layout.release(range));
                }
                let cap = (RANGES as f64 * LOAD_BOUND / layout.members.len() as f64).ceil() as usize;
                for member in &layout.members {
                    prop_assert!(layout.owners.iter().filter(|n| **n == member.number).count() <= cap);
                }
                prop_assert!(layout.owners.iter().all(|n| layout.member(*n).is_some()));
            }
        }
    }

    #[test]
    fn restarted_member_inherits_its_ranges_under_a_number_that_no_other_shares() {
        let mut layout = Layout::default();
        let (first, old) = (join(&mut layout, None), join(&mut layout, None));
        Range::all().for_each(|range| layout.release(range));
        let before = layout.clone();
        layout.last_number = NUMBERS_DISTINCT;
        let new = join(&mut layout, Some(old));
        assert_eq!(new, NUMBERS_DISTINCT + 3);
        let expected = |range| if before.owner(range) == old { new } else { first };
        assert!(Range::all().all(|range| layout.owner(range) == expected(range) && !layout.is_moving(range)));
    }

    #[test]
    fn ranges_go_to_their_home_or_else_to_any_member_but_a_follower() {
        let mut layout = Layout::default();
        let member = |homes: &[(usize, usize)], is_follower_only| Member {
            is_healthy: true,
            homes: homes.to_vec(),
            is_follower_only,
            ..Member::default()
        };
        let targets = |layout: &Layout| {
            [&layout.targets[..64], &layout.targets[64..]]
                .map(|part| Vec::from_iter(BTreeSet::from_iter(part.to_vec())))
        };
        layout.join(member(&[(0, 255)], true), None);
        assert_eq!(targets(&layout), [[NO_MEMBER], [NO_MEMBER]]);
        for homes in [&[][..], &[(0, 63)], &[(64, 255)], &[(64, 255)]] {
            layout.join(member(homes, false), None);
        }
        assert_eq!(targets(&layout), [vec![3], vec![4, 5]]);
        layout.remove(3);
        assert_eq!(targets(&layout), [vec![2, 4, 5], vec![4, 5]]);
        layout.update(Member { homes: vec![(0, 63)], ..layout.member(2).unwrap().clone() });
        assert_eq!(targets(&layout), [vec![2], vec![4, 5]]);
    }

    #[test]
    fn only_a_minority_steps_down_for_packet_loss() {
        for (others, lossy, expected) in
            [(1, 0, false), (2, 0, true), (2, 1, false), (4, 1, true), (4, 2, false)]
        {
            let members = (0..others).map(|i| Member { is_lossy: i < lossy, ..Member::default() }).collect();
            let own = Member { holder: "own".to_owned(), ..Member::default() };
            assert_eq!(Layout { members, ..Layout::default() }.is_loss_exceptional(&own), expected);
        }
    }

    #[test]
    fn minority_or_younger_side_of_a_partition_is_isolated() {
        for (cuts, isolated) in [(&[(2, 1), (3, 1)][..], [1]), (&[(1, 2), (1, 3)], [1]), (&[(1, 3)], [3])] {
            let mut layout = Layout::default();
            (0..3).for_each(|_| _ = join(&mut layout, None));
            cuts.iter().for_each(|(from, to)| _ = layout.members[from - 1].unreachable.insert(*to));
            assert_eq!(Vec::from_iter((1..=3).filter(|n| layout.is_isolated(*n))), isolated);
        }
    }
}
