//! Measure names and load helpers shared by several scenarios.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use seawall_rig::Endpoint;
use tokio::task::JoinSet;

use super::recovery::Recovery;
use super::{DrillError, Repeat, RunContext, Value};
use crate::check::ledger::Verification;
use crate::load::{self, Plan, Schedule, ScheduleError, Stopper, Workload};

pub(super) const ERRORS_GET: &str = "client errors, GET";
pub(super) const ERRORS_POST: &str = "client errors, POST with key";
pub(super) const LOST: &str = "acknowledged and lost";
pub(super) const RPO: &str = "age of the oldest lost (RPO)";
pub(super) const DUPLICATED: &str = "duplicated";
pub(super) const UNKNOWN: &str = "unknown at the end";

/// A failpoint that only a crash reveals: the response is sent before the commit is on disk.
pub(super) const ACK_BEFORE_COMMIT: &str = "ack-before-commit";

/// The scenario stops the load itself; this limit only applies if it hangs.
pub(super) const LOAD_MAX: Duration = Duration::from_secs(1_800);
/// Covers a total outage: 150 requests per second with a 3 s timeout are 450 in flight.
const IN_FLIGHT_MAX: usize = 512;

/// A random duration in `min..max` milliseconds.
pub(super) fn random_duration((min, max): (u64, u64), rng: &mut Rng) -> Duration {
    Duration::from_millis(min + rng.below(max - min))
}

/// A kill -9 of a single server, its restart, and when every client was served again.
pub(super) struct Kill {
    pub(super) at: Mono,
    pub(super) restarted: Mono,
    pub(super) recovered: Option<Mono>,
}

impl Kill {
    pub(super) fn recovery_time(&self) -> Option<Duration> {
        self.recovered.map(|recovered| recovered.since(self.at))
    }
}

/// Starts the load in its own task, so that the scenario cannot delay it.
pub(super) fn start_load(
    ctx: &RunContext,
    target: SocketAddr,
    workload: Arc<dyn Workload>,
    per_second: f64,
) -> Result<(Stopper, JoinSet<load::Report>), DrillError> {
    start_schedule(ctx, target, workload, Schedule::constant(per_second, LOAD_MAX, ctx.seed))
}

/// Like [`start_load`], for any schedule.
pub(super) fn start_schedule(
    ctx: &RunContext,
    target: impl Into<Endpoint>,
    workload: Arc<dyn Workload>,
    schedule: Result<Schedule, ScheduleError>,
) -> Result<(Stopper, JoinSet<load::Report>), DrillError> {
    let schedule = schedule.map_err(|error| DrillError::Usage(error.to_string()))?;
    let plan = Plan {
        schedule,
        target: target.into(),
        in_flight_max: IN_FLIGHT_MAX,
        connect_timeout: Duration::from_secs(1),
    };
    Ok(start_plan(ctx, plan, workload))
}

pub(super) fn start_plan(
    ctx: &RunContext,
    plan: Plan<Endpoint>,
    workload: Arc<dyn Workload>,
) -> (Stopper, JoinSet<load::Report>) {
    let (stopper, stop) = Stopper::new();
    let clock = ctx.clock.clone();
    let mut running = JoinSet::new();
    running.spawn(async move { load::run(&plan, workload, clock, stop).await });
    (stopper, running)
}

/// Waits for the report of a stopped load.
pub(super) async fn join_load(running: &mut JoinSet<load::Report>) -> Result<load::Report, DrillError> {
    match running.join_next().await {
        Some(report) => Ok(report?),
        None => unreachable!("exactly one load is started and joined once"),
    }
}

/// Below this success ratio the system was already unhealthy, so a recovery time would be meaningless.
const STEADY_MIN: f64 = 0.99;

pub(super) fn rto(recovery: Recovery, steady: Option<f64>) -> Value {
    match (recovery, steady) {
        (_, Some(ratio)) if ratio < STEADY_MIN => {
            Value::NotMeasured(format!("only {:.1} % succeeded before the fault", ratio * 100.0))
        }
        (Recovery::After(took), _) => Value::Measured(took.as_secs_f64()),
        (Recovery::Never, _) => Value::Never,
        (Recovery::Unknown, _) => Value::NotMeasured("the load was too short".to_owned()),
    }
}

/// Counts the failed requests of `operations`. Zero failures is NOT MEASURED if some arrivals were not sent.
pub(super) fn count_errors(load: &load::Report, operations: &[&str]) -> Value {
    let failed: u64 = operations.iter().map(|operation| load.failed(operation)).sum();
    if failed == 0 && load.unsent > 0 {
        return Value::NotMeasured(format!(
            "{} arrivals exceeded the limit of {IN_FLIGHT_MAX} in flight",
            load.unsent
        ));
    }
    Value::Measured(failed as f64)
}

/// Records the ledger's measures.
pub(super) fn record_writes(repeat: &mut Repeat, verification: &Verification) {
    let is_inconclusive = verification.lost == 0 && verification.unreadable > 0;
    let verified = |value: f64| match is_inconclusive {
        true => {
            Value::NotMeasured(format!("{} acknowledged links could not be read", verification.unreadable))
        }
        false => Value::Measured(value),
    };
    repeat.record(LOST, verified(verification.lost as f64));
    repeat.record(RPO, verified(verification.rpo_s));
    repeat.record(DUPLICATED, Value::Measured(verification.duplicated as f64));
    repeat.record(UNKNOWN, Value::Measured(verification.unknown as f64));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unhealthy_baseline_gives_no_recovery_time() {
        assert!(matches!(rto(Recovery::After(Duration::ZERO), Some(0.9)), Value::NotMeasured(_)));
        assert_eq!(rto(Recovery::After(Duration::from_secs(2)), Some(1.0)), Value::Measured(2.0));
        assert_eq!(rto(Recovery::Never, Some(1.0)), Value::Never);
        assert!(matches!(rto(Recovery::Unknown, None), Value::NotMeasured(_)));
    }

    #[test]
    fn unreadable_links_make_loss_not_measured() {
        let mut repeat = Repeat::new(0);
        record_writes(&mut repeat, &Verification { unreadable: 2, ..Verification::default() });
        assert!(matches!(repeat.values[LOST], Value::NotMeasured(_)));
        record_writes(&mut repeat, &Verification { unreadable: 2, lost: 1, ..Verification::default() });
        assert_eq!(repeat.values[LOST], Value::Measured(1.0));
    }
}
