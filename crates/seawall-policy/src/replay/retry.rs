//! Replays a retry policy and its budget: which failures it recovers, and the added load and latency.
//!
//! A trace has no outcome for a simulated retry, so a retry takes the outcome and latency of the first
//! recorded call that starts at or after it. That is accurate for failures that depend on time (an outage, a
//! restart) and not on the request. It is optimistic for failures caused by load, because retries add load.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::Record;
use super::in_flight::{InFlight, TooManyInFlight};
use super::stats::{Tally, TraceSummary, ms};
use crate::retry::{BudgetPolicy, Core as Budget, Next, Policy};
use crate::{Mono, Outcome, Rng};

/// The window for peak load, the same as the budget's.
const LOAD_WINDOW: Duration = Duration::from_secs(10);

/// Replays a retry policy with one shared budget.
#[derive(Debug)]
pub struct Replay {
    policy: Policy,
    budget: Budget,
    rng: Rng,
    in_flight: InFlight<Event>,
    slot: Load,
    slot_number: u64,
    report: Report,
}

#[derive(Debug)]
enum Event {
    /// An attempt ends.
    Ended(Call, Outcome),
    /// The next attempt starts.
    Due(Call),
}

/// One call across its attempts.
#[derive(Debug, Clone, Copy)]
struct Call {
    started: Mono,
    /// When the call would have ended without retries.
    first_ended: Mono,
    /// When the latest failed attempt ended.
    last_ended: Mono,
    attempts: u32,
    idempotent: bool,
}

/// Counts of first attempts and retries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Load {
    /// First attempts.
    pub calls: u64,
    /// Retries.
    pub retries: u64,
}

impl Load {
    /// Total attempts divided by first attempts.
    #[must_use]
    pub fn amplification(&self) -> f64 {
        (self.calls + self.retries) as f64 / self.calls.max(1) as f64
    }
}

/// The result of a retry replay.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Summary of the trace: what callers see without retries.
    pub trace: TraceSummary,
    /// What callers see with retries.
    pub served: Tally,
    /// The load on the callee.
    pub load: Load,
    /// The ten seconds with the most retries.
    pub busiest: Load,
    /// Number of failures recovered by a retry.
    pub mended: u64,
    /// Total latency added to recovered calls.
    #[serde(rename = "mended_later_ms", serialize_with = "ms")]
    pub mended_later: Duration,
    /// Maximum latency added to a recovered call.
    #[serde(rename = "mended_latest_ms", serialize_with = "ms")]
    pub mended_latest: Duration,
    /// Total latency added to calls that still failed.
    #[serde(rename = "failed_later_ms", serialize_with = "ms")]
    pub failed_later: Duration,
    /// Number of calls that stopped retrying, by reason.
    pub given_up: BTreeMap<&'static str, u64>,
}

impl Replay {
    /// Starts with an unused budget. `seed` seeds the jitter.
    #[must_use]
    pub fn new(policy: Policy, budget: BudgetPolicy, seed: u64) -> Replay {
        Replay {
            policy,
            budget: Budget::new(budget),
            rng: Rng::new(seed),
            in_flight: InFlight::new(),
            slot: Load::default(),
            slot_number: 0,
            report: Report::default(),
        }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        self.advance_to(record)?;
        self.report.trace.add(record);
        self.budget.deposit(record.at);
        self.load(record.at).calls += 1;
        let first_ended = record.at + record.took;
        let idempotent = record.idempotent;
        let call = Call { started: record.at, first_ended, last_ended: first_ended, attempts: 1, idempotent };
        self.in_flight.push(first_ended, Event::Ended(call, record.outcome))
    }

    /// Completes all in-flight calls and returns the report. Retries that would start after the last record
    /// are dropped, because their outcome is unknown.
    #[must_use]
    pub fn finish(mut self) -> Report {
        while let Some((at, event)) = self.in_flight.pop_ended(None) {
            match event {
                // Cannot fail: an entry was just removed from the queue.
                Event::Ended(call, outcome) => drop(self.on_attempt_end(call, outcome, at)),
                Event::Due(call) => self.give_up("trace-ended", call, call.last_ended),
            }
        }
        self.load(Mono(u64::MAX));
        self.report
    }

    /// Processes all events up to and including this record's start.
    fn advance_to(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        while let Some((at, event)) = self.in_flight.pop_ended(Some(record.at)) {
            match event {
                Event::Ended(call, outcome) => self.on_attempt_end(call, outcome, at)?,
                Event::Due(call) => {
                    self.load(at).retries += 1;
                    let call = Call { attempts: call.attempts + 1, ..call };
                    self.in_flight.push(at + record.took, Event::Ended(call, record.outcome))?;
                }
            }
        }
        Ok(())
    }

    fn on_attempt_end(&mut self, call: Call, outcome: Outcome, now: Mono) -> Result<(), TooManyInFlight> {
        if !outcome.is_failure() {
            self.report.served.add(outcome, now.since(call.started));
            if call.attempts > 1 && outcome == Outcome::Success {
                let added_latency = now.since(call.first_ended);
                self.report.mended += 1;
                self.report.mended_later += added_latency;
                self.report.mended_latest = self.report.mended_latest.max(added_latency);
            }
            return Ok(());
        }
        let elapsed = now.since(call.started);
        let next =
            self.policy.next(call.attempts, outcome, call.idempotent, elapsed, Duration::MAX, &mut self.rng);
        match next {
            Next::Stop(reason) => self.give_up(reason.as_str(), call, now),
            Next::Elsewhere { .. } => self.give_up("only-elsewhere", call, now),
            Next::Again { after, cost } if self.budget.withdraw(now, cost) => {
                return self.in_flight.push(now + after, Event::Due(Call { last_ended: now, ..call }));
            }
            Next::Again { .. } => self.give_up("budget", call, now),
        }
        Ok(())
    }

    fn give_up(&mut self, reason: &'static str, call: Call, now: Mono) {
        *self.report.given_up.entry(reason).or_default() += 1;
        self.report.served.add(Outcome::Failed, now.since(call.started));
        self.report.failed_later += now.since(call.first_ended);
    }

    /// The counters for an attempt that starts at `now`. Attempts arrive in time order.
    fn load(&mut self, now: Mono) -> &mut Load {
        let number = now.0 / LOAD_WINDOW.as_nanos() as u64;
        if number > self.slot_number {
            self.report.load.calls += self.slot.calls;
            self.report.load.retries += self.slot.retries;
            if self.slot.retries > self.report.busiest.retries {
                self.report.busiest = self.slot;
            }
            self.slot = Load::default();
            self.slot_number = number;
        }
        &mut self.slot
    }
}
