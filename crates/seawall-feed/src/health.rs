//! Health monitor: samples the ranker, cache and graph once per second, and updates the degradation level and
//! metrics. It also discards the cached feeds when the graph has lost commits.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::AUTHORIZATION;
use seawall_cluster::{Discovery, Snapshot};
use seawall_net::access::Tokens;
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::signal::Share;
use seawall_policy::{Clock, Mono};
use seawall_store::{Position, Shard};
use serde::Deserialize;
use tokio::sync::watch;

use crate::cache::{CacheStats, FeedCache};
use crate::degradation::{Degradation, Signals};
use crate::graph::{Graph, Link};
use crate::home::HomeFeeds;
use crate::home::rank::RankerClient;
use crate::metrics::Metrics;
use crate::rank::CandidateSignals;
use crate::rank::wire::RankRequest;
use crate::storage::Storage;

const INTERVAL: Duration = Duration::from_secs(1);
/// Registry name of the service that reports the graph's shard health.
const GRAPH_SERVICE: &str = "graph";
/// Timeout of a health request.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum size of the shard report: enough for 1,000 shards.
const REPORT_MAX: usize = 1 << 20;
/// A graph or shard unreachable for this long counts as down. A shorter gap may be a restart or a failover.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// Probes per step to a degraded ranker. Detecting recovery takes 20 samples in 10 s; this leaves a margin.
const PROBES: usize = 3;
/// The graph's degradation level at which a shard rejects writes.
const READ_ONLY_LEVEL: u8 = 3;

pub(crate) struct HealthMonitor {
    pub(crate) degradation: Degradation,
    pub(crate) ranker: Arc<RankerClient>,
    pub(crate) cache: Arc<FeedCache>,
    pub(crate) storage: Storage,
    pub(crate) metrics: Metrics,
    home_feeds: Arc<HomeFeeds>,
    graphs: watch::Receiver<Snapshot>,
    /// The instance to ask for the shards' health; advanced after a failure.
    graph_index: usize,
    graph: Graph,
    tokens: Arc<Tokens>,
    client: Client,
    clock: Arc<dyn Clock>,
    hit_ratio: Share,
    /// The hit ratio without a minimum sample count.
    sparse_hit_ratio: Share,
    last_stats: CacheStats,
    graph_last_seen: Mono,
    /// When every shard of the graph was last seen readable.
    shards_last_readable: Mono,
    /// Whether the whole graph has been down since it was last healthy.
    was_down: bool,
    /// Whether the graph had no usable follower at the last step.
    is_gone: bool,
    /// Per shard, its commits and the length of its queue. An idle shard is not counted again.
    queues: Vec<(watch::Receiver<Position>, u64)>,
}

#[derive(Deserialize)]
struct ShardReport {
    shards: Vec<ShardHealth>,
    /// An older graph reports none.
    #[serde(default)]
    histories: BTreeSet<String>,
}

#[derive(Deserialize)]
struct ShardHealth {
    level: u8,
    /// State of the shard's read breaker.
    reads: String,
}

impl ShardHealth {
    /// Ignores the write breaker: only writes close it, and the feed's level 3 blocks them all.
    fn is_unreadable(&self) -> bool {
        self.reads != "closed"
    }
}

impl HealthMonitor {
    pub(crate) fn new(
        (degradation, ranker, cache, storage): (Degradation, Arc<RankerClient>, Arc<FeedCache>, Storage),
        home_feeds: Arc<HomeFeeds>,
        metrics: Metrics,
        graph: Graph,
        discovery: &Discovery,
        host: &Host,
    ) -> HealthMonitor {
        let queue = |shard| {
            let mut commits = storage.changed(shard);
            commits.mark_changed();
            (commits, 0)
        };
        HealthMonitor {
            queues: (0..storage.shards()).map(queue).collect(),
            degradation,
            ranker,
            cache,
            storage,
            metrics,
            home_feeds,
            graphs: discovery.watch(GRAPH_SERVICE),
            graph_index: 0,
            graph,
            tokens: host.node().tokens.clone(),
            shards_last_readable: host.clock.now(),
            was_down: false,
            is_gone: false,
            client: Client::for_peers(host),
            graph_last_seen: host.clock.now(),
            clock: host.clock.clone(),
            hit_ratio: Share::feed_cache_hits(),
            sparse_hit_ratio: Share::new(Duration::from_secs(30), 1),
            last_stats: CacheStats::default(),
        }
    }

    pub(crate) async fn run(mut self, tasks: Tasks) {
        let mut link = self.graph.subscribe();
        loop {
            tokio::select! {
                is_running = tasks.tick(INTERVAL) => if !is_running { return },
                // Writes are refused until the next step.
                Ok(_) = link.wait_for(|link| matches!(link, Link::Up(_))), if self.is_gone => {}
            }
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
        // A level's hold time protects a graph that is struggling. One that was gone and is back needs none.
        if degraded == Some(0.0) && std::mem::take(&mut self.was_down) {
            tracing::info!("the graph is back; ending the degradation levels");
            self.degradation.reset(now);
        }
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
            has_failed_over: self.storage.shards.iter().filter_map(Shard::has_failed_over).max(),
        };
        self.degradation.step(now, signals);
        let effects = self.degradation.effects();
        self.cache.set_ttl_multiplier(effects.ttl_multiplier);

        self.metrics.record_cache_stats(stats);
        self.metrics.level.set(i64::from(effects.level));
        for (shard, (commits, len)) in (0..).zip(&mut self.queues) {
            if commits.has_changed().unwrap_or(true) {
                commits.mark_unchanged();
                let Ok(counted) = self.storage.queue_len(shard).await else {
                    // Each further shard could take as long to fail, and delay the next step.
                    commits.mark_changed();
                    break;
                };
                *len = counted;
            }
        }
        let waiting: u64 = self.queues.iter().map(|(_, len)| len).sum();
        self.metrics.jobs_waiting.set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }

    /// Returns the fraction of the graph's shards that are degraded.
    async fn degraded_ratio(&mut self) -> Option<f64> {
        self.is_gone = !self.graph.is_connected();
        if self.is_gone {
            // A follower that has lost its store still reports its shards, but its breakers see no calls.
            let now = self.clock.now();
            self.shards_last_readable = now;
            let is_down = now.since(self.graph_last_seen) >= DOWN_AFTER;
            self.was_down |= is_down;
            return is_down.then_some(1.0);
        }
        self.graph_last_seen = self.clock.now();
        let instances = self.graphs.borrow().instances.clone();
        let report = match instances.get(self.graph_index % instances.len().max(1)) {
            Some(instance) => self.fetch_shards(instance.addr).await,
            None => None,
        };
        let now = self.clock.now();
        let Some(ShardReport { shards, histories }) = report.filter(|report| !report.shards.is_empty())
        else {
            self.graph_index = self.graph_index.wrapping_add(1);
            // The graph serves RESP, but has no health endpoint that responds.
            return self.was_down.then_some(0.0);
        };
        if self.graph.observe_histories(histories) {
            // Lost deletes and unfollows bring back posts that no fan-out will deliver.
            tracing::info!("the graph has a new history; discarding the cached feeds");
            self.degradation.restart_grace(now);
            self.home_feeds.clear();
        }
        if !shards.iter().any(ShardHealth::is_unreadable) {
            self.shards_last_readable = now;
        }
        let is_lasting = now.since(self.shards_last_readable) >= DOWN_AFTER;
        self.was_down |= is_lasting && shards.iter().all(ShardHealth::is_unreadable);
        let is_degraded =
            |shard: &&ShardHealth| shard.level >= READ_ONLY_LEVEL || is_lasting && shard.is_unreadable();
        Some(shards.iter().filter(is_degraded).count() as f64 / shards.len() as f64)
    }

    async fn fetch_shards(&self, addr: SocketAddr) -> Option<ShardReport> {
        let mut request = Request::get("/v1/shards").header("host", GRAPH_SERVICE);
        if let Some(token) = self.tokens.credential() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        let request = request.body(Bytes::new()).ok()?;
        let response = self.client.call(addr, request, TIMEOUT, REPORT_MAX).await.ok()?;
        serde_json::from_slice(response.body()).ok()
    }

    async fn probe_ranker(&self) {
        let request = RankRequest { now: 1, candidates: vec![CandidateSignals::default()], explain: None };
        self.ranker.probe(&request, PROBES).await;
    }
}
