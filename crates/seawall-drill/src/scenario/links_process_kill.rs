//! Drill: kill -9 of one links process under load. Clients must see no errors and lose no links.
//!
//! Two bounds apply, because each process is both an app server and a writer to the shared store: clients see
//! no downtime, and if errors do occur, they end within 30 s.
//!
//! Phases: steady load, kill, detection, a window without the victim, restart, full capacity, verification.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use tokio::time::sleep;

use super::clicks::Clicks;
use super::common::{
    ACK_BEFORE_COMMIT, DUPLICATED, ERRORS_GET, ERRORS_POST, LOST, RPO, UNKNOWN, count_errors, join_load,
    record_writes, rto, start_load,
};
use super::fleet::Fleet;
use super::kill_moments;
use super::recovery::{recovery, success_ratio};
use super::traffic::{CREATE, FOLLOW, PRIMED, RESEND, Traffic};
use super::{
    Control, DrillError, Mechanism, NegativeControl, REPEATS, Repeat, RepeatFuture, RunContext, Scenario,
    Target, Value,
};
use crate::check::ledger::Verification;
use crate::load;

const RTO: &str = "recovery (RTO)";
const DETECTION: &str = "detection";
const CLICKS_LOST: &str = "clicks lost";
const FULL_STRENGTH: &str = "full strength";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-process-kill",
    title: "kill -9 of one links process under load",
    promise: "clients see no errors; recovery within 30 s (RTO); no acknowledged link is lost (RPO 0)",
    targets: &[
        Target::informational(DETECTION, "s", "from the kill until the registry or balancer detects it"),
        Target::at_most(RTO, 5.0, "s", "from the kill until the success ratio is back to normal"),
        Target::informational(FULL_STRENGTH, "s", "from the kill until all processes serve"),
        Target::at_most(LOST, 0.0, "writes", "acknowledged links are durable"),
        Target::at_most(RPO, 0.0, "s", "process crash: RPO 0"),
        Target::at_most(CLICKS_LOST, 1.0, "s", "from the first click that was not counted until the kill"),
        Target::at_most(DUPLICATED, 0.0, "codes", "each code identifies one link"),
        Target::at_most(ERRORS_GET, 0.0, "requests", "no downtime when one process crashes"),
        Target::at_most(ERRORS_POST, 0.0, "requests", "no downtime when one process crashes"),
        Target::informational(UNKNOWN, "writes", "outcome unknown after a retry with the same key"),
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Retry), breaks: &[ERRORS_GET, ERRORS_POST] },
        NegativeControl { control: Control::Failpoint(ACK_BEFORE_COMMIT), breaks: &[LOST] },
    ],
    repeats: REPEATS,
    run_repeat,
};

/// Durations and rate of the phases.
struct Phases {
    /// Load before the kill.
    steady: Duration,
    /// Excluded from the start of `steady`, while connections and caches warm up.
    warm_up: Duration,
    /// How long service must be normal to count as recovered.
    window: Duration,
    /// Detection is NOT MEASURED if it takes longer than this.
    detection_max: Duration,
    per_second: f64,
}

impl Phases {
    fn new(quick: bool) -> Phases {
        let s = Duration::from_secs;
        if quick {
            Phases { steady: s(3), warm_up: s(1), window: s(2), detection_max: s(15), per_second: 100.0 }
        } else {
            Phases { steady: s(10), warm_up: s(2), window: s(5), detection_max: s(40), per_second: 150.0 }
        }
    }
}

/// Weights of follow, create and resend: mostly reads, but enough writes for a kill to hit some.
const MIX: [u32; 3] = [65, 30, 5];

fn run_repeat(ctx: RunContext) -> RepeatFuture {
    if ctx.options.failpoint.is_some() {
        // A single kill rarely exposes a lost write, so use the scenario that kills repeatedly.
        return kill_moments::run_repeat(ctx);
    }
    Box::pin(run_once(ctx))
}

/// When each step of a run happened.
struct Timeline {
    killed: Mono,
    detected: Option<(Mono, &'static str)>,
    restarted: Mono,
    full: Mono,
    victim: usize,
    clicks: Clicks,
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let phases = Phases::new(ctx.options.quick);
    let mut fleet = Fleet::start(&ctx).await?;
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), MIX));
    traffic.prime(fleet.balancer(), PRIMED, ctx.seed).await?;

    let (stopper, mut load) = start_load(&ctx, fleet.balancer(), traffic.clone(), phases.per_second)?;
    let timeline = run_phases(&ctx, &mut fleet, &phases).await?;
    stopper.stop();
    let load = join_load(&mut load).await?;
    traffic.retry_unknown(fleet.balancer()).await;
    let verification = traffic.verify(fleet.balancer()).await;
    let mut repeat = evaluate(ctx.seed, &phases, &timeline, load, verification);
    repeat.record(CLICKS_LOST, timeline.clicks.lost(fleet.balancer(), timeline.killed).await);
    Ok(repeat)
}

async fn run_phases(ctx: &RunContext, fleet: &mut Fleet, phases: &Phases) -> Result<Timeline, DrillError> {
    let clock = ctx.clock.as_ref();
    // Use a different random stream from the arrivals, which use the seed itself.
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 1);
    sleep(phases.steady + Duration::from_millis(rng.below(500))).await;

    let victim = rng.below(fleet.size() as u64) as usize;
    let clicks = Clicks::send(fleet.address(victim), &mut rng, ctx).await?;
    let killed = clock.now();
    fleet.kill(victim)?;
    let detection = fleet.wait_for_detection(victim, phases.detection_max, clock).await;
    let detected = detection.map(|d| (d.at, d.by));

    // Run for a full window plus a second without the victim, so that recovery cannot be due to the restart.
    let without_victim = phases.window + Duration::from_secs(1);
    sleep((killed + without_victim).since(clock.now())).await;
    let restarted = clock.now();
    fleet.restart(victim).await?;
    fleet.wait_serving().await?;
    let full = clock.now();
    sleep(phases.window).await;
    Ok(Timeline { killed, detected, restarted, full, victim, clicks })
}

fn evaluate(
    seed: u64,
    phases: &Phases,
    timeline: &Timeline,
    load: load::Report,
    verification: Verification,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let since_kill = |at: Mono| Value::Measured(at.since(timeline.killed).as_secs_f64());
    let fault = timeline.killed.since(load.started);

    let undetected = || Value::NotMeasured(format!("not detected within {:?}", phases.detection_max));
    repeat.record(DETECTION, timeline.detected.map_or_else(undetected, |(at, _)| since_kill(at)));
    repeat.record(FULL_STRENGTH, since_kill(timeline.full));
    let steady = success_ratio(&load.bins, phases.warm_up, fault);
    repeat.record(RTO, rto(recovery(&load.bins, fault, phases.window, steady), steady));
    repeat.record(ERRORS_GET, count_errors(&load, &[FOLLOW]));
    repeat.record(ERRORS_POST, count_errors(&load, &[CREATE, RESEND]));
    record_writes(&mut repeat, &verification);

    let mut event = |at, description| repeat.add_events(load.started, [(at, description)]);
    event(timeline.killed, format!("kill -9 of links-{}", timeline.victim));
    if let Some((at, by)) = timeline.detected {
        event(at, format!("detected by the {by}"));
    }
    event(timeline.restarted, format!("links-{} restarted", timeline.victim));
    event(timeline.full, "all processes are serving".to_owned());
    repeat.load = Some(load);
    repeat.verification = Some(verification);
    repeat
}
