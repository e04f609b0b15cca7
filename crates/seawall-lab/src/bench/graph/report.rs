//! Prints the graph report: microbenchmarks against their targets, mixes, stale reads and a one-line summary.

use super::microbench::Microbench;
use super::op::AssocType;
use super::side::{CacheSizes, Side};
use super::{MicrobenchResults, MixResults, RunSize};
use crate::LabError;
use crate::bench::estimate::Estimate;
use crate::bench::evaluation::{self, Evaluation, RoundPair, Verdict};
use crate::bench::outcome::{Outcome, header_row, pairs, result_row, verdict_label};
use crate::bench::targets::{GraphTargets, Target};
use crate::bench::{InjectedFault, MISS_HINT, Options, Print};
use seawall_testkit::servers::memory::Cgroup;
use seawall_testkit::servers::program::Cores;

/// Above this hit rate the cache holds the whole dataset, so the result is not comparable.
const HIT_RATE_MAX: f64 = 0.999;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, size: RunSize, cores: Cores, print: Print<'_>) {
    let RunSize { scale, clients, duration, .. } = size;
    print("graph: objects and associations, against Redis, PostgreSQL, and Redis + PostgreSQL (cache-aside)");
    print(&format!(
        "  {} alternating rounds of {} s per side; {clients} clients with one request in flight each; {}",
        options.rounds,
        duration.as_secs_f64(),
        cores.describe()
    ));
    print(&format!(
        "  microbenchmarks: {} objects of 150 bytes, {} lists of 50 edges ({}); mixes: {} edges, excluding inverses",
        scale.microbench_objects,
        scale.microbench_lists,
        AssocType::Entry.name(),
        scale.edges
    ));
    options.print_faults(
        "our side is replaced by a second Redis and a second PostgreSQL (cache-aside in the mixes)",
        "each of our microbenchmark requests is sent twice and counted once",
        print,
    );
}

/// Prints every microbenchmark and returns their evaluations.
pub(super) fn microbenches(
    targets: &GraphTargets,
    microbenches: &[MicrobenchResults],
    options: &Options,
    print: Print<'_>,
) -> Vec<(Microbench, Evaluation)> {
    print(&header_row(""));
    let mut evaluations = Vec::new();
    for MicrobenchResults { microbench, ours, baseline } in microbenches {
        let target = target_for(targets, *microbench);
        let evaluation = evaluation::evaluate(target, &pairs(ours, baseline), options.full);
        print(&result_row(microbench.name(), ours));
        print(&result_row(microbench.baseline_name(), baseline));
        let id = microbench.name();
        let server = if *microbench == Microbench::Add { "PostgreSQL" } else { "Redis" };
        options.figures.evaluated(id, Some(server), target, &evaluation);
        options.figures.outcomes(&format!("{id}/seawall"), ours);
        options.figures.outcomes(&format!("{id}/baseline"), baseline);
        let label = verdict_label(evaluation.verdict);
        print(&format!("    {label}: ratio of operations per CPU-second {}", evaluation.describe(target)));
        evaluations.push((*microbench, evaluation));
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
    print: Print<'_>,
) -> Result<(), LabError> {
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    print(&format!(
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
    print(&format!("  resident after loading: {}", cells.join(", ")));
    Ok(())
}

pub(super) fn mix(results: &MixResults, sides: &[Side], print: Print<'_>) {
    let MixResults { mix, sides: outcomes, checks } = results;
    print(&format!("{}{:>10}{:>8}{:>16}", header_row(mix.name()), "hit rate", "retries", "stale at +1 s"));
    for ((side, outcomes), (checked, stale)) in sides.iter().zip(outcomes).zip(checks) {
        let rate = hit_rate(outcomes).map_or_else(|| "-".to_owned(), |rate| format!("{:.2} %", rate * 100.0));
        let retries: u64 = outcomes.iter().map(|outcome| outcome.retries).sum();
        let note = hit_rate(outcomes).filter(|rate| *rate >= HIT_RATE_MAX);
        let note = note.map_or("", |_| "  (everything is cached: not comparable)");
        let stale = format!("{stale} of {checked}");
        print(&format!("{}{rate:>10}{retries:>8}{stale:>16}{note}", result_row(side.name, outcomes)));
    }
    let compare_with = |other: usize| {
        let ratio = |pair: RoundPair| pair.ours.per_cpu_second() / pair.baseline.per_cpu_second();
        let ratios: Vec<f64> = pairs(&outcomes[0], &outcomes[other]).into_iter().map(ratio).collect();
        format!("{} × {}", Estimate::of(&ratios), sides[other].name)
    };
    let ratios: Vec<String> = (1..sides.len()).map(compare_with).collect();
    print(&format!("    ours in operations per CPU-second: {}", ratios.join(", ")));
}

pub(super) fn record_mix(results: &MixResults, sides: &[Side], options: &Options) {
    let figures = &options.figures;
    let mix = results.mix.name();
    for ((side, outcomes), (checked, stale)) in sides.iter().zip(&results.sides).zip(&results.checks) {
        let id = format!("{mix}/{}", side.name);
        figures.outcomes(&id, outcomes);
        figures.plain(&format!("{id}/hits"), "%", hit_rate(outcomes).map(|rate| rate * 100.0));
        figures.plain(&format!("{id}/checked"), "reads", [*checked as f64]);
        figures.plain(&format!("{id}/stale"), "reads", [*stale as f64]);
    }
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
pub(super) fn mixes(mixes: &[MixResults], print: Print<'_>) {
    if let Some(first) = mixes.first() {
        let cells: Vec<String> = (0..first.checks.len())
            .map(|side| {
                let (checked, stale) = staleness_totals(mixes, side);
                format!("{stale} of {checked}")
            })
            .collect();
        print(&format!(
            "  stale reads a second after an acknowledged write: ours {}, Redis + PostgreSQL {}, Redis {}, PostgreSQL {}",
            cells[0], cells[1], cells[2], cells[3]
        ));
    }
}

fn staleness_totals(mixes: &[MixResults], side: usize) -> (u64, u64) {
    mixes.iter().map(|mix| mix.checks[side]).fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
}

/// Prints and records each mix's rate and p99 against cache-aside, which is the second side. Returns the verdicts.
fn evaluate_mixes(
    targets: &GraphTargets,
    mixes: &[MixResults],
    options: &Options,
    print: Print<'_>,
) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    for MixResults { mix, sides, .. } in mixes {
        let rate = evaluation::evaluate(&targets.mix, &pairs(&sides[0], &sides[1]), options.full);
        let p99 =
            sides[0].iter().zip(&sides[1]).map(|(ours, theirs)| ours.latency(0.99) / theirs.latency(0.99));
        let p99 = evaluation::evaluate_ratios(&targets.mix_p99, p99.collect(), None, options.full);

        for (suffix, target, evaluation) in [("", &targets.mix, rate), ("/p99", &targets.mix_p99, p99)] {
            let id = format!("{}{suffix}", mix.name());
            let label = verdict_label(evaluation.verdict);
            options.figures.evaluated(&id, None, target, &evaluation);
            print(&format!("  {id} against Redis + PostgreSQL {}: {label}", evaluation.describe(target)));
            verdicts.push(evaluation.verdict);
        }
    }
    verdicts
}

/// Prints the summary line and returns the overall verdict.
pub(super) fn summary(
    targets: &GraphTargets,
    microbenches: &[(Microbench, Evaluation)],
    mixes: &[MixResults],
    options: &Options,
    print: Print<'_>,
) -> Verdict {
    let of_mixes = evaluate_mixes(targets, mixes, options, print);
    let verdicts =
        || microbenches.iter().map(|(_, evaluation)| evaluation.verdict).chain(of_mixes.iter().copied());
    let met = verdicts().filter(|verdict| *verdict == Verdict::Met).count();
    let missed = verdicts().filter(|verdict| *verdict == Verdict::Missed).count();
    let inconclusive = verdicts().find(|verdict| matches!(verdict, Verdict::Inconclusive(_)));
    let (checked, stale) = staleness_totals(mixes, 0);
    let is_stale = stale > targets.stale.at_most && !options.faults.contains(&InjectedFault::Itself);
    let stale_max = targets.stale.at_most as f64;
    options.figures.limited("stale", "reads", &[stale as f64], stale_max, Verdict::of(!is_stale, true));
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
        .map(|(microbench, evaluation)| format!("{} {:.2} ×", microbench.name(), evaluation.ratio.mean))
        .collect();
    if verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    print(&format!(
        "graph: {label}: {met} of {} targets met, {missed} missed; {}; stale reads {stale} of \
             {checked}, target ≤ {}",
        verdicts().count(),
        ratios.join(", "),
        targets.stale.at_most
    ));
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::dataset::Mix;
    use super::*;
    use crate::bench::evaluation::InconclusiveReason;
    use crate::bench::targets::Targets;

    fn render(ours: [u64; 3], stale: u64, full: bool) -> (Verdict, Vec<String>) {
        let targets = Targets::read().unwrap().graph;
        let results = MicrobenchResults {
            microbench: Microbench::Get,
            ours: ours.map(Outcome::for_test).to_vec(),
            baseline: [100_000; 3].map(Outcome::for_test).to_vec(),
        };
        let mixes = [MixResults {
            mix: Mix::LinkBench,
            sides: vec![vec![Outcome::for_test(2); 3], vec![Outcome::for_test(1); 3]],
            checks: vec![(100, stale), (100, 7), (100, 0), (100, 0)],
        }];
        let mut lines = Vec::new();
        let mut print = |line: &str| lines.push(line.to_owned());
        let evaluations = microbenches(&targets, &[results], &Options::for_test(full), &mut print);
        super::mixes(&mixes, &mut print);
        let verdict = summary(&targets, &evaluations, &mixes, &Options::for_test(full), &mut print);
        (verdict, lines)
    }

    #[test]
    fn slow_microbench_or_stale_read_is_a_miss() {
        let (verdict, lines) = render([100_000; 3], 0, true);
        assert_eq!(verdict, Verdict::Met);
        assert_eq!(
            lines.last().unwrap(),
            "graph: met: 3 of 3 targets met, 0 missed; OBJ.GET 1.00 ×; stale reads 0 of 100, target ≤ 0"
        );
        assert!(lines.iter().any(|line| line.contains("Redis + PostgreSQL 7 of 100")), "{lines:?}");
        assert_eq!(render([99_000; 3], 0, true).0, Verdict::Missed);
        assert_eq!(render([100_000; 3], 1, true).0, Verdict::Missed);
        assert_eq!(render([100_000; 3], 1, false).0, Verdict::Missed);
    }

    #[test]
    fn mix_with_a_low_rate_or_a_worse_p99_is_a_miss() {
        let targets = Targets::read().unwrap().graph;
        for (operations, p99, expected) in [
            (160, 1_000_000, Verdict::Met),
            (140, 1_000_000, Verdict::Missed),
            (160, 1_100_000, Verdict::Missed),
        ] {
            let ours = Outcome { latencies: vec![p99], ..Outcome::for_test(operations) };
            let sides = vec![vec![ours; 3], vec![Outcome::for_test(100); 3]];
            let mixes = [MixResults { mix: Mix::LinkBench, sides, checks: vec![(1, 0)] }];
            assert_eq!(summary(&targets, &[], &mixes, &Options::for_test(true), &mut |_| {}), expected);
        }
    }

    #[test]
    fn noisy_rounds_and_smoke_runs_give_no_verdict() {
        let (verdict, lines) = render([100_000, 120_000, 150_000], 0, true);
        assert_eq!(verdict, Verdict::Inconclusive(InconclusiveReason::NearTarget));
        assert!(lines.last().unwrap().starts_with("graph: INCONCLUSIVE: 2 of 3"), "{lines:?}");
        let (verdict, lines) = render([50_000; 3], 0, false);
        assert_eq!(verdict, Verdict::NotEvaluated);
        assert!(lines.last().unwrap().starts_with("graph: not evaluated (smoke): "), "{lines:?}");
    }

    #[test]
    fn hit_rate_covers_all_rounds() {
        let with_stats = |hits| Outcome { cache_stats: hits, ..Outcome::for_test(1) };
        assert_eq!(hit_rate(&[with_stats(Some((90, 10))), with_stats(Some((0, 100)))]), Some(0.45));
        assert_eq!(hit_rate(&[with_stats(None)]), None);
    }
}
