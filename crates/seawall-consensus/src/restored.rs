//! Decides what a node does with the state that it has from a backup.
//!
//! The node cannot know whether only its own machine was lost. So it belongs to no cluster, serves nothing and asks
//! its peers. If their cluster is alive, it discards the backup and joins as a new member. If all have responded and
//! none has a cluster, the node with the newest backup bootstraps one. In every other case a person decides.
//!
//! The upper half of a cluster id names the installation and survives every recovery. The lower half names the
//! generation. Peers of any release therefore show in their handshake which installation they belong to.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::bootstrap::{PeerInfo, SeedPeer};
use crate::entry::{LogId, Member, NodeId};

const GENERATION_BITS: u64 = u32::MAX as u64;
/// Keeps the handshake within its size limit.
pub(crate) const INVITED_MAX: usize = 32;

/// The id of a new cluster that continues the data of `cluster`.
pub(crate) fn next_generation(cluster: u64, random: u64) -> u64 {
    cluster ^ (random & GENERATION_BITS).max(1)
}

fn is_same_installation(a: u64, b: u64) -> bool {
    a ^ b <= GENERATION_BITS
}

/// The cluster that a backup was taken from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Backup {
    pub(crate) cluster: u64,
    pub(crate) last: LogId,
    /// The addresses of its voters.
    pub(crate) voters: Vec<String>,
    /// The addresses of its learners.
    pub(crate) learners: Vec<String>,
}

/// A node's part in a restore, as its handshake reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreRole {
    /// Release 0.2.0, which bootstraps a cluster even if a peer has a backup.
    #[default]
    Unaware,
    NoBackup,
    /// It has a backup of `cluster` that ends with `last`, and is in no cluster.
    Holds {
        cluster: u64,
        last: LogId,
    },
    /// It has bootstrapped its cluster from a backup, after asking these nodes.
    Invites(Vec<NodeId>),
}

/// Why a restored node has no cluster yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreWait {
    /// These peers have not responded.
    Silent(Vec<String>),
    /// Another peer is about to bootstrap the cluster.
    Deferring,
    /// These peers have the installation's cluster. The backup is kept until that has a leader.
    Joining(Vec<NodeId>),
    /// The peer has the installation's cluster, in which no node had this node's address.
    Copy { peer: String },
    /// The peer runs another installation's cluster, or has a backup of another cluster, whose age cannot be compared.
    Foreign { peer: String, theirs: u64, ours: u64 },
}

impl Backup {
    /// Whether a node at `address` takes the place of one of the cluster's nodes.
    pub(crate) fn had(&self, address: &String) -> bool {
        self.voters.contains(address) || self.learners.contains(address)
    }

    /// `None` if `me` should bootstrap a cluster from this backup.
    pub(crate) fn reason_to_wait(
        &self,
        me: &Member,
        wants_vote: bool,
        seeds: &[SeedPeer],
    ) -> Option<RestoreWait> {
        let peers = || seeds.iter().filter_map(|seed| seed.info.as_ref());

        let is_related =
            |peer: &&PeerInfo| peer.cluster.is_some_and(|id| is_same_installation(id, self.cluster));
        let may_join = |peer: &&PeerInfo| {
            self.had(&me.address)
                || matches!(&peer.restore, RestoreRole::Invites(ids) if ids.contains(&me.id))
        };
        let upstreams: Vec<_> = peers().filter(is_related).filter(may_join).map(|peer| peer.id).collect();
        if !upstreams.is_empty() {
            return Some(RestoreWait::Joining(upstreams));
        }
        if let Some(peer) = peers().find(is_related) {
            return Some(RestoreWait::Copy { peer: peer.address.clone() });
        }

        let other_cluster = |peer: &PeerInfo| match peer.restore {
            RestoreRole::Holds { cluster, .. } if cluster != self.cluster => Some(cluster),
            _ => peer.cluster,
        };
        if let Some((peer, theirs)) = peers().find_map(|peer| Some((peer, other_cluster(peer)?))) {
            return Some(RestoreWait::Foreign { peer: peer.address.clone(), theirs, ours: self.cluster });
        }

        let silent: Vec<_> =
            seeds.iter().filter(|seed| seed.info.is_none()).map(|seed| seed.address.clone()).collect();
        if !silent.is_empty() {
            return Some(RestoreWait::Silent(silent));
        }

        let goes_first = |peer: &PeerInfo| match peer.restore {
            _ if !peer.wants_vote => false,
            RestoreRole::Holds { last, .. } => {
                (last, Reverse(&peer.address)) > (self.last, Reverse(&me.address))
            }
            RestoreRole::Unaware => peer.address < me.address,
            RestoreRole::NoBackup | RestoreRole::Invites(_) => false,
        };
        (!wants_vote || peers().any(goes_first)).then_some(RestoreWait::Deferring)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{BootstrapAction, next_action};
    use crate::entry::Members;

    const CLUSTER: u64 = 7 << 32;

    fn backup(last: LogId) -> Backup {
        Backup { cluster: CLUSTER, last, voters: vec!["n0".into(), "n1".into()], learners: vec!["n2".into()] }
    }

    fn member(number: usize) -> Member {
        Member { id: NodeId(number as u64), name: String::new(), address: format!("n{number}") }
    }

    fn seed(number: usize, cluster: Option<u64>, restore: RestoreRole) -> SeedPeer {
        let Member { id, address, .. } = member(number);
        SeedPeer {
            address: address.clone(),
            info: Some(PeerInfo { id, address, cluster, wants_vote: true, restore }),
        }
    }

    fn bootstraps(roles: &[&RestoreRole; 3], node: usize) -> bool {
        // Release 0.2.0 does not read the role.
        let seen =
            |other: usize| if *roles[node] == RestoreRole::Unaware { roles[node] } else { roles[other] };
        let others = (0..3).filter(|other| *other != node);
        let seeds: Vec<_> = others.map(|other| seed(other, None, seen(other).clone())).collect();

        match roles[node] {
            RestoreRole::Holds { last, .. } => {
                backup(*last).reason_to_wait(&member(node), true, &seeds).is_none()
            }
            _ => {
                next_action(&member(node), true, None, &Members::default(), &seeds)
                    == BootstrapAction::Bootstrap
            }
        }
    }

    #[test]
    fn only_the_newest_backup_bootstraps_in_any_mix_of_nodes() {
        let oldest_first = [
            RestoreRole::Unaware,
            RestoreRole::NoBackup,
            RestoreRole::Holds { cluster: CLUSTER, last: LogId { term: 1, index: 9 } },
            RestoreRole::Holds { cluster: CLUSTER, last: LogId { term: 2, index: 5 } },
        ];
        for mix in 0..64 {
            let kinds = [mix % 4, mix / 4 % 4, mix / 16];
            let roles = kinds.map(|kind| &oldest_first[kind]);
            let chosen: Vec<_> =
                (0..3).filter(|node| bootstraps(&roles, *node)).map(|node| kinds[node]).collect();

            assert!(chosen.len() <= 1, "{roles:?}");
            if !kinds.contains(&0) {
                assert_eq!(chosen.first(), kinds.iter().max(), "{roles:?}");
            }
        }
    }

    #[test]
    fn only_a_replacement_or_an_invited_node_joins_a_cluster() {
        let later = next_generation(CLUSTER, u64::MAX);
        let joining = RestoreWait::Joining(vec![NodeId(1)]);
        let copy = RestoreWait::Copy { peer: "n1".into() };
        let foreign = RestoreWait::Foreign { peer: "n1".into(), theirs: 1, ours: CLUSTER };
        let invites = RestoreRole::Invites(vec![NodeId(8)]);

        for (me, cluster, role, expected) in [
            (0, Some(CLUSTER), &RestoreRole::Unaware, &joining),
            (2, Some(later), &RestoreRole::NoBackup, &joining),
            (8, Some(later), &invites, &joining),
            (9, Some(later), &invites, &copy),
            (9, Some(CLUSTER), &RestoreRole::Unaware, &copy),
            (0, Some(1), &RestoreRole::NoBackup, &foreign),
            (0, None, &RestoreRole::Holds { cluster: 1, last: LogId::default() }, &foreign),
            (0, None, &RestoreRole::NoBackup, &RestoreWait::Silent(vec!["n3".into()])),
        ] {
            let seeds = [seed(1, cluster, role.clone()), SeedPeer { address: "n3".into(), info: None }];
            let wait = backup(LogId::default()).reason_to_wait(&member(me), true, &seeds);
            assert_eq!(wait.as_ref(), Some(expected), "{me} {cluster:?} {role:?}");
        }
    }
}
