//! Sliding window of outcomes for a closed breaker, in fixed memory.
//!
//! Count rules keep the last n failure times, so "5 in 10 s" is exact. Ratio and slow rules keep ten buckets,
//! which is accurate to a tenth of the window and costs the same at any rate. A record per call would be most
//! expensive under heavy load, when the breaker matters most. The window is also small enough for 50,000
//! breakers: 80 bytes for a ratio, 40 for five failure times.

use std::time::Duration;

use super::classifier::nanos;
use super::policy::{FAILURES_MAX, Policy};
use super::trip::Trip;
use crate::Mono;

/// Buckets per window.
const BUCKETS: usize = 10;

/// Column indexes within a bucket. From `SLOW` on, there is one column of slow calls per slow rule.
const OK: usize = 0;
const FAILED: usize = 1;
const SLOW: usize = 2;

#[derive(Debug, PartialEq)]
pub(super) struct Window {
    /// Ring buffer of the latest failure times, sized for the largest count rule.
    failures: Box<[Mono]>,
    /// The ring's length and next write index. [`FAILURES_MAX`] fits in a `u16`.
    len: u16,
    next: u16,
    /// Failures since the last success.
    streak: u32,
    /// Ten buckets, or empty without a ratio or slow rule. Counts saturate, which would take 4 billion calls
    /// in one bucket.
    counts: Box<[u32]>,
    /// Number of the newest bucket, counted from clock zero. Bucket `i` is stored at `i % BUCKETS`.
    newest: u64,
    bucket_ns: u64,
}

impl Window {
    pub(super) fn new(policy: &Policy) -> Window {
        let columns = if policy.has_ratio_rules() { SLOW + policy.slow_thresholds().count() } else { 0 };
        Window {
            failures: vec![Mono::default(); policy.failure_capacity()].into(),
            len: 0,
            next: 0,
            streak: 0,
            counts: vec![0; BUCKETS * columns].into(),
            newest: 0,
            bucket_ns: (nanos(policy.window) / BUCKETS as u64).max(1),
        }
    }

    pub(super) fn clear(&mut self, now: Mono) {
        self.len = 0;
        self.next = 0;
        self.streak = 0;
        self.counts.fill(0);
        self.newest = now.0 / self.bucket_ns;
    }

    /// Advances to the bucket containing `now` and clears the buckets that left the window.
    ///
    /// If the clock appears to go backwards, outcomes are counted in the newest bucket.
    pub(super) fn advance(&mut self, now: Mono) {
        let bucket = now.0 / self.bucket_ns;
        if self.counts.is_empty() || bucket <= self.newest {
            return;
        }
        let elapsed = (bucket - self.newest).min(BUCKETS as u64);
        for back in 0..elapsed {
            self.bucket(bucket - back).fill(0);
        }
        self.newest = bucket;
    }

    /// When the newest bucket ends, or `u64::MAX` if there are no buckets.
    pub(super) fn bucket_end(&self) -> u64 {
        if self.counts.is_empty() { u64::MAX } else { (self.newest + 1).saturating_mul(self.bucket_ns) }
    }

    /// Adds `n` successes to the newest bucket.
    pub(super) fn record_successes(&mut self, n: u64) {
        if n > 0 {
            self.streak = 0;
            self.count(OK, u32::try_from(n).unwrap_or(u32::MAX));
        }
    }

    pub(super) fn record_failure(&mut self, now: Mono) {
        self.advance(now);
        self.streak = self.streak.saturating_add(1);
        self.count(FAILED, 1);
        if !self.failures.is_empty() {
            let capacity = self.failures.len() as u16;
            self.failures[usize::from(self.next)] = now;
            self.next = (self.next + 1) % capacity;
            self.len = (self.len + 1).min(capacity);
        }
    }

    /// Counts the call just recorded as slow, for each slow rule whose threshold it reached.
    pub(super) fn record_latency(&mut self, policy: &Policy, latency_ns: u64) {
        for (rule, slow) in policy.slow_thresholds().enumerate() {
            if latency_ns >= nanos(slow) {
                self.count(SLOW + rule, 1);
            }
        }
    }

    /// Whether any rule is met. Called right after a failure at `now`.
    pub(super) fn should_trip(&self, policy: &Policy, now: Mono) -> bool {
        self.should_trip_slow(policy)
            || policy.rules().iter().any(|rule| match *rule {
                Trip::Failures(n) => self.has_recent_failures(n, policy.window, now),
                Trip::Consecutive(n) => self.streak >= n && self.has_recent_failures(n, policy.window, now),
                Trip::Ratio { ratio, min } => self.reaches_ratio(FAILED, ratio, min),
                Trip::Slow { .. } | Trip::External => false,
            })
    }

    /// Whether a slow rule is met. Called right after a slow success.
    pub(super) fn should_trip_slow(&self, policy: &Policy) -> bool {
        let mut column = SLOW..;
        policy.rules().iter().any(|rule| match *rule {
            Trip::Slow { ratio, min, .. } => {
                column.next().is_some_and(|slow| self.reaches_ratio(slow, ratio, min))
            }
            Trip::Failures(_) | Trip::Consecutive(_) | Trip::Ratio { .. } | Trip::External => false,
        })
    }

    /// Whether the last `n` failures are within the window. A failure exactly one window old is outside it.
    fn has_recent_failures(&self, n: u32, window: Duration, now: Mono) -> bool {
        let n = n.clamp(1, FAILURES_MAX) as usize;
        let capacity = self.failures.len();
        usize::from(self.len) >= n
            && now.since(self.failures[(usize::from(self.next) + capacity - n) % capacity]) < window
    }

    /// Whether `column` makes up at least `ratio` of at least `min` outcomes.
    fn reaches_ratio(&self, column: usize, ratio: f64, min: u32) -> bool {
        let total = self.sum(OK) + self.sum(FAILED);
        total >= u64::from(min) && self.sum(column) as f64 >= ratio * total as f64
    }

    fn sum(&self, column: usize) -> u64 {
        self.counts.iter().skip(column).step_by(self.columns()).map(|count| u64::from(*count)).sum()
    }

    fn count(&mut self, column: usize, n: u32) {
        let newest = self.newest;
        if let Some(count) = self.bucket(newest).get_mut(column) {
            *count = count.saturating_add(n);
        }
    }

    fn bucket(&mut self, number: u64) -> &mut [u32] {
        let columns = self.columns();
        let at = (number % BUCKETS as u64) as usize * columns;
        &mut self.counts[at..at + columns]
    }

    fn columns(&self) -> usize {
        self.counts.len() / BUCKETS
    }
}
