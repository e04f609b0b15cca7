//! Decides whether a node bootstraps a new cluster or joins an existing one.
//!
//! Every node is configured with the same seed addresses. To rule out two clusters, only the voter with the
//! lowest address may bootstrap, and only after every other seed has reported that it has no cluster. The
//! others join as they would join an existing cluster: replicate the log as a learner, then request promotion
//! to voter. Promotions happen one at a time, so each node is a full member before the next one changes the
//! quorum.
//!
//! A node that lost its disk returns with a new id at a known address. Its old id can never vote again and is
//! removed first; otherwise three nodes would count as four, and one more failure would lose quorum.
//!
//! A node with a backup goes before all empty ones; see [`restored`](crate::restored).

use crate::entry::{Member, Members, NodeId};
use crate::restored::RestoreRole;

/// A configured seed address and the node found there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedPeer {
    pub address: String,
    /// The node at that address; `None` until it has responded.
    pub info: Option<PeerInfo>,
}

/// What a peer reported about itself in its handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    pub id: NodeId,
    /// Its advertised address. Unlike a configured address, this is spelled the same on every node.
    pub address: String,
    pub cluster: Option<u64>,
    /// Whether it wants to be a voter. A learner never bootstraps a cluster.
    pub wants_vote: bool,
    pub restore: RestoreRole,
}

/// What a node should do next to become a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapAction {
    Bootstrap,
    /// Replicate from this node, which has a cluster.
    Follow(NodeId),
    /// Request removal of the old id at this node's address.
    Replace(NodeId),
    /// Request promotion to voter.
    Join,
    /// Do nothing: the node is a voter, is meant to stay a learner, or is waiting for the seeds.
    Wait,
}

/// The next action for `me`. `members` matters only if the node already has a `cluster`.
#[must_use]
pub fn next_action(
    me: &Member,
    wants_vote: bool,
    cluster: Option<u64>,
    members: &Members,
    seeds: &[SeedPeer],
) -> BootstrapAction {
    if cluster.is_some() {
        let stale = members.0.iter().find(|member| member.address == me.address && member.id != me.id);
        return match stale {
            _ if !wants_vote || members.get(me.id) == Some(me) => BootstrapAction::Wait,
            // Already a voter, but its name or address changed.
            _ if members.contains(me.id) => BootstrapAction::Join,
            Some(stale) => BootstrapAction::Replace(stale.id),
            None => BootstrapAction::Join,
        };
    }
    let reachable = || seeds.iter().filter_map(|seed| seed.info.as_ref());
    if let Some(other) = reachable().find(|other| other.cluster.is_some()) {
        return BootstrapAction::Follow(other.id);
    }
    if reachable().any(|other| matches!(other.restore, RestoreRole::Holds { .. })) {
        return BootstrapAction::Wait;
    }
    let is_lowest = reachable().all(|other| me.address < other.address || !other.wants_vote);
    let all_responded = seeds.iter().all(|other| other.info.is_some());
    if wants_vote && is_lowest && all_responded { BootstrapAction::Bootstrap } else { BootstrapAction::Wait }
}

#[cfg(test)]
mod tests {
    use super::BootstrapAction::*;
    use super::*;

    fn member(id: u64, address: &str) -> Member {
        Member { id: NodeId(id), name: format!("n{id}"), address: address.into() }
    }

    fn seed_peer(address: &str, info: Option<(u64, Option<u64>)>) -> SeedPeer {
        // The configured address is spelled differently from the advertised one.
        let info = info.map(|(id, cluster)| PeerInfo {
            id: NodeId(id),
            address: address.into(),
            cluster,
            wants_vote: true,
            restore: RestoreRole::NoBackup,
        });
        SeedPeer { address: format!("0.{address}"), info }
    }

    #[test]
    fn single_node_bootstraps_immediately() {
        assert_eq!(next_action(&member(1, "a"), true, None, &Members::default(), &[]), Bootstrap);
    }

    #[test]
    fn only_lowest_address_bootstraps_when_no_cluster_exists() {
        let no_members = Members::default();
        let action =
            |me: &str, others: &[SeedPeer]| next_action(&member(1, me), true, None, &no_members, others);
        let (unreachable, empty) = (seed_peer("b", None), seed_peer("b", Some((2, None))));
        assert_eq!(action("a", &[unreachable, seed_peer("c", Some((3, None)))]), Wait);
        assert_eq!(action("a", std::slice::from_ref(&empty)), Bootstrap);
        assert_eq!(action("c", std::slice::from_ref(&empty)), Wait);
        let mut learner = empty;
        learner.info.iter_mut().for_each(|info| info.wants_vote = false);
        assert_eq!(action("c", &[learner]), Bootstrap);
        // The lowest address lost its disk: it must rejoin, not bootstrap again.
        assert_eq!(action("a", &[seed_peer("b", Some((2, Some(7))))]), Follow(NodeId(2)));
    }

    #[test]
    fn wiped_node_replaces_its_old_id() {
        let members = Members(vec![member(1, "a"), member(2, "b"), member(3, "c")]);
        let wiped = member(9, "c");
        assert_eq!(next_action(&wiped, true, Some(7), &members, &[]), Replace(NodeId(3)));
        assert_eq!(next_action(&wiped, true, Some(7), &members.without(NodeId(3)), &[]), Join);
        assert_eq!(next_action(&wiped, false, Some(7), &members, &[]), Wait);
        let moved = member(3, "d");
        assert_eq!(next_action(&moved, true, Some(7), &members, &[]), Join);
    }
}
