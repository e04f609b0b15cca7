//! What the registry knows about the cluster. All reads are stale ones, so that they work without a leader.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{try_join_all, try_join3};
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Method};
use serde::Serialize;
use serde_json::Value;

use super::Token;
use crate::cmd::peers::{self, PeerClient, with_port};
use crate::config::Config;
use crate::up::System;

/// Serf's status of a live member.
const ALIVE: u64 = 1;

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) members: Vec<Member>,
    /// The registered instances, whatever their health.
    pub(super) instances: Vec<Instance>,
    /// Why no registry could be read.
    pub(super) error: Option<String>,
}

#[derive(Clone)]
pub(super) struct Instance {
    pub(super) system: System,
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether balancers get it from the registry.
    pub(super) is_passing: bool,
}

/// The registry, the agents and the balancers do not register themselves.
pub(super) fn registers(system: System) -> bool {
    !matches!(system, System::Registry | System::Agent | System::Balancer)
}

#[derive(Serialize)]
pub(super) struct Member {
    pub(super) name: String,
    #[serde(skip)]
    pub(super) host: String,
    /// Of its Raft port.
    pub(super) address: String,
    pub(super) alive: bool,
    pub(super) voter: bool,
    pub(super) leader: bool,
}

impl Catalog {
    /// Asks all configured registries at once, and prefers one that has a leader. Returns `None` if none responds and
    /// the configuration does not describe a cluster: a single system runs without a registry.
    pub(super) async fn read(
        client: &PeerClient,
        config: &Config,
        systems: &[System],
        token: &Token,
    ) -> Option<Catalog> {
        let registries = peers::registries(config);
        let is_cluster = registries.len() > 1 || !config.registry.cluster.join.is_empty();
        let failed = |error| is_cluster.then(|| Catalog { error: Some(error), ..Catalog::default() });
        let token = match token {
            Ok(token) => token,
            Err(error) => return failed(error.clone()),
        };
        let read = async |(host, port): &(String, u16)| {
            let addr = SocketAddr::new(client.resolve(host).await?[0], *port);
            Registry { client, addr, token: token.as_ref() }.catalog(systems).await
        };
        let mut responses: FuturesUnordered<_> = registries.iter().map(read).collect();
        let (mut leaderless, mut errors) = (None, Vec::new());
        while let Some(response) = responses.next().await {
            match response {
                Ok(catalog) if catalog.leader().is_some() => return Some(catalog),
                Ok(catalog) => leaderless = Some(catalog),
                Err(error) => errors.push(error),
            }
        }
        leaderless.or_else(|| failed(errors.join("; ")))
    }

    pub(super) fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.leader)
    }
}

struct Registry<'a> {
    client: &'a PeerClient,
    addr: SocketAddr,
    token: Option<&'a HeaderValue>,
}

impl Registry<'_> {
    async fn catalog(&self, systems: &[System]) -> Result<Catalog, String> {
        let registered = systems.iter().filter(|system| registers(**system));
        let (members, raft, instances) = try_join3(
            self.get("/v1/agent/members"),
            self.get("/v1/operator/raft/configuration?stale"),
            try_join_all(registered.map(|system| self.instances(*system))),
        )
        .await?;
        let member = |member: &Value| {
            let server = items(&raft["Servers"]).find(|server| server["ID"] == member["Tags"]["id"]);
            let host = text(&member["Addr"]);
            Member {
                name: text(&member["Name"]),
                address: with_port(&host, port(&member["Port"]).unwrap_or(0)),
                host,
                alive: member["Status"] == ALIVE,
                voter: server.is_some_and(|server| server["Voter"] == true),
                leader: server.is_some_and(|server| server["Leader"] == true),
            }
        };
        let mut members: Vec<Member> = items(&members).map(member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Catalog { members, instances: instances.concat(), error: None })
    }

    async fn instances(&self, system: System) -> Result<Vec<Instance>, String> {
        let entries = self.get(&format!("/v1/health/service/{}?stale", system.name())).await?;
        let instance = |entry: &Value| {
            let addresses = [&entry["Service"]["Address"], &entry["Node"]["Address"]].map(text);
            Some(Instance {
                system,
                host: addresses.into_iter().find(|host| !host.is_empty())?,
                port: port(&entry["Service"]["Port"])?,
                is_passing: items(&entry["Checks"]).all(|check| check["Status"] == "passing"),
            })
        };
        Ok(items(&entries).filter_map(instance).collect())
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.client.call(self.addr, (Method::GET, path), self.token, Bytes::new()).await?;
        let body = peers::success(response).map_err(|error| format!("{}: {error}", self.addr))?;
        serde_json::from_slice(&body).map_err(|_| format!("{}: not a registry's response", self.addr))
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn port(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}
