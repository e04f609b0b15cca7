//! Drills on several regions. `east` is the home of the database and the clients' nearest region.

pub(in crate::scenario) mod disaster;
pub(in crate::scenario) mod loss;
pub(in crate::scenario) mod partition;
pub(in crate::scenario) mod second_failure;

use std::cell::RefCell;
use std::time::Duration;

use seawall_policy::Mono;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::POLL_INTERVAL;
use super::measures::FAILED_REQUESTS;
use crate::scenario::chaos::record::{Check, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::{DrillError, Repeat, Target, Value};

const EAST: &str = "east1";
const WEST: &str = "west1";

const LOST: &str = "lost in the failover";
const LOST_SPAN: &str = "time that the lost writes span (RPO)";
const REUSED: Target =
    Target::at_most("ids of lost writes reused", 0.0, "writes", "a lost link must not lead elsewhere");
const TWO_PRIMARIES: Target = Target::at_most(
    "two primaries at once",
    0.0,
    "times",
    "each server is sent a commit five times a second",
);
const FAILED: Target = Target::informational(FAILED_REQUESTS, "requests", "the clients do not retry");

/// Time limit of each wait, well above the targets.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// The values that a drill takes while it plays. The last of a measure counts.
#[derive(Default)]
struct Readings(RefCell<Vec<(&'static str, Value)>>);

impl Readings {
    fn add(&self, target: Target, value: Value) {
        self.0.borrow_mut().push((target.name, value));
    }

    /// Records them after the measures that all drills of regions share.
    fn report(&self, run: &Run, repeat: &mut Repeat) {
        repeat.record(TWO_PRIMARIES.name, run.findings.value(Check::SinglePrimary));
        record_losses(run, repeat, [LOST, LOST_SPAN], |_| true);
        for (name, value) in self.0.take() {
            repeat.record(name, value);
        }
    }
}

/// Records the number and the span of the lost writes whose time of acknowledgement is selected, and all reused ids.
fn record_losses(
    run: &Run,
    repeat: &mut Repeat,
    [count, span]: [&str; 2],
    is_selected: impl Fn(&Mono) -> bool,
) {
    let Some(lost) = run.record.history.lost_writes() else { return };
    let times = Vec::from_iter(lost.iter().map(|write| write.acknowledged).filter(is_selected));
    let length = times.iter().max().zip(times.iter().min()).map(|(newest, oldest)| newest.since(*oldest));

    repeat.record(count, Value::Measured(times.len() as f64));
    repeat.record(span, Value::seconds(Some(length.unwrap_or_default())));
    repeat.record(REUSED.name, Value::Measured(lost.iter().filter(|write| write.is_reused).count() as f64));
}

/// When the runbook approved a failover in this round.
fn approval(player: &Player<'_>) -> Option<Mono> {
    player.manual_steps.borrow().first().map(|(at, _)| *at)
}

async fn wait_for<T>(
    player: &Player<'_>,
    problem: &str,
    attempt: impl AsyncFn() -> Option<T>,
) -> Result<T, DrillError> {
    let deadline = player.now() + WAIT_MAX;
    while player.now() < deadline {
        if let Some(value) = attempt().await {
            return Ok(value);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(DrillError::not_serving(problem, WAIT_MAX))
}

/// Waits for it, and returns when it was acknowledged.
async fn first_write(player: &Player<'_>, host: &str, since: Mono) -> Result<Mono, DrillError> {
    let first = async || player.workload.writes_at(host, since).first().map(|write| write.end);
    wait_for(player, &format!("{host} took no write"), first).await
}

/// Returns the first response to `GET /v1/regions` at `host` that meets the condition.
async fn wait_for_status(
    player: &Player<'_>,
    host: &str,
    problem: &str,
    is_met: impl Fn(&Json) -> bool,
) -> Result<Json, DrillError> {
    wait_for(player, problem, async || Some(player.site.region_status(host).await).filter(&is_met)).await
}

/// Waits until `home` has the primary, and every other region follows it.
async fn wait_for_home(player: &Player<'_>, home: &str) -> Result<Json, DrillError> {
    let members = player.site.members();
    wait_for_status(player, home, &format!("not every region followed {home}"), |status| {
        let database = &status["databases"][0];
        let mut followers = members.iter().enumerate().filter(|(_, host)| *host != home);
        database["primary"] == home
            && followers.all(|(index, _)| database["members"][index]["lag_bytes"].is_u64())
    })
    .await
}
