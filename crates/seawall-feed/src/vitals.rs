//! Looks once a second how everything does, and tells the ladder.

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

use crate::cache::{FeedCache, Member, Usage};
use crate::degrade::{Ladder, Signals};
use crate::home::rank::Ranker;
use crate::metrics::Metrics;
use crate::rank::Evidence;
use crate::rank::wire::Question;
use crate::storage::Storage;

/// How often.
const STEP: Duration = Duration::from_secs(1);
/// Whom to ask how the databases of the graph do.
const GRAPH: &str = "graph";
/// How long that may take.
const PATIENCE: Duration = Duration::from_millis(500);
/// Longest answer: a thousand databases.
const REPORT_MAX: usize = 1 << 20;
/// A graph that cannot be asked for so long counts as lost; before, it is being started again.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// Questions a step to a ranker that was given up, so that the ladder can tell when it is well: 20 in 10 s, and some.
const PROBES: usize = 3;

/// What is looked at.
pub(crate) struct Vitals {
    pub(crate) ladder: Ladder,
    pub(crate) ranker: Arc<Ranker>,
    pub(crate) cache: Arc<FeedCache>,
    pub(crate) storage: Storage,
    pub(crate) metrics: Metrics,
    graphs: watch::Receiver<Snapshot>,
    /// Whether there is a graph to ask over RESP.
    has_graph: watch::Receiver<bool>,
    client: Client,
    clock: Arc<dyn Clock>,
    hits: Share,
    /// The same, of however few looks.
    few_hits: Share,
    told: Usage,
    graph_seen: Mono,
}

#[derive(Deserialize)]
struct Shards {
    shards: Vec<Shard>,
}

#[derive(Deserialize)]
struct Shard {
    level: u8,
    /// The breaker of its reads.
    reads: String,
}

impl Shard {
    /// One that fails altogether is left alone after five calls, and never has the 200 that its level is judged by. The breaker
    /// of writes does not count: only writes close it, and level 3 lets none through.
    fn is_degraded(&self) -> bool {
        self.level > 0 || self.reads != "closed"
    }
}

impl Vitals {
    pub(crate) fn new(
        (ladder, ranker, cache, storage): (Ladder, Arc<Ranker>, Arc<FeedCache>, Storage),
        metrics: Metrics,
        has_graph: watch::Receiver<bool>,
        discovery: &Discovery,
        host: &Host,
    ) -> Vitals {
        Vitals {
            ladder,
            ranker,
            cache,
            storage,
            metrics,
            graphs: discovery.watch(GRAPH),
            has_graph,
            client: Client::new(host.clock.clone(), host.tasks.clone()),
            graph_seen: host.clock.now(),
            clock: host.clock.clone(),
            hits: Share::s1_feed_cache(),
            few_hits: Share::new(Duration::from_secs(30), 1),
            told: Usage::default(),
        }
    }

    pub(crate) async fn run(mut self, tasks: Tasks) {
        while tasks.sleep(STEP).await {
            self.step().await;
        }
    }

    async fn step(&mut self) {
        let effects = self.ladder.effects();
        if effects.half || self.ranker.breaker(self.clock.now()) != "closed" {
            self.probe().await;
        }
        let degraded = self.degraded().await;
        let now = self.clock.now();
        let usage = self.cache.usage();
        let hits = usage.hits - self.told.hits;
        let looks = hits + usage.misses - self.told.misses;
        self.told = usage;
        self.hits.add(now, hits, looks);
        self.few_hits.add(now, hits, looks);
        // While feeds are in the order of time, few looks are enough to see that the cache is well, and none is well.
        let known = self.hits.at(now);
        let seen = Signals {
            ranking: self.ranker.latency(now),
            ranker: Some(self.ranker.breaker(now)),
            hits: if effects.chronological {
                known.or_else(|| self.few_hits.at(now)).or(Some(1.0))
            } else {
                known
            },
            degraded,
        };
        self.ladder.step(now, seen);
        let effects = self.ladder.effects();
        self.cache.members().for_each(|member: &Member| member.stretch(effects.stretch));

        self.metrics.usage(usage);
        self.metrics.level.set(i64::from(effects.level));
        let mut waiting = 0;
        for shard in 0..self.storage.shards() {
            waiting += self.storage.jobs_waiting(shard).await.unwrap_or_default();
        }
        self.metrics.jobs_waiting.set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }

    /// The share of the graph's databases that are degraded.
    async fn degraded(&mut self) -> Option<f64> {
        let addr: Option<SocketAddr> = self.graphs.borrow().instances.first().map(|instance| instance.addr);
        let shards = match addr {
            Some(addr) => self.shards(addr).await,
            None => None,
        };
        let now = self.clock.now();
        if addr.is_none() && *self.has_graph.borrow() {
            // Nobody says how its databases do, and it answers all the same.
            self.graph_seen = now;
        }
        match shards.filter(|shards| !shards.is_empty()) {
            Some(shards) => {
                self.graph_seen = now;
                Some(shards.iter().filter(|shard| shard.is_degraded()).count() as f64 / shards.len() as f64)
            }
            None => (now.since(self.graph_seen) >= LOST_AFTER).then_some(1.0),
        }
    }

    async fn shards(&self, addr: SocketAddr) -> Option<Vec<Shard>> {
        let request = Request::get("/v1/shards").header("host", GRAPH).body(Bytes::new()).ok()?;
        let response = self.client.call(addr, request, PATIENCE, REPORT_MAX).await.ok()?;
        serde_json::from_slice::<Shards>(response.body()).ok().map(|answer| answer.shards)
    }

    async fn probe(&self) {
        let question = Question { now: 1, candidates: vec![Evidence::default()], explain: None };
        for _ in 0..PROBES {
            let deadline = Deadline::after(self.clock.now(), PATIENCE);
            drop(self.ranker.ask(&question, deadline).await);
        }
    }
}
