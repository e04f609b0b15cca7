//! Fisher's exact test. Unlike a normal approximation, it holds for three samples as well as for a million.

use std::f64::consts::TAU;

use super::Share;

/// Terms of the tail that are added up: over ten standard deviations at a million samples.
const TERMS_MAX: usize = 10_000;

/// The probability that chance alone gives `new` at least its count, if both sides have the same rate.
pub(super) fn p_value(new: Share, old: Share) -> f64 {
    let count = new.count.saturating_add(old.count);
    let all = ln_choose(new.total.saturating_add(old.total), count);

    let outcomes = (new.count..=count.min(new.total)).take(TERMS_MAX);
    outcomes.map(|own| (ln_choose(new.total, own) + ln_choose(old.total, count - own) - all).exp()).sum()
}

fn ln_choose(n: u64, k: u64) -> f64 {
    ln_factorial(n) - ln_factorial(k) - ln_factorial(n - k)
}

/// Stirling's series, which is within 0.00003 from 2 on.
fn ln_factorial(n: u64) -> f64 {
    if n < 2 {
        return 0.0;
    }
    let n = n as f64;
    n * n.ln() - n + (TAU * n).ln() / 2.0 + 1.0 / (12.0 * n) - 1.0 / (360.0 * n.powi(3))
}
