//! Drill: kill -9 of the registry while clients use links through the balancer. Clients must see no errors.
//!
//! Services must keep running on cached discovery data, and the registry must not evict instances en masse
//! after its own outage (self-preservation). So the registry stays down for longer than every lease, and the
//! drill polls two views of health: the balancer must keep its backends without confirmation, and the
//! restarted registry must not expire instances for heartbeats that it missed itself. Leases last 2 s instead
//! of 10 s to keep the drill short.
//!
//! Phases: steady load, kill, a window without the registry, restart, a window longer than one lease,
//! verification.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use tokio::time::sleep;

use super::common::{
    DUPLICATED, ERRORS_GET, ERRORS_POST, LOST, UNKNOWN, count_errors, join_load, record_writes, start_load,
};
use super::fleet::{Fleet, FleetOptions, HealthViews};
use super::traffic::{CREATE, FOLLOW, PRIMED, RESEND, Traffic};
use super::{
    Control, DrillError, Mechanism, NegativeControl, REPEATS, Repeat, RunContext, Scenario, Target, Value,
};

const EXPIRED: &str = "expired by mistake";
const REGISTRY_RECOVERY: &str = "registry back";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-process-kill",
    title: "kill -9 of the registry under load, with an outage longer than every lease",
    promise: "clients see no errors; no healthy instance is expired; no acknowledged link is lost (RPO 0)",
    targets: &[
        Target::at_most(ERRORS_GET, 0.0, "requests", "discovery fails open: services keep running"),
        Target::at_most(ERRORS_POST, 0.0, "requests", "discovery fails open: services keep running"),
        Target::at_most(LOST, 0.0, "writes", "acknowledged links are durable"),
        Target::at_most(DUPLICATED, 0.0, "codes", "each code identifies one link"),
        Target::at_most(EXPIRED, 0.0, "instances", "self-preservation: no mass eviction"),
        Target::informational(REGISTRY_RECOVERY, "s", "from the restart until all instances pass"),
        Target::informational(UNKNOWN, "writes", "outcome unknown after a retry with the same key"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Cache), breaks: &[ERRORS_GET] }],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// A separate registry process and 2 s leases; see the module docs.
const FLEET_OPTIONS: FleetOptions =
    FleetOptions { separate_registry: true, links_set: &["links.heartbeat_ttl=2s"] };

const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for the registry to list all instances.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Durations and rate of the phases.
struct Phases {
    /// Load before the kill.
    steady: Duration,
    /// Without a registry: at least two leases.
    outage: Duration,
    /// After the restart: longer than one lease, so that a missing heartbeat would show.
    after: Duration,
    per_second: f64,
}

impl Phases {
    fn new(quick: bool) -> Phases {
        let s = Duration::from_secs;
        if quick {
            Phases { steady: s(2), outage: s(4), after: s(3), per_second: 100.0 }
        } else {
            Phases { steady: s(10), outage: s(15), after: s(10), per_second: 150.0 }
        }
    }
}

/// Weights of follow, create and resend: mostly reads.
const MIX: [u32; 3] = [65, 30, 5];

/// When each step of a run happened.
struct Timeline {
    killed: Mono,
    restarted: Mono,
    /// When the restarted registry listed all instances.
    recovered: Option<Mono>,
    full: Mono,
    tracker: EvictionTracker,
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let phases = Phases::new(ctx.options.quick);
    let mut fleet = Fleet::start_with(&ctx, &FLEET_OPTIONS).await?;
    let traffic = Arc::new(Traffic::new(ctx.clock.clone(), MIX));
    traffic.prime(fleet.balancer(), PRIMED, ctx.seed).await?;

    let (stopper, mut load) = start_load(&ctx, fleet.balancer(), traffic.clone(), phases.per_second)?;
    let timeline = run_phases(&ctx, &mut fleet, &phases).await?;
    stopper.stop();
    let load = join_load(&mut load).await?;
    traffic.retry_unknown(fleet.balancer()).await;
    let verification = traffic.verify(fleet.balancer()).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(ERRORS_GET, count_errors(&load, &[FOLLOW]));
    repeat.record(ERRORS_POST, count_errors(&load, &[CREATE, RESEND]));
    repeat.record(EXPIRED, timeline.tracker.false_evictions());
    let recovered = timeline.recovered.map(|at| at.since(timeline.restarted));
    repeat.record(REGISTRY_RECOVERY, Value::seconds(recovered));
    record_writes(&mut repeat, &verification);
    repeat.add_events(load.started, events(&timeline));
    repeat.load = Some(load);
    repeat.verification = Some(verification);
    Ok(repeat)
}

async fn run_phases(ctx: &RunContext, fleet: &mut Fleet, phases: &Phases) -> Result<Timeline, DrillError> {
    let clock = ctx.clock.as_ref();
    let mut tracker = EvictionTracker::default();
    // Use a different random stream from the arrivals, which use the seed itself.
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 3);
    sleep(phases.steady + Duration::from_millis(rng.below(500))).await;

    let killed = clock.now();
    fleet.kill_registry().await?;
    while clock.now().since(killed) < phases.outage {
        tracker.record(clock.now(), &fleet.health_views().await?);
        sleep(HEALTH_POLL_INTERVAL).await;
    }

    let restarted = clock.now();
    fleet.start_registry().await?;
    let mut recovered = None;
    while clock.now().since(restarted) < if recovered.is_some() { phases.after } else { RECOVERY_TIMEOUT } {
        let views = fleet.health_views().await?;
        let now = clock.now();
        tracker.record(now, &views);
        if recovered.is_none() && views.registry.is_some_and(|listed| listed.iter().all(|listed| *listed)) {
            recovered = Some(now);
        }
        sleep(HEALTH_POLL_INTERVAL).await;
    }
    fleet.wait_serving().await?;
    Ok(Timeline { killed, restarted, recovered, full: clock.now(), tracker })
}

/// Tracks live instances that were reported as unhealthy. Polling starts after the kill, so all the
/// registry's responses are from after its restart.
#[derive(Default)]
struct EvictionTracker {
    /// When each was first observed, by instance and reporting component.
    evicted: BTreeMap<(usize, &'static str), Mono>,
    balancer_responses: u32,
    registry_responses: u32,
}

impl EvictionTracker {
    fn record(&mut self, at: Mono, views: &HealthViews) {
        self.balancer_responses += u32::from(views.balancer.is_some());
        self.registry_responses += u32::from(views.registry.is_some());
        for (component, view) in [("balancer", &views.balancer), ("registry", &views.registry)] {
            for (member, is_healthy) in view.iter().flatten().enumerate() {
                if !is_healthy {
                    self.evicted.entry((member, component)).or_insert(at);
                }
            }
        }
    }

    /// Instances evicted by either component. Zero is NOT MEASURED if one of them never responded.
    fn false_evictions(&self) -> Value {
        let mut members: Vec<usize> = self.evicted.keys().map(|(member, _)| *member).collect();
        members.dedup();
        match (members.len(), self.balancer_responses, self.registry_responses) {
            (0, 0, _) => Value::NotMeasured("the balancer never reported its backends".to_owned()),
            (0, _, 0) => {
                Value::NotMeasured("the restarted registry never reported its passing instances".to_owned())
            }
            (n, _, _) => Value::Measured(n as f64),
        }
    }
}

fn events(timeline: &Timeline) -> Vec<(Mono, String)> {
    let mut entries = vec![
        (timeline.killed, "kill -9 of the registry".to_owned()),
        (timeline.restarted, "the registry restarted".to_owned()),
        (timeline.full, "all processes are serving".to_owned()),
    ];
    entries.extend(timeline.recovered.map(|at| (at, "the registry lists all instances".to_owned())));
    for ((member, component), at) in &timeline.tracker.evicted {
        entries.push((*at, format!("links-{member} evicted by the {component}")));
    }
    entries.sort_by_key(|(at, _)| *at);
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn views(balancer: Option<&[bool]>, registry: Option<&[bool]>) -> HealthViews {
        HealthViews { balancer: balancer.map(<[bool]>::to_vec), registry: registry.map(<[bool]>::to_vec) }
    }

    fn evictions_in(samples: &[HealthViews]) -> Value {
        let mut tracker = EvictionTracker::default();
        for (n, views) in samples.iter().enumerate() {
            tracker.record(Mono(n as u64), views);
        }
        tracker.false_evictions()
    }

    #[test]
    fn unreachable_registry_is_not_an_eviction() {
        let all: Option<&[bool]> = Some(&[true, true]);
        assert_eq!(
            evictions_in(&[views(all, None), views(None, None), views(all, all)]),
            Value::Measured(0.0)
        );
    }

    #[test]
    fn repeated_evictions_of_an_instance_count_once() {
        let (first, both): (Option<&[bool]>, Option<&[bool]>) = (Some(&[false, true]), Some(&[false, false]));
        assert_eq!(evictions_in(&[views(first, None), views(first, first)]), Value::Measured(1.0));
        assert_eq!(evictions_in(&[views(first, both), views(None, first)]), Value::Measured(2.0));
    }

    #[test]
    fn silent_component_makes_evictions_not_measured() {
        let all: Option<&[bool]> = Some(&[true, true]);
        assert!(matches!(evictions_in(&[views(all, None)]), Value::NotMeasured(_)));
        assert!(matches!(evictions_in(&[views(None, all)]), Value::NotMeasured(_)));
        assert!(matches!(evictions_in(&[]), Value::NotMeasured(_)));
    }

    #[test]
    fn outage_and_following_phase_outlast_the_lease() {
        let ttl = Duration::from_secs(2);
        assert_eq!(FLEET_OPTIONS.links_set, [format!("links.heartbeat_ttl={}s", ttl.as_secs())]);
        for phases in [Phases::new(true), Phases::new(false)] {
            assert!(phases.outage >= 2 * ttl && phases.after > ttl);
        }
    }
}
