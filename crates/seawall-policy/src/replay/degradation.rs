//! Replays a degradation policy: which levels would have been entered and left.
//!
//! | signal | derived from |
//! |---|---|
//! | `p50(x)`, `p90(x)`, `p95(x)`, `p99(x)` | latencies of the calls that ended in the last 10 s |
//! | `errors(x)` | the failure ratio of those calls, if there are at least 200 |
//! | `load` | calls in flight divided by the capacity, if given |
//!
//! `x` is the record key; records without a key match any `x`. All other signals (breakers, caches, regions)
//! are unknown and therefore change nothing: see [`crate::degradation`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Record;
use super::in_flight::{InFlight, TooManyInFlight};
use super::stats::{Change, Changes, TraceSummary, ms_map};
use crate::degradation::condition::{DURATION_MAX, Signal, Value};
use crate::degradation::{Core, DWELL_MAX, Policy};
use crate::signal::{Latency, Share};
use crate::{Mono, Outcome};

/// The evaluation interval, as in production.
const STEP: Duration = Duration::from_secs(1);
/// The feed's signal window, and the minimum number of calls for its 1 % error threshold.
const WINDOW: Duration = Duration::from_secs(10);
const ERRORS_MIN: u64 = 200;

/// Replays a degradation policy, stepping it once a second.
#[derive(Debug)]
pub struct Replay {
    core: Core,
    capacity: Option<u32>,
    meters: BTreeMap<String, Meter>,
    in_flight: InFlight<Call>,
    next_step: Mono,
    steps: u64,
    report: Report,
}

#[derive(Debug)]
struct Call {
    key: Option<Arc<str>>,
    outcome: Outcome,
    latency: Duration,
}

/// Measures one signal.
#[derive(Debug)]
struct Meter {
    /// The record key to match. If this or the record's key is `None`, every call counts.
    key: Option<String>,
    kind: MeterKind,
    /// Number of steps without a value.
    unknown: u64,
}

#[derive(Debug)]
enum MeterKind {
    Quantile(Latency),
    Errors(Box<Share>),
    Load,
    Unavailable,
}

/// The result of a degradation replay.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Summary of the trace.
    pub trace: TraceSummary,
    /// Levels entered and left.
    pub changes: Changes,
    /// Time spent at each level.
    #[serde(rename = "level_ms", serialize_with = "ms_map")]
    pub levels: BTreeMap<u8, Duration>,
    /// Per signal, the fraction of steps without a value; 1 means never known.
    pub unknown: BTreeMap<String, f64>,
}

impl Replay {
    /// Starts with no level active. `capacity` is the number of calls in flight at a load of 1.
    #[must_use]
    pub fn new(policy: Policy, capacity: Option<u32>) -> Replay {
        let conditions = policy.rung.iter().flat_map(|level| [&level.enter, &level.exit]).flatten();
        let signals = conditions.flat_map(|condition| condition.clauses()).map(|clause| &clause.signal);
        let meters = signals.map(|signal| (signal.to_string(), Meter::new(signal, capacity))).collect();
        let core = Core::new(policy, Mono::default());
        let next_step = Mono::default() + STEP;
        let report = Report::default();
        Self { core, capacity, meters, in_flight: InFlight::new(), next_step, steps: 0, report }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        // After this long without calls every timer has expired, so the rest of a gap can be skipped.
        let max_gap = DURATION_MAX + DWELL_MAX;
        let resumed = Mono(record.at.0.saturating_sub(STEP.as_nanos() as u64));
        let settled = self.next_step + max_gap;
        while self.next_step <= record.at {
            self.evaluate();
            if self.next_step > settled && self.in_flight.len() == 0 {
                let level = self.core.level();
                *self.report.levels.entry(level).or_default() += resumed.since(self.next_step);
                self.next_step = self.next_step.max(resumed);
            }
        }
        self.report.trace.add(record);
        let call = Call { key: record.key.clone(), outcome: record.outcome, latency: record.took };
        self.in_flight.push(record.at + record.took, call)
    }

    /// Steps until the last call ends and returns the report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        let end = Mono::default() + self.report.trace.lasted;
        while self.next_step <= end {
            self.evaluate();
        }
        let steps = self.steps.max(1) as f64;
        let share = |meter: &Meter| meter.unknown as f64 / steps;
        self.report.unknown = self.meters.iter().map(|(name, meter)| (name.clone(), share(meter))).collect();
        self.report
    }

    fn evaluate(&mut self) {
        let now = self.next_step;
        while let Some((at, call)) = self.in_flight.pop_ended(Some(now)) {
            self.meters.values_mut().for_each(|meter| meter.record(at, &call));
        }
        let load = self.capacity.map(|capacity| self.in_flight.len() as f64 / f64::from(capacity.max(1)));
        let meters = &mut self.meters;
        let changes = self.core.step(now, |signal| meters.get_mut(&signal.to_string())?.read(now, load));
        for change in changes {
            let (from, to) = if change.entered { ("off", "active") } else { ("active", "off") };
            let key = Some(format!("level {} ({})", change.level, change.name).into());
            self.report.changes.add(Change { at: now, key, from, to, why: change.why });
        }
        *self.report.levels.entry(self.core.level()).or_default() += STEP;
        self.steps += 1;
        self.next_step = now + STEP;
    }
}

impl Meter {
    fn new(signal: &Signal, capacity: Option<u32>) -> Meter {
        let quantile = |q| MeterKind::Quantile(Latency::new(WINDOW, q));
        let kind = match signal.what.as_str() {
            "p50" => quantile(0.5),
            "p90" => quantile(0.9),
            "p95" => quantile(0.95),
            "p99" => quantile(0.99),
            "errors" => MeterKind::Errors(Box::new(Share::new(WINDOW, ERRORS_MIN))),
            "load" if capacity.is_some() => MeterKind::Load,
            _ => MeterKind::Unavailable,
        };
        Meter { key: signal.of.clone(), kind, unknown: 0 }
    }

    fn record(&mut self, at: Mono, call: &Call) {
        if let (Some(expected), Some(key)) = (&self.key, &call.key)
            && **expected != **key
        {
            return;
        }
        match &mut self.kind {
            MeterKind::Quantile(latency) => latency.record(at, call.latency),
            MeterKind::Errors(share) => share.add(at, u64::from(call.outcome.is_failure()), 1),
            MeterKind::Load | MeterKind::Unavailable => {}
        }
    }

    fn read(&mut self, now: Mono, load: Option<f64>) -> Option<Value> {
        let value = match &self.kind {
            MeterKind::Quantile(latency) => latency.at(now),
            MeterKind::Errors(share) => share.at(now),
            MeterKind::Load => load,
            MeterKind::Unavailable => None,
        };
        self.unknown += u64::from(value.is_none());
        value.map(Value::Number)
    }
}
