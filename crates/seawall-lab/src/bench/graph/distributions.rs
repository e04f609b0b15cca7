//! Seeded random distributions: weighted choice, interpolated CDF, Zipf, geometric and log-normal.

use seawall_policy::Rng;

/// A weighted choice of an index.
#[derive(Debug, Clone)]
pub(super) struct Weights {
    /// Cumulative weights; the last is the total.
    sums: Vec<f64>,
}

impl Weights {
    pub(super) fn new(weights: impl IntoIterator<Item = f64>) -> Weights {
        let running = weights.into_iter().scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        Weights { sums: running.collect() }
    }

    /// Picks an index, or 0 if there are no weights.
    pub(super) fn pick(&self, rng: &mut Rng) -> usize {
        let point = rng.unit() * self.sums.last().copied().unwrap_or_default();
        let index = self.sums.partition_point(|sum| *sum <= point);
        index.min(self.sums.len().saturating_sub(1))
    }
}

/// An integer distribution given by (cumulative share, value) points. Between two points the value's
/// logarithm is linear in the share, which suits long-tailed sizes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cdf(pub &'static [(f64, f64)]);

impl Cdf {
    pub(super) fn sample(self, rng: &mut Rng) -> u64 {
        let share = rng.unit();
        let after = self.0.partition_point(|(cumulative, _)| *cumulative <= share).min(self.0.len() - 1);
        let (high_share, high) = self.0[after];
        let Some((low_share, low)) = after.checked_sub(1).map(|before| self.0[before]) else {
            return high as u64;
        };
        let fraction = (share - low_share) / (high_share - low_share);
        // The range is (low, high].
        let low = low.max(0.5);
        (low * (high / low).powf(fraction)).floor() as u64 + 1
    }
}

/// A rank in `0..n` whose probability is proportional to rank^-`shape`, for `shape` below 1.
pub(super) fn zipf(n: u64, shape: f64, rng: &mut Rng) -> u64 {
    let rank = n as f64 * rng.unit().powf(1.0 / (1.0 - shape));
    (rank as u64).min(n.saturating_sub(1))
}

/// Maps ranks onto `0..n` so that popularity is independent of creation order. This is a bijection unless `n`
/// is a multiple of the prime.
pub(super) fn scatter(rank: u64, n: u64) -> u64 {
    const PRIME: u128 = 2_654_435_761;
    ((u128::from(rank) * PRIME + 12_345) % u128::from(n.max(1))) as u64
}

/// The number of trials up to the first success, each with probability `p`; 1 to `max`.
pub(super) fn geometric(p: f64, max: u64, rng: &mut Rng) -> u64 {
    let failures = ((1.0 - rng.unit()).ln() / (1.0 - p).ln()).floor();
    (failures as u64 + 1).min(max)
}

/// Log-normal with the given median and a sigma of 1, clamped to `1..=max`.
pub(super) fn log_normal(median: f64, max: u64, rng: &mut Rng) -> u64 {
    // Box-Muller transform; 1 - unit is never 0.
    let normal = (-2.0 * (1.0 - rng.unit()).ln()).sqrt() * (std::f64::consts::TAU * rng.unit()).cos();
    ((median * normal.exp()).round() as u64).clamp(1, max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLES: usize = 100_000;

    fn mean(mut sample: impl FnMut(&mut Rng) -> u64) -> f64 {
        let mut rng = Rng::new(1);
        (0..SAMPLES).map(|_| sample(&mut rng) as f64).sum::<f64>() / SAMPLES as f64
    }

    fn assert_near(actual: f64, expected: f64, tolerance: f64) {
        assert!((actual - expected).abs() <= expected * tolerance, "got {actual}, expected {expected}");
    }

    #[test]
    fn choice_follows_weights() {
        let weights = Weights::new([1.0, 0.0, 3.0]);
        let mut counts = [0_usize; 3];
        let mut rng = Rng::new(7);
        for _ in 0..SAMPLES {
            counts[weights.pick(&mut rng)] += 1;
        }
        assert_eq!(counts[1], 0);
        assert_near(counts[2] as f64 / counts[0] as f64, 3.0, 0.03);
        assert_eq!(Weights::new([]).pick(&mut rng), 0);
    }

    #[test]
    fn cdf_passes_through_its_points() {
        let cdf = Cdf(&[(0.5, 2.0), (0.9, 10.0), (1.0, 100.0)]);
        let mut rng = Rng::new(3);
        let samples: Vec<u64> = (0..SAMPLES).map(|_| cdf.sample(&mut rng)).collect();
        let share_up_to = |max: u64| samples.iter().filter(|n| **n <= max).count() as f64 / SAMPLES as f64;
        assert_near(share_up_to(2), 0.5, 0.02);
        assert_near(share_up_to(10), 0.9, 0.02);
        assert!(samples.iter().all(|n| (2..=100).contains(n)));
    }

    #[test]
    fn top_fifth_of_ranks_gets_zipf_share() {
        // The first fraction x of the ranks gets a share of x^(1 - shape).
        let first = |shape| mean(|rng| u64::from(zipf(1_000, shape, rng) < 200));
        assert_near(first(0.8), 0.2_f64.powf(0.2), 0.02);
        assert_near(first(0.625), 0.2_f64.powf(0.375), 0.02);
    }

    #[test]
    fn scatter_is_a_bijection() {
        let mut seen: Vec<u64> = (0..1_000).map(|rank| scatter(rank, 1_000)).collect();
        seen.sort_unstable();
        assert!(seen.iter().copied().eq(0..1_000));
    }

    #[test]
    fn geometric_and_log_normal_have_expected_means() {
        // LinkBench: p = 0.382, mean 2.6.
        assert_near(mean(|rng| geometric(0.382, 128, rng)), 2.618, 0.02);
        // e^(1/2) times the median.
        assert_near(mean(|rng| log_normal(128.0, 1 << 20, rng)), 128.0 * 0.5_f64.exp(), 0.03);
    }
}
