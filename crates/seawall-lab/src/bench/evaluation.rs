//! Turns a benchmark's round measurements into a verdict. Pure computation: no processes and no clock.
//!
//! The sides alternate, and each of our rounds is divided by the baseline's round next to it, so machine noise
//! affects both alike. A target is met or missed if the whole confidence interval of that ratio is on one side of it.

use std::time::Duration;

use super::estimate::Estimate;
use super::targets::{Measure, Target};

/// The fewest round pairs that give a verdict.
pub const ROUNDS_MIN: usize = 3;

/// The operations a side completed in a round and the CPU time they took.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Responses counted by the load generator.
    pub operations: u64,
    /// CPU time of all threads of the side's processes, user and system.
    pub cpu: Duration,
}

impl Cost {
    /// CPU microseconds per operation.
    pub fn micros_per_operation(self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.operations as f64
    }

    pub fn per_cpu_second(self) -> f64 {
        self.operations as f64 / self.cpu.as_secs_f64()
    }
}

/// One round of each side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundPair {
    pub ours: Cost,
    pub baseline: Cost,
}

/// Collects the (ours, baseline) costs of each round.
pub(super) fn pair_up(costs: impl Iterator<Item = (Cost, Cost)>) -> Vec<RoundPair> {
    costs.map(|(ours, baseline)| RoundPair { ours, baseline }).collect()
}

/// The result of a benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Met,
    Missed,
    /// The measurements do not support a verdict.
    Inconclusive(InconclusiveReason),
    /// No verdict was requested: a smoke run only checks that the benchmark works.
    NotEvaluated,
}

impl Verdict {
    /// The verdict on a measurement that needs no agreement between rounds.
    pub(super) fn of(is_met: bool, enforce: bool) -> Verdict {
        match (enforce, is_met) {
            (false, _) => Verdict::NotEvaluated,
            (true, true) => Verdict::Met,
            (true, false) => Verdict::Missed,
        }
    }

    /// Combines several verdicts: a miss if there is one, otherwise the first that is not met.
    pub(super) fn overall(verdicts: &[Verdict]) -> Verdict {
        if verdicts.contains(&Verdict::Missed) {
            return Verdict::Missed;
        }
        verdicts.iter().copied().find(|verdict| *verdict != Verdict::Met).unwrap_or(Verdict::Met)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InconclusiveReason {
    /// The confidence interval contains the target.
    NearTarget,
    /// There were fewer than [`ROUNDS_MIN`] rounds.
    TooFewRounds,
    /// In some round, a side used no CPU time or completed no operations.
    EmptyRound,
    /// Most rounds of the policy benchmark had too few valid bursts (timed batches of calls that interference
    /// did not disturb).
    TooFewBursts,
}

/// A verdict and the statistics behind it.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluation {
    /// The ratio of each round pair, in the target's measure.
    pub ratios: Vec<f64>,
    pub ratio: Estimate,
    pub verdict: Verdict,
}

impl Evaluation {
    /// For example `0.93 (0.91 to 0.95), target ≤ 1.00, goal 0.80`.
    pub(super) fn describe(&self, target: &Target) -> String {
        let goal = target.goal.map(|goal| format!(", goal {goal:.2}")).unwrap_or_default();
        format!("{}, target {} {:.2}{goal}", self.ratio, target.measure.comparison_sign(), target.limit)
    }
}

/// Evaluates `rounds` against `target`. If `enforce` is false, only computes the statistics.
pub fn evaluate(target: &Target, rounds: &[RoundPair], enforce: bool) -> Evaluation {
    evaluate_ratios(target, rounds.iter().map(|pair| ratio(target, *pair)).collect(), None, enforce)
}

/// Evaluates precomputed per-round ratios. `inconclusive` is set if the underlying measurements are
/// unreliable.
pub(super) fn evaluate_ratios(
    target: &Target,
    ratios: Vec<f64>,
    inconclusive: Option<InconclusiveReason>,
    enforce: bool,
) -> Evaluation {
    let ratio = Estimate::of(&ratios);
    let verdict = if !enforce {
        Verdict::NotEvaluated
    } else if let Some(reason) = inconclusive {
        Verdict::Inconclusive(reason)
    } else if ratios.len() < ROUNDS_MIN {
        Verdict::Inconclusive(InconclusiveReason::TooFewRounds)
    } else {
        decide(target, ratio)
    };
    Evaluation { ratios, ratio, verdict }
}

fn decide(target: &Target, ratio: Estimate) -> Verdict {
    let Some(interval) = ratio.interval else { return Verdict::Inconclusive(InconclusiveReason::EmptyRound) };
    match interval.map(|end| target.measure.meets(end, target.limit)) {
        [true, true] => Verdict::Met,
        [false, false] => Verdict::Missed,
        _ => Verdict::Inconclusive(InconclusiveReason::NearTarget),
    }
}

fn ratio(target: &Target, RoundPair { ours, baseline }: RoundPair) -> f64 {
    match target.measure {
        Measure::RelativePerCpuSecond => ours.per_cpu_second() / baseline.per_cpu_second(),
        Measure::AbsolutePerCpuSecond => ours.per_cpu_second(),
        // For all per-operation measures, lower is better.
        _ => ours.micros_per_operation() / baseline.micros_per_operation(),
    }
}

/// The median of sorted values. For an even count, the mean of the middle two.
pub(super) fn median(sorted: &[f64]) -> f64 {
    match sorted {
        [] => f64::NAN,
        _ if sorted.len() % 2 == 1 => sorted[sorted.len() / 2],
        _ => f64::midpoint(sorted[sorted.len() / 2 - 1], sorted[sorted.len() / 2]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(measure: Measure, limit: f64) -> Target {
        Target { description: String::new(), measure, limit, goal: None, rationale: String::new() }
    }

    /// One CPU-second on each side. The baseline completes 100,000 operations, ours `share` of that.
    fn pair(share: f64) -> RoundPair {
        let cpu = Duration::from_secs(1);
        RoundPair {
            ours: Cost { operations: (100_000.0 * share).round() as u64, cpu },
            baseline: Cost { operations: 100_000, cpu },
        }
    }

    #[test]
    fn verdicts() {
        use InconclusiveReason::{EmptyRound, NearTarget, TooFewRounds};
        use Measure::{CpuPerOperation, RelativePerCpuSecond};
        use Verdict::{Inconclusive, Met, Missed};
        // (measure, limit, our operations relative to the baseline's in each round, verdict)
        let table: &[(Measure, f64, &[f64], Verdict)] = &[
            (RelativePerCpuSecond, 0.85, &[0.90, 0.90, 0.90], Met),
            (RelativePerCpuSecond, 0.85, &[0.85, 0.85, 0.85], Met),
            (RelativePerCpuSecond, 0.85, &[0.84, 0.84, 0.84], Missed),
            (RelativePerCpuSecond, 0.85, &[0.83, 0.86, 0.87], Inconclusive(NearTarget)),
            // Twice the baseline's operations means half its CPU per operation.
            (CpuPerOperation, 1.00, &[2.0, 2.0, 2.0], Met),
            (CpuPerOperation, 1.00, &[1.0, 1.0, 1.0], Met),
            (CpuPerOperation, 1.00, &[0.99, 0.99, 0.99], Missed),
            (CpuPerOperation, 1.00, &[0.50, 0.50, 0.50], Missed),
            (RelativePerCpuSecond, 0.85, &[0.20, 0.21, 0.25], Missed),
            (RelativePerCpuSecond, 0.85, &[2.0, 2.0], Inconclusive(TooFewRounds)),
            (RelativePerCpuSecond, 0.85, &[], Inconclusive(TooFewRounds)),
            (RelativePerCpuSecond, 0.85, &[0.9, 0.0, 0.9], Inconclusive(EmptyRound)),
        ];
        for (measure, limit, shares, verdict) in table {
            let rounds: Vec<_> = shares.iter().map(|share| pair(*share)).collect();
            let evaluation = evaluate(&target(*measure, *limit), &rounds, true);
            assert_eq!(evaluation.verdict, *verdict, "{limit} {shares:?}: {evaluation:?}");
        }
    }

    #[test]
    fn more_rounds_decide_through_the_same_noise() {
        let target = target(Measure::RelativePerCpuSecond, 0.85);
        let noisy = [0.75, 0.9, 0.95, 1.1].map(pair);
        assert_eq!(
            evaluate(&target, &noisy, true).verdict,
            Verdict::Inconclusive(InconclusiveReason::NearTarget)
        );
        assert_eq!(evaluate(&target, &noisy.repeat(10), true).verdict, Verdict::Met);
    }

    #[test]
    fn smoke_run_has_statistics_but_no_verdict() {
        let evaluation = evaluate(&target(Measure::CpuPerOperation, 1.0), &[pair(0.5)], false);
        assert_eq!((evaluation.ratio.mean, evaluation.verdict), (2.0, Verdict::NotEvaluated));
    }

    #[test]
    fn cost_per_operation_is_inverse_of_throughput() {
        let cost = Cost { operations: 200_000, cpu: Duration::from_secs(2) };
        assert_eq!((cost.micros_per_operation(), cost.per_cpu_second()), (10.0, 100_000.0));
    }
}
