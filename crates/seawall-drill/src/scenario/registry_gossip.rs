//! Drill: how long a change takes to reach every node of a large gossip cluster.
//!
//! Each node is a process with the default interval and the cluster key. A step ends when the last node has been seen
//! with the expected catalog, so its time includes one pass of polling.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use seawall_rig::client::Client;
use seawall_rig::fault::process::{Process, free_ports};
use tokio::time::sleep;

use super::fleet::spec;
use super::{
    Control, DrillError, Mechanism, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target, Value,
};

const ONE: &str = "one registration";
const ALL: &str = "one at every node";
const REMOVAL: &str = "deregistration elsewhere";
const JOIN: &str = "a new node joins";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-gossip",
    title: "registrations at 100 gossip nodes (10 with --quick)",
    promise: "every node serves a change within 5 s",
    targets: &[
        Target::at_most(ONE, 5.0, "s", "until every node serves it"),
        Target::at_most(ALL, 5.0, "s", "from the last acknowledgement until every node serves all"),
        Target::at_most(REMOVAL, 5.0, "s", "until no node serves it"),
        Target::informational(JOIN, "s", "from its start until it serves the whole catalog"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Gossip), breaks: &[ONE] }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// A step that takes longer has failed.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);

struct Node {
    process: Process,
    client: Client,
}

impl Node {
    /// `ports` has the HTTP and the gossip port of every node. The first node is the seed.
    fn start(ctx: &RunContext, ports: &[u16], number: usize) -> Result<Node, DrillError> {
        let at = |position: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[position]));
        let (name, listen, peer, seed) =
            (format!("registry-{number}"), at(2 * number), at(2 * number + 1), at(1));
        let key = ctx.dir.join("cluster.key");
        let config = format!(
            "[registry]\nmode = \"gossip\"\nlisten = \"{listen}\"\n\n\
             [registry.cluster]\nlisten = \"{peer}\"\njoin = [\"{seed}\"]\nkey_file = {key:?}\n"
        );
        let is_slow = ctx.options.without.contains(&Mechanism::Gossip);
        let set: &[&str] = if is_slow { &["registry.gossip.interval=30s"] } else { &[] };
        let spec = spec(ctx, &name, &["registry"], &format!("{name}-data"), &config, set)?;
        Ok(Node { process: Process::start(&spec)?, client: Client::new(listen, REQUEST_TIMEOUT) })
    }

    async fn call(&mut self, method: Method, path: &str, body: String) -> Option<Bytes> {
        let request =
            Request::builder().method(method).uri(path).header("host", self.client.addr().to_string());
        let response = self.client.send(request.body(Full::from(body)).ok()?, REQUEST_TIMEOUT).await.ok()?;
        response.status().is_success().then(|| response.into_body())
    }

    /// Each instance is a service of its own, so that the short list of names shows them all.
    async fn register(&mut self, name: &str) {
        let body = format!(
            r#"{{"Name":"{name}","ID":"{name}-1","Address":"127.0.0.1","Port":80,"Check":{{"TTL":"1h"}}}}"#
        );
        self.call(Method::PUT, "/v1/agent/service/register", body).await;
    }

    async fn count(&mut self) -> Option<usize> {
        let body = self.call(Method::GET, "/v1/catalog/services", String::new()).await?;
        Some(serde_json::from_slice::<serde_json::Value>(&body).ok()?.as_object()?.len())
    }
}

/// The time until every node lists `services` names.
async fn converge(ctx: &RunContext, nodes: &mut [Node], services: usize) -> Option<Duration> {
    let start = ctx.clock.now();
    let waiting = async {
        for node in nodes {
            while node.count().await != Some(services) {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    tokio::time::timeout(STEP_TIMEOUT, waiting).await.ok().map(|()| ctx.clock.now().since(start))
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let count = if ctx.options.quick { 10 } else { 100 };
    let ports = free_ports(2 * (count + 1)).map_err(DrillError::setup("find free ports"))?;
    std::fs::create_dir_all(&ctx.dir)
        .and_then(|()| std::fs::write(ctx.dir.join("cluster.key"), format!("drill-{:032x}", ctx.seed)))
        .map_err(DrillError::setup("write the cluster key"))?;
    let mut nodes = Vec::new();
    for number in 0..count {
        let mut node = Node::start(&ctx, &ports, number)?;
        if number == 0 {
            node.process.wait_ready(node.client.addr(), READY_TIMEOUT).await?;
        }
        nodes.push(node);
    }
    for node in &mut nodes {
        node.process.wait_ready(node.client.addr(), READY_TIMEOUT).await?;
    }
    let mut repeat = Repeat::new(ctx.seed);
    nodes[count - 1].register("first").await;
    repeat.record(ONE, Value::seconds(converge(&ctx, &mut nodes, 1).await));
    for (number, node) in nodes.iter_mut().enumerate() {
        node.register(&format!("service{number}")).await;
    }
    repeat.record(ALL, Value::seconds(converge(&ctx, &mut nodes, count + 1).await));
    nodes[1].call(Method::PUT, "/v1/agent/service/deregister/first-1", String::new()).await;
    repeat.record(REMOVAL, Value::seconds(converge(&ctx, &mut nodes, count).await));
    let mut joiner = [Node::start(&ctx, &ports, count)?];
    repeat.record(JOIN, Value::seconds(converge(&ctx, &mut joiner, count).await));
    Ok(repeat)
}
