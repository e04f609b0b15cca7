//! Health monitor: samples the ranker, cache and graph once per second, and updates the degradation level and
//! metrics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use seawall_cluster::{Discovery, Snapshot};
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_policy::signal::Share;
use seawall_policy::{Clock, Mono};
use serde::Deserialize;
use tokio::sync::watch;

use crate::cache::{CacheNode, CacheStats, FeedCache};
use crate::degradation::{Degradation, Signals};
use crate::home::rank::RankerClient;
use crate::metrics::Metrics;
use crate::rank::CandidateSignals;
use crate::rank::wire::RankRequest;
use crate::storage::Storage;

const INTERVAL: Duration = Duration::from_secs(1);
/// Registry name of the service that reports the graph's shard health.
const GRAPH_SERVICE: &str = "graph";
/// Timeout of a health request or ranker probe.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum size of the shard report: enough for 1,000 shards.
const REPORT_MAX: usize = 1 << 20;
/// A graph unreachable for this long counts as down. A shorter gap may be a restart.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// Probes per step to a degraded ranker. Detecting recovery takes 20 samples in 10 s; this leaves a margin.
const PROBES: usize = 3;

pub(crate) struct HealthMonitor {
    pub(crate) degradation: Degradation,
    pub(crate) ranker: Arc<RankerClient>,
    pub(crate) cache: Arc<FeedCache>,
    pub(crate) storage: Storage,
    pub(crate) metrics: Metrics,
    graphs: watch::Receiver<Snapshot>,
    /// Whether a RESP endpoint of the graph is known.
    has_graph: watch::Receiver<bool>,
    client: Client,
    clock: Arc<dyn Clock>,
    hit_ratio: Share,
    /// The hit ratio without a minimum sample count.
    sparse_hit_ratio: Share,
    last_stats: CacheStats,
    graph_last_seen: Mono,
}

#[derive(Deserialize)]
struct ShardReport {
    shards: Vec<ShardHealth>,
}

#[derive(Deserialize)]
struct ShardHealth {
    level: u8,
    /// State of the shard's read breaker.
    reads: String,
}

impl ShardHealth {
    /// Checks the read breaker too: on a dead shard it opens after 5 calls, before the 200 that the level
    /// needs. Ignores the write breaker: only writes close it, and level 3 blocks them all.
    fn is_degraded(&self) -> bool {
        self.level > 0 || self.reads != "closed"
    }
}

impl HealthMonitor {
    pub(crate) fn new(
        (degradation, ranker, cache, storage): (Degradation, Arc<RankerClient>, Arc<FeedCache>, Storage),
        metrics: Metrics,
        has_graph: watch::Receiver<bool>,
        discovery: &Discovery,
        host: &Host,
    ) -> HealthMonitor {
        HealthMonitor {
            degradation,
            ranker,
            cache,
            storage,
            metrics,
            graphs: discovery.watch(GRAPH_SERVICE),
            has_graph,
            client: Client::for_peers(host),
            graph_last_seen: host.clock.now(),
            clock: host.clock.clone(),
            hit_ratio: Share::feed_cache_hits(),
            sparse_hit_ratio: Share::new(Duration::from_secs(30), 1),
            last_stats: CacheStats::default(),
        }
    }

    pub(crate) async fn run(mut self, tasks: Tasks) {
        while tasks.sleep(INTERVAL).await {
            self.step().await;
        }
    }

    async fn step(&mut self) {
        let effects = self.degradation.effects();
        if effects.half_candidates || self.ranker.breaker_state(self.clock.now()) != "closed" {
            self.probe_ranker().await;
        }
        let degraded = self.degraded_ratio().await;
        let now = self.clock.now();
        let stats = self.cache.stats();
        let hits = stats.hits - self.last_stats.hits;
        let lookups = hits + stats.misses - self.last_stats.misses;
        self.last_stats = stats;
        self.hit_ratio.add(now, hits, lookups);
        self.sparse_hit_ratio.add(now, hits, lookups);
        // In chronological mode a few lookups are enough to show recovery, and no lookups count as healthy.
        let hit_ratio = self.hit_ratio.at(now);
        let signals = Signals {
            ranker_p95: self.ranker.latency(now),
            ranker_breaker: Some(self.ranker.breaker_state(now)),
            cache_hit_ratio: if effects.chronological {
                hit_ratio.or_else(|| self.sparse_hit_ratio.at(now)).or(Some(1.0))
            } else {
                hit_ratio
            },
            degraded_shards: degraded,
        };
        self.degradation.step(now, signals);
        let effects = self.degradation.effects();
        self.cache.nodes().for_each(|node: &CacheNode| node.set_ttl_multiplier(effects.ttl_multiplier));

        self.metrics.record_cache_stats(stats);
        self.metrics.level.set(i64::from(effects.level));
        let mut waiting = 0;
        for shard in 0..self.storage.shards() {
            waiting += self.storage.queue_len(shard).await.unwrap_or_default();
        }
        self.metrics.jobs_waiting.set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }

    /// Returns the fraction of the graph's shards that are degraded.
    async fn degraded_ratio(&mut self) -> Option<f64> {
        let addr: Option<SocketAddr> = self.graphs.borrow().instances.first().map(|instance| instance.addr);
        let shards = match addr {
            Some(addr) => self.fetch_shards(addr).await,
            None => None,
        };
        let now = self.clock.now();
        if addr.is_none() && *self.has_graph.borrow() {
            // The graph serves RESP but has no registered health endpoint.
            self.graph_last_seen = now;
        }
        match shards.filter(|shards| !shards.is_empty()) {
            Some(shards) => {
                self.graph_last_seen = now;
                Some(shards.iter().filter(|shard| shard.is_degraded()).count() as f64 / shards.len() as f64)
            }
            None => (now.since(self.graph_last_seen) >= DOWN_AFTER).then_some(1.0),
        }
    }

    async fn fetch_shards(&self, addr: SocketAddr) -> Option<Vec<ShardHealth>> {
        let request = Request::get("/v1/shards").header("host", GRAPH_SERVICE).body(Bytes::new()).ok()?;
        let response = self.client.call(addr, request, TIMEOUT, REPORT_MAX).await.ok()?;
        serde_json::from_slice::<ShardReport>(response.body()).ok().map(|report| report.shards)
    }

    async fn probe_ranker(&self) {
        let request = RankRequest { now: 1, candidates: vec![CandidateSignals::default()], explain: None };
        for _ in 0..PROBES {
            let deadline = Deadline::after(self.clock.now(), TIMEOUT);
            drop(self.ranker.rank(&request, deadline).await);
        }
    }
}
