//! The input for every subject: an array of calls generated before timing starts.
//!
//! Repeating one identical call a million times would measure the branch predictor. Here timestamps are
//! irregular, one call in a thousand fails, and time advances, so windows rotate and buckets expire as in
//! production. Subjects that take `now` get the stream's time; the others read their own clock.

use std::time::Duration;

use seawall_policy::priority::Priority;
use seawall_policy::{Mono, Rng};

/// Calls per lap: 256 KiB, which fits in a core's L2 cache and is read sequentially.
const CALLS: usize = 1 << 14;
const ONE_FAILS_IN: u64 = 1_000;
/// A million calls per second from each thread.
const MEAN_INTERVAL_NS: u64 = 1_000;
/// Fixed, so that every run uses the same stream.
const SEED: u64 = 2_026;
/// The stream's clock starts well after zero, like a real one.
const START_TIME: Duration = Duration::from_secs(1_000);

#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    /// Time since the start of the lap.
    offset_ns: u64,
    pub client_hash: u32,
    pub priority: Priority,
    pub failed: bool,
}

/// All calls of one lap.
#[derive(Debug)]
pub(super) struct Stream {
    calls: Vec<Call>,
    lap_ns: u64,
}

/// A position in the stream. Laps repeat endlessly, and time is monotonic across them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    next: usize,
    lap_start: Mono,
    burst: usize,
}

/// Consecutive calls within one lap, for one thread.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallBatch<'a> {
    calls: &'a [Call],
    lap_start: Mono,
    /// The thread's index, 0 or 1.
    pub thread: usize,
    /// The burst's sequence number, the same on both threads.
    pub burst: usize,
}

impl Stream {
    pub(super) fn new() -> Stream {
        let mut rng = Rng::new(SEED);
        let mut offset_ns = 0;
        let calls = (0..CALLS).map(|_| {
            offset_ns += MEAN_INTERVAL_NS / 2 + rng.below(MEAN_INTERVAL_NS);
            let client_hash = rng.below(u64::from(u32::MAX)) as u32;
            let priority = Priority::ALL[rng.below(Priority::ALL.len() as u64) as usize];
            Call { offset_ns, client_hash, priority, failed: rng.below(ONE_FAILS_IN) == 0 }
        });
        let calls = calls.collect();
        Stream { calls, lap_ns: offset_ns }
    }

    /// Passes the next `count` calls to `process`, in batches split at lap boundaries.
    pub(super) fn run_burst(
        &self,
        cursor: &mut Cursor,
        count: usize,
        thread: usize,
        mut process: impl FnMut(CallBatch<'_>),
    ) {
        cursor.burst += 1;
        let mut remaining = count;
        while remaining > 0 {
            let end = self.calls.len().min(cursor.next + remaining);
            remaining -= end - cursor.next;
            let Cursor { next, lap_start, burst } = *cursor;
            process(CallBatch { calls: &self.calls[next..end], lap_start, thread, burst });
            cursor.next = end % self.calls.len();
            if cursor.next == 0 {
                cursor.lap_start = Mono(cursor.lap_start.0 + self.lap_ns);
            }
        }
    }
}

impl Cursor {
    pub(super) fn start() -> Cursor {
        Cursor { next: 0, lap_start: Mono::default() + START_TIME, burst: 0 }
    }

    /// A time no later than the next call.
    pub(super) fn now(self) -> Mono {
        self.lap_start
    }
}

impl<'a> CallBatch<'a> {
    /// The calls with their timestamps.
    #[inline]
    pub(super) fn calls(self) -> impl Iterator<Item = (&'a Call, Mono)> {
        self.calls.iter().map(move |call| (call, Mono(self.lap_start.0 + call.offset_ns)))
    }

    #[inline]
    pub(super) fn count_admitted(self, admit: impl Fn(&Call, Mono) -> bool) -> usize {
        self.calls().map(|(call, now)| usize::from(admit(call, now))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_monotonic_across_laps() {
        let stream = Stream::new();
        let mut cursor = Cursor::start();
        let (mut seen, mut last) = (0, Mono::default());
        for count in [1, CALLS - 2, 700, 3 * CALLS] {
            stream.run_burst(&mut cursor, count, 0, |batch| {
                for (_, now) in batch.calls() {
                    assert!(now > last);
                    (seen, last) = (seen + 1, now);
                }
            });
        }
        assert_eq!(seen, 1 + CALLS - 2 + 700 + 3 * CALLS);
        let interval = last.since(Mono::default() + START_TIME).as_nanos() as f64 / seen as f64;
        assert!((interval / MEAN_INTERVAL_NS as f64 - 1.0).abs() < 0.02, "{interval} ns apart");
    }

    #[test]
    fn failures_are_rare_and_never_consecutive() {
        let stream = Stream::new();
        let failed = stream.calls.iter().filter(|call| call.failed).count();
        assert!((8..=30).contains(&failed), "{failed} of {CALLS}");
        assert!(!stream.calls.windows(2).any(|pair| pair[0].failed && pair[1].failed));
    }

    #[test]
    fn stream_is_deterministic() {
        let fields = |stream: Stream| {
            let calls = stream.calls.iter();
            calls.map(|c| (c.offset_ns, c.client_hash, c.priority, c.failed)).collect::<Vec<_>>()
        };
        assert_eq!(fields(Stream::new()), fields(Stream::new()));
    }
}
