//! Service discovery and coordination for Seawall's systems and for programs that run beside them.
//!
//! Start at [`discovery`], which lists a service's instances and defines the fallback when the registry is
//! unreachable. [`pool`] picks an instance to call, [`ownership`] spreads a system's keys over its processes
//! and forwards requests to their owners, and [`shards`] records which database holds each shard. [`relay`] keeps
//! a port serving while its system reopens the shards. [`Deps`] is the argument of a system's `start`.

#![warn(missing_docs)]

mod compat;
#[doc(hidden)]
pub mod descriptor;
pub mod discovery;
#[doc(hidden)]
pub mod facts;
pub mod kubernetes;
pub mod lease;
pub mod ownership;
pub mod peers;
pub mod pool;
pub mod registry;
pub mod relay;
pub mod shards;
pub mod tokens;
#[doc(hidden)]
pub mod user_tables;

use std::sync::Arc;

use seawall_net::host::Host;
use tokio::sync::watch;

pub use discovery::{Discovery, Freshness, Instance, Registration, Settings, Snapshot};

/// The header that marks a response that may not reflect the latest writes.
pub const STALE: http::HeaderName = http::HeaderName::from_static("seawall-stale");
/// The header that marks a failure after which neither a balancer nor a [`relay`] may repeat the request.
pub const NO_RETRY: &str = "x-seawall-no-retry";
/// The request header by which links recognises the attempts of one client request: 32 random hexadecimal digits,
/// set by the balancer.
pub const VISIT_ID: &str = "x-seawall-visit-id";

/// The dependencies of a system, created at each start.
pub struct Deps<C> {
    /// Clock, sockets, metrics, tasks.
    pub host: Host,
    /// The store, owned by the process.
    pub files: seawall_store::Files,
    /// Service discovery settings.
    pub discovery: Settings,
    /// The system's configuration and its live updates, already validated.
    pub config: watch::Receiver<Arc<C>>,
}
