//! What the registry knows about the cluster. All reads are stale ones, so that they work without a leader.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{try_join_all, try_join3};
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Method};
use seawall_net::resolve::with_port;
use seawall_net::systems;
use serde_json::Value;

use super::{Layout, Member};
use crate::peers::{self, PeerClient};

/// Serf's status of a live member.
const ALIVE: u64 = 1;
/// How long the first registry is the only one asked. Every operator reads the catalog all the time.
const HEAD_START: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Catalog {
    pub members: Vec<Member>,
    /// The registered instances, whatever their health.
    pub instances: Vec<Registered>,
    /// Why no registry could be read.
    pub error: Option<String>,
}

#[derive(Clone)]
pub struct Registered {
    pub system: &'static str,
    pub host: String,
    pub port: u16,
    /// Whether balancers get it from the registry.
    pub is_passing: bool,
}

/// Whether the instances of `system` register themselves. Those of the others are known from the configuration.
pub fn registers(system: &str) -> bool {
    systems::find(system).is_some()
}

impl Catalog {
    /// Asks the configured registries, and prefers one that has a leader.
    pub async fn read(client: &PeerClient, layout: &Layout, token: Option<&HeaderValue>) -> Catalog {
        let mut responses = FuturesUnordered::new();
        for (index, address) in layout.registries.iter().enumerate() {
            let Some((host, port)) = split(address) else { continue };
            responses.push(async move {
                if index > 0 {
                    tokio::time::sleep(HEAD_START).await;
                }
                let addr = SocketAddr::new(client.resolve(host).await?[0], port);
                Registry { client, addr, token }.catalog(layout).await
            });
        }
        let (mut leaderless, mut errors) = (None, Vec::new());
        while let Some(response) = responses.next().await {
            match response {
                Ok(catalog) if catalog.leader().is_some() => return catalog,
                Ok(catalog) => leaderless = Some(catalog),
                Err(error) => errors.push(error),
            }
        }
        leaderless.unwrap_or_else(|| Catalog::failed(errors.join("; ")))
    }

    pub fn failed(error: String) -> Catalog {
        Catalog { error: Some(error), ..Catalog::default() }
    }

    pub fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.leader)
    }
}

/// The host and port of `HOST:PORT`.
pub(super) fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// The host and port of an entry of `/v1/health/service`.
pub(crate) fn location(entry: &Value) -> Option<(String, u16)> {
    let addresses = [&entry["Service"]["Address"], &entry["Node"]["Address"]].map(text);
    Some((addresses.into_iter().find(|host| !host.is_empty())?, port(&entry["Service"]["Port"])?))
}

struct Registry<'a> {
    client: &'a PeerClient,
    addr: SocketAddr,
    token: Option<&'a HeaderValue>,
}

impl Registry<'_> {
    async fn catalog(&self, layout: &Layout) -> Result<Catalog, String> {
        let mut registered: Vec<_> = layout.listeners.iter().map(|listener| listener.system).collect();
        registered.retain(|system| registers(system));
        let (members, raft, instances) = try_join3(
            self.get("/v1/agent/members"),
            self.get("/v1/operator/raft/configuration?stale"),
            try_join_all(registered.into_iter().map(|system| self.instances(system))),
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

    async fn instances(&self, system: &'static str) -> Result<Vec<Registered>, String> {
        let entries = self.get(&format!("/v1/health/service/{system}?stale&departed")).await?;
        let instance = |entry: &Value| {
            let (host, port) = location(entry)?;
            let is_passing = items(&entry["Checks"]).all(|check| check["Status"] == "passing");
            Some(Registered { system, host, port, is_passing })
        };
        Ok(items(&entries).filter_map(instance).collect())
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.client.call(self.addr, (Method::GET, path), self.token, Bytes::new()).await?;
        let body = peers::success(response).map_err(|error| format!("{}: {error}", self.addr))?;
        serde_json::from_slice(&body).map_err(|_| format!("{}: not a registry's response", self.addr))
    }
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn port(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}
