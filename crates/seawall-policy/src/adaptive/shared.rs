//! Thread-safe adaptive limit. Acquiring costs the same as for a [`Limit`], and reporting costs one atomic
//! add.

use std::time::Duration;

use super::core::Core;
use super::policy::Policy;
use super::stats::{self, Increment, WindowStats};
use crate::inflight::{BorrowedPermit, Full, Limit, OwnedPermit};
use crate::sync::{AtomicU64, AtomicUsize, CachePadded, Mutex, Ordering};
use crate::{Mono, Outcome};

/// Adaptive concurrency limit shared by threads. See [`super`] for the algorithm.
#[derive(Debug)]
pub struct Adaptive {
    limit: Limit,
    /// The three fields of the current [`WindowStats`]. The first changes on every call, the others rarely.
    successes: CachePadded<AtomicU64>,
    overloaded: AtomicU64,
    peak: AtomicUsize,
    /// End of the current window. Earlier reports skip the slow path.
    window_end: AtomicU64,
    samples: u64,
    core: Mutex<Core>,
}

impl Adaptive {
    /// Starts at the initial limit.
    #[must_use]
    pub fn new(policy: &Policy) -> Adaptive {
        let core = Core::new(policy);
        Adaptive {
            limit: Limit::new(core.limit()),
            successes: CachePadded(AtomicU64::new(0)),
            overloaded: AtomicU64::new(0),
            peak: AtomicUsize::new(0),
            window_end: AtomicU64::new(core.window_end().0),
            samples: u64::from(policy.clamped().samples),
            core: Mutex::new(core),
        }
    }

    /// Acquires a permit if one is free. Never blocks or allocates.
    #[inline]
    pub fn try_acquire(&self) -> Result<BorrowedPermit<'_>, Full> {
        self.limit.try_acquire()
    }

    /// Acquires an owned permit, which can move between tasks.
    #[inline]
    pub fn try_acquire_owned(&self) -> Result<OwnedPermit, Full> {
        self.limit.try_acquire_owned()
    }

    /// Reports the outcome of a call that began at `started`. Call this before releasing the permit, so that
    /// the call counts as in flight. Returns the new limit if this report changed it, for logging.
    #[inline]
    pub fn report(&self, started: Mono, outcome: Outcome, now: Mono) -> Option<usize> {
        let full = self.record(now - started, outcome);
        if !full && now.0 < self.window_end.load(Ordering::Relaxed) {
            return None;
        }
        self.end_window(now)
    }

    /// The underlying limit. Treat it as read-only: [`Adaptive`] sets its maximum.
    #[must_use]
    pub fn limit(&self) -> &Limit {
        &self.limit
    }

    /// Records a call. Returns whether the window is full and must end early.
    #[inline]
    fn record(&self, latency: Duration, outcome: Outcome) -> bool {
        // A new peak is rare, so this is usually just two loads.
        let in_flight = self.limit.in_flight();
        if in_flight > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(in_flight, Ordering::Relaxed);
        }
        match Increment::of(latency, outcome) {
            Increment::Success(packed) => {
                let before = self.successes.0.fetch_add(packed, Ordering::Relaxed);
                return stats::is_full(before.wrapping_add(packed));
            }
            Increment::Overload => {
                self.overloaded.fetch_add(1, Ordering::Relaxed);
            }
            Increment::None => {}
        }
        false
    }

    #[cold]
    fn end_window(&self, now: Mono) -> Option<usize> {
        if self.snapshot().sample_count() < self.samples {
            return None;
        }
        // If the lock is held, another thread is already ending the window.
        let mut core = self.core.try_lock().ok()?;
        // Another thread may have just ended it.
        if !core.is_window_over(now, &self.snapshot()) {
            return None;
        }
        // A report that races with these swaps is split across two windows, but not lost.
        let stats = WindowStats {
            successes: self.successes.0.swap(0, Ordering::Relaxed),
            overloaded: self.overloaded.swap(0, Ordering::Relaxed),
            peak: self.peak.swap(0, Ordering::Relaxed),
        };
        let changed = core.end_window(now, &stats);
        if let Some(limit) = changed {
            self.limit.set_max(limit);
        }
        self.window_end.store(core.window_end().0, Ordering::Relaxed);
        changed
    }

    fn snapshot(&self) -> WindowStats {
        WindowStats {
            successes: self.successes.0.load(Ordering::Relaxed),
            overloaded: self.overloaded.load(Ordering::Relaxed),
            peak: self.peak.load(Ordering::Relaxed),
        }
    }
}
