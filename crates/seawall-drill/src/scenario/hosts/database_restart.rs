//! Drill: PostgreSQL shuts down cleanly and returns, then crashes and returns.

use std::time::Duration;

use seawall_rig::hosts::{Postgres, RigError};
use tokio::time::sleep;

use super::journal::System;
use super::{FAILED_REQUESTS, Run, audit, outage};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const LAST_ERROR: &str = "last error after the server's return";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "database-restart",
    title: "PostgreSQL restarts, then crashes and recovers, under load on all systems of three hosts",
    promise: "errors end within 2 s of the server's return; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(LAST_ERROR, 2.0, "s", "breakers close as soon as their dependency is back"),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        outage(System::Balancer, None),
        outage(System::Registry, None),
        outage(System::Links, None),
        outage(System::Chat, None),
        outage(System::Graph, None),
        outage(System::Feed, None),
        Target::informational(FAILED_REQUESTS, "requests", "after the retry on another balancer"),
        audit::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[LAST_ERROR] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

/// For `--without reconnect`: longer than the target plus both attempts of a request.
const RECONNECT_DELAY: Duration = Duration::from_secs(8);

type Stop = fn(&mut Postgres) -> Result<(), RigError>;

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    // The first outage is about as long as a lease, and the second outlasts it.
    let faults: [(&str, Stop, Duration); 2] = [
        ("shuts down", Postgres::stop, Duration::from_secs(2)),
        ("crashes", Postgres::crash, run.seconds(5, 30)),
    ];
    let mut returns = Vec::new();
    for (description, stop, downtime) in faults {
        run.begin(format!("PostgreSQL {description}"));
        stop(run.cluster.postgres()?)?;
        sleep(downtime).await;
        run.cluster.postgres()?.start()?;
        returns.push(run.phases.len());
        run.begin("PostgreSQL accepts queries".to_owned());
        if run.ctx.options.without.contains(&Mechanism::Reconnect) {
            run.cluster.db().silence()?;
            sleep(RECONNECT_DELAY).await;
            run.cluster.db().restore()?;
        }
        run.wait_until_serving(run.seconds(5, 20)).await;
    }
    run.load.drain().await?;
    let last_errors = returns.into_iter().map(|phase| Some(run.load.journal.last_error(&run.phases[phase])));
    run.repeat.record(LAST_ERROR, Value::longest(last_errors));
    Ok(())
}
