//! Ranking metrics with bootstrap confidence intervals.
//!
//! The bootstrap resamples users, not queries. One user's queries are correlated, so a thousand queries from
//! one active user carry less information than a thousand from different users.

use std::collections::BTreeMap;
use std::fmt;

use seawall_policy::Rng;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::history::Query;
use super::{TooFewUsers, USERS_MIN};
use crate::heavy::{self, Tree};
use crate::model::Model;

/// Bootstrap resamples. With this many, the interval bounds are accurate to about a tenth of the width.
const RESAMPLES: usize = 1_000;
/// Fixed seed, so that reports are reproducible.
const SEED: u64 = 1;

/// A measured value with its 95 % confidence interval.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Estimate {
    /// The point estimate.
    pub value: f64,
    /// Lower bound of the interval.
    pub low: f64,
    /// Upper bound of the interval.
    pub high: f64,
}

/// The ranking strategies that are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ranker {
    /// Random order: the lowest baseline.
    Random,
    /// Newest first.
    Chronological,
    /// By the reader's interactions in the last week, most first.
    MostFrequent,
    /// By the linear [`Model`].
    Light,
    /// By the light model, with its best candidates reordered by boosted trees.
    Heavy,
}

impl Ranker {
    const ALL: [Ranker; 5] =
        [Ranker::Random, Ranker::Chronological, Ranker::MostFrequent, Ranker::Light, Ranker::Heavy];
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct RankerMetrics {
    pub ranker: Ranker,
    /// Mean reciprocal rank of the chosen candidate.
    pub mrr: Estimate,
    /// Fraction of queries where it ranked first.
    pub hit1: Estimate,
    /// Fraction of queries where it ranked in the top three.
    pub hit3: Estimate,
    /// Mean of `1 / log2(1 + rank)`, counting ranks beyond 10 as 0.
    pub ndcg10: Estimate,
}

/// The results of all rankers on the same queries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    pub queries: u64,
    /// Total number of candidates.
    pub rows: u64,
    #[serde(rename = "people")]
    pub users: u64,
    pub rankers: Vec<RankerMetrics>,
    /// The light model's NDCG@10 gain over chronological order.
    pub gain: Estimate,
    /// The heavy model's gain over the light one, if it was evaluated.
    pub heavy_gain: Option<HeavyGain>,
}

/// Paired differences: both models are scored on the same queries and the same resamples.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HeavyGain {
    pub mrr: Estimate,
    pub ndcg10: Estimate,
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} ({:.3} to {:.3})", self.value, self.low, self.high)
    }
}

impl fmt::Display for Ranker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Ranker::Random => "random",
            Ranker::Chronological => "chronological",
            Ranker::MostFrequent => "most frequent",
            Ranker::Light => "light",
            Ranker::Heavy => "heavy",
        })
    }
}

/// Prints a table.
impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { queries, rows, users, rankers, gain, heavy_gain } = self;
        writeln!(
            f,
            "{queries} queries from {users} users, {rows} candidates; 95 % intervals in parentheses"
        )?;
        writeln!(f, "{:14} {:22} {:22} {:22} NDCG@10", "", "MRR", "hit@1", "hit@3")?;
        for RankerMetrics { ranker, mrr, hit1, hit3, ndcg10 } in rankers {
            writeln!(f, "{ranker:14} {mrr} {hit1} {hit3} {ndcg10}")?;
        }
        writeln!(f, "light minus chronological, NDCG@10: {gain}")?;
        let Some(HeavyGain { mrr, ndcg10 }) = heavy_gain else { return Ok(()) };
        writeln!(f, "heavy minus light, NDCG@10: {ndcg10}, MRR: {mrr}")
    }
}

/// Per ranker: the sums of `mrr`, `hit1`, `hit3` and `ndcg10`.
type Sums = [[f64; 4]; Ranker::ALL.len()];

/// Accumulates metrics over queries.
pub(super) struct Evaluator<'a> {
    model: &'a Model,
    /// Empty if there is no heavy model.
    trees: &'a [Tree],
    rng: Rng,
    rows: u64,
    /// Query count and sums per user.
    users: BTreeMap<u64, (f64, Sums)>,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(model: &'a Model, trees: &'a [Tree]) -> Evaluator<'a> {
        Evaluator { model, trees, rng: Rng::new(SEED), rows: 0, users: BTreeMap::new() }
    }

    pub(super) fn add_query(&mut self, query: &Query) {
        let Query { reader, now, candidates, chosen } = query;
        self.rows += candidates.len() as u64;
        let (query_count, sums) = self.users.entry(*reader).or_default();
        *query_count += 1.0;
        let features = query.features();
        let mut model_scores = self.model.scores(&features);
        for (ranker, sums) in Ranker::ALL.into_iter().zip(sums) {
            let scores: Vec<f32> = match ranker {
                Ranker::Random => candidates.iter().map(|_| self.rng.unit() as f32).collect(),
                Ranker::Chronological => candidates
                    .iter()
                    .map(|candidate| -(now.saturating_sub(candidate.posted) as f32))
                    .collect(),
                Ranker::MostFrequent => {
                    candidates.iter().map(|candidate| candidate.given.at(*now)[1]).collect()
                }
                Ranker::Light => model_scores.clone(),
                Ranker::Heavy => {
                    heavy::rerank(self.trees, features.rows(), &mut model_scores);
                    model_scores.clone()
                }
            };
            let rank = rank_of(&scores, *chosen);
            let values = [
                1.0 / rank,
                f64::from(rank <= 1.0),
                f64::from(rank <= 3.0),
                if rank <= 10.0 { 1.0 / (1.0 + rank).log2() } else { 0.0 },
            ];
            for (sum, value) in sums.iter_mut().zip(values) {
                *sum += value;
            }
        }
    }

    /// Computes the estimates, or fails if there are too few users.
    pub(super) fn compare(mut self) -> Result<Comparison, TooFewUsers> {
        let users: Vec<(f64, Sums)> = self.users.into_values().collect();
        let n = users.len() as u64;
        if n < USERS_MIN {
            return Err(TooFewUsers { users: n });
        }
        let measured = mean(users.iter());
        let resampled: Vec<Sums> =
            (0..RESAMPLES).map(|_| mean((0..n).map(|_| &users[self.rng.below(n) as usize]))).collect();
        let estimate = |metric: &dyn Fn(&Sums) -> f64| {
            let mut values: Vec<f64> = resampled.iter().map(metric).collect();
            values.sort_unstable_by(f64::total_cmp);
            let quantile = |fraction: f64| values[((RESAMPLES - 1) as f64 * fraction).round() as usize];
            Estimate { value: metric(&measured), low: quantile(0.025), high: quantile(0.975) }
        };
        let rankers = Ranker::ALL.map(|ranker| {
            let [mrr, hit1, hit3, ndcg10] =
                [0, 1, 2, 3].map(|measure| estimate(&|sums| sums[ranker as usize][measure]));
            RankerMetrics { ranker, mrr, hit1, hit3, ndcg10 }
        });
        let [mrr, ndcg10] = [0, 3].map(|measure| {
            estimate(&|sums| sums[Ranker::Heavy as usize][measure] - sums[Ranker::Light as usize][measure])
        });
        let has_heavy = !self.trees.is_empty();
        Ok(Comparison {
            heavy_gain: has_heavy.then_some(HeavyGain { mrr, ndcg10 }),
            queries: users.iter().map(|(query_count, _)| *query_count as u64).sum(),
            rows: self.rows,
            users: n,
            rankers: rankers
                .into_iter()
                .filter(|metrics| has_heavy || metrics.ranker != Ranker::Heavy)
                .collect(),
            gain: estimate(&|sums| sums[Ranker::Light as usize][3] - sums[Ranker::Chronological as usize][3]),
        })
    }
}

/// Averages over all queries of these users. Each user has at least one.
fn mean<'a>(users: impl Iterator<Item = &'a (f64, Sums)>) -> Sums {
    let (mut query_count, mut mean) = (0.0, Sums::default());
    for (count, sums) in users {
        query_count += count;
        for (to, from) in mean.iter_mut().flatten().zip(sums.iter().flatten()) {
            *to += from;
        }
    }
    mean.iter_mut().flatten().for_each(|sum| *sum /= query_count);
    mean
}

/// Returns the 1-based rank of the chosen candidate. Ties get their average rank, so constant scores gain
/// nothing.
fn rank_of(scores: &[f32], chosen: usize) -> f64 {
    let above = scores.iter().filter(|score| **score > scores[chosen]).count();
    let equal = scores.iter().filter(|score| **score == scores[chosen]).count();
    1.0 + above as f64 + (equal - 1) as f64 / 2.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CandidateSignals;

    #[test]
    fn ties_get_their_average_rank() {
        assert_eq!(rank_of(&[3.0, 1.0, 2.0], 2), 2.0);
        assert_eq!(rank_of(&[5.0, 1.0, 1.0, 1.0], 2), 3.0);
        assert_eq!(rank_of(&[0.0; 9], 0), 5.0, "constant scores equal random order");
    }

    #[test]
    fn metrics_match_known_values() {
        let model = Model::built_in();
        let mut evaluator = Evaluator::new(&model, &[]);
        let post =
            |age: u32| CandidateSignals { posted: 100_000 - 3_600 * age, ..CandidateSignals::default() };
        for (reader, chosen) in (0..USERS_MIN).zip([0, 2, 9, 10].into_iter().cycle()) {
            evaluator.add_query(&Query {
                reader,
                now: 100_000,
                candidates: (0..12).map(post).collect(),
                chosen,
            });
        }
        let comparison = evaluator.compare().unwrap();
        let RankerMetrics { mrr, hit1, hit3, ndcg10, .. } =
            comparison.rankers[Ranker::Chronological as usize];
        // MRR is (1 + 1/3 + 1/10 + 1/11) / 4, and NDCG (1 + 1/2 + 1/log2(11) + 0) / 4.
        for (actual, expected) in [(mrr, 0.381_061), (hit1, 0.25), (hit3, 0.5), (ndcg10, 0.447_266)] {
            assert!(
                (actual.value - expected).abs() < 1e-6 && actual.low < expected && expected < actual.high,
                "{actual}"
            );
        }
        assert_eq!(comparison.gain.value, 0.0, "the candidates differ only in time");
    }
}
