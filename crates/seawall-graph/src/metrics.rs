//! The graph's metrics. Label values come from the enums below and from shard numbers.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::gauge;
use seawall_net::telemetry::{Counter, Family, Gauge, Histogram, Scope};

use crate::cache::CacheUsage;
use crate::call::GraphError;
use crate::message::Changeset;

/// Value of the `cache` label. Follower and leader are TAO's names for the two cache tiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheTier {
    /// The first tier, which every read tries first.
    Follower,
    /// The second tier, which sees the first tier's misses in its ranges.
    Leader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillOutcome {
    Succeeded,
    Failed,
    /// It was not sent: the breaker is open, or the queue is full.
    Rejected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Committed,
    /// Already committed by a request with the same idempotency key.
    Replayed,
    /// Rejected as a client error, such as a missing object or a version conflict.
    Rejected,
    /// Rejected because the shard is read-only or overloaded, or this process is on standby.
    Unavailable,
    /// It may have been committed.
    Unknown,
}

impl CacheTier {
    fn name(self) -> &'static str {
        match self {
            CacheTier::Follower => "follower",
            CacheTier::Leader => "leader",
        }
    }
}

impl FillOutcome {
    fn name(self) -> &'static str {
        match self {
            FillOutcome::Succeeded => "answered",
            FillOutcome::Failed => "failed",
            FillOutcome::Rejected => "refused",
        }
    }
}

impl WriteOutcome {
    fn name(self) -> &'static str {
        match self {
            WriteOutcome::Committed => "done",
            WriteOutcome::Replayed => "again",
            WriteOutcome::Rejected => "refused",
            WriteOutcome::Unavailable => "unavailable",
            WriteOutcome::Unknown => "unknown",
        }
    }

    #[must_use]
    pub fn from_result(result: &Result<Changeset, GraphError>) -> WriteOutcome {
        match result {
            Ok(changeset) if changeset.replayed => WriteOutcome::Replayed,
            Ok(_) => WriteOutcome::Committed,
            Err(GraphError::OutcomeUnknown) => WriteOutcome::Unknown,
            Err(
                GraphError::Invalid(_)
                | GraphError::NoObject(_)
                | GraphError::WrongType(_)
                | GraphError::VersionConflict { .. }
                | GraphError::IdUsed(_)
                | GraphError::Taken { .. }
                | GraphError::OutOfRange { .. }
                | GraphError::WatchFailed(_)
                | GraphError::KeyReused,
            ) => WriteOutcome::Rejected,
            Err(_) => WriteOutcome::Unavailable,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheLabel {
    cache: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShardLabel {
    shard: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AuditLabels {
    cache: &'static str,
    after: &'static str,
}

type FloatGauge = gauge::Gauge<f64, AtomicU64>;

/// Metric handles, created at each start of the system.
#[derive(Clone)]
pub struct Metrics {
    fills: Family<OutcomeLabel, Counter>,
    writes: Family<OutcomeLabel, Counter>,
    hits: Family<CacheLabel, Counter>,
    misses: Family<CacheLabel, Counter>,
    evicted: Family<CacheLabel, Counter>,
    items: Family<CacheLabel, Gauge>,
    bytes: Family<CacheLabel, Gauge>,
    degradation_level: Family<ShardLabel, Gauge>,
    follower_lag: Family<ShardLabel, Gauge>,
    follower_lag_seconds: Family<ShardLabel, FloatGauge>,
    audit_checks: Family<AuditLabels, Counter>,
    audit_violations: Family<AuditLabels, Counter>,
    audit_nines: Family<AuditLabels, FloatGauge>,
    /// Misses served as the leader, for any follower.
    pub fills_led: Counter,
    /// Writes executed as the leader, for any follower.
    pub writes_led: Counter,
    /// Misses that another process's leader did not serve.
    pub fallbacks: Counter,
    pub invalidation_lag_seconds: Histogram,
    /// Responses that may be stale because a shard was unavailable.
    pub stale_responses: Counter,
    /// Interrupted cross-shard writes that the repair scan completed.
    pub writes_repaired: Counter,
    /// Associations that were made to match their inverse after a shard lost commits.
    pub inverses_repaired: Counter,
    /// 1 if this process leads any range, else 0.
    pub is_leader: Gauge,
    /// Times that this process has gained its first range.
    pub terms: Counter,
    pub store_read_seconds: Histogram,
    pub store_write_seconds: Histogram,
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        let led: Family<KindLabel, Counter> =
            scope.counters("leader_operations", "Misses and writes served as the leader");
        let led = |kind| led.get_or_create(&KindLabel { kind }).clone();
        Metrics {
            audit_checks: scope
                .counters("audit_checks", "Sampled changes that a cache was checked for, by delay"),
            audit_violations: scope
                .counters("audit_violations", "Checks that found an older version in the cache"),
            audit_nines: scope.metric(
                "audit_nines",
                "Consistency that the checks since the start show, in nines",
                Family::default,
            ),
            fills_led: led("fill"),
            writes_led: led("write"),
            fallbacks: scope.counter(
                "leader_fallbacks",
                "Misses that went to the store because their leader did not serve them",
            ),
            invalidation_lag_seconds: scope.seconds(
                "invalidation_lag_seconds",
                "Time from a write's acknowledgement until the change stream delivered it here",
            ),
            fills: scope.counters("fills", "Reads from the store by the leader, by outcome"),
            writes: scope.counters("writes", "Writes, by outcome"),
            hits: scope.counters("cache_hits", "Cache lookups that hit"),
            misses: scope.counters("cache_misses", "Cache lookups that missed"),
            evicted: scope.counters("cache_evicted", "Cache entries evicted"),
            items: scope.gauges("cache_items", "Objects and association lists in the cache"),
            bytes: scope.gauges("cache_bytes", "Bytes used by the cache, including overhead"),
            degradation_level: scope
                .alias("degradation_level", "ladder_level")
                .gauges("degradation_level", "Degradation level of a shard; 0 is normal operation"),
            follower_lag: scope
                .gauges("follower_lag", "Changes of a shard that the follower has not applied yet"),
            follower_lag_seconds: scope.metric(
                "follower_lag_seconds",
                "Time since the follower was last caught up with a shard; 0 while it is",
                Family::default,
            ),
            stale_responses: scope
                .alias("stale_responses", "stale_answers")
                .counter("stale_responses", "Responses that may be stale because a shard was unavailable"),
            writes_repaired: scope
                .alias("writes_repaired", "links_repaired")
                .counter("writes_repaired", "Interrupted cross-shard writes completed by the repair scan"),
            inverses_repaired: scope
                .counter("inverses_repaired", "Associations made to match their inverse after lost commits"),
            is_leader: scope
                .alias("is_leader", "leads")
                .gauge("is_leader", "1 if this process leads any range, else 0"),
            terms: scope
                .alias("leader_terms", "reigns")
                .counter("leader_terms", "Leadership terms started by this process"),
            store_read_seconds: scope.seconds("store_read_seconds", "Latency of reads from the store"),
            store_write_seconds: scope.seconds("store_write_seconds", "Latency of writes to the store"),
        }
    }

    pub fn count_fill(&self, outcome: FillOutcome) {
        self.fills.get_or_create(&OutcomeLabel { outcome: outcome.name() }).inc();
    }

    pub fn count_write(&self, outcome: WriteOutcome) {
        self.writes.get_or_create(&OutcomeLabel { outcome: outcome.name() }).inc();
    }

    pub fn count_audit(&self, tier: CacheTier, after: &'static str, checks: u64, violations: u64) {
        let labels = AuditLabels { cache: tier.name(), after };
        let checks = self.audit_checks.get_or_create(&labels).inc_by(checks) + checks;
        let violations = self.audit_violations.get_or_create(&labels).inc_by(violations) + violations;
        // Without a violation, the checks show no more than if the next were one.
        self.audit_nines
            .get_or_create(&labels)
            .set((checks.max(1) as f64 / violations.max(1) as f64).log10());
    }

    /// Exports a cache's usage. Counters advance to the totals in `usage` and never decrease.
    pub fn set_usage(&self, tier: CacheTier, usage: CacheUsage) {
        let cache = CacheLabel { cache: tier.name() };
        let counters =
            [(&self.hits, usage.hits), (&self.misses, usage.misses), (&self.evicted, usage.evicted)];
        for (family, total) in counters {
            let counter = family.get_or_create(&cache);
            counter.inc_by(total.saturating_sub(counter.get()));
        }
        self.items.get_or_create(&cache).set(i64::try_from(usage.items).unwrap_or(i64::MAX));
        self.bytes.get_or_create(&cache).set(i64::try_from(usage.bytes).unwrap_or(i64::MAX));
    }

    pub fn set_level(&self, shard: u32, level: u8) {
        self.degradation_level.get_or_create(&ShardLabel { shard }).set(i64::from(level));
    }

    pub fn set_lag(&self, shard: u32, changes: u64, time: Duration) {
        self.follower_lag
            .get_or_create(&ShardLabel { shard })
            .set(i64::try_from(changes).unwrap_or(i64::MAX));
        self.follower_lag_seconds.get_or_create(&ShardLabel { shard }).set(time.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_counters_track_the_totals() {
        let scope = Scope::new("graph");
        let metrics = Metrics::new(&scope);
        let usage = |hits| CacheUsage { items: 3, bytes: 300, hits, misses: 1, evicted: 0 };
        metrics.set_usage(CacheTier::Follower, usage(5));
        metrics.set_usage(CacheTier::Follower, usage(9));
        let text = scope.encode();
        assert!(text.contains(r#"seawall_graph_cache_hits_total{cache="follower"} 9"#), "{text}");
        assert!(text.contains(r#"seawall_graph_cache_items{cache="follower"} 3"#), "{text}");
    }
}
