//! Latency quantiles over a sliding window, such as the p95 of the last minute, in constant memory.
//!
//! ## Why a histogram
//!
//! An exact p95 needs every sample in the window, sorted: one minute at 10,000 calls/s is 4.8 MB and a sort
//! of 600,000 numbers. Here a call only increments a bin. Each power of two is split into 16 bins, so 10.0 ms
//! and 10.2 ms share one, as do 10 s and 10.2 s. A bin reports its midpoint, so the relative error is at most
//! 1/32 (3.2 %). That is negligible for hedging and degradation thresholds, which are chosen to one digit.
//!
//! The range is 10 µs to one hour (29 powers of two, 464 bins); values outside it are clamped. With ten slots
//! per window, as in the breaker, that is 18.6 KB, allocated once.
//!
//! ## Minimum sample size
//!
//! There is no quantile with fewer than [`MIN_SAMPLES`] calls in the window. It takes 20 samples for one to
//! exceed the p95; with fewer, a single slow call is the p95 and the result is noise.

use std::time::Duration;

use crate::Mono;

/// Minimum number of calls in the window for a quantile. With fewer than 20, the p95 is just the slowest call
/// (as is the p99 of fewer than 100).
pub const MIN_SAMPLES: u64 = 20;
/// Shorter latencies are clamped to this.
pub const SHORTEST: Duration = Duration::from_micros(10);
/// Longer latencies are clamped to this, the longest possible deadline
/// ([`REMAINING_MS_MAX`](crate::deadline::REMAINING_MS_MAX)).
pub const LONGEST: Duration = Duration::from_secs(3_600);

/// Time slots per window.
const SLOTS: usize = 10;
/// Each power of two has 2^4 bins.
const BITS: u32 = 4;
/// Base-2 logarithms of [`SHORTEST`] and [`LONGEST`] in nanoseconds, rounded down.
const POWERS: std::ops::RangeInclusive<u32> = SHORTEST.as_nanos().ilog2()..=LONGEST.as_nanos().ilog2();
/// Maximum count per bin and slot, so that the sum over ten slots fits in 32 bits.
const COUNT_MAX: u32 = u32::MAX / SLOTS as u32;
const BINS: usize = ((*POWERS.end() - *POWERS.start() + 1) << BITS) as usize;

/// A latency histogram over a sliding time window. The window slides in tenths, so a sample may expire up to
/// a tenth of the window early.
#[derive(Debug, Clone, PartialEq)]
pub struct Window {
    /// One histogram per tenth of the window.
    slots: Box<[[u32; BINS]]>,
    /// Number of the newest slot since the clock's zero; slot `i` is stored at `i % SLOTS`.
    newest: u64,
    slot_ns: u64,
}

impl Window {
    /// Creates an empty window. This is its only allocation.
    #[must_use]
    pub fn new(window: Duration) -> Window {
        let window_ns = u64::try_from(window.as_nanos()).unwrap_or(u64::MAX);
        Window { slots: vec![[0; BINS]; SLOTS].into(), newest: 0, slot_ns: (window_ns / SLOTS as u64).max(1) }
    }

    /// Records the latency of a call that ended at `now`.
    pub fn record(&mut self, now: Mono, latency: Duration) {
        self.advance(now);
        let count = &mut self.slots[(self.newest % SLOTS as u64) as usize][bin(latency)];
        *count = COUNT_MAX.min(*count + 1);
    }

    /// Returns the given quantile (0.95 for the p95) to within 3.2 %, or `None` below [`MIN_SAMPLES`].
    /// `quantile` is clamped to 0..=1. Scans 4,640 counters in about 0.3 µs, so call it periodically, not per
    /// request.
    #[must_use]
    pub fn at(&self, now: Mono, quantile: f64) -> Option<Duration> {
        let bins = self.sum(now);
        let count = total(&bins);
        if count < MIN_SAMPLES {
            return None;
        }
        // NaN casts to 0, which is clamped to rank 1.
        let rank = ((quantile * count as f64).ceil() as u64).clamp(1, count);
        let mut cumulative = 0;
        let found = bins.iter().position(|n| {
            cumulative += u64::from(*n);
            cumulative >= rank
        });
        found.map(midpoint)
    }

    /// Number of calls in the window.
    #[must_use]
    pub fn count(&self, now: Mono) -> u64 {
        total(&self.sum(now))
    }

    /// Clears expired slots. If the clock goes backwards, samples go into the newest slot.
    fn advance(&mut self, now: Mono) {
        let slot = now.0 / self.slot_ns;
        let elapsed_slots = slot.saturating_sub(self.newest).min(SLOTS as u64);
        for back in 0..elapsed_slots {
            self.slots[((slot - back) % SLOTS as u64) as usize].fill(0);
        }
        self.newest = self.newest.max(slot);
    }

    /// Sums the slots that have not expired.
    fn sum(&self, now: Mono) -> [u32; BINS] {
        let slot = self.newest.max(now.0 / self.slot_ns);
        let oldest = slot.saturating_sub(SLOTS as u64 - 1);
        let mut sum = [0; BINS];
        for slot in oldest..=self.newest {
            let counts = &self.slots[(slot % SLOTS as u64) as usize];
            sum.iter_mut().zip(counts).for_each(|(sum, n)| *sum += n);
        }
        sum
    }
}

fn total(bins: &[u32; BINS]) -> u64 {
    bins.iter().map(|n| u64::from(*n)).sum()
}

/// The bin index of a latency: its power of two, then the next four bits.
fn bin(latency: Duration) -> usize {
    // At most an hour, which fits.
    let ns = latency.clamp(SHORTEST, LONGEST).as_nanos() as u64;
    let power = ns.ilog2();
    let sub_bin = (ns >> (power - BITS)) as usize & ((1 << BITS) - 1);
    ((power - POWERS.start()) as usize) << BITS | sub_bin
}

fn midpoint(bin: usize) -> Duration {
    let power = *POWERS.start() + (bin >> BITS) as u32;
    let width = 1u64 << (power - BITS);
    let sub_bin = (bin & ((1 << BITS) - 1)) as u64;
    Duration::from_nanos((1 << power) + sub_bin * width + width / 2).clamp(SHORTEST, LONGEST)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    const fn at_ms(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// Reference implementation: sorts all samples.
    fn exact(mut latency: Vec<Duration>, quantile: f64) -> Duration {
        latency.sort();
        latency[((quantile * latency.len() as f64).ceil() as usize).clamp(1, latency.len()) - 1]
    }

    fn assert_close(actual: Duration, exact: Duration) {
        let (actual, exact) = (actual.as_nanos() as f64, exact.clamp(SHORTEST, LONGEST).as_nanos() as f64);
        assert!((actual - exact).abs() <= exact / 32.0, "got {actual} ns, expected {exact} ns");
    }

    #[test]
    fn bin_midpoints_are_within_one_part_in_32() {
        let mut ns = SHORTEST.as_nanos() as u64;
        while ns <= LONGEST.as_nanos() as u64 {
            for latency in [ns, ns + ns / 3, ns + ns / 2 - 1].map(Duration::from_nanos) {
                assert_close(midpoint(bin(latency)), latency);
            }
            ns += ns / 64;
        }
        assert_eq!((bin(SHORTEST), bin(LONGEST)), (3, BINS - 6), "464 bins hold the range");
    }

    #[test]
    fn out_of_range_latencies_are_clamped() {
        let mut window = Window::new(MINUTE);
        (0..50).for_each(|_| window.record(at_ms(0), Duration::ZERO));
        (0..50).for_each(|_| window.record(at_ms(0), Duration::MAX));
        assert_eq!(window.at(at_ms(0), 0.5), Some(SHORTEST));
        assert_close(window.at(at_ms(0), 0.51).unwrap(), LONGEST);
    }

    #[test]
    fn quantile_needs_twenty_samples() {
        let mut window = Window::new(MINUTE);
        (0..19).for_each(|_| window.record(at_ms(5), Duration::from_millis(3)));
        assert_eq!((window.at(at_ms(5), 0.95), window.count(at_ms(5))), (None, 19));
        window.record(at_ms(5), Duration::from_millis(900));
        // The 20th sample is above the p95.
        assert_close(window.at(at_ms(5), 0.95).unwrap(), Duration::from_millis(3));
        assert_close(window.at(at_ms(5), 0.951).unwrap(), Duration::from_millis(900));
    }

    #[test]
    fn samples_expire_by_slot_even_when_idle() {
        let mut window = Window::new(MINUTE);
        (0..30).for_each(|_| window.record(at_ms(5_999), Duration::from_millis(1)));
        (0..40).for_each(|_| window.record(at_ms(6_000), Duration::from_millis(2)));
        assert_eq!([59_999, 60_000, 65_999, 66_000].map(|ms| window.count(at_ms(ms))), [70, 40, 40, 0]);
        assert_eq!(window.at(at_ms(66_000), 0.5), None);
        window.record(at_ms(3_600_000), Duration::from_millis(1));
        assert_eq!(window.count(at_ms(3_600_000)), 1);
    }

    #[test]
    fn out_of_range_quantiles_are_clamped() {
        let mut window = Window::new(Duration::ZERO);
        (1..=100).for_each(|ms| window.record(Mono(0), Duration::from_millis(ms)));
        for (quantile, ms) in [(-1.0, 1), (f64::NAN, 1), (7.0, 100), (f64::INFINITY, 100)] {
            assert_close(window.at(Mono(0), quantile).unwrap(), Duration::from_millis(ms));
        }
    }

    #[test]
    fn full_bins_saturate_and_sum_without_overflow() {
        let mut window = Window::new(MINUTE);
        let bin = bin(Duration::from_millis(1));
        for slot in 0..10 {
            window.slots[slot as usize][bin] = COUNT_MAX;
            window.newest = slot;
            window.record(at_ms(slot * 6_000), Duration::from_millis(1));
        }
        assert_eq!(window.count(at_ms(54_000)), 10 * u64::from(COUNT_MAX));
        assert_close(window.at(at_ms(54_000), 1.0).unwrap(), Duration::from_millis(1));
    }

    #[test]
    fn recording_and_querying_do_not_allocate() {
        let mut window = Window::new(MINUTE);
        let info = allocation_counter::measure(|| {
            for ms in 0..20_000 {
                window.record(at_ms(ms * 10), Duration::from_micros(ms));
                if ms % 100 == 0 {
                    let _ = window.at(at_ms(ms * 10), 0.95);
                }
            }
        });
        assert_eq!(info.count_total, 0);
    }

    proptest! {
        #[test]
        fn quantiles_match_sorted_samples(
            calls in vec((0u64..900, 4_000u64..5_000_000_000_000), 1..600),
            quantile in 0.0f64..=1.0,
        ) {
            let mut window = Window::new(MINUTE);
            let (mut now, mut all) = (0, vec![]);
            for (step_ms, ns) in calls {
                now += step_ms;
                let latency = Duration::from_nanos(ns);
                window.record(at_ms(now), latency);
                all.push((now / 6_000, latency));
            }
            let in_window: Vec<_> =
                all.into_iter().filter(|(slot, _)| slot + 10 > now / 6_000).map(|(_, latency)| latency).collect();
            prop_assert_eq!(window.count(at_ms(now)), in_window.len() as u64);
            match window.at(at_ms(now), quantile) {
                None => prop_assert!(in_window.len() < 20),
                Some(actual) => assert_close(actual, exact(in_window, quantile)),
            }
        }
    }
}
