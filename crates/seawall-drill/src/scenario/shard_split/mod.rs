//! Drill: a links shard is split under load, the split is rolled back, and a second one is completed.
//!
//! Every step is a command that is killed with SIGKILL and run again, a little later each time, until it finishes by
//! itself. So the kills are spread over all of its phases.

mod rows;

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use seawall_rig::fault::process::{Process, ProcessError, Spec};
use seawall_rig::hosts::{Network, Postgres};
use tokio::time::sleep;

use self::rows::{DELETE, PLAIN_CREATE, Rows};
use super::common::{
    DUPLICATED, ERRORS_GET, LOST, RPO, UNKNOWN, count_errors, join_load, record_writes, start_load,
};
use super::fleet::{Fleet, FleetOptions};
use super::traffic::{CREATE, FOLLOW, RESEND};
use super::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RepeatFuture, RunContext, Scenario, Target,
    Value,
};
use crate::load;

const PAUSE: &str = "longest write";
const ERRORS_WRITE: &str = "client errors, writes";
const WRONG_ROWS: &str = "rows lost or changed";
const UNHEALTHY: &str = "seen out of rotation";
const KILLS: &str = "kills";
const NOT_KILLED: &str = "steps never killed";

const WRITES: [&str; 4] = [CREATE, RESEND, PLAIN_CREATE, DELETE];

pub(super) const SQLITE: Scenario = Scenario {
    name: "shard-split",
    title: "a SQLite shard of 1,000,000 links is split, rolled back and split again, with kill -9 of each command",
    promise: "writes wait at most 0.5 s; no request fails; no row is lost or changed; every step resumes",
    targets: &[
        Target::at_most(PAUSE, 0.5, "s", "from a write's scheduled start to its response"),
        Target::at_most(ERRORS_GET, 0.0, "requests", "the split is online"),
        Target::at_most(
            ERRORS_WRITE,
            0.0,
            "requests",
            "also for a POST without a key, which nothing retries",
        ),
        Target::at_most(WRONG_ROWS, 0.0, "rows", "a full list is compared with what the clients wrote"),
        Target::at_most(LOST, 0.0, "writes", "acknowledged links are durable"),
        Target::at_most(RPO, 0.0, "s", "a split loses nothing"),
        Target::at_most(DUPLICATED, 0.0, "codes", "each code identifies one link"),
        Target::at_most(
            UNHEALTHY,
            0.0,
            "samples",
            "every process stays in the registry and the balancer's pool",
        ),
        Target::at_most(NOT_KILLED, 0.0, "steps", "otherwise resuming was not tested"),
        Target::informational(KILLS, "kills", "of the store commands"),
        Target::informational(UNKNOWN, "writes", "outcome unknown after a retry with the same key"),
    ],
    controls: &[NegativeControl { control: Control::Failpoint("slow-reopen"), breaks: &[PAUSE] }],
    // Loading the rows takes minutes, and one run has three cutovers.
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx, None).await }),
};

pub(super) const POSTGRES: Scenario = Scenario {
    name: "shard-split-postgres",
    title: "a PostgreSQL shard of 1,000,000 links is split, rolled back and split again, with kill -9 of each command",
    run_repeat: run_on_postgres,
    ..SQLITE
};

/// A name and the flags of `seawall store split links`.
const STEPS: [(&str, &[&str]); 5] = [
    ("copy and verify", &["--no-switch"]),
    ("cut over", &[]),
    ("roll back", &["--rollback"]),
    ("split again", &[]),
    ("clean up", &["--complete"]),
];
/// The first kill of a step comes after this long, and each further one [`KILL_GROWTH`] times later.
const KILL_FIRST: Duration = Duration::from_millis(2);
const KILL_GROWTH: std::ops::Range<f64> = 1.2..1.6;
/// A command that needs longer than this is considered stuck.
const STEP_MAX: Duration = Duration::from_secs(600);
/// Load between two steps, during which the processes' health is sampled.
const SETTLE_SAMPLES: u32 = 15;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Runs everything on one host of the rig, which is what can start a PostgreSQL server.
fn run_on_postgres(ctx: RunContext) -> RepeatFuture {
    Box::pin(async move {
        let network = Network::create_in(&ctx.dir.join("hosts"), &["db"])?;
        let host = &network.hosts()[0];
        let postgres = Postgres::create(host, &[])?;
        let url = postgres.url().replace(&format!("@{}:", host.name()), &format!("@{}:", host.ip()));
        let result = host.enter(|| crate::block_on(run(&ctx, Some(&url))))?;
        result.map_err(DrillError::setup("start a runtime"))?
    })
}

async fn run(ctx: &RunContext, store_url: Option<&str>) -> Result<Repeat, DrillError> {
    let store = store_url.map(|url| format!("store.url={url}"));
    // The drill shares the machine, and shedding would count as an error of the split.
    let links_set: Vec<&str> = store.as_deref().into_iter().chain(["links.shed.steps=[{}]"]).collect();
    let mut fleet =
        Fleet::start_with(ctx, &FleetOptions { links_set: &links_set, ..FleetOptions::default() }).await?;
    let (seeded, per_second) = if ctx.options.quick { (10_000, 100.0) } else { (1_000_000, 200.0) };
    let rows = Arc::new(Rows::new(ctx, seeded));
    rows.seed(fleet.balancer(), ctx.seed).await?;

    let (stopper, mut load) = start_load(ctx, fleet.balancer(), rows.clone(), per_second)?;
    let mut rng = Rng::new(ctx.seed.rotate_left(32) ^ 1);
    let mut unhealthy = sample_health(&mut fleet).await?;
    let (mut kills, mut events) = (Vec::new(), Vec::<(Mono, String)>::new());
    for (name, flags) in STEPS {
        let is_offline = ctx.options.without.contains(&Mechanism::Handover) && name == "cut over";
        let stopped = if is_offline { 0..fleet.size() } else { 0..0 };
        stopped.clone().try_for_each(|member| fleet.kill(member))?;
        let killed = run_with_kills(&command(ctx, store.as_deref(), flags), &mut rng).await?;
        for member in stopped {
            fleet.restart(member).await?;
        }
        events.push((ctx.clock.now(), format!("{name}: finished after {killed} kills")));
        kills.push(killed);
        unhealthy += sample_health(&mut fleet).await?;
    }
    stopper.stop();
    let load = join_load(&mut load).await?;

    rows.traffic.retry_unknown(fleet.balancer()).await;
    let verification = rows.traffic.verify(fleet.balancer()).await;
    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(PAUSE, longest_write(&load));
    repeat.record(ERRORS_GET, count_errors(&load, &[FOLLOW]));
    repeat.record(ERRORS_WRITE, count_errors(&load, &WRITES));
    repeat.record(WRONG_ROWS, rows.count_wrong(fleet.balancer()).await);
    record_writes(&mut repeat, &verification);
    repeat.record(UNHEALTHY, Value::Measured(unhealthy.into()));
    repeat.record(KILLS, Value::Measured(kills.iter().sum::<u32>().into()));
    repeat.record(NOT_KILLED, Value::Measured(kills.iter().filter(|killed| **killed == 0).count() as f64));
    repeat.add_events(load.started, events);
    (repeat.load, repeat.verification) = (Some(load), Some(verification));
    Ok(repeat)
}

/// `seawall store split links`, with the configuration and data directory of the first links process.
fn command(ctx: &RunContext, store: Option<&str>, flags: &[&str]) -> Spec {
    let set = store.into_iter().flat_map(|setting| ["--set", setting]);
    let words = ["store", "split", "links"].into_iter().chain(flags.iter().copied()).chain(set);
    let mut args: Vec<_> = words.map(Into::into).collect();
    args.extend(["--config".into(), ctx.dir.join("links-0.toml").into()]);
    args.extend(["--data".into(), ctx.dir.join("links-data").into()]);
    Spec {
        name: "store-split".to_owned(),
        binary: ctx.options.binary.clone(),
        args,
        env: Vec::new(),
        dir: ctx.dir.clone(),
    }
}

/// Returns how often the command was killed before a run succeeded.
async fn run_with_kills(command: &Spec, rng: &mut Rng) -> Result<u32, DrillError> {
    let (mut kills, mut allowed) = (0, KILL_FIRST);
    loop {
        let mut process = Process::start(command)?;
        match process.wait_exit(allowed).await {
            Ok(status) if status.success() => return Ok(kills),
            Ok(_) => process.check_alive()?,
            // Dropping the process kills it.
            Err(ProcessError::Timeout { .. }) if allowed < STEP_MAX => kills += 1,
            Err(error) => return Err(error.into()),
        }
        allowed = allowed.mul_f64(KILL_GROWTH.start + rng.unit() * (KILL_GROWTH.end - KILL_GROWTH.start));
    }
}

/// Counts the samples in which the balancer or the registry lacked a process. They span a probe interval.
async fn sample_health(fleet: &mut Fleet) -> Result<u32, DrillError> {
    let mut unhealthy = 0;
    for _ in 0..SETTLE_SAMPLES {
        let views = fleet.health_views().await?;
        unhealthy +=
            u32::from([views.balancer, views.registry].iter().flatten().any(|view| view.contains(&false)));
        sleep(SAMPLE_INTERVAL).await;
    }
    Ok(unhealthy)
}

fn longest_write(load: &load::Report) -> Value {
    let writes = load.operations.iter().filter(|operation| WRITES.contains(&operation.name.as_str()));
    Value::Measured(writes.map(|operation| operation.latency.max_ms / 1e3).fold(0.0, f64::max))
}
