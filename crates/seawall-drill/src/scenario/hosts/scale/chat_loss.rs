//! Drill: chat hosts fail one after another. Each is a gateway and an owner at once.
//!
//! The sessions have a stock library's heartbeat of 41 s, so they leave a silent gateway only if the balancer closes
//! their connections.

use std::time::Duration;

use tokio::time::sleep;

use super::chat::{self, Guilds, MEMBERS};
use super::faults::Fault;
use super::pacer::Pacer;
use super::site::Site;
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const RECOVERY: &str = "until every session receives again";
const RESUMES: &str = "resumes";
const FAILED: &str = "failed sends";
const GUILDS: usize = 100;
const MESSAGES_PER_SECOND: f64 = 200.0;
/// The shortest fault. It outlasts the lease, so a frozen host wakes up after the takeover.
const FAULT_MIN: Duration = Duration::from_secs(5);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "chat-host-loss",
    title: "50 times, one of three chat hosts loses power, is killed, frozen or cut off, with 1,000 sessions at 200 \
            messages/s",
    promise: "every session resumes within 15 s (RTO), and receives exactly the committed messages, once and in order",
    targets: &[
        Target::at_most(
            RECOVERY,
            15.0,
            "s",
            "from the fault until each has a message that was sent after it",
        ),
        chat::LOST,
        chat::WRONG,
        chat::SESSIONS_LOST,
        Target::informational(RESUMES, "resumes", "of all sessions"),
        Target::informational(FAILED, "requests", "each is sent again with its nonce"),
        chat::DELIVERIES,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Journal),
        breaks: &[chat::LOST.name, chat::SESSIONS_LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

async fn script(site: &mut Site<'_>) -> Result<(), DrillError> {
    site.launch(&["chat"], 3, &[]).await?;
    let guilds = Guilds::create(site, GUILDS).await?;
    let sessions = guilds.connect(site, 0..MEMBERS, None).await?;
    let pacer = Pacer::start(site, guilds.clone(), GUILDS, MESSAGES_PER_SECOND);
    sleep(FAULT_MIN).await;
    let mut recoveries = Vec::new();
    for round in 0..site.ctx.options.kills.unwrap_or(site.pick(3, 50)) {
        let (fault, app) = Fault::of_round(round as usize);
        let start = site.now();
        fault.inject(site, app)?;
        let recovery = sessions.wait_for_delivery(&guilds, site.now()).await.map(|at| at.since(start));
        site.note(recovery.map_or("  no recovery".to_owned(), |time| format!("  recovered in {time:.1?}")));
        recoveries.push(recovery);
        sleep((start + FAULT_MIN).since(site.now())).await;
        fault.heal(site, app).await?;
        if recovery.is_none() {
            break;
        }
    }
    let failed = pacer.stop(site).await;
    site.count(FAILED, failed);
    site.record(RECOVERY, Value::longest(recoveries.into_iter()));
    site.count(
        RESUMES,
        sessions.by_guild.iter().flatten().map(|listener| u64::from(listener.resumes())).sum(),
    );
    sessions.check(site, &guilds).await
}
