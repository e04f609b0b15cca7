//! Tracks how long each clause of a condition has held.
//!
//! Durations are accumulated per step instead of measured from a start time, so the caller can cap how much a
//! pause between steps counts.

use std::time::Duration;

use super::condition::{Clause, Condition, Signal, Value};

#[derive(Debug)]
pub(crate) struct ConditionTracker {
    any: Vec<Vec<TimedClause>>,
}

#[derive(Debug)]
struct TimedClause {
    clause: Clause,
    /// Index into the readings.
    reading: usize,
    /// `None` if the clause is false or its signal is unknown.
    held_for: Option<Duration>,
}

pub(crate) struct Evaluation {
    /// Whether all clauses of some alternative are true now, ignoring their `for` durations.
    pub(crate) holds: bool,
    /// The first alternative whose clauses have all held for their `for` durations.
    pub(crate) sustained: Option<usize>,
}

impl ConditionTracker {
    /// Adds the condition's signals to `signals`, without duplicates.
    pub(crate) fn new(condition: Option<&Condition>, signals: &mut Vec<Signal>) -> Self {
        let mut timed = |clause: &Clause| {
            let known = signals.iter().position(|signal| *signal == clause.signal);
            let reading = known.unwrap_or_else(|| {
                signals.push(clause.signal.clone());
                signals.len() - 1
            });
            TimedClause { clause: clause.clone(), reading, held_for: None }
        };
        let any = condition.map_or(&[][..], |condition| &condition.any);
        // An empty alternative would be vacuously true.
        let any = any.iter().filter(|clauses| !clauses.is_empty());
        Self { any: any.map(|clauses| clauses.iter().map(&mut timed).collect()).collect() }
    }

    /// Evaluates one reading per signal, taken `elapsed` after the previous one.
    pub(crate) fn evaluate(&mut self, readings: &[Option<Value>], elapsed: Duration) -> Evaluation {
        for timed in self.any.iter_mut().flatten() {
            let holds = timed.clause.holds(readings[timed.reading].as_ref()) == Some(true);
            timed.held_for = holds.then(|| timed.held_for.map_or(Duration::ZERO, |held| held + elapsed));
        }
        let long_enough = |timed: &TimedClause| timed.held_for.is_some_and(|held| held >= timed.clause.for_);
        Evaluation {
            holds: self.any.iter().any(|clauses| clauses.iter().all(|timed| timed.held_for.is_some())),
            sustained: self.any.iter().position(|clauses| clauses.iter().all(long_enough)),
        }
    }

    /// Formats an alternative's clauses with the current signal values.
    pub(crate) fn describe(&self, alternative: usize, readings: &[Option<Value>]) -> String {
        let parts = self.any[alternative].iter().filter_map(|TimedClause { clause, reading, .. }| {
            let value = clause.unit.show(readings[*reading].as_ref()?);
            Some(format!("{} is {value} ({clause})", clause.signal))
        });
        parts.collect::<Vec<_>>().join(" and ")
    }
}
