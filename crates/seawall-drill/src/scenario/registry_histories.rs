//! Clients that disagree about a few keys while the registry's nodes are killed, stopped and cut off: is there one order
//! of all their calls that explains every answer?
//!
//! The other drills count what was lost. This one also finds what a count does not show: a read that is stale after a
//! node stood still, two who both win a check-and-set, a write that is seen and then gone. It records every call and
//! has the history decided afterwards ([`crate::check::linearizable`]).
//!
//! In the end all nodes are killed at once and every key is read again, so that what is found comes from the disk.
//!
//! Beside them, probes read with `?stale` across the restarts and try to take locks during their lock delay.
//!
//! A run proves something only if clients were busy while something was broken. With fewer than [`CLIENTS_MIN`] calls
//! in flight, or a fault that no call overlaps, it counts as not measured.

use std::time::Duration;

use seawall_policy::{Mono, Rng};

use super::fleet::{Extras, Fault, Registries};
use super::links_process_kill::{LOST, UNKNOWN};
use super::{Control, DrillError, Event, Mechanism, NegativeControl, Repeat, Scenario, Stage, Target, Value};
use crate::check::linearizable::{Checked, Violation};
use crate::registry::{Load, Plan, Probes, Recording, Tally};

const CONTRADICTED: &str = "keys contradicted";
const WENT_BACK: &str = "watched index gone back";
const UNHEARD: &str = "watchers left behind";
const EMPTY: &str = "stale reads empty";
const EARLY: &str = "locks granted during delay";
const FAULTS: &str = "faults";
const CALLS: &str = "calls";
const STRUCK: &str = "calls during faults";
const IN_FLIGHT: &str = "in flight at once";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-histories",
    title: "kill -9, SIGSTOP and cut lines of a registry of three while clients disagree about its keys",
    row: "S4 (registry), consistency: strong mode is linearizable",
    targets: TARGETS,
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Fsync), breaks: &[CONTRADICTED] },
        NegativeControl { control: Control::Plant("empty-stale-reads"), breaks: &[EMPTY] },
        NegativeControl { control: Control::Plant("no-lock-delay"), breaks: &[EARLY] },
    ],
    repeats: 1,
    repeat: |stage| Box::pin(once(stage, &NODES_AND_LINES)),
};

pub(super) const DISKS: Scenario = Scenario {
    name: "registry-disk-histories",
    title: "full disks and failing syncs under a registry of three while clients disagree about its keys (root only)",
    row: "S4 (registry), consistency: strong mode is linearizable",
    targets: TARGETS,
    controls: &[NegativeControl { control: Control::Without(Mechanism::Fsync), breaks: &[CONTRADICTED] }],
    repeats: 1,
    repeat: |stage| Box::pin(once(stage, &ITS_DISKS)),
};

const TARGETS: &[Target] = &[
    Target {
        name: CONTRADICTED,
        unit: "keys",
        at_most: Some(0.0),
        source: "S4 strong consistency: one order explains every answer",
    },
    Target {
        name: LOST,
        unit: "keys",
        at_most: Some(0.0),
        source: "S4: a majority's disks hold what was acknowledged",
    },
    Target { name: WENT_BACK, unit: "times", at_most: Some(0.0), source: "Consul: only after a restore" },
    Target { name: UNHEARD, unit: "watchers", at_most: Some(0.0), source: "S4 watch: every change is told" },
    Target {
        name: EMPTY,
        unit: "reads",
        at_most: Some(0.0),
        source: "a node that does not know returns an error",
    },
    Target {
        name: EARLY,
        unit: "locks",
        at_most: Some(0.0),
        source: "Consul: a lost lock waits for LockDelay",
    },
    Target { name: FAULTS, unit: "faults", at_most: None, source: "made" },
    Target { name: CALLS, unit: "calls", at_most: None, source: "each of them is in the history" },
    Target { name: STRUCK, unit: "calls", at_most: None, source: "of the fault that fewest overlap" },
    Target { name: IN_FLIGHT, unit: "calls", at_most: None, source: "the most there were" },
    Target { name: UNKNOWN, unit: "calls", at_most: None, source: "may have been done or not" },
];

/// What befalls the nodes, one after the other.
struct Troubles {
    faults: &'static [Fault],
    extras: Extras,
}

const NODES_AND_LINES: Troubles = Troubles {
    faults: &[Fault::Outage, Fault::Stop, Fault::Deaf, Fault::Kill, Fault::Cut],
    extras: Extras { has_backups: false, has_disks: false },
};
const ITS_DISKS: Troubles = Troubles {
    faults: &[Fault::Full, Fault::Unsynced, Fault::Outage],
    extras: Extras { has_backups: false, has_disks: true },
};
const NODES: usize = 3;
/// Faults when nothing else is asked for; in a quick run each comes once.
const FAULTS_DEFAULT: u32 = 12;
/// Between a node that is back and the next fault, milliseconds.
const MOMENT_MS: (u64, u64) = (300, 1_200);
/// How long a fault lasts, milliseconds: mostly longer than a client waits, so that its outcome is unknown.
const LASTS_MS: (u64, u64) = (500, 2_000);
/// How long a client waits.
const PATIENCE: Duration = Duration::from_millis(800);
const CLIENTS: usize = 12;
/// Below this many calls at once, hardly anything could have gone wrong.
const CLIENTS_MIN: usize = 8;
/// Completed probes below which finding no violation means little.
const PROBES_MIN: u64 = 10;
const WATCHERS: usize = 4;
/// So few that each is disputed, and so many that each history stays short.
const KEYS: usize = 40;

/// A fault that was made.
struct Struck {
    what: Fault,
    node: usize,
    from: Mono,
    to: Mono,
}

async fn once(stage: Stage, troubles: &Troubles) -> Result<Repeat, DrillError> {
    let mut nodes = Registries::with(&stage, NODES, troubles.extras).await?;
    let plan = Plan {
        nodes: nodes.addresses(),
        clients: CLIENTS,
        watchers: WATCHERS,
        keys: KEYS,
        prefix: format!("drill-{}/", stage.seed),
        has_locks: false,
        patience: PATIENCE,
        seed: stage.seed,
    };
    let probes = Probes::start(nodes.addresses(), stage.seed, plan.patience, stage.clock.clone()).await;
    let mut load = Load::start(plan, stage.clock.clone());
    let struck = strike_repeatedly(&stage, &mut nodes, troubles).await?;
    let windows: Vec<(Mono, Mono)> = struck.iter().map(|struck| (struck.from, struck.to)).collect();
    let mut recording = load.stop(&windows).await?;
    let running = recording.history.check();

    nodes.strike(Fault::Outage, 0).await?;
    nodes.heal(Fault::Outage, 0).await?;
    recording.history.merge(load.read_back().await.history);
    let restarted = recording.history.check();
    let mut repeat = measured(stage.seed, load.began(), &struck, &recording, &running, &restarted);
    for (name, tally) in [EMPTY, EARLY].into_iter().zip(probes.stop().await?) {
        repeat.value(name, probed(tally));
    }
    Ok(repeat)
}

fn probed(tally: Tally) -> Value {
    if tally.violations == 0 && tally.checks < PROBES_MIN {
        return Value::NotMeasured(format!("only {} probes completed", tally.checks));
    }
    Value::Measured(tally.violations as f64)
}

async fn strike_repeatedly(
    stage: &Stage,
    nodes: &mut Registries,
    troubles: &Troubles,
) -> Result<Vec<Struck>, DrillError> {
    let default = if stage.options.quick { troubles.faults.len() as u32 } else { FAULTS_DEFAULT };
    let most = stage.options.kills.unwrap_or(default);
    // Another stream than the clients', who use the seed itself.
    let mut rng = Rng::new(stage.seed.rotate_left(32) ^ 11);
    let mut struck = Vec::new();
    for (number, what) in (0..most).zip(troubles.faults.iter().cycle()) {
        tokio::time::sleep(between(MOMENT_MS, &mut rng)).await;
        // The leader is the one that can do most harm.
        let any = rng.below(nodes.size() as u64) as usize;
        let leader = if number % 2 == 0 { nodes.leader().await } else { None };
        let node = leader.unwrap_or(any);
        let from = stage.clock.now();
        nodes.strike(*what, node).await?;
        tokio::time::sleep(between(LASTS_MS, &mut rng)).await;
        nodes.heal(*what, node).await?;
        struck.push(Struck { what: *what, node, from, to: stage.clock.now() });
        tracing::info!(number, of = most, ?what, node, "struck and healed");
    }
    tokio::time::sleep(between(MOMENT_MS, &mut rng)).await;
    Ok(struck)
}

fn between((least, most): (u64, u64), rng: &mut Rng) -> Duration {
    Duration::from_millis(least + rng.below(most - least))
}

fn measured(
    seed: u64,
    began: Mono,
    struck: &[Struck],
    recording: &Recording,
    running: &Checked,
    restarted: &Checked,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let fewest = recording.struck.iter().min().copied().unwrap_or(0);
    let is_known = |key: &str| running.violations.iter().any(|violation| violation.key == key);
    let lost: Vec<&Violation> = restarted.violations.iter().filter(|v| !is_known(&v.key)).collect();
    repeat.value(CONTRADICTED, judged(running.violations.len(), running, recording, fewest));
    repeat.value(LOST, judged(lost.len(), restarted, recording, fewest));

    let went_back: u64 = recording.watched.iter().map(|watched| watched.went_back).sum();
    let unheard = recording.watched.iter().filter(|watched| watched.is_behind).count() as u64;
    for (name, count) in [
        (WENT_BACK, went_back),
        (UNHEARD, unheard),
        (FAULTS, struck.len() as u64),
        (CALLS, recording.calls),
        (STRUCK, fewest),
        (IN_FLIGHT, recording.in_flight_max as u64),
        (UNKNOWN, recording.unknown),
    ] {
        repeat.value(name, Value::Measured(count as f64));
    }

    let mut at: Vec<(Mono, String)> = Vec::new();
    for Struck { what, node, from, to } in struck {
        at.push((*from, format!("{what:?} of registry-{node}")));
        at.push((*to, format!("registry-{node} is back")));
    }
    let end = struck.last().map_or(began, |struck| struck.to);
    at.extend(recording.errors.iter().map(|(kind, count)| (end, format!("{kind}: {count}"))));
    at.extend(recording.watched.iter().flat_map(|w| &w.named).map(|what| (end, what.clone())));
    at.extend(running.violations.iter().chain(lost).take(NAMED_MAX).map(|v| (end, v.to_string())));
    repeat.events =
        at.into_iter().map(|(at, what)| Event { at_s: at.since(began).as_secs_f64(), what }).collect();
    repeat
}

/// Violations shown in a report; all are counted.
const NAMED_MAX: usize = 3;

/// What was found counts; that nothing was found counts only where something could have been.
fn judged(found: usize, checked: &Checked, recording: &Recording, fewest: u64) -> Value {
    if found > 0 {
        Value::Measured(found as f64)
    } else if !checked.undecided.is_empty() {
        Value::NotMeasured(format!("{} keys could not be decided", checked.undecided.len()))
    } else if recording.in_flight_max < CLIENTS_MIN {
        Value::NotMeasured(format!("only {} calls were in flight at once", recording.in_flight_max))
    } else if fewest == 0 {
        Value::NotMeasured("a fault passed while no call was under way".to_owned())
    } else {
        Value::Measured(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy() -> Recording {
        Recording { in_flight_max: CLIENTS, struck: vec![5, 9], ..Recording::default() }
    }

    #[test]
    fn a_quiet_run_proves_nothing() {
        let fine = Checked::default();
        assert_eq!(judged(0, &fine, &busy(), 5), Value::Measured(0.0));
        assert!(matches!(judged(0, &fine, &busy(), 0), Value::NotMeasured(_)));
        let lonely = Recording { in_flight_max: 1, ..busy() };
        assert!(matches!(judged(0, &fine, &lonely, 5), Value::NotMeasured(_)));
        assert_eq!(judged(2, &fine, &lonely, 0), Value::Measured(2.0), "what was found was found");
    }

    #[test]
    fn what_only_a_restart_shows_is_lost_and_not_contradicted() {
        let violation = |key: &str| Violation {
            key: key.to_owned(),
            unexplained: String::new(),
            states: Vec::new(),
            concerned: Vec::new(),
        };
        let running = Checked { violations: vec![violation("a")], ..Checked::default() };
        let restarted = Checked { violations: vec![violation("a"), violation("b")], ..Checked::default() };
        let repeat = measured(1, Mono(0), &[], &busy(), &running, &restarted);
        assert_eq!(repeat.values[CONTRADICTED], Value::Measured(1.0));
        assert_eq!(repeat.values[LOST], Value::Measured(1.0));
    }
}
