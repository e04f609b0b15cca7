//! Drill: the load rises to five times its level and falls again. The operator must add and drain real processes.
//!
//! More processes on one machine bring no more CPU, so the failpoint `slow-store` limits each to 200 redirects per
//! second, as a pool of database connections would. The peak needs two, and the policy's target calls for three.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value as Json;

use super::common::{LOAD_MAX, count_errors, join_load, start_schedule};
use super::fleet::{ScaledLinks, poll};
use super::traffic::{FOLLOW, Traffic};
use super::{
    Control, DrillError, Mechanism, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target, Value,
};
use crate::load::{self, Schedule, Step};

const P99_PEAK: &str = "redirect p99, at the peak";
const FAILED_RISING: &str = "failed requests, rise and peak";
const FAILED_FALLING: &str = "failed requests, scale-in";
const REVERSALS: &str = "extra changes of direction";
const INSTANCES_PEAK: &str = "processes at the peak";
const SCALE_IN: &str = "back to one process";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "autoscale",
    title: "the load on links rises to five times its level and falls again",
    promise: "the operator adds processes to hold the latency, and drains them without a failed request or flapping",
    targets: &[
        Target::at_most(P99_PEAK, 200.0, "ms", "the latency alert's threshold; a store read takes 20 ms"),
        Target::informational(FAILED_RISING, "requests", "depends on how fast the load rises"),
        Target::at_most(FAILED_FALLING, 0.0, "requests", "a process is drained before it exits"),
        Target::at_most(REVERSALS, 0.0, "changes", "no flapping: the count rises, and then only falls"),
        Target::informational(INSTANCES_PEAK, "processes", "as the registry lists them"),
        Target::at_most(SCALE_IN, 20.0, "s", "from the return of the base load; the policy waits 6 s"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Autoscaling), breaks: &[P99_PEAK] }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

const BASE_PER_SECOND: f64 = 60.0;
/// The load at each step, as a multiple of the base.
const RISE: [f64; 10] = [1.0, 1.5, 2.0, 2.5, 3.0, 3.5, 4.0, 4.5, 5.0, 5.0];
const PEAK: [f64; 4] = [5.0; 4];
const FALL: [f64; 4] = [4.0, 3.0, 3.0, 2.0];
/// Requests for the same link share a store read, so few links would raise the capacity.
const LINKS: usize = 400;
const SCALE_IN_TIMEOUT: Duration = Duration::from_secs(40);

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let step = Duration::from_secs(if ctx.options.quick { 2 } else { 8 });
    let fleet = ScaledLinks::start(&ctx).await?;
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), [1, 0, 0]));
    traffic.prime(fleet.balancer, LINKS, ctx.seed).await?;
    // Creating the links was load too.
    tokio::time::sleep(step).await;
    let has_settled = async || {
        let is_done = fleet.decisions().await?.last().is_none_or(|last| last["outcome"] != "in_progress");
        (is_done && fleet.instances().await? == 1).then(|| ctx.clock.now())
    };
    poll(SCALE_IN_TIMEOUT, has_settled).await;
    let (started, started_at) = (ctx.clock.now(), ctx.clock.wall().0);

    let start = |factors: &[f64], end| {
        let steps =
            factors.iter().zip(0..).map(|(f, i)| Step { at: step * i, per_second: f * BASE_PER_SECOND });
        start_schedule(&ctx, fleet.balancer, traffic.clone(), Schedule::trace(steps.collect(), end, ctx.seed))
    };
    let run = async |factors: &[f64]| -> Result<load::Report, DrillError> {
        let (_stopper, mut running) = start(factors, step * factors.len() as u32)?;
        join_load(&mut running).await
    };
    let (rise, peak) = (run(&RISE).await?, run(&PEAK).await?);
    let instances = fleet.instances().await;
    let (stopper, mut fall) = start(&[&FALL[..], &[1.0]].concat(), LOAD_MAX)?;
    tokio::time::sleep(step * FALL.len() as u32).await;
    let fell = ctx.clock.now();
    let settled = poll(SCALE_IN_TIMEOUT, has_settled).await;
    // Long enough for a scale-out that would undo the last scale-in.
    tokio::time::sleep(step * 2).await;
    stopper.stop();
    let fall = join_load(&mut fall).await?;

    let missing = || DrillError::not_serving("the operator did not list its decisions", Duration::ZERO);
    let mut decisions = fleet.decisions().await.ok_or_else(missing)?;
    decisions.retain(|decision| decision["at"].as_i64() >= Some(started_at));
    let if_scaled = |value| match instances {
        Some(2..) => value,
        _ => Value::NotMeasured("no process was added".to_owned()),
    };
    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(P99_PEAK, peak_latency(&peak));
    repeat.record(FAILED_RISING, Value::Measured((rise.planned - rise.ok + peak.planned - peak.ok) as f64));
    repeat.record(FAILED_FALLING, if_scaled(count_errors(&fall, &[FOLLOW])));
    repeat.record(REVERSALS, if_scaled(Value::Measured(extra_reversals(&decisions) as f64)));
    let unknown = Value::NotMeasured("the registry did not respond".to_owned());
    repeat.record(INSTANCES_PEAK, instances.map_or(unknown, |count| Value::Measured(count as f64)));
    repeat.record(SCALE_IN, if_scaled(Value::seconds(settled.map(|at| at.since(fell)))));
    let event = |decision: &Json| {
        let after = Duration::from_millis(decision["at"].as_i64().unwrap_or(0).abs_diff(started_at));
        let reason = decision["reason"].as_str().unwrap_or_default();
        (started + after, format!("from {} to {}: {reason}", decision["from"], decision["to"]))
    };
    repeat.add_events(started, decisions.iter().map(event));
    repeat.load = Some(peak);
    Ok(repeat)
}

/// Rejecting requests quickly must not pass for low latency.
fn peak_latency(peak: &load::Report) -> Value {
    if peak.ok * 100 < peak.planned * 99 { Value::Never } else { Value::Measured(peak.latency.p99_ms) }
}

/// Changes of direction beyond the one from out to in.
fn extra_reversals(decisions: &[Json]) -> usize {
    let mut is_out: Vec<bool> = decisions.iter().map(|d| d["to"].as_u64() > d["from"].as_u64()).collect();
    is_out.dedup();
    is_out.len().saturating_sub(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_reversal_is_flapping() {
        for (counts, expected) in [(&[1, 2, 3, 2, 1][..], 0), (&[1, 3, 2, 3, 1], 2), (&[1, 3, 1, 2], 1)] {
            let decisions: Vec<_> =
                counts.windows(2).map(|w| serde_json::json!({ "from": w[0], "to": w[1] })).collect();
            assert_eq!(extra_reversals(&decisions), expected, "{counts:?}");
        }
    }
}
