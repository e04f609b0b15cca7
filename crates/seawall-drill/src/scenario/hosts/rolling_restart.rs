//! Drill: a rolling restart as an operator does it. Each host gets SIGTERM, starts again, and must be ready before
//! the next one stops.

use super::journal::System;
use super::{FAILED_REQUESTS, NAMES, NODES, Run, audit, outage};
use crate::scenario::{Control, DrillError, NegativeControl, Scenario, Target};

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "rolling-restart",
    title: "three hosts restart one after another, under load on all systems",
    promise: "no request fails; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(
            FAILED_REQUESTS,
            0.0,
            "requests",
            "a process hands over its leaderships before it exits",
        ),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        outage(System::Balancer, None),
        outage(System::Registry, None),
        outage(System::Links, None),
        outage(System::Chat, None),
        outage(System::Graph, None),
        outage(System::Feed, None),
        audit::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl { control: Control::Failpoint("no-handover"), breaks: &[FAILED_REQUESTS] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    let rounds = if run.ctx.options.quick { 1 } else { 3 };
    for node in (0..NODES).cycle().take(rounds * NODES) {
        run.begin(format!("{} gets SIGTERM", NAMES[node]));
        if let Some(status) = run.cluster.stop(node).await? {
            run.note(format!("{} has stopped ({status})", NAMES[node]));
        }
        run.start_node(node).await?;
    }
    run.begin("all hosts have restarted".to_owned());
    run.wait_until_serving(run.seconds(3, 10)).await;
    Ok(())
}
