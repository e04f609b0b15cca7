//! Drill: each host in turn loses power, so that its peers get no FIN and no RST, and boots again.

use super::journal::System;
use super::{FAILED_REQUESTS, NODES, Run, audit, outage};
use crate::scenario::traffic::{CREATE, FOLLOW};
use crate::scenario::{Control, DrillError, NegativeControl, Scenario, Target, Value};

const REDIRECTS: &str = "failed redirects";
const CREATES: &str = "failed keyed creates";
/// In seconds.
const RTO: Option<f64> = Some(10.0);
/// For a system that waits for no lease: both attempts of a request, and the next request.
const RTO_NO_LEASE: Option<f64> = Some(5.0);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "host-power-loss",
    title: "each of three hosts in turn loses power, under load on all systems",
    promise: "every system serves again within 10 s (RTO); no redirect or keyed create of a link fails; no \
              acknowledged write is lost (RPO 0)",
    targets: &[
        outage(System::Balancer, RTO_NO_LEASE),
        outage(System::Registry, RTO_NO_LEASE),
        outage(System::Links, RTO_NO_LEASE),
        outage(System::Chat, RTO),
        outage(System::Graph, RTO),
        outage(System::Feed, RTO),
        Target::at_most(REDIRECTS, 0.0, "requests", "links has no leader, so one retry is enough"),
        Target::at_most(CREATES, 0.0, "requests", "links has no leader, so one retry is enough"),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        Target::informational(
            FAILED_REQUESTS,
            "requests",
            "of all systems, after the retry on another balancer",
        ),
        audit::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("no-takeover"),
        breaks: &[System::Chat.outage_measure(), System::Graph.outage_measure()],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    for node in 0..NODES {
        power_cycle(run, node).await?;
    }
    run.load.drain().await?;
    for (measure, operation) in [(REDIRECTS, FOLLOW), (CREATES, CREATE)] {
        let failed =
            run.load.journal.failed_requests(|e| e.system == System::Links && e.operation == operation);
        run.repeat.record(measure, Value::Measured(failed as f64));
    }
    Ok(())
}

async fn power_cycle(run: &mut Run<'_>, node: usize) -> Result<(), DrillError> {
    let host = &run.cluster.nodes()[node];
    run.begin(format!("{} loses power", host.name()));
    host.power_off()?;
    // Recovery must not be due to the host's return. A full run also outlasts the registry's TTLs.
    run.wait_until_serving(run.seconds(5, 30)).await;
    run.begin(format!("{} boots", host.name()));
    host.power_on()?;
    run.start_node(node).await?;
    run.wait_until_serving(run.seconds(3, 10)).await;
    Ok(())
}
