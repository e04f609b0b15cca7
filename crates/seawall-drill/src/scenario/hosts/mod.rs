//! Drills on several hosts: three run `seawall up`, a fourth PostgreSQL and Redis, and a fifth the clients.
//!
//! [`setup`] creates the cluster as a user would, and [`cluster`] runs its processes. [`load`] uses all six systems
//! through the balancers and records every request in a [`journal`]. Each scenario is a script of faults on a [`Run`].
//! Afterwards every process is killed and Redis is emptied, so that no cache can hide a lost write, and all writes are
//! read back.

pub(super) mod agents;
pub(super) mod anycast;
pub(super) mod api;
pub(super) mod app_loss;
mod audit;
mod cluster;
pub(super) mod database_failover;
pub(super) mod database_restart;
pub(super) mod datacenter_loss;
mod dns_clients;
mod fencing;
pub(super) mod geodns_failover;
pub(super) mod history;
mod journal;
pub(super) mod lifecycle;
mod load;
pub(super) mod logs;
pub(super) mod members;
pub(super) mod operator_loss;
pub(super) mod partition;
pub(super) mod power_loss;
mod probes;
pub(super) mod regions;
mod registers;
pub(super) mod rolling_restart;
pub(super) mod scale;
pub(super) mod setup;
mod staleness;
pub(super) mod zone_loss;

use std::time::Duration;

use seawall_policy::Mono;
use seawall_rig::hosts::Network;
use tokio::time::sleep;

use self::cluster::Cluster;
use self::journal::{Phase, System};
use self::load::Load;
use super::matrix::{chain, first_and_last_line};
use super::verdict::judge;
use super::{DrillError, Repeat, RunContext, Scenario, Target, Value, Verdict};

const NAMES: [&str; 5] = ["node1", "node2", "node3", "db", "client"];
/// With three more hosts, on which Patroni runs PostgreSQL; `db` then has only Redis.
const NAMES_WITH_PATRONI: [&str; 8] = ["node1", "node2", "node3", "db", "client", "pg1", "pg2", "pg3"];
/// The first hosts run Seawall.
const NODES: usize = 3;

/// Between two checks of a condition. The journal has the exact times.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const FAILED_REQUESTS: &str = "failed requests";

/// The time from a fault, or from its end, until `system` serves every operation again.
const fn outage(system: System, at_most: Option<f64>) -> Target {
    Target {
        name: system.outage_measure(),
        unit: "s",
        at_most,
        rationale: "until every operation succeeds again",
    }
}

/// A cluster under load, and what has happened to it.
struct Run<'a> {
    ctx: &'a RunContext,
    cluster: Cluster<'a>,
    load: Load,
    phases: Vec<Phase>,
    events: Vec<(Mono, String)>,
    repeat: Repeat,
}

impl Run<'_> {
    fn now(&self) -> Mono {
        self.ctx.clock.now()
    }

    fn note(&mut self, event: String) {
        tracing::info!("{event}");
        self.events.push((self.now(), event));
    }

    /// Begins a phase, to which the failures from now on belong.
    fn begin(&mut self, event: String) -> Mono {
        let start = self.now();
        if let Some(previous) = self.phases.last_mut() {
            previous.end = start;
        }
        self.phases.push(Phase { start, end: Mono(u64::MAX) });
        self.note(event);
        start
    }

    /// Picks a duration in seconds for a `--quick` or a full run.
    fn seconds(&self, quick: u64, full: u64) -> Duration {
        Duration::from_secs(if self.ctx.options.quick { quick } else { full })
    }

    /// How long a fault lasts, or the drill waits, if the cluster does not recover. Well above every target; a full
    /// run can also measure an outage that ends with a timeout of one minute.
    fn recovery_timeout(&self) -> Duration {
        // The loss of a region takes longer to detect.
        self.seconds(if self.cluster.sites().is_ok() { 75 } else { 15 }, 90)
    }

    /// Waits until every system serves steadily, and at least until `min` after the start of the phase. False on
    /// timeout.
    async fn wait_until_serving(&mut self, min: Duration) -> bool {
        self.wait_until_serving_within(min, self.recovery_timeout()).await
    }

    async fn wait_until_serving_within(&mut self, min: Duration, limit: Duration) -> bool {
        let start = self.phases.last().map_or(self.now(), |phase| phase.start);
        sleep((start + min).since(self.now())).await;
        let deadline = start + limit.max(min);
        while let Some(system) = self.load.journal.unsteady_system(start, self.now()) {
            if self.now() > deadline {
                self.note(format!("{} is still not serving steadily", system.name()));
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Starts Seawall on a node and waits until all its systems are ready.
    async fn start_node(&mut self, node: usize) -> Result<(), DrillError> {
        self.cluster.start(node)?;
        self.cluster.wait_ready(node).await?;
        self.note(format!("{} is ready", self.cluster.nodes()[node].name()));
        Ok(())
    }
}

/// Builds the rig and runs `script` on it. Blocks.
fn run(
    ctx: &RunContext,
    scenario: &Scenario,
    script: impl AsyncFnOnce(&mut Run<'_>) -> Result<(), DrillError> + Send,
) -> Result<Repeat, DrillError> {
    run_on(ctx, scenario, &NAMES, script)
}

fn run_on(
    ctx: &RunContext,
    scenario: &Scenario,
    hosts: &[&str],
    script: impl AsyncFnOnce(&mut Run<'_>) -> Result<(), DrillError> + Send,
) -> Result<Repeat, DrillError> {
    on_network(ctx, scenario, hosts, async |network| {
        measure(ctx, scenario, Cluster::create(ctx, network)?, script).await
    })
}

/// Runs `measure` on the fifth of `hosts`, and keeps the logs of a failed run.
fn on_network(
    ctx: &RunContext,
    scenario: &Scenario,
    hosts: &[&str],
    measure: impl AsyncFnOnce(&Network) -> Result<Repeat, DrillError> + Send,
) -> Result<Repeat, DrillError> {
    let dir = logs::unused_dir(&ctx.dir);
    let network = Network::create_in(&dir, hosts)?;
    let client = &network.hosts()[NODES + 1];
    let result = client.enter(|| crate::block_on(measure(&network)))?;
    let result = result.map_err(DrillError::setup("start a runtime"))?;
    let has_passed = result.as_ref().is_ok_and(|repeat| {
        let measures = judge(scenario.targets, std::slice::from_ref(repeat));
        Verdict::worst_of(measures.iter().filter_map(|measure| measure.verdict)) == Verdict::Pass
    });
    let is_control = ctx.options.failpoint.is_some() || !ctx.options.without.is_empty();
    let logs = match &ctx.options.keep {
        Some(_) => Some(dir),
        // A negative control is meant to fail.
        None if has_passed || (result.is_ok() && is_control) => None,
        None => logs::keep(network.hosts()),
    };
    match (result, logs) {
        (Ok(mut repeat), Some(logs)) => {
            let at_s = repeat.events.last().map_or(0.0, |event| event.at_s);
            let description = format!("the hosts' logs are in {}", logs.display());
            repeat.events.push(super::Event { at_s, description });
            Ok(repeat)
        }
        (Err(error), Some(logs)) => Err(DrillError::WithLogs { logs, source: Box::new(error) }),
        (result, None) => result,
    }
}

async fn measure(
    ctx: &RunContext,
    scenario: &Scenario,
    mut cluster: Cluster<'_>,
    script: impl AsyncFnOnce(&mut Run<'_>) -> Result<(), DrillError>,
) -> Result<Repeat, DrillError> {
    cluster.start_all().await?;
    regions::prepare(ctx, &cluster).await?;
    let load = Load::start(ctx, &cluster).await?;
    let mut run =
        Run { ctx, cluster, load, phases: Vec::new(), events: Vec::new(), repeat: Repeat::new(ctx.seed) };
    let started = run.begin(format!("the load started at {}", ctx.clock.wall()));
    // Failures that precede the first fault would be blamed on it.
    let outcome = match run.wait_until_serving(run.seconds(2, 10)).await {
        true => script(&mut run).await,
        false => {
            let problem =
                "even without a fault (is the machine overloaded?), the load did not succeed steadily";
            Err(DrillError::not_serving(problem, run.recovery_timeout()))
        }
    };
    if let Err(error) = &outcome {
        run.note(format!("the drill stopped early: {}", first_and_last_line(&chain(error))));
    }
    run.note("the load stopped".to_owned());

    let Run { mut cluster, load, phases, mut events, mut repeat, .. } = run;
    let stopped = load.stop().await?;
    events.extend(stopped.journal.describe_failures(&phases));
    // The first phase has no fault.
    for system in System::ALL.into_iter().filter(|_| phases.len() > 1) {
        let outages = phases[1..].iter().map(|phase| stopped.journal.outage(system, phase));
        repeat.record(system.outage_measure(), Value::longest(outages));
    }
    repeat.record(FAILED_REQUESTS, Value::Measured(stopped.journal.failed_requests(|_| true) as f64));
    let findings = audit::run(ctx, &mut cluster, stopped, &mut repeat).await;
    events.extend(findings.into_iter().map(|finding| (ctx.clock.now(), finding)));
    events.sort_by_key(|(at, _)| *at);
    repeat.add_events(started, events);
    if outcome.is_err() {
        discard_passes(scenario, &mut repeat);
    }
    Ok(repeat)
}

/// A drill that skipped faults has not shown that a target is met. Its misses still count.
fn discard_passes(scenario: &Scenario, repeat: &mut Repeat) {
    for measure in judge(scenario.targets, std::slice::from_ref(repeat)) {
        if measure.verdict == Some(Verdict::Pass) {
            repeat.record(&measure.name, Value::NotMeasured("the drill stopped early".to_owned()));
        }
    }
}
