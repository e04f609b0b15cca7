//! Consul's HTTP API: parse, execute, encode.
//!
//! [`mod@parse`] turns a request into a [`call::Call`] without reading any state, `access` checks it against the token,
//! `execute` and `reads` run it on the [`Registry`], and [`encode`] writes Consul's JSON. `dispatch` connects them.
//! Reads that need no waiting take the fast path (`Exchange`); everything else goes through the router.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use http::request::Parts;
use seawall_net::access::Grant;
use seawall_net::exchange::InlineResponse;
use seawall_policy::inflight::Limit;

mod access;
mod acl;
mod agent;
mod autopilot;
pub mod bodies;
pub mod call;
mod check_bodies;
pub(crate) mod cluster;
mod compression;
mod deliveries;
mod dispatch;
mod embedded;
pub mod encode;
mod entries;
pub mod error;
mod events;
mod execute;
pub mod fields;
mod front;
mod go_duration;
pub mod limits;
pub mod options;
pub mod parse;
mod paths;
pub mod prepared;
mod probe_bodies;
pub mod query;
mod reads;
pub(crate) mod response;
pub mod response_cache;
pub mod route;
pub mod session;
mod snapshot;
mod stats;
pub(crate) mod storable;
pub mod tools;
pub mod transaction;

pub(crate) use access::{check_not_narrowed, retain_instances, retain_members};
pub use acl::Acls;
pub(crate) use acl::{KEY_DIR as ACL_KEY_DIR, Primary};
use error::ApiError;
use options::ParseOptions;
use response_cache::ResponseCache;

use crate::eureka::api::Eureka;
use crate::service::Registry;

/// Concurrent snapshot downloads and restores. Each is held in memory and may be 1 GiB.
const BACKUPS_MAX: usize = 1;
/// Longer than the default wait of a blocking query, so that a watched response stays cached.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Handles the requests that this process's own registry does not: an agent's for the servers, and a server's for
/// another datacenter.
#[async_trait]
pub trait Delegate: Send + Sync {
    /// Whether the request is for [`Delegate::handle`]. Called for every request, so it must be cheap.
    fn takes(&self, method: &Method, path: &str, query: &str) -> bool;

    /// The level of the caller's token has been checked, but not its prefixes. A request that waits must release the
    /// [`Admitted`](seawall_net::admission::Admitted) in the extensions of `head`.
    async fn handle(&self, head: &Parts, body: Vec<u8>, grant: &Grant) -> Result<InlineResponse, ApiError>;

    /// What prepared queries are executed through, if that is not the registry. DNS must use the same.
    fn lookup(&self) -> Option<&dyn crate::lookup::Lookup> {
        None
    }

    /// What serves `/v1/acl`. Only a server in Raft mode has it.
    fn acls(&self) -> Option<&Acls> {
        None
    }

    /// Sees each successful response under `/v1/agent` before it is sent.
    async fn finish(&self, _head: &Parts, _response: &mut InlineResponse) {}
}

/// The HTTP handler and the state shared by all requests.
pub struct Api {
    registry: Arc<Registry>,
    options: ParseOptions,
    delegate: Option<Arc<dyn Delegate>>,
    /// A gossip node has its own, and an agent none.
    eureka: Option<Eureka>,
    responses: ResponseCache,
    compressor: compression::Compressor,
    /// Limits concurrent snapshot downloads and restores.
    backups: Limit,
    deliveries: deliveries::Deliveries,
}

/// Lists the hashes in this process's token file, so that `seawall token` can revoke them for the whole cluster.
pub(crate) const LOCAL_TOKENS: &str = "/-/tokens";

impl Api {
    pub fn new(
        registry: Arc<Registry>,
        options: ParseOptions,
        delegate: Option<Arc<dyn Delegate>>,
    ) -> Arc<Api> {
        let api = Arc::new(Api {
            eureka: registry.is_server.then(|| Eureka::of_server(&registry)),
            registry,
            options,
            delegate,
            responses: ResponseCache::default(),
            compressor: compression::Compressor::default(),
            backups: Limit::new(BACKUPS_MAX),
            deliveries: deliveries::Deliveries::default(),
        });
        api.start_sweeping();
        api
    }

    fn start_sweeping(self: &Arc<Api>) {
        let (api, tasks) = (Arc::downgrade(self), self.registry.tasks.clone());
        self.registry.tasks.critical("registry cache sweep", async move {
            while tasks.sleep(SWEEP_INTERVAL).await
                && let Some(api) = api.upgrade()
            {
                api.responses.sweep();
                // Second, to drop the bodies of those responses too.
                api.compressor.sweep();
            }
        });
    }
}
