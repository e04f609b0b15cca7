//! A linearizability checker for a [`History`] of calls recorded by clients.
//!
//! A history is linearizable if every call appears to take effect atomically between its invocation and its
//! response. `?consistent` guarantees this, and it rules out lost writes, stale reads and two holders of one
//! lock.
//!
//! ```
//! use seawall_drill::check::linearizable::key::{Key, KeyResponse, Operation};
//! use seawall_drill::check::linearizable::{Call, History, Outcome};
//!
//! let mut history = History::<Key>::default();
//! let write = Operation::Write { value: 7 };
//! let done = Outcome::Completed(KeyResponse::Done);
//! history.push("k", Call { client: 0, operation: write, outcome: done, start: 0, end: 10 });
//! let stale = Outcome::Completed(KeyResponse::Value(None));
//! history.push("k", Call { client: 1, operation: Operation::Read, outcome: stale, start: 20, end: 30 });
//! let result = history.check();
//! assert!(!result.is_linearizable());
//! println!("{result}");
//! ```
//!
//! ## Algorithm
//!
//! Keys are independent, so each is checked separately (Herlihy and Wing's locality, "P-compositionality"):
//! 200,000 calls over 300 keys are 300 searches of 700. Each search is Wing and Gong's with Lowe's two
//! improvements: it memoizes visited configurations (the set of linearized calls and the resulting state),
//! and it linearizes a call just in time, when a response requires it. The search uses an explicit stack, so
//! a long history cannot overflow the thread's.
//!
//! ## Calls with an unknown outcome
//!
//! Such a call may take effect at any time after its invocation, or never. Each doubles the search space, and
//! a run with faults has thousands. So the search tries them last, tries only one of several equivalent
//! calls, and skips any whose effect the next call would overwrite.
//!
//! ## Time
//!
//! Timestamps are plain numbers: nanoseconds or simulation steps. Two calls that touch (one's `end` is the
//! other's `start`) count as concurrent, which can hide a violation but never produces a false one.

mod explain;
pub mod key;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;

use serde::{Deserialize, Serialize};

pub use explain::{CheckResult, Undecided, Violation};

/// Configurations visited per key before it is reported as undecided. Each costs about 200 bytes and a
/// microsecond, so the worst case is 400 MB and a few seconds. An ordinary history needs about two per call.
pub const STEPS_MAX: usize = 2_000_000;

/// The sequential specification of an object.
pub trait Model: Sized {
    type Operation: Clone + fmt::Debug + fmt::Display;
    type Response: Clone + fmt::Debug + fmt::Display;
    /// The object's state; the initial state is the default.
    type State: Clone + Default + Eq + Hash + fmt::Display;

    /// Builds the model for one key's calls. It may use facts from them to prune orders early.
    fn from_calls(calls: &[Call<Self>]) -> Self;

    /// Returns the state after `operation`, or `None` if it cannot have produced `response` in `state`.
    /// Without a response, returns the state after it succeeds, or `None` if it cannot succeed.
    fn apply(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
        response: Option<&Self::Response>,
    ) -> Option<Self::State>;

    /// Whether two operations with unknown outcomes are interchangeable, because no observation distinguishes
    /// them.
    fn are_equivalent(&self, a: &Self::Operation, b: &Self::Operation) -> bool;

    /// Whether the call never changes the state. Such a call is ignored if its outcome is unknown.
    fn is_read_only(operation: &Self::Operation, response: Option<&Self::Response>) -> bool;

    /// The value or holder that the call wrote or read. Used to find related calls when explaining a
    /// violation.
    fn subject(operation: &Self::Operation, response: Option<&Self::Response>) -> Option<u64>;

    /// The value or holder in `state`.
    fn subject_of(state: &Self::State) -> Option<u64>;
}

/// The outcome of a call, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome<A> {
    /// It returned this response.
    Completed(A),
    /// It definitely had no effect. If that is not certain, use [`Outcome::Unknown`].
    Failed,
    /// It may take effect at any time after its invocation, or never.
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Call<M: Model> {
    /// The client's id, for display only.
    pub client: u64,
    pub operation: M::Operation,
    /// How the call ended.
    pub outcome: Outcome<M::Response>,
    /// Timestamp taken before the request was sent.
    pub start: u64,
    /// Timestamp taken after the response arrived; meaningless without a response.
    pub end: u64,
}

impl<M: Model> Call<M> {
    fn response(&self) -> Option<&M::Response> {
        match &self.outcome {
            Outcome::Completed(response) => Some(response),
            Outcome::Failed | Outcome::Unknown => None,
        }
    }

    fn is_read_only(&self) -> bool {
        M::is_read_only(&self.operation, self.response())
    }

    fn subject(&self) -> Option<u64> {
        M::subject(&self.operation, self.response())
    }

    /// Whether the call completed at or after `time`.
    fn is_open_at(&self, time: u64) -> bool {
        self.response().is_some() && self.end >= time
    }
}

/// Calls grouped by key, in any order.
#[derive(Debug, Clone)]
pub struct History<M: Model> {
    keys: BTreeMap<String, Vec<Call<M>>>,
}

impl<M: Model> Default for History<M> {
    fn default() -> History<M> {
        History { keys: BTreeMap::new() }
    }
}

impl<M: Model> History<M> {
    /// Adds a call, clamping its `end` to at least its `start`.
    pub fn push(&mut self, key: &str, mut call: Call<M>) {
        call.end = call.end.max(call.start);
        match self.keys.get_mut(key) {
            Some(calls) => calls.push(call),
            None => {
                self.keys.insert(key.to_owned(), vec![call]);
            }
        }
    }

    /// Adds another client's history.
    pub fn merge(&mut self, other: History<M>) {
        for (key, calls) in other.keys {
            self.keys.entry(key).or_default().extend(calls);
        }
    }

    /// Every key with its calls.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &[Call<M>])> {
        self.keys.iter().map(|(key, calls)| (key.as_str(), calls.as_slice()))
    }

    /// Checks every key, with a limit of [`STEPS_MAX`] each.
    #[must_use]
    pub fn check(&self) -> CheckResult {
        self.check_within(STEPS_MAX)
    }

    /// Checks every key, visiting at most `steps_max` configurations each.
    #[must_use]
    pub fn check_within(&self, steps_max: usize) -> CheckResult {
        let mut result = CheckResult::default();
        for (key, calls) in self.keys() {
            result.add(key, calls, steps_max);
        }
        result
    }
}
