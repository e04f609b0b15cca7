//! The results of a benchmark as data, which `bench --json` writes for `cargo xtask report`.
//!
//! A figure's id is a path such as `http1/nginx/cpu`. The manual's tables refer to these ids.

use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;

use super::comparison::Round;
use super::estimate::Estimate;
use super::evaluation::{Cost, Evaluation, Verdict};
use super::outcome::Outcome;
use super::targets::{Measure, Target};

#[derive(Debug, Clone, Serialize)]
pub struct Figure {
    id: String,
    unit: &'static str,
    /// What a ratio is relative to.
    baseline: Option<String>,
    /// One value per round. The result is their geometric mean if there is an interval, and otherwise their median.
    values: Vec<f64>,
    /// The 95 % confidence interval.
    interval: Option<[f64; 2]>,
    at_least: Option<f64>,
    at_most: Option<f64>,
    goal: Option<f64>,
    verdict: Option<&'static str>,
}

impl Figure {
    fn new(id: &str, unit: &'static str, values: Vec<f64>) -> Figure {
        let id = slug(id);
        Figure {
            id,
            unit,
            baseline: None,
            values,
            interval: None,
            at_least: None,
            at_most: None,
            goal: None,
            verdict: None,
        }
    }
}

/// Collects figures. Clones share one list, because benchmarks run on threads of their own.
#[derive(Debug, Clone, Default)]
pub struct Figures(Arc<Mutex<Vec<Figure>>>);

impl Figures {
    pub fn to_vec(&self) -> Vec<Figure> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn push(&self, figure: Figure) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(figure);
    }

    /// Records a figure that has no target.
    pub(super) fn plain(&self, id: &str, unit: &'static str, values: impl IntoIterator<Item = f64>) {
        self.push(Figure::new(id, unit, values.into_iter().collect()));
    }

    /// Records paired ratios that have no target.
    pub(super) fn ratio(&self, id: &str, unit: &'static str, ratios: Vec<f64>) {
        let interval = Estimate::of(&ratios).interval;
        self.push(Figure { interval, ..Figure::new(id, unit, ratios) });
    }

    /// Records a figure with an upper limit.
    pub(super) fn limited(&self, id: &str, unit: &'static str, values: &[f64], limit: f64, verdict: Verdict) {
        let figure = Figure::new(id, unit, values.to_vec());
        self.push(Figure { at_most: Some(limit), verdict: verdict_name(verdict), ..figure });
    }

    /// Records a figure with its target. An absolute measure has no `baseline`.
    pub(super) fn evaluated(
        &self,
        id: &str,
        baseline: Option<&str>,
        target: &Target,
        evaluation: &Evaluation,
    ) {
        let is_minimum = target.measure.higher_is_better();
        self.push(Figure {
            baseline: baseline.map(str::to_owned),
            at_least: is_minimum.then_some(target.limit),
            at_most: (!is_minimum).then_some(target.limit),
            goal: target.goal,
            interval: evaluation.ratio.interval,
            verdict: verdict_name(evaluation.verdict),
            ..Figure::new(id, unit_of(target.measure), evaluation.ratios.clone())
        });
    }

    /// Records one side's CPU time per operation as `{side}/cpu`.
    pub(super) fn costs(&self, side: &str, costs: impl Iterator<Item = Cost>) {
        self.plain(&format!("{side}/cpu"), "µs", costs.map(Cost::micros_per_operation));
    }

    /// Records one side's rounds under an external load generator.
    pub(super) fn rounds(&self, side: &str, rounds: &[Round]) {
        let user = |round: &Round| round.cpu.user.as_secs_f64() * 1e6 / round.load.requests as f64;
        let p99 = rounds.iter().map(|round| round.load.p99.as_secs_f64() * 1e3);
        self.costs(side, rounds.iter().map(Round::cost));
        self.plain(&format!("{side}/user"), "µs", rounds.iter().map(user));
        // Not every generator measures latency.
        self.plain(&format!("{side}/p99"), "ms", p99.filter(|millis| *millis > 0.0));
    }

    /// Records one side's rounds under the built-in clients.
    pub(super) fn outcomes(&self, side: &str, outcomes: &[Outcome]) {
        let rate = |outcome: &Outcome| outcome.operations as f64 / outcome.elapsed.as_secs_f64();
        self.costs(side, outcomes.iter().map(Outcome::cost));
        self.plain(&format!("{side}/rate"), "per second", outcomes.iter().map(rate));
        self.plain(&format!("{side}/p99"), "ms", outcomes.iter().map(|outcome| outcome.latency(0.99)));
    }
}

fn unit_of(measure: Measure) -> &'static str {
    match measure {
        Measure::RelativePerCpuSecond => "× rate per CPU-second",
        Measure::AbsolutePerCpuSecond => "per CPU-second",
        Measure::CpuPerOperation => "× CPU time",
        Measure::RelativeToFetchAdd | Measure::TwoThreadSlowdown | Measure::TimePerOperation => "× time",
        Measure::OperationsPerSecond => "× rate",
        Measure::PerSync => "per sync",
        Measure::Seconds => "s",
    }
}

fn verdict_name(verdict: Verdict) -> Option<&'static str> {
    match verdict {
        Verdict::Met => Some("met"),
        Verdict::Missed => Some("missed"),
        Verdict::Inconclusive(_) => Some("inconclusive"),
        Verdict::NotEvaluated => None,
    }
}

/// Turns `TAOBench O/Redis + PostgreSQL` into `taobench-o/redis-postgresql`.
pub(super) fn slug(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        let words = segment.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        segments.push(words.collect::<Vec<_>>().join("-"));
    }
    segments.join("/").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figure_has_a_normalized_id_its_limit_and_its_verdict() {
        let figures = Figures::default();
        figures.limited("TAOBench O / Redis + PostgreSQL", "ms", &[2.0], 1.0, Verdict::Missed);
        let json = serde_json::to_value(figures.to_vec()).unwrap();
        assert_eq!(json[0]["id"], "taobench-o/redis-postgresql");
        assert_eq!(json[0]["at_most"], 1.0);
        assert_eq!(json[0]["verdict"], "missed");
    }
}
