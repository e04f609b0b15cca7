//! Thread-safe circuit breaker with a lock-free fast path: one atomic load when closed, two when open.
//!
//! While closed, admission costs one load, and reporting a success costs two loads and an add to a per-thread
//! counter. The lock is taken for failures, slow successes under a slow rule, probes, and the first success
//! in each tenth of the window. The wrapper makes no decisions of its own: a property test checks that, on
//! one thread, it matches the core event by event.
//!
//! ## Lazy clock reads
//!
//! Reading the clock costs more than all of the above. A caller that already has the time uses
//! [`Breaker::admit`] and [`Breaker::report`]. Other callers pass a closure to [`Breaker::admit_by`] and
//! [`Breaker::report_by`], which read the clock only when needed:
//!
//! | | on admission | on success | on failure |
//! |---|---|---|---|
//! | closed, count rules | no | no | yes |
//! | closed, ratio rule | no | yes | yes |
//! | closed, slow rule | yes | yes | yes |
//! | open, half-open | yes | yes | yes |
//!
//! While closed, an ignored outcome needs no clock read unless there is a slow rule.

use std::sync::Arc;

use super::classifier::{CallClass, Classifier};
use super::core::{Core, Event, Permit, RetryAt, State, Transition};
use super::policy::Policy;
use crate::counter::Counter;
use crate::sync::{AtomicU64, CachePadded, Mutex, Ordering, lock};
use crate::{Mono, Outcome};

/// Circuit breaker shared by threads. See [`super`] for its behaviour.
#[derive(Debug)]
pub struct Breaker {
    /// The generation, with the lowest bit set while closed.
    state_word: AtomicU64,
    /// Calls are rejected until this time. A stale value is harmless: it causes one extra rejection or one
    /// extra trip to the core.
    retry_at: AtomicU64,
    /// End of the current bucket, in clock nanoseconds.
    bucket_end: AtomicU64,
    /// Running total of successes while closed.
    successes: Counter,
    classifier: Classifier,
    policy: Arc<Policy>,
    /// Written by every failure.
    inner: CachePadded<Mutex<Inner>>,
}

#[derive(Debug)]
struct Inner {
    core: Core,
    /// How much of `successes` has been passed to the core.
    collected: u64,
}

impl Breaker {
    /// Creates a closed breaker. With a breaker per instance, pass an `Arc<Policy>` to share the policy.
    #[must_use]
    pub fn new(policy: impl Into<Arc<Policy>>) -> Breaker {
        let policy = policy.into();
        let core = Core::new(&policy);
        Breaker {
            state_word: AtomicU64::new(pack_state(&core)),
            retry_at: AtomicU64::new(0),
            bucket_end: AtomicU64::new(core.bucket_end()),
            successes: Counter::new(policy.shards),
            classifier: Classifier::new(&policy),
            policy,
            inner: CachePadded(Mutex::new(Inner { core, collected: 0 })),
        }
    }

    /// Requests a permit for one call.
    ///
    /// # Errors
    /// [`RetryAt`] if the breaker is open or all probe slots are taken.
    #[inline]
    pub fn admit(&self, now: Mono) -> Result<Permit, RetryAt> {
        let state_word = self.state_word.load(Ordering::Acquire);
        if state_word & 1 == 1 {
            return Ok(Permit { generation: (state_word >> 1) as u32, issued_at: now });
        }
        self.admit_unless_closed(now)
    }

    /// Like [`Breaker::admit`], but calls `clock` only if the breaker is not closed or a slow rule needs the
    /// start time.
    ///
    /// # Errors
    /// [`RetryAt`] if the breaker is open or all probe slots are taken.
    #[inline]
    pub fn admit_by(&self, clock: impl FnOnce() -> Mono) -> Result<Permit, RetryAt> {
        let state_word = self.state_word.load(Ordering::Acquire);
        if state_word & 1 == 1 {
            let at = if self.classifier.needs_latency() { clock() } else { Mono::default() };
            return Ok(Permit { generation: (state_word >> 1) as u32, issued_at: at });
        }
        self.admit_unless_closed(clock())
    }

    #[inline]
    fn admit_unless_closed(&self, now: Mono) -> Result<Permit, RetryAt> {
        let at = Mono(self.retry_at.load(Ordering::Relaxed));
        if now < at {
            return Err(RetryAt(at));
        }
        self.admit_locked(now)
    }

    /// Reports a call's outcome. Returns the resulting state change, if any, for logging. The change from
    /// open to half-open happens in [`Breaker::admit`] and is not returned.
    #[inline(always)]
    pub fn report(&self, permit: Permit, outcome: Outcome, now: Mono) -> Option<Transition> {
        let state_word = self.state_word.load(Ordering::Acquire);
        if (state_word >> 1) as u32 != permit.generation {
            return None;
        }
        self.report_at(state_word, permit, outcome, now)
    }

    /// Like [`Breaker::report`], but does not call `clock` for a stale permit or, while closed, for an
    /// outcome whose time no rule needs.
    #[inline(always)]
    pub fn report_by(
        &self,
        permit: Permit,
        outcome: Outcome,
        clock: impl FnOnce() -> Mono,
    ) -> Option<Transition> {
        let state_word = self.state_word.load(Ordering::Acquire);
        if (state_word >> 1) as u32 != permit.generation {
            return None;
        }
        if state_word & 1 == 1 && !self.classifier.needs_latency() {
            match self.classifier.classify(outcome, 0) {
                CallClass::Success if !self.classifier.uses_buckets() => {
                    self.successes.add();
                    return None;
                }
                CallClass::Ignored => return None,
                CallClass::Success | CallClass::SlowSuccess | CallClass::Failure => {}
            }
        }
        self.report_at(state_word, permit, outcome, clock())
    }

    /// With several callers the compiler would not inline this, which nearly doubles the cost of a success.
    #[inline(always)]
    fn report_at(&self, state_word: u64, permit: Permit, outcome: Outcome, now: Mono) -> Option<Transition> {
        match (state_word & 1, self.classifier.classify(outcome, now.0.saturating_sub(permit.issued_at.0))) {
            (1, CallClass::Success) => {
                if now.0 >= self.bucket_end.load(Ordering::Relaxed) {
                    self.rotate_bucket(now);
                }
                self.successes.add();
                None
            }
            (1, CallClass::Ignored) => None,
            _ => self.step(now, Event::Report(permit, outcome)).1,
        }
    }

    /// Holds the breaker open while `hold_open` is true, and makes it half-open on release. Idempotent, so it
    /// can be called after every health check. Does nothing unless the policy has the rule
    /// [`Trip::External`](super::Trip::External).
    pub fn external(&self, hold_open: bool, now: Mono) -> Option<Transition> {
        if !self.classifier.external {
            return None;
        }
        self.step(now, Event::External(hold_open)).1
    }

    /// The state that a call at `now` would find. Takes the lock unless closed.
    #[must_use]
    pub fn state(&self, now: Mono) -> State {
        if self.state_word.load(Ordering::Acquire) & 1 == 1 {
            return State::Closed;
        }
        lock(&self.inner.0).core.state(now)
    }

    /// The breaker's policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    #[cold]
    fn admit_locked(&self, now: Mono) -> Result<Permit, RetryAt> {
        let mut inner = lock(&self.inner.0);
        let permit = self.step_locked(&mut inner, now, Event::Ask).0;
        permit.ok_or_else(|| inner.core.retry_at(&self.policy))
    }

    #[cold]
    fn step(&self, now: Mono, event: Event) -> (Option<Permit>, Option<Transition>) {
        self.step_locked(&mut lock(&self.inner.0), now, event)
    }

    fn step_locked(
        &self,
        inner: &mut Inner,
        now: Mono,
        event: Event,
    ) -> (Option<Permit>, Option<Transition>) {
        self.collect(inner);
        let result = inner.core.step(&self.policy, now, event);
        self.publish(&inner.core);
        result
    }

    /// The first success after a bucket ends rotates it, so that successes are attributed to the right
    /// bucket.
    #[cold]
    fn rotate_bucket(&self, now: Mono) {
        // The lock holder is either rotating the bucket or changing state. One success in the wrong bucket is
        // not worth blocking for.
        let Ok(mut inner) = self.inner.0.try_lock() else { return };
        self.collect(&mut inner);
        inner.core.advance(now);
        self.publish(&inner.core);
    }

    /// Passes new successes to the core. A success that races with a trip is discarded with the rest of the
    /// window when the breaker closes.
    fn collect(&self, inner: &mut Inner) {
        let sum = self.successes.sum();
        inner.core.record_successes(sum.wrapping_sub(inner.collected));
        inner.collected = sum;
    }

    /// Publishes the core's state to lock-free readers, `state_word` last because they read it first.
    /// Unchanged values (after most failures) are not rewritten, so they stay in every CPU's cache.
    fn publish(&self, core: &Core) {
        let store_if_changed = |word: &AtomicU64, value, order| {
            // Only written under the lock, so this load sees the latest value.
            if word.load(Ordering::Relaxed) != value {
                word.store(value, order);
            }
        };
        store_if_changed(&self.bucket_end, core.bucket_end(), Ordering::Relaxed);
        store_if_changed(&self.retry_at, core.retry_at(&self.policy).0.0, Ordering::Relaxed);
        store_if_changed(&self.state_word, pack_state(core), Ordering::Release);
    }
}

/// Packs the generation and the closed flag.
fn pack_state(core: &Core) -> u64 {
    u64::from(core.generation()) << 1 | u64::from(core.is_closed())
}
