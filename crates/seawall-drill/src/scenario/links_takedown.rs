//! Drill: links that every cache holds are taken down, while each of three processes serves redirects and creates.
//!
//! A takedown is timed from the start of its request. Redis is inspected directly, because the processes would hide a
//! stale entry there: they distrust a Redis that is behind them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::{Mono, Rng};
use seawall_rig::client::Client;
use tokio::time::sleep;

use super::common::{count_errors, join_load, random_duration, start_load};
use super::fleet::{SharedCacheLinks, wire};
use super::traffic::{CREATE, FOLLOW, TIMEOUT, Traffic};
use super::{Control, DrillError, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target, Value};

const PROCESSES: &str = "slowest takedown, until every process refuses";
const REDIS: &str = "slowest takedown, until Redis drops the link";
const RELAPSES: &str = "redirects after a completed takedown";
const ERRORS: &str = "client errors, other links";
const MEDIAN: &str = "median takedown, until every process refuses";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-takedown",
    title: "links are blocked while three processes and Redis cache them, under load",
    promise: "a takedown reaches every process and Redis within 1 s, and stays in effect",
    targets: &[
        Target::at_most(PROCESSES, 0.25, "s", "sooner than the next poll of the store"),
        Target::at_most(REDIS, 0.25, "s", "sooner than the next poll of the store"),
        Target::at_most(RELAPSES, 0.0, "redirects", "no cache takes the old target back"),
        Target::at_most(ERRORS, 0.0, "requests", "other links are unaffected"),
        Target::informational(MEDIAN, "ms", "for comparison"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("drop-invalidation"),
        breaks: &[PROCESSES, REDIS],
    }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// The load on each process: nine redirects for each create.
const PER_SECOND: f64 = 200.0;
const MIX: [u32; 3] = [9, 1, 0];
const LINKS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A cache that still has the link after this long is reported as never dropping it.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Random, so that takedowns do not keep step with the processes' own polling.
const PAUSE_MS: (u64, u64) = (50, 250);
/// Redis is filled only by a read that no other change overtakes.
const CACHING_TRIES_MAX: usize = 20;

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let fleet = SharedCacheLinks::start(&ctx).await?;
    let addresses = fleet.addresses();
    let mut loads = Vec::new();
    for (n, &address) in (0..).zip(&addresses) {
        // Each load derives its idempotency keys from its seed.
        let (options, dir, clock) = (ctx.options.clone(), ctx.dir.clone(), ctx.clock.clone());
        let own = RunContext { options, seed: ctx.seed.wrapping_add(n), dir, clock };
        let traffic = Arc::new(Traffic::new(ctx.clock.clone(), MIX));
        traffic.prime(address, LINKS, own.seed).await?;
        loads.push(start_load(&own, address, traffic, PER_SECOND)?);
    }

    let mut clients: Vec<Client> = addresses.into_iter().map(Traffic::connect).collect();
    let (mut rng, mut blocked) = (Rng::new(ctx.seed), Vec::new());
    let (mut in_processes, mut in_redis) = (Vec::new(), Vec::new());
    for number in 0..if ctx.options.quick { 20 } else { 200 } {
        let code = cached_link(&fleet, &mut clients, number).await?;
        sleep(random_duration(PAUSE_MS, &mut rng)).await;
        let (started, count) = (ctx.clock.now(), clients.len());
        let response = clients[number % count].send(wire::block(&code), TIMEOUT).await;
        if !response.is_ok_and(|response| response.status() == 200) {
            return Err(DrillError::not_serving("a takedown was not acknowledged", TIMEOUT));
        }
        let waits = clients
            .iter_mut()
            .map(|client| time_until(&ctx, started, async || visit(client, &code).await == Some(410)));
        let redis = time_until(&ctx, started, async || fleet.redis_redirects(&code).await == Some(false));
        let (processes, redis) = tokio::join!(join_all(waits), redis);
        let slowest = processes.into_iter().fold(0.0, f64::max);
        in_processes.push(slowest);
        in_redis.push(redis);
        if slowest.max(redis).is_infinite() {
            break;
        }
        blocked.push(code);
    }

    let mut relapses = 0;
    for code in &blocked {
        for client in &mut clients {
            relapses += u32::from(visit(client, code).await == Some(302));
        }
        relapses += u32::from(fleet.redis_redirects(code).await == Some(true));
    }
    let mut repeat = Repeat::new(ctx.seed);
    let mut errors = Value::Measured(0.0);
    for (stopper, mut running) in loads {
        stopper.stop();
        let load = join_load(&mut running).await?;
        errors = match (errors, count_errors(&load, &[FOLLOW, CREATE])) {
            (Value::Measured(sum), Value::Measured(more)) => Value::Measured(sum + more),
            (Value::Measured(_), other) | (other, _) => other,
        };
        repeat.load = Some(load);
    }
    let measured = |value: f64| if value.is_finite() { Value::Measured(value) } else { Value::Never };
    in_processes.sort_by(f64::total_cmp);
    repeat.record(MEDIAN, measured(in_processes[in_processes.len() / 2] * 1000.0));
    repeat.record(PROCESSES, measured(in_processes.into_iter().fold(0.0, f64::max)));
    repeat.record(REDIS, measured(in_redis.into_iter().fold(0.0, f64::max)));
    repeat.record(RELAPSES, Value::Measured(relapses.into()));
    repeat.record(ERRORS, errors);
    Ok(repeat)
}

/// Creates a link that every process has served and that Redis holds.
async fn cached_link(
    fleet: &SharedCacheLinks,
    clients: &mut [Client],
    number: usize,
) -> Result<String, DrillError> {
    for attempt in 0..CACHING_TRIES_MAX {
        let request = wire::create(&format!("takedown-{number}-{attempt}"), "https://example.com/takedown");
        let created = clients[0].send(request, TIMEOUT).await.ok();
        let Some(code) = created.and_then(|response| wire::parse_created(&response).ok()) else { continue };
        let mut is_cached = true;
        for client in &mut *clients {
            is_cached &= visit(client, &code).await == Some(302);
        }
        // Redis is filled after the response.
        sleep(POLL_INTERVAL * attempt as u32).await;
        if is_cached && fleet.redis_redirects(&code).await == Some(true) {
            return Ok(code);
        }
    }
    Err(DrillError::not_serving("no link was cached everywhere", TIMEOUT))
}

async fn visit(client: &mut Client, code: &str) -> Option<u16> {
    Some(client.send(wire::follow(code), TIMEOUT).await.ok()?.status().as_u16())
}

/// Seconds from `started` until `is_done`; infinite after [`WAIT_MAX`].
async fn time_until(ctx: &RunContext, started: Mono, mut is_done: impl AsyncFnMut() -> bool) -> f64 {
    while !is_done().await {
        if ctx.clock.now().since(started) > WAIT_MAX {
            return f64::INFINITY;
        }
        sleep(POLL_INTERVAL).await;
    }
    ctx.clock.now().since(started).as_secs_f64()
}
