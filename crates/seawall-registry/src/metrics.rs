//! The registry's Prometheus metrics.

use seawall_net::telemetry::{Counter, Gauge, Histogram, Scope};

/// Metric handles, created at start-up.
#[derive(Clone)]
pub struct Metrics {
    /// Commands committed and applied.
    pub commands: Counter,
    /// Batches applied; commands per batch shows the gain from group commit.
    pub batches: Counter,
    /// Snapshots written.
    pub snapshots: Counter,
    /// Scheduled backups written.
    pub backups: Counter,
    /// Scheduled backups that failed.
    pub backups_failed: Counter,
    /// Heartbeats that renewed a lease without a log command.
    pub heartbeats: Counter,
    /// Checks whose TTL expired.
    pub expired: Counter,
    /// Sessions whose TTL expired.
    pub sessions_expired: Counter,
    /// Services deregistered for having been critical too long.
    pub reaped: Counter,
    /// Responses evaluated and encoded.
    pub responses_encoded: Counter,
    /// Responses served from the response cache.
    pub responses_shared: Counter,
    /// Blocking queries currently waiting.
    pub watchers: Gauge,
    /// Blocking queries rejected at `watchers_max`.
    pub watchers_rejected: Counter,
    /// Learners replicating from this node.
    pub learners: Gauge,
    /// Service instances registered.
    pub instances: Gauge,
    /// Active sessions.
    pub sessions: Gauge,
    /// Time from proposing a command to applying it.
    pub propose_seconds: Histogram,
}

impl Metrics {
    /// Registers the metrics in `scope`.
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        Metrics {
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
            learners: scope.gauge("followers", "Learners (non-voters) replicating from this node"),
            instances: scope.gauge("instances", "Service instances registered"),
            sessions: scope.gauge("sessions", "Active sessions"),
            propose_seconds: scope.seconds("propose_seconds", "Time until a change is durable and applied"),
        }
    }

    /// Records one applied batch of `commands` commands.
    pub fn record_batch(&self, commands: usize) {
        self.batches.inc();
        self.commands.inc_by(commands as u64);
    }
}
