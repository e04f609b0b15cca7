//! The registry's Prometheus metrics.

use std::sync::atomic::AtomicU64;

use seawall_net::telemetry::{Counter, Family, Gauge, Histogram, Scope};

/// Metric handles. The help texts in [`Metrics::new`] describe them.
#[derive(Clone)]
pub struct Metrics {
    /// All metrics of the process's registry, for `/v1/agent/metrics`.
    pub scope: Scope,
    pub commands: Counter,
    /// Batches applied; commands per batch shows the gain from group commit.
    pub batches: Counter,
    pub snapshots: Counter,
    pub backups: Counter,
    pub backups_failed: Counter,
    pub heartbeats: Counter,
    pub expired: Counter,
    pub sessions_expired: Counter,
    pub reaped: Counter,
    pub responses_encoded: Counter,
    pub responses_shared: Counter,
    pub watchers: Gauge,
    pub watchers_rejected: Counter,
    pub learners: Gauge,
    pub has_leader: Gauge,
    pub is_leader: Gauge,
    pub voters: Gauge,
    pub healthy_voters: Gauge,
    pub failure_tolerance: Gauge,
    pub instances: Gauge,
    pub sessions: Gauge,
    pub propose_seconds: Histogram,
    pub preservation: PreservationMetrics,
}

/// One label, with a few fixed values.
type Label = [(&'static str, &'static str); 1];

/// Self-preservation, as the leader sees it.
#[derive(Clone)]
pub struct PreservationMetrics {
    pub groups: Family<Label, Gauge>,
    pub held: Gauge,
    pub ratio: Gauge<f64, AtomicU64>,
    pub entries: Counter,
    pub exits: Family<Label, Counter>,
}

impl PreservationMetrics {
    fn new(scope: &Scope) -> PreservationMetrics {
        PreservationMetrics {
            groups: scope.gauges("self_preservation_groups", "Failure groups in self-preservation"),
            held: scope.gauge("self_preservation_held", "Expired checks whose eviction is held back"),
            ratio: scope.metric(
                "renewal_ratio",
                "Share of TTL checks that are renewed on time",
                Gauge::default,
            ),
            entries: scope.counter("self_preservation_entries", "Times a group entered self-preservation"),
            exits: scope.counters("self_preservation_exits", "Times a group left self-preservation"),
        }
    }
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        Metrics {
            scope: scope.clone(),
            commands: scope.counter("commands", "Commands committed and applied"),
            batches: scope.counter("batches", "Batches of commands applied"),
            snapshots: scope.counter("snapshots", "Snapshots of the whole state written"),
            backups: scope.counter("backups", "Scheduled backups written and read back"),
            backups_failed: scope.counter("backups_failed", "Scheduled backups that could not be written"),
            heartbeats: scope.counter("heartbeats", "Heartbeats that changed nothing and were not logged"),
            expired: scope.counter("checks_expired", "Checks whose TTL expired"),
            sessions_expired: scope.counter("sessions_expired", "Sessions whose TTL expired"),
            reaped: scope.counter("services_reaped", "Services deregistered after being critical too long"),
            responses_encoded: scope
                .alias("responses_encoded", "answers_made")
                .counter("responses_encoded", "Responses evaluated and encoded"),
            responses_shared: scope
                .alias("responses_shared", "answers_shared")
                .counter("responses_shared", "Responses served from the response cache"),
            watchers: scope.gauge("watchers", "Blocking queries currently waiting"),
            watchers_rejected: scope
                .counter("watchers_refused", "Blocking queries rejected at registry.watchers_max"),
            learners: scope
                .alias("learners", "followers")
                .gauge("learners", "Learners (non-voters) replicating from this node"),
            has_leader: scope.gauge("has_leader", "1 while this node is in contact with a leader"),
            is_leader: scope.gauge("is_leader", "1 while this node is the leader"),
            voters: scope.gauge("voters", "Voting members of the cluster"),
            healthy_voters: scope.gauge("healthy_voters", "Voters that are connected and send heartbeats"),
            failure_tolerance: scope
                .gauge("failure_tolerance", "Further voters that can fail without losing the quorum"),
            instances: scope.gauge("instances", "Service instances registered"),
            sessions: scope.gauge("sessions", "Active sessions"),
            propose_seconds: scope.seconds("propose_seconds", "Time until a change is durable and applied"),
            preservation: PreservationMetrics::new(scope),
        }
    }

    pub fn record_batch(&self, commands: usize) {
        self.batches.inc();
        self.commands.inc_by(commands as u64);
    }
}
