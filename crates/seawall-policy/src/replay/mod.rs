//! Replays a recorded trace through a policy and reports what the policy would have done.
//!
//! Yesterday's log is the cheapest place to test a policy. Policies take the time as an argument, so a day at
//! 1,000 calls/s replays in a minute, and comparing two policies takes little longer. [`trace::Reader`]
//! parses lines into [`Record`]s, [`Replay`] consumes them, and the resulting [`Report`] is printed with
//! [`Report::text`] or serialized as JSON.
//!
//! | policy | report |
//! |---|---|
//! | [`breaker`] | state changes and their causes; rejected calls and whether they would have succeeded; probes |
//! | [`retry`] | recovered failures, and why the others were not; extra load; added latency |
//! | [`rate`], [`bulkhead`], [`shed`] | periods of rejection; rejected calls and whether they would have succeeded |
//! | [`degradation`] | levels entered and left, for the signals that a trace provides |
//!
//! ## Limitations
//!
//! A replay is *open-loop*: its decisions do not affect later records. In production, a protected callee may
//! recover sooner, rejected callers may retry, and retries add to the load that caused the failures. A replay
//! shows exactly what the policy would have done to this traffic, but not the effect on the callee. Every
//! report says so.

pub mod breaker;
pub mod bulkhead;
pub mod degradation;
mod in_flight;
pub mod rate;
mod rejections;
pub mod retry;
pub mod shed;
mod stats;
mod text;
pub mod trace;

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

pub use self::in_flight::{IN_FLIGHT_MAX, TooManyInFlight};
pub use self::stats::{AdmissionStats, CHANGES_MAX, Change, Changes, Tally, TraceSummary};
use crate::priority::Priority;
use crate::{Mono, Outcome};

/// One call in a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Start time, relative to the start of the first call.
    pub at: Mono,
    /// The call's outcome.
    pub outcome: Outcome,
    /// The call's latency.
    pub took: Duration,
    /// Total number of attempts. The record describes the last one.
    pub tries: u32,
    /// Whether the call is safe to repeat.
    pub idempotent: bool,
    /// The call's priority class.
    pub priority: Priority,
    /// The value of the grouping field, if the trace is read with one.
    pub key: Option<Arc<str>>,
}

/// A replay in progress.
#[derive(Debug)]
pub enum Replay {
    /// See [`breaker`].
    Breaker(Box<breaker::Replay>),
    /// See [`retry`].
    Retry(Box<retry::Replay>),
    /// See [`rate`].
    Rate(Box<rate::Replay>),
    /// See [`bulkhead`].
    Bulkhead(Box<bulkhead::Replay>),
    /// See [`shed`].
    Shed(Box<shed::Replay>),
    /// See [`degradation`].
    Ladder(Box<degradation::Replay>),
}

/// The result of a replay.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Report {
    /// A breaker.
    Breaker(breaker::Report),
    /// A retry policy with its budget.
    Retry(retry::Report),
    /// A rate limit.
    Rate(rate::Report),
    /// A bulkhead.
    Bulkhead(bulkhead::Report),
    /// A shedder.
    Shed(shed::Report),
    /// A degradation policy.
    Ladder(degradation::Report),
}

impl Replay {
    /// Replays a circuit breaker, with one instance per record key.
    #[must_use]
    pub fn breaker(policy: crate::breaker::Policy) -> Replay {
        Replay::Breaker(Box::new(breaker::Replay::new(policy)))
    }

    /// Replays a retry policy with one shared budget. `seed` seeds the jitter.
    #[must_use]
    pub fn retry(policy: crate::retry::Policy, budget: crate::retry::BudgetPolicy, seed: u64) -> Replay {
        Replay::Retry(Box::new(retry::Replay::new(policy, budget, seed)))
    }

    /// Replays a rate limit, with one instance per record key if the policy is keyed.
    #[must_use]
    pub fn rate(policy: crate::rate::Policy) -> Replay {
        Replay::Rate(Box::new(rate::Replay::new(policy)))
    }

    /// Replays a bulkhead, with one instance per record key.
    #[must_use]
    pub fn bulkhead(policy: crate::inflight::Policy) -> Replay {
        Replay::Bulkhead(Box::new(bulkhead::Replay::new(policy)))
    }

    /// Replays a load shedder for a service that allows `capacity` requests in flight.
    #[must_use]
    pub fn shed(policy: &crate::shed::Policy, capacity: u32) -> Replay {
        Replay::Shed(Box::new(shed::Replay::new(policy, capacity)))
    }

    /// Replays a degradation policy. Without `capacity`, the `load` signal is unknown.
    #[must_use]
    pub fn degradation(policy: crate::degradation::Policy, capacity: Option<u32>) -> Replay {
        Replay::Ladder(Box::new(degradation::Replay::new(policy, capacity)))
    }

    /// Processes the next record. Records must be in order of start time.
    ///
    /// # Errors
    /// [`TooManyInFlight`], after which the replay's results are invalid.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        match self {
            Replay::Breaker(replay) => replay.step(record),
            Replay::Retry(replay) => replay.step(record),
            Replay::Rate(replay) => {
                replay.step(record);
                Ok(())
            }
            Replay::Bulkhead(replay) => replay.step(record),
            Replay::Shed(replay) => replay.step(record),
            Replay::Ladder(replay) => replay.step(record),
        }
    }

    /// Ends the replay and returns its report.
    #[must_use]
    pub fn finish(self) -> Report {
        match self {
            Replay::Breaker(replay) => Report::Breaker(replay.finish()),
            Replay::Retry(replay) => Report::Retry(replay.finish()),
            Replay::Rate(replay) => Report::Rate(replay.finish()),
            Replay::Bulkhead(replay) => Report::Bulkhead(replay.finish()),
            Replay::Shed(replay) => Report::Shed(replay.finish()),
            Replay::Ladder(replay) => Report::Ladder(replay.finish()),
        }
    }
}

#[doc(hidden)]
#[deprecated = "use `degradation`"]
pub use self::degradation as ladder;

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    self::in_flight::Crowded,
    self::stats::{Gate, Span},
};
