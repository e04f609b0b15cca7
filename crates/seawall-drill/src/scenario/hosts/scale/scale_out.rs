//! Drill: chat, the graph and the feed each grow from one process to four under a constant load, and shrink to three.
//!
//! The hosts share the machine's cores, so the drill measures CPU time, not throughput.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::chat::{Guilds, MEMBERS, Sessions};
use super::feed::{Posting, Reading, Users};
use super::graph::{GraphMix, create_objects};
use super::pacer::Pacer;
use super::site::{APPS, Site};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const FAILED: &str = "failed requests";
const MOVED: &str = "ranges moved, 3 to 4: off 25 %";
const BUSIEST: &str = "busiest of 4 processes";
/// For each system: the growth; then CPU per operation on one process, on four, in the database then, and on one
/// process with the load that each of the four gets.
const MEASURES: [[&str; 5]; 3] = [
    [
        "chat: CPU growth",
        "chat: 1 process",
        "chat: 4 processes",
        "chat: PostgreSQL",
        "chat: 1 process, 1/4 load",
    ],
    [
        "graph: CPU growth",
        "graph: 1 process",
        "graph: 4 processes",
        "graph: PostgreSQL",
        "graph: 1 process, 1/4 load",
    ],
    [
        "feed: CPU growth",
        "feed: 1 process",
        "feed: 4 processes",
        "feed: PostgreSQL",
        "feed: 1 process, 1/4 load",
    ],
];
/// In percent.
const BUSIEST_MAX: f64 = 32.0;
const GUILDS: usize = 100;
const MESSAGES_PER_SECOND: f64 = 400.0;
const OBJECTS: usize = 2_000;
const GRAPH_WORKERS: usize = 64;
const GRAPH_PER_SECOND: f64 = 4_000.0;
const AUTHORS: usize = 100;
const READERS: usize = 400;
const POSTS_PER_SECOND: f64 = 10.0;
const PAGES_PER_SECOND: f64 = 1_000.0;

const fn growth(system: usize) -> Target {
    Target::at_most(MEASURES[system][0], 1.5, "times", "of all processes' CPU per operation, from 1 to 4")
}

const fn cpu(system: usize, measure: usize) -> Target {
    Target::informational(MEASURES[system][measure], "µs", "CPU per operation")
}

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "scale-out",
    title: "chat, the graph and the feed each grow from one host to four under load, and one host drains",
    promise: "no request fails; a quarter of the ranges and of the work moves to the fourth host",
    targets: &[
        Target::at_most(FAILED, 0.0, "requests", "requests wait while a range moves"),
        Target::at_most(MOVED, 5.0, "points", "only the new process's share moves"),
        Target::at_most(BUSIEST, BUSIEST_MAX, "%", "of the CPU time; an even share is 25 %"),
        growth(0),
        growth(1),
        growth(2),
        cpu(0, 1),
        cpu(0, 2),
        cpu(0, 3),
        cpu(0, 4),
        cpu(1, 1),
        cpu(1, 2),
        cpu(1, 3),
        cpu(1, 4),
        cpu(2, 1),
        cpu(2, 2),
        cpu(2, 3),
        cpu(2, 4),
    ],
    controls: &[
        NegativeControl { control: Control::Failpoint("no-handover"), breaks: &[FAILED] },
        NegativeControl { control: Control::Without(Mechanism::Balancing), breaks: &[BUSIEST] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { super::run(&ctx, &SCENARIO, script) }),
};

/// The worst values of all systems.
#[derive(Default)]
struct Totals {
    failed: u64,
    moved: f64,
    busiest: f64,
}

async fn script(site: &mut Site<'_>) -> Result<(), DrillError> {
    let mut totals = Totals::default();
    site.launch(&["chat"], 1, &[]).await?;
    let guilds = Guilds::create(&site.direct(0), GUILDS).await?;
    let load = |site: &Site<'_>, share: f64| {
        vec![site.start_load(guilds.clone(), GUILDS, MESSAGES_PER_SECOND * share)]
    };
    grow(site, &load, Some(&guilds), MEASURES[0], &mut totals).await?;
    if conclude_control(site, &totals) {
        return Ok(());
    }

    site.launch(&["graph"], 1, &[]).await?;
    let mix =
        Arc::new(GraphMix { ids: create_objects(&site.direct(0), OBJECTS).await?, seed: site.ctx.seed });
    let load = |site: &Site<'_>, share: f64| {
        vec![site.start_load(mix.clone(), GRAPH_WORKERS, GRAPH_PER_SECOND * share)]
    };
    grow(site, &load, None, MEASURES[1], &mut totals).await?;
    if conclude_control(site, &totals) {
        return Ok(());
    }

    site.launch(&["feed"], 1, &["graph"]).await?;
    let users = Users::create(&site.direct(0), site.ctx.clock.clone(), AUTHORS, READERS, "").await?;
    let posting = site.start_load(Arc::new(Posting(users.clone())), AUTHORS, POSTS_PER_SECOND * 10.0);
    // Fills the pages, so that they are as long in both measurements.
    sleep(Duration::from_secs(10)).await;
    posting.stop(|line| site.note(line)).await;
    let load = |site: &Site<'_>, share: f64| {
        let posting = site.start_load(Arc::new(Posting(users.clone())), AUTHORS, POSTS_PER_SECOND * share);
        vec![posting, site.start_load(Arc::new(Reading(users.clone())), READERS, PAGES_PER_SECOND * share)]
    };
    grow(site, &load, None, MEASURES[2], &mut totals).await?;

    site.count(FAILED, totals.failed);
    site.record(MOVED, Value::Measured(totals.moved));
    site.record(BUSIEST, Value::Measured(totals.busiest));
    Ok(())
}

/// If a negative control has missed its target, records that and returns true.
fn conclude_control(site: &mut Site<'_>, totals: &Totals) -> bool {
    if site.ctx.options.failpoint.is_some() && totals.failed > 0 {
        site.count(FAILED, totals.failed);
        return true;
    }
    if site.ctx.options.without.contains(&Mechanism::Balancing) && totals.busiest > BUSIEST_MAX {
        site.record(BUSIEST, Value::Measured(totals.busiest));
        return true;
    }
    false
}

async fn grow(
    site: &mut Site<'_>,
    load: &dyn Fn(&Site<'_>, f64) -> Vec<Pacer>,
    guilds: Option<&Guilds>,
    measures: [&str; 5],
    totals: &mut Totals,
) -> Result<(), DrillError> {
    let mut sessions = connect(site, guilds).await?;
    let pacers = load(site, 1.0);
    let (one, _) = cpu_per_operation(site, &pacers).await;
    drop(pacers);
    let (quarter, _) = cpu_per_operation(site, &load(site, 1.0 / APPS as f64)).await;
    let pacers = load(site, 1.0);
    let mut owners = Vec::new();
    for app in 1..APPS {
        site.start(app)?;
        owners.push(site.settle().await?);
    }
    let (three, four) = (&owners[APPS - 3], &owners[APPS - 2]);
    let moved = 100.0 * three.iter().zip(four).filter(|(a, b)| a != b).count() as f64 / four.len() as f64;
    // Open sessions stay on their gateway. Only new ones reach the new hosts.
    drop(sessions);
    sessions = connect(site, guilds).await?;
    let (each, database) = cpu_per_operation(site, &pacers).await;
    site.stop(APPS - 1).await?;
    site.settle().await?;
    for pacer in pacers {
        totals.failed += pacer.stop(|line| site.note(line)).await;
    }
    drop(sessions);

    let total: f64 = each.iter().sum();
    let shares: Vec<f64> = each.iter().map(|cpu| 100.0 * cpu / total).collect();
    site.note(&format!("{}: {moved:.1} % of the ranges moved; CPU shares {shares:.1?} %", site.system()));
    totals.moved = totals.moved.max((moved - 25.0).abs());
    totals.busiest = shares.into_iter().fold(totals.busiest, f64::max);
    for (measure, value) in measures.into_iter().zip([total / one[0], one[0], total, database, quarter[0]]) {
        site.record(measure, Value::Measured(value));
    }
    Ok(())
}

async fn connect(site: &Site<'_>, guilds: Option<&Guilds>) -> Result<Option<Sessions>, DrillError> {
    match guilds {
        Some(guilds) => guilds.connect(site.ctx, site.balanced(), 0..MEMBERS, None).await.map(Some),
        None => Ok(None),
    }
}

/// In microseconds, for each running process and for the database.
async fn cpu_per_operation(site: &Site<'_>, pacers: &[Pacer]) -> (Vec<f64>, f64) {
    let hosts: Vec<_> = site.running().into_iter().map(|app| site.app(app)).chain([site.db()]).collect();
    let sample = || {
        (
            Vec::from_iter(hosts.iter().map(|host| host.cpu_time())),
            pacers.iter().map(Pacer::succeeded).sum::<u64>(),
        )
    };
    // Time for the caches to fill.
    sleep(Duration::from_secs(site.pick(8, 20))).await;
    let (cpu_before, before) = sample();
    sleep(Duration::from_secs(site.pick(6, 20))).await;
    let (cpu_after, after) = sample();
    let per_operation = |(a, b): (&Duration, Duration)| {
        a.saturating_sub(b).as_secs_f64() * 1e6 / (after - before).max(1) as f64
    };
    let mut each: Vec<f64> = cpu_after.iter().zip(cpu_before).map(per_operation).collect();
    let database = each.pop().unwrap_or_default();
    (each, database)
}
