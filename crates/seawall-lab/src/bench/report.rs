//! Prints the report of an HTTP benchmark: the setup, both sides' results, the verdict and a one-line
//! summary.

use std::time::Duration;

use super::comparison::{Comparison, Round, Side};
use super::cpu;
use super::evaluation::{CPU_MIN, Evaluation, InconclusiveReason, ROUNDS_MIN, SPREAD_MAX, Verdict};
use super::outcome::median_of;
use super::targets::Target;
use super::wrk::CONNECTIONS;
use super::{Options, Print};
use crate::LabError;
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(comparison: &Comparison, options: &Options, cores: Cores, print: Print<'_>) {
    let Comparison { name, operation, ours, baseline, notes, .. } = comparison;
    let Options { rounds, seconds, .. } = options;
    print(&format!("{name}: {} against {}; one operation is {operation}", ours.name, baseline.name));
    print(&format!(
        "  {rounds} alternating rounds of {seconds} s per side; wrk, 1 thread, {CONNECTIONS} keep-alive connections; {}",
        match cores {
            Cores { server: Some(server), load: Some(load) } => {
                format!("servers on core {server}, everything else on core {load}")
            }
            _ => "NOT pinned to cores (fewer than two, or no taskset): servers and load generator interfere"
                .to_owned(),
        }
    ));
    let itself = "our side is replaced by a second copy of the baseline";
    options.print_faults(itself, "an extra proxy hop, counted as ours", print);
    for note in notes {
        print(&format!("  note: {note}"));
    }
}

/// Prints each side's throughput and resource usage.
pub(super) fn sides(
    comparison: &Comparison,
    rounds: &[(Round, Round)],
    print: Print<'_>,
) -> Result<(), LabError> {
    print(&header_row());
    let (ours, baseline): (Vec<Round>, Vec<Round>) = rounds.iter().copied().unzip();
    print(&row(&comparison.ours, &ours)?);
    print(&row(&comparison.baseline, &baseline)?);
    Ok(())
}

pub(super) fn header_row() -> String {
    format!(
        "  {:<18}{:>12}{:>10}{:>9}{:>11}{:>8}{:>8}{:>9}{:>9}{:>9}",
        "", "operations", "bytes/op", "op/s", "CPU µs/op", "user", "system", "p50 ms", "p99 ms", "RAM MiB"
    )
}

/// Formats a row with totals for additive values and per-round medians for the rest.
pub(super) fn row(side: &Side, rounds: &[Round]) -> Result<String, LabError> {
    let sum = |field: &dyn Fn(&Round) -> f64| rounds.iter().map(field).sum::<f64>();
    let operations = sum(&|round| round.load.requests as f64);
    let per_operation = |micros: f64| micros / operations;
    let latency = |field: fn(&Round) -> Duration| {
        let millis = median_of(rounds.iter().map(|round| field(round).as_secs_f64() * 1e3));
        if millis > 0.0 { format!("{millis:.2}") } else { "-".to_owned() }
    };
    Ok(format!(
        "  {:<18}{operations:>12}{:>10.0}{:>9.0}{:>11.2}{:>8.2}{:>8.2}{:>9}{:>9}{:>9.1}",
        side.name,
        sum(&|round| round.load.bytes as f64) / operations,
        operations / sum(&|round| round.load.elapsed.as_secs_f64()),
        per_operation(sum(&|round| round.cpu.total().as_secs_f64() * 1e6)),
        per_operation(sum(&|round| round.cpu.user.as_secs_f64() * 1e6)),
        per_operation(sum(&|round| round.cpu.system.as_secs_f64() * 1e6)),
        latency(|round| round.load.p50),
        latency(|round| round.load.p99),
        cpu::total_resident_bytes(&side.servers)? as f64 / f64::from(1 << 20),
    ))
}

/// Prints the per-round ratios and the summary line.
pub(super) fn verdict(comparison: &Comparison, target: &Target, evaluation: &Evaluation, print: Print<'_>) {
    print(&format!("  {}, ours / theirs, by round: {}", target.measure.label(), evaluation.by_round()));
    if evaluation.verdict == Verdict::Missed {
        print(
            "  see crates/seawall-lab/targets.toml for the target's rationale and docs/benchmarks.md for known misses",
        );
    }
    print(&summary(comparison.name, comparison.baseline.name, target, evaluation));
}

fn summary(name: &str, baseline: &str, target: &Target, evaluation: &Evaluation) -> String {
    let Evaluation { ratio, spread, verdict, .. } = evaluation;
    let label = match verdict {
        Verdict::Met => "met".to_owned(),
        Verdict::Missed => "MISSED".to_owned(),
        Verdict::Inconclusive(cause) => format!("INCONCLUSIVE ({})", describe_reason(*cause)),
        Verdict::NotEvaluated => "not evaluated (smoke)".to_owned(),
    };
    let goal = target.goal.map(|goal| format!(", goal {goal:.2}")).unwrap_or_default();
    format!(
        "{name}: {label}: {ratio:.2} × {baseline} in {}, target {} {:.2}{goal}, spread {:.1} %",
        target.measure.label(),
        target.measure.comparison_sign(),
        target.limit,
        spread * 100.0
    )
}

fn describe_reason(cause: InconclusiveReason) -> String {
    match cause {
        InconclusiveReason::Spread => format!("the rounds differ by more than {:.0} %", SPREAD_MAX * 100.0),
        InconclusiveReason::TooFewRounds => format!("fewer than {ROUNDS_MIN} rounds"),
        InconclusiveReason::TooFewBursts => "too few valid bursts in a round".to_owned(),
        InconclusiveReason::TooLittleCpu => {
            format!("a round with less than {} ms of CPU time", CPU_MIN.as_millis())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::targets::Targets;
    use super::*;

    fn line(verdict: Verdict) -> String {
        let evaluation = Evaluation { ratios: vec![1.2], ratio: 1.2, spread: 0.031, verdict };
        summary("balancer", "nginx proxy", &Targets::read().unwrap().balancer.http1, &evaluation)
    }

    #[test]
    fn summary_shows_ratio_target_and_verdict() {
        assert_eq!(
            line(Verdict::Missed),
            "balancer: MISSED: 1.20 × nginx proxy in CPU per operation, target ≤ 1.00, goal 0.80, \
                 spread 3.1 %"
        );
        assert!(line(Verdict::Met).starts_with("balancer: met: "));
        assert!(line(Verdict::NotEvaluated).starts_with("balancer: not evaluated (smoke): "));
        let inconclusive = line(Verdict::Inconclusive(InconclusiveReason::Spread));
        assert!(
            inconclusive.contains("INCONCLUSIVE (the rounds differ by more than 10 %)"),
            "{inconclusive}"
        );
    }
}
