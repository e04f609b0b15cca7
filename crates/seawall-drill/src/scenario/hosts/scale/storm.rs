//! Drill: 5,000 sessions lose their connections and reconnect at the same instant, while others stay and time messages.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::chat::{self, Guilds, MEMBERS, Sessions};
use super::p99;
use super::site::Site;
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const CALM: &str = "message p99, calm";
const STORM: &str = "message p99, storm";
const DURATION: &str = "until all have resumed";
/// With one member of each staying connected, 5,004 reconnect.
const GUILDS: usize = 556;
const MESSAGES_PER_SECOND: f64 = 200.0;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "chat-reconnect-storm",
    title: "5,000 sessions on three chat hosts reconnect at once, at 200 messages/s",
    promise: "all resume within 15 s and miss nothing; the message p99 of the other sessions stays under 1 s",
    targets: &[
        Target::at_most(DURATION, 15.0, "s", "from the loss of the connections"),
        Target::at_most(
            STORM,
            1000.0,
            "ms",
            "live delivery has priority, until the last session has resumed",
        ),
        chat::SESSIONS_LOST,
        chat::LOST,
        chat::WRONG,
        Target::informational(CALM, "ms", "from when a send was due until its delivery"),
        chat::DELIVERIES,
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Adaptation), breaks: &[DURATION] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

/// The reconnecting clients have their own thread, so that the timed sessions do not queue behind their handshakes. At a
/// lower priority than the servers' they would trickle in, and the drill would time the clients.
struct Crowd(Option<Runtime>);

impl Crowd {
    fn new() -> Result<Crowd, DrillError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Ok(Crowd(Some(runtime.map_err(DrillError::setup("start a runtime"))?)))
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

async fn script(site: &mut Site<'_>) -> Result<(), DrillError> {
    site.launch(&["chat"], 3, &[]).await?;
    let guilds = Guilds::create(&site.direct(0), GUILDS).await?;
    let runtime = Crowd::new()?;
    let observers = guilds.connect(site.ctx, site.balanced(), 0..1, None).await?;
    let crowd = guilds
        .connect(site.ctx, site.balanced(), 1..MEMBERS, runtime.0.as_ref().map(Runtime::handle))
        .await?;
    let pacer = site.start_load(guilds.clone(), GUILDS, MESSAGES_PER_SECOND);
    // Every writer has opened its connection by then.
    sleep(Duration::from_secs(5)).await;
    let calm_start = site.now();
    sleep(Duration::from_secs(site.pick(10, 30))).await;

    let storm_start = site.now();
    site.note("the sessions reconnect");
    crowd.by_guild.iter().flatten().for_each(|listener| listener.reconnect());
    let storm_end = crowd.wait_for(|_, listener| listener.live_since() > Some(storm_start)).await;
    site.record(DURATION, Value::seconds(storm_end.map(|end| end.since(storm_start))));
    let storm_end = storm_end.unwrap_or(site.now());
    observers.wait_for_delivery(&guilds, storm_end).await;
    pacer.stop(|line| site.note(line)).await;

    let latency = |from, to| p99(latencies(&guilds, &observers, from..to)).map(|p99| p99.as_secs_f64() * 1e3);
    if let Some((calm, storm)) = latency(calm_start, storm_start).zip(latency(storm_start, storm_end)) {
        for (measure, value) in [(CALM, calm), (STORM, storm)] {
            site.record(measure, Value::Measured(value));
        }
    }
    for anomaly in crowd.check(&guilds, &mut site.repeat).await? {
        site.note(&anomaly);
    }
    Ok(())
}

/// The delivery time of each message that was due in `period`. One that never arrived counts as the longest wait.
fn latencies(guilds: &Guilds, observers: &Sessions, period: std::ops::Range<Mono>) -> Vec<Duration> {
    let mut samples = Vec::new();
    for (guild, listeners) in guilds.all.iter().zip(&observers.by_guild) {
        let arrivals: BTreeMap<u64, Mono> = listeners[0].arrivals().into_iter().collect();
        let latency = |(id, due): &(u64, Mono)| arrivals.get(id).map_or(chat::WAIT_MAX, |at| at.since(*due));
        samples.extend(guild.sent.lock().iter().filter(|(_, due)| period.contains(due)).map(latency));
    }
    samples
}
