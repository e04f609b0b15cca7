//! Evaluates and prints the results of the links benchmark.

use std::time::Duration;

use seawall_testkit::servers::program::Cores;

use super::{Contender, RunSize};
use crate::LabError;
use crate::bench::comparison::Round;
use crate::bench::cpu::CpuTime;
use crate::bench::evaluation::{Verdict, evaluate, pair_up};
use crate::bench::outcome::{median_of, verdict_label};
use crate::bench::targets::{CountTarget, Target};
use crate::bench::wrk::CONNECTIONS;
use crate::bench::{MISS_HINT, Options, Print, cpu, report};

/// A target's line in the summary.
pub(super) struct Finding {
    name: &'static str,
    verdict: Verdict,
    text: String,
}

pub(super) fn header(size: RunSize, options: &Options, cores: Cores, print: Print<'_>) {
    let RunSize { links, visited, history } = size;
    let rounds = options.rounds;
    let seconds = options.duration.as_secs_f64();
    print(&format!(
        "links: Seawall with its defaults against an nginx map of {links} links; one operation is a browser's visit \
         to one of {visited} links, chosen at random"
    ));
    print(&format!(
        "  {rounds} alternating rounds of {seconds} s per side; wrk, 1 thread, {CONNECTIONS} keep-alive connections; {}",
        cores.describe()
    ));
    print(&format!("  then the statistics of a link with {history} clicks in a year"));
    let itself = "our side is replaced by a second copy of the baseline";
    options.print_faults(itself, "an extra proxy hop, counted as ours", print);
}

/// Prints the rounds of both sides, and evaluates them.
pub(super) fn redirects(
    target: &Target,
    ours: &Contender,
    baseline: &Contender,
    options: &Options,
    print: Print<'_>,
) -> Result<Finding, LabError> {
    print(&report::header_row());
    for Contender { side, rounds, .. } in [ours, baseline] {
        print(&report::row(side, rounds)?);
        options.figures.rounds(side.name, rounds);
        let resident = cpu::total_resident_bytes(&side.servers)?;
        options.figures.plain(&format!("{}/memory", side.name), "bytes", [resident as f64]);
    }
    let pairs = pair_up(ours.rounds.iter().map(Round::cost).zip(baseline.rounds.iter().map(Round::cost)));
    let evaluation = evaluate(target, &pairs, options.full);
    options.figures.evaluated("redirects", Some("nginx"), target, &evaluation);
    let text = format!("{} against nginx {}", target.measure.label(), evaluation.describe(target));
    Ok(Finding { name: "redirects", verdict: evaluation.verdict, text })
}

pub(super) fn analytics(clicks: u64, background: CpuTime, cache_misses: u64, print: Print<'_>) {
    print(&format!("  the statistics show {clicks} clicks, one for each redirect since the start"));
    print(&format!(
        "  our rounds include {:.2} s of CPU time between and after them, and {cache_misses} cache misses",
        background.total().as_secs_f64()
    ));
}

impl Finding {
    pub(super) fn memory(target: &CountTarget, peak: u64, options: &Options) -> Finding {
        let text =
            format!("{:.0} MB at the peak, target ≤ {} MB", peak as f64 / 1e6, target.at_most / 1_000_000);
        let verdict = Verdict::of(peak <= target.at_most, options.full);
        options.figures.limited("memory", "bytes", &[peak as f64], target.at_most as f64, verdict);
        Finding { name: "memory", verdict, text }
    }

    pub(super) fn stats(target: &Target, times: &[Duration], options: &Options) -> Finding {
        let median = median_of(times.iter().map(Duration::as_secs_f64));
        let [shown, first, limit] =
            [median, times[0].as_secs_f64(), target.limit].map(|seconds| seconds * 1e3);
        let text =
            format!("a year by day in {shown:.1} ms (the first read {first:.1} ms), target ≤ {limit:.0} ms");
        let verdict = Verdict::of(target.measure.meets(median, target.limit), options.full);
        let millis: Vec<f64> = times.iter().map(|time| time.as_secs_f64() * 1e3).collect();
        options.figures.limited("statistics", "ms", &millis, limit, verdict);
        Finding { name: "statistics", verdict, text }
    }
}

/// Prints a line per target and the overall verdict, which it returns.
pub(super) fn summary(findings: &[Finding], print: Print<'_>) -> Verdict {
    for Finding { name, verdict, text } in findings {
        print(&format!("  {name:<10} {text}: {}", verdict_label(*verdict)));
    }
    let overall = Verdict::overall(&findings.iter().map(|finding| finding.verdict).collect::<Vec<_>>());
    if overall == Verdict::Missed {
        print(MISS_HINT);
    }
    let deciding = findings.iter().filter(|finding| finding.verdict == overall);
    let names: Vec<_> = deciding.map(|finding| finding.name).collect();
    print(&format!("links: {}: {}", verdict_label(overall), names.join(", ")));
    overall
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::targets::Targets;

    #[test]
    fn memory_or_statistics_alone_miss_the_benchmark() {
        let (targets, options) = (Targets::read().unwrap().links, Options::for_test(true));
        for (peak, millis, last_line) in [
            (200_000_000, [500, 90, 100], "links: met: memory, statistics"),
            (200_000_001, [10, 10, 10], "links: MISSED: memory"),
            (1, [10, 101, 101], "links: MISSED: statistics"),
        ] {
            let stats = Finding::stats(&targets.stats, &millis.map(Duration::from_millis), &options);
            let mut last = String::new();
            summary(&[Finding::memory(&targets.memory, peak, &options), stats], &mut |line| {
                last = line.to_owned()
            });
            assert_eq!(last, last_line);
        }
    }
}
