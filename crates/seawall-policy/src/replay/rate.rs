//! Replays a rate limit: which calls it would have rejected.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Record;
use super::rejections::Rejections;
use super::stats::AdmissionStats;
use crate::Mono;
use crate::rate::{Core, Policy};

const SECOND: Duration = Duration::from_secs(1);

/// Replays one shared limit, or one per record key if the policy is keyed.
#[derive(Debug)]
pub struct Replay {
    policy: Policy,
    instances: HashMap<Option<Arc<str>>, Instance>,
    second: (u64, u64),
    report: Report,
}

#[derive(Debug)]
struct Instance {
    core: Core,
    rejections: Rejections,
    was_rejected: bool,
}

/// The result of a rate limit replay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Admitted and rejected calls.
    #[serde(flatten)]
    pub gate: AdmissionStats,
    /// The most calls started in one whole second, across all keys.
    pub busiest_second: u64,
    /// Number of keys, if each has its own limit.
    pub keys: u64,
    /// Number of keys with at least one rejected call.
    pub keys_refused: u64,
    /// Whether the policy is keyed but the trace was read without a grouping field.
    pub wants_keys: bool,
}

impl Replay {
    /// Starts with the full burst available.
    #[must_use]
    pub fn new(policy: Policy) -> Replay {
        Replay { policy, instances: HashMap::new(), second: (0, 0), report: Report::default() }
    }

    /// Processes the next record. Records must be in order of start time.
    pub fn step(&mut self, record: &Record) {
        let is_keyed = self.policy.keys_max > 0;
        self.report.wants_keys = is_keyed && record.key.is_none();
        let key = record.key.as_ref().filter(|_| is_keyed);
        let instance = self.instances.entry(key.cloned()).or_insert_with(|| Instance {
            core: Core::new(&self.policy),
            rejections: Rejections::default(),
            was_rejected: false,
        });
        let rejected = instance.core.check(record.at).is_err();
        instance.was_rejected |= rejected;
        self.report.gate.add(record, !rejected);
        let Policy { rate, burst, .. } = &self.policy;
        let reason = || format!("more than {rate} with a burst of {burst}");
        instance.rejections.record(record.at, rejected, key, &mut self.report.gate.changes, reason);
        self.count_second(record.at);
    }

    /// Ends the replay and returns its report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        for (key, instance) in &mut self.instances {
            instance.rejections.end(key.as_ref(), &mut self.report.gate.changes);
        }
        self.report.gate.changes.sort();
        self.report.keys = self.instances.keys().flatten().count() as u64;
        self.report.keys_refused =
            self.instances.values().filter(|instance| instance.was_rejected).count() as u64;
        self.report
    }

    fn count_second(&mut self, now: Mono) {
        let second = now.0 / SECOND.as_nanos() as u64;
        if self.second.0 != second {
            self.second = (second, 0);
        }
        self.second.1 += 1;
        self.report.busiest_second = self.report.busiest_second.max(self.second.1);
    }
}
