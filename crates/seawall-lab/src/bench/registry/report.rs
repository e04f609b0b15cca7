//! Prints the registry report: memory, each case against its target, and a one-line summary.

use super::{CLIENTS_MAX, Case, ETCD_CONNECTIONS, NODES, Results, RunSize, SETTINGS, Side, VALUE};
use crate::bench::evaluation::{self, Evaluation, RoundPair, Verdict};
use crate::bench::outcome::{Outcome, header_row, median_of, result_row, verdict_label};
use crate::bench::targets::{RegistryTargets, Target};
use crate::bench::{InjectedFault, Options};
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, size: RunSize, cores: Cores, print: &mut dyn FnMut(String)) {
    let RunSize { keys, duration } = size;
    print(format!("registry: {NODES} nodes against etcd with {NODES}, every write synced by a majority"));
    print(format!(
        "  {} alternating rounds of {} s per side; {}",
        options.rounds,
        duration.as_secs_f64(),
        cores.describe()
    ));
    print(format!(
        "  {keys} keys with values of {} bytes; up to {CLIENTS_MAX} clients spread over the nodes: one connection each to ours, {ETCD_CONNECTIONS} shared connections to etcd",
        VALUE.len()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    print(format!("  ours with {}, matching etcd's defaults", settings.join(" ")));
    for fault in &options.faults {
        print(
            match fault {
                InjectedFault::Itself => "  injected: our side is replaced by a second etcd",
                InjectedFault::SlowServer => "  injected: two of our responses count as one",
                InjectedFault::SlowBreaker => {
                    "  injected: nothing; slow-breaker applies only to the policy benchmark"
                }
            }
            .to_owned(),
        );
    }
}

/// Prints the idle memory per key.
pub(super) fn memory(sides: [&Side; 2], print: &mut dyn FnMut(String)) {
    let cells = sides.map(|side| format!("{} {:.0} bytes", side.name, side.key_bytes));
    print(format!("  memory per key on each node: {}", cells.join(", ")));
}

/// Prints every case and returns their evaluations.
pub(super) fn cases(
    targets: &RegistryTargets,
    results: &[Results],
    options: &Options,
    print: &mut dyn FnMut(String),
) -> Vec<(Case, Evaluation)> {
    print(header_row(""));
    let mut evaluations = Vec::new();
    for Results { case, ours, baseline } in results {
        let (target, name) =
            ((case.target)(targets), format!("{}, {} clients", case.operation.name(), case.clients));
        let pairs = ours.iter().zip(baseline);
        let pairs: Vec<_> = pairs
            .map(|(ours, baseline)| RoundPair { ours: ours.cost(), baseline: baseline.cost() })
            .collect();
        let evaluation = evaluation::evaluate(target, &pairs, options.full);
        print(result_row(&name, ours));
        print(result_row("  etcd", baseline));
        let per_second =
            ours.iter().zip(baseline).map(|(ours, baseline)| per_second(ours) / per_second(baseline));
        print(format!("    {}", comparison_line(target, &evaluation, median_of(per_second))));
        evaluations.push((*case, evaluation));
    }
    evaluations
}

fn per_second(outcome: &Outcome) -> f64 {
    outcome.operations as f64 / outcome.elapsed.as_secs_f64()
}

fn comparison_line(target: &Target, evaluation: &Evaluation, per_second: f64) -> String {
    let rounds: Vec<String> = evaluation.ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
    format!(
        "{}: {:.2} × in {}, target ≥ {:.2}{}, spread {:.1} %; by round: {}; {per_second:.2} × per second",
        verdict_label(evaluation.verdict),
        evaluation.ratio,
        target.measure.label(),
        target.limit,
        target.goal.map(|goal| format!(", goal {goal:.2}")).unwrap_or_default(),
        evaluation.spread * 100.0,
        rounds.join(" ")
    )
}

/// Prints the summary line and returns the overall verdict.
pub(super) fn summary(evaluations: &[(Case, Evaluation)], print: &mut dyn FnMut(String)) -> Verdict {
    let verdicts = || evaluations.iter().map(|(_, evaluation)| evaluation.verdict);
    let first = |predicate: &dyn Fn(&Verdict) -> bool| verdicts().find(predicate);
    let verdict = first(&|verdict| *verdict == Verdict::Missed)
        .or_else(|| first(&|verdict| *verdict != Verdict::Met))
        .unwrap_or(Verdict::Met);
    if verdict == Verdict::Missed {
        print("  see crates/seawall-lab/targets.toml for the targets' rationale and docs/benchmarks.md for known misses"
            .to_owned());
    }
    let label = match verdict {
        Verdict::Inconclusive(_) => "INCONCLUSIVE",
        other => verdict_label(other),
    };
    let cells: Vec<String> = evaluations
        .iter()
        .map(|(case, evaluation)| {
            format!("{} at {} {:.2}", case.operation.name(), case.clients, evaluation.ratio)
        })
        .collect();
    let met = verdicts().filter(|verdict| *verdict == Verdict::Met).count();
    print(format!(
        "registry: {label}: {met} of {} targets met; × etcd: {}",
        evaluations.len(),
        cells.join(", ")
    ));
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{CASES, Operation};
    use super::*;
    use crate::bench::cpu::CpuTime;
    use crate::bench::evaluation::InconclusiveReason;
    use crate::bench::targets::Targets;

    fn outcome(operations: u64) -> Outcome {
        let second = Duration::from_secs(1);
        let cpu = CpuTime { user: second, system: Duration::ZERO };
        Outcome { operations, elapsed: second, cpu, latencies: vec![1_000_000], ..Outcome::default() }
    }

    /// Stale reads at five times etcd's rate, and the other cases at `rates`.
    fn render(rates: [u64; 3]) -> (Verdict, String) {
        let options = Options {
            seawall: "none".into(),
            rounds: 3,
            seconds: 1,
            full: true,
            quick: false,
            faults: Vec::new(),
        };
        let results = CASES.map(|case| {
            let ours = if case.operation == Operation::StaleRead { [5_000; 3] } else { rates };
            Results { case, ours: ours.map(outcome).to_vec(), baseline: [1_000; 3].map(outcome).to_vec() }
        });
        let (targets, mut lines) = (Targets::read().unwrap().registry, Vec::new());
        let evaluations = cases(&targets, &results, &options, &mut |line| lines.push(line));
        let verdict = summary(&evaluations, &mut |line| lines.push(line));
        (verdict, lines.pop().unwrap())
    }

    #[test]
    fn missing_one_target_misses_overall() {
        assert_eq!(render([2_000; 3]).0, Verdict::Met);
        let (verdict, line) = render([1_999; 3]);
        assert_eq!(verdict, Verdict::Missed);
        assert_eq!(
            line,
            "registry: MISSED: 3 of 4 targets met; × etcd: put at 64 2.00, put at 256 2.00, \
                 linearizable read at 64 2.00, stale read at 64 5.00"
        );
        assert_eq!(render([2_000, 3_000, 4_000]).0, Verdict::Inconclusive(InconclusiveReason::Spread));
    }
}
