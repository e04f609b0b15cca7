//! Drill: kill -9 of the graph during writes. Every guarantee of the TAO-style API must hold.
//!
//! The graph uses four databases, so most associations are written to two without a shared transaction, and
//! some kills land between the two steps. Retrying clients resend such a write with its key. Non-retrying
//! clients write without a key and give up, so only the repair scan completes their writes.
//!
//! Each client writes its own objects and pairs, and continuously checks read-your-writes with its ticket. At
//! the end everything is read from the databases and compared: objects and their versions, lists with their
//! counts and versions, and every association's inverse. The last kill follows the last write, so that the
//! audit sees only what is on disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::fault::process::POLL_INTERVAL;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::common::{ACK_BEFORE_COMMIT, Kill, random_duration};
use super::fleet::{Member, free_addresses};
use super::{
    Control, DrillError, Mechanism, NegativeControl, Options, Repeat, Report, RunContext, Scenario, Target,
    Value,
};
use crate::graph::audit::{Findings, compare, pending_repairs};
use crate::graph::client::GraphClient;
use crate::graph::worker::{LastSuccess, Shared, Worker, WorkerReport};

const KILLS: &str = "kills";
const RTO: &str = "recovery (RTO)";
const LOST: &str = "acknowledged and lost";
const DUPLICATED: &str = "done twice";
const UNEXPECTED_REPLIES: &str = "answers unlike the ledger";
const READ_VIOLATIONS: &str = "own writes not read";
const MISCOUNTED: &str = "counts unlike lists";
const UNPAIRED: &str = "edges without inverse";
const REPAIR_TIME: &str = "repair";
const ACKNOWLEDGED: &str = "acknowledged";
const ABANDONED: &str = "given up";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "graph-process-kill",
    title: "kill -9 of the graph during writes across four databases",
    promise: "requests recover within 5 s (RTO); no acknowledged write is lost (RPO 0) or applied twice",
    targets: &[
        Target::informational(KILLS, "kills", "number performed"),
        Target::at_most(RTO, 2.5, "s", "from the kill until every client gets a reply"),
        Target::at_most(LOST, 0.0, "objects, lists", "RPO 0: acknowledged writes are durable"),
        Target::at_most(DUPLICATED, 0.0, "objects, lists", "a retry with the same key is deduplicated"),
        Target::at_most(
            UNEXPECTED_REPLIES,
            0.0,
            "answers",
            "a retry gets the same reply as the first attempt",
        ),
        Target::at_most(READ_VIOLATIONS, 0.0, "reads", "read-your-writes within a session"),
        Target::at_most(MISCOUNTED, 0.0, "lists", "a list's count matches its entries"),
        Target::at_most(UNPAIRED, 0.0, "edges", "missing inverse associations are repaired"),
        Target::informational(REPAIR_TIME, "s", "from the last restart until all repairs are done"),
        Target::informational(ACKNOWLEDGED, "writes", "all of them are verified"),
        Target::informational(ABANDONED, "writes", "writes without a key that got no reply"),
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Repair), breaks: &[UNPAIRED] },
        NegativeControl { control: Control::Failpoint(ACK_BEFORE_COMMIT), breaks: &[LOST, READ_VIOLATIONS] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// Number of kills by default and with `--quick`.
const KILLS_DEFAULT: u32 = 8;
const KILLS_QUICK: u32 = 3;
/// Most kills for a negative control; a few are usually enough.
const CONTROL_KILLS_MAX: u32 = 20;
/// Read-your-writes violations after which a failpoint has been detected. A single one may leave no trace in
/// the final audit, because its client may rewrite the association.
const DETECTION_THRESHOLD: u64 = 5;
/// Clients that retry writes with idempotency keys.
const RETRYING_CLIENTS: usize = 10;
/// Clients that write once without a key.
const NON_RETRYING_CLIENTS: usize = 6;
/// Delay from recovery to the next kill, in milliseconds.
const KILL_DELAY_MS: (u64, u64) = (200, 1_500);
/// How long to wait for every client to get a reply.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for repairs. The scan runs every 10 s and picks up writes older than 10 s.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(45);
/// Limit on the problems described in a report; all are counted.
const EXAMPLES_MAX: usize = 20;
const REPAIR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait with repair disabled: long enough to show that the inverses stay missing.
const UNREPAIRED_WAIT: Duration = Duration::from_secs(25);

/// Runs the scenario with `kills` kills: 8 for a test, 50 or more for a soak test. Blocks; must not be called
/// from async code.
pub fn run(options: &Options, kills: u32, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
    SCENARIO.run(&Options { kills: Some(kills), ..options.clone() }, clock)
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let [http, resp] = free_addresses()?;
    let mut graph = Member::start_graph(&ctx, http, resp).await?;
    let mut client = GraphClient::new(resp);
    let shared_object =
        client.send_with_retry(&["OBJ.ADD", "user", "KEY", "everybody", "FIELDS", "name", "all"]).await;
    let Some(shared_object) = shared_object.as_ref().and_then(crate::graph::resp::Reply::number) else {
        let problem = format!("the first object could not be created: {shared_object:?}");
        return Err(DrillError::not_serving(problem, RECOVERY_TIMEOUT));
    };

    let started = ctx.clock.now();
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 6);
    let shared = Arc::new(Shared::default());
    let mut progress = Vec::new();
    let mut workers = JoinSet::new();
    for number in 0..RETRYING_CLIENTS + NON_RETRYING_CLIENTS {
        let (clock, shared) = (ctx.clock.clone(), shared.clone());
        let retries_writes = number < RETRYING_CLIENTS;
        let worker = Worker::new(resp, number, retries_writes, shared_object, rng.next_u64(), clock, shared);
        progress.push(worker.last_success());
        workers.spawn(worker.run());
    }
    let mut kills = kill_repeatedly(&ctx, &mut graph, &progress, &shared, &mut rng).await?;
    shared.stop.store(true, Ordering::Relaxed);
    let mut totals = WorkerReport::default();
    while let Some(report) = workers.join_next().await {
        merge_report(&mut totals, report?);
    }

    let at = ctx.clock.now();
    graph.kill()?;
    graph.restart().await?;
    let restarted = ctx.clock.now();
    kills.push(Kill { at, restarted, recovered: None });
    let repaired = wait_for_repair(&ctx, &totals, &mut client, restarted).await;
    let findings = compare(&totals.ledger, &mut client).await;
    Ok(evaluate(ctx.seed, started, &kills, totals, repaired, findings))
}

pub(super) fn merge_report(totals: &mut WorkerReport, report: WorkerReport) {
    totals.ledger.merge(report.ledger);
    totals.acknowledged += report.acknowledged;
    totals.abandoned += report.abandoned;
    totals.unexpected_replies += report.unexpected_replies;
    totals.read_violations += report.read_violations;
    totals.examples.extend(report.examples);
}

async fn kill_repeatedly(
    ctx: &RunContext,
    graph: &mut Member,
    progress: &[LastSuccess],
    shared: &Shared,
    rng: &mut Rng,
) -> Result<Vec<Kill>, DrillError> {
    let is_control = ctx.options.is_control();
    let default = match (is_control, ctx.options.quick) {
        (true, _) => CONTROL_KILLS_MAX,
        (false, true) => KILLS_QUICK,
        (false, false) => KILLS_DEFAULT,
    };
    let total = ctx.options.kills.unwrap_or(default);
    wait_for_clients(progress, ctx.clock.now(), ctx.clock.as_ref()).await?;
    let mut kills = Vec::new();
    for number in 1..=total {
        sleep(random_duration(KILL_DELAY_MS, rng)).await;
        let at = ctx.clock.now();
        graph.kill()?;
        graph.restart().await?;
        let restarted = ctx.clock.now();
        let recovered = wait_for_clients(progress, at, ctx.clock.as_ref()).await.ok();
        tracing::info!(number, of = total, "killed and restarted");
        kills.push(Kill { at, restarted, recovered });
        if ctx.options.failpoint.is_some()
            && shared.read_violations.load(Ordering::Relaxed) >= DETECTION_THRESHOLD
        {
            // The injected bug has been detected.
            break;
        }
    }
    Ok(kills)
}

/// Waits until every client has completed a request started after `since`, and returns that time.
async fn wait_for_clients(
    progress: &[LastSuccess],
    since: Mono,
    clock: &dyn Clock,
) -> Result<Mono, DrillError> {
    loop {
        let now = clock.now();
        if progress.iter().all(|last_success| last_success.get() > since) {
            return Ok(now);
        }
        if now.since(since) > RECOVERY_TIMEOUT {
            return Err(DrillError::not_serving("not every client got a reply", RECOVERY_TIMEOUT));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no repairs are pending, and returns that time; `None` on timeout.
async fn wait_for_repair(
    ctx: &RunContext,
    totals: &WorkerReport,
    client: &mut GraphClient,
    since: Mono,
) -> Option<Mono> {
    let timeout = if ctx.options.without.is_empty() { REPAIR_TIMEOUT } else { UNREPAIRED_WAIT };
    while ctx.clock.now().since(since) < timeout {
        if pending_repairs(&totals.ledger, client).await == 0 {
            return Some(ctx.clock.now());
        }
        sleep(REPAIR_POLL_INTERVAL).await;
    }
    None
}

fn evaluate(
    seed: u64,
    started: Mono,
    kills: &[Kill],
    totals: WorkerReport,
    repaired: Option<Mono>,
    findings: Findings,
) -> Repeat {
    let mut repeat = Repeat::new(seed);
    let audited = |n: u64| match n == 0 && findings.unreadable > 0 {
        true => Value::NotMeasured(format!("{} objects and lists could not be read", findings.unreadable)),
        false => Value::Measured(n as f64),
    };
    repeat.record(LOST, audited(findings.lost));
    repeat.record(DUPLICATED, audited(findings.duplicated));
    repeat.record(MISCOUNTED, audited(findings.miscounted));
    repeat.record(UNPAIRED, audited(findings.unpaired));
    repeat.record(KILLS, Value::Measured(kills.len() as f64));
    repeat.record(UNEXPECTED_REPLIES, Value::Measured(totals.unexpected_replies as f64));
    repeat.record(READ_VIOLATIONS, Value::Measured(totals.read_violations as f64));
    repeat.record(ACKNOWLEDGED, Value::Measured(totals.acknowledged as f64));
    repeat.record(ABANDONED, Value::Measured(totals.abandoned as f64));
    // The last kill happens after the load has stopped.
    let (last, under_load) = kills.split_last().map_or((None, kills), |(last, rest)| (Some(last), rest));
    repeat.record(RTO, Value::longest(under_load.iter().map(Kill::recovery_time)));
    let took = repaired.zip(last).map(|(at, last)| at.since(last.restarted));
    repeat.record(REPAIR_TIME, Value::seconds(took));

    let mut timeline = Vec::new();
    for kill in kills {
        timeline.push((kill.at, "kill -9 of the graph".to_owned()));
        timeline.push((kill.restarted, "the graph is ready again".to_owned()));
        timeline.extend(kill.recovered.map(|recovered| (recovered, "every client got a reply".to_owned())));
    }
    let end = timeline.last().map_or(started, |(at, _)| *at);
    let objects = totals.ledger.objects.len();
    timeline.push((end, format!("{objects} objects and {} edges checked", findings.edges)));
    let examples = findings.examples.into_iter().chain(totals.examples).take(EXAMPLES_MAX);
    timeline.extend(examples.map(|description| (end, description)));
    repeat.add_events(started, timeline);
    repeat
}
