//! What Eureka's API needs from a gossip node or a Raft server.

use async_trait::async_trait;
use http::StatusCode;
use parking_lot::MappedMutexGuard;
use seawall_net::access::Grant;

use super::instance::Instance;
use super::listing::Listing;
use crate::api::error::ApiError;
use crate::gossip::claim::Key;

pub(crate) type Result<T> = std::result::Result<T, ApiError>;

/// Computes the new record from the stored one. It may be called several times.
pub(crate) type Edit<'a> = dyn Fn(Option<Instance>) -> Result<Instance> + Send + Sync + 'a;

/// Each `id` is a service id. A write checks that the caller may change the service that has this id now.
#[async_trait]
pub(crate) trait Store: Send + Sync {
    /// Fails while this process does not have the catalog, because an empty listing would empty the clients' caches.
    async fn require_catalog(&self) -> Result<()>;

    fn listing(&self) -> MappedMutexGuard<'_, Listing>;

    /// Writes a record, and starts its lease again.
    async fn update(&self, id: &str, grant: &Grant, edit: &Edit<'_>) -> Result<()>;

    /// Renews the lease and returns the record.
    async fn renew(&self, id: &str, grant: &Grant) -> Result<Instance>;

    /// `listed` is the instance's key in the listing, which also has the services of Consul's API.
    async fn cancel(&self, id: &str, listed: Option<&Key>, grant: &Grant) -> Result<()>;
}

pub(crate) fn not_found() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "")
}

pub(super) fn registered_elsewhere() -> ApiError {
    ApiError::bad_request("This instance was registered through Consul's API; change it there")
}
