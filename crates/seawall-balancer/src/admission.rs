//! Per-route admission control: priority, concurrency limit (bulkhead) and per-client rate limit.
//!
//! ## Why each route has a bulkhead
//!
//! Without one, a service that responds in 10 s instead of 10 ms takes all of the port's permits, and
//! requests to healthy services are rejected. A request holds a call permit until it ends or becomes a stream,
//! and a connection permit until it ends.

use seawall_policy::Mono;
use seawall_policy::inflight::{self, Bulkhead, OwnedPermit};
use seawall_policy::priority::Priority;
use seawall_policy::rate::{self, Exhausted};

use crate::config::Route;
use crate::shared_rate::SharedRate;

/// Admission state of one route. It survives table rebuilds, so an unrelated change does not reset the
/// limits.
#[derive(Debug)]
pub struct RouteAdmission {
    policies: (Option<inflight::Policy>, Option<rate::Policy>),
    pub priority: Priority,
    bulkhead: Option<Bulkhead>,
    pub(crate) rate: Option<SharedRate>,
}

/// A call permit and a connection permit.
pub type RoutePermits = (OwnedPermit, OwnedPermit);

/// Why a request was not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteRejection {
    /// The client exceeded its rate limit and may retry at this time.
    RateLimited(Mono),
    Full,
}

impl RouteAdmission {
    /// Creates the limits that `route` configures. `seed` must be unknown to clients.
    #[must_use]
    pub fn new(route: &Route, seed: u64) -> RouteAdmission {
        RouteAdmission {
            policies: (route.bulkhead.clone(), route.rate.clone()),
            priority: route.priority,
            bulkhead: route.bulkhead.as_ref().map(Bulkhead::new),
            rate: route.rate.as_ref().map(|rate| SharedRate::new(rate, seed)),
        }
    }

    /// Whether `route` still configures these limits and this priority.
    #[must_use]
    pub fn matches_config(&self, route: &Route) -> bool {
        self.priority == route.priority && self.policies.0 == route.bulkhead && self.policies.1 == route.rate
    }

    /// Admits a request, and returns the bulkhead's permits. `client` gives the rate limit's key, or `None` for
    /// an exempt client.
    pub fn admit(
        &self,
        client: impl FnOnce() -> Option<u64>,
        now: Mono,
    ) -> Result<Option<RoutePermits>, RouteRejection> {
        self.admit_weighted(client, 1, now)
    }

    /// Like [`RouteAdmission::admit`], for a request that counts `cost` times against the rate limit.
    pub fn admit_weighted(
        &self,
        client: impl FnOnce() -> Option<u64>,
        cost: u32,
        now: Mono,
    ) -> Result<Option<RoutePermits>, RouteRejection> {
        if let Some(rate) = &self.rate
            && let Some(client) = client()
        {
            rate.check_n(client, cost, now)
                .map_err(|Exhausted { retry_at }| RouteRejection::RateLimited(retry_at))?;
        }
        let Some(bulkhead) = &self.bulkhead else { return Ok(None) };
        let permits = bulkhead
            .calls()
            .try_acquire_owned()
            .and_then(|call| Ok((call, bulkhead.connections().try_acquire_owned()?)));
        permits.map(Some).map_err(|_| RouteRejection::Full)
    }
}
