//! Each backend's typical response time, and how much weight a slow backend keeps.
//!
//! The average is geometric: one long poll among a hundred fast requests would multiply an arithmetic mean, and
//! make a healthy backend look slow.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Responses needed for an update. Fewer say more about the requests than about the backend.
const SAMPLES_MIN: u64 = 5;
/// Fixed-point scale of the logarithms.
const SCALE: f32 = 256.0;
const COUNT_SHIFT: u32 = 40;
/// A backend is slow above twice the pool's median, and at least this much above it, so that noise among fast
/// backends changes nothing.
const MARGIN: Duration = Duration::from_millis(20);
/// A slow backend keeps a tenth of its weight, so that its recovery is noticed.
const FACTOR_MIN: f32 = 0.1;

#[derive(Debug, Default)]
pub(crate) struct Latency {
    /// The number of samples above [`COUNT_SHIFT`], and the sum of their logarithms below.
    samples: AtomicU64,
    /// Microseconds; 0 until there are enough samples.
    typical: AtomicU32,
}

impl Latency {
    pub(crate) fn record(&self, latency: Duration) {
        let log = (latency.as_secs_f32() * 1e6).max(1.0).log2() * SCALE;
        self.samples.fetch_add((1 << COUNT_SHIFT) + log as u64, Ordering::Relaxed);
    }

    /// Folds the recent samples into the typical latency, and returns it.
    pub(crate) fn update(&self) -> Option<Duration> {
        if self.samples.load(Ordering::Relaxed) >> COUNT_SHIFT >= SAMPLES_MIN {
            let samples = self.samples.swap(0, Ordering::Relaxed);
            let (count, sum) = (samples >> COUNT_SHIFT, samples & ((1 << COUNT_SHIFT) - 1));
            let recent = (sum as f32 / count as f32 / SCALE).exp2();
            let before = self.typical().map_or(recent, |typical| typical.as_secs_f32() * 1e6);
            self.typical.store((recent * before).sqrt() as u32, Ordering::Relaxed);
        }
        self.typical()
    }

    pub(crate) fn typical(&self) -> Option<Duration> {
        let micros = self.typical.load(Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros.into()))
    }
}

/// The share of its weight that each backend keeps, given each one's typical latency.
pub(crate) fn weight_factors(typical: &[Option<Duration>]) -> impl Iterator<Item = f32> {
    let mut known: Vec<Duration> = typical.iter().flatten().copied().collect();
    known.sort_unstable();
    // The lower median, so that the slower of two backends is compared with the faster.
    let median = known.get(known.len().saturating_sub(1) / 2).copied().unwrap_or_default();
    let slow_above = (median * 2).max(median + MARGIN);
    typical
        .iter()
        .map(move |own| own.map_or(1.0, |own| slow_above.div_duration_f32(own).clamp(FACTOR_MIN, 1.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn one_long_poll_does_not_make_a_backend_slow() {
        let latency = Latency::default();
        latency.record(25_000 * MS);
        assert_eq!(latency.update(), None);
        (0..99).for_each(|_| latency.record(10 * MS));
        assert!((10 * MS..11 * MS).contains(&latency.update().unwrap()));
    }

    #[test]
    fn only_backends_far_above_the_median_lose_weight() {
        let factors = |ms: &[u32]| {
            let typical: Vec<_> = ms.iter().map(|ms| (*ms > 0).then(|| *ms * MS)).collect();
            weight_factors(&typical).map(|factor| (factor * 100.0).round() as u32).collect::<Vec<_>>()
        };
        assert_eq!(factors(&[1, 2, 15, 0]), [100, 100, 100, 100]);
        assert_eq!(factors(&[100, 400]), [100, 50]);
        assert_eq!(factors(&[10, 10, 5_000]), [100, 100, 10]);
    }
}
