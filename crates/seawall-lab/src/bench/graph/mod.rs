//! Graph benchmark, against Redis, PostgreSQL, and Redis as a cache for PostgreSQL.
//!
//! ```text
//! dataset.rs         the initial data, generated from one seed
//! taobench.rs        TAOBench workloads A and O
//! linkbench.rs       the LinkBench workload
//! distributions.rs   random distributions for the workloads
//! op.rs              operations and the schema
//! microbench.rs      single-operation benchmarks
//! side.rs            starts and loads each measured system
//! seawall.rs, redis.rs, postgres.rs, cache_aside.rs   their clients
//! rounds.rs          runs one round
//! readers.rs         load generator for the read microbenchmarks
//! staleness.rs       detects stale reads one second after a write
//! report.rs          prints the results
//! ```
//!
//! # Microbenchmarks and mixes
//!
//! A microbenchmark repeats one operation, served from memory except for the durable write, and has a target.
//! A mix is a realistic workload with caches too small for the dataset. Its targets are that none of our
//! reads is stale, and that we take less CPU time than cache-aside and have no worse p99 latency.
//!
//! # Validating the benchmark
//!
//! [`InjectedFault::Itself`] replaces our side with a second Redis and a second PostgreSQL, so every
//! microbenchmark's ratio must be 1. In the mixes it uses a second cache-aside pair, whose stale reads are
//! reported but not counted as a miss. [`InjectedFault::SlowServer`] sends each of our microbenchmark
//! requests twice and counts it once, so targets that were met must be missed.

mod cache_aside;
mod dataset;
mod distributions;
pub(super) mod linkbench;
mod microbench;
mod op;
mod postgres;
mod readers;
mod redis;
mod report;
mod rounds;
mod seawall;
mod side;
mod staleness;
mod taobench;

use std::time::Duration;

use seawall_net::clock::SystemClock;

use super::evaluation::Verdict;
use super::outcome::Outcome;
use super::targets::GraphTargets;
use super::{InjectedFault, Options, Print, transport};
use crate::LabError;
use crate::bench::schedule::turns;
use dataset::{Dataset, Mix, Scale};
use microbench::Microbench;
use rounds::RoundContext;
use seawall_testkit::servers::memory::Cgroup;
use seawall_testkit::servers::program::Cores;
use side::{CacheSizes, Limits, Side, SideKind};
use staleness::StalenessTracker;

/// Alternating slices per microbenchmark round, so that a noisy neighbour lasting a fifth of a second slows
/// both sides.
const SLICES: u32 = 10;
/// Longer than the second after which a write is read back, so that staleness is also checked under load.
const WARM_UP_ROUND: Duration = Duration::from_secs(2);

/// Dataset size, concurrency, cache sizes and round duration.
#[derive(Debug, Clone, Copy)]
struct RunSize {
    scale: Scale,
    clients: usize,
    memory: CacheSizes,
    duration: Duration,
    /// Unmeasured rounds per mix, to fill the caches.
    warm_up: u32,
}

/// A side's memory allowance beyond its caches: the database's own memory and the kernel's page cache for its
/// files.
const NON_CACHE_MEMORY: u64 = 512 << 20;
const MIB: u64 = 1 << 20;

impl RunSize {
    fn from_options(options: &Options) -> RunSize {
        let duration = options.duration;
        let memory = |follower, leader, mib| CacheSizes { follower, leader, bytes: mib * MIB };
        if !options.full {
            let scale = Scale { edges: 400, microbench_objects: 200, microbench_lists: 10 };
            let memory = memory("3MiB", "1MiB", 4);
            return RunSize { scale, clients: 8, memory, duration: Duration::from_millis(100), warm_up: 0 };
        }
        if options.quick {
            let scale = Scale { edges: 100_000, microbench_objects: 10_000, microbench_lists: 200 };
            let memory = memory("6MiB", "2MiB", 8);
            return RunSize { scale, clients: 64, memory, duration, warm_up: 1 };
        }
        let scale = Scale { edges: 1_000_000, microbench_objects: 100_000, microbench_lists: 2_000 };
        RunSize { scale, clients: 64, memory: memory("48MiB", "16MiB", 64), duration, warm_up: 2 }
    }
}

/// Both sides' rounds of one microbenchmark.
#[derive(Debug)]
struct MicrobenchResults {
    microbench: Microbench,
    ours: Vec<Outcome>,
    baseline: Vec<Outcome>,
}

/// Rounds of one mix, by side.
#[derive(Debug)]
struct MixResults {
    mix: Mix,
    sides: Vec<Vec<Outcome>>,
    /// Checked and stale reads, by side.
    checks: Vec<(u64, u64)>,
}

pub(super) fn rows() -> Vec<String> {
    Microbench::ALL
        .map(Microbench::name)
        .into_iter()
        .chain(Mix::ALL.map(Mix::name))
        .map(str::to_owned)
        .collect()
}

pub(super) async fn run(
    targets: &GraphTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let size = RunSize::from_options(options);
    report::header(options, size, cores, print);
    let dataset = Dataset::generate(size.scale);
    let microbenches = run_microbenches(&dataset, size, options, cores).await?;
    let evaluations = report::microbenches(targets, &microbenches, options, print);
    let mixes = run_mixes(&dataset, size, options, cores, print).await?;
    report::mixes(&mixes, print);
    Ok(report::summary(targets, &evaluations, &mixes, options, print))
}

async fn run_microbenches(
    dataset: &Dataset,
    size: RunSize,
    options: &Options,
    cores: Cores,
) -> Result<Vec<MicrobenchResults>, LabError> {
    let selected =
        Vec::from_iter(Microbench::ALL.into_iter().filter(|row| options.only.includes(row.name())));
    if selected.is_empty() {
        return Ok(Vec::new());
    }

    let seed_data = dataset::microbench_data(size.scale);
    let environment = (options, cores);
    let start = |kind| Side::start(kind, Limits::default(), &seed_data, size.clients, environment);
    let mut redis = start(SideKind::Redis).await?;
    let mut postgres = start(SideKind::Postgres).await?;
    // Our side is one server for all microbenchmarks, or a second copy of each baseline.
    let (mut ours, mut second) = if options.injects(InjectedFault::Itself) {
        let second = start(SideKind::Postgres).await?.into_ours("second PostgreSQL", options);
        (start(SideKind::Redis).await?.into_ours("second Redis", options), Some(second))
    } else {
        (start(SideKind::Ours).await?.into_ours(SideKind::Ours.name(), options), None)
    };
    ours.warm_cache(&seed_data).await?;
    let clock = SystemClock::new();
    let mut all_results = Vec::new();
    for microbench in selected {
        let mut results = MicrobenchResults { microbench, ours: Vec::new(), baseline: Vec::new() };
        let is_write = microbench == Microbench::Add;
        let baseline = if is_write { &mut postgres } else { &mut redis };
        let ours = match &mut second {
            Some(second) if is_write => second,
            _ => &mut ours,
        };
        for round in 0..options.rounds + u32::from(options.full) {
            let (mut our_round, mut baseline_round) = (Outcome::default(), Outcome::default());
            for slice in 0..SLICES {
                let seed = u64::from(round * SLICES + slice);
                let context = RoundContext { clock: &clock, duration: size.duration / SLICES, seed };
                our_round = our_round
                    .merge(rounds::run_microbench(ours, microbench, size.scale, dataset, &context).await?);
                baseline_round = baseline_round.merge(
                    rounds::run_microbench(baseline, microbench, size.scale, dataset, &context).await?,
                );
            }
            // In a full run, the first round is a warm-up.
            if round > 0 || !options.full {
                results.ours.push(our_round);
                results.baseline.push(baseline_round);
            }
        }
        all_results.push(results);
    }
    Ok(all_results)
}

async fn run_mixes(
    dataset: &Dataset,
    size: RunSize,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Vec<MixResults>, LabError> {
    let selected =
        Vec::from_iter(Mix::ALL.into_iter().enumerate().filter(|(_, mix)| options.only.includes(mix.name())));
    if selected.is_empty() {
        return Ok(Vec::new());
    }

    let limit = size.memory.bytes + NON_CACHE_MEMORY;
    let cgroups = [SideKind::Ours, SideKind::CacheAside]
        .map(|kind| Cgroup::create(&format!("{kind:?}").to_lowercase(), limit));
    let has_cgroups = cgroups.iter().all(Option::is_some);
    let [ours, cache_aside] =
        cgroups.each_ref().map(|cgroup| cgroup.as_ref().map(Cgroup::dir).filter(|_| has_cgroups));
    let memory = Some(size.memory);
    let first = if options.injects(InjectedFault::Itself) { SideKind::CacheAside } else { SideKind::Ours };
    let configs = [
        (first, Limits { cache: memory, cgroup: ours }),
        (SideKind::CacheAside, Limits { cache: memory, cgroup: cache_aside }),
        (SideKind::Redis, Limits::default()),
        (SideKind::Postgres, Limits::default()),
    ];
    let mut sides = Vec::new();
    for (kind, limits) in configs {
        sides.push(Side::start(kind, limits, &dataset.seed_data, size.clients, (options, cores)).await?);
    }
    if first == SideKind::CacheAside {
        sides[0].name = "second Redis + PostgreSQL";
    }
    report::memory(&sides, &cgroups, (size.memory, limit), print)?;
    let clock = SystemClock::new();
    let mut trackers: Vec<StalenessTracker> = sides.iter().map(|_| StalenessTracker::default()).collect();
    let mut all_results = Vec::new();
    for (index, mix) in selected {
        let mut results = MixResults { mix, sides: vec![Vec::new(); sides.len()], checks: Vec::new() };
        let before: Vec<_> = trackers.iter().map(|tracker| (tracker.checked, tracker.stale)).collect();
        for round in 0..options.rounds + size.warm_up {
            let seed = 1_000 * (index as u64 + 1) + u64::from(round);
            let duration = if round < size.warm_up { WARM_UP_ROUND } else { size.duration };
            let context = RoundContext { clock: &clock, duration, seed };
            for (i, side) in turns(round, sides.iter_mut().enumerate()) {
                let outcome = rounds::run_mix(side, mix, dataset, &mut trackers[i], &context).await?;
                if round >= size.warm_up {
                    results.sides[i].push(outcome);
                }
            }
            for (side, tracker) in sides.iter_mut().zip(&mut trackers) {
                rounds::finish_checks(side, tracker, &clock).await?;
            }
        }
        results.checks = trackers
            .iter()
            .zip(before)
            .map(|(tracker, (checked, stale))| (tracker.checked - checked, tracker.stale - stale))
            .collect();
        report::mix(&results, &sides, print);
        report::record_mix(&results, &sides, options);
        all_results.push(results);
    }
    // Stop the servers before removing their cgroups.
    drop(sides);
    Ok(all_results)
}
