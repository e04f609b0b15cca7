//! Finds a model's weights in a record of interactions, and says honestly whether they are worth using.
//!
//! A record is cut by time, never by lot: a model is always asked about what came after all it has seen.
//!
//! ```text
//! |<------------- learn ------------->|<-- held out -->|<-------- test -------->|
//! 0                                  56 %             70 %                   100 %
//! ```
//!
//! These are shares of the questions, not of the interactions: in the beginning, when people hardly know each other, there
//! is little to ask.
//!
//! Weights are found in the first part. Held-out questions decide whether they are any good: a model that is not better
//! there than chronological order, beyond doubt, is refused. Only then it learns from both parts, and is what is
//! published. The last part is looked at only when somebody says that they have finished ([`train`]'s `is_final`): who
//! looks at it, changes something and looks again has no test any more.
//!
//! On CollegeMsg (SNAP: 59,835 messages between 1,899 students) the test part says, in MRR: 0.796 for the model, 0.762
//! for chronological order, 0.500 for whom one writes to most, 0.160 for chance.

mod fit;
mod history;
mod measure;
mod record;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::fit::{Lists, fit};
use self::history::History;
use self::measure::Referee;
use super::model::{Model, Trained};

pub use measure::{Comparison, Estimate, Measured, Ranker};
pub use record::{INTERACTIONS_MAX, Interaction};

/// Most interactions that are learnt from in each of the first two parts, the newest: their lists take 250 MB at worst,
/// and weights this few do not get better with more.
const LEARN_MAX: usize = 50_000;
/// Fewest people by whose questions a model is judged: drawing from a handful says nothing about others.
const PEOPLE_MIN: u64 = 20;

/// What came of a training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Interactions in the record.
    pub interactions: u64,
    /// On questions that decided whether the model is published.
    pub held_out: Comparison,
    /// On the last part of the record, if it was looked at.
    pub test: Option<Comparison>,
}

impl Report {
    /// Whether the model may be used: it is better than chronological order, beyond doubt.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.held_out.gain.low > 0.0
    }
}

/// Tables for people, and what was decided.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} interactions", self.interactions)?;
        write!(f, "\nheld out: {}", self.held_out)?;
        if let Some(test) = &self.test {
            write!(f, "\ntest: {test}")?;
        }
        f.write_str(if self.is_accepted() {
            "\naccepted: better than chronological order, beyond doubt\n"
        } else {
            "\nREFUSED: not better than chronological order beyond doubt; there is no model to publish\n"
        })
    }
}

/// A report, and the model if it was accepted.
#[derive(Debug, Clone, PartialEq)]
pub struct Training {
    /// How it did.
    pub report: Report,
    /// Nothing where the report says that it is refused.
    pub model: Option<Model>,
}

/// Nothing can be said of so short a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the record has questions of {people} people in its held-out part; {PEOPLE_MIN} are needed to tell skill from luck"
)]
pub struct TooFew {
    /// So many there are.
    pub people: u64,
}

/// Learns from a record in the order of time.
///
/// `is_final` looks at the last part of the record too.
///
/// # Errors
/// The record is too short to judge a model by.
pub fn train(record: &[Interaction], is_final: bool) -> Result<Training, TooFew> {
    let answers = History::answers(record);
    let cut = |percent: usize| answers.get(answers.len() * percent / 100).copied().unwrap_or(record.len());
    let (known, test) = record.split_at(cut(70));
    let (learn, held_out) = known.split_at(cut(56));
    let built_in = Model::built_in();
    let mut history = History::new();
    let mut lists = Lists::default();

    let (early, late) = newest(learn);
    history.replay(early, |_| {});
    history.replay(late, |question| lists.push(&question.features(), question.chosen));
    let tried = Model::new(fit(&lists, built_in.weights()), None);

    let mut referee = Referee::new(&tried);
    let (early, late) = newest(held_out);
    history.replay(early, |question| referee.judge(&question));
    history.replay(late, |question| {
        referee.judge(&question);
        lists.push(&question.features(), question.chosen);
    });
    let mut report = Report { interactions: record.len() as u64, held_out: referee.compare()?, test: None };
    if !report.is_accepted() {
        return Ok(Training { report, model: None });
    }

    let at = |interaction: Option<&Interaction>| interaction.map_or(0, |interaction| interaction.at);
    let trained = Trained {
        from: at(known.first()),
        to: at(known.last()),
        queries: lists.len() as u64,
        gain: report.held_out.gain,
    };
    let model = Model::new(fit(&lists, built_in.weights()), Some(trained));
    if is_final {
        let mut referee = Referee::new(&model);
        history.replay(test, |question| referee.judge(&question));
        report.test = Some(referee.compare()?);
    }
    Ok(Training { report, model: Some(model) })
}

/// What happened before, and the newest [`LEARN_MAX`].
fn newest(record: &[Interaction]) -> (&[Interaction], &[Interaction]) {
    record.split_at(record.len().saturating_sub(LEARN_MAX))
}
