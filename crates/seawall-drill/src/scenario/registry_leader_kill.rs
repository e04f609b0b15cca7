//! Drill: alternating kill -9 of the registry's leader and a follower, to measure write unavailability.
//!
//! The targets are under a second for the leader, and for a follower only the client's own failover. One
//! client writes new keys back to back and moves to the next node after an error. The gap is the longest time
//! between two successful writes, so it includes everything that a client waits for. The drill also kills all
//! nodes at once, and every acknowledged key must survive.

use std::time::Duration;

use seawall_policy::{Mono, Rng};
use tokio::time::sleep;

use super::common::LOST;
use super::fleet::{Fault, RegistryCluster};
use super::{Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value};
use crate::registry::{WriteLog, Writer};

const LEADER_GAP: &str = "write gap, leader";
const FOLLOWER_GAP: &str = "write gap, follower";
const OUTAGE_RECOVERY: &str = "back from an outage";
const KILLS: &str = "kills";
const WRITES: &str = "writes";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "registry-leader-kill",
    title: "kill -9 of the registry's leader and followers during writes, then of all nodes at once",
    promise: "writes resume within 1 s of a leader crash and 5 s of a full outage (RTO); none is lost (RPO 0)",
    targets: &[
        Target::at_most(LEADER_GAP, 0.7, "s", "two election timeouts of up to 300 ms, and a write"),
        Target::at_most(
            FOLLOWER_GAP,
            0.2,
            "s",
            "no downtime; 0.2 s allows for the client's failover to another node",
        ),
        Target::at_most(LOST, 0.0, "keys", "RPO 0: acknowledged writes are on a majority of disks"),
        Target::at_most(
            OUTAGE_RECOVERY,
            2.5,
            "s",
            "the nodes restart from their disks, and hold an election",
        ),
        Target::informational(KILLS, "kills", "number performed"),
        Target::informational(WRITES, "keys", "acknowledged"),
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Election),
        breaks: &[OUTAGE_RECOVERY],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

const NODES: usize = 3;
/// Kills of leaders and followers in total, alternating. Each is followed by killing all nodes; a quick run
/// does that only at the end.
const KILLS_DEFAULT: u32 = 50;
const KILLS_QUICK: u32 = 6;
/// How long a killed node stays down: longer than any allowed gap.
const DOWNTIME: Duration = Duration::from_millis(1_500);
/// Pause before killing all nodes, so that their gap is not attributed to the previous kill.
const OUTAGE_DELAY: Duration = Duration::from_millis(300);

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut cluster = RegistryCluster::start(&ctx, NODES).await?;
    let clock = ctx.clock.clone();
    let writer = Writer::start(&cluster.addresses(), "drill", clock.clone());
    let kills = ctx.options.kills.unwrap_or(if ctx.options.quick { KILLS_QUICK } else { KILLS_DEFAULT });
    let (started, mut killed) = (clock.now(), Vec::new());
    let mut rng = Rng::new(ctx.seed);
    for number in 0..kills {
        sleep(Duration::from_millis(300 + rng.below(500))).await;
        let leader = cluster.leader().await.unwrap_or(0);
        let is_leader = number % 2 == 0;
        let victim = if is_leader { leader } else { (leader + 1 + rng.below(2) as usize) % NODES };
        let at = clock.now();
        cluster.inject(Fault::Kill, victim).await?;
        sleep(DOWNTIME).await;
        cluster.heal(Fault::Kill, victim).await?;
        killed.push((at, is_leader, victim));
        if !ctx.options.quick {
            sleep(OUTAGE_DELAY).await;
            cluster.inject(Fault::Outage, 0).await?;
            cluster.heal(Fault::Outage, 0).await?;
            cluster.wait_for_leader(DOWNTIME).await;
        }
    }
    let log = writer.stop().await?;

    cluster.inject(Fault::Outage, 0).await?;
    let failed = clock.now();
    cluster.heal(Fault::Outage, 0).await?;
    let lost = log.lost(cluster.addresses()[0], clock.as_ref()).await;
    let recovery_time = clock.now().since(failed).as_secs_f64();

    let mut repeat = Repeat::new(ctx.seed);
    for (name, for_leader) in [(LEADER_GAP, true), (FOLLOWER_GAP, false)] {
        let gaps = killed.iter().filter(|(_, is_leader, _)| *is_leader == for_leader);
        let worst = gaps.map(|(at, ..)| gap(&log, *at)).fold(0.0, f64::max);
        let too_few = Value::NotMeasured("needs at least two kills".into());
        repeat.record(name, if kills > 1 { Value::Measured(worst) } else { too_few });
    }
    repeat.record(LOST, lost.map_or(Value::Never, |lost| Value::Measured(lost.len() as f64)));
    repeat.record(OUTAGE_RECOVERY, Value::Measured(recovery_time));
    repeat.record(KILLS, Value::Measured(f64::from(kills)));
    repeat.record(WRITES, Value::Measured(log.count() as f64));
    let event = |(at, is_leader, victim): &(Mono, bool, usize)| {
        let role = if *is_leader { "leader" } else { "follower" };
        let gap = gap(&log, *at);
        (*at, format!("killed {role} registry-{victim}: {gap:.3} s"))
    };
    repeat.add_events(started, killed.iter().map(event));
    Ok(repeat)
}

/// The write gap around a kill, in seconds.
fn gap(log: &WriteLog, killed_at: Mono) -> f64 {
    log.longest_gap(killed_at, killed_at + DOWNTIME).as_secs_f64()
}
