//! Prometheus metrics of the feed. All labels come from the closed sets below.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Gauge, Histogram, Scope};

use crate::cache::CacheStats;

/// Where a home feed response came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedSource {
    Cached,
    /// The feed was built during the request.
    Built,
    /// The graph was unavailable, so the last served page was returned.
    Stale,
    /// The graph was unavailable and there was no earlier page.
    Unavailable,
}

impl FeedSource {
    fn name(self) -> &'static str {
        match self {
            FeedSource::Cached => "ready",
            FeedSource::Built => "made",
            FeedSource::Stale => "stale",
            FeedSource::Unavailable => "nothing",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SourceLabel {
    how: &'static str,
}

/// Metric handles, created once per start.
#[derive(Clone)]
pub struct Metrics {
    home_requests: Family<SourceLabel, Counter>,
    /// Pages that this process has served as the reader's owner.
    pub pages_served: Counter,
    hits: Counter,
    misses: Counter,
    feeds: Gauge,
    feed_bytes: Gauge,
    /// Seconds from posting until delivery to the last feed. The target is under 5 s.
    pub freshness_seconds: Histogram,
    pub deliveries: Counter,
    pub jobs_waiting: Gauge,
    pub jobs_done: Counter,
    /// Requests in flight. Intended as an autoscaling signal.
    pub request_queue_depth: Gauge,
    /// The highest active degradation level.
    pub level: Gauge,
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        Metrics {
            home_requests: scope
                .alias("home_requests", "homes")
                .counters("home_requests", "Home feed requests, by how they were served"),
            pages_served: scope.counter("pages_served", "Home feed pages served as the reader's owner"),
            hits: scope.counter("cache_hits", "Feed cache hits"),
            misses: scope.counter("cache_misses", "Feed cache misses"),
            feeds: scope.gauge("cache_feeds", "Feeds in memory"),
            feed_bytes: scope.gauge("cache_bytes", "Memory used by cached feeds, in bytes"),
            freshness_seconds: scope
                .seconds("freshness_seconds", "Time from posting until delivery to followers' feeds"),
            deliveries: scope.counter("deliveries", "Posts delivered to feeds"),
            jobs_waiting: scope.gauge("jobs_waiting", "Jobs waiting in the queue"),
            jobs_done: scope.counter("jobs_done", "Jobs completed"),
            request_queue_depth: scope.gauge("request_queue_depth", "Requests in flight or queued"),
            level: scope
                .alias("degradation_level", "ladder_level")
                .gauge("degradation_level", "Highest active degradation level; 0 is normal operation"),
        }
    }

    pub fn record_home_request(&self, source: FeedSource) {
        self.home_requests.get_or_create(&SourceLabel { how: source.name() }).inc();
    }

    /// Records the latency of one fan-out.
    pub fn record_fanout(&self, latency: Duration) {
        self.freshness_seconds.observe(latency.as_secs_f64());
    }

    /// Publishes cache statistics, advancing the counters to the cache's totals.
    pub fn record_cache_stats(&self, stats: CacheStats) {
        for (counter, total) in [(&self.hits, stats.hits), (&self.misses, stats.misses)] {
            counter.inc_by(total.saturating_sub(counter.get()));
        }
        self.feeds.set(i64::try_from(stats.feeds).unwrap_or(i64::MAX));
        self.feed_bytes.set(i64::try_from(stats.bytes).unwrap_or(i64::MAX));
    }
}
