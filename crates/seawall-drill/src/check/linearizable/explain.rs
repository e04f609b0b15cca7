//! Results of a linearizability check, with a short explanation of each violation.
//!
//! A violation shows the first response that no order explains, the states possible at that time, and the few
//! related calls: concurrent writes, and the calls that wrote or last read the values involved.

use std::collections::BTreeSet;
use std::fmt;

use super::search::{SearchResult, search};
use super::{Call, Model, Outcome};

/// Related calls shown per violation. The latest are kept, as they are closest to it.
const RELATED_MAX: usize = 12;

/// States shown per violation.
const STATES_MAX: usize = 6;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckResult {
    pub keys: usize,
    pub calls: usize,
    /// Number of calls with an unknown outcome.
    pub unknown: usize,
    /// Keys that are not linearizable.
    pub violations: Vec<Violation>,
    /// Keys whose search hit the step limit.
    pub undecided: Vec<Undecided>,
}

/// A key whose history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub key: String,
    /// The first call whose response no order explains.
    pub unexplained: String,
    /// All states possible while that call was in flight.
    pub states: Vec<String>,
    /// The related calls, in invocation order.
    pub related: Vec<String>,
}

/// A key whose search hit the step limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undecided {
    pub key: String,
    /// Number of calls on the key.
    pub calls: usize,
    /// Configurations visited before giving up.
    pub steps: usize,
}

impl CheckResult {
    /// Whether every key was decided and none has a violation.
    #[must_use]
    pub fn is_linearizable(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }

    pub(super) fn add<M: Model>(&mut self, key: &str, calls: &[Call<M>], steps_max: usize) {
        self.keys += 1;
        self.calls += calls.len();
        self.unknown += calls.iter().filter(|call| matches!(call.outcome, Outcome::Unknown)).count();
        match search(calls, steps_max) {
            SearchResult::Linearizable => {}
            SearchResult::Undecided => {
                self.undecided.push(Undecided { key: key.to_owned(), calls: calls.len(), steps: steps_max });
            }
            SearchResult::Violation { unexplained, states } => {
                let mut subjects: BTreeSet<u64> = states.iter().filter_map(M::subject_of).collect();
                subjects.extend(unexplained.subject());
                let related = related_calls(calls, unexplained, &subjects);
                let states: BTreeSet<String> = states.iter().map(ToString::to_string).collect();
                self.violations.push(Violation {
                    key: key.to_owned(),
                    unexplained: unexplained.to_string(),
                    states: states.into_iter().collect(),
                    related: related.into_iter().map(ToString::to_string).collect(),
                });
            }
        }
    }
}

/// Selects the writes that overlap the call or involve one of `subjects`, and the last earlier read of each
/// subject.
fn related_calls<'a, M: Model>(
    calls: &'a [Call<M>],
    unexplained: &Call<M>,
    subjects: &BTreeSet<u64>,
) -> Vec<&'a Call<M>> {
    let involves_subject = |call: &Call<M>| call.subject().is_some_and(|subject| subjects.contains(&subject));
    let before = calls.iter().filter(|call| {
        let is_other = !std::ptr::eq(*call, unexplained) && !matches!(call.outcome, Outcome::Failed);
        is_other && call.start <= unexplained.end
    });
    let (reads, writes): (Vec<_>, Vec<_>) = before.partition(|call| call.is_read_only());
    let mut related: Vec<&Call<M>> =
        writes.into_iter().filter(|c| involves_subject(c) || c.is_open_at(unexplained.start)).collect();
    for subject in subjects {
        let earlier_reads =
            reads.iter().filter(|c| c.subject() == Some(*subject) && !c.is_open_at(unexplained.start));
        related.extend(earlier_reads.max_by_key(|call| call.end));
    }
    related.sort_by_key(|call| call.start);
    related.split_off(related.len().saturating_sub(RELATED_MAX))
}

impl<M: Model> fmt::Display for Call<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call { client, operation, start, end, .. } = self;
        match &self.outcome {
            Outcome::Completed(response) => {
                write!(f, "client {client}, {start} to {end}: {operation} -> {response}")
            }
            Outcome::Failed => write!(f, "client {client}, {start} to {end}: {operation} -> failed"),
            Outcome::Unknown => write!(f, "client {client}, {start}, outcome unknown: {operation}"),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: no order of the calls explains", self.key)?;
        writeln!(f, "    {}", self.unexplained)?;
        let more = self.states.len().saturating_sub(STATES_MAX);
        let states = self.states[..self.states.len() - more].join(", or ");
        let more = if more > 0 { format!(", or {more} others") } else { String::new() };
        writeln!(f, "  Possible states: {states}{more}. Related calls:")?;
        self.related.iter().try_for_each(|call| writeln!(f, "    {call}"))
    }
}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {} calls, not decided within {} steps", self.key, self.calls, self.steps)
    }
}

impl fmt::Display for CheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} calls on {} keys, {} with unknown outcome; keys violated: {}, undecided: {}",
            self.calls,
            self.keys,
            self.unknown,
            self.violations.len(),
            self.undecided.len()
        )?;
        self.violations.iter().try_for_each(|violation| violation.fmt(f))?;
        self.undecided.iter().try_for_each(|undecided| undecided.fmt(f))
    }
}
