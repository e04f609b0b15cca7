//! The ranking model. A candidate's light score is the weighted sum of its features; [`heavy`] trees are optional.
//!
//! Scores are log-odds: a candidate one point above another is opened e times as often. Only differences
//! within one list are meaningful. A model is stored as short, readable JSON:
//!
//! ```json
//! { "format": 1, "weights": { "newness": 0.4, "given_week": 0.5, "likes": 0.1 }, "trained": null }
//! ```
//!
//! Omitted features have weight 0. An unknown feature is an error, because ignoring it would rank differently
//! from the model that was evaluated.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::features::{FEATURE_COUNT, Feature, Features, Reason, Row};
use super::heavy::{self, Heavy};
use super::train::Estimate;

/// The format of a model without trees. It changes when a feature's meaning changes.
pub const FORMAT: u32 = 1;
/// The format of a model with trees, so that an older build names the reason when it refuses one.
const FORMAT_HEAVY: u32 = 2;
/// Maximum size of a model file in bytes. One with trees has up to 40 KB.
pub const TEXT_MAX: usize = 64 << 10;
/// Maximum absolute weight. A larger one would dominate, and the other features would be lost to rounding.
const WEIGHT_MAX: f32 = 1_000.0;

/// Feature weights and their training metadata.
#[derive(Debug, Clone, PartialEq)]
pub struct Model {
    weights: Row,
    trained: Option<TrainingInfo>,
    heavy: Option<Heavy>,
}

/// A model's training data range and evaluation result, for operators.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Trained)]
pub struct TrainingInfo {
    /// Time of the first training interaction, in Unix seconds.
    pub from: u32,
    /// Time of the last one.
    pub to: u32,
    /// Number of training queries.
    pub queries: u64,
    /// NDCG@10 gain over chronological order on held-out queries.
    pub gain: Estimate,
}

/// Why a model cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ModelError {
    /// Longer than [`TEXT_MAX`].
    #[error("a model has at most {TEXT_MAX} bytes, not {0}")]
    TooLong(usize),
    /// The model has a newer format, or an older one with different feature meanings.
    #[error("the model has format {0}; this build reads {FORMAT} and {FORMAT_HEAVY}")]
    Format(u32),
    /// The text is not JSON or has the wrong structure.
    #[error("not a valid model file")]
    Json(#[from] serde_json::Error),
    #[error("the weight of {0:?} is not between -{WEIGHT_MAX} and {WEIGHT_MAX}")]
    Weight(Feature),
    #[error("a tree has an infinite threshold, or a leaf that is not between -{WEIGHT_MAX} and {WEIGHT_MAX}")]
    Tree,
    #[error("format {FORMAT_HEAVY} requires `heavy`, and format {FORMAT} does not allow it")]
    HeavyFormat,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ModelFile {
    format: u32,
    weights: BTreeMap<Feature, f32>,
    trained: Option<TrainingInfo>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heavy: Option<Heavy>,
}

/// Parsed first, because other formats may have different fields.
#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

impl Model {
    /// The default model. Its weights are chosen, not measured: a friend's old post ties with a new post from
    /// a distant contact, and engagement counts least.
    ///
    /// | | points |
    /// |---|---|
    /// | a day old instead of an hour | -1.8 |
    /// | the reader reacted to the author ten times in the last week | +1.7 |
    /// | the author did the same for the reader | +0.7 |
    /// | a thousand likes | +1.0 |
    #[must_use]
    pub fn built_in() -> Model {
        Model::from_weights(&[
            (Feature::Newness, 0.4),
            (Feature::GivenWeek, 0.5),
            (Feature::ReceivedWeek, 0.2),
            (Feature::Likes, 0.1),
            (Feature::Comments, 0.15),
            (Feature::Shares, 0.15),
        ])
    }

    fn from_weights(weights: &[(Feature, f32)]) -> Model {
        let mut row = [0.0; FEATURE_COUNT];
        for (feature, weight) in weights {
            row[*feature as usize] = *weight;
        }
        Model { weights: row, trained: None, heavy: None }
    }

    pub(super) fn new(weights: Row, trained: Option<TrainingInfo>) -> Model {
        Model { weights, trained, heavy: None }
    }

    pub(super) fn with_heavy(self, heavy: Option<Heavy>) -> Model {
        Model { heavy, ..self }
    }

    /// Parses the output of [`Model::to_json`].
    ///
    /// # Errors
    /// The text is too long or malformed, has another format version, or has a weight out of range.
    pub fn parse(text: &[u8]) -> Result<Model, ModelError> {
        if text.len() > TEXT_MAX {
            return Err(ModelError::TooLong(text.len()));
        }
        let FormatHeader { format } = serde_json::from_slice(text)?;
        if format != FORMAT && format != FORMAT_HEAVY {
            return Err(ModelError::Format(format));
        }
        let ModelFile { weights, trained, heavy, .. } = serde_json::from_slice(text)?;
        if heavy.is_some() != (format == FORMAT_HEAVY) {
            return Err(ModelError::HeavyFormat);
        }
        if !heavy.iter().flat_map(|heavy| &heavy.trees).all(|tree| tree.is_within(WEIGHT_MAX)) {
            return Err(ModelError::Tree);
        }
        if let Some((feature, _)) = weights.iter().find(|(_, weight)| weight.abs() > WEIGHT_MAX) {
            return Err(ModelError::Weight(*feature));
        }
        let weights: Vec<_> = weights.into_iter().collect();
        Ok(Model { trained, heavy, ..Model::from_weights(&weights) })
    }

    /// Serialises the model for a file or [`Model::parse`].
    #[must_use]
    pub fn to_json(&self) -> String {
        let weights = Feature::ALL.into_iter().zip(self.weights).filter(|(_, weight)| *weight != 0.0);
        let file =
            ModelFile { format: FORMAT, weights: weights.collect(), trained: self.trained, heavy: None };
        let text = match self.heavy.clone() {
            None => serde_json::to_string_pretty(&file),
            // Indented trees would exceed `TEXT_MAX`.
            heavy => serde_json::to_string(&ModelFile { format: FORMAT_HEAVY, heavy, ..file }),
        };
        // Serialising names and finite numbers cannot fail.
        text.unwrap_or_default()
    }

    /// Returns the trees' NDCG@10 gain over the light scores on held-out queries; `None` without trees.
    #[must_use]
    pub fn heavy_gain(&self) -> Option<Estimate> {
        self.heavy.as_ref().map(|heavy| heavy.gain)
    }

    /// Lets the trees reorder the best of the light [`Model::scores`]. Does nothing without trees.
    pub fn rerank(&self, features: &Features, scores: &mut [f32]) {
        if let Some(heavy) = &self.heavy {
            heavy::rerank(&heavy.trees, features.rows(), scores);
        }
    }

    /// Returns the training metadata; `None` for [`Model::built_in`].
    #[must_use]
    pub fn trained(&self) -> Option<&TrainingInfo> {
        self.trained.as_ref()
    }

    pub(super) fn weights(&self) -> &Row {
        &self.weights
    }

    /// Returns one finite light score per candidate, in input order.
    #[must_use]
    pub fn scores(&self, features: &Features) -> Vec<f32> {
        features.rows().iter().map(|row| self.score(row)).collect()
    }

    pub(super) fn score(&self, row: &Row) -> f32 {
        row.iter().zip(&self.weights).map(|(value, weight)| value * weight).sum()
    }

    /// Returns each reason's contribution to a candidate's score relative to the list average, in
    /// [`Reason::ALL`] order. All zeros if `index` is out of range.
    #[must_use]
    pub fn reasons(&self, features: &Features, index: usize) -> [f32; Reason::ALL.len()] {
        let mut points = [0.0; Reason::ALL.len()];
        let rows = features.rows();
        let Some(row) = rows.get(index) else { return points };
        for feature in Feature::ALL {
            let value = |row: &Row| row[feature as usize];
            let average = rows.iter().map(value).sum::<f32>() / rows.len() as f32;
            points[feature.reason() as usize] += self.weights[feature as usize] * (value(row) - average);
        }
        points
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{CandidateSignals, DecayedCounts};

    const NOW: u32 = 1_800_000_000;
    const HOUR: u32 = 3_600;

    fn post(hours: u32) -> CandidateSignals {
        CandidateSignals { posted: NOW - hours * HOUR, ..CandidateSignals::default() }
    }

    /// One interaction per day for the last `days` days.
    fn daily(days: u32) -> DecayedCounts {
        (0..days).fold(DecayedCounts::default(), |counts, day| counts.add(NOW - day * 24 * HOUR, 1.0))
    }

    /// Returns the index of the top-scoring candidate.
    fn top(candidates: &[CandidateSignals]) -> usize {
        let scores = Model::built_in().scores(&Features::extract(candidates, NOW));
        let best = scores.iter().copied().fold(f32::MIN, f32::max);
        scores.iter().position(|score| *score == best).unwrap()
    }

    #[test]
    fn newer_post_ranks_first_among_equals() {
        assert_eq!(top(&[post(3), post(1), post(2)]), 1);
    }

    #[test]
    fn authors_with_interactions_rank_higher() {
        assert_eq!(top(&[post(5), CandidateSignals { given: daily(5), ..post(5) }]), 1);
        assert_eq!(top(&[post(5), CandidateSignals { received: daily(5), ..post(5) }]), 1);
        // The reader's interest in the author outweighs the author's interest in the reader.
        let [given, received] = [daily(5); 2];
        assert_eq!(
            top(&[CandidateSignals { received, ..post(5) }, CandidateSignals { given, ..post(5) }]),
            1
        );
    }

    #[test]
    fn likes_raise_rank_slightly() {
        assert_eq!(top(&[post(5), CandidateSignals { likes: 100, ..post(5) }]), 1);
        assert_eq!(
            top(&[post(1), CandidateSignals { likes: 100, ..post(24) }]),
            0,
            "likes do not outweigh a day of age"
        );
    }

    #[test]
    fn old_post_of_friend_eventually_ranks_lower() {
        let friend = |hours| CandidateSignals { given: daily(7), received: daily(7), ..post(hours) };
        assert_eq!(top(&[post(1), friend(12)]), 1);
        assert_eq!(top(&[post(1), friend(7 * 24)]), 0);
    }

    #[test]
    fn reasons_reflect_differences_from_the_average() {
        let friend = CandidateSignals { given: daily(7), ..post(5) };
        let features = Features::extract(&[friend, post(5), post(5)], NOW);
        let model = Model::built_in();
        let reasons = model.reasons(&features, 0);
        assert!(reasons[Reason::YouToThem as usize] > 0.5);
        assert_eq!(reasons[Reason::New as usize], 0.0, "all are equally new");
        assert_eq!(model.reasons(&features, 3), [0.0; 5]);
    }

    #[test]
    fn model_round_trips_through_json() {
        let gain = Estimate { value: 0.04, low: 0.03, high: 0.05 };
        let trained = Some(TrainingInfo { from: 1, to: 2, queries: 3, gain });
        for model in [Model::built_in(), Model { trained, ..Model::built_in() }] {
            assert_eq!(Model::parse(model.to_json().as_bytes()).unwrap(), model);
        }
    }

    #[test]
    fn invalid_models_return_specific_errors() {
        let parse_error = |text: &str| Model::parse(text.as_bytes()).unwrap_err();
        assert!(matches!(parse_error(r#"{"format":3,"wisdom":[]}"#), ModelError::Format(3)));
        let with_tree = |format: u32, tree: &str| {
            let heavy = format!(r#"{{"gain":{{"value":1,"low":1,"high":1}},"trees":[{tree}]}}"#);
            parse_error(&format!(r#"{{"format":{format},"weights":{{}},"heavy":{heavy}}}"#))
        };
        assert!(matches!(with_tree(1, "0"), ModelError::HeavyFormat));
        assert!(matches!(with_tree(2, r#"["likes",1,0,1e30]"#), ModelError::Tree));
        assert!(matches!(with_tree(2, r#"["luck",1,0,0]"#), ModelError::Json(_)));
        let deep = format!("{}0{}", r#"["likes",1,0,"#.repeat(1_000), "]".repeat(1_000));
        assert!(matches!(with_tree(2, &deep), ModelError::Json(_)));
        assert!(matches!(
            parse_error(r#"{"format":1,"weights":{"newness":1e30}}"#),
            ModelError::Weight(Feature::Newness)
        ));
        assert!(matches!(parse_error(&" ".repeat(TEXT_MAX + 1)), ModelError::TooLong(_)));
        let ModelError::Json(unknown) = parse_error(r#"{"format":1,"weights":{"luck":1}}"#) else { panic!() };
        assert!(unknown.to_string().contains("luck"), "{unknown}");
    }

    proptest! {
        #[test]
        fn parse_never_panics(text in r#"(\{"format":1,"weights":)?[{}\[\]a-z0-9:,."-]{0,60}"#) {
            let _ = Model::parse(text.as_bytes());
        }
    }
}
