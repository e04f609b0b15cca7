//! Rate limits that hold approximately across balancers.
//!
//! Each balancer decides alone, and tells its `rate_peers` ten times a second what it has admitted. They charge that to
//! their own limiters, as a debt if need be, so what a client gains between two reports it loses afterwards. A central
//! counter would be exact, but every request would wait for it and fail with it. Dividing the rate by the number of
//! balancers would starve a client that reaches only one, as with anycast.

mod limiter;
mod report;
mod sender;

use std::sync::Arc;

use axum::Router;
use seawall_net::host::{Fault, Host};
use seawall_net::random;

pub(crate) use self::limiter::{PEERS_MAX, SharedRate};
use self::sender::Sender;
use crate::exchange::Balancer;

/// Starts reporting to the peers. Returns the admin route that receives their reports.
pub(crate) fn start(balancer: Arc<Balancer>, host: &Host) -> Result<Router, Fault> {
    let id = u64::from_le_bytes(random::bytes()?);
    host.tasks.critical("balancer-rates", Arc::new(Sender::new(host)).run(balancer.clone(), id));
    Ok(report::router(balancer, host.clock.clone(), id))
}
