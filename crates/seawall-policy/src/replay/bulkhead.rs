//! Replays a bulkhead: which calls it would have rejected.
//!
//! A call is in flight from its start until its latency has passed, unless it is rejected. That is all a
//! bulkhead does, so an open-loop replay shows most of its effect. It misses only that calls may be faster at
//! lower concurrency.
//!
//! As on a balancer route, each call takes both a call permit and a connection permit, so the smaller limit
//! applies. Idle connections also hold permits, but do not appear in a trace.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Serialize;

use super::Record;
use super::in_flight::{InFlight, TooManyInFlight};
use super::rejections::Rejections;
use super::stats::AdmissionStats;
use crate::inflight::{Bulkhead, Policy};

/// Replays one bulkhead per record key.
#[derive(Debug)]
pub struct Replay {
    limit: usize,
    instances: HashMap<Option<Arc<str>>, Instance>,
    report: Report,
}

#[derive(Debug)]
struct Instance {
    admitted: InFlight<()>,
    all: InFlight<()>,
    rejections: Rejections,
}

/// The result of a bulkhead replay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Admitted and rejected calls.
    #[serde(flatten)]
    pub gate: AdmissionStats,
    /// The concurrency limit.
    pub places: u64,
    /// Peak concurrency of any one key without the bulkhead.
    pub wanted: u64,
    /// Peak concurrency of any one key with the bulkhead.
    pub taken: u64,
    /// Number of bulkheads.
    pub bulkheads: u64,
}

impl Replay {
    /// Starts with no calls in flight.
    #[must_use]
    pub fn new(policy: Policy) -> Replay {
        let bulkhead = Bulkhead::new(&policy);
        let limit = bulkhead.calls().max().min(bulkhead.connections().max());
        let report = Report { places: limit as u64, ..Report::default() };
        Replay { limit, instances: HashMap::new(), report }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) -> Result<(), TooManyInFlight> {
        let key = record.key.as_ref();
        let instance = self.instances.entry(key.cloned()).or_insert_with(|| Instance {
            admitted: InFlight::new(),
            all: InFlight::new(),
            rejections: Rejections::default(),
        });
        let ends_at = record.at + record.took;
        instance.all.drop_ended(record.at);
        instance.all.push(ends_at, ())?;
        instance.admitted.drop_ended(record.at);
        let limit = self.limit;
        let rejected = instance.admitted.len() >= limit;
        if !rejected {
            instance.admitted.push(ends_at, ())?;
        }
        self.report.wanted = self.report.wanted.max(instance.all.len() as u64);
        self.report.taken = self.report.taken.max(instance.admitted.len() as u64);
        self.report.gate.add(record, !rejected);
        let reason = || format!("all {limit} permits were in use");
        instance.rejections.record(record.at, rejected, key, &mut self.report.gate.changes, reason);
        Ok(())
    }

    /// Ends the replay and returns its report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        for (key, instance) in &mut self.instances {
            instance.rejections.end(key.as_ref(), &mut self.report.gate.changes);
        }
        self.report.gate.changes.sort();
        self.report.bulkheads = self.instances.len() as u64;
        self.report
    }
}
