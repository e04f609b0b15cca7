//! Which servers may run a check, in order of preference. Every server derives the same order from the catalog.
//!
//! Rendezvous hashing moves only the checks of a server that fails or returns. Learners are left out, because they may
//! be at a remote site. A loopback target is checked by the servers on one machine, learners included.

use seawall_policy::placement::hash;
use seawall_policy::placement::rendezvous::Rendezvous;

use crate::machine::Check;
use crate::machine::probe::{Probe, host_of, is_loopback_host};
use crate::service::Registry;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Server {
    id: String,
    node: String,
    /// The host of its peer address; empty for loopback.
    machine: String,
    is_alive: bool,
    is_voter: bool,
}

pub(super) struct Placement {
    servers: Vec<Server>,
    /// The ids of the live servers.
    order: Rendezvous<String>,
}

impl PartialEq for Placement {
    fn eq(&self, other: &Placement) -> bool {
        self.servers == other.servers
    }
}

impl Placement {
    pub(super) fn of(registry: &Registry) -> Placement {
        if !registry.is_server {
            let (id, node) = (registry.me.id.clone(), registry.me.node_name.clone());
            return Placement::new(vec![Server {
                id,
                node,
                machine: String::new(),
                is_alive: true,
                is_voter: true,
            }]);
        }
        let voters = registry.cluster().members;
        let servers = registry.server_records().into_iter().map(|record| {
            let host = host_of(&record.server.peer_address);
            Server {
                machine: if is_loopback_host(host) { String::new() } else { host.to_owned() },
                // Older builds run no checks.
                is_alive: record.is_alive && record.server.features > 0,
                is_voter: voters.0.iter().any(|voter| voter.id.to_string() == record.server.id),
                node: record.node,
                id: record.server.id,
            }
        });
        Placement::new(servers.collect())
    }

    fn new(servers: Vec<Server>) -> Placement {
        let live: Vec<_> = servers.iter().filter(|s| s.is_alive).map(|s| (s.id.clone(), 1)).collect();
        Placement { order: Rendezvous::new(&live), servers }
    }

    pub(super) fn is_one_machine(&self) -> bool {
        self.servers.windows(2).all(|pair| pair[0].machine == pair[1].machine)
    }

    pub(super) fn live_count(&self) -> usize {
        self.order.members().len()
    }

    pub(super) fn node_of(&self, id: &str) -> Option<&str> {
        self.servers.iter().find(|server| server.id == id).map(|server| server.node.as_str())
    }

    /// The ids of the servers that can reach the target. Empty for a loopback target whose machine has no live server.
    pub(super) fn checkers(&self, check: &Check, probe: &Probe) -> Vec<&str> {
        if !probe.is_loopback() {
            return self.voters(&check.node, &check.id);
        }
        // The node comes first, because a server keeps it when it gets a new id with an empty disk.
        let home = self.servers.iter().find(|server| server.node == check.node);
        let home = home.or_else(|| self.servers.iter().find(|server| server.id == probe.origin));
        self.ranked(&check.node, &check.id, &|server| home.is_some_and(|home| home.machine == server.machine))
    }

    /// The server that is responsible for the check, even if it cannot reach the target.
    pub(super) fn owner(&self, check: &Check, probe: &Probe) -> Option<&str> {
        let first = self.checkers(check, probe).first().copied();
        first.or_else(|| self.voters(&check.node, &check.id).first().copied())
    }

    pub(super) fn voters(&self, node: &str, id: &str) -> Vec<&str> {
        self.ranked(node, id, &|server| server.is_voter)
    }

    fn ranked(&self, node: &str, id: &str, is_eligible: &dyn Fn(&Server) -> bool) -> Vec<&str> {
        let ranked = self.order.owners(hash::of(format!("{node}/{id}").as_bytes()), usize::MAX).into_iter();
        let eligible = ranked.filter(|id| self.servers.iter().any(|s| s.id == **id && is_eligible(s)));
        eligible.map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_servers_checks_move_and_learners_get_none() {
        let owners = |failed: &str| {
            let server = |id: &str| Server {
                id: id.into(),
                node: id.into(),
                machine: id.into(),
                is_alive: id != failed,
                is_voter: id != "learner",
            };
            let placement = Placement::new(["a", "b", "c", "learner"].map(server).into());
            (0..3000).map(|id| placement.voters("n", &id.to_string())[0].to_owned()).collect::<Vec<_>>()
        };
        let (before, after) = (owners(""), owners("b"));
        for id in ["a", "b", "c"] {
            assert!((900..1100).contains(&before.iter().filter(|owner| *owner == id).count()), "{id}");
        }
        assert!(before.iter().zip(&after).all(|(old, new)| (old == "b") == (old != new) && new != "learner"));
    }
}
