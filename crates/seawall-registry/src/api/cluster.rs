//! Who is in the cluster, in Consul's words.

use seawall_consensus::entry::Member;
use seawall_consensus::node::Status;
use serde_json::{Value, json};

use super::encode::VERSION;
use crate::servers::Listing;
use crate::service::Registry;

/// Member states, as Serf numbers them.
const ALIVE: u8 = 1;
const FAILED: u8 = 4;

/// The address of `/v1/status/leader`; empty without one.
pub(super) fn leader(cluster: &Status) -> &str {
    let leader = cluster.leader.and_then(|id| cluster.members.get(id));
    leader.map_or("", |member| member.address.as_str())
}

/// The addresses of `/v1/status/peers`.
pub(super) fn peers(cluster: &Status) -> Vec<&str> {
    cluster.members.0.iter().map(|member| member.address.as_str()).collect()
}

/// `/v1/operator/raft/configuration`.
pub(super) fn configuration(registry: &Registry) -> Value {
    let (cluster, listings) = (registry.cluster(), registry.listings());
    let server = |member: &Member| {
        json!({
            "ID": member.id.to_string(),
            "Node": name(&member.name, &member.address, listing(&listings, member)),
            "Address": member.address,
            "Leader": cluster.leader == Some(member.id),
            "ProtocolVersion": "3",
            "Voter": true,
        })
    };
    json!({ "Servers": cluster.members.0.iter().map(server).collect::<Vec<_>>(), "Index": registry.index() })
}

/// `/v1/agent/members`: the voters, then the servers without a vote. A voter has failed if the leader says so, or if
/// this server has no connection to it, which it knows also without a leader.
pub(super) fn members(registry: &Registry) -> Vec<Value> {
    let (cluster, listings, datacenter) = (registry.cluster(), registry.listings(), &registry.me.datacenter);
    let voters = cluster.members.0.iter().map(|member| {
        let listing = listing(&listings, member);
        let is_alive = member.id == cluster.me
            || (!cluster.unreachable.contains(&member.id) && listing.is_none_or(|listing| listing.is_alive));
        let name = name(&member.name, &member.address, listing);
        describe(&member.id.to_string(), name, &member.address, datacenter, is_alive)
    });
    let is_voter = |id: &str| cluster.members.0.iter().any(|member| member.id.to_string() == id);
    let others = listings.iter().filter(|listing| !is_voter(&listing.server.id)).map(|listing| {
        let server = &listing.server;
        let name = name(&server.member_name, &server.peer_address, Some(listing));
        describe(&server.id, name, &server.peer_address, datacenter, listing.is_alive)
    });
    voters.chain(others).collect()
}

/// This server as a member.
pub(super) fn member(registry: &Registry) -> Value {
    let (me, listings) = (&registry.me, registry.listings());
    let listing = listings.iter().find(|listing| listing.server.id == me.id);
    describe(&me.id, name(&me.member_name, &me.peer_address, listing), &me.peer_address, &me.datacenter, true)
}

fn listing<'a>(listings: &'a [Listing], member: &Member) -> Option<&'a Listing> {
    let id = member.id.to_string();
    listings.iter().find(|listing| listing.server.id == id)
}

/// `registry.cluster.name` if it is set, and otherwise the name of the server's node.
fn name<'a>(member_name: &'a str, address: &str, listing: Option<&'a Listing>) -> &'a str {
    listing.filter(|_| member_name == address).map_or(member_name, |listing| &listing.node)
}

fn describe(id: &str, name: &str, address: &str, datacenter: &str, is_alive: bool) -> Value {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    json!({
        "Name": name,
        "Addr": host.trim_matches(['[', ']']),
        "Port": port.parse::<u16>().unwrap_or(0),
        "Tags": {
            "build": format!("{VERSION}:seawall"),
            "dc": datacenter,
            "id": id,
            "port": port,
            "role": "consul",
            "vsn": "2",
        },
        "Status": if is_alive { ALIVE } else { FAILED },
        "ProtocolMin": 1,
        "ProtocolMax": 5,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 5,
        "DelegateCur": 4,
    })
}
