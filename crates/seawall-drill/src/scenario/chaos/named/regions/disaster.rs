//! Drill: both synchronous regions are destroyed, and the asynchronous one takes over. Then it is destroyed too, and
//! all three are rebuilt from S3. The drill runs the runbooks' commands, without a person's time to decide.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

use super::{EAST, FAILED, REUSED, record_losses, wait_for, wait_for_home};
use crate::scenario::chaos::actions::ARCHIVE_RPO;
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::named::{measures, play, schedule};
use crate::scenario::chaos::record::{PlayedEvent, Run, Span};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Action, Kind};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const RTO: Duration = Duration::from_secs(180);
const LAG_MAX: Duration = Duration::from_secs(5);

const SOUTH: &str = "south1";
const RECOVER_GLOBAL_REGISTRY: &str = "systemctl stop seawall-global; \
    runuser -u seawall -- seawall registry recover --data /var/lib/seawall-global; systemctl start seawall-global";
const BACK_UP: &str =
    "runuser -u postgres -- seawall backup run --only postgres --config /etc/patroni/backup-east.toml";

/// The measures of one disaster.
struct Measures {
    rto: Target,
    lost: Target,
    span: Target,
}

const fn disaster(names: [&'static str; 3], rpo: Duration, rationale: &'static str) -> Measures {
    Measures {
        rto: Target::at_most(
            names[0],
            RTO.as_secs_f64(),
            "s",
            "until every operation of every system succeeds",
        ),
        lost: Target::informational(names[1], "writes", "acknowledged, and missing afterwards"),
        span: Target::at_most(names[2], rpo.as_secs_f64(), "s", rationale),
    }
}

const STANDBY: Measures = disaster(
    ["service from the asynchronous region", "lost with two regions", "time that they span, two regions"],
    LAG_MAX,
    "the lag bound",
);
const BACKUP: Measures = disaster(
    ["service from the backup", "lost with all regions", "time that they span, all regions"],
    ARCHIVE_RPO,
    "archive_timeout, which is 15 s here, and an upload",
);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "disaster-recovery",
    title: "all regions but the asynchronous one are destroyed, and then all, under load on all systems",
    promise: "every system serves again within 3 minutes (RTO), first from the asynchronous region and then from a \
              backup in S3; no more is lost than the lag bound and the archive's timeout allow (RPO)",
    targets: &[
        STANDBY.rto,
        STANDBY.lost,
        STANDBY.span,
        BACKUP.rto,
        BACKUP.lost,
        BACKUP.span,
        REUSED,
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        FAILED,
        measures::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Backup),
        breaks: &[BACKUP.span.name, measures::LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../../schedules/disaster-recovery.toml"));
    if ctx.options.without.contains(&Mechanism::Backup) {
        schedule.settings = schedule.settings.replace("15s", "1h");
    }
    play(ctx, &SCENARIO, schedule, Disasters::default())
}

#[derive(Default)]
struct Disasters {
    has_south_served: Cell<bool>,
}

impl Drill for Disasters {
    async fn before(&self, player: &Player<'_>, played: &PlayedEvent) -> Result<(), DrillError> {
        if played.event.kind != Kind::Action(Action::Restore) {
            return Ok(());
        }
        if !player.ctx.options.without.contains(&Mechanism::Recovery) {
            player.site.ssh(SOUTH, RECOVER_GLOBAL_REGISTRY).await?;
        }
        // An approval needs an operator that holds the lease.
        for args in [&["failover", "east", "--to=south", "--approve"][..], &["failover", "west", "--approve"]]
        {
            let approve = async || {
                sleep(Duration::from_secs(1)).await;
                player.site.region(SOUTH, args).await.ok()
            };
            wait_for(player, &format!("the failover of {} did not succeed", args[1]), approve).await?;
        }
        if !player.wait_for_clients(player.now(), RTO).await {
            return Err(DrillError::not_serving("south did not serve", RTO));
        }
        self.has_south_served.set(true);

        if player.ctx.options.without.contains(&Mechanism::Backup) {
            // South takes one within a minute of its promotion. Just before the disaster, it would hide the lack of
            // an archive, and without any the clients would lose their accounts.
            let back_up = async || {
                sleep(Duration::from_secs(1)).await;
                player.site.ssh(SOUTH, BACK_UP).await.ok()
            };
            wait_for(player, "south took no backup", back_up).await?;
        }

        // Writes that only the promoted region has archived must come back too.
        sleep(LAG_MAX).await;
        Ok(())
    }

    async fn after_round(&self, player: &Player<'_>, _: usize) -> Result<(), DrillError> {
        wait_for_home(player, EAST).await.map(drop)
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let record = &run.record;
        let Some(round) = record.rounds.first() else { return };
        let Some(restore) =
            round.events.iter().rfind(|played| played.event.kind == Kind::Action(Action::Restore))
        else {
            return;
        };
        if !self.has_south_served.get() {
            repeat.record(STANDBY.rto.name, Value::Never);
            return;
        }

        let outage = |span| Value::seconds(measures::outage(measures::ordinary(record), span));
        repeat.record(STANDBY.rto.name, outage(Span { end: restore.span.start, ..round.span }));
        repeat
            .record(BACKUP.rto.name, outage(Span { start: restore.span.start + ARCHIVE_RPO, ..round.span }));

        // No write succeeds between the first disaster and the end of the leases, which is later than this.
        let divide = round.span.start + LAG_MAX;
        record_losses(run, repeat, [STANDBY.lost.name, STANDBY.span.name], |at| *at < divide);
        record_losses(run, repeat, [BACKUP.lost.name, BACKUP.span.name], |at| *at >= divide);
    }
}
