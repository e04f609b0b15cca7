//! A client-side model of the graph's expected state, built from acknowledged writes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

/// An association type; its inverse is [`LIKED_BY`].
pub const LIKES: &str = "likes";
/// The inverse of [`LIKES`].
pub const LIKED_BY: &str = "liked_by";
/// A friend request, later changed to [`FRIEND`].
pub const REQUESTED: &str = "friend_requested";
/// The inverse of [`REQUESTED`].
pub const REQUESTED_BY: &str = "friend_requested_by";
/// Its own inverse.
pub const FRIEND: &str = "friend";

/// All types that drills write. They are part of the graph's default schema.
pub const TYPES: [&str; 5] = [LIKES, LIKED_BY, REQUESTED, REQUESTED_BY, FRIEND];

/// One direction of an association.
pub type Edge = (u64, &'static str, u64);

/// An association list: id1 and type.
pub type List = (u64, &'static str);

#[must_use]
pub fn inverse((id1, atype, id2): Edge) -> Edge {
    let other = match atype {
        LIKES => LIKED_BY,
        LIKED_BY => LIKES,
        REQUESTED => REQUESTED_BY,
        REQUESTED_BY => REQUESTED,
        _ => FRIEND,
    };
    (id2, other, id1)
}

/// The expected state of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// Number of writes to it.
    pub version: u64,
    /// Its only field; `None` once deleted.
    pub name: Option<String>,
}

/// The expected state of the graph.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub objects: BTreeMap<u64, Object>,
    /// Both directions of every association, with its time.
    pub edges: BTreeMap<Edge, u64>,
    /// Number of changes to each list.
    pub versions: HashMap<List, u64>,
    /// Id pairs, lower id first, whose state is unknown because a write was abandoned without a reply.
    pub unknown_pairs: BTreeSet<(u64, u64)>,
}

impl Ledger {
    /// Adds or overwrites an association. Returns whether it is new.
    pub fn add(&mut self, edge: Edge, time: u64) -> bool {
        let is_new = !self.edges.contains_key(&edge);
        for side in sides(edge) {
            self.edges.insert(side, time);
            *self.versions.entry((side.0, side.1)).or_default() += 1;
        }
        is_new
    }

    /// Deletes an association. Returns whether it existed.
    pub fn delete(&mut self, edge: Edge) -> bool {
        let existed = self.edges.contains_key(&edge);
        sides(edge).into_iter().for_each(|side| self.remove_side(side));
        existed
    }

    /// Changes an association's type. Returns whether it existed.
    pub fn change_type(&mut self, edge: Edge, to: &'static str) -> bool {
        let Some(time) = self.edges.get(&edge).copied() else { return false };
        let new = (edge.0, to, edge.2);
        let new_sides = sides(new);
        for side in sides(edge).into_iter().filter(|side| !new_sides.contains(side)) {
            self.remove_side(side);
        }
        self.add(new, time);
        true
    }

    /// Removing from a list that never existed does not create a version for it.
    fn remove_side(&mut self, side: Edge) {
        if let Some(version) = self.versions.get_mut(&(side.0, side.1)) {
            *version += 1;
        }
        self.edges.remove(&side);
    }

    /// Records that a write on this pair was abandoned without a reply.
    pub fn mark_unknown(&mut self, a: u64, b: u64) {
        self.unknown_pairs.insert((a.min(b), a.max(b)));
    }

    /// Whether the state of this pair is unknown.
    #[must_use]
    pub fn is_unknown(&self, a: u64, b: u64) -> bool {
        self.unknown_pairs.contains(&(a.min(b), a.max(b)))
    }

    /// Whether any write involving `id` was abandoned, which makes the versions and counts of its lists
    /// unknown.
    #[must_use]
    pub fn has_unknown(&self, id: u64) -> bool {
        self.unknown_pairs.iter().any(|pair| pair.0 == id || pair.1 == id)
    }

    /// The expected (id2, time) entries of a list, by descending time and then descending id.
    #[must_use]
    pub fn list(&self, (id1, atype): List) -> Vec<(u64, u64)> {
        let entries = self.edges.range((id1, atype, 0)..=(id1, atype, u64::MAX));
        let mut list: Vec<(u64, u64)> = entries.map(|(edge, time)| (edge.2, *time)).collect();
        list.sort_unstable_by_key(|(id2, time)| std::cmp::Reverse((*time, *id2)));
        list
    }

    /// Adds the ledger of another client that wrote to different pairs.
    pub fn merge(&mut self, other: Ledger) {
        self.objects.extend(other.objects);
        self.edges.extend(other.edges);
        self.unknown_pairs.extend(other.unknown_pairs);
        for (list, version) in other.versions {
            *self.versions.entry(list).or_default() += version;
        }
    }
}

/// Both directions of an edge; only one for a self-edge of a symmetric type.
fn sides(edge: Edge) -> Vec<Edge> {
    let other = inverse(edge);
    if other == edge { vec![edge] } else { vec![edge, other] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_update_both_directions_and_versions() {
        let mut ledger = Ledger::default();
        assert!(ledger.add((1, LIKES, 2), 10));
        assert!(!ledger.add((2, LIKED_BY, 1), 20), "the inverse of an existing association");
        assert!(ledger.add((1, LIKES, 3), 20));
        assert_eq!(ledger.list((1, LIKES)), [(3, 20), (2, 20)]);
        assert_eq!((ledger.list((2, LIKED_BY)), ledger.versions[&(1, LIKES)]), (vec![(1, 20)], 3));
        assert!(ledger.delete((1, LIKES, 2)));
        assert!(!ledger.delete((1, LIKES, 2)));
        assert!(!ledger.delete((5, LIKES, 6)));
        assert_eq!((ledger.versions[&(1, LIKES)], ledger.versions.get(&(5, LIKES))), (5, None));
    }

    #[test]
    fn change_type_moves_both_directions() {
        let mut ledger = Ledger::default();
        assert!(!ledger.change_type((1, REQUESTED, 2), FRIEND));
        ledger.add((1, REQUESTED, 2), 10);
        assert!(ledger.change_type((1, REQUESTED, 2), FRIEND));
        assert_eq!((ledger.list((2, FRIEND)), ledger.list((1, FRIEND))), (vec![(1, 10)], vec![(2, 10)]));
        assert_eq!((ledger.list((2, REQUESTED_BY)), ledger.versions[&(2, REQUESTED_BY)]), (vec![], 2));
        assert!(ledger.add((3, FRIEND, 3), 1));
        assert_eq!(ledger.versions[&(3, FRIEND)], 1, "one side only");
    }

    #[test]
    fn abandoned_write_marks_both_ids_unknown() {
        let mut ledger = Ledger::default();
        ledger.mark_unknown(9, 4);
        assert!(ledger.is_unknown(4, 9));
        assert_eq!([9, 4, 5].map(|id| ledger.has_unknown(id)), [true, true, false]);
        let mut all = Ledger::default();
        all.add((1, LIKES, 7), 1);
        let mut other = Ledger::default();
        other.add((2, LIKES, 7), 2);
        all.merge(other);
        all.merge(ledger);
        assert_eq!((all.list((7, LIKED_BY)), all.versions[&(7, LIKED_BY)]), (vec![(2, 2), (1, 1)], 2));
        assert!(all.is_unknown(4, 9));
    }
}
