//! Drill: a zone's heartbeats are silently dropped while its instances keep serving; later they really die.
//!
//! The registry runs in mode `full` with a short window. The zone's clients reach it through a proxy that discards
//! their requests. Each instance is a listening port, and killing it closes the port.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use seawall_rig::client::Client;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fleet::{ClusterOptions, RegistryCluster};
use super::{Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value};

const EVICTED: &str = "live instances evicted";
const UNMARKED: &str = "silent and not marked";
const ONE_DEAD: &str = "one dead instance listed for";
const ZONE_DEAD: &str = "the dead zone listed for";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-self-preservation",
    title: "the heartbeats of a zone are silently dropped; then one instance elsewhere dies, and then the zone",
    promise: "live instances stay listed and are marked stale; dead ones are evicted without an operator",
    targets: &[
        Target::at_most(
            EVICTED,
            0.0,
            "instances",
            "30 % of the heartbeats stop, but the instances still serve",
        ),
        Target::at_most(UNMARKED, 0.0, "instances", "clients can tell a kept instance from a fresh one"),
        Target::at_most(ONE_DEAD, 4.0, "s", "its TTL of 3 s and its interval of 1 s"),
        Target::at_most(ZONE_DEAD, 15.0, "s", "probes find the ports closed; 15 % go per window of 1 s"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Preservation), breaks: &[EVICTED] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

const INSTANCES: usize = 70;
/// The instances whose heartbeats are dropped.
const ZONE: Range<usize> = 0..21;
const VICTIM: usize = INSTANCES - 1;
const INTERVAL: Duration = Duration::from_secs(1);
const TTL: &str = "3s";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Far less than the maximum hold, so only probes can evict the zone in time.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mode = if ctx.options.without.contains(&Mechanism::Preservation) { "off" } else { "full" };
    let section = format!("\n[registry.self_preservation]\nmode = \"{mode}\"\nwindow = \"1s\"\n");
    let cluster = RegistryCluster::start_configured(&ctx, 3, ClusterOptions::default(), &section).await?;
    let (server, clock) = (cluster.addresses()[0], &ctx.clock);
    let link =
        Proxy::start(server, ctx.seed, clock.clone()).await.map_err(DrillError::setup("start a proxy"))?;
    let mut instances = Vec::new();
    for number in 0..INSTANCES {
        instances.push(
            start_instance(number, if ZONE.contains(&number) { link.address() } else { server }).await?,
        );
    }
    sleep(3 * INTERVAL).await;

    let mut observer = Observer {
        client: Client::new(server, REQUEST_TIMEOUT),
        ctx: &ctx,
        evicted: BTreeSet::new(),
        stale: 0,
    };
    let started = clock.now();
    link.set(Stream::Up, Toxic::Timeout { after: Duration::ZERO });
    let phase = Duration::from_secs(if ctx.options.quick { 6 } else { 60 });
    observer.watch(phase, |_| false).await;

    let one_killed = clock.now();
    instances.truncate(VICTIM);
    let one_dead = observer.watch(EVICTION_TIMEOUT, |evicted| evicted.contains(&VICTIM)).await;
    let evicted = observer.evicted.iter().filter(|number| **number != VICTIM).count();
    let unmarked =
        ZONE.filter(|number| !observer.evicted.contains(number)).count().saturating_sub(observer.stale);

    let zone_killed = clock.now();
    instances.drain(ZONE);
    let zone_dead =
        observer.watch(EVICTION_TIMEOUT, |evicted| ZONE.into_iter().all(|n| evicted.contains(&n))).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(EVICTED, Value::Measured(evicted as f64));
    repeat.record(UNMARKED, Value::Measured(unmarked as f64));
    repeat.record(ONE_DEAD, Value::seconds(one_dead));
    repeat.record(ZONE_DEAD, Value::seconds(zone_dead));
    let events = [
        (started, "dropped the heartbeats of zone a"),
        (one_killed, "killed one instance in zone b"),
        (zone_killed, "killed zone a"),
    ];
    repeat.add_events(started, events.map(|(at, event)| (at, event.to_owned())));
    Ok(repeat)
}

/// Registers an instance and sends its heartbeats. Dropping the result kills it.
async fn start_instance(number: usize, registry: SocketAddr) -> Result<JoinSet<()>, DrillError> {
    let bind =
        async { TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.and_then(|it| Ok((it.local_addr()?, it))) };
    let (addr, listener) = bind.await.map_err(DrillError::setup("listen on a port"))?;
    let body = json!({
        "Name": "web",
        "ID": number.to_string(),
        "Address": addr.ip(),
        "Port": addr.port(),
        "Meta": {"zone": if ZONE.contains(&number) { "a" } else { "b" }},
        "Check": {"TTL": TTL, "Status": "passing"},
    });
    let mut client = Client::new(registry, REQUEST_TIMEOUT);
    let registered = send(&mut client, Method::PUT, "/v1/agent/service/register", body.to_string()).await;
    registered.ok_or_else(|| DrillError::not_serving("an instance was not registered", REQUEST_TIMEOUT))?;
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { while listener.accept().await.is_ok() {} });
    tasks.spawn(async move {
        let path = format!("/v1/agent/check/pass/service:{number}");
        loop {
            sleep(INTERVAL).await;
            send(&mut client, Method::PUT, &path, String::new()).await;
        }
    });
    Ok(tasks)
}

struct Observer<'a> {
    client: Client,
    ctx: &'a RunContext,
    /// The instances that were ever absent from the passing ones.
    evicted: BTreeSet<usize>,
    /// How many the last response marked stale.
    stale: usize,
}

impl Observer<'_> {
    /// Polls until `is_done`, and returns how long that took; `None` after `timeout`.
    async fn watch(&mut self, timeout: Duration, is_done: fn(&BTreeSet<usize>) -> bool) -> Option<Duration> {
        let start = self.ctx.clock.now();
        while self.ctx.clock.now().since(start) < timeout {
            self.poll().await;
            if is_done(&self.evicted) {
                return Some(self.ctx.clock.now().since(start));
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn poll(&mut self) -> Option<()> {
        let body =
            send(&mut self.client, Method::GET, "/v1/health/service/web?passing", String::new()).await?;
        let entries: Vec<serde_json::Value> = serde_json::from_slice(&body).ok()?;
        let listed: BTreeSet<usize> =
            entries.iter().filter_map(|entry| entry["Service"]["ID"].as_str()?.parse().ok()).collect();
        self.evicted.extend((0..INSTANCES).filter(|number| !listed.contains(number)));
        let checks = entries.iter().filter_map(|entry| entry["Checks"].as_array()).flatten();
        let outputs = checks.filter_map(|check| check["Output"].as_str());
        self.stale = outputs.filter(|output| output.starts_with("self-preservation")).count();
        Some(())
    }
}

/// The body of a successful response.
async fn send(client: &mut Client, method: Method, path: &str, body: String) -> Option<Bytes> {
    let request = Request::builder().method(method).uri(path).header("host", "registry");
    let response = client.send(request.body(Full::new(body.into())).ok()?, REQUEST_TIMEOUT).await.ok()?;
    response.status().is_success().then(|| response.into_body())
}
