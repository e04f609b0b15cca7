//! Drill: a host is cut off in four ways, while clients can still reach it.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use seawall_rig::Endpoint;
use seawall_rig::hosts::Host;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::fencing::Probe;
use super::measures::{self, FAILED_REQUESTS, outage_target};
use super::{play, poll, schedule, shorten_if_quick};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::{Check, PlayedEvent, RECOVERY_MAX, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::workload::{CachedItems, Operation};
use crate::scenario::hosts::setup::CHAT_PORT;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const STALE: &str = "unmarked stale reads";
const CHECKED: &str = "reads checked";
const FENCED: &str = "writes by a fenced owner";
const FAILOVER: &str = "failover";

/// Until all faults of a round are injected.
const INJECTION: Duration = Duration::from_millis(500);
/// How long a fault lasts after the changes. Links may take 5 s to notice that its change stream is silent.
const OBSERVATION: Duration = Duration::from_secs(6);
/// Longer than any fault, so that a paused process sees no closed connection.
const FAULT_MAX: Duration = RECOVERY_MAX.saturating_mul(2);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "host-partition",
    title: "a host loses PostgreSQL, is partitioned, is cut off one way, and is paused",
    promise: "no stale read goes unmarked; a fenced owner writes nothing; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(STALE, 0.0, "reads", "a node that is cut off fails or marks its responses"),
        Target::at_most(FENCED, 0.0, "writes", "the database rejects a former owner's writes"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::informational(FAILOVER, "s", "from the fault until another node has changed 16 guilds"),
        outage_target(measures::BALANCER, None),
        outage_target(measures::REGISTRY, None),
        outage_target(measures::LINKS, None),
        outage_target(measures::CHAT, None),
        outage_target(measures::GRAPH, None),
        outage_target(measures::FEED, None),
        Target::informational(FAILED_REQUESTS, "requests", "after the retry on another balancer"),
        Target::informational(CHECKED, "reads", "responses that claimed to be fresh"),
        measures::ACKNOWLEDGED,
    ],
    controls: &[
        NegativeControl { control: Control::Failpoint("drop-invalidation"), breaks: &[STALE] },
        NegativeControl { control: Control::Failpoint("no-fencing"), breaks: &[FENCED] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../schedules/host-partition.toml"));
    if ctx.options.failpoint.as_deref() == Some("no-fencing") {
        // That owner never steps down, so there can be one fault only. The last leaves it its database.
        schedule.rounds = Vec::from_iter(schedule.rounds.pop());
    }
    play(ctx, &SCENARIO, shorten_if_quick(schedule, &ctx.options), Partition::default())
}

#[derive(Default)]
struct Partition {
    /// The position of this round's faulty host.
    victim: Cell<usize>,
    prepared: RefCell<Option<(Probe, CachedItems)>>,
    /// Set while one fault of the round runs the probes, for which the others wait.
    is_probing: Cell<bool>,
    /// They are read until the round ends.
    changed: RefCell<Option<CachedItems>>,
    /// Returns how many were acknowledged.
    late_posts: RefCell<JoinSet<(usize, Probe)>>,
    failovers: RefCell<Vec<Option<Duration>>>,
    fenced_writes: RefCell<Vec<Value>>,
}

/// A member, and its chat.
fn member(player: &Player<'_>, position: usize) -> (Host, Endpoint) {
    let access = player.site.access().borrow().clone();
    let host = &access.members[position % access.members.len()];
    (host.clone(), access.setup.direct(host, CHAT_PORT))
}

impl Drill for Partition {
    async fn before_round(&self, player: &Player<'_>, index: usize) -> Result<(), DrillError> {
        let (_, chat) = member(player, index);
        let probe = Probe::prepare(&chat, &format!("fenced-{index}"), RECOVERY_MAX).await?;
        let is_consistent = !player.ctx.options.without.contains(&Mechanism::Consistency);
        let items = CachedItems::watch(player.workload, is_consistent).await?;

        self.victim.set(index);
        self.prepared.replace(Some((probe, items)));
        self.is_probing.set(true);
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let Some((mut probe, items)) = self.prepared.take() else {
            poll(FAULT_MAX, async || !self.is_probing.get()).await;
            return Ok(());
        };
        sleep(INJECTION).await;

        let (healthy, chat) = member(player, self.victim.get() + 1);
        let failing_over = async {
            timeout(RECOVERY_MAX, probe.remove_user(&chat)).await.ok().filter(|is_removed| *is_removed)?;
            player.note("other nodes own its guilds");
            self.late_posts.borrow_mut().spawn(async move { (probe.post_late(FAULT_MAX).await, probe) });
            Some(player.now().since(fault.span.start))
        };
        let (failover, changed) = tokio::join!(failing_over, items.change_at(&healthy));
        self.failovers.borrow_mut().push(failover);
        self.changed.replace(Some(items));

        sleep(OBSERVATION).await;
        self.is_probing.set(false);
        changed
    }

    async fn after_round(&self, player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        if let Some(items) = self.changed.take() {
            items.finish().await?;
        }

        let (_, chat) = member(player, self.victim.get() + 1);
        let mut writes =
            Value::NotMeasured("chat accepted no change during a fault, or no read after it".to_owned());
        if let Some((acknowledged, probe)) = self.late_posts.take().join_next().await.transpose()?
            && let Some(stored) = probe.count_stored(&chat).await
        {
            writes = Value::Measured(acknowledged.max(stored) as f64);
        }
        self.fenced_writes.borrow_mut().push(writes);
        Ok(())
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let reads = run.record.history.all_requests().filter(|r| r.operation == Operation::Read);
        let stale = [Check::StaleRead, Check::Resurrected].map(|check| run.findings.value(check));
        repeat.record(CHECKED, measures::count(reads.filter(|read| read.state.is_some() && !read.is_stale)));
        repeat.record(STALE, measures::sum(stale));
        repeat.record(FENCED, measures::sum(self.fenced_writes.take()));
        repeat.record(FAILOVER, Value::longest(self.failovers.take().into_iter()));
    }
}
