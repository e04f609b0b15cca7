//! Drill: the region that GeoDNS sends clients to goes silent, returns, and is drained.

use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network};

use super::datacenter_loss::{WEB_PORT, start_web};
use super::dns_clients::{Clients, WAIT_MAX, start_name_server};
use super::logs;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const FAILOVER: &str = "until all new connections reach the other region";
const RETURN: &str = "until they return";
const DRAIN: &str = "until they leave a drained region";
const FAILED: &str = "failed requests, drain";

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
        let clients = Clients::new(ctx, dns);
        clients.during(script(&clients, dns, near, far)).await
    };
    logs::keep_on_error(&network, client.enter(|| crate::block_on(measure()))?)
}

async fn script(clients: &Clients<'_>, dns: &Host, near: &Host, far: &Host) -> Result<Repeat, DrillError> {
    let (ctx, mut repeat) = (clients.ctx, Repeat::new(clients.ctx.seed));
    if clients.time_until(&[near], ctx.clock.now()).await.is_none() {
        return Err(DrillError::not_serving("the clients did not reach the nearest region", WAIT_MAX));
    }
    let lost_at = ctx.clock.now();
    near.silence()?;
    repeat.record(FAILOVER, Value::seconds(clients.time_until(&[far], lost_at).await));

    let restored_at = ctx.clock.now();
    near.restore()?;
    repeat.record(RETURN, Value::seconds(clients.time_until(&[near], restored_at).await));

    let mut drain = dns.start("drain", &ctx.options.binary, &["balancer", "geodns", "drain", "near"])?;
    clients.failed.set(0);
    if !drain.wait_exit(WAIT_MAX).await?.success() {
        return Err(DrillError::not_serving("the region was not drained", WAIT_MAX));
    }
    let drained_at = ctx.clock.now();
    repeat.record(DRAIN, Value::seconds(clients.time_until(&[far], drained_at).await));
    repeat.record(FAILED, Value::Measured(clients.failed.get().into()));
    let events =
        [(lost_at, "near goes silent"), (restored_at, "near is back"), (drained_at, "near is drained")];
    repeat.add_events(lost_at, events.map(|(at, event)| (at, event.to_owned())));
    Ok(repeat)
}

/// With the default health checks.
fn start_dns(ctx: &RunContext, host: &Host, regions: [&Host; 2]) -> Result<Process, DrillError> {
    let probe = if ctx.options.without.contains(&Mechanism::Probe) { "none" } else { "http" };
    let ([near, far], own) = (regions.map(Host::ip), host.ip());
    let pools = format!(
        "probe.kind = '{probe}'
        pool = {{ near.backends = ['{near}:{WEB_PORT}'], far.backends = ['{far}:{WEB_PORT}'] }}"
    );
    let regions = format!(
        "{{ name = 'far', pool = 'far' }}, {{ name = 'near', pool = 'near', networks = ['{own}/24'] }}"
    );
    start_name_server(ctx, host, &pools, &regions)
}
