//! Prints the feed report: page rates against their targets, measurements specific to our side, and a
//! one-line summary.

use super::dataset::{Dataset, POSTS_PER_USER};
use super::seawall::SETTINGS;
use super::{CLIENTS, Internals, PAGE_SIZE, PAGES_PER_WRITE, Results, RunSize, WHILE_WRITING};
use crate::bench::evaluation::{self, Evaluation, Verdict};
use crate::bench::outcome::{Outcome, header_row, median_of, pairs, result_row, verdict_label};
use crate::bench::targets::{FeedTargets, Target};
use crate::bench::{MISS_HINT, Options, Print};
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(dataset: &Dataset, options: &Options, size: RunSize, cores: Cores, print: Print<'_>) {
    print(&format!("feed: home feed pages of {PAGE_SIZE} posts, against PostgreSQL alone"));
    print(&format!(
        "  {} alternating rounds of {} s per side; {CLIENTS} clients with one request in flight each; {}",
        options.rounds,
        size.duration.as_secs_f64(),
        cores.describe()
    ));
    print(&format!(
        "  {} users, {} follows; {} readers with a full page; {POSTS_PER_USER} posts per visible author",
        dataset.users,
        dataset.follows.len(),
        dataset.readers.len()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    print(&format!("  ours with {}", settings.join(" ")));
    let itself = "our side is replaced by a second PostgreSQL";
    options.print_faults(itself, "each of our requests is sent twice and counted once", print);
}

/// The evaluations of hits and misses, by name.
type Evaluations = [(&'static str, Evaluation); 2];

/// Prints the rows for hits, misses and the baseline.
pub(super) fn pages(
    targets: &FeedTargets,
    Results { hits, misses, baseline }: &Results,
    (ours, baseline_name): (&str, &str),
    options: &Options,
    print: Print<'_>,
) -> Evaluations {
    print(&header_row(""));
    let evaluations =
        [("hit", &targets.hit, hits), ("miss", &targets.miss, misses)].map(|(name, target, outcomes)| {
            print(&result_row(&format!("{ours}, {name}"), outcomes));
            let evaluation = evaluation::evaluate(target, &pairs(outcomes, baseline), options.full);
            print(&comparison_line(target, &evaluation, outcomes, (baseline_name, baseline)));
            options.figures.evaluated(name, None, target, &evaluation);
            options.figures.outcomes(name, outcomes);
            (name, evaluation)
        });
    print(&result_row(baseline_name, baseline));
    options.figures.outcomes("postgresql", baseline);
    evaluations
}

/// Prints the summary line and returns the overall verdict.
pub(super) fn summary(evaluations: &[(&str, Evaluation)], print: Print<'_>) -> Verdict {
    let verdict =
        Verdict::overall(&Vec::from_iter(evaluations.iter().map(|(_, evaluation)| evaluation.verdict)));
    if verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    let cells =
        Vec::from_iter(evaluations.iter().map(|(name, evaluation)| format!("{name} {}", evaluation.ratio)));
    print(&format!("feed: {}: {}", verdict_label(verdict), cells.join(", ")));
    verdict
}

fn comparison_line(
    target: &Target,
    evaluation: &Evaluation,
    ours: &[Outcome],
    (name, baseline): (&str, &[Outcome]),
) -> String {
    let ratios = pairs(ours, baseline)
        .into_iter()
        .map(|pair| pair.ours.per_cpu_second() / pair.baseline.per_cpu_second());
    format!(
        "    {}: per CPU-second {}; {:.2} × {name}",
        verdict_label(evaluation.verdict),
        evaluation.describe(target),
        median_of(ratios)
    )
}

/// Prints and evaluates the rate of pages while others write, against the rate without writes.
pub(super) fn while_writing(
    targets: &FeedTargets,
    [writing, idle]: &[Vec<Outcome>; 2],
    options: &Options,
    print: Print<'_>,
) -> (&'static str, Evaluation) {
    let pairs = pairs(writing, idle);
    // Also published against the target for cached pages, because users meet that case.
    let absolute = evaluation::evaluate(&targets.hit, &pairs, options.full);
    options.figures.evaluated(WHILE_WRITING, None, &targets.hit, &absolute);
    options.figures.outcomes(WHILE_WRITING, writing);

    let target = &targets.while_writing;
    let share = evaluation::evaluate(target, &pairs, options.full);
    options.figures.evaluated(&format!("{WHILE_WRITING}/share"), Some("no writes"), target, &share);
    print(&header_row(""));
    print(&result_row("seawall feed, hit while writing", writing));
    print(&result_row("  without writes", idle));
    print(&format!("    one write per {PAGES_PER_WRITE} pages, its cost included: 1 post to 4 reactions"));
    print(&format!(
        "    {}: ratio of pages per CPU-second {}",
        verdict_label(share.verdict),
        share.describe(target)
    ));
    (WHILE_WRITING, share)
}

pub(super) fn record_internals(internals: &Internals, options: &Options) {
    let figures = &options.figures;
    let fan_out = internals.fan_out.iter().map(|(_, deliveries, cpu)| *deliveries as f64 / cpu.as_secs_f64());
    figures.plain("fan-out", "per CPU-second", fan_out);
    figures.plain("ranking", "µs", [internals.ranking_micros]);
    figures.plain("memory", "bytes", [internals.feed_bytes]);
}

/// Prints the measurements that have no baseline.
pub(super) fn internals(internals: &Internals, print: Print<'_>) {
    let Internals { feed_bytes, ranking_micros, fan_out } = internals;
    let rates = fan_out.iter().map(|(_, deliveries, cpu)| *deliveries as f64 / cpu.as_secs_f64());
    let (posts, deliveries) =
        fan_out.iter().fold((0, 0), |sum, (posts, deliveries, _)| (sum.0 + posts, sum.1 + deliveries));
    print(&format!(
        "  fan-out: {:.0} deliveries per CPU-second, posting included ({posts} posts, {deliveries} deliveries)",
        median_of(rates)
    ));
    print(&format!(
        "  memory per cached feed: {feed_bytes:.0} bytes; ranking: {ranking_micros:.2} µs of CPU per candidate"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::targets::Targets;

    /// Three rounds of one CPU-second and `pages` pages each.
    fn rounds(pages: u64) -> Vec<Outcome> {
        vec![Outcome::for_test(pages); 3]
    }

    #[test]
    fn missing_either_target_misses_overall() {
        let options = Options::for_test(true);
        for (hits, misses, verdict) in
            [(20_000, 1_000, Verdict::Met), (19_999, 1_000, Verdict::Missed), (20_000, 999, Verdict::Missed)]
        {
            let results = Results { hits: rounds(hits), misses: rounds(misses), baseline: rounds(5_000) };
            let mut lines = Vec::new();
            let targets = Targets::read().unwrap().feed;
            let print = &mut |line: &str| lines.push(line.to_owned());
            let evaluations = pages(&targets, &results, ("ours", "theirs"), &options, print);
            let actual = summary(&evaluations, print);
            assert_eq!(actual, verdict, "{lines:?}");
            assert!(
                lines.last().unwrap().contains(&format!("hit {hits} ({hits} to {hits}), miss {misses} ")),
                "{lines:?}"
            );
        }
    }
}
