//! Counters and state changes collected during a replay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::Record;
use crate::{Mono, Outcome};

/// Maximum number of changes stored per replay. Later ones are only counted.
pub const CHANGES_MAX: usize = 10_000;

/// Outcome counts and latency of a set of calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Number of calls.
    pub calls: u64,
    /// Calls that succeeded.
    pub succeeded: u64,
    /// Calls that failed, timed out, or found the callee unreachable or overloaded.
    pub failed: u64,
    /// Calls abandoned by the caller.
    pub abandoned: u64,
    /// Total latency.
    #[serde(rename = "waited_ms", serialize_with = "ms")]
    pub waited: Duration,
    /// Maximum latency.
    #[serde(rename = "longest_ms", serialize_with = "ms")]
    pub longest: Duration,
}

impl Tally {
    /// Counts one call.
    pub fn add(&mut self, outcome: Outcome, waited: Duration) {
        self.calls += 1;
        match outcome {
            Outcome::Success => self.succeeded += 1,
            Outcome::Abandoned => self.abandoned += 1,
            _failure => self.failed += 1,
        }
        self.waited = self.waited.saturating_add(waited);
        self.longest = self.longest.max(waited);
    }

    /// Mean latency.
    #[must_use]
    pub fn mean(&self) -> Duration {
        mean(self.waited, self.calls)
    }
}

pub(super) fn mean(total: Duration, n: u64) -> Duration {
    let nanos = total.as_nanos() / u128::from(n.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Summary of a trace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct TraceSummary {
    /// From the start of the first call to the end of the last.
    #[serde(rename = "lasted_ms", serialize_with = "ms")]
    pub lasted: Duration,
    /// The recorded calls, without the policy.
    pub calls: Tally,
    /// Calls that were already retried when recorded. The trace has only their last attempt.
    pub tried_again: u64,
}

impl TraceSummary {
    pub(super) fn add(&mut self, record: &Record) {
        self.calls.add(record.outcome, record.took);
        self.lasted = self.lasted.max((record.at + record.took).since(Mono::default()));
        self.tried_again += u64::from(record.tries > 1);
    }
}

/// A state change of the policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    /// Time since the start of the first call.
    #[serde(rename = "at_ms", serialize_with = "at_ms")]
    pub at: Mono,
    /// The instance that changed, if there are several.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "text")]
    pub key: Option<Arc<str>>,
    /// The previous state.
    pub from: &'static str,
    /// The new state.
    pub to: &'static str,
    /// The cause, as text.
    pub why: String,
}

/// The first changes, and a count of the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Changes {
    /// At most [`CHANGES_MAX`].
    pub first: Vec<Change>,
    /// Number of changes that were not stored.
    pub more: u64,
}

impl Changes {
    pub(super) fn add(&mut self, change: Change) {
        if self.first.len() < CHANGES_MAX {
            self.first.push(change);
        } else {
            self.more += 1;
        }
    }

    /// Stable sort by time.
    pub(super) fn sort(&mut self) {
        self.first.sort_by_key(|change| change.at);
    }
}

/// The results of a policy that admits or rejects calls.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct AdmissionStats {
    /// Summary of the trace.
    pub trace: TraceSummary,
    /// Admitted calls.
    pub served: Tally,
    /// Rejected calls, with the outcome and latency they would have had.
    pub refused: Tally,
    /// The policy's state changes.
    pub changes: Changes,
}

impl AdmissionStats {
    pub(super) fn add(&mut self, record: &Record, admitted: bool) {
        self.trace.add(record);
        let tally = if admitted { &mut self.served } else { &mut self.refused };
        tally.add(record.outcome, record.took);
    }
}

pub(super) fn ms<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(time.as_nanos() as f64 / 1e6)
}

pub(super) fn at_ms<S: Serializer>(at: &Mono, serializer: S) -> Result<S::Ok, S::Error> {
    ms(&at.since(Mono::default()), serializer)
}

pub(super) fn ms_map<S: Serializer>(
    times: &BTreeMap<u8, Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(times.iter().map(|(key, time)| (key, time.as_nanos() as f64 / 1e6)))
}

fn text<S: Serializer>(text: &Option<Arc<str>>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text.as_deref().unwrap_or_default())
}

#[doc(hidden)]
#[deprecated = "use `TraceSummary`"]
pub type Span = TraceSummary;

#[doc(hidden)]
#[deprecated = "use `AdmissionStats`"]
pub type Gate = AdmissionStats;
