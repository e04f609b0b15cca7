//! Prints the graph report: microbenchmarks against their targets, mixes, stale reads and a one-line summary.

use super::microbench::Microbench;
use super::op::AssocType;
use super::side::{CacheSizes, Side};
use super::{MicrobenchResults, MixResults, RunSize};
use crate::LabError;
use crate::bench::evaluation::{self, Evaluation, RoundPair, SPREAD_MAX, Verdict, median};
use crate::bench::outcome::{Outcome, header_row, result_row, verdict_label};
use crate::bench::targets::{GraphTargets, Target};
use crate::bench::{InjectedFault, Options};
use seawall_testkit::servers::memory::Cgroup;
use seawall_testkit::servers::program::Cores;

/// Above this hit rate the cache holds the whole dataset, so the result is not comparable.
const HIT_RATE_MAX: f64 = 0.999;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, size: RunSize, cores: Cores, print: &mut dyn FnMut(String)) {
    let RunSize { scale, clients, duration, .. } = size;
    print(
        "graph: objects and associations, against Redis, PostgreSQL, and Redis + PostgreSQL (cache-aside)"
            .to_owned(),
    );
    print(format!(
        "  {} alternating rounds of {} s per side; {clients} clients with one request in flight each; {}",
        options.rounds,
        duration.as_secs_f64(),
        cores.describe()
    ));
    print(format!(
        "  microbenchmarks: {} objects of 150 bytes, {} lists of 50 edges ({}); mixes: {} edges, excluding inverses",
        scale.microbench_objects,
        scale.microbench_lists,
        AssocType::Entry.name(),
        scale.edges
    ));
    for fault in &options.faults {
        print(match fault {
            InjectedFault::Itself => "  injected: our side is replaced by a second Redis and a second PostgreSQL (cache-aside in the mixes)",
            InjectedFault::SlowServer => "  injected: each of our microbenchmark requests is sent twice and counted once",
            InjectedFault::SlowBreaker => "  injected: nothing; slow-breaker applies only to the policy benchmark",
        }
        .to_owned());
    }
}

/// Prints every microbenchmark and returns their evaluations.
pub(super) fn microbenches(
    targets: &GraphTargets,
    microbenches: &[MicrobenchResults],
    options: &Options,
    print: &mut dyn FnMut(String),
) -> Vec<(Microbench, Evaluation)> {
    print(header_row(""));
    let evaluate_one = |MicrobenchResults { microbench, ours, baseline }: &MicrobenchResults| {
        let target = target_for(targets, *microbench);
        let pairs: Vec<RoundPair> = ours
            .iter()
            .zip(baseline)
            .map(|(ours, baseline)| RoundPair { ours: ours.cost(), baseline: baseline.cost() })
            .collect();
        (*microbench, evaluation::evaluate(target, &pairs, options.full))
    };
    let evaluations: Vec<_> = microbenches.iter().map(evaluate_one).collect();
    for (MicrobenchResults { microbench, ours, baseline }, (_, evaluation)) in
        microbenches.iter().zip(&evaluations)
    {
        print(result_row(microbench.name(), ours));
        print(result_row(microbench.baseline_name(), baseline));
        let Target { limit, goal, .. } = target_for(targets, *microbench);
        let ratios: Vec<String> = evaluation.ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
        print(format!(
            "    {}: {:.2} × in operations per CPU-second, target ≥ {limit:.2}{}, spread {:.1} %; by round: {}",
            verdict_label(evaluation.verdict),
            evaluation.ratio,
            goal.map(|goal| format!(", goal {goal:.2}")).unwrap_or_default(),
            evaluation.spread * 100.0,
            ratios.join(" ")
        ));
    }
    evaluations
}

fn target_for(targets: &GraphTargets, microbench: Microbench) -> &Target {
    match microbench {
        Microbench::Get => &targets.get,
        Microbench::Range => &targets.range,
        Microbench::RangeData => &targets.range_data,
        Microbench::Pipeline | Microbench::MultiGet => &targets.multi_get,
        Microbench::Add => &targets.add,
    }
}

/// Prints the memory limits and each side's resident memory.
pub(super) fn memory(
    sides: &[Side],
    cgroups: &[Option<Cgroup>; 2],
    (memory, limit): (CacheSizes, u64),
    print: &mut dyn FnMut(String),
) -> Result<(), LabError> {
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    print(format!(
        "  caches: ours {} follower and {} leader, Redis + PostgreSQL maxmemory {:.0} MiB (allkeys-lru); {}",
        memory.follower,
        memory.leader,
        mib(memory.bytes),
        if cgroups.iter().all(Option::is_some) {
            format!("a cgroup limits each of the two sides to {:.0} MiB, including page cache", mib(limit))
        } else {
            "total memory is NOT limited: cannot create a cgroup on this machine".to_owned()
        }
    ));
    let mut cells = Vec::new();
    for side in sides {
        cells.push(format!("{} {:.0} MiB", side.name, mib(side.resident_bytes()?)));
    }
    print(format!("  resident after loading: {}", cells.join(", ")));
    Ok(())
}

/// Prints the results of one mix.
pub(super) fn mix(
    results: &MixResults,
    sides: &[Side],
    print: &mut dyn FnMut(String),
) -> Result<(), LabError> {
    let MixResults { mix, sides: outcomes, checks } = results;
    print(format!("{}{:>10}{:>8}{:>16}", header_row(mix.name()), "hit rate", "retries", "stale at +1 s"));
    for ((side, outcomes), (checked, stale)) in sides.iter().zip(outcomes).zip(checks) {
        let rate = hit_rate(outcomes).map_or_else(|| "-".to_owned(), |rate| format!("{:.2} %", rate * 100.0));
        let retries: u64 = outcomes.iter().map(|outcome| outcome.retries).sum();
        let note = hit_rate(outcomes).filter(|rate| *rate >= HIT_RATE_MAX);
        let note = note.map_or("", |_| "  (everything is cached: not comparable)");
        let stale = format!("{stale} of {checked}");
        print(format!("{}{rate:>10}{retries:>8}{stale:>16}{note}", result_row(side.name, outcomes)));
    }
    let compare_with = |other: usize| {
        let per_second = |outcomes: &[Outcome]| -> Vec<f64> {
            outcomes.iter().map(|outcome| outcome.cost().per_cpu_second()).collect()
        };
        let mut ratios: Vec<f64> = per_second(&outcomes[0])
            .into_iter()
            .zip(per_second(&outcomes[other]))
            .map(|(ours, baseline)| ours / baseline)
            .collect();
        ratios.sort_by(f64::total_cmp);
        let spread = (ratios[ratios.len() - 1] - ratios[0]) / median(&ratios);
        let caveat = if spread > SPREAD_MAX { ", INCONCLUSIVE" } else { "" };
        format!("{:.2} × {} (spread {:.0} %{caveat})", median(&ratios), sides[other].name, spread * 100.0)
    };
    let ratios: Vec<String> = (1..sides.len()).map(compare_with).collect();
    print(format!("    ours in operations per CPU-second: {}", ratios.join(", ")));
    Ok(())
}

fn hit_rate(outcomes: &[Outcome]) -> Option<f64> {
    let sums =
        outcomes.iter().map(|outcome| outcome.cache_stats).try_fold((0, 0), |(hits, misses), stats| {
            let (more_hits, more_misses) = stats?;
            Some((hits + more_hits, misses + more_misses))
        });
    sums.filter(|(hits, misses)| hits + misses > 0).map(|(hits, misses)| hits as f64 / (hits + misses) as f64)
}

/// Prints the stale reads of all mixes combined.
pub(super) fn mixes(mixes: &[MixResults], print: &mut dyn FnMut(String)) {
    if let Some(first) = mixes.first() {
        let cells: Vec<String> = (0..first.checks.len())
            .map(|side| {
                let (checked, stale) = staleness_totals(mixes, side);
                format!("{stale} of {checked}")
            })
            .collect();
        print(format!(
            "  stale reads a second after an acknowledged write: ours {}, Redis + PostgreSQL {}, Redis {}, PostgreSQL {}",
            cells[0], cells[1], cells[2], cells[3]
        ));
    }
}

fn staleness_totals(mixes: &[MixResults], side: usize) -> (u64, u64) {
    mixes.iter().map(|mix| mix.checks[side]).fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
}

/// Prints the summary line and returns the overall verdict.
pub(super) fn summary(
    targets: &GraphTargets,
    microbenches: &[(Microbench, Evaluation)],
    mixes: &[MixResults],
    options: &Options,
    print: &mut dyn FnMut(String),
) -> Verdict {
    let count = |predicate: &dyn Fn(Verdict) -> bool| {
        microbenches.iter().filter(|(_, evaluation)| predicate(evaluation.verdict)).count()
    };
    let met = count(&|verdict| verdict == Verdict::Met);
    let missed = count(&|verdict| verdict == Verdict::Missed);
    let inconclusive = microbenches
        .iter()
        .map(|(_, evaluation)| evaluation.verdict)
        .find(|v| matches!(v, Verdict::Inconclusive(_)));
    let (checked, stale) = staleness_totals(mixes, 0);
    let is_stale = stale > targets.stale.at_most && !options.faults.contains(&InjectedFault::Itself);
    let verdict = match inconclusive {
        // A stale read is a failure even in a smoke run.
        _ if is_stale => Verdict::Missed,
        _ if !options.full => Verdict::NotEvaluated,
        _ if missed > 0 => Verdict::Missed,
        Some(inconclusive) => inconclusive,
        None => Verdict::Met,
    };
    let label = match verdict {
        Verdict::Inconclusive(_) => "INCONCLUSIVE",
        other => verdict_label(other),
    };
    let ratios: Vec<String> = microbenches
        .iter()
        .map(|(microbench, evaluation)| format!("{} {:.2} ×", microbench.name(), evaluation.ratio))
        .collect();
    if verdict == Verdict::Missed {
        print("  see crates/seawall-lab/targets.toml for the targets' rationale and docs/benchmarks.md for known misses"
            .to_owned());
    }
    print(format!(
        "graph: {label}: {met} of {} targets met, {missed} missed; {}; stale reads {stale} of \
             {checked}, target ≤ {}",
        microbenches.len(),
        ratios.join(", "),
        targets.stale.at_most
    ));
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::dataset::Mix;
    use super::*;
    use crate::bench::cpu::CpuTime;
    use crate::bench::evaluation::InconclusiveReason;
    use crate::bench::targets::Targets;

    fn options(full: bool) -> Options {
        Options { seawall: "none".into(), rounds: 3, seconds: 1, full, quick: false, faults: Vec::new() }
    }

    /// One CPU-second with the given number of operations.
    fn outcome(operations: u64) -> Outcome {
        let second = Duration::from_secs(1);
        let cpu = CpuTime { user: second, system: Duration::ZERO };
        Outcome { operations, elapsed: second, cpu, latencies: vec![1_000_000], ..Outcome::default() }
    }

    fn render(ours: [u64; 3], stale: u64, full: bool) -> (Verdict, Vec<String>) {
        let targets = Targets::read().unwrap().graph;
        let results = MicrobenchResults {
            microbench: Microbench::Get,
            ours: ours.map(outcome).to_vec(),
            baseline: [100_000; 3].map(outcome).to_vec(),
        };
        let mixes = [MixResults {
            mix: Mix::LinkBench,
            sides: Vec::new(),
            checks: vec![(100, stale), (100, 7), (100, 0), (100, 0)],
        }];
        let mut lines = Vec::new();
        let mut print = |line: String| lines.push(line);
        let evaluations = microbenches(&targets, &[results], &options(full), &mut print);
        super::mixes(&mixes, &mut print);
        let verdict = summary(&targets, &evaluations, &mixes, &options(full), &mut print);
        (verdict, lines)
    }

    #[test]
    fn slow_microbench_or_stale_read_is_a_miss() {
        let (verdict, lines) = render([100_000; 3], 0, true);
        assert_eq!(verdict, Verdict::Met);
        assert_eq!(
            lines.last().unwrap(),
            "graph: met: 1 of 1 targets met, 0 missed; OBJ.GET 1.00 ×; stale reads 0 of 100, target ≤ 0"
        );
        assert!(lines.iter().any(|line| line.contains("Redis + PostgreSQL 7 of 100")), "{lines:?}");
        assert_eq!(render([99_000; 3], 0, true).0, Verdict::Missed);
        assert_eq!(render([100_000; 3], 1, true).0, Verdict::Missed);
        assert_eq!(render([100_000; 3], 1, false).0, Verdict::Missed);
    }

    #[test]
    fn noisy_rounds_and_smoke_runs_give_no_verdict() {
        let (verdict, lines) = render([100_000, 120_000, 150_000], 0, true);
        assert_eq!(verdict, Verdict::Inconclusive(InconclusiveReason::Spread));
        assert!(lines.last().unwrap().starts_with("graph: INCONCLUSIVE: 0 of 1"), "{lines:?}");
        let (verdict, lines) = render([50_000; 3], 0, false);
        assert_eq!(verdict, Verdict::NotEvaluated);
        assert!(lines.last().unwrap().starts_with("graph: not evaluated (smoke): "), "{lines:?}");
    }

    #[test]
    fn hit_rate_covers_all_rounds() {
        let with_stats = |hits| Outcome { cache_stats: hits, ..outcome(1) };
        assert_eq!(hit_rate(&[with_stats(Some((90, 10))), with_stats(Some((0, 100)))]), Some(0.45));
        assert_eq!(hit_rate(&[with_stats(None)]), None);
    }
}
