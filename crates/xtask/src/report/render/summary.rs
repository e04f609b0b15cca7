//! One figure over all runs of its job. The values are pooled and the worst verdict stands, so that repeating a run
//! cannot hide a miss.

use super::format::{number, quantity, scale};
use crate::report::results::{Figure, Job, Kind, Results, Run, Verdict};

pub(super) struct Summary<'a> {
    /// As recorded by the run with the worst verdict.
    pub figure: &'a Figure,
    /// Of all runs, ascending.
    pub values: Vec<f64>,
    kind: Kind,
    runs: Vec<(&'a Run, &'a Figure)>,
}

/// Why a figure has no summary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absent {
    NotRun,
    /// Every run failed before it reached the figure.
    Failed,
    /// The job does not measure it.
    Unknown,
}

impl Absent {
    pub(super) fn label(self) -> &'static str {
        if self == Absent::NotRun { "not run" } else { "not measured" }
    }
}

impl<'a> Summary<'a> {
    pub(super) fn find(results: &'a Results, path: &str) -> Result<Summary<'a>, Absent> {
        let (name, id) = path.split_once('/').ok_or(Absent::Unknown)?;
        let job =
            results.jobs.iter().find(|job| job.name == name && !job.runs.is_empty()).ok_or(Absent::NotRun)?;
        let has_failed = job.runs.iter().all(|run| run.error.is_some());
        Summary::new(job, id).ok_or(if has_failed { Absent::Failed } else { Absent::Unknown })
    }

    /// Every figure of `job`, in the order of measurement.
    pub(super) fn all(job: &'a Job) -> Vec<Summary<'a>> {
        let mut summaries: Vec<Summary<'a>> = Vec::new();
        for figure in job.runs.iter().flat_map(|run| &run.figures) {
            if !summaries.iter().any(|summary| summary.figure.id == figure.id) {
                summaries.extend(Summary::new(job, &figure.id));
            }
        }
        summaries
    }

    fn new(job: &'a Job, id: &str) -> Option<Summary<'a>> {
        let mut runs = Vec::new();
        let mut values = Vec::new();
        for run in &job.runs {
            if let Some(figure) = run.figures.iter().find(|figure| figure.id == id) {
                runs.push((run, figure));
                values.extend(figure.values.iter().flatten());
            }
        }
        values.sort_by(f64::total_cmp);
        let figure =
            runs.iter().map(|(_, figure)| *figure).max_by_key(|figure| (figure.verdict, figure.never))?;
        Some(Summary { figure, values, kind: job.kind, runs })
    }

    /// The value that is judged: a drill's worst, the geometric mean of paired ratios, and otherwise the median.
    pub(super) fn value(&self) -> Option<f64> {
        let worst = *self.values.last().filter(|_| !self.figure.never)?;
        let count = self.values.len();
        if self.figure.interval.is_some() {
            return Some((self.values.iter().map(|value| value.ln()).sum::<f64>() / count as f64).exp());
        }
        let median = f64::midpoint(self.values[(count - 1) / 2], self.values[count / 2]);
        Some(if self.kind == Kind::Drill { worst } else { median })
    }

    /// What the confidence intervals of all runs span, or else the lowest and the highest value.
    pub(super) fn range(&self) -> Option<[f64; 2]> {
        let intervals = self.runs.iter().filter_map(|(_, figure)| figure.interval);
        let span = intervals.reduce(|span, [low, high]| [span[0].min(low), span[1].max(high)]);
        span.or_else(|| Some([*self.values.first()?, *self.values.last()?]))
    }

    pub(super) fn is_quick(&self) -> bool {
        self.runs.iter().any(|(run, _)| run.quick)
    }

    pub(super) fn label(&self) -> &'a str {
        self.figure.label.as_ref().unwrap_or(&self.figure.id)
    }

    /// The value with its unit.
    pub(super) fn quantity(&self) -> String {
        match self.value() {
            Some(value) => self.qualifier(value).to_owned() + &quantity(value, &self.figure.unit),
            None if self.figure.never => "never".to_owned(),
            None => "not measured".to_owned(),
        }
    }

    /// Rounding must not make a value beyond its limit look equal to it.
    fn qualifier(&self, value: f64) -> &'static str {
        let looks_like = |limit: f64| number(limit) == number(value);
        match (self.figure.at_least, self.figure.at_most) {
            (Some(limit), _) if value < limit && looks_like(limit) => "just under ",
            (_, Some(limit)) if value > limit && looks_like(limit) => "just over ",
            _ => "",
        }
    }

    /// The value with its unit and range.
    pub(super) fn result(&self) -> String {
        let Some((value, [low, high])) = self.value().zip(self.range()) else {
            return self.quantity();
        };
        let (divisor, _) = scale(value, &self.figure.unit);
        let low = number(low / divisor);
        let high = number(high / divisor);
        if low == high { self.quantity() } else { format!("{} ({low} to {high})", self.quantity()) }
    }

    /// The baseline with its version. Runs can differ in it, if the better of two baselines counts.
    pub(super) fn baseline(&self, default: Option<&str>) -> String {
        let mut names = Vec::new();
        for (run, figure) in &self.runs {
            names.extend(figure.baseline.as_deref().or(default).map(|name| with_versions(name, run)));
        }
        names.sort();
        names.dedup();
        names.join(" or ")
    }

    pub(super) fn target(&self) -> String {
        let Figure { at_least, at_most, goal, unit, .. } = self.figure;
        let Some(limit) = at_least.or(*at_most) else { return String::new() };
        if limit == 0.0 {
            return "0".to_owned();
        }
        let sign = if at_least.is_some() { "≥" } else { "≤" };
        // A unit of several words is not repeated.
        let limit = if unit.contains(' ') { number(limit) } else { quantity(limit, unit) };
        let goal = goal.map(|goal| format!(", goal {}", number(goal))).unwrap_or_default();
        format!("{sign} {limit}{goal}")
    }

    pub(super) fn verdict(&self) -> String {
        let text = verdict_of_runs(self.runs.iter().filter_map(|(_, figure)| figure.verdict).collect());
        if self.figure.verdict == Some(Verdict::Inconclusive) {
            let met = self.values.iter().filter(|value| self.meets_target(**value)).count();
            let rounds = format!("{text}: met in {met} of {} rounds", self.values.len());
            let average = if self.figure.interval.is_some() { "mean" } else { "median" };
            if self.is_miss() { format!("**{average} missed**; {rounds}") } else { rounds }
        } else if self.misses_goal() && self.figure.verdict != Some(Verdict::Missed) {
            text + "; goal missed"
        } else {
            text
        }
    }

    /// Noise must not hide a miss, so an inconclusive result counts by its value.
    pub(super) fn is_miss(&self) -> bool {
        match self.figure.verdict {
            Some(Verdict::Inconclusive) => self.value().is_some_and(|value| !self.meets_target(value)),
            verdict => verdict == Some(Verdict::Missed),
        }
    }

    fn meets_target(&self, value: f64) -> bool {
        self.figure.at_least.is_none_or(|limit| value >= limit)
            && self.figure.at_most.is_none_or(|limit| value <= limit)
    }

    fn misses_goal(&self) -> bool {
        let Some((value, goal)) = self.value().zip(self.figure.goal) else { return false };
        if self.figure.at_least.is_some() { value < goal } else { value > goal }
    }
}

/// The worst verdict, and how many of the runs had it.
pub(super) fn verdict_of_runs(verdicts: Vec<Verdict>) -> String {
    let Some(&worst) = verdicts.iter().max() else { return String::new() };
    let label = if worst >= Verdict::NotMeasured {
        format!("**{}**", worst.label())
    } else {
        worst.label().to_owned()
    };
    match verdicts.len() {
        1 => label,
        runs => format!(
            "{label} in {} of {runs} runs",
            verdicts.iter().filter(|verdict| **verdict == worst).count()
        ),
    }
}

fn with_versions(baseline: &str, run: &Run) -> String {
    let words = baseline.split(' ').map(|word| {
        let name = word.trim_end_matches(',');
        match run.versions.get(name) {
            Some(version) => word.replace(name, &format!("{name} {version}")),
            None => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}
