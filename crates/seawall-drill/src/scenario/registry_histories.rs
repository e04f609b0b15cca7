//! Drill: clients contend for a few keys while registry nodes are killed, paused and partitioned. The history
//! must be linearizable.
//!
//! Other drills count lost writes. This one records every call and checks the history
//! ([`crate::check::linearizable`]), so it also finds a stale read after a pause, two winners of one
//! check-and-set, or a write that is seen and then disappears.
//!
//! At the end all nodes are killed at once and every key is read again, so that the last reads come from
//! disk.
//!
//! Meanwhile, probes read with `?stale` across the restarts and try to acquire locks during their lock delay.
//!
//! A run is meaningful only if clients were busy during the faults. With fewer than [`CLIENTS_MIN`] calls in
//! flight, or a fault that no call overlaps, it is NOT MEASURED.

use std::time::Duration;

use seawall_policy::{Mono, Rng};
use tokio::time::sleep;

use super::common::{LOST, UNKNOWN, random_duration};
use super::fleet::{ClusterOptions, Fault, RegistryCluster};
use super::{Control, DrillError, NegativeControl, Repeat, RunContext, Scenario, Target, Value};
use crate::check::linearizable::{CheckResult, Violation};
use crate::registry::{Load, Plan, Probes, Recording, Tally};

const VIOLATIONS: &str = "keys contradicted";
const INDEX_REGRESSIONS: &str = "watched index gone back";
const LAGGING_WATCHERS: &str = "watchers left behind";
const EMPTY_STALE_READS: &str = "stale reads empty";
const EARLY_LOCKS: &str = "locks granted during delay";
const FAULTS: &str = "faults";
const CALLS: &str = "calls";
const CALLS_DURING_FAULTS: &str = "calls during faults";
const IN_FLIGHT: &str = "in flight at once";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-histories",
    title: "kill -9, SIGSTOP and partitions in a three-node registry while clients contend for keys",
    promise: "consistent reads and writes are linearizable; no acknowledged write is lost (RPO 0)",
    targets: TARGETS,
    controls: &[
        NegativeControl { control: Control::Failpoint("ack-before-log"), breaks: &[VIOLATIONS] },
        NegativeControl { control: Control::Failpoint("empty-stale-reads"), breaks: &[EMPTY_STALE_READS] },
        NegativeControl { control: Control::Failpoint("no-lock-delay"), breaks: &[EARLY_LOCKS] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, &PROCESS_AND_NETWORK_FAULTS)),
};

pub(super) const DISKS: Scenario = Scenario {
    name: "registry-disk-histories",
    title: "full disks and fsync failures in a three-node registry while clients contend for keys (needs root)",
    promise: "consistent reads and writes are linearizable; no acknowledged write is lost (RPO 0)",
    targets: TARGETS,
    controls: &[NegativeControl { control: Control::Failpoint("ack-before-log"), breaks: &[VIOLATIONS] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, &DISK_FAULTS)),
};

const TARGETS: &[Target] = &[
    Target::at_most(VIOLATIONS, 0.0, "keys", "every key's history is linearizable"),
    Target::at_most(LOST, 0.0, "keys", "RPO 0: acknowledged writes are on a majority of disks"),
    Target::at_most(
        INDEX_REGRESSIONS,
        0.0,
        "times",
        "as in Consul, the index decreases only after a restore",
    ),
    Target::at_most(LAGGING_WATCHERS, 0.0, "watchers", "every watcher sees the latest change"),
    Target::at_most(EMPTY_STALE_READS, 0.0, "reads", "a node that has not loaded its state returns an error"),
    Target::at_most(EARLY_LOCKS, 0.0, "locks", "as in Consul, a lost lock is unavailable for LockDelay"),
    Target::informational(FAULTS, "faults", "number injected"),
    Target::informational(CALLS, "calls", "all of them are checked"),
    Target::informational(CALLS_DURING_FAULTS, "calls", "the minimum over all faults"),
    Target::informational(IN_FLIGHT, "calls", "peak concurrency"),
    Target::informational(UNKNOWN, "calls", "may or may not have taken effect"),
];

/// The faults to inject in rotation, and the cluster that they need.
struct FaultPlan {
    faults: &'static [Fault],
    options: ClusterOptions,
}

const PROCESS_AND_NETWORK_FAULTS: FaultPlan = FaultPlan {
    faults: &[Fault::Outage, Fault::Pause, Fault::InboundPartition, Fault::Kill, Fault::ClientPartition],
    options: ClusterOptions { has_backups: false, has_disks: false },
};
const DISK_FAULTS: FaultPlan = FaultPlan {
    faults: &[Fault::DiskFull, Fault::FsyncFailure, Fault::Outage],
    options: ClusterOptions { has_backups: false, has_disks: true },
};
const NODES: usize = 3;
/// Default number of faults; a quick run injects each kind once.
const FAULTS_DEFAULT: u32 = 12;
/// Delay from healing to the next fault, in milliseconds.
const FAULT_DELAY_MS: (u64, u64) = (300, 1_200);
/// Duration of a fault in milliseconds: usually longer than the client timeout, so that outcomes are unknown.
const FAULT_DURATION_MS: (u64, u64) = (500, 2_000);
const TIMEOUT: Duration = Duration::from_millis(800);
const CLIENTS: usize = 12;
/// With fewer concurrent calls, a run is unlikely to expose anything.
const CLIENTS_MIN: usize = 8;
/// Completed probes below which finding no violation means little.
const PROBES_MIN: u64 = 10;
const WATCHERS: usize = 4;
/// Few enough for contention, and enough to keep each key's history short.
const KEYS: usize = 40;

struct InjectedFault {
    kind: Fault,
    node: usize,
    from: Mono,
    to: Mono,
}

async fn run_once(ctx: RunContext, fault_plan: &FaultPlan) -> Result<Repeat, DrillError> {
    let mut cluster = RegistryCluster::start_with(&ctx, NODES, fault_plan.options).await?;
    let plan = Plan {
        nodes: cluster.addresses(),
        clients: CLIENTS,
        watchers: WATCHERS,
        keys: KEYS,
        prefix: format!("drill-{}/", ctx.seed),
        has_locks: false,
        timeout: TIMEOUT,
        seed: ctx.seed,
    };
    let probes = Probes::start(cluster.addresses(), ctx.seed, plan.timeout, ctx.clock.clone()).await;
    let mut load = Load::start(plan, ctx.clock.clone());
    let injected = inject_faults(&ctx, &mut cluster, fault_plan).await?;
    let windows: Vec<(Mono, Mono)> = injected.iter().map(|injected| (injected.from, injected.to)).collect();
    let mut recording = load.stop(&windows).await?;
    let running = recording.history.check();

    cluster.inject(Fault::Outage, 0).await?;
    cluster.heal(Fault::Outage, 0).await?;
    recording.history.merge(load.read_back().await.history);
    let restarted = recording.history.check();
    let mut repeat = evaluate(ctx.seed, load.started(), &injected, &recording, &running, &restarted);
    for (name, tally) in [EMPTY_STALE_READS, EARLY_LOCKS].into_iter().zip(probes.stop().await?) {
        repeat.record(name, probe_value(tally));
    }
    Ok(repeat)
}

fn probe_value(tally: Tally) -> Value {
    if tally.violations == 0 && tally.checks < PROBES_MIN {
        return Value::NotMeasured(format!("only {} probes completed", tally.checks));
    }
    Value::Measured(tally.violations as f64)
}

async fn inject_faults(
    ctx: &RunContext,
    cluster: &mut RegistryCluster,
    fault_plan: &FaultPlan,
) -> Result<Vec<InjectedFault>, DrillError> {
    let default = if ctx.options.quick { fault_plan.faults.len() as u32 } else { FAULTS_DEFAULT };
    let total = ctx.options.kills.unwrap_or(default);
    // Use a different random stream from the clients, which use the seed itself.
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 11);
    let mut injected = Vec::new();
    for (number, kind) in (0..total).zip(fault_plan.faults.iter().cycle()) {
        sleep(random_duration(FAULT_DELAY_MS, &mut rng)).await;
        // Every second fault targets the leader, which can do the most harm.
        let random_node = rng.below(cluster.size() as u64) as usize;
        let leader = if number % 2 == 0 { cluster.leader().await } else { None };
        let node = leader.unwrap_or(random_node);
        let from = ctx.clock.now();
        cluster.inject(*kind, node).await?;
        sleep(random_duration(FAULT_DURATION_MS, &mut rng)).await;
        cluster.heal(*kind, node).await?;
        injected.push(InjectedFault { kind: *kind, node, from, to: ctx.clock.now() });
        tracing::info!(number, of = total, ?kind, node, "fault injected and healed");
    }
    sleep(random_duration(FAULT_DELAY_MS, &mut rng)).await;
    Ok(injected)
}

fn evaluate(
    seed: u64,
    started: Mono,
    injected: &[InjectedFault],
    recording: &Recording,
    running: &CheckResult,
    restarted: &CheckResult,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let fewest = recording.calls_during_faults.iter().min().copied().unwrap_or(0);
    let is_known = |key: &str| running.violations.iter().any(|violation| violation.key == key);
    let lost: Vec<&Violation> = restarted.violations.iter().filter(|v| !is_known(&v.key)).collect();
    repeat.record(VIOLATIONS, violations_value(running.violations.len(), running, recording, fewest));
    repeat.record(LOST, violations_value(lost.len(), restarted, recording, fewest));

    let regressions: u64 = recording.watchers.iter().map(|report| report.index_regressions).sum();
    let lagging = recording.watchers.iter().filter(|report| report.is_behind).count() as u64;
    for (name, count) in [
        (INDEX_REGRESSIONS, regressions),
        (LAGGING_WATCHERS, lagging),
        (FAULTS, injected.len() as u64),
        (CALLS, recording.calls),
        (CALLS_DURING_FAULTS, fewest),
        (IN_FLIGHT, recording.in_flight_max as u64),
        (UNKNOWN, recording.unknown),
    ] {
        repeat.record(name, Value::Measured(count as f64));
    }

    let mut timeline: Vec<(Mono, String)> = Vec::new();
    for InjectedFault { kind, node, from, to } in injected {
        timeline.push((*from, format!("fault {kind:?} on registry-{node}")));
        timeline.push((*to, format!("registry-{node} recovered")));
    }
    let end = injected.last().map_or(started, |injected| injected.to);
    timeline.extend(recording.errors.iter().map(|(kind, count)| (end, format!("{kind}: {count}"))));
    timeline.extend(
        recording.watchers.iter().flat_map(|w| &w.examples).map(|description| (end, description.clone())),
    );
    timeline.extend(running.violations.iter().chain(lost).take(EXAMPLES_MAX).map(|v| (end, v.to_string())));
    repeat.add_events(started, timeline);
    repeat
}

/// Violations shown in a report; all are counted.
const EXAMPLES_MAX: usize = 3;

/// Violations always count. Their absence counts only if the run could have exposed one.
fn violations_value(found: usize, result: &CheckResult, recording: &Recording, fewest: u64) -> Value {
    if found > 0 {
        Value::Measured(found as f64)
    } else if !result.undecided.is_empty() {
        Value::NotMeasured(format!("{} keys could not be decided", result.undecided.len()))
    } else if recording.in_flight_max < CLIENTS_MIN {
        Value::NotMeasured(format!("only {} calls were in flight at once", recording.in_flight_max))
    } else if fewest == 0 {
        Value::NotMeasured("no call was in flight during one of the faults".to_owned())
    } else {
        Value::Measured(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy() -> Recording {
        Recording { in_flight_max: CLIENTS, calls_during_faults: vec![5, 9], ..Recording::default() }
    }

    #[test]
    fn idle_run_is_not_measured() {
        let clean = CheckResult::default();
        assert_eq!(violations_value(0, &clean, &busy(), 5), Value::Measured(0.0));
        assert!(matches!(violations_value(0, &clean, &busy(), 0), Value::NotMeasured(_)));
        let idle = Recording { in_flight_max: 1, ..busy() };
        assert!(matches!(violations_value(0, &clean, &idle, 5), Value::NotMeasured(_)));
        assert_eq!(
            violations_value(2, &clean, &idle, 0),
            Value::Measured(2.0),
            "violations count even in an idle run"
        );
    }

    #[test]
    fn violation_seen_only_after_restart_counts_as_lost() {
        let violation = |key: &str| Violation {
            key: key.to_owned(),
            unexplained: String::new(),
            states: Vec::new(),
            related: Vec::new(),
        };
        let running = CheckResult { violations: vec![violation("a")], ..CheckResult::default() };
        let restarted =
            CheckResult { violations: vec![violation("a"), violation("b")], ..CheckResult::default() };
        let repeat = evaluate(1, Mono(0), &[], &busy(), &running, &restarted);
        assert_eq!(repeat.values[VIOLATIONS], Value::Measured(1.0));
        assert_eq!(repeat.values[LOST], Value::Measured(1.0));
    }
}
