//! Starts the `seawall` binary as a user would: `seawall up SYSTEM… --config FILE --data DIR`.
//!
//! All of this crate's assumptions about the binary (commands, configuration keys, readiness ports) are in
//! this file.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::Request;
use http_body_util::Full;
use seawall_rig::Client;
use seawall_rig::fault::process::free_ports;

use super::memory::in_cgroup;
use super::program::pinned;
use super::{POLL_INTERVAL, READY_TIMEOUT, Server, temp_dir, write};
use crate::ServerError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum System {
    Registry,
    Balancer,
    Links,
    Chat,
    /// The graph; clients reach it by RESP.
    Graph,
    /// The feed, which needs a registry and a graph.
    Feed,
}

impl System {
    fn name(self) -> &'static str {
        match self {
            System::Registry => "registry",
            System::Balancer => "balancer",
            System::Links => "links",
            System::Chat => "chat",
            System::Graph => "graph",
            System::Feed => "feed",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Route {
    pub host: String,
    pub backends: Vec<SocketAddr>,
}

/// What to start.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    pub binary: PathBuf,
    /// Systems to run in one process, at least one; clients are sent to the first.
    pub systems: Vec<System>,
    pub routes: Vec<Route>,
    /// TOML sections to append to the configuration file.
    pub sections: String,
    /// Further settings, passed as `--set KEY=VALUE`.
    pub settings: Vec<(&'static str, &'static str)>,
    /// A graph schema to use instead of the built-in one.
    pub schema: Option<&'static str>,
    /// The peer addresses of the registry cluster, this node's first. Empty for a single node.
    pub peers: Vec<SocketAddr>,
    /// The cgroup that limits its memory.
    pub group: Option<PathBuf>,
    /// The core to pin it to.
    pub core: Option<u32>,
}

/// A running seawall. Dropping it kills the process and removes its data.
#[derive(Debug)]
pub struct Seawall {
    server: Server,
    addresses: BTreeMap<System, SocketAddr>,
    data: PathBuf,
}

impl Seawall {
    /// Starts it on free ports with an empty data directory, and waits until every system is ready.
    ///
    /// # Panics
    /// When `setup` lists no system.
    pub async fn start(setup: &Setup) -> Result<Seawall, ServerError> {
        let first = *setup.systems.first().expect("setup must list at least one system");
        let binary = fs::canonicalize(&setup.binary)
            .map_err(|_| ServerError::NotBuilt { path: setup.binary.clone() })?;
        let dir = temp_dir()?;
        let ports = Ports::find()?;
        let file = dir.path().join("seawall.toml");
        let mut text = ports.configuration(&setup.routes, &setup.peers) + &setup.sections;
        if let Some(schema) = setup.schema {
            let path = dir.path().join("schema.toml");
            write(&path, schema)?;
            text = text.replace("[graph]", &format!("[graph]\nschema = \"{}\"", path.display()));
        }
        write(&file, &text)?;

        let mut args = vec!["up".into()];
        args.extend(setup.systems.iter().map(|system| system.name().into()));
        args.extend(["--config".into(), file.into()]);
        let data = dir.path().join("data");
        args.extend(["--data".into(), data.clone().into()]);
        for (key, value) in &setup.settings {
            args.extend(["--set".into(), format!("{key}={value}").into()]);
        }
        let ready: Vec<_> = setup.systems.iter().map(|system| ports.ready(*system)).collect();
        let command = in_cgroup(setup.group.as_deref(), pinned(&binary, args, setup.core));
        let server = Server::start("seawall", command, dir, ports.clients(first), &ready).await?;
        let addresses = setup.systems.iter().map(|system| (*system, ports.clients(*system))).collect();
        Ok(Seawall { server, addresses, data })
    }

    /// Starts `nodes` processes that form one registry cluster, and waits until each lists all peers.
    pub async fn cluster(setup: &Setup, nodes: usize) -> Result<Vec<Seawall>, ServerError> {
        let ports = free_ports(nodes).map_err(ServerError::io("find free ports"))?;
        let peers: Vec<_> =
            ports.into_iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
        // Start them concurrently: none becomes ready until it has found the others.
        let starting = (0..nodes).map(|me| {
            let mut setup = Setup { peers: peers.clone(), ..setup.clone() };
            setup.peers.swap(0, me);
            async move {
                let seawall = Seawall::start(&setup).await?;
                seawall.wait_for_peers(nodes).await?;
                Ok::<_, ServerError>(seawall)
            }
        });
        try_join_all(starting).await
    }

    /// Waits until the registry lists `peers` peers, including itself.
    async fn wait_for_peers(&self, peers: usize) -> Result<(), ServerError> {
        let address = self.server.address();
        let polling = async {
            loop {
                let request = Request::get("/v1/status/peers").header("host", "localhost");
                if let Ok(request) = request.body(Full::<Bytes>::default())
                    && let Ok(response) =
                        Client::new(address, READY_TIMEOUT).send(request, READY_TIMEOUT).await
                    && let Ok(found) = serde_json::from_slice::<Vec<String>>(response.body())
                    && found.len() == peers
                {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(READY_TIMEOUT, polling).await;
        let operation = format!("wait until the registry at {address} has {peers} peers");
        waited.map_err(|_| ServerError::timed_out(operation))
    }

    /// Where clients reach `system`; none when it was not started.
    #[must_use]
    pub fn address(&self, system: System) -> Option<SocketAddr> {
        self.addresses.get(&system).copied()
    }

    /// Converts it to a generic server handle.
    #[must_use]
    pub fn into_server(self) -> Server {
        self.server
    }

    /// Its data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }
}

/// One free address for everything the binary may listen on.
#[derive(Debug)]
struct Ports {
    registry: SocketAddr,
    balancer: SocketAddr,
    admin: SocketAddr,
    links: SocketAddr,
    chat: SocketAddr,
    graph: SocketAddr,
    resp: SocketAddr,
    feed: SocketAddr,
    ranker: SocketAddr,
}

impl Ports {
    fn find() -> Result<Ports, ServerError> {
        let ports = free_ports(9).map_err(ServerError::io("find free ports"))?;
        let address = |i: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[i]));
        Ok(Ports {
            registry: address(0),
            balancer: address(1),
            admin: address(2),
            links: address(3),
            chat: address(4),
            graph: address(5),
            resp: address(6),
            feed: address(7),
            ranker: address(8),
        })
    }

    fn clients(&self, system: System) -> SocketAddr {
        match system {
            System::Registry => self.registry,
            System::Balancer => self.balancer,
            System::Links => self.links,
            System::Chat => self.chat,
            System::Graph => self.resp,
            System::Feed => self.feed,
        }
    }

    /// The address that serves `/-/ready`. The balancer's client port proxies all paths, and the graph's
    /// speaks RESP.
    fn ready(&self, system: System) -> SocketAddr {
        match system {
            System::Balancer => self.admin,
            System::Graph => self.graph,
            _ => self.clients(system),
        }
    }

    /// Sets every address, even for systems that are not started, so that a test never connects to a
    /// developer's Seawall on the default ports.
    fn configuration(&self, routes: &[Route], peers: &[SocketAddr]) -> String {
        let Ports { registry, balancer, admin, links, chat, graph, resp, feed, ranker } = self;
        let mut peers = peers.iter().map(|peer| format!("\"{peer}\""));
        let listen = peers.next().unwrap_or_else(|| "\"127.0.0.1:0\"".to_owned());
        let join = peers.collect::<Vec<_>>().join(", ");
        let mut text = format!(
            "[discovery]\nregistry = [\"{registry}\"]\n\n[registry]\nlisten = \"{registry}\"\ncluster = {{ listen = {listen}, join = [{join}] }}\n\n\
             [links]\nlisten = \"{links}\"\n\n[chat]\nlisten = \"{chat}\"\n\n\
             [graph]\nlisten = \"{graph}\"\nresp_listen = \"{resp}\"\n\n\
             [feed]\nlisten = \"{feed}\"\nranker_listen = \"{ranker}\"\n\n[balancer]\nlisten = \"{balancer}\"\n\n\
             [balancer.admin]\nlisten = \"{admin}\"\n"
        );
        for Route { host, backends } in routes {
            let backends: Vec<_> = backends.iter().map(|backend| format!("\"{backend}\"")).collect();
            let backends = backends.join(", ");
            text += &format!("\n[[balancer.route]]\nhost = \"{host}\"\nbackends = [{backends}]\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_is_valid_toml_with_every_address() {
        let ports = Ports::find().unwrap();
        let backends = vec!["127.0.0.1:1".parse().unwrap(), "127.0.0.1:2".parse().unwrap()];
        let route = Route { host: "bench.test".to_owned(), backends: backends.clone() };
        let text = ports.configuration(&[route], &backends);
        let table: toml::Table = text.parse().unwrap();
        assert_eq!(table["links"]["listen"].as_str(), Some(ports.links.to_string().as_str()));
        assert_eq!(table["balancer"]["admin"]["listen"].as_str(), Some(ports.admin.to_string().as_str()));
        let cluster = &table["registry"]["cluster"];
        assert_eq!(cluster["listen"].as_str(), Some("127.0.0.1:1"));
        assert_eq!(cluster["join"][0].as_str(), Some("127.0.0.1:2"));
        let route = &table["balancer"]["route"][0];
        assert_eq!(route["host"].as_str(), Some("bench.test"));
        assert_eq!(route["backends"][1].as_str(), Some("127.0.0.1:2"));
    }
}
