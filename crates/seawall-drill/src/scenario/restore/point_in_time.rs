//! Drill: items are deleted by mistake under load, and a restore to the second before undoes that.

use std::time::Duration;

use seawall_policy::Wall;
use tokio::time::sleep;

use super::machine::Machine;
use super::{Apis, Engine, Writes, measured, rng};
use crate::scenario::common::RPO;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const STILL_DELETED: &str = "deleted and not restored";
const LATER: &str = "later writes restored";
const ACKNOWLEDGED: &str = "acknowledged";

/// The items of each system that are deleted, and that are written after the chosen time.
const ITEMS: usize = 5;
/// The load before the mistake, and after it.
const STEADY: Duration = Duration::from_secs(3);
/// Between the chosen time and the mistake.
const MARGIN: Duration = Duration::from_millis(20);

const fn targets(rpo: f64, rationale: &'static str) -> [Target; 4] {
    [
        Target::at_most(STILL_DELETED, 0.0, "items", "the delete is undone"),
        Target::at_most(RPO, rpo, "s", rationale),
        Target::at_most(LATER, 0.0, "writes", "nothing sent after the chosen time is restored"),
        Target::informational(ACKNOWLEDGED, "writes", "all of them are read back"),
    ]
}

pub(in crate::scenario) const EMBEDDED: Scenario = Scenario {
    name: "restore-point-in-time",
    title: "links, messages and objects are deleted by mistake, and restored with --until",
    promise: "the delete is undone, and at most the last second before the chosen time is missing",
    targets: &targets(1.0, "before the chosen time"),
    controls: &[NegativeControl { control: Control::Failpoint("ignore-until"), breaks: &[STILL_DELETED] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx, Engine::Embedded)),
};

pub(in crate::scenario) const POSTGRES: Scenario = Scenario {
    name: "restore-point-in-time-postgres",
    title: "links, messages and objects are deleted by mistake on PostgreSQL, and restored with --until",
    promise: "the delete is undone, and every write before the chosen time is restored",
    // The drill converts between two clocks, one of which counts milliseconds.
    targets: &targets(0.01, "before the chosen time; PostgreSQL stops at the exact commit"),
    run_repeat: |ctx| Box::pin(run_once(ctx, Engine::Postgres)),
    ..EMBEDDED
};

async fn run_once(ctx: RunContext, engine: Engine) -> Result<Repeat, DrillError> {
    let mut rng = rng(&ctx);
    let mut machine = Machine::create(&ctx, engine).await?;
    let apis = Apis::create(&machine).await?;
    let writes = Writes::create(&machine, &apis, 3, &mut rng).await?;
    machine.back_up().await?;

    let started = ctx.clock.now();
    let load = writes.start_load(&machine)?;
    // After the backup, so only the archive has them.
    let victims = Writes::create(&machine, &apis, ITEMS, &mut rng).await?;
    sleep(STEADY).await;
    let (now, wall) = (ctx.clock.now(), ctx.clock.wall());
    let until = Wall((wall.0 / 1000 + 1) * 1000);
    let chosen = now + Duration::from_millis(until.0.abs_diff(wall.0));
    sleep((chosen + MARGIN).since(ctx.clock.now())).await;
    victims.delete(&machine).await;
    let deleted = ctx.clock.now();
    let later = Writes::create(&machine, &apis, ITEMS, &mut rng).await?;
    let survivors = victims.verify(&machine, chosen).await.found;
    sleep(STEADY).await;
    load.stop().await?;
    machine.stop().await?;
    machine.destroy().await?;

    let omits_until = ctx.options.without.contains(&Mechanism::Recovery);
    machine.restore((!omits_until).then_some(until)).await?;
    machine.start().await?;
    Writes::create(&machine, &apis, 1, &mut rng).await?;
    let serving = ctx.clock.now();

    let mut repeat = Repeat::new(ctx.seed);
    let (victims, later) = (victims.verify(&machine, chosen).await, later.verify(&machine, chosen).await);
    let still_deleted = match survivors {
        0 => Value::Measured((victims.acknowledged - victims.found) as f64),
        count => Value::NotMeasured(format!("{count} items could not be deleted")),
    };
    repeat.record(STILL_DELETED, still_deleted);
    repeat.record(LATER, measured(&later, later.found as f64));
    // The load's writes after the chosen time are gone too, at an age of zero.
    let verification = writes.verify(&machine, chosen).await;
    repeat.record(RPO, measured(&verification, verification.rpo_s));
    repeat.record(ACKNOWLEDGED, Value::Measured(verification.acknowledged as f64));
    let events =
        [(chosen, "the chosen time"), (deleted, "the items are deleted"), (serving, "restored and serving")];
    repeat.add_events(started, events.map(|(at, event)| (at, event.to_owned())));
    Ok(repeat)
}
