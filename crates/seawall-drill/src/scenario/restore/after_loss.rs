//! Drill: the machine is destroyed under load, and its backups are restored into empty directories.

use std::time::Duration;

use tokio::time::sleep;

use super::machine::{ARCHIVE_TIMEOUT, Machine};
use super::{Apis, Engine, Writes, measured, rng};
use crate::scenario::common::{DUPLICATED, LOST, RPO};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const RESTORE: &str = "restore time";
const SIZE: &str = "restored";
const RTO: &str = "recovery (RTO)";
const ACKNOWLEDGED: &str = "acknowledged";

/// A smaller restore counts as this large, because its time is mostly fixed costs. A full run exceeds it.
const GB_MIN: f64 = 0.5;
/// The links of about 2 kB that a full run imports first.
const LINKS_FULL: usize = 260_000;

const fn targets(seconds_per_gb: f64, rpo: f64, rationale: &'static str) -> [Target; 7] {
    [
        Target::at_most(RPO, rpo, "s", rationale),
        Target::at_most(
            RESTORE,
            seconds_per_gb,
            "s per GB",
            "of `seawall restore`; less than 0.5 GB counts as 0.5 GB",
        ),
        Target::at_most(DUPLICATED, 0.0, "writes", "each id identifies one item"),
        Target::informational(RTO, "s", "from the loss until links, chat and the graph accept writes"),
        Target::informational(SIZE, "GB", "the size of the restored files"),
        Target::informational(ACKNOWLEDGED, "writes", "all of them are read back"),
        Target::informational(LOST, "writes", "the last ones before the loss"),
    ]
}

pub(in crate::scenario) const EMBEDDED: Scenario = Scenario {
    name: "restore-after-loss",
    title: "the machine is destroyed under load, and restored from its backups",
    promise: "at most the last second of writes is lost (RPO); a restore takes at most 60 s per GB",
    targets: &targets(20.0, 1.0, "changes are archived continuously"),
    controls: &[NegativeControl { control: Control::Without(Mechanism::Backup), breaks: &[RPO] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Engine::Embedded)),
};

pub(in crate::scenario) const POSTGRES: Scenario = Scenario {
    name: "restore-after-loss-postgres",
    title: "the machine and its PostgreSQL are destroyed under load, and restored from their backups",
    promise: "at most archive_timeout + 5 s of writes are lost (RPO); a restore takes at most 60 s per GB",
    targets: &targets(
        40.0,
        ARCHIVE_TIMEOUT.as_secs_f64() + 5.0,
        "archive_timeout, here 5 s, and 5 s to archive a segment",
    ),
    run_repeat: |ctx| Box::pin(run_once(ctx, Engine::Postgres)),
    ..EMBEDDED
};

async fn run_once(ctx: RunContext, engine: Engine) -> Result<Repeat, DrillError> {
    let mut rng = rng(&ctx);
    let mut machine = Machine::create(&ctx, engine).await?;
    let apis = Apis::create(&machine).await?;
    let writes = Writes::create(&machine, &apis, 3, &mut rng).await?;
    if !ctx.options.quick {
        machine.import_links(LINKS_FULL, &mut rng).await?;
    }
    machine.back_up().await?;

    let started = ctx.clock.now();
    let load = writes.start_load(&machine)?;
    // Well above the RPO, so that losing all of the load fails. The loss falls anywhere in the archiving cycle.
    let steady = Duration::from_secs(match (ctx.options.quick, engine) {
        (true, Engine::Embedded) => 3,
        (true, Engine::Postgres) => 12,
        (false, _) => 30,
    });
    let cycle = if engine == Engine::Postgres { ARCHIVE_TIMEOUT } else { Duration::from_secs(1) };
    sleep(steady + Duration::from_millis(rng.below(cycle.as_millis() as u64))).await;
    let lost = ctx.clock.now();
    machine.destroy().await?;
    load.stop().await?;

    let restoring = ctx.clock.now();
    let bytes = machine.restore(None).await?;
    let restored = ctx.clock.now();
    machine.start().await?;
    Writes::create(&machine, &apis, 1, &mut rng).await?;
    let serving = ctx.clock.now();
    let verification = writes.verify(&machine, lost).await;

    let (mut repeat, gigabytes) = (Repeat::new(ctx.seed), bytes as f64 / 1e9);
    repeat.record(RPO, measured(&verification, verification.rpo_s));
    repeat.record(LOST, measured(&verification, verification.lost as f64));
    for (name, value) in [
        (RESTORE, restored.since(restoring).as_secs_f64() / gigabytes.max(GB_MIN)),
        (DUPLICATED, verification.duplicated as f64),
        (RTO, serving.since(lost).as_secs_f64()),
        (SIZE, gigabytes),
        (ACKNOWLEDGED, verification.acknowledged as f64),
    ] {
        repeat.record(name, Value::Measured(value));
    }
    let events = [(lost, "the machine is destroyed"), (restored, "restored"), (serving, "serving")];
    repeat.add_events(started, events.map(|(at, event)| (at, event.to_owned())));
    repeat.verification = Some(verification);
    Ok(repeat)
}
