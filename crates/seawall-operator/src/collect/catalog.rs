//! What the registry knows about the cluster. All reads are stale ones, so that they work without a leader.
//!
//! The members are read every time, which also shows that the registry responds. A system's instances are read again only
//! once a blocking query on them has ended.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared, join_all, try_join_all, try_join3};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{HeaderValue, Method};
use seawall_cluster::registry::index_of;
use seawall_net::resolve::with_port;
use seawall_net::systems;
use serde_json::Value;

use super::{Layout, Member};
use crate::peers::{self, PeerClient};

/// Serf's status of a live member.
const ALIVE: u64 = 1;
/// How long the first registry is the only one asked. Every operator reads the catalog all the time.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long the registry may hold a blocking query.
const WAIT: Duration = Duration::from_secs(20);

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

/// The lists of instances from the last read.
#[derive(Default)]
pub(super) struct Watches(Vec<Watch>);

#[derive(Clone)]
struct Watch {
    registry: SocketAddr,
    system: &'static str,
    instances: Vec<Registered>,
    /// A blocking query. However it ends, the list may have changed.
    outdated: Shared<BoxFuture<'static, ()>>,
}

impl Watches {
    /// Runs the blocking queries. They continue at the next call.
    pub(super) async fn run(&self) -> Infallible {
        let queries: Vec<_> = self.0.iter().map(|watch| watch.outdated.clone()).collect();
        join_all(queries).await;
        std::future::pending().await
    }

    fn current(&self, registry: SocketAddr, system: &str) -> Option<&Watch> {
        let watch = self.0.iter().find(|watch| watch.registry == registry && watch.system == system)?;
        watch.outdated.clone().now_or_never().is_none().then_some(watch)
    }
}

/// Whether the instances of `system` register themselves. Those of the others are known from the configuration.
pub fn registers(system: &str) -> bool {
    systems::find(system).is_some()
}

impl Catalog {
    /// Asks the configured registries, and prefers one that has a leader.
    pub async fn read(client: &PeerClient, layout: &Layout, token: Option<&HeaderValue>) -> Catalog {
        Catalog::read_after(&Watches::default(), client, layout, token).await.0
    }

    /// Like [`Catalog::read`], but keeps the lists in `watches` that are still current.
    pub(super) async fn read_after(
        watches: &Watches,
        client: &PeerClient,
        layout: &Layout,
        token: Option<&HeaderValue>,
    ) -> (Catalog, Watches) {
        let mut responses = FuturesUnordered::new();
        for (index, address) in layout.registries.iter().enumerate() {
            let Some((host, port)) = split(address) else { continue };
            responses.push(async move {
                if index > 0 {
                    tokio::time::sleep(HEAD_START).await;
                }
                let addr = SocketAddr::new(client.resolve(host).await?[0], port);
                Registry { client, addr, token, watches }.catalog(layout).await
            });
        }
        let (mut leaderless, mut errors) = (None, Vec::new());
        while let Some(response) = responses.next().await {
            match response {
                Ok((catalog, next)) if catalog.leader().is_some() => return (catalog, next),
                Ok((catalog, _)) => leaderless = Some(catalog),
                Err(error) => errors.push(error),
            }
        }
        (leaderless.unwrap_or_else(|| Catalog::failed(errors.join("; "))), Watches::default())
    }

    pub fn failed(error: String) -> Catalog {
        Catalog { error: Some(error), ..Catalog::default() }
    }

    pub fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.leader)
    }
}

/// The host and port of `HOST:PORT`.
pub(crate) fn split(address: &str) -> Option<(&str, u16)> {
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
    watches: &'a Watches,
}

impl Registry<'_> {
    async fn catalog(&self, layout: &Layout) -> Result<(Catalog, Watches), String> {
        let mut registered: Vec<_> = layout.listeners.iter().map(|listener| listener.system).collect();
        registered.retain(|system| registers(system));
        let ((members, _), (raft, _), watches) = try_join3(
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
        let instances = watches.iter().flat_map(|watch| watch.instances.clone()).collect();
        Ok((Catalog { members, instances, error: None }, Watches(watches)))
    }

    async fn instances(&self, system: &'static str) -> Result<Watch, String> {
        if let Some(watch) = self.watches.current(self.addr, system) {
            return Ok(watch.clone());
        }

        let path = format!("/v1/health/service/{system}?stale&departed");
        let (entries, index) = self.get(&path).await?;
        let instance = |entry: &Value| {
            let (host, port) = location(entry)?;
            let is_passing = items(&entry["Checks"]).all(|check| check["Status"] == "passing");
            Some(Registered { system, host, port, is_passing })
        };
        let instances = items(&entries).filter_map(instance).collect();
        Ok(Watch { registry: self.addr, system, instances, outdated: self.block(path, index).shared() })
    }

    /// Sends nothing until it is polled.
    fn block(&self, path: String, index: Option<u64>) -> BoxFuture<'static, ()> {
        let client = self.client.waiting(WAIT);
        let addr = self.addr;
        let token = self.token.cloned();
        Box::pin(async move {
            let Some(index) = index else { return };
            let path = format!("{path}&index={index}&wait={}s", WAIT.as_secs());
            drop(client.call(addr, (Method::GET, path.as_str()), token.as_ref(), Bytes::new()).await);
        })
    }

    /// The response and its index.
    async fn get(&self, path: &str) -> Result<(Value, Option<u64>), String> {
        let response = self.client.call(self.addr, (Method::GET, path), self.token, Bytes::new()).await?;
        let index = index_of(&response);
        let body = peers::success(response).map_err(|error| format!("{}: {error}", self.addr))?;
        let json =
            serde_json::from_slice(&body).map_err(|_| format!("{}: not a registry's response", self.addr))?;
        Ok((json, index))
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
