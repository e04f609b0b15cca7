//! Admission control for all requests on a port.
//!
//! Both the fast path and the router are checked here, before any further parsing, so that a rejection costs
//! almost nothing. A [`Chain`] makes the decision; this module turns its rejections into responses and
//! metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;
use seawall_policy::admission::{
    AdmissionGuard, AdmissionRequest, Chain, ConcurrencyLimit, Parts, Rejection,
};
use seawall_policy::inflight::Limit;
use seawall_policy::priority::Priority;
use seawall_policy::shed::{self, Decision, Load, Shedder};
use seawall_policy::{Mono, Wall};

use crate::problem::Problem;
use crate::telemetry::{Counter, Gauge, Scope};

/// `Retry-After` for a rejected client. Clients add their own jitter.
const RETRY_AFTER_SECONDS: u32 = 1;

/// A concurrency permit for one in-flight request, released on drop.
pub type AdmissionPermit = AdmissionGuard<Arc<Chain>>;

/// Admits or rejects requests.
pub struct Admission {
    chain: Arc<Chain>,
    rejected: [Counter; Rejection::NAMES.len()],
    load: Gauge<f64, AtomicU64>,
    /// Wait time in queues outside the runtime, in nanoseconds.
    external_wait: AtomicU64,
    /// How busy the threads outside the runtime are, as the bits of an `f64`.
    external_use: AtomicU64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

impl Admission {
    /// Allows at most `in_flight_max` concurrent requests, regardless of priority.
    #[must_use]
    pub fn new(in_flight_max: usize, metrics: &Scope) -> Arc<Admission> {
        let permits = ConcurrencyLimit::Fixed(Limit::new(in_flight_max));
        Admission::from_parts(Parts { places: permits, ..Parts::default() }, metrics)
    }

    /// Allows at most `in_flight_max` concurrent requests, and sheds lower priorities first under load.
    #[must_use]
    pub fn shedding(in_flight_max: usize, policy: shed::Policy, metrics: &Scope) -> Arc<Admission> {
        let permits = ConcurrencyLimit::Fixed(Limit::new(in_flight_max));
        let shed = Some(Shedder::new(policy));
        Admission::from_parts(Parts { shed, places: permits, ..Parts::default() }, metrics)
    }

    fn from_parts(parts: Parts, metrics: &Scope) -> Arc<Admission> {
        let rejected = metrics
            .counters::<ReasonLabel>("requests_refused", "Requests rejected by admission control, by reason");
        Arc::new(Admission {
            chain: Arc::new(Chain::new(parts)),
            rejected: Rejection::NAMES.map(|reason| rejected.get_or_create(&ReasonLabel { reason }).clone()),
            load: metrics.metric(
                "load_ratio",
                "Load used for shedding decisions; 1 is full capacity",
                Gauge::default,
            ),
            external_wait: AtomicU64::new(0),
            external_use: AtomicU64::new(0),
        })
    }

    /// Tries to admit a request at `now`.
    ///
    /// # Errors
    /// The reason for rejection; [`Admission::reject`] turns it into a response. After [`Rejection::Later`]
    /// the caller may wait and try again with [`AdmissionRequest::waited`].
    pub fn admit(&self, request: &AdmissionRequest, now: Mono) -> Result<AdmissionPermit, Rejection> {
        Chain::admit_to(Arc::clone(&self.chain), request, now)
    }

    /// Counts a rejection and builds its response: 503 with `Retry-After`, 429 above a rate limit, 504 past
    /// the deadline.
    #[must_use]
    pub fn reject(&self, rejection: Rejection, now: Mono) -> Problem {
        self.rejected[rejection.index()].inc();
        let problem = match rejection {
            Rejection::Expired => Problem::deadline_exceeded("deadline exceeded before the request started"),
            Rejection::Limited(_) => Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "rate_limited",
                "too many requests; try again shortly",
            ),
            Rejection::Shed | Rejection::Later(_) => Problem::overloaded(
                "the server is overloaded and is shedding requests of this priority; try again shortly",
            )
            .with_code("shed"),
            Rejection::Full { .. } => {
                Problem::overloaded("too many requests are in flight; try again shortly")
            }
            Rejection::Open(_) => {
                Problem::unavailable("a required dependency is unavailable; try again shortly")
            }
        };
        match (rejection, rejection.retry_at()) {
            (Rejection::Expired, _) => problem,
            (_, Some(at)) => problem.retry_in(at.since(now)),
            (_, None) => problem.retry_after(RETRY_AFTER_SECONDS),
        }
    }

    /// Reports the process's load to the shedder. In-flight requests are counted separately.
    pub fn observe(&self, load: Load, wall: Wall) {
        if let Some(shedder) = &self.chain.parts().shed {
            let external_wait = Duration::from_nanos(self.external_wait.load(Ordering::Relaxed));
            let load = Load { queue_wait: load.queue_wait.max(external_wait), ..load };
            shedder.observe(load, wall);
            self.load.set(shedder.load(self.chain.parts().places.ratio()));
        }
    }

    /// Reports the wait in queues that [`Load::queue_wait`] does not cover. Later observations use the larger
    /// of the two.
    pub fn observe_external_wait(&self, wait: Duration) {
        self.external_wait.store(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn observe_external_use(&self, share: f64) {
        self.external_use.store(share.to_bits(), Ordering::Relaxed);
    }

    pub(crate) fn external_use(&self) -> f64 {
        f64::from_bits(self.external_use.load(Ordering::Relaxed))
    }

    /// The current load ratio, or `None` if shedding is off.
    #[must_use]
    pub fn load(&self) -> Option<f64> {
        let parts = self.chain.parts();
        parts.shed.as_ref().map(|shedder| shedder.load(parts.places.ratio()))
    }

    /// The shedding decision for work that is not a request and holds no permit, such as an outgoing event.
    #[must_use]
    pub fn decide(&self, priority: Priority) -> Decision {
        let parts = self.chain.parts();
        match &parts.shed {
            Some(shedder) => shedder.decide(priority, None, parts.places.ratio()),
            None => Decision::Admit,
        }
    }

    /// Whether shedding is on, in which case the load must be reported.
    #[must_use]
    pub fn is_shedding(&self) -> bool {
        self.chain.parts().shed.is_some()
    }

    /// Number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        match &self.chain.parts().places {
            ConcurrencyLimit::Fixed(limit) => limit.in_flight(),
            ConcurrencyLimit::Unlimited | ConcurrencyLimit::Adaptive(_) => 0,
        }
    }
}

/// A request's permit, stored in its extensions. A handler that is about to wait a long time under another
/// limit (a watcher, for example) releases it early.
#[derive(Clone)]
pub struct Admitted(Arc<Mutex<Option<AdmissionPermit>>>);

impl Admitted {
    pub(crate) fn new(permit: AdmissionPermit) -> Admitted {
        Admitted(Arc::new(Mutex::new(Some(permit))))
    }

    pub(crate) fn is_released(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Releases the permit now.
    pub fn release(&self) {
        drop(self.0.lock().unwrap_or_else(PoisonError::into_inner).take());
    }
}

#[doc(hidden)]
#[deprecated = "use `AdmissionPermit`"]
pub type Place = AdmissionPermit;
