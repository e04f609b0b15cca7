//! Drill: the Cassandra nodes of chat's history tier are killed, go silent, gain a member and lose their quorum.
//!
//! Chat runs on the clients' host. Messages move after a second and the tier's cache is off, so both the mover and the
//! readers meet every fault.

mod load;
mod model;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Cassandra, Host, Network};
use tokio::time::sleep;

use self::load::{Channel, Load};
use self::model::Anomaly;
use super::scale::pacer::Caller;
use super::{api, on_network};
use crate::scenario::{Control, DrillError, NegativeControl, Repeat, RunContext, Scenario, Target, Value};

const HOSTS: [&str; 5] = ["cassandra1", "cassandra2", "cassandra3", "cassandra4", "client"];
/// The nodes that form the ring at first.
const INITIAL_NODES: usize = 3;
const CHAT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7020);
const CHANNELS: u64 = 4;

/// Only keeps a broken build from hanging the drill.
const WAIT_MAX: Duration = Duration::from_secs(120);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

const FAILED_RECENT: &str = "failed sends and newest pages";
const FAILED_OLD: &str = "failed reads and changes of old messages, with a quorum";
const UNCLEAR: &str = "failures that do not name the outage, without a quorum";
const STALLED: &str = "phases with a quorum in which moving or reading stalled";
const LOST: &str = "messages missing from a page";
const DOUBLED: &str = "messages doubled";
const RESURRECTED: &str = "messages resurrected";
const REFUSED: &str = "requests refused with 503, without a quorum";
const PAGES: &str = "pages checked";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "history-node-loss",
    title: "of three Cassandra nodes one is killed and one goes silent; a fourth joins; the quorum is lost",
    promise: "no read fails and no message is lost, doubled or resurrected; without a quorum only old pages fail",
    targets: &[
        Target::at_most(FAILED_RECENT, 0.0, "requests", "they need no Cassandra"),
        Target::at_most(FAILED_OLD, 0.0, "requests", "the clients never retry"),
        Target::at_most(UNCLEAR, 0.0, "requests", "a client must be able to tell an outage"),
        Target::at_most(STALLED, 0.0, "phases", "two of three replicas take a write"),
        Target::at_most(LOST, 0.0, "messages", "also from a page that is shown as empty"),
        Target::at_most(DOUBLED, 0.0, "messages", "or out of order"),
        Target::at_most(RESURRECTED, 0.0, "messages", "after an acknowledged deletion or edit"),
        Target::informational(REFUSED, "requests", "shows that old pages came from Cassandra"),
        Target::informational(PAGES, "pages", "against a model of each channel"),
    ],
    controls: &[NegativeControl { control: Control::Failpoint("history-error-as-empty"), breaks: &[LOST] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    on_network(ctx, &SCENARIO, &HOSTS, async |network| measure(ctx, network).await)
}

async fn measure(ctx: &RunContext, network: &Network) -> Result<Repeat, DrillError> {
    let hosts = network.hosts();
    let chat_host = &hosts[HOSTS.len() - 1];
    let mut nodes = Cassandra::ring(&hosts[..INITIAL_NODES]).await?;
    let chat = start_chat(ctx, chat_host, &nodes).await?;

    let load = Load::new(ctx);
    let mut channels = try_join_all((0..CHANNELS).map(|index| Channel::create(&load, index))).await?;
    let started = ctx.clock.now();
    let faults = async {
        let outcome = script(&load, hosts, &mut nodes).await;
        load.is_stopped.set(true);
        outcome
    };
    let (outcome, _) = join(faults, join_all(channels.iter_mut().map(Channel::run))).await;
    outcome?;

    load.note("the load has stopped, and the collector catches up");
    let has_deleted_segments = counter("recalled_messages").await > 0 && collects_segments(ctx).await;
    load.note("every page is read");
    join_all(channels.iter_mut().map(Channel::read_all)).await;

    load.note("chat is killed and started again, and every page is read");
    drop(chat);
    let _chat = start_chat(ctx, chat_host, &nodes).await?;
    join_all(channels.iter_mut().map(Channel::read_all)).await;

    let mut repeat = results(&load, &channels);
    if !has_deleted_segments && repeat.values.get(RESURRECTED) == Some(&Value::Measured(0.0)) {
        repeat
            .record(RESURRECTED, Value::NotMeasured("no moved message was changed and collected".to_owned()));
    }
    repeat.add_events(started, load.events.take());
    Ok(repeat)
}

async fn script(load: &Load<'_>, hosts: &[Host], nodes: &mut Vec<Cassandra>) -> Result<(), DrillError> {
    if !moves_messages(load).await? {
        return Err(DrillError::not_serving("even without a fault, messages did not move", WAIT_MAX));
    }

    nodes[0].kill();
    phase(load, "cassandra1 is killed").await?;
    nodes[0].start()?;
    wait_for_ring(nodes, &hosts[..INITIAL_NODES]).await?;

    hosts[1].silence()?;
    phase(load, "cassandra1 is back, and cassandra2 goes silent").await?;
    hosts[1].restore()?;
    wait_for_ring(nodes, &hosts[..INITIAL_NODES]).await?;

    load.note("cassandra2 is back, and cassandra4 starts");
    nodes.push(Cassandra::join(&hosts[3], &hosts[0]).await?);
    phase(load, "cassandra4 has joined").await?;

    // With two of four nodes left, half of the partitions would keep their quorum.
    load.note("the quorum is lost: cassandra1 is killed, and cassandra2 and cassandra3 go silent");
    load.has_quorum.set(false);
    nodes[0].kill();
    hosts[1..3].iter().try_for_each(Host::silence)?;
    sleep(phase_duration(load.ctx)).await;

    hosts[1..3].iter().try_for_each(Host::restore)?;
    wait_for_ring(&mut nodes[1..], &hosts[1..4]).await?;
    phase(load, "cassandra2 and cassandra3 are back").await?;
    load.has_quorum.set(true);
    Ok(())
}

/// Even the short one outlasts Cassandra's failure detector, so requests meet a fault before and after it is known.
fn phase_duration(ctx: &RunContext) -> Duration {
    Duration::from_secs(if ctx.options.quick { 25 } else { 90 })
}

async fn phase(load: &Load<'_>, event: &str) -> Result<(), DrillError> {
    load.note(event);
    let reads = counter("reads").await;
    let (has_moved, ()) = join(moves_messages(load), sleep(phase_duration(load.ctx))).await;
    if !has_moved? || counter("reads").await <= reads {
        load.note("moving or reading has stalled");
        load.increment(STALLED);
    }
    Ok(())
}

/// Waits until the tier holds more messages than have been sent so far. False on timeout.
async fn moves_messages(load: &Load<'_>) -> Result<bool, DrillError> {
    let sent = load.sent.get();
    let deadline = load.ctx.clock.now() + WAIT_MAX;
    let mut operator = Caller::new(endpoint());
    while load.ctx.clock.now() < deadline {
        let status = operator.require(api::get("/api/admin/history")).await?;
        if api::number(&status["messages"]) > Some(sent) {
            return Ok(true);
        }
        sleep(STATUS_INTERVAL).await;
    }
    Ok(false)
}

/// Waits until the collector has deleted a segment. That takes it six passes, which the faults and the load prolong.
/// False on timeout.
async fn collects_segments(ctx: &RunContext) -> bool {
    let deadline = ctx.clock.now() + WAIT_MAX;
    while ctx.clock.now() < deadline {
        if counter("collected_segments").await > 0 {
            return true;
        }
        sleep(STATUS_INTERVAL).await;
    }
    false
}

/// One of the tier's counters, or 0 if it cannot be read.
async fn counter(name: &str) -> u64 {
    let Some(response) = Caller::new(endpoint()).send(api::get("/metrics")).await else { return 0 };
    let prefix = format!("seawall_chat_history_{name}_total ");
    let text = String::from_utf8_lossy(response.body());
    text.lines().find_map(|line| line.strip_prefix(prefix.as_str())?.parse::<u64>().ok()).unwrap_or(0)
}

async fn wait_for_ring(nodes: &mut [Cassandra], hosts: &[Host]) -> Result<(), DrillError> {
    for node in nodes {
        node.wait_ready(hosts).await?;
    }
    Ok(())
}

fn results(load: &Load<'_>, channels: &[Channel<'_>]) -> Repeat {
    let mut repeat = Repeat::new(load.ctx.seed);
    for measure in [FAILED_RECENT, FAILED_OLD, UNCLEAR, STALLED, REFUSED, PAGES] {
        repeat.record(measure, Value::Measured(load.count(measure).into()));
    }
    if load.count(REFUSED) + load.count(UNCLEAR) == 0 {
        repeat.record(UNCLEAR, Value::NotMeasured("no request failed without a quorum".to_owned()));
    }

    for (measure, kind) in
        [(LOST, Anomaly::Lost), (DOUBLED, Anomaly::Doubled), (RESURRECTED, Anomaly::Resurrected)]
    {
        let anomalies = channels.iter().flat_map(|channel| &channel.model.anomalies);
        repeat.record(measure, Value::Measured(anomalies.filter(|(found, _)| *found == kind).count() as f64));
    }
    repeat
}

fn endpoint() -> Endpoint {
    Endpoint::from(CHAT).with_host("localhost")
}

async fn start_chat(ctx: &RunContext, host: &Host, nodes: &[Cassandra]) -> Result<Process, DrillError> {
    let addresses: Vec<String> =
        nodes[..INITIAL_NODES].iter().map(|node| node.address().to_string()).collect();
    // Unused segments are deleted during the faults too.
    let mut config = format!(
        "[chat]
        listen = '{CHAT}'
        history = {{ nodes = {addresses:?}, move_after = '1s', keep_unused = '30s', cache_bytes = 0 }}\n"
    );
    for limit in ["global", "messages", "edits", "deletes", "reads"] {
        config += &format!("rates.{limit} = {{ rate = '10000/s', burst = 10000 }}\n");
    }
    let file = host.dir().join("seawall.toml");
    std::fs::write(&file, config).map_err(DrillError::setup("write chat's configuration"))?;

    let config_flag = format!("--config={}", file.display());
    let data_flag = format!("--data={}", host.dir().join("data").display());
    let mut args = vec!["up", "chat", config_flag.as_str(), data_flag.as_str()];
    if let Some(failpoint) = &ctx.options.failpoint {
        args.extend(["--failpoint", failpoint.as_str()]);
    }
    let mut process = host.start("seawall", &ctx.options.binary, &args)?;
    process.wait_ready(CHAT, WAIT_MAX).await?;
    Ok(process)
}
