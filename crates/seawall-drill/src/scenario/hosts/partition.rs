//! Drill: a host is cut off in four ways, while clients can still reach it.

use std::time::Duration;

use futures_util::future::join_all;
use seawall_rig::hosts::{Host, RigError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::fencing::Probe;
use super::journal::System;
use super::setup::CHAT_PORT;
use super::staleness::Readers;
use super::{FAILED_REQUESTS, NODES, Run, audit, outage};
use crate::scenario::{Control, DrillError, NegativeControl, Scenario, Target, Value};

const STALE: &str = "unmarked stale reads";
const CHECKED: &str = "reads checked";
const FENCED: &str = "writes by a fenced owner";
const FAILOVER: &str = "failover";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "host-partition",
    title: "a host loses PostgreSQL, is partitioned, is cut off one way, and is paused",
    promise: "no stale read goes unmarked; a fenced owner writes nothing; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(STALE, 0.0, "reads", "a node that is cut off fails or marks its responses"),
        Target::at_most(FENCED, 0.0, "writes", "the database rejects a former owner's writes"),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        Target::informational(FAILOVER, "s", "from the fault until another node has changed 16 guilds"),
        outage(System::Balancer, None),
        outage(System::Registry, None),
        outage(System::Links, None),
        outage(System::Chat, None),
        outage(System::Graph, None),
        outage(System::Feed, None),
        Target::informational(FAILED_REQUESTS, "requests", "after the retry on another balancer"),
        Target::informational(CHECKED, "reads", "responses that claimed to be fresh"),
        audit::ACKNOWLEDGED,
    ],
    controls: &[
        NegativeControl { control: Control::Failpoint("drop-invalidation"), breaks: &[STALE] },
        NegativeControl { control: Control::Failpoint("no-fencing"), breaks: &[FENCED] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

#[derive(Clone, Copy)]
enum Fault {
    Database,
    Partition,
    OneWay,
    Pause,
}

impl Fault {
    fn describe(self) -> &'static str {
        match self {
            Fault::Database => "is cut off from PostgreSQL and Redis only",
            Fault::Partition => "is cut off from all other servers",
            Fault::OneWay => "can send to the other servers but receives nothing from them",
            Fault::Pause => "gets SIGSTOP",
        }
    }

    fn inject(self, cluster: &Cluster<'_>, victim: &Host) -> Result<(), RigError> {
        let servers = cluster.nodes().iter().chain([cluster.db()]);
        let others: Vec<&Host> = servers.filter(|host| host.ip() != victim.ip()).collect();
        match self {
            Fault::Database => cluster.network.partition(&[victim], &[cluster.db()]),
            Fault::Partition => cluster.network.partition(&[victim], &others),
            Fault::OneWay => cluster.network.cut(&others, &[victim]),
            Fault::Pause => victim.pause(),
        }
    }
}

/// What one fault showed.
struct Outcome {
    failover: Option<Duration>,
    /// Whether every register changed, without which no read could be stale.
    has_changed_all: bool,
    has_fenced_write: Option<bool>,
}

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    let readers = Readers::start(run.ctx, &run.cluster).await?;
    let mut outcomes = Vec::new();
    let faults: &[Fault] = match run.ctx.options.failpoint.as_deref() {
        // That owner never steps down, so there can be one fault only. This one leaves it its database.
        Some("no-fencing") => &[Fault::Pause],
        _ => &[Fault::Database, Fault::Partition, Fault::OneWay, Fault::Pause],
    };
    let injecting = async {
        // Time for the readers to fill the caches.
        sleep(Duration::from_secs(1)).await;
        for (round, &fault) in faults.iter().enumerate() {
            outcomes.push(inject(run, &readers, fault, round).await?);
        }
        Ok(())
    };
    let result = injecting.await;

    let summary = readers.stop();
    let stale = match summary.unchecked {
        _ if summary.stale > 0 => Value::Measured(summary.stale as f64),
        Some(system) => Value::NotMeasured(format!("{system} returned no fresh response")),
        None if outcomes.iter().all(|outcome| outcome.has_changed_all) => Value::Measured(0.0),
        None => Value::NotMeasured("a system accepted no write during a fault".to_owned()),
    };
    let fenced = match outcomes.iter().filter(|outcome| outcome.has_fenced_write == Some(true)).count() {
        0 if outcomes.iter().any(|outcome| outcome.has_fenced_write.is_none()) => {
            Value::NotMeasured("chat accepted no change during a fault, or no read after it".to_owned())
        }
        count => Value::Measured(count as f64),
    };
    run.repeat.record(STALE, stale);
    run.repeat.record(FENCED, fenced);
    run.repeat.record(CHECKED, Value::Measured(summary.checked as f64));
    run.repeat.record(FAILOVER, Value::longest(outcomes.iter().map(|outcome| outcome.failover)));
    run.events.extend(summary.events);
    result
}

async fn inject(
    run: &mut Run<'_>,
    readers: &Readers,
    fault: Fault,
    round: usize,
) -> Result<Outcome, DrillError> {
    let (node, chats, clock) = (round % NODES, run.cluster.direct(CHAT_PORT), run.ctx.clock.clone());
    let (victim, healthy, limit) =
        (&run.cluster.nodes()[node], &chats[(node + 1) % NODES], run.recovery_timeout());
    // The time for which a stale response would be noticed.
    let observation = run.seconds(1, 20);
    let mut probe = Probe::prepare(&chats[node], &format!("fenced-{round}"), limit).await?;
    let start = run.begin(format!("{} {}", victim.name(), fault.describe()));
    fault.inject(&run.cluster, victim)?;

    let mut probing = JoinSet::new();
    let failing_over = async {
        timeout(limit, probe.remove_user(healthy)).await.ok().filter(|is_removed| *is_removed)?;
        // The timeout outlasts the fault, so that a paused process sees no closed connection.
        probing.spawn(async move { (probe.post_late(2 * (limit + observation)).await, probe) });
        Some(clock.now())
    };
    let writing = join_all(readers.watched.iter().map(|watched| watched.write(Some(node), limit)));
    let (failed_over, written) = tokio::join!(failing_over, writing);
    let mut end = run.now();
    for (watched, written) in readers.watched.iter().zip(&written) {
        let name = watched.register.system().name();
        match written {
            Some(at) => end = end.max(*at + watched.register.lag_max() + observation),
            None => run.note(format!("{name} accepted no write on the other nodes")),
        }
    }
    run.events.extend(failed_over.map(|at| (at, "other nodes own its guilds".to_owned())));
    sleep(end.since(run.now())).await;

    run.begin(format!("{} is back", victim.name()));
    run.cluster.network.heal()?;
    victim.resume()?;
    let probe = probing.join_next().await.transpose()?;
    run.cluster.wait_ready(node).await?;
    run.wait_until_serving(Duration::from_secs(1)).await;
    let has_fenced_write = match probe {
        Some((acknowledged, probe)) => {
            probe.count_stored(healthy).await.map(|stored| acknowledged + stored > 0)
        }
        None => None,
    };
    if has_fenced_write == Some(true) {
        run.note(format!("  {} wrote after it was replaced", victim.name()));
    }
    let failover = failed_over.map(|at| at.since(start));
    Ok(Outcome { failover, has_changed_all: written.iter().all(Option::is_some), has_fenced_write })
}
