//! Drills of the balancer alone, in front of the drill's own backends. Every response is checked against the
//! token of its request.

pub(super) mod changes;
pub(super) mod faults;
pub(super) mod rates;
pub(super) mod soak;
pub(super) mod store;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::common::{count_errors, join_load, start_schedule};
use super::fleet::Balanced;
use super::{Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Target, Value};
use crate::balancer::traffic::{TokenTraffic, WRONG_BYTES};
use crate::load::{self, Schedule, Step, Stopper};

const ERRORS: &str = "client errors";
const WRONG: &str = "responses with wrong bytes";

const NO_ERRORS: Target = Target::at_most(ERRORS, 0.0, "requests", "every request is idempotent");
const NO_WRONG_BYTES: Target =
    Target::at_most(WRONG, 0.0, "requests", "a body holds its own request's token and nothing else");

/// Requests per second, unless a drill says otherwise. A debug build on a shared core keeps up with it.
const PER_SECOND: f64 = 300.0;

/// The scenario stops the load itself; this limit only applies if it hangs.
const LOAD_MAX: Duration = soak::DURATION_MAX.saturating_mul(2);

const fn without(mechanism: Mechanism, breaks: &'static [&'static str]) -> NegativeControl {
    NegativeControl { control: Control::Without(mechanism), breaks }
}

const fn failpoint(name: &'static str, breaks: &'static [&'static str]) -> NegativeControl {
    NegativeControl { control: Control::Failpoint(name), breaks }
}

impl RunContext {
    fn has(&self, mechanism: Mechanism) -> bool {
        !self.options.without.contains(&mechanism)
    }

    /// The length of a phase, given in seconds for a quick and for a full run.
    fn phase(&self, quick: u64, full: u64) -> Duration {
        Duration::from_secs(if self.options.quick { quick } else { full })
    }
}

/// Running load on all pools.
struct Load {
    stopper: Stopper,
    running: JoinSet<load::Report>,
}

impl Load {
    fn constant(ctx: &RunContext, fleet: &Balanced, per_second: f64) -> Result<Load, DrillError> {
        Load::start(ctx, fleet, vec![Step { at: Duration::ZERO, per_second }], false)
    }

    fn start(
        ctx: &RunContext,
        fleet: &Balanced,
        steps: Vec<Step>,
        reconnects: bool,
    ) -> Result<Load, DrillError> {
        let traffic = Arc::new(TokenTraffic { pools: fleet.layout.pools.clone(), reconnects });
        let schedule = Schedule::trace(steps, LOAD_MAX, ctx.seed);
        let (stopper, running) = start_schedule(ctx, fleet.address, traffic, schedule)?;
        Ok(Load { stopper, running })
    }

    async fn finish(mut self) -> Result<load::Report, DrillError> {
        self.stopper.stop();
        join_load(&mut self.running).await
    }
}

/// Completes `repeat` with the load's report, its wrong responses, and the errors of `pools`.
fn conclude(mut repeat: Repeat, load: load::Report, pools: &[&str]) -> Repeat {
    repeat.record(ERRORS, count_errors(&load, pools));
    repeat.record(WRONG, Value::Measured(failures(&load, WRONG_BYTES) as f64));
    repeat.load = Some(load);
    repeat
}

fn failures(load: &load::Report, kind: &str) -> u64 {
    load.errors.get(kind).copied().unwrap_or(0)
}
