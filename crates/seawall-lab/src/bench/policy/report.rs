//! Prints the policy report: the floor, the two comparison tables and a one-line summary.

use std::time::Duration;

use super::burst::Round;
use super::comparison::{Check, CheckKind, Comparison, Floor, SubjectId, Threads, nanos_per_call};
use crate::bench::evaluation::{Evaluation, InconclusiveReason, Verdict};
use crate::bench::figures::Figures;
use crate::bench::outcome::median_of;
use crate::bench::{InjectedFault, MISS_HINT, Options, Print};
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, duration: Duration, cores: Cores, print: Print<'_>) {
    print("policy: cost of one decision, against one relaxed fetch_add and against popular crates");
    let (rounds, duration) = (options.rounds, duration.as_secs_f64());
    print(&format!(
        "  {rounds} rounds of {duration} s with one thread and {duration} s with two, alternating burst by burst; {}",
        match cores {
            Cores { server: Some(one), load: Some(other) } => format!("threads on cores {one} and {other}"),
            _ => "NOT pinned to cores (fewer than two, or no taskset): the two threads may share one"
                .to_owned(),
        }
    ));
    for fault in &options.faults {
        print(match fault {
            InjectedFault::Itself => "  injected: our breaker is replaced by a fetch_add",
            InjectedFault::SlowBreaker => "  injected: a lock in front of our breaker",
            InjectedFault::SlowServer => "  injected: nothing; this benchmark has no server",
        });
    }
}

/// Prints all timings and ratios.
pub(super) fn tables(comparison: &Comparison<'_>, rounds: &[Round], checks: &[Check<'_>], print: Print<'_>) {
    let table = Table { comparison, rounds, checks };
    print(
        "  ns per call, median of the rounds: the fastest burst with one thread, the lower quartile with two",
    );
    print(&format!(
        "  with one thread, the lower quartile is at most {:.1} % slower than the fastest burst",
        table.noise() * 100.0
    ));
    print(&line("the floor", ["1 thread", "2 threads"].map(|threads| format!("{threads:>9}"))));
    let Floor { shared, own, precise_clock, coarse_clock } = comparison.floor;
    for id in [shared, own, precise_clock, coarse_clock] {
        print(&table.row(id, |_| None));
    }
    print(&line("`now` passed in", column_headers("× floor")));
    for row in &comparison.rows {
        print(&table.row(row.with_now, |threads| table.find(CheckKind::Floor(row.with_now, threads))));
        if let Some(evaluation) = table.find(CheckKind::SecondThread(row.with_now)) {
            let cell = format!("{:>9}{}", "", format_evaluation(evaluation));
            print(&line("    with a second thread / without", [String::new(), cell]));
        }
    }
    print(&line("own clock reads, against baselines", column_headers("ours/baseline")));
    for row in &comparison.rows {
        print(&table.row(row.with_coarse_clock, |_| None));
        // Informational: shows what the coarse clock saves.
        if let Some(precise) = row.with_precise_clock {
            print(&table.row(precise, |_| None));
        }
        for other in &row.baselines {
            let row = table.row(*other, |threads| table.find(CheckKind::Baseline(*other, threads)));
            print(&format!("  {row}"));
        }
    }
}

/// Records every timing and every check.
pub(super) fn record(comparison: &Comparison<'_>, rounds: &[Round], checks: &[Check<'_>], figures: &Figures) {
    let record_timings = |prefix: &str, id: SubjectId| {
        let subject = &comparison.subjects[id];
        for threads in Threads::BOTH {
            if threads == Threads::One || subject.shared {
                let values = rounds.iter().map(|round| nanos_per_call(round, (id, threads)));
                figures.plain(&format!("{prefix}/{}", threads.label()), "ns", values);
            }
        }
    };
    let Floor { shared, own, precise_clock, coarse_clock } = comparison.floor;
    for id in [shared, own, precise_clock, coarse_clock] {
        record_timings(comparison.subjects[id].name, id);
    }
    for row in &comparison.rows {
        let name = comparison.subjects[row.with_now].name;
        record_timings(name, row.with_now);
        record_timings(&format!("{name}/coarse"), row.with_coarse_clock);
        if let Some(precise) = row.with_precise_clock {
            record_timings(&format!("{name}/precise"), precise);
        }
        for &other in &row.baselines {
            record_timings(&format!("{name}/{}", comparison.subjects[other].name), other);
        }
    }

    for check in checks {
        let baseline = match check.kind {
            CheckKind::Floor(..) => "the floor",
            CheckKind::SecondThread(_) => "1 thread",
            CheckKind::Baseline(other, _) => comparison.subjects[other].name,
        };
        figures.evaluated(&check.label, Some(baseline), check.target, &check.evaluation);
    }
}

/// Prints the summary line and returns the overall verdict, which is a miss if any check missed.
pub(super) fn summary(checks: &[Check<'_>], print: Print<'_>) -> Verdict {
    let (verdict, line) = summarize(checks);
    if verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    print(&line);
    verdict
}

fn summarize(checks: &[Check<'_>]) -> (Verdict, String) {
    let matching = |predicate: fn(Verdict) -> bool| -> Vec<&Check<'_>> {
        checks.iter().filter(|check| predicate(check.evaluation.verdict)).collect()
    };
    let missed = matching(|verdict| verdict == Verdict::Missed);
    let inconclusive = matching(|verdict| matches!(verdict, Verdict::Inconclusive(_)));
    let met = matching(|verdict| verdict == Verdict::Met).len();
    let describe = |check: &&Check<'_>| {
        let Check { label, target, evaluation, .. } = check;
        let sign = target.measure.comparison_sign();
        format!("{label} {:.2}, target {sign} {:.2}", evaluation.ratio.mean, target.limit)
    };
    let all = checks.len();
    if checks.iter().any(|check| check.evaluation.verdict == Verdict::NotEvaluated) {
        return (Verdict::NotEvaluated, format!("policy: not evaluated (smoke): {all} ratios"));
    }
    if !missed.is_empty() {
        let list: Vec<String> = missed.iter().map(describe).collect();
        let counts = format!("{} of {all} ({met} met, {} inconclusive)", missed.len(), inconclusive.len());
        return (Verdict::Missed, format!("policy: MISSED: {counts}: {}", list.join("; ")));
    }
    if let Some(first) = inconclusive.first() {
        let list: Vec<&str> = inconclusive.iter().map(|check| check.label.as_str()).collect();
        let counts = format!("{} of {all} ({met} met)", inconclusive.len());
        return (first.evaluation.verdict, format!("policy: INCONCLUSIVE: {counts}: {}", list.join("; ")));
    }
    (Verdict::Met, format!("policy: met: all {all} ratios"))
}

struct Table<'a> {
    comparison: &'a Comparison<'a>,
    rounds: &'a [Round],
    checks: &'a [Check<'a>],
}

impl Table<'_> {
    fn row<'j>(&self, id: SubjectId, evaluation: impl Fn(Threads) -> Option<&'j Evaluation>) -> String {
        let subject = &self.comparison.subjects[id];
        let cells = Threads::BOTH.map(|threads| {
            if threads == Threads::Two && !subject.shared {
                return format!("{:>9}", "–");
            }
            let values = self.rounds.iter().map(|round| nanos_per_call(round, (id, threads)));
            let evaluation = evaluation(threads).map(format_evaluation).unwrap_or_default();
            format!("{:>9.2}{evaluation}", median_of(values))
        });
        line(&format!("  {}", subject.name), cells)
    }

    fn find(&self, kind: CheckKind) -> Option<&Evaluation> {
        self.checks.iter().find(|check| check.kind == kind).map(|check| &check.evaluation)
    }

    /// How much slower the lower quartile is than the fastest burst, for the noisiest subject.
    fn noise(&self) -> f64 {
        let noise_of = |id: SubjectId| {
            let timings = self.rounds.iter().map(|round| round.one_thread[id]);
            median_of(timings.map(|timing| timing.quartile / timing.fastest - 1.0))
        };
        (0..self.comparison.subjects.len()).map(noise_of).fold(0.0, f64::max)
    }
}

fn column_headers(ratio: &str) -> [String; 2] {
    ["1 thread", "2 threads"].map(|threads| format!("{threads:>9} {ratio:>14} (interval)"))
}

fn line(name: &str, [one, two]: [String; 2]) -> String {
    format!("  {name:<36}{one:<48}{two}").trim_end().to_owned()
}

fn format_evaluation(evaluation: &Evaluation) -> String {
    let Evaluation { ratio, verdict, .. } = evaluation;
    let label = match verdict {
        Verdict::Met => "met",
        Verdict::Missed => "MISSED",
        Verdict::Inconclusive(InconclusiveReason::TooFewBursts) => "INCONCLUSIVE: few bursts",
        Verdict::Inconclusive(_) => "INCONCLUSIVE",
        Verdict::NotEvaluated => "",
    };
    format!("  {ratio}  {label}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::estimate::Estimate;
    use crate::bench::targets::Targets;

    fn summary_of(verdicts: &[(&str, Verdict)]) -> (Verdict, String) {
        let targets = Targets::read().unwrap().policy;
        let check = |(label, verdict): &(&str, Verdict)| Check {
            kind: CheckKind::SecondThread(0),
            label: (*label).to_owned(),
            target: &targets.breaker,
            evaluation: Evaluation { ratios: vec![2.41], ratio: Estimate::of(&[2.41]), verdict: *verdict },
        };
        summarize(&verdicts.iter().map(check).collect::<Vec<_>>())
    }

    #[test]
    fn summary_lists_misses_before_inconclusive_checks() {
        let inconclusive = Verdict::Inconclusive(InconclusiveReason::NearTarget);
        let (a, b, c) = (("a", Verdict::Met), ("b", Verdict::Missed), ("c", inconclusive));
        let (verdict, line) = summary_of(&[a, b, c]);
        assert_eq!(verdict, Verdict::Missed);
        assert_eq!(line, "policy: MISSED: 1 of 3 (1 met, 1 inconclusive): b 2.41, target ≤ 2.00");
        assert_eq!(summary_of(&[a, c]), (inconclusive, "policy: INCONCLUSIVE: 1 of 2 (1 met): c".to_owned()));
        assert_eq!(summary_of(&[a, a]), (Verdict::Met, "policy: met: all 2 ratios".to_owned()));
        let smoke = summary_of(&[("a", Verdict::NotEvaluated)]);
        assert_eq!(smoke, (Verdict::NotEvaluated, "policy: not evaluated (smoke): 1 ratios".to_owned()));
    }

    #[test]
    fn cell_shows_ratio_interval_and_verdict() {
        let cell = |verdict| {
            format_evaluation(&Evaluation {
                ratios: Vec::new(),
                ratio: Estimate { mean: 1.114, interval: Some([1.1, 1.13]) },
                verdict,
            })
        };
        assert_eq!(cell(Verdict::Met), "  1.11 (1.10 to 1.13)  met");
        assert_eq!(
            cell(Verdict::Inconclusive(InconclusiveReason::NearTarget)),
            "  1.11 (1.10 to 1.13)  INCONCLUSIVE"
        );
        assert_eq!(cell(Verdict::NotEvaluated).trim_end(), "  1.11 (1.10 to 1.13)");
    }
}
