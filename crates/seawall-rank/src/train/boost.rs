//! Fits the heavy model: gradient-boosted trees on top of the light model's scores.
//!
//! The loss is the light model's listwise one, over the candidates that the trees will reorder. Trees with a
//! pointwise loss rank worse than the light model.
//!
//! A split on a recency feature may only favour the newer side. Unconstrained trees score slightly higher on a message
//! log, but they may rank the newer of two otherwise equal posts lower.

use super::fit::TrainingLists;
use crate::features::{FEATURE_COUNT, Feature, Row};
use crate::heavy::{Tree, top};
use crate::model::Model;

/// With this depth, a model file has at most 40 KB. Twice as many trees gain only 0.001 NDCG@10 on CollegeMsg.
const TREES: usize = 50;
const DEPTH: u32 = 4;
const LEARNING_RATE: f64 = 0.3;
/// L2 penalty on leaf values. It keeps leaves with few candidates near zero.
const L2: f64 = 20.0;
/// Each tree is grown on one list in this many, in rotation.
const STRIDE: usize = 4;
/// Histogram bins per feature.
const BINS: usize = 32;
/// About this many rows are sorted to find the bins' thresholds.
const QUANTILE_ROWS: usize = 8_192;

struct Sample<'a> {
    row: &'a Row,
    bins: [u8; FEATURE_COUNT],
    is_chosen: bool,
    /// The light score plus the points of the trees so far.
    score: f32,
}

/// The derivatives of the loss, summed over candidates.
#[derive(Clone, Copy, Default)]
struct Derivatives {
    gradient: f64,
    hessian: f64,
}

impl Derivatives {
    fn add(&mut self, other: Derivatives) {
        self.gradient += other.gradient;
        self.hessian += other.hessian;
    }

    /// The Newton step within `bounds`, and the change of the loss that it predicts.
    fn step(self, (low, high): (f64, f64)) -> (f64, f64) {
        let step = (-self.gradient / (self.hessian + L2)).clamp(low, high);
        (step, self.gradient * step + (self.hessian + L2) * step * step / 2.0)
    }
}

type Thresholds = [Vec<f32>; FEATURE_COUNT];

/// Deterministic: the same lists always give the same trees.
pub(super) fn boost(lists: &TrainingLists, light: &Model) -> Vec<Tree> {
    let mut samples: Vec<Vec<Sample>> = Vec::new();
    for (rows, chosen) in lists.iter() {
        let scores: Vec<f32> = rows.iter().map(|row| light.score(row)).collect();
        let sample = |i: usize| {
            let is_chosen = std::ptr::eq(&rows[i], chosen);
            Sample { row: &rows[i], bins: [0; FEATURE_COUNT], is_chosen, score: scores[i] }
        };
        let list: Vec<Sample> = top(&scores).into_iter().map(sample).collect();
        if list.iter().any(|sample| sample.is_chosen) {
            samples.push(list);
        }
    }
    let thresholds = quantiles(&samples);
    for Sample { row, bins, .. } in samples.iter_mut().flatten() {
        *bins = std::array::from_fn(|j| thresholds[j].partition_point(|limit| row[j] > *limit) as u8);
    }
    let mut next_tree = |round: usize| {
        let subset = samples.iter().skip(round % STRIDE).step_by(STRIDE);
        let subset = subset.flat_map(|list| derivatives(list)).collect();
        let tree = grow(subset, &thresholds, DEPTH, (f64::MIN, f64::MAX));
        samples.iter_mut().flatten().for_each(|sample| sample.score += tree.points(sample.row));
        tree
    };
    (0..TREES).map(&mut next_tree).collect()
}

/// Returns each feature's ascending thresholds. A constant feature has none, so the trees never use it.
fn quantiles(samples: &[Vec<Sample>]) -> Thresholds {
    let rows: usize = samples.iter().map(Vec::len).sum();
    let lists = samples.iter().step_by(rows / QUANTILE_ROWS + 1);
    std::array::from_fn(|j| {
        let mut values: Vec<f32> = lists.clone().flatten().map(|sample| sample.row[j]).collect();
        values.sort_unstable_by(f32::total_cmp);
        let quantiles = (1..BINS).filter_map(|bin| values.get(values.len() * bin / BINS));
        let mut thresholds: Vec<f32> =
            quantiles.filter(|value| Some(*value) < values.last()).copied().collect();
        thresholds.dedup();
        thresholds
    })
}

type Binned = ([u8; FEATURE_COUNT], Derivatives);

/// The derivatives of the softmax loss for each candidate of a list.
fn derivatives(list: &[Sample]) -> impl Iterator<Item = Binned> {
    let highest = list.iter().map(|sample| sample.score).fold(f32::MIN, f32::max);
    let odds = move |sample: &Sample| f64::from(sample.score - highest).exp();
    let sum: f64 = list.iter().map(odds).sum();
    list.iter().map(move |sample| {
        let probability = odds(sample) / sum;
        let gradient = probability - f64::from(sample.is_chosen);
        (sample.bins, Derivatives { gradient, hessian: probability * (1.0 - probability) })
    })
}

/// Grows a tree greedily. Its leaves stay within `bounds`, which keeps earlier splits on recency monotonic.
fn grow(samples: Vec<Binned>, thresholds: &Thresholds, depth: u32, bounds: (f64, f64)) -> Tree {
    let mut total = Derivatives::default();
    samples.iter().for_each(|(_, derivatives)| total.add(*derivatives));
    let (step, mut best_loss) = total.step(bounds);
    // Rounded, to keep the file short.
    let leaf = Tree::Leaf(((step * LEARNING_RATE * 1e4).round() / 1e4) as f32);
    if depth == 0 {
        return leaf;
    }
    let mut best = None;
    for (feature, thresholds) in Feature::ALL.into_iter().zip(thresholds).filter(|(_, all)| !all.is_empty()) {
        let mut histogram = [Derivatives::default(); BINS];
        for (bins, derivatives) in &samples {
            histogram[usize::from(bins[feature as usize])].add(*derivatives);
        }
        let mut below = Derivatives::default();
        for (bin, threshold) in thresholds.iter().enumerate() {
            below.add(histogram[bin]);
            let above = Derivatives {
                gradient: total.gradient - below.gradient,
                hessian: total.hessian - below.hessian,
            };
            let ((low, low_loss), (high, high_loss)) = (below.step(bounds), above.step(bounds));
            if low_loss + high_loss < best_loss && (low <= high || !feature.increases_with_recency()) {
                best_loss = low_loss + high_loss;
                best = Some((feature, bin, *threshold, low.midpoint(high)));
            }
        }
    }
    let Some((feature, bin, threshold, middle)) = best else { return leaf };
    let (below, above) =
        samples.into_iter().partition(|(bins, _)| usize::from(bins[feature as usize]) <= bin);
    let (below_bounds, above_bounds) = if feature.increases_with_recency() {
        ((bounds.0, middle), (middle, bounds.1))
    } else {
        (bounds, bounds)
    };
    let subtree = |samples, bounds| Box::new(grow(samples, thresholds, depth - 1, bounds));
    Tree::Split(feature, threshold, subtree(below, below_bounds), subtree(above, above_bounds))
}
