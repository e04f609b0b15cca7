//! A barrier that starts each burst (a timed batch of calls) on two threads at the same instant.
//!
//! All waits spin, because waking a thread takes as long as a burst.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use seawall_policy::Mono;

use super::burst::Span;

/// The subject index that means there are no more bursts.
const STOP: usize = usize::MAX;
/// Yield the core after this many spins, in case the other thread needs it.
const SPINS_PER_YIELD: u32 = 4_096;

/// Shared by a coordinator thread and a worker thread. Bursts are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct SpinBarrier {
    /// The last announced burst, its subject and its number of calls.
    announced: AtomicU64,
    subject: AtomicUsize,
    calls: AtomicUsize,
    /// The last burst the worker is ready for, the last one started, and the last one the worker finished.
    ready: AtomicU64,
    started: AtomicU64,
    done: AtomicU64,
    /// When the worker started and ended its burst.
    span: [AtomicU64; 2],
}

impl SpinBarrier {
    /// Announces a burst of `calls` calls to `subject`, and starts it once the worker is ready.
    pub(super) fn start_burst(&self, subject: usize, calls: usize) {
        let burst = self.announce(subject, calls);
        spin_until(|| self.ready.load(Ordering::Acquire) == burst);
        self.started.store(burst, Ordering::Release);
    }

    /// Waits for the worker to finish the current burst and returns its start and end times.
    pub(super) fn wait_for_worker(&self) -> Span {
        let burst = self.announced.load(Ordering::Relaxed);
        spin_until(|| self.done.load(Ordering::Acquire) == burst);
        let [start, ended] = [0, 1].map(|i| Mono(self.span[i].load(Ordering::Relaxed)));
        (start, ended)
    }

    /// Ends the worker's loop for this round.
    pub(super) fn stop(&self) {
        self.announce(STOP, 0);
    }

    fn announce(&self, subject: usize, calls: usize) -> u64 {
        let burst = self.announced.load(Ordering::Relaxed) + 1;
        self.subject.store(subject, Ordering::Relaxed);
        self.calls.store(calls, Ordering::Relaxed);
        self.announced.store(burst, Ordering::Release);
        burst
    }

    /// Worker side: waits for a burst to start and returns its subject and number of calls, or `None` if
    /// there are no more bursts.
    pub(super) fn wait_for_burst(&self) -> Option<(usize, usize)> {
        let burst = self.ready.load(Ordering::Relaxed) + 1;
        spin_until(|| self.announced.load(Ordering::Acquire) == burst);
        self.ready.store(burst, Ordering::Release);
        let subject = self.subject.load(Ordering::Relaxed);
        if subject == STOP {
            return None;
        }
        spin_until(|| self.started.load(Ordering::Acquire) == burst);
        Some((subject, self.calls.load(Ordering::Relaxed)))
    }

    /// Worker side: reports the finished burst.
    pub(super) fn finish_burst(&self, (start, ended): Span) {
        self.span[0].store(start.0, Ordering::Relaxed);
        self.span[1].store(ended.0, Ordering::Relaxed);
        self.done.store(self.ready.load(Ordering::Relaxed), Ordering::Release);
    }
}

fn spin_until(ready: impl Fn() -> bool) {
    let mut spins = 0_u32;
    while !ready() {
        spins += 1;
        if spins.is_multiple_of(SPINS_PER_YIELD) {
            std::thread::yield_now();
        } else {
            std::hint::spin_loop();
        }
    }
}
