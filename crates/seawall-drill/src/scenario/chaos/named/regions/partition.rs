//! Drills: the database's home region stalls, and is cut off from the other sites while it runs.
//!
//! The clients still reach both regions, as those near each would, and try to write in both.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use tokio::time::sleep;

use super::{
    EAST, FAILED, REUSED, Readings, TWO_PRIMARIES, WEST, approval, first_write, wait_for_home,
    wait_for_status,
};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::named::{measures, play, schedule};
use crate::scenario::chaos::observe::Group;
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Fault, Kind, Regions};
use crate::scenario::chaos::site::Site;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const LATE_WRITES: Target = Target::at_most(
    "writes in the old home",
    0.0,
    "writes",
    "sent after the new home's first, during the partition",
);
const GAP: Target = Target::informational(
    "time without a writable home",
    "s",
    "from the old home's last write to the new one's first",
);
const TAKEOVER: Target = Target::at_most("first write in the new home", 45.0, "s", "from the partition");
const STALL_FAILOVERS: Target =
    Target::at_most("failovers after a stall", 0.0, "events", "recorded operations and new timelines");
const UNAPPROVED: Target =
    Target::at_most("promotions without approval", 0.0, "events", "in a partition of 45 s");
const APPROVED: Target = Target::informational("first write after the approval", "s", "from the command");
const LOST: Target =
    Target::informational(super::LOST, "writes", "acknowledged by the old home during the partition");

/// After a stall, until a lease that was not renewed would have ended.
const LEASE_REST: Duration = Duration::from_secs(20);
/// Longer than a failover takes with a witness.
const UNAPPROVED_FOR: Duration = Duration::from_secs(45);
/// How long both regions are tried once the new home takes writes.
const OVERLAP: Duration = Duration::from_secs(5);

const SELF_APPROVAL: &str = "self-approval";

const fn targets(first: Target, second: Target) -> [Target; 12] {
    use measures::{ACKNOWLEDGED, DUPLICATED, WRONG};
    [
        TWO_PRIMARIES,
        LATE_WRITES,
        first,
        second,
        GAP,
        LOST,
        REUSED,
        measures::LOST,
        DUPLICATED,
        WRONG,
        FAILED,
        ACKNOWLEDGED,
    ]
}

pub(in crate::scenario) const WITH_WITNESS: Scenario = Scenario {
    name: "region-partition",
    title: "the home stalls for 10 s, twice, and is then cut off from the other region and the witness",
    promise: "a stall causes no failover; in the partition the other region takes over within 45 s, and there are \
              never two writable homes, also when the link returns",
    targets: &targets(STALL_FAILOVERS, TAKEOVER),
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Failover), breaks: &[TAKEOVER.name] },
        NegativeControl {
            control: Control::Without(Mechanism::Fence),
            breaks: &[TWO_PRIMARIES.name, LATE_WRITES.name],
        },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { with_witness(&ctx) }),
};

pub(in crate::scenario) const WITHOUT_WITNESS: Scenario = Scenario {
    name: "region-partition-two-sites",
    title: "two regions without a witness are cut off from each other; the home is stopped, failed over and restarted",
    promise: "nothing is promoted until a person approves, and there are never two writable homes, also when the old \
              home restarts",
    targets: &targets(UNAPPROVED, APPROVED),
    controls: &[NegativeControl {
        control: Control::Failpoint(SELF_APPROVAL),
        breaks: &[UNAPPROVED.name, TWO_PRIMARIES.name],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { without_witness(&ctx) }),
};

fn with_witness(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../../schedules/region-partition.toml"));
    if ctx.options.is_control() {
        schedule.rounds = Vec::from_iter(schedule.rounds.pop());
    }

    let mut ctx = ctx.clone();
    let mut drill = Partition { stalls: Cell::new(schedule.rounds.len() - 1), ..Partition::default() };
    if ctx.options.without.contains(&Mechanism::Failover) {
        schedule.regions = Regions::Approval;
        drill.approve_after = Some(UNAPPROVED_FOR);
    }
    if ctx.options.without.contains(&Mechanism::Fence) {
        drill.ignores_lease = true;
        // The operator sees that setting, and would wait for an approval.
        ctx.options.failpoint = Some(SELF_APPROVAL.to_owned());
    }
    play(&ctx, &WITH_WITNESS, schedule, drill)
}

fn without_witness(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../../schedules/region-partition-two-sites.toml"));
    let mut drill = Partition::default();
    if ctx.options.without.contains(&Mechanism::Fence) {
        schedule.rounds[0].events.pop();
        drill.approve_after = Some(UNAPPROVED_FOR);
    }
    play(ctx, &WITHOUT_WITNESS, schedule, drill)
}

#[derive(Default)]
struct Partition {
    /// The rounds that are left before the one with the failover.
    stalls: Cell<usize>,
    /// Approves the failover while the home runs, which the runbook never does.
    approve_after: Option<Duration>,
    /// Turns on Patroni's failsafe mode in the home, so that its primary outlives the lease.
    ignores_lease: bool,
    has_missed: Cell<bool>,
    readings: Readings,
}

impl Drill for Partition {
    fn configure(&self, site: &Site<'_>) -> Result<(), DrillError> {
        if !self.ignores_lease {
            return Ok(());
        }
        let path = site.dir.join("patroni").join(EAST).join("east.yml");
        let text = fs::read_to_string(&path).map_err(DrillError::setup("read Patroni's configuration"))?;
        let text = text.replace("failsafe_mode: false", "failsafe_mode: true");
        fs::write(&path, text).map_err(|source| DrillError::Write { path, source })
    }

    async fn before(&self, player: &Player<'_>, played: &PlayedEvent) -> Result<(), DrillError> {
        if played.event.kind != Kind::Fault(Fault::PowerCut) {
            return Ok(());
        }
        // A failover without approval has its own measure.
        let asked = wait_for_status(player, WEST, "west did not ask for approval", |status| {
            status["regions"][0]["awaiting_approval"].is_string() || status["operations"][0].is_object()
        });
        asked.await.map(drop)
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if self.stalls.get() > 0 {
            return Ok(());
        }
        let cut = player.now();
        if let Some(wait) = self.approve_after {
            sleep(wait).await;
            player.site.region(WEST, &["failover", "east", "--approve", "--no-wait"]).await?;
        }
        self.readings.add(TAKEOVER, Value::Never);
        let first = first_write(player, WEST, cut).await?;
        sleep(OVERLAP).await;
        if fault.event.kind != Kind::Fault(Fault::Partition) {
            return Ok(());
        }

        let late = player.workload.writes_at(EAST, first).len();
        let last = player.workload.writes_at(EAST, cut).pop();
        let approved = approval(player).or(self.approve_after.map(|wait| cut + wait));
        self.has_missed.set(late > 0 || self.approve_after.is_some());
        self.readings.add(LATE_WRITES, Value::Measured(late as f64));
        self.readings.add(GAP, Value::seconds(last.map(|last| first.since(last.end))));
        self.readings.add(TAKEOVER, Value::seconds(Some(first.since(fault.span.start))));
        self.readings.add(APPROVED, Value::seconds(approved.map(|at| first.since(at))));
        Ok(())
    }

    async fn after(&self, _: &Player<'_>, _: &PlayedEvent) -> Result<(), DrillError> {
        if self.stalls.get() == 1 {
            sleep(LEASE_REST).await;
        }
        Ok(())
    }

    fn has_missed(&self) -> bool {
        self.has_missed.get()
    }

    async fn after_round(&self, player: &Player<'_>, _: usize) -> Result<(), DrillError> {
        let Some(left) = self.stalls.get().checked_sub(1) else {
            return wait_for_home(player, WEST).await.map(drop);
        };
        self.stalls.set(left);

        let status = player.site.region_status(WEST).await;
        let timeline = status["databases"][0]["members"][0]["timeline"].as_u64();
        let promotions = timeline.map_or(1, |timeline| timeline - 1);
        let operations = status["operations"].as_array().map_or(0, Vec::len);
        self.readings.add(STALL_FAILOVERS, Value::Measured(promotions as f64 + operations as f64));
        Ok(())
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        if let Some(cut) = run.record.rounds.last() {
            let is_promoted = run.record.samples.leaderships.iter().any(|leader| {
                leader.group == Group::Database
                    && leader.host == WEST
                    && leader.first.start < cut.span.start + UNAPPROVED_FOR
            });
            repeat.record(UNAPPROVED.name, Value::Measured(u8::from(is_promoted).into()));
        }
        self.readings.report(run, repeat);
    }
}
