//! Drill: the region that GeoDNS sends clients to goes silent, returns, and is drained.
//!
//! Each client keeps an answer for its whole TTL, as a resolver does, and opens a new connection for every request.
//! Their caches expire at evenly spread times, so one of them always renews just before the answer changes.

use std::cell::{Cell, RefCell};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use tokio::time::{sleep, timeout};

use super::api::get;
use super::datacenter_loss::{WEB_PORT, resolve, start_web};
use super::{POLL_INTERVAL, logs};
use crate::Endpoint;
use crate::fault::process::Process;
use crate::rig::{Host, Network};
use crate::scenario::traffic::Traffic;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const FAILOVER: &str = "until all new connections reach the other region";
const RETURN: &str = "until they return";
const DRAIN: &str = "until they leave a drained region";
const FAILED: &str = "failed requests, drain";

const TTL: Duration = Duration::from_secs(5);
const CLIENTS: u32 = 20;
const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03www\x05drill\x04test\0\0\x01\0\x01";
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The clients have moved once none has reached anything else for this long.
const STEADY: Duration = Duration::from_secs(1);
/// Above every target.
const WAIT_MAX: Duration = Duration::from_secs(20);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "geodns-failover",
    title: "the nearest region goes silent, returns and is drained, under clients that honour a TTL of 5 s",
    promise: "new connections reach the other region within the health checks' detection time plus the TTL",
    targets: &[
        Target::at_most(
            FAILOVER,
            11.0,
            "s",
            "three failed checks with their timeout, the TTL, and one request",
        ),
        Target::at_most(RETURN, 11.0, "s", "two passed checks and the TTL"),
        Target::at_most(DRAIN, 6.0, "s", "the TTL and one request"),
        Target::at_most(FAILED, 0.0, "requests", "a drained region still serves"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[FAILOVER] }],
    repeats: 3,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let network = Network::create_in(&logs::unused_dir(&ctx.dir), &["dns", "near", "far", "client"])?;
    let [dns, near, far, client] = std::array::from_fn(|index| &network.hosts()[index]);
    let measure = async || {
        let _processes = (start_web(&[near, far])?, start_dns(ctx, dns, [near, far])?);
        let reached = RefCell::new([(None, ctx.clock.now()); CLIENTS as usize]);
        let clients = Clients { ctx, server: (dns.ip(), 53).into(), reached, failed: Cell::new(0) };
        tokio::select! {
            result = script(&clients, dns, near, far) => result,
            _ = join_all((0..CLIENTS).map(|number| clients.run(number))) => unreachable!("clients never stop"),
        }
    };
    logs::keep_on_error(&network, client.enter(|| crate::block_on(measure()))?)
}

async fn script(clients: &Clients<'_>, dns: &Host, near: &Host, far: &Host) -> Result<Repeat, DrillError> {
    let (ctx, mut repeat) = (clients.ctx, Repeat::new(clients.ctx.seed));
    if clients.time_until(near, ctx.clock.now()).await.is_none() {
        return Err(DrillError::not_serving("the clients did not reach the nearest region", WAIT_MAX));
    }
    let lost_at = ctx.clock.now();
    near.silence()?;
    repeat.record(FAILOVER, Value::seconds(clients.time_until(far, lost_at).await));

    let restored_at = ctx.clock.now();
    near.restore()?;
    repeat.record(RETURN, Value::seconds(clients.time_until(near, restored_at).await));

    let mut drain = dns.start("drain", &ctx.options.binary, &["balancer", "geodns", "drain", "near"])?;
    clients.failed.set(0);
    if !drain.wait_exit(WAIT_MAX).await?.success() {
        return Err(DrillError::not_serving("the region was not drained", WAIT_MAX));
    }
    let drained_at = ctx.clock.now();
    repeat.record(DRAIN, Value::seconds(clients.time_until(far, drained_at).await));
    repeat.record(FAILED, Value::Measured(clients.failed.get().into()));
    let events =
        [(lost_at, "near goes silent"), (restored_at, "near is back"), (drained_at, "near is drained")];
    repeat.add_events(lost_at, events.map(|(at, event)| (at, event.to_owned())));
    Ok(repeat)
}

/// With the default health checks.
fn start_dns(ctx: &RunContext, host: &Host, regions: [&Host; 2]) -> Result<Process, DrillError> {
    let probe = if ctx.options.without.contains(&Mechanism::Probe) { "none" } else { "http" };
    let ([near, far], own, ttl) = (regions.map(Host::ip), host.ip(), TTL.as_secs());
    let config = format!(
        "exposure.insecure = true
        [balancer]
        route = []
        probe.kind = '{probe}'
        pool = {{ near.backends = ['{near}:{WEB_PORT}'], far.backends = ['{far}:{WEB_PORT}'] }}
        [balancer.geodns]
        listen = ['0.0.0.0:53']
        ttl = '{ttl}s'
        region = [{{ name = 'far', pool = 'far' }}, {{ name = 'near', pool = 'near', networks = ['{own}/24'] }}]
        zone = [{{ name = 'drill.test', nameservers = ['ns.other.test'], geo_names = ['www.drill.test'] }}]"
    );
    let (file, data) = (host.dir().join("seawall.toml"), host.dir().join("data"));
    fs::write(&file, config).map_err(DrillError::setup("write the configuration"))?;
    let args = ["up", "balancer", "--config", &file.to_string_lossy(), "--data", &data.to_string_lossy()];
    Ok(host.start("seawall", &ctx.options.binary, &args)?)
}

struct Clients<'a> {
    ctx: &'a RunContext,
    server: SocketAddr,
    /// The region that each client's requests reach, and since when.
    reached: RefCell<[(Option<Ipv4Addr>, Mono); CLIENTS as usize]>,
    failed: Cell<u32>,
}

impl Clients<'_> {
    async fn run(&self, number: u32) {
        // Until the server responds, and with its full TTL, so that the caches stay spread.
        while self.resolve().await.is_none_or(|(_, ttl)| ttl < TTL) {
            sleep(POLL_INTERVAL).await;
        }
        sleep(TTL * number / CLIENTS).await;
        let (mut address, mut expiry) = (None, Mono(0));
        loop {
            let now = self.ctx.clock.now();
            if now >= expiry {
                let answer = self.resolve().await;
                (address, expiry) = answer.map_or((None, now), |(address, ttl)| (Some(address), now + ttl));
            }
            let region = request(address).await;
            self.failed.set(self.failed.get() + u32::from(region.is_none()));
            if self.reached.borrow()[number as usize].0 != region {
                self.reached.borrow_mut()[number as usize] = (region, self.ctx.clock.now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn resolve(&self) -> Option<(Ipv4Addr, Duration)> {
        timeout(REQUEST_TIMEOUT, resolve(self.server, QUERY)).await.ok()?
    }

    /// The time from `start` until every client steadily reaches `region`.
    async fn time_until(&self, region: &Host, start: Mono) -> Option<Duration> {
        while self.ctx.clock.now().since(start) < WAIT_MAX {
            sleep(POLL_INTERVAL).await;
            let reached = *self.reached.borrow();
            let last = reached.iter().map(|(_, since)| *since).max()?;
            let have_moved = reached.iter().all(|(address, _)| *address == Some(region.ip()));
            if have_moved && self.ctx.clock.now().since(last) >= STEADY {
                return Some(last.since(start));
            }
        }
        None
    }
}

/// The region that responds on a new connection to `address`.
async fn request(address: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let endpoint = Endpoint::from(SocketAddr::from((address?, WEB_PORT))).with_host("www.drill.test");
    let response = Traffic::connect(endpoint).send(get("/"), REQUEST_TIMEOUT).await.ok()?;
    str::from_utf8(response.body()).ok()?.parse().ok()
}
