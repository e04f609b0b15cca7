//! Prints the registry report: memory, each case against its target, and a one-line summary.

use super::{CLIENTS_MAX, ETCD_CONNECTIONS, NODES, Results, RunSize, SETTINGS, Side, VALUE};
use crate::bench::evaluation::{self, Evaluation, Verdict};
use crate::bench::outcome::{Outcome, header_row, median_of, pairs, result_row, verdict_label};
use crate::bench::targets::{CountTarget, RegistryTargets, Target};
use crate::bench::{MISS_HINT, Options, Print};
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, size: RunSize, cores: Cores, print: Print<'_>) {
    let RunSize { keys, duration } = size;
    print(&format!("registry: {NODES} nodes against etcd with {NODES}, every write synced by a majority"));
    print(&format!(
        "  {} alternating rounds of {} s per side; {}",
        options.rounds,
        duration.as_secs_f64(),
        cores.describe()
    ));
    print(&format!(
        "  {keys} keys with values of {} bytes; up to {CLIENTS_MAX} clients spread over the nodes: one connection each to ours, {ETCD_CONNECTIONS} shared connections to etcd",
        VALUE.len()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    print(&format!("  ours with {}, matching etcd's defaults", settings.join(" ")));
    options.print_faults("our side is replaced by a second etcd", "two of our responses count as one", print);
}

/// Prints the idle memory per key.
pub(super) fn memory(sides: [&Side; 2], print: Print<'_>) {
    let cells = sides.map(|side| format!("{} {:.0} bytes", side.name, side.key_bytes));
    print(&format!("  memory per key on each node: {}", cells.join(", ")));
}

/// One target's result.
pub(super) struct Finding {
    verdict: Verdict,
    /// Its part of the summary line.
    summary: String,
}

/// Prints every case and returns their findings.
pub(super) fn cases(
    targets: &RegistryTargets,
    results: &[Results],
    options: &Options,
    print: Print<'_>,
) -> Vec<Finding> {
    print(&header_row(""));
    let mut finding = |Results { case, ours, baseline }: &Results| {
        let name = case.name();
        comparison(&name, (case.target)(targets), [(&name, ours), ("etcd", baseline)], options, print)
    };
    results.iter().map(&mut finding).collect()
}

/// Prints the named rounds of our side and of its baseline, and how they compare.
pub(super) fn comparison(
    id: &str,
    target: &Target,
    [(name, ours), (baseline_name, baseline)]: [(&str, &[Outcome]); 2],
    options: &Options,
    print: Print<'_>,
) -> Finding {
    let evaluation = evaluation::evaluate(target, &pairs(ours, baseline), options.full);
    options.figures.evaluated(id, Some(baseline_name), target, &evaluation);
    options.figures.outcomes(&format!("{id}/seawall"), ours);
    options.figures.outcomes(&format!("{id}/baseline"), baseline);
    print(&result_row(name, ours));
    print(&result_row(&format!("  {baseline_name}"), baseline));
    let per_second =
        ours.iter().zip(baseline).map(|(ours, baseline)| per_second(ours) / per_second(baseline));
    print(&format!("    {}", comparison_line(target, &evaluation, median_of(per_second))));
    Finding {
        verdict: evaluation.verdict,
        summary: format!("{name} {:.2} × {baseline_name}", evaluation.ratio.mean),
    }
}

/// Prints the peak of resident memory against its limit.
pub(super) fn peak(
    id: &str,
    name: &str,
    bytes: u64,
    target: &CountTarget,
    options: &Options,
    print: Print<'_>,
) -> Finding {
    let verdict = Verdict::of(bytes <= target.at_most, options.full);
    options.figures.limited(id, "bytes", &[bytes as f64], target.at_most as f64, verdict);
    let summary = format!("{name} {} MB", bytes / 1_000_000);
    let limit = target.at_most / 1_000_000;
    print(&format!("  {}: {summary} at the peak, target ≤ {limit} MB", verdict_label(verdict)));
    Finding { verdict, summary }
}

fn per_second(outcome: &Outcome) -> f64 {
    outcome.operations as f64 / outcome.elapsed.as_secs_f64()
}

fn comparison_line(target: &Target, evaluation: &Evaluation, per_second: f64) -> String {
    format!(
        "{}: ratio of {} {}; {per_second:.2} × per second",
        verdict_label(evaluation.verdict),
        target.measure.label(),
        evaluation.describe(target)
    )
}

/// Prints the summary line and returns the overall verdict.
pub(super) fn summary(findings: &[Finding], print: Print<'_>) -> Verdict {
    let verdicts: Vec<_> = findings.iter().map(|finding| finding.verdict).collect();
    let verdict = Verdict::overall(&verdicts);
    if verdict == Verdict::Missed {
        print(MISS_HINT);
    }
    let label = match verdict {
        Verdict::Inconclusive(_) => "INCONCLUSIVE",
        other => verdict_label(other),
    };
    let cells: Vec<_> = findings.iter().map(|finding| finding.summary.as_str()).collect();
    let met = verdicts.iter().filter(|verdict| **verdict == Verdict::Met).count();
    print(&format!("registry: {label}: {met} of {} targets met; {}", findings.len(), cells.join("; ")));
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::{CASES, Operation};
    use super::*;
    use crate::bench::evaluation::InconclusiveReason;
    use crate::bench::targets::Targets;

    /// Stale reads at five times etcd's rate, and the other cases at `rates`.
    fn render(rates: [u64; 3]) -> (Verdict, String) {
        let options = Options::for_test(true);
        let results = CASES.map(|case| {
            let ours = if case.operation == Operation::StaleRead { [5_000; 3] } else { rates };
            let [ours, baseline] = [ours, [1_000; 3]].map(|rates| rates.map(Outcome::for_test).to_vec());
            Results { case, ours, baseline }
        });
        let (targets, mut lines) = (Targets::read().unwrap().registry, Vec::new());
        let evaluations = cases(&targets, &results, &options, &mut |line| lines.push(line.to_owned()));
        let verdict = summary(&evaluations, &mut |line| lines.push(line.to_owned()));
        (verdict, lines.pop().unwrap())
    }

    #[test]
    fn missing_one_target_misses_overall() {
        assert_eq!(render([2_000; 3]).0, Verdict::Met);
        let (verdict, line) = render([1_999; 3]);
        assert_eq!(verdict, Verdict::Missed);
        assert_eq!(
            line,
            "registry: MISSED: 3 of 4 targets met; put, 64 clients 2.00 × etcd; put, 256 clients 2.00 × etcd; \
             linearizable read, 64 clients 2.00 × etcd; stale read, 64 clients 5.00 × etcd"
        );
        assert_eq!(render([2_000, 3_000, 4_000]).0, Verdict::Inconclusive(InconclusiveReason::NearTarget));
    }
}
