//! Fits the weights by maximum likelihood: a conditional logit model, solved with Newton's method.
//!
//! The loss is listwise (how likely is the chosen candidate *among these*), which matches how a feed is used.
//! A pointwise model ("will it be opened?") can classify well and still rank worse than chronological order.
//!
//! With a few dozen weights the exact Hessian is cheap, and ten steps suffice. There is no learning rate and
//! no randomness, so the same log always gives the same model.

use crate::features::{FEATURE_COUNT, Feature, Features, Row};

/// Strength of the prior (the built-in weights), in lists. It decides only where the log has almost no
/// evidence.
const PRIOR_LISTS: f64 = 20.0;
/// Newton's method needs about eight steps here; this only bounds the loop.
const STEPS_MAX: usize = 50;
/// Maximum step halvings in the line search. Smaller steps gain nothing.
const HALVINGS_MAX: u32 = 10;
/// Stop when a step improves the loss per list by less than this.
const TOLERANCE: f64 = 1e-7;
/// Prior precision that pins a weight: stronger than any data.
const PINNED_PRECISION: f64 = 1e15;

type Vector = [f64; FEATURE_COUNT];
type Matrix = [Vector; FEATURE_COUNT];

/// Candidate lists, each with its chosen candidate.
#[derive(Default)]
pub(super) struct TrainingLists {
    rows: Vec<Row>,
    /// For each list: its end in `rows`, and the index of its chosen row.
    ends: Vec<(usize, usize)>,
}

impl TrainingLists {
    pub(super) fn push(&mut self, features: &Features, chosen: usize) {
        let start = self.rows.len();
        self.rows.extend_from_slice(features.rows());
        self.ends.push((self.rows.len(), start + chosen));
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Yields each list and its chosen row.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[Row], &Row)> {
        let mut start = 0;
        self.ends.iter().map(move |(end, chosen)| {
            let list = &self.rows[start..*end];
            start = *end;
            (list, &self.rows[*chosen])
        })
    }
}

/// The negative log-likelihood, with its gradient and Hessian.
struct Objective {
    loss: f64,
    gradient: Vector,
    hessian: Matrix,
}

/// A Gaussian prior on the weights.
struct Prior {
    weights: Vector,
    /// Inverse variance of each weight.
    precision: Vector,
}

impl Prior {
    fn new(lists: &TrainingLists, weights: Vector) -> Prior {
        let hessian = evaluate(lists, &weights).hessian;
        // Precision is the average information per list times `PRIOR_LISTS`. A feature that is constant
        // within every list has no information, so its weight stays at the prior.
        let precision = std::array::from_fn(|j| match hessian[j][j] / lists.len() as f64 {
            information if information > 1e-9 => PRIOR_LISTS * information,
            _ => 1.0,
        });
        Prior { weights, precision }
    }

    fn loss(&self, weights: &Vector) -> f64 {
        (0..FEATURE_COUNT).map(|j| self.precision[j] * (weights[j] - self.weights[j]).powi(2) / 2.0).sum()
    }
}

/// Fits the weights with a prior centred on `initial`. Recency weights are constrained to be non-negative
/// ([`Feature::increases_with_recency`]).
pub(super) fn fit(lists: &TrainingLists, initial: &Row) -> Row {
    let mut prior = Prior::new(lists, initial.map(f64::from));
    let mut weights = prior.weights;
    let mut constrained: Vec<usize> = Feature::ALL
        .into_iter()
        .filter(|feature| feature.increases_with_recency())
        .map(|feature| feature as usize)
        .collect();
    loop {
        weights = newton(lists, &prior, weights);
        // Pin one violating weight at a time, worst first. That often fixes the others.
        let violation = |j: usize| weights[j].min(0.0).powi(2) * prior.precision[j];
        let worst = (0..constrained.len())
            .max_by(|a, b| violation(constrained[*a]).total_cmp(&violation(constrained[*b])));
        let Some(worst) = worst.filter(|at| weights[constrained[*at]] < 0.0) else { break };
        let pinned = constrained.swap_remove(worst);
        (weights[pinned], prior.weights[pinned], prior.precision[pinned]) = (0.0, 0.0, PINNED_PRECISION);
    }
    std::array::from_fn(|j| if prior.precision[j] == PINNED_PRECISION { 0.0 } else { weights[j] as f32 })
}

/// Minimises the loss, starting from `weights`.
fn newton(lists: &TrainingLists, prior: &Prior, mut weights: Vector) -> Vector {
    let mut current = evaluate(lists, &weights);
    for _ in 0..STEPS_MAX {
        let loss = current.loss + prior.loss(&weights);
        for (j, precision) in prior.precision.iter().enumerate() {
            current.gradient[j] += precision * (weights[j] - prior.weights[j]);
            current.hessian[j][j] += precision;
        }
        let step = solve(current.hessian, current.gradient);
        // Backtracking line search: a full step can overshoot when far from the minimum.
        let trials = (0..HALVINGS_MAX).map(|halvings| {
            let next: Vector = std::array::from_fn(|j| weights[j] - step[j] / f64::from(1 << halvings));
            (next, evaluate(lists, &next))
        });
        let improves = |(next, trial): &(Vector, Objective)| trial.loss + prior.loss(next) < loss;
        let Some((next, trial)) = trials.into_iter().find(improves) else { break };
        let improvement = loss - trial.loss - prior.loss(&next);
        (weights, current) = (next, trial);
        if improvement <= TOLERANCE * lists.len() as f64 {
            break;
        }
    }
    weights
}

fn evaluate(lists: &TrainingLists, weights: &Vector) -> Objective {
    let mut objective = Objective {
        loss: 0.0,
        gradient: [0.0; FEATURE_COUNT],
        hessian: [[0.0; FEATURE_COUNT]; FEATURE_COUNT],
    };
    let mut probabilities = Vec::new();
    for (list, chosen) in lists.iter() {
        let score = |row: &Row| -> f64 { row.iter().zip(weights).map(|(x, w)| f64::from(*x) * w).sum() };
        probabilities.clear();
        probabilities.extend(list.iter().map(score));
        let highest = probabilities.iter().copied().fold(f64::MIN, f64::max);
        let sum: f64 = probabilities.iter().map(|score| (score - highest).exp()).sum();
        objective.loss += highest + sum.ln() - score(chosen);
        probabilities.iter_mut().for_each(|score| *score = (*score - highest).exp() / sum);

        let mut expected = [0.0; FEATURE_COUNT];
        for (row, probability) in list.iter().zip(&probabilities) {
            for j in 0..FEATURE_COUNT {
                expected[j] += probability * f64::from(row[j]);
            }
        }
        for j in 0..FEATURE_COUNT {
            objective.gradient[j] += expected[j] - f64::from(chosen[j]);
        }
        for (row, probability) in list.iter().zip(&probabilities) {
            let deviation: Vector = std::array::from_fn(|j| f64::from(row[j]) - expected[j]);
            for j in 0..FEATURE_COUNT {
                let scaled = probability * deviation[j];
                for (sum, deviation) in objective.hessian[j][..=j].iter_mut().zip(&deviation) {
                    *sum += scaled * deviation;
                }
            }
        }
    }
    objective
}

/// Solves `a x = b` by Cholesky decomposition. `a` is symmetric positive definite; only its lower triangle is
/// read.
fn solve(mut a: Matrix, mut b: Vector) -> Vector {
    for j in 0..FEATURE_COUNT {
        for k in 0..=j {
            let sum: f64 = (0..k).map(|i| a[j][i] * a[k][i]).sum();
            let residual = a[j][k] - sum;
            a[j][k] = if j == k { residual.max(f64::MIN_POSITIVE).sqrt() } else { residual / a[k][k] };
        }
    }
    for j in 0..FEATURE_COUNT {
        let sum: f64 = (0..j).map(|i| a[j][i] * b[i]).sum();
        b[j] = (b[j] - sum) / a[j][j];
    }
    for j in (0..FEATURE_COUNT).rev() {
        let sum: f64 = (j + 1..FEATURE_COUNT).map(|i| a[i][j] * b[i]).sum();
        b[j] = (b[j] - sum) / a[j][j];
    }
    b
}
