//! Measurements of one round of client load, and their report row.

use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::cpu::{self, CpuTime};
use super::evaluation::{Cost, InconclusiveReason, RoundPair, Verdict, median, pair_up};
use crate::LabError;

/// Measurements of one round.
#[derive(Debug, Clone, Default)]
pub(super) struct Outcome {
    pub operations: u64,
    pub elapsed: Duration,
    /// CPU time the side used.
    pub cpu: CpuTime,
    /// CPU time the load generator used. If it equals `elapsed`, the load generator was the bottleneck.
    pub load_cpu: Duration,
    /// Cache hits and misses, if the side has a cache.
    pub cache_stats: Option<(u64, u64)>,
    /// Transactions that had to be retried.
    pub retries: u64,
    /// Sorted, in nanoseconds.
    pub latencies: Vec<u32>,
}

impl Outcome {
    pub(super) fn cost(&self) -> Cost {
        Cost { operations: self.operations, cpu: self.cpu.total() }
    }

    /// Combines two rounds into one.
    pub(super) fn merge(mut self, other: Outcome) -> Outcome {
        self.latencies.extend(other.latencies);
        self.latencies.sort_unstable();
        let add = |(hits, misses), (other_hits, other_misses)| (hits + other_hits, misses + other_misses);
        Outcome {
            operations: self.operations + other.operations,
            elapsed: self.elapsed + other.elapsed,
            cpu: self.cpu + other.cpu,
            load_cpu: self.load_cpu + other.load_cpu,
            cache_stats: self.cache_stats.into_iter().chain(other.cache_stats).reduce(add),
            retries: self.retries + other.retries,
            latencies: self.latencies,
        }
    }

    /// The latency at `quantile` (0 to 1), in milliseconds.
    pub(super) fn latency(&self, quantile: f64) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let index = (last as f64 * quantile).round() as usize;
        self.latencies.get(index).map_or(f64::NAN, |nanos| f64::from(*nanos) / 1e6)
    }

    /// A round of one second on a full core.
    #[cfg(test)]
    pub(super) fn for_test(operations: u64) -> Outcome {
        let second = Duration::from_secs(1);
        let cpu = CpuTime { user: second, system: Duration::ZERO };
        Outcome { operations, elapsed: second, cpu, latencies: vec![1_000_000], ..Outcome::default() }
    }
}

pub(super) fn pairs(ours: &[Outcome], baseline: &[Outcome]) -> Vec<RoundPair> {
    pair_up(ours.iter().map(Outcome::cost).zip(baseline.iter().map(Outcome::cost)))
}

/// Clock and CPU readings at the start or end of a round.
pub(super) struct UsageSnapshot {
    nanos: u64,
    cpu: CpuTime,
    load_cpu: CpuTime,
}

impl UsageSnapshot {
    /// Takes a snapshot. `cpu` is the side's CPU time so far.
    pub(super) fn now(clock: &SystemClock, cpu: CpuTime) -> Result<UsageSnapshot, LabError> {
        Ok(UsageSnapshot { nanos: clock.now().0, cpu, load_cpu: cpu::current_thread_time()? })
    }

    /// The outcome of the round between this snapshot and `after`.
    pub(super) fn outcome(
        self,
        after: &UsageSnapshot,
        side: &str,
        mut latencies: Vec<u32>,
    ) -> Result<Outcome, LabError> {
        latencies.sort_unstable();
        if latencies.is_empty() {
            return Err(LabError::requests_failed(side, 0, "no request completed in the round"));
        }
        Ok(Outcome {
            operations: latencies.len() as u64,
            elapsed: Duration::from_nanos(after.nanos - self.nanos),
            cpu: after.cpu - self.cpu,
            load_cpu: (after.load_cpu - self.load_cpu).total(),
            latencies,
            ..Outcome::default()
        })
    }
}

pub(super) fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Met => "met",
        Verdict::Missed => "MISSED",
        Verdict::Inconclusive(InconclusiveReason::NearTarget) => {
            "INCONCLUSIVE (the interval contains the target; add --rounds)"
        }
        Verdict::Inconclusive(InconclusiveReason::TooFewRounds) => "INCONCLUSIVE (too few rounds)",
        Verdict::Inconclusive(_) => "INCONCLUSIVE (a round measured nothing)",
        Verdict::NotEvaluated => "not evaluated (smoke)",
    }
}

pub(super) fn header_row(name: &str) -> String {
    format!(
        "  {name:<34}{:>11}{:>10}{:>13}{:>11}{:>8}{:>8}{:>9}{:>9}{:>11}",
        "operations", "op/s", "op/CPU-s", "CPU µs/op", "user", "system", "p50 ms", "p99 ms", "load core"
    )
}

/// Formats a row with totals for additive values and per-round medians for the rest.
pub(super) fn result_row(name: &str, outcomes: &[Outcome]) -> String {
    let sum = |field: &dyn Fn(&Outcome) -> f64| outcomes.iter().map(field).sum::<f64>();
    let operations = sum(&|outcome| outcome.operations as f64);
    let seconds = sum(&|outcome| outcome.elapsed.as_secs_f64());
    let cpu = sum(&|outcome| outcome.cpu.total().as_secs_f64());
    format!(
        "  {name:<34}{operations:>11.0}{:>10.0}{:>13.0}{:>11.2}{:>8.2}{:>8.2}{:>9.2}{:>9.2}{:>9.0} %",
        operations / seconds,
        operations / cpu,
        cpu * 1e6 / operations,
        sum(&|outcome| outcome.cpu.user.as_secs_f64()) * 1e6 / operations,
        sum(&|outcome| outcome.cpu.system.as_secs_f64()) * 1e6 / operations,
        median_of(outcomes.iter().map(|outcome| outcome.latency(0.5))),
        median_of(outcomes.iter().map(|outcome| outcome.latency(0.99))),
        sum(&|outcome| outcome.load_cpu.as_secs_f64()) / seconds * 100.0,
    )
}

/// The median of unsorted values.
pub(super) fn median_of(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    median(&values)
}
