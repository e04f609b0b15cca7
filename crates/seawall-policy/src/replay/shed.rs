//! Replays a load shedder: which calls it would have rejected.
//!
//! Of the three load signals, a trace provides only requests in flight, relative to a capacity given by the
//! caller. Queue delay and CPU usage are missing, so a real shedder would reject at least as many. A call's
//! class comes from the `priority` column and defaults to P0, which is never shed.
//! `hk` is the shard-key hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Record;
use super::in_flight::{InFlight, TooManyInFlight};
use super::rejections::Rejections;
use super::stats::{AdmissionStats, Tally, ms};
use crate::Wall;
use crate::placement::hash;
use crate::priority::Priority;
use crate::shed::{Core, Decision, Policy};

/// Replays a load shedder for one service.
#[derive(Debug)]
pub struct Replay {
    core: Core,
    capacity: u32,
    in_flight: InFlight<()>,
    classes: [ClassState; 5],
    report: Report,
}

#[derive(Debug)]
struct ClassState {
    name: Arc<str>,
    rejections: Rejections,
}

/// The results for one priority class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Class {
    /// Admitted calls.
    pub served: Tally,
    /// Rejected calls.
    pub refused: Tally,
}

/// The result of a shedder replay.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Admitted and rejected calls.
    #[serde(flatten)]
    pub gate: AdmissionStats,
    /// The same per priority class in the trace, by name.
    pub classes: BTreeMap<&'static str, Class>,
    /// Number of calls admitted after a delay.
    pub delayed: u64,
    /// Total delay of those calls.
    #[serde(rename = "delayed_for_ms", serialize_with = "ms")]
    pub delayed_for: Duration,
    /// Peak load with the shedder in place.
    pub load: f64,
}

impl Replay {
    /// Starts a replay for a service that allows `capacity` requests in flight.
    #[must_use]
    pub fn new(policy: &Policy, capacity: u32) -> Replay {
        let new_class =
            |class: Priority| ClassState { name: class.as_str().into(), rejections: Rejections::default() };
        Replay {
            core: Core::new(policy),
            capacity: capacity.max(1),
            in_flight: InFlight::new(),
            classes: Priority::ALL.map(new_class),
            report: Report::default(),
        }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        self.in_flight.drop_ended(record.at);
        let load = self.in_flight.len() as f64 / f64::from(self.capacity);
        self.report.load = self.report.load.max(load);
        // Cohorts rotate hourly, counted from the start of the trace.
        self.core.at(Wall(i64::try_from(record.at.0 / 1_000_000).unwrap_or(i64::MAX)));
        let caller_hash = record.key.as_ref().map(|key| hash::hk(key.as_bytes()).cast_unsigned());
        let decision = self.core.decide(load, record.priority, caller_hash);
        let rejected = decision == Decision::Reject;
        self.report.gate.add(record, !rejected);
        let class = self.report.classes.entry(record.priority.as_str()).or_default();
        let tally = if rejected { &mut class.refused } else { &mut class.served };
        tally.add(record.outcome, record.took);
        let ClassState { name, rejections } = &mut self.classes[record.priority as usize];
        let reason = || format!("a load of {:.0} %", 100.0 * load);
        rejections.record(record.at, rejected, Some(name), &mut self.report.gate.changes, reason);
        let delay = match decision {
            Decision::Reject => return Ok(()),
            Decision::Admit => Duration::ZERO,
            Decision::Delay(delay) => delay,
        };
        self.report.delayed += u64::from(!delay.is_zero());
        self.report.delayed_for += delay;
        // A delayed call ends after its delay plus its recorded latency.
        self.in_flight.push(record.at + delay + record.took, ())
    }

    /// Ends the replay and returns its report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        for ClassState { name, rejections } in &mut self.classes {
            rejections.end(Some(name), &mut self.report.gate.changes);
        }
        self.report.gate.changes.sort();
        self.report
    }
}
