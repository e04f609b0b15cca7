//! Where a request to the agent API comes from, and which instance it means by an id.
//!
//! An id is unique only on its machine: Spring calls every instance `app-8080`. But a client that fails over, or is
//! behind a balancer, reaches another node than the one that it registered at. Nothing here authorises a request.

use std::net::{IpAddr, SocketAddr};

use axum::extract::ConnectInfo;
use http::request::Parts;
use seawall_net::access::ClientAddr;
use serde::{Deserialize, Serialize};

use crate::machine::catalog::InstanceView;
use crate::machine::probe::{host_of, is_loopback_host};
use crate::machine::{ServiceSpec, Status};
use crate::servers::ServerInfo;

/// A service with this key in its `Meta` does not belong to the machine that it is registered at.
pub(crate) const SHARED_META: &str = "seawall-shared";
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// Sent to the leader, so the names must not change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A program on this machine.
    #[default]
    Local,
    /// A program at another address, such as in a container, that connected itself.
    Remote(IpAddr),
    /// The client of an HTTP balancer, whose next request may reach another node.
    Balanced(IpAddr),
}

/// An instance on another node, which has the id that a request names.
pub(crate) struct Candidate<'a> {
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    pub(crate) address: &'a str,
    /// Whether it has [`SHARED_META`].
    pub(crate) is_shared: bool,
    /// Whether its node is on the machine that received the request.
    pub(crate) is_on_this_machine: bool,
}

/// How well an instance matches a request, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    /// The request comes from the instance's address.
    Address,
    /// It is on the node where this caller registers.
    Node,
    /// It is on the other node that the server covers.
    SecondNode,
    /// It is on the caller's machine, or its id is unique in the cluster.
    Identity,
    /// It matches unless another instance does.
    Sole,
}

impl Caller {
    pub(crate) fn of(head: &Parts, me: &ServerInfo) -> Caller {
        let Some(peer) = head.extensions.get::<ConnectInfo<SocketAddr>>() else { return Caller::Local };
        let peer = peer.0.ip().to_canonical();

        // A proxy that connects over loopback stands in front of this server alone, unless all are on one machine.
        let is_sidecar = || peer.is_loopback() && !me.is_in_loopback_cluster();
        if head.headers.keys().any(|name| PROXY_HEADERS.contains(&name.as_str())) && !is_sidecar() {
            let client = head.extensions.get::<ClientAddr>();
            return Caller::Balanced(client.map_or(peer, |client| client.ip.to_canonical()));
        }

        if peer.is_loopback() || me.address.parse() == Ok(peer) {
            Caller::Local
        } else {
            Caller::Remote(peer)
        }
    }

    pub(crate) fn is_balanced(self) -> bool {
        matches!(self, Caller::Balanced(_))
    }

    pub(crate) fn is_at(self, address: &str) -> bool {
        match self {
            Caller::Local => false,
            Caller::Remote(ip) | Caller::Balanced(ip) => !ip.is_loopback() && address.parse() == Ok(ip),
        }
    }

    /// `here` is the address of the node that received the request.
    pub(crate) fn matches(self, candidate: &Candidate<'_>, here: &str) -> Option<Match> {
        let Candidate { id, name, address, is_shared, is_on_this_machine } = *candidate;
        let has_id = id != name;
        if means_own_machine(address) {
            return (is_on_this_machine && has_id).then_some(Match::Identity);
        }
        if self.is_at(address) {
            return Some(Match::Address);
        }
        if id_names_address(id, address) || (self == Caller::Local && address == here) {
            return Some(Match::Identity);
        }

        let may_have_moved = is_on_this_machine || (is_shared && self != Caller::Local);
        (has_id && may_have_moved).then_some(Match::Sole)
    }

    /// Whether registering `new` would replace `old`, an instance at another address that may be alive. A check that
    /// has never run is critical too, but has no output.
    pub(crate) fn displaces(self, old: &InstanceView, new: &ServiceSpec) -> bool {
        let has_failed =
            old.checks.iter().any(|check| check.status == Status::Critical && !check.output.is_empty());
        old.service.address != new.address && !self.is_at(&old.service.address) && !has_failed
    }
}

impl ServerInfo {
    /// A gossip node has no Raft address.
    fn is_in_loopback_cluster(&self) -> bool {
        is_loopback_host(if self.peer_address.is_empty() {
            &self.address
        } else {
            host_of(&self.peer_address)
        })
    }
}

/// The first of the best matches.
pub(crate) fn best<T>(matches: impl Iterator<Item = (Match, T)>) -> Option<T> {
    let mut count = 0;
    let (rank, found) = matches.inspect(|_| count += 1).min_by_key(|(rank, _)| *rank)?;
    (rank != Match::Sole || count == 1).then_some(found)
}

/// Whether a service's address says no more than "the machine of my node".
pub(crate) fn means_own_machine(address: &str) -> bool {
    address.is_empty() || is_loopback_host(address)
}

/// Such an id is unique in the cluster. Those of Seawall's own systems are, and Patroni's `SCOPE/HOST`.
pub(crate) fn id_names_address(id: &str, address: &str) -> bool {
    let ends_with_host = id.rsplit_once('/').is_some_and(|(_, host)| host == address);
    ends_with_host || (address.parse::<IpAddr>().is_ok() && id.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::tests::server;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn caller_follows_the_connection_and_proxy_headers() {
        for (peer, header, expected) in [
            ("127.0.0.1:1", "accept", Caller::Local),
            ("[::ffff:10.0.0.1]:1", "accept", Caller::Local),
            ("127.0.0.1:1", "x-forwarded-for", Caller::Local),
            ("10.0.0.2:1", "accept", Caller::Remote(ip(2))),
            ("10.0.0.1:1", "x-forwarded-for", Caller::Balanced(ip(1))),
            ("10.0.0.2:1", "via", Caller::Balanced(ip(2))),
        ] {
            let connection = ConnectInfo(peer.parse::<SocketAddr>().unwrap());
            let request =
                http::Request::builder().header(header, "x").extension(connection).body(()).unwrap();
            assert_eq!(Caller::of(&request.into_parts().0, &server(1, "a")), expected, "{peer} {header}");
        }
    }

    #[test]
    fn instance_of_another_machine_matches_only_a_client_that_may_be_its_own() {
        for (caller, id, address, is_shared, expected) in [
            (Caller::Local, "app-80", "10.0.0.2", true, None),
            (Caller::Local, "app-80", "10.0.0.1", false, Some(Match::Identity)),
            (Caller::Local, "app-10.0.0.2", "10.0.0.2", false, Some(Match::Identity)),
            (Caller::Local, "app/db1", "db1", false, Some(Match::Identity)),
            (Caller::Local, "app-127.0.0.1", "127.0.0.1", false, None),
            (Caller::Remote(ip(2)), "app", "10.0.0.2", false, Some(Match::Address)),
            (Caller::Remote(ip(3)), "app-80", "10.0.0.2", false, None),
            (Caller::Remote(ip(3)), "app-80", "app", false, None),
            (Caller::Balanced(ip(3)), "app-80", "10.0.0.2", false, None),
            (Caller::Balanced(ip(3)), "app-80", "10.0.0.2", true, Some(Match::Sole)),
            (Caller::Balanced(ip(3)), "app-80", "", true, None),
        ] {
            let candidate = Candidate { id, name: "app", address, is_shared, is_on_this_machine: false };
            assert_eq!(caller.matches(&candidate, "10.0.0.1"), expected, "{caller:?} {id} {address}");
        }
        assert_eq!(best([(Match::Sole, 1), (Match::Sole, 2)].into_iter()), None);
    }
}
