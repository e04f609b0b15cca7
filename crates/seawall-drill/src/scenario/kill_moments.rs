//! Drill: repeated kill -9 of links at random times during writes. No acknowledged link may be lost or
//! duplicated.
//!
//! The windows in which a crash loses data (between response and commit, between commit and response, or
//! while leasing codes) are short, so the drill kills at many seeded random times. Afterwards it kills and
//! restarts **every** process, so that verification sees only what is on disk.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};

use super::common::{
    ACK_BEFORE_COMMIT, DUPLICATED, LOST, RPO, UNKNOWN, count_errors, join_load, random_duration,
    record_writes, start_load,
};
use super::fleet::Fleet;
use super::traffic::{CREATE, FOLLOW, Links, PRIMED, RESEND, Traffic, read_back};
use super::{
    Control, DrillError, NegativeControl, Options, Repeat, RepeatFuture, Report, RunContext, Scenario,
    Target, Value,
};
use crate::check::ledger::ReadBack;

const KILLS: &str = "kills";
const FAILED: &str = "requests that failed";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-kill-moments",
    title: "repeated kill -9 of links at random times during writes",
    promise: "every acknowledged link resolves (RPO 0); no code is issued twice",
    targets: &[
        Target::informational(KILLS, "kills", "number performed"),
        Target::at_most(LOST, 0.0, "writes", "acknowledged links are durable"),
        Target::at_most(RPO, 0.0, "s", "process crash: RPO 0"),
        Target::at_most(DUPLICATED, 0.0, "codes", "each code identifies one link"),
        Target::informational(UNKNOWN, "writes", "outcome unknown after a retry with the same key"),
        Target::informational(FAILED, "requests", "informational: kills overlap restarts"),
    ],
    controls: &[NegativeControl { control: Control::Failpoint(ACK_BEFORE_COMMIT), breaks: &[LOST] }],
    repeats: 1,
    run_repeat,
};

/// Default number of kills, as run for every change.
const KILLS_DEFAULT: u32 = 8;

/// Most kills with a failpoint. A few are usually enough, but the control must not pass by chance.
const FAILPOINT_KILLS_MAX: u32 = 50;

/// Delay from a restart to the next kill, in milliseconds.
const KILL_DELAY_MS: (u64, u64) = (50, 700);

/// The highest rate that a small machine sustains without queueing. More writes in flight give a kill more to
/// hit.
const PER_SECOND: f64 = 150.0;

/// Weights of follow, create and resend: mostly writes.
const MIX: [u32; 3] = [10, 80, 10];

/// Runs the scenario with `kills` kills: 8 for a test, 50 or more for a soak test. Blocks; must not be called
/// from async code.
pub fn run(options: &Options, kills: u32, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
    SCENARIO.run(&Options { kills: Some(kills), ..options.clone() }, clock)
}

pub(super) fn run_repeat(ctx: RunContext) -> RepeatFuture {
    Box::pin(run_once(ctx))
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut fleet = Fleet::start(&ctx).await?;
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), MIX));
    traffic.prime(fleet.balancer(), PRIMED, ctx.seed).await?;

    let (stopper, mut load) = start_load(&ctx, fleet.balancer(), traffic.clone(), PER_SECOND)?;
    let kills = kill_repeatedly(&ctx, &mut fleet, &traffic).await?;
    stopper.stop();
    let load = join_load(&mut load).await?;

    for member in 0..fleet.size() {
        fleet.kill(member)?;
    }
    for member in 0..fleet.size() {
        fleet.restart(member).await?;
    }
    fleet.wait_serving().await?;
    traffic.retry_unknown(fleet.balancer()).await;
    let verification = traffic.verify(fleet.balancer()).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(KILLS, Value::Measured(kills.len() as f64));
    repeat.record(FAILED, count_errors(&load, &[FOLLOW, CREATE, RESEND]));
    record_writes(&mut repeat, &verification);
    repeat.add_events(load.started, kills);
    repeat.load = Some(load);
    repeat.verification = Some(verification);
    Ok(repeat)
}

/// Kills and restarts at random times. With a failpoint, stops as soon as a loss is detected.
async fn kill_repeatedly(
    ctx: &RunContext,
    fleet: &mut Fleet,
    traffic: &Traffic,
) -> Result<Vec<(Mono, String)>, DrillError> {
    let has_failpoint = ctx.options.failpoint.is_some();
    let total = ctx.options.kills.unwrap_or(if has_failpoint { FAILPOINT_KILLS_MAX } else { KILLS_DEFAULT });
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 2);
    let mut kills = Vec::new();
    let mut last_check = ctx.clock.now();
    for number in 1..=total {
        tokio::time::sleep(random_duration(KILL_DELAY_MS, &mut rng)).await;
        let victim = rng.below(fleet.size() as u64) as usize;
        kills.push((ctx.clock.now(), format!("kill -9 of links-{victim}")));
        fleet.kill(victim)?;
        fleet.restart(victim).await?;
        tracing::info!(number, of = total, victim, "killed and restarted");
        if has_failpoint {
            let since = std::mem::replace(&mut last_check, ctx.clock.now());
            if has_lost_links(traffic, fleet, since).await {
                break;
            }
        }
    }
    Ok(kills)
}

/// Whether any link acknowledged after `since` is missing. Also rechecks the second before, because a
/// response may have been in flight during the previous check.
async fn has_lost_links(traffic: &Traffic, fleet: &Fleet, since: Mono) -> bool {
    let mut client = Traffic::connect(fleet.balancer());
    for link in traffic.ledger.all_acknowledged() {
        if link.at + Duration::from_secs(1) >= since
            && read_back(&Links, &link, &mut client).await == ReadBack::Absent
        {
            return true;
        }
    }
    false
}
