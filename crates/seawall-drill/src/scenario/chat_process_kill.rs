//! Drill: kill -9 of chat under load. No session may miss a message or receive one twice.
//!
//! The targets are an RTO of one minute and an RPO of 0. Stock client libraries resume from their last
//! sequence number and never fetch missed messages from the history. So the check is strict: every session
//! must receive exactly the history, in order within each channel.
//!
//! All of chat runs in one process, so each kill also takes down the guild's owner and the store's writer.
//! Writers retry with the same nonce, so no message may be stored twice either.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Method, StatusCode};
use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::Endpoint;
use seawall_rig::fault::process::{POLL_INTERVAL, free_ports};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::common::{Kill, UNKNOWN, random_duration};
use super::fleet::Member;
use super::{
    Control, DrillError, Mechanism, NegativeControl, Options, Repeat, Report, RunContext, Scenario, Target,
    Value,
};
use crate::chat::ChatMessage;
use crate::chat::listener::{Listener, SessionLog};
use crate::chat::sender::MessageSender;
use crate::chat::tally::tally;

const KILLS: &str = "kills";
const RTO: &str = "recovery (RTO)";
const LOST: &str = "events lost";
const DUPLICATED: &str = "events doubled";
const PHANTOM: &str = "events not in the history";
const OUT_OF_ORDER: &str = "events out of order";
const WRITES_LOST: &str = "acknowledged and lost";
const WRITTEN_TWICE: &str = "written twice";
const RESUMED: &str = "resumed";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "chat-process-kill",
    title: "kill -9 of chat with 50 connected sessions",
    promise: "sessions resume within 60 s (RTO); no message is lost (RPO 0), duplicated or reordered",
    targets: &[
        Target::informational(KILLS, "kills", "number performed"),
        Target::at_most(RTO, 10.0, "s", "from the kill until the last session is live"),
        Target::at_most(LOST, 0.0, "events", "RPO 0: every session receives every message"),
        Target::at_most(DUPLICATED, 0.0, "events", "sequence numbers give exactly-once delivery"),
        Target::at_most(PHANTOM, 0.0, "events", "events are published only after the commit"),
        Target::at_most(OUT_OF_ORDER, 0.0, "events", "delivery is ordered within a channel"),
        Target::at_most(WRITES_LOST, 0.0, "messages", "messages are persisted before they are acknowledged"),
        Target::at_most(WRITTEN_TWICE, 0.0, "messages", "a retry with the same nonce is deduplicated"),
        Target::informational(RESUMED, "sessions", "without a new READY"),
        Target::informational(UNKNOWN, "messages", "outcome unknown after retries with the same nonce"),
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Journal), breaks: &[LOST] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// Number of kills by default and with `--quick`.
const KILLS_DEFAULT: u32 = 8;
const KILLS_QUICK: u32 = 2;
const SESSIONS: usize = 50;
/// Concurrent writers, each with one message in flight.
const WRITERS: usize = 6;
/// Pause between a writer's messages, in milliseconds.
const SEND_INTERVAL_MS: (u64, u64) = (10, 60);
const CHANNELS: usize = 3;
/// Delay from all sessions being live to the next kill, in milliseconds.
const KILL_DELAY_MS: (u64, u64) = (100, 1_500);
/// How long to wait for all sessions to become live.
const LIVE_TIMEOUT: Duration = Duration::from_secs(120);
/// A message not delivered within this time counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the scenario with `kills` kills: 8 for a test, 50 or more for a soak test. Blocks; must not be called
/// from async code.
pub fn run(options: &Options, kills: u32, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
    SCENARIO.run(&Options { kills: Some(kills), ..options.clone() }, clock)
}

/// The channel ids and user tokens of a run.
pub(super) struct Fixture {
    pub(super) channels: Vec<u64>,
    pub(super) listeners: Vec<String>,
    pub(super) writers: Vec<String>,
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let port = free_ports(1).map_err(DrillError::setup("find a free port"))?[0];
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut chat = Member::start_chat(&ctx, address).await?;
    let fixture = create_fixture(&address.into(), SESSIONS, WRITERS).await?;
    let started = ctx.clock.now();

    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 5);
    let listeners: Vec<Listener> = fixture
        .listeners
        .iter()
        .map(|token| Listener::start(address, token.clone(), rng.next_u64(), ctx.clock.clone()))
        .collect();
    wait_all_live(&listeners, started, ctx.clock.as_ref()).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for (number, token) in fixture.writers.iter().enumerate() {
        let sender = MessageSender::new(address, token.clone());
        let (channels, stop) = (fixture.channels.clone(), stop.clone());
        writers.spawn(write(sender, number, channels, rng.next_u64(), stop));
    }
    let kills = kill_repeatedly(&ctx, &mut chat, &listeners, &mut rng).await?;
    stop.store(true, Ordering::Relaxed);
    let mut results = WriteResults::default();
    while let Some(result) = writers.join_next().await {
        let WriteResults { acknowledged, unknown } = result?;
        results.acknowledged.extend(acknowledged);
        results.unknown += unknown;
    }

    let mut reader = MessageSender::new(address, fixture.writers[0].clone());
    let mut committed = Vec::new();
    for channel in &fixture.channels {
        let read = reader.history(*channel).await;
        committed.extend(read.map_err(|problem| DrillError::not_serving(problem, DELIVERY_TIMEOUT))?);
    }
    wait_for_delivery(&listeners, committed.len(), ctx.clock.as_ref()).await;
    let mut logs = Vec::new();
    for listener in listeners {
        logs.push(listener.stop().await?);
    }
    Ok(evaluate(ctx.seed, started, &kills, &results, &committed, &logs))
}

/// Creates the users, a guild and its channels. `chat` must have an operator's access.
pub(super) async fn create_fixture(
    chat: &Endpoint,
    sessions: usize,
    writers: usize,
) -> Result<Fixture, DrillError> {
    let mut operator = MessageSender::new(chat.clone(), String::new());
    let not_serving = |problem: String| DrillError::not_serving(problem, LIVE_TIMEOUT);
    let mut tokens = Vec::new();
    let mut ids = Vec::new();
    for n in 0..sessions + writers {
        let body = json!({"username": format!("drill-{n}"), "bot": true});
        let response = operator.call(Method::POST, "/api/admin/users", Some(&body)).await;
        let response = match response {
            Some((status, created)) if status.is_success() => created,
            other => return Err(not_serving(format!("user {n} could not be created: {other:?}"))),
        };
        ids.push(response["user"]["id"].as_str().unwrap_or_default().to_owned());
        tokens.push(response["token"].as_str().unwrap_or_default().to_owned());
    }
    let body = json!({"name": "drill", "owner_id": ids[0]});
    let guild = operator.call(Method::POST, "/api/admin/guilds", Some(&body)).await;
    let guild = guild.ok_or_else(|| not_serving("the guild could not be created".to_owned()))?.1;
    let guild_id = guild["id"].as_str().unwrap_or_default().to_owned();
    for id in &ids[1..] {
        let path = format!("/api/admin/guilds/{guild_id}/members/{id}");
        let added = operator.call(Method::PUT, &path, None).await;
        if !added.is_some_and(|(status, _)| status.is_success()) {
            return Err(not_serving(format!("user {id} could not be added to the guild")));
        }
    }
    let mut owner = MessageSender::new(chat.clone(), tokens[0].clone());
    let mut channels = Vec::new();
    for n in 0..CHANNELS {
        let path = format!("/api/v10/guilds/{guild_id}/channels");
        let response =
            owner.call(Method::POST, &path, Some(&json!({"name": format!("room-{n}"), "type": 0}))).await;
        let id = match &response {
            Some((StatusCode::OK | StatusCode::CREATED, channel)) => {
                channel["id"].as_str().and_then(|id| id.parse().ok())
            }
            _ => None,
        };
        let id = id.ok_or_else(|| not_serving(format!("channel {n} could not be created: {response:?}")))?;
        channels.push(id);
    }
    let writers = tokens.split_off(sessions);
    Ok(Fixture { channels, listeners: tokens, writers })
}

#[derive(Default)]
struct WriteResults {
    acknowledged: Vec<ChatMessage>,
    unknown: u64,
}

async fn write(
    mut sender: MessageSender,
    number: usize,
    channels: Vec<u64>,
    seed: u64,
    stop: Arc<AtomicBool>,
) -> WriteResults {
    let mut rng = Rng::new(seed);
    let mut results = WriteResults::default();
    for count in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let channel = channels[rng.below(channels.len() as u64) as usize];
        let nonce = format!("{number}-{count}");
        // Keep retrying even after the stop signal, or a stored message could remain unacknowledged.
        match sender.send(channel, &format!("drill {nonce}"), &nonce).await {
            Some(message) => results.acknowledged.push(message),
            None => results.unknown += 1,
        }
        sleep(random_duration(SEND_INTERVAL_MS, &mut rng)).await;
    }
    results
}

async fn kill_repeatedly(
    ctx: &RunContext,
    chat: &mut Member,
    listeners: &[Listener],
    rng: &mut Rng,
) -> Result<Vec<Kill>, DrillError> {
    let default = if ctx.options.quick { KILLS_QUICK } else { KILLS_DEFAULT };
    let total = ctx.options.kills.unwrap_or(default);
    let mut kills = Vec::new();
    for number in 1..=total {
        sleep(random_duration(KILL_DELAY_MS, rng)).await;
        let at = ctx.clock.now();
        chat.kill()?;
        chat.restart().await?;
        let restarted = ctx.clock.now();
        let recovered = wait_all_live(listeners, at, ctx.clock.as_ref()).await.ok();
        tracing::info!(number, of = total, "killed and restarted");
        kills.push(Kill { at, restarted, recovered });
    }
    Ok(kills)
}

/// Waits until every session has become live after `since`, and returns when the last one did.
pub(super) async fn wait_all_live(
    listeners: &[Listener],
    since: Mono,
    clock: &dyn Clock,
) -> Result<Mono, DrillError> {
    loop {
        let live: Option<Vec<Mono>> =
            listeners.iter().map(|l| l.live_since().filter(|at| *at >= since)).collect();
        if let Some(last) = live.and_then(|all| all.into_iter().max()) {
            return Ok(last);
        }
        if clock.now().since(since) > LIVE_TIMEOUT {
            return Err(DrillError::not_serving("not every session was live", LIVE_TIMEOUT));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every session has received `committed` messages, or the timeout passes.
async fn wait_for_delivery(listeners: &[Listener], committed: usize, clock: &dyn Clock) {
    let started = clock.now();
    while clock.now().since(started) < DELIVERY_TIMEOUT && listeners.iter().any(|l| l.count() < committed) {
        sleep(POLL_INTERVAL).await;
    }
}

fn evaluate(
    seed: u64,
    started: Mono,
    kills: &[Kill],
    results: &WriteResults,
    committed: &[ChatMessage],
    logs: &[SessionLog],
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let tally = tally(committed, logs);
    let lost = results.acknowledged.iter().filter(|message| !committed.contains(message)).count();
    let mut count = |name: &str, n: u64| repeat.record(name, Value::Measured(n as f64));
    count(KILLS, kills.len() as u64);
    count(LOST, tally.lost);
    count(DUPLICATED, tally.duplicated);
    count(PHANTOM, tally.phantom);
    count(OUT_OF_ORDER, tally.out_of_order);
    count(WRITES_LOST, lost as u64);
    count(WRITTEN_TWICE, tally.written_twice);
    count(UNKNOWN, results.unknown);
    count(RESUMED, logs.iter().filter(|log| log.identified == 1).count() as u64);
    repeat.record(RTO, Value::longest(kills.iter().map(Kill::recovery_time)));

    let mut timeline = Vec::new();
    for kill in kills {
        timeline.push((kill.at, "kill -9 of chat".to_owned()));
        timeline.push((kill.restarted, "chat is ready again".to_owned()));
        timeline.extend(kill.recovered.map(|live| (live, "every session is live".to_owned())));
    }
    let end = timeline.last().map_or(started, |(at, _)| *at);
    timeline.push((end, format!("{} messages, {} deliveries expected", tally.committed, tally.expected)));
    timeline.extend(tally.examples.into_iter().map(|description| (end, description)));
    repeat.add_events(started, timeline);
    repeat
}
