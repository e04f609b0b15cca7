//! The language of enter and exit conditions: `p95(ranking) > 100ms for 10s or breaker(ranking) != closed`.
//!
//! ```text
//! condition = clauses { "or" clauses }              any of them
//! clauses   = clause { "and" clause }               all of them
//! clause    = signal op value [ "for" duration ]
//! signal    = word [ "(" name ")" ]                 load, p95(ranking), up(backends)
//! op        = ">" | ">=" | "<" | "<=" | "==" | "!="     "=" is read as "=="
//! value     = number | percent | duration | word    3, 50%, 100ms, half-open
//! ```
//! Names and words consist of letters, digits, `-`, `_` and `.`; a word starts with a letter.
//!
//! A condition is text instead of nested TOML tables because it is mostly read, often during an incident, to
//! find out why a feature is off. There is no grouping, arithmetic or functions: anything beyond `and` and
//! `or` belongs in a signal, computed and tested in code.
//!
//! Signal values are non-negative numbers or words. A percentage is stored as a fraction (`1%` is 0.01) and a
//! duration as seconds (`100ms` is 0.1); [`Unit`] records the original notation.

mod display;
mod parse;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::parse::ParseError;

/// Maximum length of a condition in bytes: about three terminal lines.
pub const TEXT_MAX: usize = 256;
/// Maximum number of clauses in a condition.
pub const CLAUSES_MAX: usize = 8;
/// Maximum length in bytes of a signal's name, its argument, or a word.
pub const NAME_MAX: usize = 64;
/// Maximum duration in a condition. Degradation reacts within minutes, not to trends over days.
pub const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);

/// An `or` of alternatives, each an `and` of clauses. Never true if there are no alternatives.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Condition {
    /// The alternatives. The condition holds if all clauses of any one hold.
    pub any: Vec<Vec<Clause>>,
}

/// One comparison.
#[derive(Debug, Clone, PartialEq)]
pub struct Clause {
    /// The signal to compare.
    pub signal: Signal,
    /// The comparison operator.
    pub op: Op,
    /// The threshold or expected word.
    pub value: Value,
    /// The notation of the value, also used to display readings.
    pub unit: Unit,
    /// How long the comparison must hold continuously; zero means immediately.
    pub for_: Duration,
}

/// The name of an externally measured value, such as `p95(ranking)`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Signal {
    /// The metric: `p95` in `p95(ranking)`.
    pub what: String,
    /// The optional argument: `ranking` in `p95(ranking)`.
    pub of: Option<String>,
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// `>`
    Above,
    /// `>=`
    AtLeast,
    /// `<`
    Below,
    /// `<=`
    AtMost,
    /// `==`
    Is,
    /// `!=`
    IsNot,
}

/// A signal's reading, or the value it is compared with.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A plain number, a fraction, or seconds.
    Number(f64),
    /// A state: `closed`, `lost`, `true`.
    Word(String),
}

/// The notation of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// `3`. Also used for words.
    Plain,
    /// `50%`: a fraction, at most 100 %.
    Percent,
    /// `100ms`
    Seconds,
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Number(number)
    }
}

impl From<Duration> for Value {
    fn from(duration: Duration) -> Value {
        Value::Number(duration.as_secs_f64())
    }
}

impl From<&str> for Value {
    fn from(word: &str) -> Value {
        Value::Word(word.to_owned())
    }
}

impl From<bool> for Value {
    fn from(holds: bool) -> Value {
        Value::Word(holds.to_string())
    }
}

impl Clause {
    /// Compares a reading, ignoring the `for` duration. Returns `None` if the reading is missing, NaN, or of
    /// the wrong type.
    #[must_use]
    pub fn holds(&self, reading: Option<&Value>) -> Option<bool> {
        match (reading?, &self.value) {
            (Value::Number(actual), _) if actual.is_nan() => None,
            (Value::Number(actual), Value::Number(bound)) => Some(match self.op {
                Op::Above => actual > bound,
                Op::AtLeast => actual >= bound,
                Op::Below => actual < bound,
                Op::AtMost => actual <= bound,
                Op::Is => actual == bound,
                Op::IsNot => actual != bound,
            }),
            (Value::Word(actual), Value::Word(word)) => match self.op {
                Op::Is => Some(actual == word),
                Op::IsNot => Some(actual != word),
                Op::Above | Op::AtLeast | Op::Below | Op::AtMost => None,
            },
            (Value::Number(_), Value::Word(_)) | (Value::Word(_), Value::Number(_)) => None,
        }
    }
}

impl Condition {
    /// Every clause of every alternative.
    pub fn clauses(&self) -> impl Iterator<Item = &Clause> {
        self.any.iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clause(text: &str) -> Clause {
        let condition: Condition = text.parse().unwrap();
        condition.any[0][0].clone()
    }

    #[test]
    fn operators_compare_correctly_at_the_threshold() {
        for (op, [below, at, above]) in [
            (">", [false, false, true]),
            (">=", [false, true, true]),
            ("<", [true, false, false]),
            ("<=", [true, true, false]),
            ("==", [false, true, false]),
            ("!=", [true, false, true]),
        ] {
            let clause = clause(&format!("load {op} 70%"));
            for (actual, expected) in [(0.699, below), (0.7, at), (0.701, above)] {
                assert_eq!(clause.holds(Some(&actual.into())), Some(expected), "{actual} {op} 70%");
            }
        }
    }

    #[test]
    fn unknown_reading_is_neither_true_nor_false() {
        let load = clause("load > 70%");
        assert_eq!(load.holds(None), None);
        assert_eq!(load.holds(Some(&f64::NAN.into())), None);
        assert_eq!(load.holds(Some(&"high".into())), None, "a word where a number is expected");
        assert_eq!(clause("store == lost").holds(Some(&1.0.into())), None);
        assert_eq!(clause("ready == true").holds(Some(&true.into())), Some(true));
    }
}
