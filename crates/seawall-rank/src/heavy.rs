//! The heavy model: boosted trees that reorder the light model's best candidates.
//!
//! The trees correct the light score; they do not replace it. They capture what a weighted sum cannot, such as
//! habit counting for more when nothing is new.

use serde::{Deserialize, Serialize};

use super::features::{Feature, Row};
use super::train::Estimate;

/// Candidates that the trees reorder: the first page.
const TOP: usize = 20;

/// A trained heavy model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Heavy {
    /// NDCG@10 gain over the light model on held-out queries.
    pub(super) gain: Estimate,
    pub(super) trees: Vec<Tree>,
}

/// A regression tree. In JSON it is a number, or `[feature, threshold, at or below, above]`. The JSON parser limits
/// its depth.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a tree is a number or [feature, threshold, tree, tree], with a known feature")]
pub(super) enum Tree {
    /// Points added to the light score.
    Leaf(f32),
    Split(Feature, f32, Box<Tree>, Box<Tree>),
}

impl Tree {
    pub(super) fn points(&self, row: &Row) -> f32 {
        let mut node = self;
        loop {
            node = match node {
                Tree::Leaf(points) => return *points,
                Tree::Split(feature, threshold, _, above) if row[*feature as usize] > *threshold => above,
                Tree::Split(_, _, below, _) => below,
            };
        }
    }

    /// Whether all thresholds are finite and no leaf exceeds `points_max`.
    pub(super) fn is_within(&self, points_max: f32) -> bool {
        match self {
            Tree::Leaf(points) => points.abs() <= points_max,
            Tree::Split(_, threshold, below, above) => {
                threshold.is_finite() && below.is_within(points_max) && above.is_within(points_max)
            }
        }
    }
}

/// Returns the indices of the [`TOP`] highest scores, highest first.
pub(super) fn top(scores: &[f32]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..scores.len()).collect();
    order.sort_by(|a, b| scores[*b].total_cmp(&scores[*a]));
    order.truncate(TOP);
    order
}

/// Reorders the best candidates by exchanging their light scores. They therefore stay above the rest, and the scores
/// keep the scale that the [rules](super::rules) and cached scores assume.
pub(super) fn rerank(trees: &[Tree], rows: &[Row], scores: &mut [f32]) {
    let top = top(scores);
    let light: Vec<f32> = top.iter().map(|i| scores[*i]).collect();
    let heavy = |i: usize| scores[i] + trees.iter().map(|tree| tree.points(&rows[i])).sum::<f32>();
    let mut order: Vec<(f32, usize)> = top.into_iter().map(|i| (heavy(i), i)).collect();
    order.sort_by(|a, b| b.0.total_cmp(&a.0));
    for ((_, i), score) in order.into_iter().zip(light) {
        scores[i] = score;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_top_candidates_are_reordered() {
        let tree: Tree = serde_json::from_str(r#"["likes", 0.5, 0, 100]"#).unwrap();
        let mut rows = vec![Row::default(); TOP + 1];
        rows[TOP - 1][Feature::Likes as usize] = 1.0;
        rows[TOP][Feature::Likes as usize] = 1.0;
        let mut scores: Vec<f32> = (0..=TOP).map(|i| -(i as f32)).collect();
        rerank(&[tree], &rows, &mut scores);
        assert_eq!((scores[TOP - 1], scores[0], scores[1]), (0.0, -1.0, -2.0));
        assert_eq!(scores[TOP], -(TOP as f32));
    }
}
