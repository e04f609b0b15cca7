//! Several datacenters in one process, each behind a proxy that can delay or silence it.

mod agent;
mod discovery;
mod hosts;
mod lookups;
mod requests;

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_net::host::Running;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_registry::Config;
use seawall_registry::dns::Listen;
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::http::{self, Response};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::harness::deps;

pub(crate) struct Datacenter {
    pub(crate) addr: SocketAddr,
    dns: SocketAddr,
    /// How the other datacenters reach it.
    proxy: Proxy,
    config: watch::Sender<Arc<Config>>,
    running: Running,
    dir: TempDir,
}

/// Starts a datacenter for each name, gives all of them the same list, and waits until each follows the others.
pub(crate) async fn federate<const N: usize>(names: [&str; N]) -> [Datacenter; N] {
    let mut all = Vec::new();
    for name in names {
        all.push(Datacenter::start(name, Node::default(), |_| {}).await);
    }
    let list: Vec<_> = names.into_iter().zip(&all).collect();
    all.iter().for_each(|datacenter| datacenter.set_peers(&list));
    for datacenter in &all {
        for name in names.into_iter().filter(|name| *name != datacenter.config.borrow().datacenter) {
            datacenter.wait_for_status(name, "", |status| status["Status"] == "up").await;
        }
    }
    all.try_into().ok().unwrap()
}

impl Datacenter {
    async fn start(name: &str, node: Node, change: impl FnOnce(&mut Config)) -> Datacenter {
        let (dir, any_port) = (tempfile::tempdir().unwrap(), "127.0.0.1:0".parse().unwrap());
        let mut config = Config { listen: any_port, datacenter: name.into(), ..Config::default() };
        (config.cluster.listen, config.dns.listen) = (any_port, Listen::Address(any_port));
        change(&mut config);
        let (mut deps, updates) =
            (deps(dir.path(), config.clone()), watch::Sender::new(Arc::new(config.clone())));
        deps.config = updates.subscribe();
        deps.host.listeners = Listeners::for_node(Exposure::default(), node);
        let clock = deps.host.clock.clone();
        let running = seawall_registry::start(config, deps).await.unwrap();
        let (addr, dns) = (running.endpoints[0].addr, running.endpoints.last().unwrap().addr);
        Datacenter {
            addr,
            dns,
            proxy: Proxy::start(addr, 1, clock).await.unwrap(),
            config: updates,
            running,
            dir,
        }
    }

    fn reload(&self, change: impl FnOnce(&mut Config)) {
        self.config.send_modify(|config| change(Arc::make_mut(config)));
    }

    /// A name may be repeated.
    fn set_peers(&self, peers: &[(&str, &Datacenter)]) {
        self.reload(|config| {
            config.federation.datacenters.clear();
            for (name, peer) in peers {
                let servers = config.federation.datacenters.entry((*name).to_owned()).or_default();
                servers.push(peer.proxy.address().to_string());
            }
        });
    }

    /// Holds the data back instead of dropping it, because TCP would send it again.
    fn silence(&self) {
        self.proxy.set(Stream::Up, Toxic::Cut);
        self.proxy.set(Stream::Down, Toxic::Cut);
    }

    async fn call(&self, method: &str, path: &str, token: &str, body: &str) -> Response {
        let header = if token.is_empty() { String::new() } else { format!("X-Consul-Token: {token}\r\n") };
        http::request(self.addr, method, path, &header, body.as_bytes()).await
    }

    async fn get(&self, path: &str) -> Response {
        self.call("GET", path, "", "").await
    }

    /// Registers or updates an instance of `service`.
    async fn register(&self, service: &str, address: &str, status: &str) {
        let instance = json!({
            "Node": address, "Address": address,
            "Service": {"Service": service, "Port": 80, "TaggedAddresses": {"wan": {"Address": address, "Port": 443}}},
            "Check": {"Name": "alive", "CheckID": service, "ServiceID": service, "Status": status},
        });
        assert_eq!(self.call("PUT", "/v1/catalog/register", "", &instance.to_string()).await.text(), "true");
    }

    /// Waits for the entry of `peer` in `/v1/federation/datacenters`, which is `null` if there is none.
    async fn wait_for_status(&self, peer: &str, token: &str, is_ready: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        eventually(&format!("the status of {peer}"), async || {
            let all = self.call("GET", "/v1/federation/datacenters", token, "").await.json();
            status =
                all.as_array().unwrap().iter().find(|one| one["Name"] == peer).cloned().unwrap_or_default();
            is_ready(&status)
        })
        .await;
        status
    }

    async fn metric(&self, name: &str) -> Option<f64> {
        let (page, prefix) = (self.get("/metrics").await, format!("seawall_registry_{name} "));
        page.text().lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }
}
