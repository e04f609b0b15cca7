//! Drill: all registry servers lose power, and the services on two agents keep finding each other.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use http::Method;
use seawall_policy::Mono;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network};
use serde_json::{Value as Json, json};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use super::setup::REGISTRY_PORT;
use super::{POLL_INTERVAL, api, logs};
use crate::scenario::traffic::Traffic;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const NAMES: [&str; 5] = ["server1", "server2", "server3", "web", "api"];
/// The other hosts run an agent, and a service with the host's name.
const SERVERS: usize = 3;
const DNS_PORT: u16 = 8600;
const TOKEN: &str = "token-of-the-agent-outage-drill";
/// A resolver's timeout.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Not a target: it only keeps a broken build from hanging the drill.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Longer than an agent's TTL on the servers.
const SETTLE_TIME: Duration = Duration::from_secs(12);

const FAILED_HTTP: &str = "failed HTTP lookups";
const FAILED_DNS: &str = "failed DNS lookups";
const LOOKUPS: &str = "lookups";
const SLOWEST: &str = "slowest lookup";
const CONSISTENT: &str = "time until consistent";
const FAILED_AGENTS: &str = "agents marked failed";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "agents-without-servers",
    title: "all three registry servers lose power for 10 minutes, and one of two agents is killed meanwhile",
    promise: "services keep finding each other through their agents, by HTTP and DNS; within 15 s of the servers' \
              return the catalog has what changed meanwhile, and no agent is marked failed",
    targets: &[
        Target::at_most(FAILED_HTTP, 0.0, "lookups", "the agent has the last response"),
        Target::at_most(FAILED_DNS, 0.0, "lookups", "the agent has the last response"),
        Target::at_most(SLOWEST, 4.0, "s", "the first lookup waits 3 s for the silent servers"),
        Target::at_most(CONSISTENT, 15.0, "s", "an election, then each agent's next heartbeat"),
        Target::at_most(FAILED_AGENTS, 0.0, "agents", "a new leader gives every agent a full TTL"),
        Target::informational(LOOKUPS, "lookups", "while the servers were down"),
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Cache),
        breaks: &[FAILED_HTTP, FAILED_DNS],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let network = Network::create_in(&logs::unused_dir(&ctx.dir), &NAMES)?;
    let drill = Drill { ctx, servers: &network.hosts()[..SERVERS], agents: &network.hosts()[SERVERS..] };
    let result = drill.agents[0].enter(|| crate::block_on(drill.script()))?;
    result.map_err(DrillError::setup("start a runtime"))?.map_err(|error| match logs::keep(network.hosts()) {
        Some(logs) => DrillError::WithLogs { logs, source: Box::new(error) },
        None => error,
    })
}

struct Drill<'a> {
    ctx: &'a RunContext,
    servers: &'a [Host],
    agents: &'a [Host],
}

impl Drill<'_> {
    async fn script(&self) -> Result<Repeat, DrillError> {
        let (clock, [web, api]) = (&self.ctx.clock, [&self.agents[0], &self.agents[1]]);
        let (mut repeat, started) = (Repeat::new(self.ctx.seed), clock.now());
        let mut processes: Vec<_> =
            self.servers.iter().chain(self.agents).map(|host| self.start(host)).collect::<Result<_, _>>()?;
        for (agent, service) in [(web, "web"), (api, "api"), (api, "old")] {
            self.require("an agent did not start", || register(agent, service)).await?;
        }
        self.require("the services were not registered", || self.is_catalog(&["api", "old", "web"])).await?;
        for (from, to) in [(web, api), (api, web)] {
            self.require("a lookup failed", || finds_by_http(from, to) && finds_by_dns(from, to)).await?;
        }
        let alive = self.agents.iter().map(|agent| self.node_check(agent)).collect::<Vec<_>>();

        let (lost_at, outage) =
            (clock.now(), Duration::from_secs(if self.ctx.options.quick { 30 } else { 600 }));
        let mut events = vec![(lost_at, "the servers lose power".to_owned())];
        self.servers.iter().try_for_each(Host::power_off)?;
        let mut tally = Tally::default();
        self.look_up_until(lost_at + outage / 2, &mut tally).await;

        events
            .push((clock.now(), "the agent of api is killed and started; old is replaced by new".to_owned()));
        drop(processes.pop());
        processes.push(self.start(api)?);
        self.require("the agent did not restart", || register(api, "new")).await?;
        let deregister =
            || call(api, Ipv4Addr::LOCALHOST, Method::PUT, "/v1/agent/service/deregister/old", &Json::Null);
        self.require("the agent refused a deregistration", || deregister().is_some()).await?;
        self.look_up_until(lost_at + outage, &mut tally).await;

        let back_at = clock.now();
        events.push((back_at, "the servers boot".to_owned()));
        for server in self.servers {
            server.power_on()?;
            processes.push(self.start(server)?);
        }
        let sees_new =
            || lookup(web, "/v1/catalog/service/new").is_some_and(|found| found[0]["Node"] == "api");
        let is_consistent = self.wait_until(|| self.is_catalog(&["api", "new", "web"]) && sees_new()).await;
        repeat.record(CONSISTENT, Value::seconds(is_consistent.then(|| clock.now().since(back_at))));
        sleep(SETTLE_TIME).await;
        // The check's index shows even a failure that is over.
        let failed = self
            .agents
            .iter()
            .zip(alive)
            .filter(|(agent, before)| before.is_none() || self.node_check(agent) != *before);
        repeat.record(FAILED_AGENTS, Value::Measured(failed.count() as f64));
        for (name, count) in
            [(FAILED_HTTP, tally.failed[0]), (FAILED_DNS, tally.failed[1]), (LOOKUPS, tally.lookups)]
        {
            repeat.record(name, Value::Measured(count.into()));
        }
        repeat.record(SLOWEST, Value::seconds(Some(tally.slowest)));
        repeat.add_events(started, events);
        Ok(repeat)
    }

    fn start(&self, host: &Host) -> Result<Process, DrillError> {
        let peers = |port: u16| {
            self.servers.iter().map(|server| format!("{}:{port}", server.ip())).collect::<Vec<_>>()
        };
        let [token, config, data] =
            ["token", "seawall.toml", "data"].map(|name| host.dir().join(name).display().to_string());
        let cache_max = if self.ctx.options.without.contains(&Mechanism::Cache) { "0B" } else { "64MiB" };
        let name = host.name();
        let (system, text) = if self.servers.iter().any(|server| server.name() == name) {
            let cluster = format!(
                "{{ listen = '0.0.0.0:8300', join = {:?}, key_file = {token:?}, election = '500ms' }}",
                peers(8300)
            );
            let registry = format!(
                "{{ listen = '0.0.0.0:{REGISTRY_PORT}', node_name = '{name}', cluster = {cluster} }}"
            );
            (
                "registry",
                format!("exposure = {{ insecure = true, token_file = {token:?} }}\nregistry = {registry}"),
            )
        } else {
            let keys = format!("node_name = '{name}', token_file = {token:?}, cache_max = '{cache_max}'");
            ("agent", format!("agent = {{ servers = {:?}, {keys} }}", peers(REGISTRY_PORT)))
        };
        let written = std::fs::write(&token, TOKEN).and_then(|()| std::fs::write(&config, text));
        written.map_err(DrillError::setup("write the configuration"))?;
        Ok(host.start(
            "seawall",
            &self.ctx.options.binary,
            &["up", system, "--config", &config, "--data", &data],
        )?)
    }

    async fn look_up_until(&self, end: Mono, tally: &mut Tally) {
        let (clock, [web, api]) = (&self.ctx.clock, [&self.agents[0], &self.agents[1]]);
        while clock.now() < end {
            for (from, to) in [(web, api), (api, web)] {
                for (finds, failed) in [finds_by_http, finds_by_dns].into_iter().zip(&mut tally.failed) {
                    let started = clock.now();
                    *failed += u32::from(!finds(from, to));
                    tally.lookups += 1;
                    tally.slowest = tally.slowest.max(clock.now().since(started));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn read_server(&self, path: &str) -> Option<Json> {
        call(&self.agents[0], self.servers[0].ip(), Method::GET, path, &Json::Null)
    }

    /// Whether the servers have exactly these services besides their own.
    fn is_catalog(&self, services: &[&str]) -> bool {
        let Some(Json::Object(all)) = self.read_server("/v1/catalog/services") else { return false };
        all.keys().filter(|name| !matches!(name.as_str(), "consul" | "registry")).eq(services)
    }

    fn node_check(&self, agent: &Host) -> Option<Json> {
        let checks = self.read_server(&format!("/v1/health/node/{}", agent.name()))?;
        checks.as_array()?.iter().find(|check| check["CheckID"] == "serfHealth").cloned()
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) -> bool {
        let deadline = self.ctx.clock.now() + WAIT_MAX;
        while !condition() {
            if self.ctx.clock.now() > deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    async fn require(&self, problem: &str, condition: impl Fn() -> bool) -> Result<(), DrillError> {
        self.wait_until(condition)
            .await
            .then_some(())
            .ok_or_else(|| DrillError::not_serving(problem, WAIT_MAX))
    }
}

#[derive(Default)]
struct Tally {
    lookups: u32,
    /// By HTTP, and by DNS.
    failed: [u32; 2],
    slowest: Duration,
}

/// Sends a request from `host`. Returns the body of a successful response. Blocks.
fn call(host: &Host, ip: Ipv4Addr, method: Method, path: &str, body: &Json) -> Option<Json> {
    let mut request = api::request(method, path, body);
    request.headers_mut().insert(http::header::HOST, http::HeaderValue::from_static("localhost"));
    let send = || {
        let mut client = Traffic::connect(SocketAddr::from((ip, REGISTRY_PORT)));
        crate::block_on(client.send(request, LOOKUP_TIMEOUT)).ok()?.ok()
    };
    api::parse(&host.enter(send).ok()??).ok()
}

fn lookup(agent: &Host, path: &str) -> Option<Json> {
    call(agent, Ipv4Addr::LOCALHOST, Method::GET, path, &Json::Null)
}

/// Registers without an address.
fn register(agent: &Host, service: &str) -> bool {
    let body = json!({ "Name": service, "Port": 80, "Check": { "TTL": "1h", "Status": "passing" } });
    call(agent, Ipv4Addr::LOCALHOST, Method::PUT, "/v1/agent/service/register", &body).is_some()
}

fn finds_by_http(from: &Host, to: &Host) -> bool {
    let found = lookup(from, &format!("/v1/health/service/{}?passing", to.name()));
    found.is_some_and(|found| found[0]["Node"]["Address"] == to.ip().to_string())
}

fn finds_by_dns(from: &Host, to: &Host) -> bool {
    // A header with one question, the name, and type A in class IN.
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in [to.name(), "service", "consul", ""] {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 1, 0, 1]);
    let exchange = async {
        let (socket, mut response) = (UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.ok()?, [0; 512]);
        socket.send_to(&query, (Ipv4Addr::LOCALHOST, DNS_PORT)).await.ok()?;
        let len = timeout(LOOKUP_TIMEOUT, socket.recv(&mut response)).await.ok()?.ok()?;
        // The only record ends with its address.
        Some(response[..len].ends_with(&to.ip().octets()))
    };
    matches!(from.enter(|| crate::block_on(exchange)), Ok(Ok(Some(true))))
}
