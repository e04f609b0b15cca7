//! Trains a ranking model on an interaction log and evaluates whether it beats chronological order.
//!
//! The log is split by time, never at random, so a model is always evaluated on data later than its training
//! data.
//!
//! ```text
//! |<------------- train ------------->|<-- held out -->|<-------- test -------->|
//! 0                                  56 %             70 %                   100 %
//! ```
//!
//! The percentages count queries, not interactions: early in a log, users have few contacts and produce few
//! queries.
//!
//! Weights are fitted on the first part. A model that is not significantly better than chronological order on
//! the held-out part is rejected, and the heavy model is left out unless it is significantly better than the light
//! one there. What is accepted is refitted on both parts and published. The test part is evaluated only on request
//! ([`train`]'s `is_final`), because tuning against it would invalidate it.

mod boost;
mod evaluate;
mod fit;
mod history;
mod interaction;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::boost::boost;
use self::evaluate::Evaluator;
use self::fit::{TrainingLists, fit};
use self::history::History;
use super::heavy::Heavy;
use super::model::{Model, TrainingInfo};

pub use evaluate::{Comparison, Estimate, HeavyGain, Ranker, RankerMetrics};
pub use interaction::{INTERACTIONS_MAX, Interaction};

/// Only this many of the newest interactions in each of the first two parts are trained on. Their lists take
/// up to 250 MB, and so few weights do not improve with more data.
const TRAIN_MAX: usize = 50_000;
/// Minimum users in an evaluation. A bootstrap over fewer does not generalise.
const USERS_MIN: u64 = 20;

/// The evaluation report of a training run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrainingReport {
    /// Number of interactions in the log.
    pub interactions: u64,
    /// Results on the held-out part, which decide acceptance.
    pub held_out: Comparison,
    /// Results on the test part, if it was evaluated.
    pub test: Option<Comparison>,
}

impl TrainingReport {
    /// Whether the model is significantly better than chronological order.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.held_out.gain.low > 0.0
    }

    /// The heavy model's NDCG@10 gain over the light one, if it is significant.
    fn accepted_heavy_gain(&self) -> Option<Estimate> {
        self.held_out.heavy_gain.map(|gain| gain.ndcg10).filter(|gain| gain.low > 0.0)
    }
}

/// Prints the result tables and the decision.
impl fmt::Display for TrainingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} interactions", self.interactions)?;
        write!(f, "\nheld out: {}", self.held_out)?;
        if let Some(test) = &self.test {
            write!(f, "\ntest: {test}")?;
        }
        if !self.is_accepted() {
            return writeln!(
                f,
                "\nREFUSED: not significantly better than chronological order; there is no model to publish"
            );
        }
        writeln!(f, "\naccepted: significantly better than chronological order")?;
        f.write_str(match self.accepted_heavy_gain() {
            Some(_) => "heavy model included: significantly better than the light one\n",
            None => "heavy model left out: not significantly better than the light one\n",
        })
    }
}

/// A report, and the model if it was accepted.
#[derive(Debug, Clone, PartialEq)]
pub struct TrainingResult {
    pub report: TrainingReport,
    /// `None` if the model was rejected.
    pub model: Option<Model>,
}

/// The log has too few users to evaluate a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the held-out part of the log has queries from {users} users; the evaluation needs at least \
         {USERS_MIN}"
)]
pub struct TooFewUsers {
    pub users: u64,
}

/// Trains a model on a log sorted by time.
///
/// With `is_final`, also evaluates it on the test part.
pub fn train(log: &[Interaction], is_final: bool) -> Result<TrainingResult, TooFewUsers> {
    let query_indices = History::query_indices(log);
    let split_index =
        |percent: usize| query_indices.get(query_indices.len() * percent / 100).copied().unwrap_or(log.len());
    let (development, test) = log.split_at(split_index(70));
    let (training, held_out) = development.split_at(split_index(56));
    let built_in = Model::built_in();
    let mut history = History::new();
    let mut lists = TrainingLists::default();

    let (older, recent) = split_newest(training);
    history.replay(older, |_| {});
    history.replay(recent, |query| lists.push(&query.features(), query.chosen));
    let candidate = Model::new(fit(&lists, built_in.weights()), None);
    let trees = boost(&lists, &candidate);

    let mut evaluator = Evaluator::new(&candidate, &trees);
    let (older, recent) = split_newest(held_out);
    history.replay(older, |query| evaluator.add_query(&query));
    history.replay(recent, |query| {
        evaluator.add_query(&query);
        lists.push(&query.features(), query.chosen);
    });
    let mut report =
        TrainingReport { interactions: log.len() as u64, held_out: evaluator.compare()?, test: None };
    if !report.is_accepted() {
        return Ok(TrainingResult { report, model: None });
    }

    let at = |interaction: Option<&Interaction>| interaction.map_or(0, |interaction| interaction.at);
    let info = TrainingInfo {
        from: at(development.first()),
        to: at(development.last()),
        queries: lists.len() as u64,
        gain: report.held_out.gain,
    };
    let model = Model::new(fit(&lists, built_in.weights()), Some(info));
    let heavy = report.accepted_heavy_gain().map(|gain| Heavy { gain, trees: boost(&lists, &model) });
    if is_final {
        let mut evaluator = Evaluator::new(&model, heavy.as_ref().map_or(&[], |heavy| &heavy.trees));
        history.replay(test, |query| evaluator.add_query(&query));
        report.test = Some(evaluator.compare()?);
    }
    Ok(TrainingResult { report, model: Some(model.with_heavy(heavy)) })
}

/// Splits off the newest [`TRAIN_MAX`] interactions, returning `(older, newest)`.
fn split_newest(log: &[Interaction]) -> (&[Interaction], &[Interaction]) {
    log.split_at(log.len().saturating_sub(TRAIN_MAX))
}
