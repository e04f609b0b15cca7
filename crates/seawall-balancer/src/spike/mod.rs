//! Traffic spikes: raises the signal, and tightens the limits per client while one lasts.
//!
//! A spike alone rejects nothing. It may be a welcome crowd, and one address may be a whole office or a proxy
//! that is not listed as trusted. The tighter limits apply only while requests also pile up in the balancer,
//! which means that the backends have more than they can do: rejecting the heaviest clients then costs no
//! throughput, and keeps the permits for the others.

mod detector;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use seawall_net::admission::Admission;
use seawall_policy::rate::{self, Keyed};
use seawall_policy::{Mono, Wall};

use self::detector::{Detector, Reading};
use crate::admission::RouteRejection;
use crate::config::{self, Config, Route};
use crate::metrics::Metrics;

#[derive(Default)]
pub(crate) struct SpikeGuard {
    /// Requests since the last observation. Each worker adds its own count once a second.
    requests: AtomicU64,
    detector: Mutex<Option<Detector>>,
    /// All that a request reads outside a spike.
    is_active: AtomicBool,
    /// The limiter for routes without their own, which exists only during a spike.
    clients: ArcSwapOption<(rate::Policy, Keyed)>,
}

impl SpikeGuard {
    pub(crate) fn count(&self, requests: u64) {
        self.requests.fetch_add(requests, Ordering::Relaxed);
    }

    /// Updates the signal. Call it once a second. `seed` must be unknown to clients.
    pub(crate) fn observe(
        &self,
        config: &config::Spike,
        metrics: &Metrics,
        seed: u64,
        now: Mono,
        wall: Wall,
    ) {
        let mut detector = self.detector.lock();
        let requests = self.requests.swap(0, Ordering::Relaxed);
        let Reading { ratio, is_active } =
            detector.get_or_insert_with(|| Detector::new(now)).observe(requests, config.threshold, now, wall);
        let (ratio, policy) = (ratio.unwrap_or(0.0), is_active.then(|| config.rate_policy()));
        if self.clients.load().as_ref().map(|clients| &clients.0) != policy.as_ref() {
            self.clients.store(policy.map(|policy| Arc::new((policy.clone(), Keyed::new(&policy, seed)))));
        }
        metrics.spike_ratio.set(ratio);
        metrics.spike_active.set(is_active.into());
        match (self.is_active.swap(is_active, Ordering::Relaxed), is_active) {
            (false, true) => tracing::warn!(ratio, "traffic spike started, limits per client are tightened"),
            (true, false) => tracing::info!(ratio, "traffic spike ended"),
            _ => {}
        }
    }

    /// Applies the spike's limit to a request, and returns what it costs against the route's own `rate`.
    pub(crate) fn admit(
        &self,
        config: &Config,
        route: &Route,
        admission: &Admission,
        client: impl FnOnce() -> Option<u64>,
        now: Mono,
    ) -> Result<u32, RouteRejection> {
        if !self.is_active.load(Ordering::Relaxed) {
            return Ok(1);
        }
        let is_busy = admission.in_flight() as f64 >= config.spike.busy * config.main.in_flight_max as f64;
        // A limit that all clients share is not tightened: that would reject the light ones too.
        if let Some(own) = route.rate.as_ref().filter(|own| own.keys_max > 0) {
            // A cost above the burst could never be paid.
            return Ok(if is_busy { config.spike.route_rate_divisor.min(own.burst) } else { 1 });
        }
        // Charged even when not busy, so that a heavy client has no burst left once it matters.
        match self.clients.load().as_ref().zip(client()).map(|(clients, key)| clients.1.check(key, now)) {
            Some(Err(exhausted)) if is_busy => Err(RouteRejection::RateLimited(exhausted.retry_at)),
            _ => Ok(1),
        }
    }
}
