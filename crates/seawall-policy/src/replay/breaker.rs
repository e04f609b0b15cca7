//! Replays a circuit breaker: when it opens, and which failing and successful calls it rejects.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Record;
use super::in_flight::{InFlight, TooManyInFlight};
use super::stats::{AdmissionStats, Change, Tally, ms};
use crate::breaker::{Core, Event, Permit, Policy, State, Transition};
use crate::{Mono, Outcome, duration};

/// Replays one breaker per record key, as the balancer has one per backend.
#[derive(Debug)]
pub struct Replay {
    policy: Policy,
    instances: Vec<Instance>,
    index_by_key: HashMap<Option<Arc<str>>, usize>,
    in_flight: InFlight<Call>,
    report: Report,
}

#[derive(Debug)]
struct Instance {
    key: Option<Arc<str>>,
    core: Core,
    /// When it left the closed state; `None` while closed.
    opened_at: Option<Mono>,
    /// Number of half-open rounds so far. The probe counts are for the current round.
    round: u64,
    probes: u32,
    successful_probes: u32,
}

#[derive(Debug)]
struct Call {
    index: usize,
    permit: Permit,
    outcome: Outcome,
    /// The half-open round, if this call is a probe.
    probe_round: Option<u64>,
}

/// The result of a breaker replay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Admitted and rejected calls.
    #[serde(flatten)]
    pub gate: AdmissionStats,
    /// The admitted calls that were half-open probes.
    pub probes: Tally,
    /// Number of transitions from closed to open.
    pub trips: u64,
    /// Time spent open or half-open, summed over all breakers.
    #[serde(rename = "not_closed_ms", serialize_with = "ms")]
    pub not_closed: Duration,
    /// Number of breakers not closed at the end of the trace.
    pub left_open: u64,
    /// Number of breakers.
    pub breakers: u64,
}

impl Replay {
    /// Starts with all breakers closed.
    #[must_use]
    pub fn new(policy: Policy) -> Replay {
        Replay {
            policy,
            instances: Vec::new(),
            index_by_key: HashMap::new(),
            in_flight: InFlight::new(),
            report: Report::default(),
        }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        // Completions come before starts at the same instant, so zero-latency calls run sequentially.
        self.complete_until(Some(record.at));
        let index = self.index_of(record.key.as_ref());
        let instance = &mut self.instances[index];
        let (permit, change) = instance.core.step(&self.policy, record.at, Event::Ask);
        if let Some(change) = change {
            (instance.round, instance.probes, instance.successful_probes) = (instance.round + 1, 0, 0);
            let reason = "the open time elapsed; sending a probe".to_owned();
            self.record_transition(index, record.at, change, reason);
        }
        self.report.gate.add(record, permit.is_some());
        let Some(permit) = permit else { return Ok(()) };
        let instance = &mut self.instances[index];
        let probe_round = instance.opened_at.is_some().then_some(instance.round);
        if probe_round.is_some() {
            instance.probes += 1;
            self.report.probes.add(record.outcome, record.took);
        }
        let call = Call { index, permit, outcome: record.outcome, probe_round };
        self.in_flight.push(record.at + record.took, call)
    }

    /// Completes all in-flight calls and returns the report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        self.complete_until(None);
        let end = Mono::default() + self.report.gate.trace.lasted;
        for opened_at in self.instances.iter().filter_map(|instance| instance.opened_at) {
            self.report.not_closed += end.since(opened_at);
            self.report.left_open += 1;
        }
        self.report.breakers = self.instances.len() as u64;
        self.report
    }

    fn complete_until(&mut self, until: Option<Mono>) {
        while let Some((at, Call { index, permit, outcome, probe_round })) = self.in_flight.pop_ended(until) {
            let instance = &mut self.instances[index];
            let (_, change) = instance.core.step(&self.policy, at, Event::Report(permit, outcome));
            if probe_round == Some(instance.round) && outcome == Outcome::Success {
                instance.successful_probes += 1;
            }
            let Some(change) = change else { continue };
            let reason = match (change.from, change.to) {
                (_, State::Closed) if instance.probes == 1 => "the probe succeeded".to_owned(),
                (_, State::Closed) => {
                    format!("{} of {} probes succeeded", instance.successful_probes, instance.probes)
                }
                (State::HalfOpen, _) => format!("a probe ended as {}", outcome.as_str()),
                (_, _) => format!("a call ended as {} and met {}", outcome.as_str(), rules(&self.policy)),
            };
            self.record_transition(index, at, change, reason);
        }
    }

    fn record_transition(&mut self, index: usize, at: Mono, change: Transition, reason: String) {
        let instance = &mut self.instances[index];
        let reason = match change.to {
            State::Closed => {
                self.report.not_closed +=
                    instance.opened_at.take().map(|opened_at| at.since(opened_at)).unwrap_or_default();
                reason
            }
            State::Open { until } => {
                self.report.trips += u64::from(change.from == State::Closed);
                instance.opened_at.get_or_insert(at);
                format!("{reason}; rejects calls for {}", duration::format(until.since(at)))
            }
            State::HalfOpen => reason,
        };
        let (from, to) = (change.from.as_str(), change.to.as_str());
        self.report.gate.changes.add(Change { at, key: instance.key.clone(), from, to, why: reason });
    }

    fn index_of(&mut self, key: Option<&Arc<str>>) -> usize {
        let key = key.cloned();
        *self.index_by_key.entry(key.clone()).or_insert_with(|| {
            let core = Core::new(&self.policy);
            self.instances.push(Instance {
                key,
                core,
                opened_at: None,
                round: 0,
                probes: 0,
                successful_probes: 0,
            });
            self.instances.len() - 1
        })
    }
}

/// Formats the trip rules as in a policy file.
fn rules(policy: &Policy) -> String {
    let rule = |rule| toml::to_string(rule).unwrap_or_default().trim_end().replace('\n', ", ");
    let rules: Vec<String> = policy.trip.iter().map(|trip| format!("{{ {} }}", rule(trip))).collect();
    format!("{} in {}", rules.join(" or "), duration::format(policy.window))
}
