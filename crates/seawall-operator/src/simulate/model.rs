//! What an instance can do, and the metrics that a load produces.

use std::time::Duration;

use seawall_policy::autoscale::Reading;

/// Queueing formulas diverge at 100 %, where real servers shed load instead.
const UTILIZATION_MAX: f64 = 0.99;

#[derive(Debug, Clone)]
pub struct Model {
    /// Requests per second that use all of one instance's CPU.
    pub capacity: f64,
    /// From the decision until a new instance serves. It is paid for meanwhile.
    pub startup: Duration,
    /// The age of the metrics that the policy sees.
    pub metric_delay: Duration,
    /// Of one instance for one hour.
    pub price: f64,
    /// The p99 latency of an idle instance.
    pub latency: Duration,
    /// The connections of an instance at full capacity.
    pub connections: f64,
}

impl Model {
    /// The metrics that follow from a request rate.
    pub(super) const METRICS: [&str; 9] = [
        "cpu",
        "requests",
        "connections",
        "connection_usage",
        "p95",
        "p99",
        "queue_depth",
        "errors",
        "memory",
    ];

    /// One of [`Model::METRICS`], when `instances` each get `load` times their capacity and `reporting` of
    /// them still run.
    pub(super) fn reading(&self, metric: &str, load: f64, instances: f64, reporting: u32) -> Reading {
        let busy = load.min(UTILIZATION_MAX);
        // Each instance is an M/M/1 queue, whose latency is exponentially distributed.
        let p99 = self.latency.as_secs_f64() / (1.0 - busy);
        let excess = (load - 1.0).max(0.0);
        match metric {
            "cpu" | "connection_usage" => Reading::uniform(load.min(1.0), reporting),
            "requests" => Reading::uniform(load * self.capacity, reporting),
            "connections" => Reading::uniform(load.min(1.0) * self.connections, reporting),
            "p99" => Reading::group(p99),
            "p95" => Reading::group(p99 * 20_f64.ln() / 100_f64.ln()),
            // Excess requests wait for a second before they are dropped.
            "queue_depth" => {
                Reading::group(instances * (busy * busy / (1.0 - busy) + excess * self.capacity))
            }
            "errors" => Reading::group(excess / load.max(1.0)),
            // A trace says nothing about memory, so it never asks for instances or keeps them.
            _ => Reading::uniform(0.0, reporting),
        }
    }
}
