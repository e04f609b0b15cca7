//! Finds a group's instances.

use std::net::SocketAddr;

use seawall_net::resolve::with_port;
use serde_json::Value;

use super::queries::SYSTEMS;
use super::{AppInstance, InstanceState, record};
use crate::Context;
use crate::collect::catalog::{items, location};
use crate::collect::{Health, Instance};

#[derive(Debug, Clone)]
pub(super) struct Member {
    /// As in the `instance` and `backend` labels.
    pub(super) address: String,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) health: Health,
    /// Also if a level is pinned, or if the level cannot be read.
    pub(super) is_degraded: bool,
    /// Whether a voter of the registry runs on its host.
    pub(super) is_beside_voter: bool,
}

impl Member {
    pub(super) fn is_serving(&self) -> bool {
        self.health.is_serving()
    }

    /// Whether this is the process that is bound to `bound`.
    pub(super) fn is_at(&self, bound: SocketAddr) -> bool {
        self.address == bound.to_string() || bound.ip().is_unspecified() && self.port == bound.port()
    }
}

/// The instances of `service`, without those that are leaving.
pub(super) async fn list(context: &Context, service: &str) -> Result<Vec<Member>, String> {
    let cluster = context.cluster.borrow().clone();
    if let Some(error) = &cluster.error {
        return Err(error.clone());
    }
    let mut members: Vec<Member> = if SYSTEMS.contains(&service) {
        cluster.instances_of(service).filter_map(of_system).collect()
    } else {
        let entries = context.peers.registry_json(&format!("/v1/health/service/{service}?departed")).await?;
        items(&entries).filter_map(of_service).collect()
    };
    for member in &mut members {
        let ip = member.address.rsplit_once(':').map(|(ip, _)| ip);
        member.is_beside_voter = cluster.members.iter().any(|server| {
            server.voter
                && (server.host == member.host || server.address.rsplit_once(':').map(|(ip, _)| ip) == ip)
        });
    }
    Ok(members)
}

/// The size of a group that Kubernetes runs. The extra pods of a rolling update do not count.
///
/// A system's instances beside the registry's voters do: they share the load, and no scaled workload runs voters.
pub(super) fn workload_size(service: &str, replicas: u32, members: &[Member]) -> u32 {
    if replicas == 0 || !SYSTEMS.contains(&service) {
        return replicas;
    }
    let serving = members.iter().filter(|member| member.is_serving());
    let beside_voters = serving.clone().filter(|member| member.is_beside_voter).count() as u32;
    (serving.count() as u32).clamp(replicas, replicas.saturating_add(beside_voters))
}

/// A worker's series have its id in place of an address.
pub(super) fn of_application(instance: &AppInstance) -> Option<Member> {
    let health = match instance.state {
        InstanceState::Starting => Health::NotReady,
        InstanceState::Healthy => Health::Ready,
        InstanceState::Unhealthy | InstanceState::Hung => Health::Down,
        InstanceState::Draining => return None,
    };
    Some(Member {
        address: instance.address.map_or_else(|| instance.id.clone(), |address| address.to_string()),
        host: instance.host.clone(),
        port: instance.address.map_or(0, |address| address.port()),
        health,
        is_degraded: false,
        is_beside_voter: false,
    })
}

fn of_system(instance: &Instance) -> Option<Member> {
    let has_left = instance.health == Health::Down && instance.is_passing.is_none();
    let is_limited = instance.degradation.as_ref().is_some_and(|report| {
        report.shards.iter().chain([report]).any(|report| report.level > 0 || report.pinned.is_some())
    });
    let member = Member {
        address: instance.address.clone(),
        host: instance.host.clone(),
        port: instance.addr.map_or(0, |addr| addr.port()),
        health: instance.health,
        is_degraded: is_limited
            || instance.health == Health::Degraded
            || instance.degradation_error.is_some(),
        is_beside_voter: false,
    };
    (!has_left && instance.health != Health::Draining).then_some(member)
}

/// The id in a health entry, if an operator has registered it.
pub(super) fn managed_id(entry: &Value) -> Option<&str> {
    let service = &entry["Service"];
    service["ID"].as_str().filter(|id| record::is_id(id) && service["Meta"]["seawall-shared"] == "true")
}

/// Reads one of Consul's health entries.
pub(super) fn of_service(entry: &Value) -> Option<Member> {
    let (host, port) = location(entry)?;
    let has = |status: &str| items(&entry["Checks"]).any(|c| c["Status"] == status);
    Some(Member {
        address: with_port(&host, port),
        host,
        port,
        health: if has("critical") { Health::Down } else { Health::Ready },
        is_degraded: has("warning"),
        is_beside_voter: false,
    })
}
