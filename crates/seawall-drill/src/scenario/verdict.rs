//! Turns measurements into a verdict: PASS, FAIL or NOT MEASURED.
//!
//! The worst repeat counts, so one FAIL fails the target. NOT MEASURED is never a pass, or an unmeasured
//! target would be the easiest to meet.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::report::Repeat;
use crate::table::{label, number};

/// A measure and its upper bound.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Target {
    pub name: &'static str,
    pub unit: &'static str,
    /// The bound. A measure without one is informational.
    pub at_most: Option<f64>,
    /// What the measure covers, or the reason for its bound.
    pub rationale: &'static str,
}

impl Target {
    pub(super) const fn at_most(
        name: &'static str,
        bound: f64,
        unit: &'static str,
        rationale: &'static str,
    ) -> Target {
        Target { name, unit, at_most: Some(bound), rationale }
    }

    pub(super) const fn informational(
        name: &'static str,
        unit: &'static str,
        rationale: &'static str,
    ) -> Target {
        Target { name, unit, at_most: None, rationale }
    }
}

/// What one repeat measured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// A value in the target's unit.
    Measured(f64),
    /// The awaited event did not happen in time; worse than any number.
    Never,
    /// It could not be measured, for this reason.
    NotMeasured(String),
}

/// The result for a target, a scenario or a whole matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Measured and within the bound.
    Pass,
    /// Measured and beyond the bound.
    Fail,
    /// Not measured, so neither passed nor failed.
    NotMeasured,
}

/// One target with all its repeats.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Measure {
    pub name: String,
    pub unit: String,
    /// The name as the table shows it.
    #[serde(default)]
    pub label: String,
    /// The unit as the table shows it.
    #[serde(default)]
    pub unit_label: String,
    /// The bound, if there is one.
    pub at_most: Option<f64>,
    /// What the measure covers, or the reason for its bound.
    #[serde(rename = "source")]
    pub rationale: String,
    /// One for each repeat.
    pub repeats: Vec<Value>,
    /// The worst value of all repeats, which decides the verdict.
    pub worst: Value,
    /// `None` for a measure without a bound.
    pub verdict: Option<Verdict>,
}

impl Value {
    /// A duration in seconds, or `Never` if the awaited event did not happen.
    pub(super) fn seconds(duration: Option<Duration>) -> Value {
        duration.map_or(Value::Never, |duration| Value::Measured(duration.as_secs_f64()))
    }

    /// The longest of the durations, or `Never` if one of them is missing.
    pub(super) fn longest(mut durations: impl Iterator<Item = Option<Duration>>) -> Value {
        Value::seconds(durations.try_fold(Duration::ZERO, |longest, duration| Some(longest.max(duration?))))
    }

    /// For a report. Only a number has a unit.
    pub(super) fn with_unit(&self, unit: &str) -> String {
        match self {
            Value::Measured(_) => format!("{self} {unit}"),
            Value::Never | Value::NotMeasured(_) => self.to_string(),
        }
    }

    /// Larger is worse.
    fn severity(&self) -> f64 {
        match self {
            Value::Measured(value) => *value,
            Value::Never => f64::INFINITY,
            Value::NotMeasured(_) => f64::NEG_INFINITY,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Measured(value) => f.write_str(&number(*value)),
            Value::Never => f.write_str("never"),
            Value::NotMeasured(_) => f.write_str("?"),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Verdict::Pass => "PASS",
            Verdict::Fail => "FAIL",
            Verdict::NotMeasured => "NOT MEASURED",
        })
    }
}

impl Verdict {
    /// The worst of the verdicts; NOT MEASURED if there are none.
    #[must_use]
    pub fn worst_of(verdicts: impl IntoIterator<Item = Verdict>) -> Verdict {
        let worse = |a, b| match (a, b) {
            (Verdict::Fail, _) | (_, Verdict::Fail) => Verdict::Fail,
            (Verdict::NotMeasured, _) | (_, Verdict::NotMeasured) => Verdict::NotMeasured,
            _ => Verdict::Pass,
        };
        verdicts.into_iter().reduce(worse).unwrap_or(Verdict::NotMeasured)
    }

    /// Process exit code: 0 passed, 3 a target was missed, 1 not measured.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Pass => 0,
            Verdict::Fail => 3,
            Verdict::NotMeasured => 1,
        }
    }
}

#[must_use]
pub fn judge(targets: &[Target], repeats: &[Repeat]) -> Vec<Measure> {
    targets.iter().map(|target| measure(target, repeats)).collect()
}

fn measure(target: &Target, repeats: &[Repeat]) -> Measure {
    let missing = || Value::NotMeasured("the scenario recorded no value".to_owned());
    let values: Vec<Value> = repeats
        .iter()
        .map(|repeat| repeat.values.get(target.name).cloned().unwrap_or_else(missing))
        .collect();
    let worst =
        values.iter().max_by(|a, b| a.severity().total_cmp(&b.severity())).cloned().unwrap_or_else(missing);
    let verdict = target.at_most.map(|bound| {
        if worst.severity() > bound {
            Verdict::Fail
        } else if values.is_empty() || values.iter().any(|value| matches!(value, Value::NotMeasured(_))) {
            Verdict::NotMeasured
        } else {
            Verdict::Pass
        }
    });
    Measure {
        name: target.name.to_owned(),
        unit: target.unit.to_owned(),
        label: label(target.name).to_owned(),
        unit_label: label(target.unit).to_owned(),
        at_most: target.at_most,
        rationale: target.rationale.to_owned(),
        repeats: values,
        worst,
        verdict,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTO: Target = Target::at_most("rto", 30.0, "s", "recovery within 30 s");
    const INFORMATIONAL: Target = Target::informational("detection", "s", "");

    fn verdict(values: &[Value]) -> Option<Verdict> {
        let repeats: Vec<Repeat> = values
            .iter()
            .map(|value| {
                let mut repeat = Repeat::new(0);
                repeat.record("rto", value.clone());
                repeat
            })
            .collect();
        judge(&[RTO], &repeats)[0].verdict
    }

    fn unknown() -> Value {
        Value::NotMeasured("why".to_owned())
    }

    #[test]
    fn worst_repeat_decides_the_verdict() {
        use Value::Measured;
        assert_eq!(verdict(&[Measured(1.0), Measured(30.0)]), Some(Verdict::Pass));
        assert_eq!(verdict(&[Measured(1.0), Measured(30.1), Measured(2.0)]), Some(Verdict::Fail));
    }

    #[test]
    fn never_fails_and_unmeasured_does_not_pass() {
        assert_eq!(verdict(&[Value::Never]), Some(Verdict::Fail));
        assert_eq!(verdict(&[Value::Measured(1.0), unknown()]), Some(Verdict::NotMeasured));
        assert_eq!(verdict(&[unknown(), Value::Measured(31.0)]), Some(Verdict::Fail));
        assert_eq!(verdict(&[]), Some(Verdict::NotMeasured));
        assert_eq!(judge(&[RTO], &[Repeat::new(0)])[0].verdict, Some(Verdict::NotMeasured));
    }

    #[test]
    fn measure_without_a_bound_has_no_verdict() {
        let mut repeat = Repeat::new(0);
        repeat.record("detection", Value::Measured(99.0));
        let measure = &judge(&[INFORMATIONAL], &[repeat])[0];
        assert_eq!((measure.verdict, &measure.worst), (None, &Value::Measured(99.0)));
    }

    #[test]
    fn fail_outranks_other_verdicts() {
        use Verdict::{Fail, NotMeasured, Pass};
        assert_eq!(Verdict::worst_of([Pass, NotMeasured, Fail]), Fail);
        assert_eq!(Verdict::worst_of([Pass, NotMeasured]), NotMeasured);
        assert_eq!(Verdict::worst_of([Pass, Pass]), Pass);
        assert_eq!(Verdict::worst_of([]), NotMeasured);
        assert_eq!([Pass, Fail, NotMeasured].map(Verdict::exit_code), [0, 3, 1]);
    }
}
