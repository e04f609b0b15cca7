//! Drills that change a balancer under load: many valid configurations, invalid ones, and a new process.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use tokio::time::sleep;

use super::{ERRORS, Load, NO_ERRORS, NO_WRONG_BYTES, PER_SECOND, conclude, failpoint};
use crate::balancer::websockets::WebSockets;
use crate::scenario::fleet::{Balanced, Layout, free_addresses, poll};
use crate::scenario::{DrillError, Mechanism, REPEATS, Repeat, RunContext, Scenario, Target, Value};

const DROPPED: &str = "WebSockets dropped";
const CHANGES_TIME: &str = "time to apply 100 changes";
const APPLIED: &str = "invalid configurations applied";
const UNREPORTED: &str = "rejections not logged";
const CORRECTED: &str = "time to apply the correction";
const UPGRADE_TIME: &str = "time until the old process exits";

pub(in crate::scenario) const RELOADS: Scenario = Scenario {
    name: "balancer-reloads",
    title: "100 configuration changes in 10 s under load, with open WebSockets",
    promise: "every change takes effect, no request fails and no WebSocket is dropped",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::at_most(DROPPED, 0.0, "connections", "also those whose backend a change removes"),
        Target::at_most(CHANGES_TIME, 10.0, "s", "a client sees each change before the next is made"),
    ],
    controls: &[failpoint("panic-on-reload", &[DROPPED])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(reloads(ctx)),
};

pub(in crate::scenario) const BAD_CONFIG: Scenario = Scenario {
    name: "balancer-bad-config",
    title: "invalid configurations are reloaded under load",
    promise: "each is rejected whole and logged, no request fails, and a correction takes effect",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::at_most(APPLIED, 0.0, "files", "the valid parts of an invalid file must not apply either"),
        Target::at_most(UNREPORTED, 0.0, "files", "the operator must learn of a rejection"),
        Target::at_most(CORRECTED, 0.25, "s", "a rejection must not block later changes"),
    ],
    controls: &[failpoint("partial-reload", &[APPLIED])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(bad_config(ctx)),
};

pub(in crate::scenario) const UPGRADE: Scenario = Scenario {
    name: "balancer-upgrade",
    title: "two binary upgrades (SIGUSR2) under load",
    promise: "a new process takes over the ports, and no request fails",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::at_most(UPGRADE_TIME, 5.0, "s", "the successor's start, and the drain of short requests"),
    ],
    controls: &[failpoint("no-drain", &[ERRORS])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(upgrade(ctx)),
};

const CHANGES: u32 = 100;
/// Leaves a tenth of the 10 s for the last change to take effect.
const CHANGE_INTERVAL: Duration = Duration::from_millis(90);
const WEBSOCKETS: usize = 20;

/// How long a reload may take to show, in responses or in the log.
const RELOAD_MAX: Duration = Duration::from_secs(5);

async fn reloads(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut fleet = Balanced::start(&ctx, Layout::default()).await?;
    let sockets = WebSockets::open(fleet.address, fleet.layout.pools[0], WEBSOCKETS).await;
    let sockets = sockets.map_err(DrillError::setup("open a WebSocket through the balancer"))?;
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;

    let started = ctx.clock.now();
    let mut took = None;
    for version in 1..=CHANGES {
        sleep((started + CHANGE_INTERVAL * version).since(ctx.clock.now())).await;
        // Each change removes one backend and brings back another.
        let config = fleet.config(version, Some(version as usize % fleet.layout.backends_per_pool));
        if ctx.has(Mechanism::Reload) {
            fleet.reload(&config)?;
        } else {
            fleet.write(&config)?;
            fleet.stop().await?;
            fleet.start_again().await?;
            // One restart shows the effect, and a hundred would take minutes.
            break;
        }
        took = fleet.serves(version, RELOAD_MAX).await.then(|| ctx.clock.now().since(started));
        if took.is_none() {
            break;
        }
    }

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(CHANGES_TIME, Value::seconds(took));
    repeat.record(DROPPED, Value::Measured(sockets.count_dropped().await as f64));
    Ok(conclude(repeat, load.finish().await?, &fleet.layout.pools))
}

/// Configurations that differ from a valid one in one mistake each, from the parser's to those that show only
/// when a port or a file is opened.
fn invalid_configs(taken: SocketAddr, valid: &str) -> Result<Vec<String>, DrillError> {
    let [free] = free_addresses()?;
    let listener = "[[balancer.listener]]\nname = \"extra\"\nlisten";
    let mistakes = [
        "[[balancer.route".to_owned(),
        "[[balancer.route]]\nhost = \"other\"\npool = \"app\"\ntry_timeuot = \"1s\"".to_owned(),
        "[[balancer.route]]\nhost = \"other\"\npool = \"missing\"".to_owned(),
        "[[balancer.route]]\nhost = \"other\"\nbackends = [\"127.0.0.1\"]".to_owned(),
        format!("{listener} = \"{taken}\""),
        format!(
            "{listener} = \"{free}\"\nprotocol = \"https\"\n[[balancer.certificate]]\ncert_file = \"missing.pem\""
        ),
    ];
    Ok(mistakes.iter().map(|mistake| format!("{valid}{mistake}\n")).collect())
}

async fn bad_config(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut fleet = Balanced::start(&ctx, Layout::default()).await?;
    let valid = fleet.config(1, None);
    // A backend's port would be rejected as a loop, before the balancer tries to open it.
    let [taken] = free_addresses()?;
    let _holder = TcpListener::bind(taken).map_err(DrillError::setup("occupy a port"))?;
    let configs = match ctx.has(Mechanism::Validation) {
        true => invalid_configs(taken, &valid)?,
        // Stands for a mistake that validation misses: the route is for the wrong host.
        false => vec![valid.replace("host = \"app\"", "host = \"ap\"")],
    };
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    let (mut applied, mut unreported) = (0u32, 0u32);
    for config in &configs {
        let before = fleet.rejections();
        fleet.reload(config)?;
        let logged = poll(RELOAD_MAX, async || (fleet.rejections() > before).then_some(())).await;
        unreported += u32::from(logged.is_none());
        sleep(ctx.phase(1, 4) / 2).await;
        applied += u32::from(fleet.version().await != Some(0));
    }
    let corrected = ctx.clock.now();
    fleet.reload(&fleet.config(2, None))?;
    let took = fleet.serves(2, RELOAD_MAX).await.then(|| ctx.clock.now().since(corrected));

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(APPLIED, Value::Measured(applied.into()));
    repeat.record(UNREPORTED, Value::Measured(unreported.into()));
    repeat.record(CORRECTED, Value::seconds(took));
    Ok(conclude(repeat, load.finish().await?, &fleet.layout.pools))
}

/// The second upgrade shows that a successor can pass on the sockets that it inherited.
const UPGRADES: usize = 2;

async fn upgrade(ctx: RunContext) -> Result<Repeat, DrillError> {
    // With a service time, requests are in flight at the moment of the handover.
    let mut layout = Layout::default();
    layout.capacity.service_time = Duration::from_millis(20);
    let mut fleet = Balanced::start(&ctx, layout).await?;
    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    let mut times = Vec::new();
    while times.len() < UPGRADES && !times.contains(&None) {
        sleep(ctx.phase(1, 10)).await;
        let started = ctx.clock.now();
        let is_replaced = match ctx.has(Mechanism::Handover) {
            true => fleet.upgrade().await?,
            false => {
                fleet.stop().await?;
                fleet.start_again().await.map(|_| true)?
            }
        };
        times.push(is_replaced.then(|| ctx.clock.now().since(started)));
    }
    sleep(ctx.phase(1, 10)).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(UPGRADE_TIME, Value::longest(times.into_iter()));
    Ok(conclude(repeat, load.finish().await?, &fleet.layout.pools))
}
