//! Drills: registry nodes are lost with their disks, from one node to all, and the recovery procedures run
//! while a client writes.
//!
//! While a majority survives, the client must notice nothing, and empty nodes replace the lost ones one at a
//! time. Without a majority an operator must choose the new state: the surviving data directory (`seawall
//! registry recover`) or the newest backup (`seawall registry restore`). Writes missing from it are lost, and
//! the age of the oldest is the RPO.
//!
//! The promised RTOs allow for a paged operator following a runbook. The drill runs each command immediately,
//! so its targets bound only the machine's share.

use std::time::Duration;

use seawall_policy::{Mono, Rng};

use super::common::{LOST, RPO};
use super::fleet::{ClusterOptions, RegistryCluster};
use super::{Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value};
use crate::registry::{WriteLog, Writer};

const GAP: &str = "write gap";
const FULL_RECOVERY: &str = "all nodes vote again";
const STALE_READS_FAILED: &str = "old reads refused";
const LOSSES: &str = "losses";
const WRITES: &str = "writes";

/// How many of how many nodes are lost, and what survives.
struct Loss {
    nodes: usize,
    dead: usize,
    survivor: Survivor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Survivor {
    Majority,
    OneNode,
    Backup,
}

pub(super) const NODE: Scenario = Scenario {
    name: "registry-node-lost",
    title: "one of three registry nodes is lost with its disk and replaced by an empty one",
    promise: "writes continue; all nodes vote again within 5 min (RTO); no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(GAP, 0.1, "s", "the cluster stays available; 0.1 s allows for the client's failover"),
        Target::at_most(FULL_RECOVERY, 20.0, "s", "a start, and two changes of membership"),
        Target::at_most(LOST, 0.0, "keys", "RPO 0: acknowledged writes are on a majority of disks"),
        informational(LOSSES, "losses"),
        informational(WRITES, "keys"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("keep-lost-voters"),
        breaks: &[FULL_RECOVERY],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Loss { nodes: 3, dead: 1, survivor: Survivor::Majority })),
};

pub(super) const MINORITY: Scenario = Scenario {
    name: "registry-minority-lost",
    title: "two of five registry nodes are lost with their disks and replaced one at a time",
    promise: "writes continue; all nodes vote again within 15 min (RTO); no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(GAP, 0.1, "s", "the cluster stays available; 0.1 s allows for the client's failover"),
        Target::at_most(FULL_RECOVERY, 25.0, "s", "two starts, and four changes of membership"),
        Target::at_most(LOST, 0.0, "keys", "RPO 0: acknowledged writes are on a majority of disks"),
        informational(LOSSES, "losses"),
        informational(WRITES, "keys"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("keep-lost-voters"),
        breaks: &[FULL_RECOVERY],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Loss { nodes: 5, dead: 2, survivor: Survivor::Majority })),
};

pub(super) const MAJORITY: Scenario = Scenario {
    name: "registry-majority-lost",
    title: "two of three registry nodes are lost; the survivor is recovered and empty nodes join it",
    promise: "stale reads continue; all nodes vote again within 30 min (RTO); at most 1 s of writes is lost (RPO)",
    targets: &[
        Target::at_most(FULL_RECOVERY, 3.0, "s", "the command, three starts and two joins"),
        Target::at_most(RPO, 0.25, "s", "near zero, because the log is replicated continuously"),
        Target::at_most(STALE_READS_FAILED, 0.0, "reads", "a node without a leader still serves stale reads"),
        informational(GAP, "s"),
        informational(LOST, "keys"),
        informational(LOSSES, "losses"),
        informational(WRITES, "keys"),
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("no-stale-reads"),
        breaks: &[STALE_READS_FAILED],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Loss { nodes: 3, dead: 2, survivor: Survivor::OneNode })),
};

pub(super) const ALL: Scenario = Scenario {
    name: "registry-all-lost",
    title: "all registry nodes are lost with their disks; a new cluster is restored from the newest backup",
    promise: "all nodes vote again within 30 min (RTO); with a backup every second, at most 2 s of writes are \
         lost (RPO)",
    targets: &[
        Target::at_most(FULL_RECOVERY, 15.0, "s", "the restore, three starts and two joins"),
        Target::at_most(RPO, 2.0, "s", "writes since the last backup; the drill takes one every second"),
        informational(GAP, "s"),
        informational(LOST, "keys"),
        informational(LOSSES, "losses"),
        informational(WRITES, "keys"),
    ],
    controls: &[NegativeControl { control: Control::Failpoint("one-backup"), breaks: &[RPO] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Loss { nodes: 3, dead: 3, survivor: Survivor::Backup })),
};

const fn informational(name: &'static str, unit: &'static str) -> Target {
    Target::informational(name, unit, "informational")
}

/// Consecutive losses, each after the cluster has fully recovered.
const LOSSES_DEFAULT: u32 = 3;
/// How long the client writes before a loss.
const STEADY: Duration = Duration::from_secs(1);
/// The same when restoring a backup: long enough that restoring the first one would exceed the RPO.
const STEADY_BACKED_UP: Duration = Duration::from_secs(4);
/// How long a replacement may take to become a voter. Longer than any target.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The same without a quorum: long enough to show that nothing happens.
const JOIN_TIMEOUT_NO_QUORUM: Duration = Duration::from_secs(4);

struct Outcome {
    failed: Mono,
    dead: Vec<usize>,
    /// When all nodes were voters again, or the wait timed out.
    ended: Mono,
    is_recovered: bool,
    has_failed_stale_read: bool,
    log: WriteLog,
    /// Acknowledgement times of the lost writes; `None` if they could not be read back.
    lost: Option<Vec<Mono>>,
}

async fn run_once(ctx: RunContext, mut loss: Loss) -> Result<Repeat, DrillError> {
    loss.nodes -= usize::from(ctx.options.without.contains(&Mechanism::Spare));
    let options =
        ClusterOptions { has_backups: loss.survivor == Survivor::Backup, ..ClusterOptions::default() };
    let mut cluster = RegistryCluster::start_with(&ctx, loss.nodes, options).await?;
    let (started, mut rng) = (ctx.clock.now(), Rng::new(ctx.seed));
    let losses = ctx.options.kills.unwrap_or(if ctx.options.quick { 1 } else { LOSSES_DEFAULT });
    let mut outcomes: Vec<Outcome> = Vec::new();
    while outcomes.len() < losses as usize && outcomes.iter().all(|outcome| outcome.is_recovered) {
        let prefix = format!("drill-{}", outcomes.len());
        let writer = Writer::start(&cluster.addresses(), &prefix, ctx.clock.clone());
        let steady = if loss.survivor == Survivor::Backup { STEADY_BACKED_UP } else { STEADY };
        tokio::time::sleep(steady + Duration::from_millis(rng.below(500))).await;
        outcomes.push(lose_and_recover(&ctx, &mut cluster, &loss, writer).await?);
    }
    Ok(evaluate(ctx.seed, started, &outcomes))
}

async fn lose_and_recover(
    ctx: &RunContext,
    cluster: &mut RegistryCluster,
    loss: &Loss,
    writer: Writer,
) -> Result<Outcome, DrillError> {
    // If a majority survives, spare the leader; `registry-leader-kill` covers losing it. Otherwise lose the
    // leader, because its data directory would be the best one to recover from.
    let first = cluster.leader().await.unwrap_or(0) + usize::from(loss.survivor == Survivor::Majority);
    let node_at = |offset: usize| (first + offset) % cluster.size();
    let (dead, survivor): (Vec<usize>, usize) = ((0..loss.dead).map(node_at).collect(), node_at(loss.dead));
    let failed = ctx.clock.now();
    cluster.lose(&dead).await?;

    let (mut has_failed_stale_read, mut empty) = (false, &dead[..]);
    match loss.survivor {
        Survivor::Majority => {}
        Survivor::OneNode => {
            has_failed_stale_read = !cluster.serves_stale_reads(survivor).await;
            if !ctx.options.without.contains(&Mechanism::Recovery) {
                cluster.recover(survivor).await?;
            }
        }
        Survivor::Backup => {
            cluster.restore(dead[0]).await?;
            empty = &dead[1..];
        }
    }
    let lacks_quorum =
        [Mechanism::Spare, Mechanism::Recovery].iter().any(|it| ctx.options.without.contains(it));
    let timeout = if lacks_quorum { JOIN_TIMEOUT_NO_QUORUM } else { JOIN_TIMEOUT };
    let mut is_recovered = true;
    for node in empty {
        is_recovered = is_recovered && cluster.replace(*node, timeout).await?;
    }
    let ended = ctx.clock.now();
    let log = writer.stop().await?;
    // The last node to join has all the data only if the others do.
    let last = cluster.addresses()[dead[dead.len() - 1]];
    let lost = if is_recovered { log.lost(last, ctx.clock.as_ref()).await } else { None };
    Ok(Outcome { failed, dead, ended, is_recovered, has_failed_stale_read, log, lost })
}

fn evaluate(seed: u64, started: Mono, outcomes: &[Outcome]) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let worst = |measure: fn(&Outcome) -> Option<Duration>| Value::longest(outcomes.iter().map(measure));
    let count = |count: usize| Value::Measured(count as f64);
    let lost = outcomes.iter().map(|it| it.lost.as_ref().map(Vec::len)).sum::<Option<usize>>();
    repeat.record(GAP, worst(|it| Some(it.log.longest_gap(it.failed, it.ended))));
    repeat.record(FULL_RECOVERY, worst(|it| it.is_recovered.then(|| it.ended.since(it.failed))));
    repeat.record(
        RPO,
        worst(|it| Some(it.lost.as_ref()?.first().map_or(Duration::ZERO, |at| it.failed.since(*at)))),
    );
    repeat.record(LOST, lost.map_or(Value::Never, count));
    repeat.record(STALE_READS_FAILED, count(outcomes.iter().filter(|it| it.has_failed_stale_read).count()));
    repeat.record(LOSSES, count(outcomes.len()));
    repeat.record(WRITES, count(outcomes.iter().map(|it| it.log.count()).sum()));
    for Outcome { failed, dead, ended, is_recovered, .. } in outcomes {
        let dead: Vec<_> = dead.iter().map(|node| format!("registry-{node}")).collect();
        let end = if *is_recovered { "all nodes vote again" } else { "recovery timed out" };
        repeat
            .add_events(started, [(*failed, format!("lost {}", dead.join(", "))), (*ended, end.to_owned())]);
    }
    repeat
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(is_recovered: bool, lost: Option<Vec<Mono>>) -> Outcome {
        let [failed, ended] = [2, 5].map(|s| Mono(s * 1_000_000_000));
        Outcome {
            failed,
            dead: vec![1],
            ended,
            is_recovered,
            has_failed_stale_read: false,
            log: WriteLog::default(),
            lost,
        }
    }

    #[test]
    fn worst_loss_and_oldest_lost_write_count() {
        let second = Mono(1_000_000_000);
        let outcomes =
            [outcome(true, Some(vec![second, Mono(1_900_000_000)])), outcome(true, Some(Vec::new()))];
        let values = evaluate(1, Mono(0), &outcomes).values;
        assert_eq!(
            [RPO, FULL_RECOVERY, LOST, LOSSES].map(|name| &values[name]),
            [1.0, 3.0, 2.0, 2.0].map(Value::Measured).each_ref()
        );
    }

    #[test]
    fn unrecovered_cluster_fails_all_measures() {
        let values = evaluate(1, Mono(0), &[outcome(true, Some(Vec::new())), outcome(false, None)]).values;
        assert_eq!([FULL_RECOVERY, RPO, LOST].map(|name| &values[name]), [&Value::Never; 3]);
    }

    #[test]
    fn restoring_the_first_backup_would_exceed_rpo() {
        let rpo = ALL.targets.iter().find(|target| target.name == RPO).unwrap().at_most.unwrap();
        // The first backup may be taken a second after the first write.
        assert!(STEADY_BACKED_UP.as_secs_f64() - 1.0 > rpo, "otherwise the backup control would pass");
    }
}
