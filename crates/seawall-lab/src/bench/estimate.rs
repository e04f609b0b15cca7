//! The geometric mean of paired ratios, with its 95 % confidence interval (Student's t on their logarithms).
//!
//! A median would resist outliers better, but it would also leave out work that falls into only some short rounds,
//! such as checkpoints and garbage collection.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Estimate {
    pub mean: f64,
    /// `None` with fewer than two samples, or if one is not a positive number.
    pub interval: Option<[f64; 2]>,
}

impl Estimate {
    pub fn of(samples: &[f64]) -> Estimate {
        let [first, _, ..] = *samples else {
            return Estimate { mean: samples.first().copied().unwrap_or(f64::NAN), interval: None };
        };

        // Relative to the first, so that equal samples give exactly their value.
        let logs = || samples.iter().map(|sample| (sample / first).ln());
        let count = samples.len() as f64;
        let center = logs().sum::<f64>() / count;
        let variance = logs().map(|log| (log - center).powi(2)).sum::<f64>() / (count - 1.0);
        let factor = (t_quantile(samples.len() - 1) * (variance / count).sqrt()).exp();

        let mean = first * center.exp();
        Estimate { mean, interval: factor.is_finite().then_some([mean / factor, mean * factor]) }
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = if self.mean < 100.0 { 2 } else { 0 };
        write!(f, "{:.digits$}", self.mean)?;
        self.interval.map_or(Ok(()), |[low, high]| write!(f, " ({low:.digits$} to {high:.digits$})"))
    }
}

/// The 97.5 % quantile of Student's t-distribution. From five degrees of freedom on, the Cornish-Fisher expansion is
/// within 0.2 %.
fn t_quantile(degrees: usize) -> f64 {
    let n = degrees as f64;
    let expansion = 1.96 + 2.372 / n + 2.823 / n.powi(2) + 2.556 / n.powi(3);
    [f64::NAN, 12.706, 4.303, 3.182, 2.776].get(degrees).copied().unwrap_or(expansion)
}

#[cfg(test)]
mod tests {
    use seawall_policy::Rng;

    use super::*;

    #[test]
    fn mean_is_geometric_and_needs_two_samples_for_an_interval() {
        assert_eq!(Estimate::of(&[0.5, 1.0, 2.0]).to_string(), "1.00 (0.18 to 5.60)");
        assert_eq!(Estimate::of(&[250.0]).to_string(), "250");
        assert_eq!(Estimate::of(&[1.0, 0.0, 1.0]).interval, None);
    }

    #[test]
    fn interval_contains_the_true_ratio_in_95_percent_of_runs() {
        let mut rng = Rng::new(1);
        for rounds in [3, 8, 40] {
            let mut covered = 0;
            for _ in 0..4_000 {
                let ratios = Vec::from_iter((0..rounds).map(|_| (1.0 + rng.unit()) / (1.0 + rng.unit())));
                let [low, high] = Estimate::of(&ratios).interval.unwrap();
                covered += u32::from(low <= 1.0 && 1.0 <= high);
            }
            assert!((3_700..=3_870).contains(&covered), "{rounds} rounds: {covered}");
        }
    }
}
