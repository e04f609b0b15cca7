//! Drills in which backends fail: half of a pool, one backend in each of several ways, and a whole pool.

use std::time::Duration;

use tokio::time::sleep;

use super::{ERRORS, Load, NO_ERRORS, NO_WRONG_BYTES, PER_SECOND, conclude, without};
use crate::balancer::backend::{Backend, Mode, PROBE_PATH};
use crate::scenario::fleet::{Balanced, Layout, poll};
use crate::scenario::{DrillError, Mechanism, REPEATS, Repeat, RunContext, Scenario, Target, Value};

const REJOINED: &str = "time until both serve again";
const FAULTY_REQUESTS: &str = "requests that met a fault";
const FAILED_POOL: &str = "errors of the failed pool";

pub(in crate::scenario) const LOSS: Scenario = Scenario {
    name: "balancer-backend-loss",
    title: "two of four backends are killed under load, then return",
    promise: "clients see no errors, and the backends get traffic again within 10 s of their return",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::at_most(REJOINED, 10.0, "s", "from their return; two probes must pass first"),
    ],
    controls: &[without(Mechanism::Retry, &[ERRORS])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(loss(ctx)),
};

pub(in crate::scenario) const FAULTS: Scenario = Scenario {
    name: "balancer-backend-faults",
    title: "a backend is killed, frozen, slow, resets connections or lies about lengths",
    promise: "no idempotent request fails while another backend lives, and none gets another's bytes",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::informational(FAULTY_REQUESTS, "requests", "received by a backend while it was faulty"),
    ],
    controls: &[without(Mechanism::Retry, &[ERRORS]), without(Mechanism::Timeout, &[ERRORS])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(faults(ctx)),
};

pub(in crate::scenario) const ISOLATION: Scenario = Scenario {
    name: "balancer-pool-failure",
    title: "every backend of one pool freezes while its clients keep sending",
    promise: "the clients of the other pools see no errors",
    targets: &[
        Target::at_most(ERRORS, 0.0, "requests", "of the two healthy pools"),
        NO_WRONG_BYTES,
        Target::informational(FAILED_POOL, "requests", "rejected by its bulkhead, or timed out"),
    ],
    controls: &[without(Mechanism::Bulkhead, &[ERRORS])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(isolation(ctx)),
};

const REJOIN_MAX: Duration = Duration::from_secs(30);

async fn loss(ctx: RunContext) -> Result<Repeat, DrillError> {
    const VICTIMS: usize = 2;
    let mut fleet =
        Balanced::start(&ctx, Layout { backends_per_pool: 2 * VICTIMS, ..Layout::default() }).await?;
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    for (wait, mode) in [(ctx.phase(1, 10), Mode::Killed), (ctx.phase(3, 20), Mode::Healthy)] {
        sleep(wait).await;
        for victim in 0..VICTIMS {
            fleet.set_mode(0, victim, mode).await?;
        }
    }
    let returned = ctx.clock.now();
    let requests = || fleet.backends[0][..VICTIMS].iter().map(Backend::requests);
    let before: Vec<u64> = requests().collect();
    let all_serve =
        async || requests().zip(&before).all(|(now, before)| now > *before).then(|| ctx.clock.now());
    let rejoined = poll(REJOIN_MAX, all_serve).await;
    sleep(ctx.phase(1, 5)).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(REJOINED, Value::seconds(rejoined.map(|at| at.since(returned))));
    Ok(conclude(repeat, load.finish().await?, &fleet.layout.pools))
}

/// Each fault has a pool of its own, because the breaker that one fault opens would hide the next.
const POOLS: [(&str, Mode); 7] = [
    ("killed", Mode::Killed),
    ("frozen", Mode::Frozen),
    ("slow", Mode::Slow),
    ("resetting", Mode::Resetting),
    ("truncating", Mode::Truncating),
    ("stalling", Mode::Stalling),
    ("overrunning", Mode::Overrunning),
];

async fn faults(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut layout = Layout {
        pools: POOLS.map(|(name, _)| name).to_vec(),
        backends_per_pool: 2,
        // A frozen process still accepts connections, so it passes the default TCP probe.
        pool_keys: format!("probe.path = \"{PROBE_PATH}\""),
        ..Layout::default()
    };
    if ctx.has(Mechanism::Timeout) {
        // The first ends the wait for a response's head, the second for the rest of its body.
        layout.route_keys = "try_timeout = \"1s\"\nidle_timeout = \"1500ms\"".to_owned();
    }
    let mut fleet = Balanced::start(&ctx, layout).await?;
    // Only at the full rate per pool does the retry budget's ratio matter more than its fixed allowance.
    let per_second = if ctx.options.quick { PER_SECOND } else { PER_SECOND * POOLS.len() as f64 };
    let load = Load::constant(&ctx, &fleet, per_second)?;
    sleep(ctx.phase(1, 10)).await;
    let mut before = Vec::new();
    for (pool, (_, mode)) in POOLS.iter().enumerate() {
        fleet.set_mode(pool, 0, *mode).await?;
        before.push(fleet.backends[pool][0].requests());
    }
    // A full run outlasts the breaker's open time, so that its trial requests meet the fault too.
    sleep(ctx.phase(4, 50)).await;
    let load = load.finish().await?;

    let met = |pool: usize| fleet.backends[pool][0].requests() - before[pool];
    let mut repeat = conclude(Repeat::new(ctx.seed), load, &fleet.layout.pools);
    repeat.record(FAULTY_REQUESTS, Value::Measured((0..POOLS.len()).map(met).sum::<u64>() as f64));
    if let Some(pool) = (0..POOLS.len()).find(|pool| POOLS[*pool].1 != Mode::Killed && met(*pool) == 0) {
        void_pass(&mut repeat, format!("no request reached the {} backend", POOLS[pool].0));
    }
    Ok(repeat)
}

async fn isolation(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut layout = Layout {
        pools: vec!["failed", "second", "third"],
        // Low enough for the failed pool's requests to reach it within 2 s.
        balancer_keys: "in_flight_max = 150".to_owned(),
        ..Layout::default()
    };
    if ctx.has(Mechanism::Bulkhead) {
        layout.route_keys = "bulkhead = { in_flight = 50 }".to_owned();
    }
    let mut fleet = Balanced::start(&ctx, layout).await?;
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    for (wait, mode) in [(ctx.phase(1, 10), Mode::Frozen), (ctx.phase(3, 30), Mode::Healthy)] {
        sleep(wait).await;
        for backend in 0..fleet.layout.backends_per_pool {
            fleet.set_mode(0, backend, mode).await?;
        }
    }
    let load = load.finish().await?;

    let (failed, pools) = (load.failed("failed"), &fleet.layout.pools);
    let mut repeat = conclude(Repeat::new(ctx.seed), load, &pools[1..]);
    repeat.record(FAILED_POOL, Value::Measured(failed as f64));
    if failed == 0 {
        void_pass(&mut repeat, "no request to the frozen pool failed".to_owned());
    }
    Ok(repeat)
}

/// A run without errors proves nothing if its fault had no effect.
fn void_pass(repeat: &mut Repeat, reason: String) {
    if repeat.values.get(ERRORS) == Some(&Value::Measured(0.0)) {
        repeat.record(ERRORS, Value::NotMeasured(reason));
    }
}
