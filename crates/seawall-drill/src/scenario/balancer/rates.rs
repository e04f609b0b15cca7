//! Drills without a fault: steady load, and a spike to three times that load.
//!
//! The spike exceeds the capacity of the backends by half. No balancer can serve all of it, so the drill
//! requires that the excess is rejected at once instead of queued, and that service is normal afterwards.

use std::time::Duration;

use tokio::time::sleep;

use super::{ERRORS, Load, NO_ERRORS, NO_WRONG_BYTES, PER_SECOND, conclude, failures, without};
use crate::balancer::backend::{Backend, Capacity};
use crate::balancer::traffic::REJECTED;
use crate::load::Step;
use crate::scenario::common::rto;
use crate::scenario::fleet::{Balanced, Layout};
use crate::scenario::recovery::{recovery, success_ratio};
use crate::scenario::{DrillError, Mechanism, REPEATS, Repeat, RunContext, Scenario, Target, Value};

const P50: &str = "latency, p50";
const P99: &str = "latency, p99";
const BUSIEST: &str = "share of the busiest backend";
const WORST_P99: &str = "p99 of the worst second";
const REJECTIONS: &str = "rejected in the spike";
const RECOVERY: &str = "recovery after the spike";

pub(in crate::scenario) const BASELINE: Scenario = Scenario {
    name: "balancer-baseline",
    title: "steady load through the balancer to three backends",
    promise: "every request gets its own response, and the backends share the load",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::informational(P50, "ms", "from the scheduled start"),
        Target::at_most(P99, 20.0, "ms", "loose, because clients and backends share the machine"),
        Target::at_most(BUSIEST, 50.0, "%", "an even share is 33 %"),
    ],
    controls: &[without(Mechanism::Balancing, &[BUSIEST])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(baseline(ctx)),
};

pub(in crate::scenario) const SPIKE: Scenario = Scenario {
    name: "balancer-spike",
    title: "three times the usual load, which is more than the backends can serve",
    promise: "the excess gets 503 with Retry-After, the rest stays fast, and service is normal within 1 s",
    targets: &[
        Target::at_most(ERRORS, 0.0, "requests", "failures other than 503 with Retry-After"),
        NO_WRONG_BYTES,
        Target::at_most(REJECTIONS, 50.0, "%", "a third of the spike exceeds the capacity"),
        Target::at_most(WORST_P99, 750.0, "ms", "the bulkhead bounds the queue at the backends"),
        Target::at_most(RECOVERY, 1.0, "s", "until the success ratio is back to normal"),
    ],
    controls: &[without(Mechanism::Bulkhead, &[WORST_P99])],
    repeats: 1,
    run_repeat: |ctx| Box::pin(spike(ctx)),
};

async fn baseline(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut layout = Layout::default();
    if !ctx.has(Mechanism::Balancing) {
        // All clients have the same address, and so the same backend.
        layout.pool_keys = "algorithm = \"hash\"\nhash_bound = 0.0".to_owned();
    }
    let fleet = Balanced::start(&ctx, layout).await?;
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    sleep(ctx.phase(4, 60)).await;
    let load = load.finish().await?;

    let requests = || fleet.backends[0].iter().map(Backend::requests);
    let busiest = requests().max().unwrap_or(0) as f64 / requests().sum::<u64>().max(1) as f64;
    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(BUSIEST, Value::Measured(100.0 * busiest));
    repeat.record(P50, Value::Measured(load.latency.p50_ms));
    repeat.record(P99, Value::Measured(load.latency.p99_ms));
    Ok(conclude(repeat, load, &fleet.layout.pools))
}

/// Three such backends serve 200 requests per second.
const CAPACITY: Capacity = Capacity { workers: 2, service_time: Duration::from_millis(30) };
const USUAL_PER_SECOND: f64 = 100.0;

async fn spike(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut layout = Layout { capacity: CAPACITY, ..Layout::default() };
    if ctx.has(Mechanism::Bulkhead) {
        // Five requests per worker wait for at most 150 ms.
        layout.route_keys = "bulkhead = { in_flight = 30 }".to_owned();
    }
    let fleet = Balanced::start(&ctx, layout).await?;
    let (calm, length) = (ctx.phase(2, 30), ctx.phase(4, 300));
    let steps = [(Duration::ZERO, 1.0), (calm, 3.0), (calm + length, 1.0)]
        .map(|(at, factor)| Step { at, per_second: factor * USUAL_PER_SECOND });
    let load = Load::start(&ctx, &fleet, steps.to_vec(), false)?;
    sleep(calm + length + calm).await;
    let load = load.finish().await?;

    let mut repeat = Repeat::new(ctx.seed);
    let steady = success_ratio(&load.bins, Duration::ZERO, calm);
    repeat.record(RECOVERY, rto(recovery(&load.bins, calm + length, calm / 2, steady), steady));
    let served = success_ratio(&load.bins, calm, calm + length).unwrap_or(0.0);
    repeat.record(REJECTIONS, Value::Measured(100.0 * (1.0 - served)));
    let worst = load.seconds.iter().map(|second| second.p99_ms).fold(0.0, f64::max);
    repeat.record(WORST_P99, Value::Measured(worst));
    let errors = load.planned - load.ok - failures(&load, REJECTED);
    let mut repeat = conclude(repeat, load, &[]);
    repeat.record(ERRORS, Value::Measured(errors as f64));
    Ok(repeat)
}
