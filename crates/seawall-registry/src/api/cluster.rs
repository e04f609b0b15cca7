//! Cluster membership in Consul's JSON formats.

use seawall_consensus::entry::Member;
use seawall_consensus::node::Status;
use serde_json::{Value, json};

use super::encode::VERSION;
use crate::servers::ServerRecord;
use crate::service::Registry;

/// Serf's member status codes.
const ALIVE: u8 = 1;
pub(super) const FAILED: u8 = 4;

/// `/v1/status/leader`: the leader's address, or empty.
pub(super) fn leader(cluster: &Status) -> &str {
    let leader = cluster.leader.and_then(|id| cluster.members.get(id));
    leader.map_or("", |member| member.address.as_str())
}

/// `/v1/status/peers`: the voters' addresses.
pub(super) fn peers(cluster: &Status) -> Vec<&str> {
    cluster.members.0.iter().map(|member| member.address.as_str()).collect()
}

/// `/v1/operator/raft/configuration`.
pub(super) fn configuration(registry: &Registry) -> Value {
    let (cluster, records) = (registry.cluster(), registry.server_records());
    let server = |member: &Member| {
        json!({
            "ID": member.id.to_string(),
            "Node": display_name(&member.name, &member.address, find_record(&records, member)),
            "Address": member.address,
            "Leader": cluster.leader == Some(member.id),
            "ProtocolVersion": "3",
            "Voter": true,
        })
    };
    // Consul always reports the index 0.
    json!({ "Servers": cluster.members.0.iter().map(server).collect::<Vec<_>>(), "Index": 0 })
}

/// `/v1/agent/members`: voters, then learners. A voter is failed if the leader has marked it so, or if this
/// server cannot reach it, which also works without a leader.
pub(super) fn members(registry: &Registry) -> Vec<Value> {
    let (cluster, records, datacenter) =
        (registry.cluster(), registry.server_records(), &registry.me.datacenter);
    let voters = cluster.members.0.iter().map(|member| {
        let record = find_record(&records, member);
        let is_alive = is_voter_alive(&cluster, member, record);
        let name = display_name(&member.name, &member.address, record);
        member_json(&member.id.to_string(), name, &member.address, datacenter, is_alive)
    });
    let is_voter = |id: &str| cluster.members.0.iter().any(|member| member.id.to_string() == id);
    let learners = records.iter().filter(|record| !is_voter(&record.server.id)).map(|record| {
        let server = &record.server;
        let name = display_name(&server.member_name, &server.peer_address, Some(record));
        member_json(&server.id, name, &server.peer_address, datacenter, record.is_alive)
    });
    voters.chain(learners).collect()
}

/// `/v1/agent/members?wan`: this datacenter's servers, named as in Consul's WAN pool.
pub(super) fn wan_members(registry: &Registry) -> Vec<Value> {
    let mut servers = members(registry);
    servers.retain(|member| member["Tags"]["role"] == "consul");
    for server in &mut servers {
        let name = server["Name"].as_str().unwrap_or_default();
        server["Name"] = format!("{name}.{}", registry.me.datacenter).into();
    }
    servers
}

pub(super) fn is_voter_alive(cluster: &Status, member: &Member, record: Option<&ServerRecord>) -> bool {
    member.id == cluster.me
        || (!cluster.unreachable.contains(&member.id) && record.is_none_or(|record| record.is_alive))
}

pub(super) fn member(registry: &Registry) -> Value {
    let (me, records) = (&registry.me, registry.server_records());
    let record = records.iter().find(|record| record.server.id == me.id);
    let name = display_name(&me.member_name, &me.peer_address, record);
    member_json(&me.id, name, &me.peer_address, &me.datacenter, true)
}

pub(super) fn find_record<'a>(records: &'a [ServerRecord], member: &Member) -> Option<&'a ServerRecord> {
    let id = member.id.to_string();
    records.iter().find(|record| record.server.id == id)
}

/// `registry.cluster.name` if it is set, and otherwise the name of the server's node.
pub(super) fn display_name<'a>(
    member_name: &'a str,
    address: &str,
    record: Option<&'a ServerRecord>,
) -> &'a str {
    record.filter(|_| member_name == address).map_or(member_name, |record| &record.node)
}

pub(crate) fn member_json(id: &str, name: &str, address: &str, datacenter: &str, is_alive: bool) -> Value {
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
            "segment": "",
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
