//! Drill: one of three zones loses its backend, and later its balancer too.
//!
//! Each zone has a balancer that prefers the zone's own backend. GeoDNS answers with the balancers that are up. A client
//! uses only one address of an answer and never retries, so it stays with a dead balancer until its TTL ends.

use std::time::Duration;

use seawall_policy::Mono;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network, Region};
use tokio::time::sleep;

use super::datacenter_loss::{WEB_PORT, start_web};
use super::dns_clients::{Clients, TTL, WAIT_MAX, start_balancer, start_name_server};
use super::{POLL_INTERVAL, logs};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const BACKENDS_LOST: &str = "until no request fails, backends lost";
const ZONE_LOST: &str = "until no request fails, zone lost";
const CROSSED: &str = "requests that left a healthy zone";

/// In seconds.
const RTO: f64 = 10.0;
/// How long a fault lasts: the target, and a TTL in which every client shows that it has moved.
const FAULT_TIME: Duration = Duration::from_secs(16);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "zone-loss",
    title: "the backends of one of three zones go silent, and then the whole zone, under clients that honour a TTL of 5 s",
    promise: "traffic stays in its zone while that is healthy, and moves to the other zones within 10 s (RTO)",
    targets: &[
        Target::at_most(BACKENDS_LOST, RTO, "s", "the zone's balancer detects it and uses the other zones"),
        Target::at_most(ZONE_LOST, RTO, "s", "GeoDNS detects it, and the TTL ends"),
        Target::at_most(CROSSED, 0.0, "requests", "before the faults, and after the backends' return"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[ZONE_LOST] }],
    repeats: 3,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

struct Zone<'a> {
    balancer: &'a Host,
    backend: &'a Host,
}

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let names = ["dns", "client", "a", "web-a", "b", "web-b", "c", "web-c"];
    let network = Network::create_in(&logs::unused_dir(&ctx.dir), &names)?;
    let [dns, client] = std::array::from_fn(|index| &network.hosts()[index]);
    let zones: Vec<Zone> =
        network.hosts()[2..].chunks(2).map(|pair| Zone { balancer: &pair[0], backend: &pair[1] }).collect();
    let measure = async || {
        let _backends = start_web(&zones.iter().map(|zone| zone.backend).collect::<Vec<_>>())?;
        let _processes = start(ctx, dns, &zones)?;
        let clients = Clients::new(ctx, dns);
        clients.during(script(&clients, &zones)).await
    };
    logs::keep_on_error(&network, client.enter(|| crate::block_on(measure()))?)
}

/// With the default health checks.
fn start(ctx: &RunContext, dns: &Host, zones: &[Zone]) -> Result<Vec<Process>, DrillError> {
    let probe = if ctx.options.without.contains(&Mechanism::Probe) { "none" } else { "tcp" };
    let list = |entry: fn(&Zone) -> String| zones.iter().map(entry).collect::<Vec<_>>().join(", ");
    let balancers = list(|zone| format!("'{}:{WEB_PORT}'", zone.balancer.ip()));
    let backends = list(|zone| {
        format!("{{ address = '{}:{WEB_PORT}', zone = '{}' }}", zone.backend.ip(), zone.balancer.name())
    });
    let pool = format!("probe.kind = '{probe}'\npool.all.backends = [{balancers}]");
    let mut processes = vec![start_name_server(ctx, dns, &pool, "{ name = 'all', pool = 'all' }")?];
    for Zone { balancer, .. } in zones {
        let keys = format!(
            "listen = '0.0.0.0:{WEB_PORT}'
            workers = 1
            zone = '{}'
            probe.kind = '{probe}'
            pool.web.backends = [{backends}]
            route = [{{ pool = 'web' }}]",
            balancer.name()
        );
        processes.push(start_balancer(ctx, balancer, &keys)?);
    }
    Ok(processes)
}

async fn script(clients: &Clients<'_>, zones: &[Zone<'_>]) -> Result<Repeat, DrillError> {
    let (ctx, lost, mut repeat) = (clients.ctx, &zones[0], Repeat::new(clients.ctx.seed));
    let mut crossed = count_crossings(clients, zones).await?;

    let backends_lost_at = ctx.clock.now();
    lost.backend.silence()?;
    repeat.record(BACKENDS_LOST, time_of_failures(clients, backends_lost_at).await);
    let restored_at = ctx.clock.now();
    lost.backend.restore()?;
    crossed += count_crossings(clients, zones).await?;
    repeat.record(CROSSED, Value::Measured(crossed as f64));

    let lost_at = ctx.clock.now();
    Region::new(&[lost.balancer, lost.backend]).power_off()?;
    repeat.record(ZONE_LOST, time_of_failures(clients, lost_at).await);
    let events = [
        (backends_lost_at, "the backend of zone a goes silent"),
        (restored_at, "it is back"),
        (lost_at, "zone a loses power"),
    ];
    repeat.add_events(backends_lost_at, events.map(|(at, event)| (at, event.to_owned())));
    Ok(repeat)
}

/// Waits until every zone serves its own clients and no request has failed for a TTL. Then counts, for another TTL,
/// the requests that another zone's backend served.
async fn count_crossings(clients: &Clients<'_>, zones: &[Zone<'_>]) -> Result<usize, DrillError> {
    let own: Vec<_> = zones.iter().map(|zone| (zone.balancer.ip(), zone.backend.ip())).collect();
    let (clock, limit) = (&clients.ctx.clock, 3 * WAIT_MAX);
    let deadline = clock.now() + limit;
    clients.served.take();
    while clock.now().since(clients.last_failure.get()) < TTL
        || !own.iter().all(|pair| clients.served.borrow().contains(pair))
    {
        if clock.now() > deadline {
            return Err(DrillError::not_serving("not every zone served its own clients", limit));
        }
        sleep(POLL_INTERVAL).await;
    }
    clients.served.take();
    sleep(TTL).await;
    Ok(clients.served.take().iter().filter(|pair| !own.contains(pair)).count())
}

/// The time from `start` to the end of the last failed request.
async fn time_of_failures(clients: &Clients<'_>, start: Mono) -> Value {
    sleep(FAULT_TIME).await;
    match clients.last_failure.get() {
        at if at < start => Value::NotMeasured("no client used the zone".to_owned()),
        at if clients.ctx.clock.now().since(at) < TTL => Value::Never,
        at => Value::seconds(Some(at.since(start))),
    }
}
