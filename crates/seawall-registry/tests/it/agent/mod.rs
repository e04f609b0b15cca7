//! Agents with a real server.

mod files;
mod model;
mod reads;
mod sync;
mod tokens;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use seawall_net::host::Running;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_net::telemetry::Scope;
use seawall_registry::{Config, agent};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::{self, Response};
use seawall_testkit::wait::eventually;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{HANG, deps};

/// A server or an agent. Its port stays bound while it is stopped, so to its clients it is silent.
struct Process {
    addr: SocketAddr,
    running: Running,
    metrics: Scope,
    listeners: Listeners,
    clock: Arc<TestClock>,
    /// `None` for a server.
    agent: Option<agent::Config>,
    dir: TempDir,
}

fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

async fn launch(
    dir: &Path,
    listeners: &Listeners,
    clock: Arc<TestClock>,
    agent: Option<agent::Config>,
) -> (Running, Scope) {
    let mut config = Config { listen: any_port(), instances_max: 300, ..Config::default() };
    config.cluster.listen = any_port();
    let mut deps = deps(dir, agent.clone().unwrap_or_default());
    // The seed decides the ids of a new log.
    deps.host.seed = xxhash_rust::xxh3::xxh3_64(dir.as_os_str().as_encoded_bytes());
    deps.host.listeners = listeners.clone();
    deps.host.clock = clock;
    let metrics = deps.host.metrics.clone();
    let running = match agent {
        Some(agent) => agent::start(agent, config, deps).await.unwrap(),
        None => {
            let deps = seawall_cluster::Deps { host: deps.host, ..crate::harness::deps(dir, config.clone()) };
            seawall_registry::start(config, deps).await.unwrap()
        }
    };
    (running, metrics)
}

impl Process {
    async fn start(node: Node, agent: Option<agent::Config>) -> Process {
        let (dir, listeners) = (tempfile::tempdir().unwrap(), Listeners::for_node(Exposure::default(), node));
        let clock = TestClock::new();
        let (running, metrics) = launch(dir.path(), &listeners, clock.clone(), agent.clone()).await;
        Process { addr: running.endpoints[0].addr, running, metrics, listeners, clock, agent, dir }
    }

    async fn server() -> Process {
        Process::start(Node::default(), None).await
    }

    fn agent_config(&self, name: &str) -> agent::Config {
        let servers = vec![self.addr.to_string()];
        agent::Config { servers, listen: any_port(), node_name: name.into(), ..agent::Config::default() }
    }

    /// Starts an agent of this server, and waits until it is in sync.
    async fn agent(&self, name: &str) -> Process {
        let agent = Process::start(Node::default(), Some(self.agent_config(name))).await;
        agent.wait_for_metric("in_sync", 1).await;
        agent
    }

    async fn stop(&self) {
        self.running.stop(std::time::Duration::from_secs(1));
        tokio::time::timeout(HANG, self.running.ended()).await.unwrap();
    }

    async fn start_again(&mut self) {
        (self.running, self.metrics) =
            launch(self.dir.path(), &self.listeners, self.clock.clone(), self.agent.clone()).await;
        assert_eq!(self.running.endpoints[0].addr, self.addr);
    }

    /// `headers` are whole lines.
    async fn call(&self, method: &str, path: &str, headers: &str, body: &str) -> Response {
        http::request(self.addr, method, path, headers, body.as_bytes()).await
    }

    async fn get(&self, path: &str) -> Response {
        self.call("GET", path, "", "").await
    }

    async fn put(&self, path: &str, body: &str) -> Response {
        let response = self.call("PUT", path, "", body).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response
    }

    /// Registers an instance of `web` with a passing TTL check and no address.
    async fn register_web(&self, id: &str) {
        let body =
            format!(r#"{{"Name":"web","ID":"{id}","Port":80,"Check":{{"TTL":"1h","Status":"passing"}}}}"#);
        self.put("/v1/agent/service/register", &body).await;
    }

    /// Waits until the values at `pointer` in the list at `path` are `expected`.
    async fn wait_for(&self, path: &str, pointer: &str, expected: &[&str]) {
        let what = format!("{path} has {expected:?}");
        eventually(&what, async || {
            column(&self.get(path).await, pointer).is_some_and(|found| found == expected)
        })
        .await;
    }

    async fn wait_for_web(&self, ids: &[&str]) {
        self.wait_for(PASSING, "/Service/ID", ids).await;
    }

    fn metric(&self, name: &str) -> u64 {
        let (text, prefix) = (self.metrics.encode(), format!("seawall_registry_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }

    async fn wait_for_metric(&self, name: &str, value: u64) {
        eventually(&format!("{name} is {value}"), async || self.metric(name) == value).await;
    }

    async fn wait_for_state(&self, part: &str) {
        eventually(part, async || self.running.state.borrow().to_string().contains(part)).await;
    }
}

const PASSING: &str = "/v1/health/service/web?passing";

fn column(response: &Response, pointer: &str) -> Option<Vec<String>> {
    let list: Vec<Value> = serde_json::from_str(response.text()).ok()?;
    list.iter().map(|item| Some(item.pointer(pointer)?.as_str()?.to_owned())).collect()
}
