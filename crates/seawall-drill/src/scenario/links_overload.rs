//! Drill: three times as many clients list links as there are permits. Redirects must keep working.
//!
//! Autoscaling takes about five minutes to react, so it cannot absorb a 3x spike of that length. Load
//! shedding can, by rejecting the lowest priority first and the highest never. For links, lists have the
//! lowest priority and redirects the highest.
//!
//! The drill uses few permits (see [`PERMITS`]) so that one machine can generate 3x. The clients run in a
//! closed loop, so a released permit is taken at once. From 85 % utilisation lists are shed, which leaves the
//! remaining permits for redirects. Without shedding the lists hold all permits, and one redirect in three
//! fails even though the balancer retries it on another process.
//!
//! The redirects hit the in-process cache and hold a permit only briefly. A redirect that needs the store
//! queues there behind the admitted lists, which this drill does not measure.
//!
//! Phases: baseline (redirects and occasional lists), spike (the same redirects and the list clients),
//! baseline again.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};

use super::common::{join_load, rto, start_load};
use super::fleet::{Fleet, FleetOptions};
use super::listers::{ListWorkload, Spike, Tally, create_page};
use super::recovery::{recovery, success_ratio};
use super::traffic::{PRIMED, Traffic};
use super::{
    Control, DrillError, Mechanism, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target, Value,
};
use crate::load;

const FAILED_IN_SPIKE: &str = "redirects not answered, spike";
const FAILED_IN_BASELINE: &str = "redirects not answered, calm";
const P99_SPIKE: &str = "redirect p99, spike";
const P99_BASELINE: &str = "redirect p99, calm";
const SHED: &str = "lists shed, spike";
const MISSING_RETRY_AFTER: &str = "refused without Retry-After";
const LIST_RECOVERY: &str = "lists answered again";

/// Percentage of redirects that may fail, for 99.9 % availability.
const FAILED_PERCENT_MAX: f64 = 0.1;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "links-overload",
    title: "three times as many clients list links as the concurrency limit allows",
    promise: "load shedding keeps 99.9 % of redirects succeeding; lists recover within 2 s of the spike",
    targets: &[
        Target::at_most(
            FAILED_IN_SPIKE,
            FAILED_PERCENT_MAX,
            "%",
            "99.9 % availability: the highest priority is never shed",
        ),
        Target::at_most(FAILED_IN_BASELINE, FAILED_PERCENT_MAX, "%", "99.9 % availability"),
        Target::informational(P99_SPIKE, "ms", "informational: the load generator shares the CPUs"),
        Target::informational(P99_BASELINE, "ms", "for comparison"),
        Target::informational(SHED, "%", "the lowest priority is shed from 85 % load"),
        Target::at_most(MISSING_RETRY_AFTER, 0.0, "answers", "every 503 carries Retry-After"),
        Target::at_most(LIST_RECOVERY, 2.0, "s", "return to baseline; load is sampled once per second"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Shed), breaks: &[FAILED_IN_SPIKE] }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// Permits per links process. Lists may use 14 of the 16.
const PERMITS: usize = 16;

/// The store gets the same limit. It has no priorities, so a lower one would reject lists before any were
/// shed.
const FLEET_OPTIONS: FleetOptions = FleetOptions {
    separate_registry: false,
    links_set: &["links.in_flight_max=16", "links.store_in_flight_max=16"],
};

/// A spike of three times the capacity.
const CLIENTS_PER_PERMIT: usize = 3;

/// How long lists must succeed to count as recovered.
const WINDOW: Duration = Duration::from_secs(1);

const REDIRECTS_PER_SECOND: f64 = 200.0;
const LISTS_PER_SECOND: f64 = 10.0;

struct Phases {
    /// Before the spike.
    baseline: Duration,
    /// Twice as long as the balancer's breaker, the slowest mechanism, stays open.
    spike: Duration,
    /// After the spike: one window, the 2 s target and a margin.
    after: Duration,
}

impl Phases {
    fn new(quick: bool) -> Phases {
        let seconds = if quick { [2, 3, 4] } else { [10, 70, 10] };
        let [baseline, spike, after] = seconds.map(Duration::from_secs);
        Phases { baseline, spike, after }
    }
}

struct Baseline {
    redirects: load::Report,
    lists: load::Report,
}

struct Timeline {
    before: Baseline,
    started: Mono,
    redirects: load::Report,
    lists: Tally,
    clients: usize,
    ended: Mono,
    after: Baseline,
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let phases = Phases::new(ctx.options.quick);
    let fleet = Fleet::start_with(&ctx, &FLEET_OPTIONS).await?;
    // Redirects only: creating links has a lower priority and may be shed.
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), [1, 0, 0]));
    traffic.prime(fleet.balancer(), PRIMED, ctx.seed).await?;
    create_page(fleet.balancer(), ctx.seed).await?;
    Ok(evaluate(ctx.seed, run_phases(&ctx, &fleet, &traffic, &phases).await?))
}

async fn run_phases(
    ctx: &RunContext,
    fleet: &Fleet,
    traffic: &Arc<Traffic>,
    phases: &Phases,
) -> Result<Timeline, DrillError> {
    let clock = ctx.clock.as_ref();
    let before = run_baseline(ctx, fleet, traffic, phases.baseline).await?;

    // Use a different random stream from the arrivals, which use the seed itself.
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 4);
    let clients = CLIENTS_PER_PERMIT * PERMITS * fleet.size();
    let started = clock.now();
    let (stopper, mut redirects) = start_load(ctx, fleet.balancer(), traffic.clone(), REDIRECTS_PER_SECOND)?;
    let spike = Spike::start(clients, fleet.balancer(), rng.next_u64());
    tokio::time::sleep(phases.spike).await;

    let ended = clock.now();
    spike.stop();
    stopper.stop();
    // As in production, the spike's last responses arrive during the next phase.
    let after = run_baseline(ctx, fleet, traffic, phases.after).await?;
    let redirects = join_load(&mut redirects).await?;
    Ok(Timeline { before, started, redirects, lists: spike.join().await?, clients, ended, after })
}

/// Runs redirects and occasional lists.
async fn run_baseline(
    ctx: &RunContext,
    fleet: &Fleet,
    traffic: &Arc<Traffic>,
    duration: Duration,
) -> Result<Baseline, DrillError> {
    let (list_stopper, mut lists) =
        start_load(ctx, fleet.balancer(), Arc::new(ListWorkload), LISTS_PER_SECOND)?;
    let (redirect_stopper, mut redirects) =
        start_load(ctx, fleet.balancer(), traffic.clone(), REDIRECTS_PER_SECOND)?;
    tokio::time::sleep(duration).await;
    list_stopper.stop();
    redirect_stopper.stop();
    Ok(Baseline { redirects: join_load(&mut redirects).await?, lists: join_load(&mut lists).await? })
}

fn evaluate(seed: u64, timeline: Timeline) -> Repeat {
    let Timeline { before, started, redirects, lists, clients, ended, after } = timeline;
    let mut repeat = Repeat::new(seed);
    let shed = lists.rejected_with("shed");
    repeat.record(FAILED_IN_SPIKE, spike_failures(&redirects, &lists));
    repeat
        .record(FAILED_IN_BASELINE, Value::Measured(failed_percent(&[&before.redirects, &after.redirects])));
    repeat.record(P99_SPIKE, Value::Measured(redirects.latency.p99_ms));
    repeat.record(P99_BASELINE, Value::Measured(before.redirects.latency.p99_ms));
    repeat.record(SHED, Value::Measured(percent(shed, lists.total())));
    repeat.record(MISSING_RETRY_AFTER, Value::Measured(lists.missing_retry_after as f64));
    let steady = success_ratio(&before.lists.bins, Duration::ZERO, started.since(before.lists.started));
    let list_recovery = recovery(&after.lists.bins, Duration::ZERO, WINDOW, steady);
    repeat.record(LIST_RECOVERY, rto(list_recovery, steady));

    let events = [
        (started, format!("{clients} clients start listing in a closed loop")),
        (ended, format!("the spike ends; {}", lists.summary())),
    ];
    repeat.add_events(before.redirects.started, events);
    repeat.load = Some(redirects);
    repeat
}

/// Percentage of redirects that failed during the spike. If nothing was shed, their success says nothing
/// about shedding.
fn spike_failures(redirects: &load::Report, lists: &Tally) -> Value {
    let failed = failed_percent(&[redirects]);
    if lists.rejected_with("shed") == 0 && failed <= FAILED_PERCENT_MAX {
        return Value::NotMeasured(format!("the spike caused no shedding: {}", lists.summary()));
    }
    Value::Measured(failed)
}

/// Percentage of arrivals that failed or were not sent.
fn failed_percent(loads: &[&load::Report]) -> f64 {
    let (planned, ok) = loads.iter().fold((0, 0), |(planned, ok), l| (planned + l.planned, ok + l.ok));
    percent(planned - ok, planned)
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 * 100.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redirects(planned: u64, ok: u64) -> load::Report {
        serde_json::from_value(serde_json::json!({
            "seed": 1, "lasted_s": 3.0, "planned": planned, "sent": planned, "ok": ok, "unsent": 0,
            "errors": {}, "operations": [], "seconds": [],
            "latency": {"p50_ms": 0.0, "p90_ms": 0.0, "p99_ms": 0.0, "p999_ms": 0.0, "max_ms": 0.0},
            "lag": {"p50_ms": 0.0, "p90_ms": 0.0, "p99_ms": 0.0, "p999_ms": 0.0, "max_ms": 0.0},
        }))
        .unwrap()
    }

    fn tally(rejected: &[(&str, u64)]) -> Tally {
        let rejected = rejected.iter().map(|(reason, n)| ((*reason).to_owned(), *n)).collect();
        Tally { succeeded: 10, rejected, missing_retry_after: 0 }
    }

    #[test]
    fn spike_without_shedding_is_not_measured() {
        assert_eq!(spike_failures(&redirects(1000, 1000), &tally(&[("shed", 1)])), Value::Measured(0.0));
        for rejected in [&[][..], &[("overloaded", 50)], &[("store_busy", 50)]] {
            let Value::NotMeasured(reason) = spike_failures(&redirects(1000, 999), &tally(rejected)) else {
                panic!()
            };
            assert!(reason.contains("10 succeeded"), "{reason}");
        }
    }

    #[test]
    fn failed_redirects_count_with_or_without_shedding() {
        for rejected in [&[][..], &[("shed", 9)], &[("overloaded", 9)]] {
            assert_eq!(spike_failures(&redirects(1000, 800), &tally(rejected)), Value::Measured(20.0));
        }
        assert_eq!(failed_percent(&[&redirects(600, 600), &redirects(400, 390)]), 1.0);
        assert_eq!(failed_percent(&[]), 0.0);
    }

    #[test]
    fn permits_match_the_links_configuration() {
        for key in ["links.in_flight_max", "links.store_in_flight_max"] {
            assert!(FLEET_OPTIONS.links_set.contains(&format!("{key}={PERMITS}").as_str()), "{key}");
        }
    }

    #[test]
    fn last_phase_covers_recovery_target_and_window() {
        let list_recovery = SCENARIO.targets.iter().find(|target| target.name == LIST_RECOVERY).unwrap();
        for phases in [Phases::new(true), Phases::new(false)] {
            assert!(phases.after > WINDOW + Duration::from_secs_f64(list_recovery.at_most.unwrap()));
        }
        let quick = Phases::new(true);
        assert!(quick.baseline + quick.spike + quick.after < Duration::from_secs(10));
    }
}
