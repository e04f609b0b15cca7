//! Admission control: one chain of checks that admits or rejects a request, cheapest check first.
//!
//! | check | rejects when | cost |
//! |---|---|---|
//! | deadline | the deadline has passed | a comparison |
//! | shedder | load is too high for the request's priority | an atomic read |
//! | rate limit | the request rate is exceeded | a compare-and-swap |
//! | bulkhead | all permits are in use | an add, and one on release |
//! | breaker | the dependency is down | an atomic read, and an add on completion |
//!
//! ## Order
//!
//! Checks that consume nothing run first. The rate limit precedes the bulkhead, so a client that hammers a
//! saturated service uses up its own quota. The breaker is last because its half-open probes are scarce: a
//! probe given to a request that a later check rejects would be wasted.
//!
//! ## One chain per service
//!
//! If two entry points (a fast path for redirects and a router; HTTP and RESP) had separate limits, the
//! service would admit twice the intended load. All entry points share one [`Chain`].
//!
//! ## Cache line layout
//!
//! Each admitted request writes two shared atomics in turn: the rate limiter's state and the in-flight count.
//! The chain keeps them on one cache line, so the line moves between cores once per request, not twice (66 ns
//! per request instead of 106 with two threads, including the rate limiter's spin backoff). The count of
//! admitted requests is sharded to reduce contention.
//!
//! ## Delays
//!
//! The shedder may delay a request instead of rejecting it (typing indicators, at 85 % load). The chain
//! neither waits nor reserves anything: it returns [`Rejection::Later`]. A caller that can wait does so and
//! retries once with [`AdmissionRequest::waited`] set. Otherwise it returns the time as `Retry-After`.

use std::ops::Deref;

use crate::adaptive::Adaptive;
use crate::breaker::{Breaker, Permit, RetryAt, Transition};
use crate::counter::Counter;
use crate::deadline::Deadline;
use crate::inflight::{Full, Limit};
use crate::priority::Priority;
use crate::rate::Limiter;
use crate::shed::{Decision, Shedder};
use crate::sync::{AtomicU64, Ordering};
use crate::{Mono, Outcome};

/// The checks of a chain. An omitted check admits every request.
#[derive(Debug, Default)]
pub struct Parts {
    /// Sheds by priority and load.
    pub shed: Option<Shedder>,
    /// Rate limit shared by all callers. Apply per-caller limits before the chain, where the caller is known.
    pub rate: Option<Limiter>,
    /// Limit on concurrent requests.
    pub places: ConcurrencyLimit,
    /// Circuit breaker for the dependency that all requests need.
    pub breaker: Option<Breaker>,
}

/// Limit on concurrent requests.
#[derive(Debug, Default)]
pub enum ConcurrencyLimit {
    /// No limit.
    #[default]
    Unlimited,
    /// A configured limit.
    Fixed(Limit),
    /// A limit that adapts to observed latency.
    Adaptive(Box<Adaptive>),
}

/// The properties of a request that admission control looks at.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionRequest {
    /// Priority class.
    pub priority: Priority,
    /// Hash of the caller's identity, if known. Lets the shedder reject the same callers for an hour, instead
    /// of a sample of all requests.
    pub who: Option<u64>,
    /// The request's deadline.
    pub deadline: Option<Deadline>,
    /// Set for a client reconnecting after a lost connection, which is rate-limited instead of shed.
    pub reconnect: bool,
    /// Set if the request already got [`Rejection::Later`] and has waited.
    pub waited: bool,
}

impl AdmissionRequest {
    /// A request with this priority and no other properties.
    #[must_use]
    pub fn new(priority: Priority) -> Self {
        Self { priority, who: None, deadline: None, reconnect: false, waited: false }
    }
}

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The deadline has passed.
    #[error("deadline exceeded")]
    Expired,
    /// Load is too high for the request's priority.
    #[error("request shed: the service is overloaded")]
    Shed,
    /// Delayed until this time; see [`AdmissionRequest::waited`].
    #[error("request delayed: the service is under high load")]
    Later(Mono),
    /// The rate limit is exceeded until this time.
    #[error("rate limit exceeded")]
    Limited(Mono),
    /// The concurrency limit is reached.
    #[error("concurrency limit of {max} reached")]
    Full {
        /// The limit.
        max: usize,
    },
    /// The dependency's circuit breaker is open until this time.
    #[error("the circuit is open")]
    Open(Mono),
}

impl Rejection {
    /// The metric label of each variant.
    pub const NAMES: [&str; 6] = ["expired", "shed", "later", "limited", "full", "open"];

    /// The name used in metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::NAMES[self.index()]
    }

    /// This variant's index in [`Rejection::NAMES`].
    #[must_use]
    pub fn index(self) -> usize {
        match self {
            Self::Expired => 0,
            Self::Shed => 1,
            Self::Later(_) => 2,
            Self::Limited(_) => 3,
            Self::Full { .. } => 4,
            Self::Open(_) => 5,
        }
    }

    /// The earliest time at which a retry can succeed, if known.
    #[must_use]
    pub fn retry_at(self) -> Option<Mono> {
        match self {
            Self::Later(at) | Self::Limited(at) | Self::Open(at) => Some(at),
            Self::Expired | Self::Shed | Self::Full { .. } => None,
        }
    }
}

/// Totals of admitted and rejected requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Admitted requests.
    pub admitted: u64,
    /// Rejected requests, in the order of [`Rejection::NAMES`].
    pub refused: [u64; 6],
}

/// The admission chain, shared by all threads and entry points.
#[derive(Debug)]
pub struct Chain {
    parts: Parts,
    admitted: Counter,
    rejected: [AtomicU64; 6],
}

/// Holds an admitted request's concurrency permit and breaker permit. Call [`AdmissionGuard::report`] with
/// the outcome; dropping the guard releases both and reports [`Outcome::Abandoned`].
///
/// `C` is the handle to the chain: a reference, or an `Arc` if the guard must move with the request.
#[derive(Debug)]
#[must_use = "dropping the guard releases the permit"]
pub struct AdmissionGuard<C: Deref<Target = Chain>> {
    chain: C,
    permit: Option<Permit>,
    admitted_at: Mono,
    is_reported: bool,
}

impl Chain {
    /// Creates a chain from its checks.
    #[must_use]
    pub fn new(mut parts: Parts) -> Chain {
        // Sharded because every thread increments this counter on every request.
        const SHARDS: u8 = 4;
        if let Some(limit) = parts.places.limit() {
            parts.rate = parts.rate.map(|rate| rate.colocate_with(limit));
        }
        Chain { parts, admitted: Counter::new(SHARDS), rejected: [0; 6].map(AtomicU64::new) }
    }

    /// Admits or rejects a request. Never blocks or allocates.
    ///
    /// # Errors
    /// The [`Rejection`] of the first check that fails, in the order given in the module docs.
    #[inline]
    pub fn admit(&self, request: &AdmissionRequest, now: Mono) -> Result<AdmissionGuard<&Chain>, Rejection> {
        Chain::admit_to(self, request, now)
    }

    /// Like [`Chain::admit`], but the guard holds any handle to the chain, such as an `Arc<Chain>`.
    #[inline]
    pub fn admit_to<C: Deref<Target = Chain>>(
        chain: C,
        request: &AdmissionRequest,
        now: Mono,
    ) -> Result<AdmissionGuard<C>, Rejection> {
        match chain.run_checks(request, now) {
            Ok(permit) => {
                chain.admitted.add();
                Ok(AdmissionGuard { chain, permit, admitted_at: now, is_reported: false })
            }
            Err(rejection) => {
                chain.rejected[rejection.index()].fetch_add(1, Ordering::Relaxed);
                Err(rejection)
            }
        }
    }

    #[inline]
    fn run_checks(&self, request: &AdmissionRequest, now: Mono) -> Result<Option<Permit>, Rejection> {
        if request.deadline.is_some_and(|deadline| deadline.is_past(now)) {
            return Err(Rejection::Expired);
        }
        if let Some(shedder) = &self.parts.shed {
            self.shed(shedder, request, now)?;
        }
        if let Some(limiter) = &self.parts.rate {
            limiter.check(now).map_err(|exhausted| Rejection::Limited(exhausted.retry_at))?;
        }
        self.parts.places.acquire().map_err(|full| Rejection::Full { max: full.max })?;
        let Some(breaker) = &self.parts.breaker else { return Ok(None) };
        match breaker.admit(now) {
            Ok(permit) => Ok(Some(permit)),
            Err(RetryAt(at)) => {
                self.parts.places.release();
                Err(Rejection::Open(at))
            }
        }
    }

    #[inline]
    fn shed(&self, shedder: &Shedder, request: &AdmissionRequest, now: Mono) -> Result<(), Rejection> {
        if request.reconnect {
            return shedder.reconnect(now).map_err(|exhausted| Rejection::Limited(exhausted.retry_at));
        }
        match shedder.decide_by(request.priority, request.who, || self.parts.places.ratio()) {
            Decision::Admit => Ok(()),
            Decision::Delay(_) if request.waited => Ok(()),
            Decision::Delay(wait) => Err(Rejection::Later(now + wait)),
            Decision::Reject => Err(Rejection::Shed),
        }
    }

    /// The chain's checks, for publishing load, holding the breaker open or reporting state.
    #[must_use]
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// Totals of admitted and rejected requests so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let rejected = std::array::from_fn(|i| self.rejected[i].load(Ordering::Relaxed));
        Counts { admitted: self.admitted.sum(), refused: rejected }
    }
}

impl ConcurrencyLimit {
    #[inline]
    fn limit(&self) -> Option<&Limit> {
        match self {
            Self::Unlimited => None,
            Self::Fixed(limit) => Some(limit),
            Self::Adaptive(adaptive) => Some(adaptive.limit()),
        }
    }

    #[inline]
    fn acquire(&self) -> Result<(), Full> {
        self.limit().map_or(Ok(()), Limit::acquire_raw)
    }

    #[inline]
    fn release(&self) {
        if let Some(limit) = self.limit() {
            limit.release();
        }
    }

    /// The fraction of permits in use, 0 to 1.
    #[must_use]
    #[inline]
    pub fn ratio(&self) -> f64 {
        self.limit().map_or(0.0, Limit::ratio)
    }
}

impl<C: Deref<Target = Chain>> AdmissionGuard<C> {
    /// Reports the request's outcome and releases its permits. Returns the breaker's state change, if any,
    /// for logging.
    #[inline]
    pub fn report(mut self, outcome: Outcome, now: Mono) -> Option<Transition> {
        self.finish(outcome, now)
    }

    #[inline]
    fn finish(&mut self, outcome: Outcome, now: Mono) -> Option<Transition> {
        self.is_reported = true;
        let Parts { places, breaker, .. } = &self.chain.parts;
        // Report before releasing: the limit only counts as saturated if this call is included.
        if let ConcurrencyLimit::Adaptive(adaptive) = places {
            adaptive.report(self.admitted_at, outcome, now);
        }
        places.release();
        let permit = self.permit.take()?;
        breaker.as_ref()?.report(permit, outcome, now)
    }
}

impl<C: Deref<Target = Chain>> Drop for AdmissionGuard<C> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_reported {
            // The time is irrelevant for an abandoned call.
            self.finish(Outcome::Abandoned, self.admitted_at);
        }
    }
}

#[doc(hidden)]
#[deprecated = "use `ConcurrencyLimit`"]
pub use self::ConcurrencyLimit as Places;

#[doc(hidden)]
#[deprecated = "use `AdmissionRequest`"]
pub type Ask = AdmissionRequest;

#[doc(hidden)]
#[deprecated = "use `Rejection`"]
pub use self::Rejection as Refusal;

#[doc(hidden)]
#[deprecated = "use `AdmissionGuard`"]
pub type Pass<C> = AdmissionGuard<C>;
