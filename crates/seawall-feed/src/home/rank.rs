//! Asks the ranker, and goes on without it.
//!
//! The order of what is tried: a model; what a model thought of these posts earlier; time. The feed document has time
//! right after the ranker (S1, Circuit Breaker); an old opinion is nearer to what its reader wants.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use seawall_cluster::{Discovery, Snapshot};
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_policy::breaker::{self, Breaker};
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::signal::Latency;
use seawall_policy::{Clock, Mono, Outcome};
use tokio::sync::watch;

use super::gather::Candidate;
use crate::cache::message::{Entry, Order};
use crate::id::Id;
use crate::rank::rules::{self, Scored};
use crate::rank::server::MEDIA_TYPE;
use crate::rank::wire::{Answer, Question};

/// The service we look for.
pub const SERVICE: &str = "feed-ranker";
/// Longest answer: as many scores as there may be candidates, and room.
const ANSWER_MAX: usize = 64 << 10;

/// The ranker as its callers see it.
pub struct Ranker {
    client: Client,
    known: watch::Receiver<Snapshot>,
    /// In this process; asked where the registry names none.
    own: SocketAddr,
    turn: AtomicU64,
    breaker: Breaker,
    patience: Duration,
    clock: Arc<dyn Clock>,
    took: Mutex<Latency>,
}

impl Ranker {
    /// Asks those that the registry knows.
    #[must_use]
    pub fn new(
        own: SocketAddr,
        policy: breaker::Policy,
        patience: Duration,
        discovery: &Discovery,
        host: &Host,
    ) -> Ranker {
        Ranker {
            client: Client::new(host.clock.clone(), host.tasks.clone()),
            known: discovery.watch(SERVICE),
            own,
            turn: AtomicU64::new(0),
            breaker: Breaker::new(policy),
            patience,
            clock: host.clock.clone(),
            took: Mutex::new(Latency::s1_ranking()),
        }
    }

    /// How long most answers took, in seconds; `None` where there were too few.
    #[must_use]
    pub fn latency(&self, now: Mono) -> Option<f64> {
        self.took().at(now)
    }

    /// `closed`, `open` or `half-open`.
    #[must_use]
    pub fn breaker(&self, now: Mono) -> &'static str {
        self.breaker.state(now).as_str()
    }

    /// What it says to a question; nothing when it does not answer in time, or is left alone.
    pub async fn ask(&self, question: &Question, deadline: Deadline) -> Option<Answer> {
        let begin = self.clock.now();
        let patience = self.patience.min(deadline.remaining(begin));
        let permit = self.breaker.admit(begin).ok()?;
        let request = Request::builder()
            .method(Method::POST)
            .uri("/v1/rank")
            .header("host", "feed-ranker")
            .header(CONTENT_TYPE, MEDIA_TYPE)
            .header(deadline::HEADER, patience.as_millis().max(1) as u64)
            .body(Bytes::from(question.encode()))
            .ok()?;
        let called = self.client.call(self.place(), request, patience, ANSWER_MAX).await;
        let now = self.clock.now();
        let (outcome, answer) = match called {
            Ok(response) if response.status() == StatusCode::OK => match Answer::decode(response.body()) {
                Ok(answer) if answer.scores.len() == question.candidates.len() => {
                    (Outcome::Success, Some(answer))
                }
                _ => (Outcome::Failed, None),
            },
            Ok(response) if matches!(response.status().as_u16(), 429 | 503) => (Outcome::Overloaded, None),
            Ok(_) => (Outcome::Failed, None),
            // Cut off by its caller, who had less time than a ranker may take.
            Err(error) if error.outcome == Outcome::Timeout && patience < self.patience => {
                (Outcome::Abandoned, None)
            }
            Err(error) => (error.outcome, None),
        };
        // What was cut off took its time-out, or a ranker that answers nobody would be the quickest of all.
        let took = if outcome == Outcome::Timeout { self.patience } else { now.since(begin) };
        if outcome != Outcome::Abandoned {
            self.took().record(now, took);
        }
        if let Some(change) = self.breaker.report(permit, outcome, now) {
            tracing::warn!(from = ?change.from, to = ?change.to, ?outcome, "the breaker of the ranker changed state");
        }
        answer
    }

    fn place(&self) -> SocketAddr {
        let known = &self.known.borrow().instances;
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) as usize;
        known.get(turn % known.len().max(1)).map_or(self.own, |instance| instance.addr)
    }

    fn took(&self) -> MutexGuard<'_, Latency> {
        self.took.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Candidates in the order their reader will see them, and by what.
pub(super) struct Ranked {
    pub(super) entries: Vec<Entry>,
    pub(super) order: Order,
    pub(super) model: u64,
}

/// Puts candidates in order. `before` and `shown` are from the feed that these will replace.
pub(super) fn in_order(
    candidates: &[Candidate],
    answer: Option<&Answer>,
    before: &[Entry],
    shown: &[Id],
) -> Ranked {
    let cached = || before.iter().any(|entry| entry.score != 0.0);
    let (scores, order, model) = match answer {
        Some(answer) => (answer.scores.clone(), Order::Ranked, answer.model),
        None if cached() => (scores_before(candidates, before), Order::Cached, 0),
        None => {
            let entries = candidates.iter().map(|one| one.entry).collect();
            return Ranked { entries, order: Order::Latest, model: 0 };
        }
    };
    let scored: Vec<Scored> = candidates
        .iter()
        .zip(&scores)
        .map(|(one, score)| Scored {
            post: one.entry.post.get(),
            author: one.entry.author.get(),
            via: one.entry.by.map(Id::get),
            score: *score,
            shown: shown.contains(&one.entry.post),
            hidden: one.hidden,
        })
        .collect();
    let entries = rules::order(&scored)
        .into_iter()
        .map(|place| Entry { score: scores[place], ..candidates[place].entry });
    Ranked { entries: entries.collect(), order, model }
}

/// What was thought of a post; of a new one, the best that was thought of its author's others.
fn scores_before(candidates: &[Candidate], before: &[Entry]) -> Vec<f32> {
    let mut posts = HashMap::new();
    let mut authors: HashMap<Id, f32> = HashMap::new();
    for entry in before {
        posts.insert(entry.post, entry.score);
        let best = authors.entry(entry.author).or_insert(entry.score);
        *best = best.max(entry.score);
    }
    let lowest = before.iter().map(|entry| entry.score).fold(0.0, f32::min);
    let score = |one: &Candidate| {
        let known = posts.get(&one.entry.post).or_else(|| authors.get(&one.entry.author));
        known.copied().unwrap_or(lowest)
    };
    candidates.iter().map(score).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rank::Evidence;
    use crate::time::Timestamp;

    fn id(n: u64) -> Id {
        Id::try_from(n).unwrap()
    }

    fn candidate(post: u64, author: u64, at: u32) -> Candidate {
        let entry =
            Entry { post: id(post), author: id(author), by: None, at: Timestamp::new(at, 0), score: 0.0 };
        Candidate { entry, evidence: Evidence::default(), hidden: 0.0 }
    }

    fn posts(ranked: &Ranked) -> Vec<u64> {
        ranked.entries.iter().map(|entry| entry.post.get()).collect()
    }

    #[test]
    fn a_model_then_what_it_thought_before_then_time() {
        let all = [candidate(4, 1, 40), candidate(3, 2, 30), candidate(2, 1, 20), candidate(1, 3, 10)];
        let answer = Answer { model: 7, scores: vec![0.1, 0.4, 0.3, 0.2], reasons: None };
        let ranked = in_order(&all, Some(&answer), &[], &[]);
        assert_eq!((posts(&ranked), ranked.order, ranked.model), (vec![3, 2, 1, 4], Order::Ranked, 7));
        let seen = in_order(&all, Some(&answer), &[], &[id(3)]);
        assert_eq!(posts(&seen), [2, 1, 4, 3], "what was shown stands below what was not");

        let before: Vec<Entry> = ranked.entries.iter().filter(|entry| entry.post != id(4)).copied().collect();
        let cached = in_order(&all, None, &before, &[]);
        assert_eq!(
            (posts(&cached), cached.order),
            (vec![3, 4, 2, 1], Order::Cached),
            "a new post is worth its author"
        );
        let latest = in_order(&all, None, &[], &[]);
        assert_eq!((posts(&latest), latest.order), (vec![4, 3, 2, 1], Order::Latest));
    }
}
