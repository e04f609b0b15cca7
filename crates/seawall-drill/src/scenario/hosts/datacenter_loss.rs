//! Drill: a whole datacenter goes silent, and later returns.
//!
//! Each of three hosts is a datacenter with one registry server. `near` and `far` each have an instance of `web`, and
//! `home` has none; it reaches `far` with a delay. Clients look `web` up at `home`. The balancer on the fourth host,
//! `edge`, has `near` as its local registry, so it loses that too.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Request, Response};
use http_body_util::Full;
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::fault::{Stream, Toxic};
use seawall_rig::hosts::{Host, Network, Relay};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::api::{get, parse, request};
use super::dns_clients::resolve_without_timeout;
use super::setup::REGISTRY_PORT;
use super::{POLL_INTERVAL, logs};
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const DNS_PORT: u16 = 8600;
const BALANCER_PORT: u16 = 8080;
pub(super) const WEB_PORT: u16 = 3000;
const RELAY_PORT: u16 = 18500;
const FAR_DELAY: Duration = Duration::from_millis(100);
/// The rig is a private network.
const TOKEN: &str = "a-token-for-the-drill-0123456789";
/// In seconds.
const RTO: f64 = 30.0;
/// In seconds: a request that was sent into the silence times out, and the next follows within 2 s.
const RETURN_MAX: f64 = 10.0;
const WAIT_MAX: Duration = Duration::from_secs(35);
/// A look-up has moved once it gives the same datacenter this many times in a row.
const STEADY: u32 = 10;

#[derive(Clone, Copy)]
enum Client {
    Query,
    Dns,
    Balancer,
    Edge,
}

/// Each client with its measures after the loss and after the return.
const CLIENTS: [(Client, &str, &str); 4] = [
    (Client::Query, "prepared query falls back", "prepared query returns"),
    (Client::Dns, "DNS falls back", "DNS returns"),
    (Client::Balancer, "balancer falls back", "balancer returns"),
    (Client::Edge, "balancer without a registry falls back", "balancer without a registry returns"),
];

const fn falls_back(client: usize) -> Target {
    Target::at_most(CLIENTS[client].1, RTO, "s", "from the loss until it leads to the next datacenter")
}

const fn returns(client: usize) -> Target {
    Target::at_most(
        CLIENTS[client].2,
        RETURN_MAX,
        "s",
        "from the return until it leads to the nearest datacenter",
    )
}

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "datacenter-loss",
    title: "the nearest of two other datacenters goes silent, and returns",
    promise: "prepared queries, DNS and balancers fall back to the next datacenter within 30 s (RTO), and return",
    targets: &[
        falls_back(0),
        falls_back(1),
        falls_back(2),
        falls_back(3),
        returns(0),
        returns(1),
        returns(2),
        returns(3),
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Fallback),
        breaks: &[CLIENTS[0].1, CLIENTS[1].1, CLIENTS[2].1, CLIENTS[3].1],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let network = Network::create_in(&logs::unused_dir(&ctx.dir), &["home", "near", "far", "edge"])?;
    let [home, near, far, edge] = std::array::from_fn(|index| &network.hosts()[index]);
    let datacenters = Datacenters { ctx, home, near, far, edge };
    logs::keep_on_error(&network, edge.enter(|| crate::block_on(datacenters.measure()))?)
}

struct Datacenters<'a> {
    ctx: &'a RunContext,
    home: &'a Host,
    near: &'a Host,
    far: &'a Host,
    edge: &'a Host,
}

impl Datacenters<'_> {
    async fn measure(&self) -> Result<Repeat, DrillError> {
        let Datacenters { ctx, home, near, far, edge } = *self;
        let relay =
            Relay::start(far, RELAY_PORT, (far.ip(), REGISTRY_PORT).into(), ctx.seed, ctx.clock.clone())?;
        relay.proxy().set(Stream::Down, Toxic::Latency { delay: FAR_DELAY, jitter: Duration::ZERO });
        let _processes = [
            self.start(home, &["registry", "balancer"], home)?,
            self.start(near, &["registry"], near)?,
            self.start(far, &["registry"], far)?,
            self.start(edge, &["balancer"], near)?,
        ];
        let _backends = start_web(&[near, far])?;
        for host in [near, far] {
            let instance = json!({"Name": "web", "Address": host.ip(), "Port": WEB_PORT});
            write(host, Method::PUT, "/v1/agent/service/register", &instance).await?;
        }
        let query = json!({"Name": "web", "Service": {"Service": "web", "Failover": {"NearestN": 2}}});
        write(home, Method::POST, "/v1/query", &query).await?;
        if self.time_until(near).await.contains(&None) {
            return Err(DrillError::not_serving("not every look-up led to the nearest datacenter", WAIT_MAX));
        }

        let (mut repeat, lost_at) = (Repeat::new(ctx.seed), ctx.clock.now());
        near.silence()?;
        for ((_, measure, _), time) in CLIENTS.into_iter().zip(self.time_until(far).await) {
            repeat.record(measure, Value::seconds(time));
        }
        if !ctx.options.quick {
            // Long enough for every pause between retries to reach its limit.
            sleep(Duration::from_secs(60)).await;
        }
        let restored_at = ctx.clock.now();
        near.restore()?;
        for ((_, _, measure), time) in CLIENTS.into_iter().zip(self.time_until(near).await) {
            repeat.record(measure, Value::seconds(time));
        }
        repeat.add_events(
            lost_at,
            [(lost_at, "near goes silent".to_owned()), (restored_at, "near is back".to_owned())],
        );
        Ok(repeat)
    }

    fn start(&self, host: &Host, systems: &[&str], registry: &Host) -> Result<Process, DrillError> {
        let (name, dir, token) = (host.name(), host.dir(), host.dir().join("token"));
        let (far, fallback_registry) = match self.ctx.options.without.contains(&Mechanism::Fallback) {
            true => (String::new(), String::new()),
            false => (format!("datacenters.far = ['far:{RELAY_PORT}']"), format!("'far:{REGISTRY_PORT}'")),
        };
        let fallback_registry = if name == self.edge.name() { &fallback_registry } else { "" };
        let config = format!(
            "up.advertise = '{name}'
            exposure = {{ insecure = true, anonymous_reads = false, token_file = {token:?} }}
            [discovery]
            registry = ['{}:{REGISTRY_PORT}']
            fallback_registry = [{fallback_registry}]
            token_file = {token:?}
            service.web.fallback = true
            [registry]
            listen = '0.0.0.0:{REGISTRY_PORT}'
            datacenter = '{name}'
            dns.listen = '0.0.0.0:{DNS_PORT}'
            [registry.federation]
            token_file = {token:?}
            dns_fallback = ['web']
            datacenters.near = ['near:{REGISTRY_PORT}']
            {far}
            [balancer]
            listen = '0.0.0.0:{BALANCER_PORT}'
            workers = 1
            route = [{{ service = 'web' }}]",
            registry.name()
        );
        let (file, data) = (dir.join("seawall.toml"), dir.join("data"));
        fs::write(&token, TOKEN)
            .and(fs::write(&file, config))
            .map_err(DrillError::setup("write the configuration"))?;
        let (file, data) = (file.to_string_lossy(), data.to_string_lossy());
        let args = [&["up"], systems, &["--config", &file, "--data", &data]].concat();
        Ok(host.start("seawall", &self.ctx.options.binary, &args)?)
    }

    /// For each client, the time until it steadily leads to the instance in `datacenter`.
    async fn time_until(&self, datacenter: &Host) -> Vec<Option<Duration>> {
        let (clock, start) = (&self.ctx.clock, self.ctx.clock.now());
        let wait = async |client| {
            let (mut streak, mut since) = (0, start);
            while streak < STEADY {
                streak = if self.look_up(client).await == Some(datacenter.ip()) { streak + 1 } else { 0 };
                since = if streak == 1 { clock.now() } else { since };
                sleep(POLL_INTERVAL).await;
            }
            since.since(start)
        };
        let times = join_all(CLIENTS.map(|(client, ..)| timeout(WAIT_MAX, wait(client)))).await;
        times.into_iter().map(Result::ok).collect()
    }

    async fn look_up(&self, client: Client) -> Option<Ipv4Addr> {
        let balancer = match client {
            Client::Query => {
                let result = parse(&call(self.home, get("/v1/query/web/execute")).await?).ok()?;
                return result["Nodes"][0]["Service"]["Address"].as_str()?.parse().ok();
            }
            Client::Dns => {
                let answer = resolve_without_timeout((self.home.ip(), DNS_PORT).into(), "web.service.consul");
                let answer = timeout(TIMEOUT, answer).await.ok()??;
                return (answer.addresses == 1).then_some(answer.address);
            }
            Client::Balancer => self.home,
            Client::Edge => self.edge,
        };
        let endpoint = Endpoint::from(SocketAddr::from((balancer.ip(), BALANCER_PORT))).with_host("web");
        let response = Traffic::connect(endpoint).send(get("/"), TIMEOUT).await.ok()?;
        str::from_utf8(response.body()).ok()?.parse().ok()
    }
}

async fn call(registry: &Host, request: Request<Full<Bytes>>) -> Option<Response<Bytes>> {
    let endpoint = Endpoint::from(SocketAddr::from((registry.ip(), REGISTRY_PORT)));
    Traffic::connect(endpoint.with_host(registry.name()).with_token(TOKEN)).send(request, TIMEOUT).await.ok()
}

/// Repeats a write until the registry has started and accepts it.
async fn write(registry: &Host, method: Method, path: &str, body: &Json) -> Result<(), DrillError> {
    let repeat = async {
        while !call(registry, request(method.clone(), path, body))
            .await
            .is_some_and(|r| r.status().is_success())
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    let problem = format!("{} did not accept {path}", registry.name());
    timeout(WAIT_MAX, repeat).await.map_err(|_| DrillError::not_serving(problem, WAIT_MAX))
}

/// Starts an instance of `web` on each host. Dropping the result stops them.
pub(super) fn start_web(hosts: &[&Host]) -> Result<JoinSet<()>, DrillError> {
    let mut backends = JoinSet::new();
    for host in hosts {
        let listener = host.enter(|| TcpListener::bind((host.ip(), WEB_PORT)))?;
        let listener = listener.and_then(|listener| {
            listener.set_nonblocking(true)?;
            tokio::net::TcpListener::from_std(listener)
        });
        backends.spawn(serve_address(listener.map_err(DrillError::setup("start a backend"))?, host.ip()));
    }
    Ok(backends)
}

/// An instance of `web`: it responds to every request with its own address.
async fn serve_address(listener: tokio::net::TcpListener, address: Ipv4Addr) {
    let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{address}");
    let mut connections = JoinSet::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let response = response.clone();
        connections.spawn(timeout(TIMEOUT, async move {
            // A request without a body arrives in one segment.
            if stream.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {
                drop(stream.write_all(response.as_bytes()).await);
            }
        }));
    }
}
