//! Ranker client, and the fallback ordering used when the ranker is unavailable.
//!
//! The fallback chain is: the heavy model, the light model, cached scores, chronological order. Old scores match the
//! reader's interests better than time alone.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use parking_lot::Mutex;
use seawall_cluster::Discovery;
use seawall_cluster::pool::{Pool, Selection};
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_net::listeners::Listeners;
use seawall_policy::breaker::{self, Breaker};
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::signal::Latency;
use seawall_policy::{Clock, Mono, Outcome, Rng};
use tokio::sync::watch;

use super::candidates::Candidate;
use crate::cache::message::{Entry, Order};
use crate::degradation::Degradation;
use crate::id::Id;
use crate::rank::rules::{self, ScoredPost};
use crate::rank::server::{HEAVY_QUERY, MEDIA_TYPE, VersionedModel};
use crate::rank::wire::{RankRequest, RankResponse};

/// Registry name of the ranker.
pub const SERVICE: &str = "feed-ranker";
/// Maximum response size: a score for every possible candidate, plus slack.
const RESPONSE_MAX: usize = 64 << 10;
/// Rankers tried per call. The ranker of a lost machine stays listed for seconds.
const ATTEMPTS_MAX: usize = 2;

/// HTTP client for the ranker, with a circuit breaker.
pub struct RankerClient {
    client: Client,
    listeners: Listeners,
    /// The registered rankers, each with its own breaker, so that one that fails does not open the breaker of all.
    pool: Pool,
    /// The ranker in this process, used while the registry lists none.
    local_addr: Option<SocketAddr>,
    next_index: AtomicU64,
    /// Replaced when probes show that the ranker is back.
    breaker: Mutex<Arc<Breaker>>,
    timeout: Duration,
    clock: Arc<dyn Clock>,
    latency_window: Mutex<Latency>,
    /// What decides whether the heavy model is requested.
    heavy: Option<(watch::Receiver<Arc<VersionedModel>>, Degradation)>,
}

impl RankerClient {
    /// Creates a client that balances its calls over the registered rankers.
    #[must_use]
    pub fn new(
        local_addr: impl Into<Option<SocketAddr>>,
        policy: breaker::Policy,
        timeout: Duration,
        discovery: &Discovery,
        host: &Host,
    ) -> RankerClient {
        RankerClient {
            client: Client::for_peers(host),
            listeners: host.listeners.clone(),
            pool: Pool::following(breaker::Policy::ratio_or_consecutive(), discovery.watch(SERVICE)),
            local_addr: local_addr.into(),
            next_index: AtomicU64::new(0),
            breaker: Mutex::new(Arc::new(Breaker::new(policy))),
            timeout,
            clock: host.clock.clone(),
            latency_window: Mutex::new(Latency::ranking_p95()),
            heavy: None,
        }
    }

    /// Requests the heavy model while the active model has one and nothing is degraded.
    #[must_use]
    pub fn with_heavy(
        self,
        models: watch::Receiver<Arc<VersionedModel>>,
        degradation: Degradation,
    ) -> RankerClient {
        RankerClient { heavy: Some((models, degradation)), ..self }
    }

    /// Returns the p95 latency in seconds, or `None` with too few samples.
    #[must_use]
    pub fn latency(&self, now: Mono) -> Option<f64> {
        self.latency_window.lock().at(now)
    }

    /// Returns the breaker's state: `closed`, `open` or `half-open`.
    #[must_use]
    pub fn breaker_state(&self, now: Mono) -> &'static str {
        self.breaker.lock().state(now).as_str()
    }

    /// Calls the ranker, and again for the light model if a call for the heavy one fails. Returns `None` if that fails
    /// or times out too, or the breaker is open.
    pub async fn rank(&self, rank_request: &RankRequest, deadline: Deadline) -> Option<RankResponse> {
        let wants_heavy = self.heavy.as_ref().is_some_and(|(models, degradation)| {
            degradation.effects().level == 0 && models.borrow().model.heavy_gain().is_some()
        });
        if wants_heavy && let Some(ranking) = self.try_rank(rank_request, true, deadline).await {
            return Some(ranking);
        }
        self.try_rank(rank_request, false, deadline).await
    }

    async fn try_rank(
        &self,
        rank_request: &RankRequest,
        is_heavy: bool,
        deadline: Deadline,
    ) -> Option<RankResponse> {
        let breaker = self.breaker.lock().clone();
        let permit = breaker.admit(self.clock.now()).ok()?;
        let (outcome, ranking) = self.call(rank_request, is_heavy, deadline).await;
        if let Some(change) = breaker.report(permit, outcome, self.clock.now()) {
            tracing::warn!(
                from = change.from.as_str(),
                to = change.to.as_str(),
                ?outcome,
                "ranker circuit breaker changed state"
            );
        }
        ranking
    }

    /// Calls the ranker `count` times whatever the breaker's state, and closes the breaker if every call succeeds.
    pub(crate) async fn probe(&self, rank_request: &RankRequest, count: usize) {
        let mut is_healthy = true;
        for _ in 0..count {
            let deadline = Deadline::after(self.clock.now(), self.timeout.saturating_mul(2));
            is_healthy &= self.call(rank_request, false, deadline).await.0 == Outcome::Success;
        }
        let mut breaker = self.breaker.lock();
        if is_healthy && breaker.state(self.clock.now()) != breaker::State::Closed {
            tracing::info!("the ranker responds again; closing its circuit breaker");
            *breaker = Arc::new(Breaker::new(breaker.policy().clone()));
        }
    }

    /// Calls one ranker, and after a failure another. Only the last attempt says how well ranking works.
    async fn call(
        &self,
        rank_request: &RankRequest,
        is_heavy: bool,
        deadline: Deadline,
    ) -> (Outcome, Option<RankResponse>) {
        let (mut tried, mut result, mut elapsed) = (Vec::new(), (Outcome::Unreachable, None), None);
        while tried.len() < ATTEMPTS_MAX && result.1.is_none() && result.0 != Outcome::Abandoned {
            let (start, seed) = (self.clock.now(), self.next_index.fetch_add(1, Ordering::Relaxed));
            let selection = self.pool.choose(&tried, &mut Rng::new(seed), start);
            let selection = selection.filter(|selection| tried.is_empty() || !selection.is_last_resort());
            let local = self.local_addr.filter(|_| tried.is_empty());
            let Some(addr) = selection.as_ref().map(Selection::addr).or(local) else { break };
            tried.push(addr);
            result = self.call_one(addr, rank_request, is_heavy, deadline).await;
            let now = self.clock.now();
            if let Some(change) = selection.and_then(|selection| selection.report(result.0, now)) {
                tracing::info!(%addr, to = change.to.as_str(), "one ranker's breaker changed state");
            }
            // Record a timeout at its full length, or an unresponsive ranker could look fast.
            elapsed = Some(if result.0 == Outcome::Timeout { self.timeout } else { now.since(start) });
        }
        if let Some(elapsed) = elapsed.filter(|_| result.0 != Outcome::Abandoned) {
            self.latency_window.lock().record(self.clock.now(), elapsed);
        }
        result
    }

    async fn call_one(
        &self,
        addr: SocketAddr,
        rank_request: &RankRequest,
        is_heavy: bool,
        deadline: Deadline,
    ) -> (Outcome, Option<RankResponse>) {
        let start = self.clock.now();
        let time_limit = self.timeout.min(deadline.remaining(start));
        let mut request = Request::builder();
        // A ranker needs a token only if anonymous reads are closed.
        if !self.listeners.anonymous_reads()
            && let Some(token) = self.listeners.node().tokens.credential()
        {
            request = request.header(http::header::AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        let request = request
            .method(Method::POST)
            .uri(if is_heavy { format!("/v1/rank?{HEAVY_QUERY}") } else { "/v1/rank".to_owned() })
            .header("host", "feed-ranker")
            .header(CONTENT_TYPE, MEDIA_TYPE)
            .header(deadline::HEADER, time_limit.as_millis().max(1) as u64)
            .body(Bytes::from(rank_request.encode()));
        let Ok(request) = request else { return (Outcome::Abandoned, None) };
        match self.client.call(addr, request, time_limit, RESPONSE_MAX).await {
            Ok(response) if response.status() == StatusCode::OK => {
                match RankResponse::decode(response.body()) {
                    Ok(ranking) if ranking.scores.len() == rank_request.candidates.len() => {
                        (Outcome::Success, Some(ranking))
                    }
                    _ => (Outcome::Failed, None),
                }
            }
            Ok(response) if matches!(response.status().as_u16(), 429 | 503) => (Outcome::Overloaded, None),
            Ok(_) => (Outcome::Failed, None),
            // The caller's deadline was shorter than the ranker's timeout, so this is not the ranker's
            // failure.
            Err(error) if error.outcome == Outcome::Timeout && time_limit < self.timeout => {
                (Outcome::Abandoned, None)
            }
            Err(error) => (error.outcome, None),
        }
    }
}

/// Candidates in display order, and how that order was produced.
pub(super) struct RankedEntries {
    pub(super) entries: Vec<Entry>,
    pub(super) order: Order,
    pub(super) model: u64,
}

/// Orders the candidates. `previous` and `shown` come from the feed being replaced.
pub(super) fn order_candidates(
    candidates: &[Candidate],
    response: Option<&RankResponse>,
    previous: &[Entry],
    shown: &[Id],
) -> RankedEntries {
    let cached = || previous.iter().any(|entry| entry.score != 0.0);
    let (scores, order, model) = match response {
        Some(response) => (response.scores.clone(), Order::Ranked, response.model),
        None if cached() => (cached_scores(candidates, previous), Order::Cached, 0),
        None => {
            let entries = candidates.iter().map(|candidate| candidate.entry).collect();
            return RankedEntries { entries, order: Order::Latest, model: 0 };
        }
    };
    let mut shown = shown.to_vec();
    shown.sort_unstable();
    let scored: Vec<ScoredPost> = candidates
        .iter()
        .zip(&scores)
        .map(|(candidate, score)| ScoredPost {
            post: candidate.entry.post.get(),
            author: candidate.entry.author.get(),
            shared_by: candidate.entry.shared_by.map(Id::get),
            score: *score,
            shown: shown.binary_search(&candidate.entry.post).is_ok(),
            hidden: candidate.hidden,
        })
        .collect();
    let entries = rules::order(&scored)
        .into_iter()
        .map(|index| Entry { score: scores[index], ..candidates[index].entry });
    RankedEntries { entries: entries.collect(), order, model }
}

/// Reuses previous scores. A new post gets the best previous score of its author.
fn cached_scores(candidates: &[Candidate], previous: &[Entry]) -> Vec<f32> {
    let mut posts = HashMap::new();
    let mut authors: HashMap<Id, f32> = HashMap::new();
    for entry in previous {
        posts.insert(entry.post, entry.score);
        let best = authors.entry(entry.author).or_insert(entry.score);
        *best = best.max(entry.score);
    }
    let lowest = previous.iter().map(|entry| entry.score).fold(0.0, f32::min);
    let score = |candidate: &Candidate| {
        let previous_score =
            posts.get(&candidate.entry.post).or_else(|| authors.get(&candidate.entry.author));
        previous_score.copied().unwrap_or(lowest)
    };
    candidates.iter().map(score).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;
    use crate::rank::CandidateSignals;
    use crate::time::Timestamp;

    fn candidate(post: u64, author: u64, at: u32) -> Candidate {
        let entry = Entry::new(id(post), id(author), None, Timestamp::new(at, 0));
        Candidate { entry, signals: CandidateSignals::default(), hidden: 0.0 }
    }

    fn posts(ranked: &RankedEntries) -> Vec<u64> {
        ranked.entries.iter().map(|entry| entry.post.get()).collect()
    }

    #[test]
    fn ordering_falls_back_to_cached_scores_then_time() {
        let all = [candidate(4, 1, 40), candidate(3, 2, 30), candidate(2, 1, 20), candidate(1, 3, 10)];
        let response = RankResponse { model: 7, scores: vec![0.1, 0.4, 0.3, 0.2], reasons: None };
        let ranked = order_candidates(&all, Some(&response), &[], &[]);
        assert_eq!((posts(&ranked), ranked.order, ranked.model), (vec![3, 2, 1, 4], Order::Ranked, 7));
        let seen = order_candidates(&all, Some(&response), &[], &[id(3)]);
        assert_eq!(posts(&seen), [2, 1, 4, 3], "shown posts rank below unseen ones");

        let previous: Vec<Entry> =
            ranked.entries.iter().filter(|entry| entry.post != id(4)).copied().collect();
        let cached = order_candidates(&all, None, &previous, &[]);
        assert_eq!(
            (posts(&cached), cached.order),
            (vec![3, 4, 2, 1], Order::Cached),
            "a new post takes its author's score"
        );
        let latest = order_candidates(&all, None, &[], &[]);
        assert_eq!((posts(&latest), latest.order), (vec![4, 3, 2, 1], Order::Latest));
    }
}
