//! Sliding-window counters in ten buckets.

use std::time::Duration;

use crate::Mono;

const BUCKETS: u64 = 10;

/// `N` counters summed over a sliding window.
#[derive(Debug, Clone)]
pub(super) struct Buckets<const N: usize> {
    /// Each slot holds its bucket number since the clock's zero; bucket `i` is stored at `i % BUCKETS`.
    slots: [(u64, [u64; N]); BUCKETS as usize],
    newest: u64,
    bucket_ns: u64,
}

impl<const N: usize> Buckets<N> {
    /// Windows shorter than 10 ns are raised to that.
    pub(super) fn new(window: Duration) -> Buckets<N> {
        let window_ns = u64::try_from(window.as_nanos()).unwrap_or(u64::MAX);
        Buckets { slots: [(0, [0; N]); 10], newest: 0, bucket_ns: (window_ns / BUCKETS).max(1) }
    }

    /// Adds to the bucket for `now`. If the clock goes backwards, adds to the newest bucket.
    pub(super) fn add(&mut self, now: Mono, counts: [u64; N]) {
        let number = (now.0 / self.bucket_ns).max(self.newest);
        self.newest = number;
        let slot = &mut self.slots[(number % BUCKETS) as usize];
        if slot.0 != number {
            *slot = (number, [0; N]);
        }
        for (sum, count) in slot.1.iter_mut().zip(counts) {
            *sum = sum.saturating_add(count);
        }
    }

    /// The sums and the time they cover: nine full buckets and the elapsed part of the tenth.
    pub(super) fn sums(&self, now: Mono) -> ([u64; N], Duration) {
        let number = (now.0 / self.bucket_ns).max(self.newest);
        let mut sums = [0_u64; N];
        // An unused slot has number 0 and zero counts.
        for (_, counts) in self.slots.iter().filter(|(at, _)| at.saturating_add(BUCKETS) > number) {
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum = sum.saturating_add(*count);
            }
        }
        let since = Mono(number.saturating_sub(BUCKETS - 1).saturating_mul(self.bucket_ns));
        (sums, now.since(since))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Compares with a model that scans all events.
        #[test]
        fn buckets_match_a_naive_sliding_window(
            events in prop::collection::vec((0..3_000_u64, 0..5_u64), 0..60),
            back in 0..300_u64,
        ) {
            let mut buckets = Buckets::<1>::new(Duration::from_nanos(1_000));
            let (mut now, mut all) = (0, Vec::new());
            for (delta, count) in events {
                now += delta;
                // Occasionally step the clock back.
                let reported = if delta % 7 == 0 { now.saturating_sub(back) } else { now };
                buckets.add(Mono(reported), [count]);
                now = now.max(reported);
                let newest = all.iter().map(|(bucket, _)| *bucket).max().unwrap_or(0);
                all.push(((reported / 100).max(newest), count));
                let newest = all.iter().map(|(bucket, _)| *bucket).max().unwrap_or(0).max(reported / 100);
                let expected: u64 =
                    all.iter().filter(|(bucket, _)| bucket + 10 > newest).map(|(_, count)| *count).sum();
                prop_assert_eq!(buckets.sums(Mono(reported)).0, [expected]);
            }
        }
    }
}
