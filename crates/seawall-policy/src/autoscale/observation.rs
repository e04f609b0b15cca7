//! What the caller knows about a group at one moment.

use std::collections::BTreeMap;

/// The metric names that the presets use, with their meanings. A policy may use any other name.
pub const METRICS: &[(&str, &str)] = &[
    ("cpu", "the share of an instance's CPU in use"),
    ("memory", "the share of an instance's memory in use"),
    ("network", "the share of an instance's bandwidth in use"),
    ("connections", "an instance's open connections"),
    ("connection_usage", "an instance's open connections as a share of its limit"),
    ("requests", "an instance's requests per second"),
    ("errors", "the share of requests that fail"),
    ("p95", "the 95th percentile of latency"),
    ("p99", "the 99th percentile of latency"),
    ("queue_depth", "the requests waiting in the whole group"),
    ("iops", "the share of a database's disk operations in use"),
    ("read_iops", "reads as a share of the primary's disk operations"),
    ("storage", "the share of a shard's disk in use"),
    ("shard_load", "the busiest shard's share of its capacity"),
    ("watches", "a registry node's open watches"),
    ("cross_region_latency", "the latency of requests to another region"),
];

/// The state of a group.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Observation {
    /// The number of instances last asked for: `spec.replicas` in Kubernetes. As there, 0 means that someone
    /// has switched the group off, and it stays off.
    pub replicas: u32,
    /// Instances that should have metrics, including those that have stopped responding. Draining instances
    /// are not counted.
    pub running: u32,
    /// Those of the running instances that fail their health check.
    pub unready: u32,
    /// Instances that are not ready yet. Leave their metrics out of the readings.
    pub starting: u32,
    /// Whether any instance is at a degradation level above 0. Its load then understates demand.
    pub degraded: bool,
    /// The readings by metric name. Omit a metric that is unknown.
    pub metrics: BTreeMap<String, Reading>,
}

impl Observation {
    /// A group in which all `replicas` instances are running, without metrics yet.
    #[must_use]
    pub fn new(replicas: u32) -> Observation {
        Observation { replicas, running: replicas, ..Observation::default() }
    }

    /// Adds a reading.
    #[must_use]
    pub fn with(mut self, metric: &str, reading: Reading) -> Observation {
        self.metrics.insert(metric.to_owned(), reading);
        self
    }

    /// The reading, unless it is missing or not a non-negative number.
    pub(super) fn reading(&self, metric: &str) -> Option<Reading> {
        self.metrics
            .get(metric)
            .copied()
            .filter(|reading| is_valid(reading.total) && reading.count != Some(0))
    }
}

/// A metric's value, for the whole group or for each of its instances.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reading {
    total: f64,
    /// How many instances contributed to `total`; `None` for a value of the group.
    count: Option<u32>,
    /// How many running instances have a value that was left out.
    pub(super) warming_up: u32,
}

impl Reading {
    /// One value for the group, such as a queue's length or a percentile over all requests.
    #[must_use]
    pub fn group(value: f64) -> Reading {
        Reading { total: value, count: None, warming_up: 0 }
    }

    /// One value for each running instance that has one. A negative or non-finite value counts as missing.
    #[must_use]
    pub fn per_instance(values: impl IntoIterator<Item = f64>) -> Reading {
        let valid = values.into_iter().filter(|value| is_valid(*value));
        let (total, count) =
            valid.fold((0.0, 0u32), |(total, n), value| (total + value, n.saturating_add(1)));
        Reading { total, count: Some(count), warming_up: 0 }
    }

    /// The same value for `count` instances.
    #[must_use]
    pub fn uniform(value: f64, count: u32) -> Reading {
        Reading { total: value * f64::from(count), count: Some(count), warming_up: 0 }
    }

    /// Notes that the values of `count` running instances were left out because they reflect start-up. For this
    /// metric, those instances count as starting.
    #[must_use]
    pub fn warming_up(self, count: u32) -> Reading {
        Reading { warming_up: count, ..self }
    }

    /// The instances' mean, or the group's value.
    #[must_use]
    pub fn mean(self) -> f64 {
        self.total / f64::from(self.count.unwrap_or(1))
    }

    pub(super) fn total(self) -> f64 {
        self.total
    }

    /// How many of the `running` instances the reading covers.
    pub(super) fn reporting(self, running: u32) -> u32 {
        self.count.unwrap_or(running)
    }
}

fn is_valid(value: f64) -> bool {
    value.is_finite() && value >= 0.0
}
