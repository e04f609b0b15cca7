//! Turns a benchmark's round measurements into a verdict. Pure computation: no processes and no clock.
//!
//! The sides alternate, and each of our rounds is compared with the baseline round right after it, so machine
//! noise affects both alike. The verdict uses the median of these ratios, and only if they agree: a spread
//! above 10 % reflects the machine more than the code. With a larger spread there is still a verdict if there
//! are enough rounds and all fall on the same side of the target.

use std::time::Duration;

use super::targets::{Measure, Target};

/// The largest spread of the rounds' ratios, (max − min) / median, that is still conclusive.
pub const SPREAD_MAX: f64 = 0.10;

/// The fewest round pairs needed to estimate the spread.
pub const ROUNDS_MIN: usize = 3;

/// This many rounds on the same side of the target decide the verdict regardless of spread. For a system
/// exactly at the target, that happens by chance in 1 of 32 runs.
pub const UNANIMOUS_ROUNDS_MIN: usize = 6;

/// Minimum CPU time per side and round. The kernel counts in 10 ms ticks, so fewer than 20 ticks give an
/// error above 5 %.
pub const CPU_MIN: Duration = Duration::from_millis(200);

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
    /// The rounds disagree by more than [`SPREAD_MAX`].
    Spread,
    /// There were fewer than [`ROUNDS_MIN`] rounds.
    TooFewRounds,
    /// In some round, a side used less than [`CPU_MIN`] or completed no operations.
    TooLittleCpu,
    /// Some round of the policy benchmark had too few valid bursts (timed batches of calls that interference
    /// did not disturb).
    TooFewBursts,
}

/// A verdict and the statistics behind it.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluation {
    /// The ratio of each round pair, in the target's measure.
    pub ratios: Vec<f64>,
    /// Their median.
    pub ratio: f64,
    /// (max − min) / median.
    pub spread: f64,
    pub verdict: Verdict,
}

impl Evaluation {
    /// The ratios as a report lists them.
    pub(super) fn by_round(&self) -> String {
        self.ratios.iter().map(|ratio| format!("{ratio:.2}")).collect::<Vec<_>>().join(" ")
    }
}

/// Evaluates `rounds` against `target`. If `enforce` is false, only computes the statistics.
pub fn evaluate(target: &Target, rounds: &[RoundPair], enforce: bool) -> Evaluation {
    let ratios = rounds.iter().map(|pair| ratio(target, *pair)).collect();
    let too_little_cpu = rounds.iter().any(|pair| !is_measurable(pair.ours) || !is_measurable(pair.baseline));
    evaluate_ratios(target, ratios, too_little_cpu.then_some(InconclusiveReason::TooLittleCpu), enforce)
}

/// Evaluates precomputed per-round ratios. `inconclusive` is set if the underlying measurements are
/// unreliable.
pub(super) fn evaluate_ratios(
    target: &Target,
    ratios: Vec<f64>,
    inconclusive: Option<InconclusiveReason>,
    enforce: bool,
) -> Evaluation {
    let evaluation = evaluate_by_median(target, ratios, inconclusive, enforce);
    let rounds = evaluation.ratios.len();
    if evaluation.verdict != Verdict::Inconclusive(InconclusiveReason::Spread)
        || rounds < UNANIMOUS_ROUNDS_MIN
    {
        return evaluation;
    }
    let rounds_met =
        evaluation.ratios.iter().filter(|ratio| target.measure.meets(**ratio, target.limit)).count();
    let verdict = match rounds_met {
        0 => Verdict::Missed,
        all if all == rounds => Verdict::Met,
        _ => evaluation.verdict,
    };
    Evaluation { verdict, ..evaluation }
}

/// Evaluates by median and spread alone: the rounds must agree however many there are.
pub(super) fn evaluate_by_median(
    target: &Target,
    ratios: Vec<f64>,
    inconclusive: Option<InconclusiveReason>,
    enforce: bool,
) -> Evaluation {
    let mut sorted = ratios.clone();
    sorted.sort_by(f64::total_cmp);
    let ratio = median(&sorted);
    let spread = match (sorted.first(), sorted.last()) {
        (Some(smallest), Some(largest)) => (largest - smallest) / ratio,
        _ => f64::NAN,
    };
    let verdict = if !enforce {
        Verdict::NotEvaluated
    } else if ratios.len() < ROUNDS_MIN {
        Verdict::Inconclusive(InconclusiveReason::TooFewRounds)
    } else if let Some(inconclusive) = inconclusive {
        Verdict::Inconclusive(inconclusive)
    } else if spread > SPREAD_MAX {
        Verdict::Inconclusive(InconclusiveReason::Spread)
    } else if target.measure.meets(ratio, target.limit) {
        Verdict::Met
    } else {
        Verdict::Missed
    };
    Evaluation { ratios, ratio, spread, verdict }
}

fn ratio(target: &Target, RoundPair { ours, baseline }: RoundPair) -> f64 {
    match target.measure {
        Measure::RelativePerCpuSecond => ours.per_cpu_second() / baseline.per_cpu_second(),
        Measure::AbsolutePerCpuSecond => ours.per_cpu_second(),
        // For all per-operation measures, lower is better.
        _ => ours.micros_per_operation() / baseline.micros_per_operation(),
    }
}

fn is_measurable(cost: Cost) -> bool {
    cost.operations > 0 && cost.cpu >= CPU_MIN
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
        use InconclusiveReason::{Spread, TooFewRounds, TooLittleCpu};
        use Measure::{CpuPerOperation, RelativePerCpuSecond};
        use Verdict::{Inconclusive, Met, Missed};
        // (measure, limit, our operations relative to the baseline's in each round, verdict)
        let table: &[(Measure, f64, &[f64], Verdict)] = &[
            (RelativePerCpuSecond, 0.85, &[0.90, 0.90, 0.90], Met),
            (RelativePerCpuSecond, 0.85, &[0.85, 0.85, 0.85], Met),
            (RelativePerCpuSecond, 0.85, &[0.84, 0.84, 0.84], Missed),
            // One round below the target is not a miss; the median decides.
            (RelativePerCpuSecond, 0.85, &[0.83, 0.86, 0.87], Met),
            (RelativePerCpuSecond, 0.85, &[0.83, 0.84, 0.87], Missed),
            // Even count: the mean of the middle two.
            (RelativePerCpuSecond, 0.85, &[0.84, 0.84, 0.87, 0.87], Met),
            // Twice the baseline's operations means half its CPU per operation.
            (CpuPerOperation, 1.00, &[2.0, 2.0, 2.0], Met),
            (CpuPerOperation, 1.00, &[1.0, 1.0, 1.0], Met),
            (CpuPerOperation, 1.00, &[0.99, 0.99, 0.99], Missed),
            (CpuPerOperation, 1.00, &[0.50, 0.50, 0.50], Missed),
            // A spread above 10 % is inconclusive, however good or bad the ratios are.
            (RelativePerCpuSecond, 0.85, &[0.90, 0.95, 1.00], Inconclusive(Spread)),
            (RelativePerCpuSecond, 0.85, &[0.20, 0.21, 0.25], Inconclusive(Spread)),
            (RelativePerCpuSecond, 0.85, &[0.91, 0.95, 1.00], Met),
            // Unless there are enough rounds and they are unanimous.
            (RelativePerCpuSecond, 0.85, &[0.86, 1.90, 1.20, 0.90, 3.00, 1.00], Met),
            (RelativePerCpuSecond, 0.85, &[0.84, 0.20, 0.40, 0.60, 0.80, 0.10], Missed),
            (RelativePerCpuSecond, 0.85, &[0.84, 1.90, 1.20, 0.90, 3.00, 1.00], Inconclusive(Spread)),
            (RelativePerCpuSecond, 0.85, &[0.86, 1.90, 1.20, 0.90, 3.00], Inconclusive(Spread)),
            (RelativePerCpuSecond, 0.85, &[2.0, 2.0], Inconclusive(TooFewRounds)),
            (RelativePerCpuSecond, 0.85, &[], Inconclusive(TooFewRounds)),
            (RelativePerCpuSecond, 0.85, &[0.9, 0.0, 0.9], Inconclusive(TooLittleCpu)),
        ];
        for (measure, limit, shares, verdict) in table {
            let rounds: Vec<_> = shares.iter().map(|share| pair(*share)).collect();
            let evaluation = evaluate(&target(*measure, *limit), &rounds, true);
            assert_eq!(evaluation.verdict, *verdict, "{limit} {shares:?}: {evaluation:?}");
        }
    }

    #[test]
    fn too_little_cpu_time_is_inconclusive() {
        let mut rounds = [pair(1.0); 4];
        rounds[2].baseline.cpu = Duration::from_millis(190);
        let evaluation = evaluate(&target(Measure::CpuPerOperation, 1.0), &rounds, true);
        assert_eq!(evaluation.verdict, Verdict::Inconclusive(InconclusiveReason::TooLittleCpu));
    }

    #[test]
    fn smoke_run_has_statistics_but_no_verdict() {
        let evaluation = evaluate(&target(Measure::CpuPerOperation, 1.0), &[pair(0.5)], false);
        assert_eq!(
            (evaluation.ratio, evaluation.spread, evaluation.verdict),
            (2.0, 0.0, Verdict::NotEvaluated)
        );
    }

    #[test]
    fn cost_per_operation_is_inverse_of_throughput() {
        let cost = Cost { operations: 200_000, cpu: Duration::from_secs(2) };
        assert_eq!((cost.micros_per_operation(), cost.per_cpu_second()), (10.0, 100_000.0));
    }
}
