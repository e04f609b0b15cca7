//! Makes the limits hold across processes. A user's buckets live at its *coordinator*, the owner of the user's range.
//!
//! Other processes ask the coordinator, in [batches](super::calls). A small bucket is charged request by request, so
//! its headers are exact. From a large one a process leases a chunk, and needs no call until that is used up. While the
//! coordinator is silent, each process applies the limits on its own.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::routing::post;
use axum::{Json, Router};
use http::StatusCode;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use seawall_cluster::ownership::{Member, Ownership, Range};
use seawall_net::host::Host;
use seawall_net::telemetry::Counter;
use seawall_policy::{Clock, Mono};
use serde::{Deserialize, Serialize};

use super::calls::{BYTES_MAX, Calls};
use super::{Bucket, KEYS_MAX, RateLimitStatus, RateLimited, RateLimiters, Rates, key};
use crate::id::Id;
use crate::storage::hk_user;

pub(super) const PATH: &str = "/-/owner/rates";
/// Unused permits of a chunk are lost after this long. Shorter, and a client that sends a request a second through each
/// process would need a call for every one.
const LEASE_TIME: Duration = Duration::from_secs(5);
const IDENTIFY_WINDOW: Duration = Duration::from_secs(5);

/// What a process asks a coordinator for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Charge {
    Request { bucket: Bucket, token: u64, major: Option<Id> },
    Identify { user: Id },
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    /// The status after all the permits, of which `spare` are for later requests.
    Granted {
        status: RateLimitStatus,
        spare: u32,
    },
    Limited(RateLimited),
    Identify(bool),
}

#[derive(Clone, Copy)]
struct Lease {
    status: RateLimitStatus,
    spare: u32,
    granted_at: Mono,
}

/// The rate limits of REST requests and of IDENTIFY.
pub(crate) struct ClusterLimits {
    pub(in crate::api) local: RateLimiters,
    identify_max: u32,
    /// For each user, the start of the current window and the IDENTIFYs in it.
    identifies: Mutex<Cache<Id, (Mono, u32)>>,
    leases: Mutex<Cache<u64, Lease>>,
    ownership: Ownership,
    calls: Calls,
    clock: Arc<dyn Clock>,
    fallbacks: Counter,
}

impl ClusterLimits {
    pub(in crate::api) fn new(
        rates: &Rates,
        identify_max: u32,
        ownership: &Ownership,
        host: &Host,
    ) -> Arc<ClusterLimits> {
        let help = "Rate limit checks made by this process alone, because the coordinator did not respond";
        Arc::new(ClusterLimits {
            local: RateLimiters::new(rates, host.seed),
            identify_max,
            identifies: Mutex::new(Cache::new(KEYS_MAX as usize)),
            leases: Mutex::new(Cache::new(KEYS_MAX as usize)),
            ownership: ownership.clone(),
            calls: Calls::start(ownership.clone(), host),
            clock: host.clock.clone(),
            fallbacks: host.metrics.counter("rate_limit_fallbacks", help),
        })
    }

    /// Admits a request with a token of `user`, or returns when to retry. `major` is its channel or guild.
    pub(in crate::api) async fn admit(
        &self,
        bucket: Bucket,
        (user, token): (Id, u64),
        major: Option<Id>,
    ) -> Result<RateLimitStatus, RateLimited> {
        let count_here = || self.local.admit(bucket, token, major, self.clock.now());
        let Some(coordinator) = self.coordinator(user) else { return count_here() };
        // A read is served within the region, and must not wait for another.
        let is_distant = !self.ownership.round_trip_allowance(&coordinator).is_zero();
        if bucket == Bucket::Reads && is_distant {
            return count_here();
        }

        // Admitted requests are also counted here, so that a silent coordinator does not bring a new burst.
        let lease_key = key(token, major).wrapping_add(bucket as u64);
        if let Some(status) = self.take_leased(lease_key) {
            _ = count_here();
            return Ok(status);
        }
        match self.calls.ask(coordinator, Charge::Request { bucket, token, major }).await {
            Some(Verdict::Granted { status, spare }) => {
                _ = count_here();
                if spare > 0 {
                    self.add_lease(lease_key, Lease { status, spare, granted_at: self.clock.now() });
                }
                Ok(self.local.before_last(status, spare))
            }
            Some(Verdict::Limited(limited)) => Err(limited),
            Some(Verdict::Identify(_)) | None => {
                self.fallbacks.inc();
                count_here()
            }
        }
    }

    /// Counts an IDENTIFY and returns whether it is allowed. The gateway applies the limit of its own process first.
    pub(crate) async fn allow_identify(&self, user: Id) -> bool {
        let Some(coordinator) = self.coordinator(user) else { return self.count_identify(user) };
        let verdict = self.calls.ask(coordinator, Charge::Identify { user }).await;
        if verdict.is_none() {
            self.fallbacks.inc();
        }
        !matches!(verdict, Some(Verdict::Identify(false)))
    }

    /// The user's coordinator, if that is another process that can be one.
    fn coordinator(&self, user: Id) -> Option<Arc<Member>> {
        let view = self.ownership.view();
        view.remote_owner(Range::of(hk_user(user))).filter(|owner| !owner.is_single_leader()).cloned()
    }

    fn take_leased(&self, key: u64) -> Option<RateLimitStatus> {
        let leases = self.leases.lock();
        let mut lease = leases.get(&key)?;
        let age = self.clock.now().since(lease.granted_at);
        lease.spare = lease.spare.checked_sub(1).filter(|_| age < LEASE_TIME)?;
        leases.insert(key, lease);
        let status = self.local.before_last(lease.status, lease.spare);
        Some(RateLimitStatus { reset_after: status.reset_after.saturating_sub(age), ..status })
    }

    /// Concurrent requests may each have been granted a chunk.
    fn add_lease(&self, key: u64, mut lease: Lease) {
        let leases = self.leases.lock();
        let current = leases.get(&key).filter(|old| lease.granted_at.since(old.granted_at) < LEASE_TIME);
        lease.spare = (lease.spare + current.map_or(0, |old| old.spare)).min(lease.status.limit / 2);
        leases.insert(key, lease);
    }

    fn count_identify(&self, user: Id) -> bool {
        let (identifies, now) = (self.identifies.lock(), self.clock.now());
        let current = identifies.get(&user).filter(|(since, _)| now.since(*since) < IDENTIFY_WINDOW);
        let (since, count) = current.unwrap_or((now, 0));
        identifies.insert(user, (since, count.saturating_add(1)));
        count < self.identify_max
    }

    fn decide(&self, charge: Charge) -> Verdict {
        match charge {
            Charge::Identify { user } => Verdict::Identify(self.count_identify(user)),
            Charge::Request { bucket, token, major } => {
                let granted = self.local.lease(bucket, token, major, self.clock.now());
                granted.map_or_else(Verdict::Limited, |(status, spare)| Verdict::Granted { status, spare })
            }
        }
    }

    /// The coordinator's endpoint, which needs this process's key.
    pub(in crate::api) fn routes(self: &Arc<ClusterLimits>) -> Router {
        let router = Router::new().route(PATH, post(handle_charges)).layer(DefaultBodyLimit::max(BYTES_MAX));
        self.ownership.protect(router.with_state(self.clone()))
    }
}

/// Does not check that the ranges are this process's: the views agree within moments, and any count is better than none.
async fn handle_charges(
    State(limits): State<Arc<ClusterLimits>>,
    body: Bytes,
) -> Result<Json<Vec<Verdict>>, StatusCode> {
    let charges: Vec<Charge> = serde_json::from_slice(&body).map_err(|_| StatusCode::BAD_REQUEST)?;
    Ok(Json(charges.into_iter().map(|charge| limits.decide(charge)).collect()))
}
