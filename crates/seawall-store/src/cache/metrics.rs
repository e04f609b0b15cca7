//! Cache metrics. In-process hits are not included: the caller counts them with its own responses.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use seawall_net::telemetry::{Counter, Family, Gauge, Histogram, Scope};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum CallOutcome {
    Succeeded,
    /// A timeout or an error.
    Failed,
    /// Skipped: no connection, no permit, or the breaker is open.
    Skipped,
}

impl EncodeLabelValue for CallOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> std::fmt::Result {
        let label = match self {
            CallOutcome::Succeeded => "answered",
            CallOutcome::Failed => "failed",
            CallOutcome::Skipped => "passed",
        };
        label.encode(encoder)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: CallOutcome,
}

/// Metric handles, created at each start of the system.
#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) entries: Gauge,
    pub(super) entries_max: Gauge,
    pub(super) evictions: Counter,
    pub(super) joined: Counter,
    pub(super) renewed: Counter,
    pub(super) redis: RedisMetrics,
}

#[derive(Clone)]
pub(super) struct RedisMetrics {
    pub(super) redis_seconds: Histogram,
    redis_calls: Family<Labels, Counter>,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        Metrics {
            entries: scope.gauge("cache_entries", "Entries in the in-process cache"),
            entries_max: scope.gauge("cache_entries_max", "Capacity of the in-process cache"),
            evictions: scope.counter("cache_evictions", "Entries evicted for capacity"),
            joined: scope.counter("cache_joined", "Requests that joined an in-flight load"),
            renewed: scope.counter("cache_renewed", "Entries refreshed before they expired"),
            redis: RedisMetrics::new(scope),
        }
    }
}

impl RedisMetrics {
    pub(super) fn new(scope: &Scope) -> RedisMetrics {
        RedisMetrics {
            redis_seconds: scope.seconds("cache_redis_seconds", "Duration of calls to the shared cache"),
            redis_calls: scope
                .counters("cache_redis_calls", "Calls to the shared cache, including skipped ones"),
        }
    }

    pub(super) fn record_call(&self, outcome: CallOutcome) {
        self.redis_calls.get_or_create(&Labels { outcome }).inc();
    }
}
