//! How good an order is, and how sure that is.
//!
//! Intervals come from drawing people, not questions: what one person does next resembles what they did before, and a
//! thousand questions of one talkative person say less than a thousand of different ones.

use std::collections::BTreeMap;
use std::fmt;

use seawall_policy::Rng;
use serde::{Deserialize, Serialize};

use super::history::Question;
use super::{PEOPLE_MIN, TooFew};
use crate::rank::model::Model;

/// How often people are drawn anew for the intervals: their ends are then good to about a tenth of their width.
const DRAWS: usize = 1_000;
/// One seed for what is random here, so that a report can be repeated.
const SEED: u64 = 1;

/// A measured value and the interval in which it would fall in 95 of 100 repetitions with other people.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Estimate {
    /// As measured.
    pub value: f64,
    /// The interval's lower end.
    pub low: f64,
    /// Its upper end.
    pub high: f64,
}

/// Ways to order a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ranker {
    /// By lot: what any other must beat.
    Random,
    /// The newest first.
    Chronological,
    /// First whom the reader turned to most in the last week.
    MostFrequent,
    /// By a [`Model`].
    Light,
}

impl Ranker {
    const ALL: [Ranker; 4] = [Ranker::Random, Ranker::Chronological, Ranker::MostFrequent, Ranker::Light];
}

/// How one ranker did.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// Which.
    pub ranker: Ranker,
    /// Mean of one divided by the place of what was chosen.
    pub mrr: Estimate,
    /// How often that was the first.
    pub hit1: Estimate,
    /// How often it was among the first three.
    pub hit3: Estimate,
    /// Mean of one divided by the logarithm of one more than the place (base 2), and nothing below the tenth.
    pub ndcg10: Estimate,
}

/// How all did on the same questions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// Questions.
    pub queries: u64,
    /// Candidates of all of them together.
    pub rows: u64,
    /// Who was asked.
    pub people: u64,
    /// Each ranker.
    pub rankers: Vec<Measured>,
    /// By how much the model is better than chronological order, in NDCG@10.
    pub gain: Estimate,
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
        })
    }
}

/// A table for people.
impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { queries, rows, people, rankers, gain } = self;
        writeln!(f, "{queries} questions of {people} people, {rows} candidates; in brackets 95 % intervals")?;
        writeln!(f, "{:14} {:22} {:22} {:22} NDCG@10", "", "MRR", "hit@1", "hit@3")?;
        for Measured { ranker, mrr, hit1, hit3, ndcg10 } in rankers {
            writeln!(f, "{ranker:14} {mrr} {hit1} {hit3} {ndcg10}")?;
        }
        writeln!(f, "light minus chronological, NDCG@10: {gain}")
    }
}

/// Of each ranker: the sums of `mrr`, `hit1`, `hit3`, `ndcg10`.
type Sums = [[f64; 4]; Ranker::ALL.len()];

/// Adds up questions.
pub(super) struct Referee<'a> {
    model: &'a Model,
    luck: Rng,
    rows: u64,
    /// By person, with the number of their questions.
    people: BTreeMap<u64, (f64, Sums)>,
}

impl<'a> Referee<'a> {
    pub(super) fn new(model: &'a Model) -> Referee<'a> {
        Referee { model, luck: Rng::new(SEED), rows: 0, people: BTreeMap::new() }
    }

    pub(super) fn judge(&mut self, question: &Question) {
        let Question { reader, now, candidates, chosen } = question;
        self.rows += candidates.len() as u64;
        let (questions, sums) = self.people.entry(*reader).or_default();
        *questions += 1.0;
        for (ranker, sums) in Ranker::ALL.into_iter().zip(sums) {
            let scores: Vec<f32> = match ranker {
                Ranker::Random => candidates.iter().map(|_| self.luck.unit() as f32).collect(),
                Ranker::Chronological => {
                    candidates.iter().map(|one| -(now.saturating_sub(one.posted) as f32)).collect()
                }
                Ranker::MostFrequent => candidates.iter().map(|one| one.given.at(*now)[1]).collect(),
                Ranker::Light => self.model.scores(&question.features()),
            };
            let place = place(&scores, *chosen);
            let values = [
                1.0 / place,
                f64::from(place <= 1.0),
                f64::from(place <= 3.0),
                if place <= 10.0 { 1.0 / (1.0 + place).log2() } else { 0.0 },
            ];
            for (sum, value) in sums.iter_mut().zip(values) {
                *sum += value;
            }
        }
    }

    /// What came of it, if enough people were asked.
    pub(super) fn compare(mut self) -> Result<Comparison, TooFew> {
        let people: Vec<(f64, Sums)> = self.people.into_values().collect();
        let n = people.len() as u64;
        if n < PEOPLE_MIN {
            return Err(TooFew { people: n });
        }
        let measured = mean(people.iter());
        let drawn: Vec<Sums> =
            (0..DRAWS).map(|_| mean((0..n).map(|_| &people[self.luck.below(n) as usize]))).collect();
        let estimate = |of: &dyn Fn(&Sums) -> f64| {
            let mut values: Vec<f64> = drawn.iter().map(of).collect();
            values.sort_unstable_by(f64::total_cmp);
            let at = |share: f64| values[((DRAWS - 1) as f64 * share).round() as usize];
            Estimate { value: of(&measured), low: at(0.025), high: at(0.975) }
        };
        let rankers = Ranker::ALL.map(|ranker| {
            let [mrr, hit1, hit3, ndcg10] =
                [0, 1, 2, 3].map(|measure| estimate(&|sums| sums[ranker as usize][measure]));
            Measured { ranker, mrr, hit1, hit3, ndcg10 }
        });
        Ok(Comparison {
            queries: people.iter().map(|(questions, _)| *questions as u64).sum(),
            rows: self.rows,
            people: n,
            rankers: rankers.to_vec(),
            gain: estimate(&|sums| sums[Ranker::Light as usize][3] - sums[Ranker::Chronological as usize][3]),
        })
    }
}

/// Over all questions of these people; each has at least one.
fn mean<'a>(people: impl Iterator<Item = &'a (f64, Sums)>) -> Sums {
    let (mut questions, mut mean) = (0.0, Sums::default());
    for (more, sums) in people {
        questions += more;
        for (to, from) in mean.iter_mut().flatten().zip(sums.iter().flatten()) {
            *to += from;
        }
    }
    mean.iter_mut().flatten().for_each(|sum| *sum /= questions);
    mean
}

/// Where the chosen one stands, from 1. Those with equal scores share the middle of their places: nobody wins by
/// having no opinion.
fn place(scores: &[f32], chosen: usize) -> f64 {
    let above = scores.iter().filter(|score| **score > scores[chosen]).count();
    let equal = scores.iter().filter(|score| **score == scores[chosen]).count();
    1.0 + above as f64 + (equal - 1) as f64 / 2.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rank::Evidence;

    #[test]
    fn equals_share_the_middle_of_their_places() {
        assert_eq!(place(&[3.0, 1.0, 2.0], 2), 2.0);
        assert_eq!(place(&[5.0, 1.0, 1.0, 1.0], 2), 3.0);
        assert_eq!(place(&[0.0; 9], 0), 5.0, "no opinion is as good as chance");
    }

    #[test]
    fn places_1_3_10_and_11_measure_as_worked_out_by_hand() {
        let model = Model::built_in();
        let mut referee = Referee::new(&model);
        let post = |age: u32| Evidence { posted: 100_000 - 3_600 * age, ..Evidence::default() };
        for (reader, chosen) in (0..PEOPLE_MIN).zip([0, 2, 9, 10].into_iter().cycle()) {
            referee.judge(&Question {
                reader,
                now: 100_000,
                candidates: (0..12).map(post).collect(),
                chosen,
            });
        }
        let compared = referee.compare().unwrap();
        let Measured { mrr, hit1, hit3, ndcg10, .. } = compared.rankers[Ranker::Chronological as usize];
        // MRR is (1 + 1/3 + 1/10 + 1/11) / 4, and NDCG (1 + 1/2 + 1/log2(11) + 0) / 4.
        for (found, known) in [(mrr, 0.381_061), (hit1, 0.25), (hit3, 0.5), (ndcg10, 0.447_266)] {
            assert!((found.value - known).abs() < 1e-6 && found.low < known && known < found.high, "{found}");
        }
        assert_eq!(compared.gain.value, 0.0, "the model knows nothing of these but their time");
    }
}
