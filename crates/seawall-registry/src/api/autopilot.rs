//! `/v1/operator/autopilot`: the servers' health in Consul's formats, and the one setting that can be changed.
//!
//! Only the leader's Raft thread knows each server's log position and last contact, so those fields are left out.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::call::ToolCall;
use super::cluster::{display_name, find_record, is_voter_alive};
use super::encode::VERSION;
use super::error::ApiError;
use super::fields::{Fields, Result};
use super::query::Query;
use crate::machine::Machine;
use crate::servers::{FAILED_AFTER, departure};
use crate::service::Registry;

struct Server {
    id: String,
    name: String,
    address: String,
    is_leader: bool,
    is_voter: bool,
    is_healthy: bool,
}

impl Server {
    /// The fields that `health` and `state` share; `status` is their name for the liveness.
    fn json(&self, status: &str) -> Value {
        json!({
            "ID": self.id,
            "Name": self.name,
            "Address": self.address,
            status: if self.is_healthy { "alive" } else { "failed" },
            "Version": VERSION,
            "Healthy": self.is_healthy,
        })
    }
}

/// Voters, then learners.
fn servers(registry: &Registry) -> Vec<Server> {
    let (cluster, records) = (registry.cluster(), registry.server_records());
    let voters = cluster.members.0.iter().map(|member| {
        let record = find_record(&records, member);
        Server {
            id: member.id.to_string(),
            name: display_name(&member.name, &member.address, record).to_owned(),
            address: member.address.clone(),
            is_leader: cluster.leader == Some(member.id),
            is_voter: true,
            is_healthy: is_voter_alive(&cluster, member, record),
        }
    });
    let mut servers: Vec<_> = voters.collect();
    for record in &records {
        let server = &record.server;
        if servers.iter().all(|voter| voter.id != server.id) {
            servers.push(Server {
                id: server.id.clone(),
                name: display_name(&server.member_name, &server.peer_address, Some(record)).to_owned(),
                address: server.peer_address.clone(),
                is_leader: false,
                is_voter: false,
                is_healthy: record.is_alive,
            });
        }
    }
    servers
}

fn summary(servers: &[Server]) -> Value {
    let voters = || servers.iter().filter(|server| server.is_voter);
    let (healthy, quorum) = (voters().filter(|voter| voter.is_healthy).count(), voters().count() / 2 + 1);
    json!({
        "Healthy": servers.iter().all(|server| server.is_healthy),
        "FailureTolerance": healthy.saturating_sub(quorum),
    })
}

pub(super) fn health(registry: &Registry) -> Value {
    let servers = servers(registry);
    let describe = |server: &Server| {
        let mut json = server.json("SerfStatus");
        (json["Leader"], json["Voter"]) = (server.is_leader.into(), server.is_voter.into());
        json
    };
    let mut health = summary(&servers);
    health["Servers"] = servers.iter().map(describe).collect();
    health
}

pub(super) fn state(registry: &Registry) -> Value {
    let servers = servers(registry);
    let describe = |server: &Server| {
        let mut json = server.json("NodeStatus");
        let (status, kind) = match (server.is_leader, server.is_voter) {
            (true, _) => ("leader", "voter"),
            (_, true) => ("voter", "voter"),
            _ => ("non-voter", "read-replica"),
        };
        (json["Status"], json["NodeType"]) = (status.into(), kind.into());
        json["ReadReplica"] = (!server.is_voter).into();
        (server.id.clone(), json)
    };
    let ids = |is_voter| servers.iter().filter(move |s| s.is_voter == is_voter).map(|s| &*s.id).collect();
    let mut state = summary(&servers);
    state["Servers"] = json!(servers.iter().map(describe).collect::<BTreeMap<_, _>>());
    state["Leader"] = servers.iter().find(|server| server.is_leader).map_or("", |leader| &leader.id).into();
    (state["Voters"], state["ReadReplicas"]) = (ids(true), ids(false));
    state
}

/// What the registry does, in terms of Consul's settings. The indexes are 0 until the first change.
pub(super) fn configuration(machine: &Machine) -> Value {
    let stored = machine.key(departure::SWITCH_KEY);
    json!({
        "CleanupDeadServers": departure::is_enabled(machine),
        "LastContactThreshold": format!("{}s", FAILED_AFTER.as_secs()),
        "MinQuorum": 0,
        "ServerStabilizationTime": "0s",
        "DisableUpgradeMigration": false,
        "CreateIndex": stored.as_ref().map_or(0, |entry| entry.created),
        "ModifyIndex": stored.as_ref().map_or(0, |entry| entry.modified),
    })
}

/// Clients send back the whole configuration, so the fixed settings are accepted at their values.
pub(super) fn parse_update(query: &Query, body: &[u8]) -> Result<ToolCall> {
    let mut fields = Fields::parse(body)?;
    let cleanup = fields.flag("cleanupdeadservers")?;

    let is_rest_unchanged = fields.duration("lastcontactthreshold")?.is_none_or(|time| time == FAILED_AFTER)
        && fields.duration("serverstabilizationtime")?.is_none_or(|time| time.is_zero())
        && fields.finish(&[]).is_ok();
    if !is_rest_unchanged {
        return Err(ApiError::bad_request("Only CleanupDeadServers can be changed; omit the other settings"));
    }
    Ok(ToolCall::SetServerCleanup { enable: cleanup, cas: query.number("cas", "Invalid cas index")? })
}
