//! The catalog as DNS and prepared queries read it: from this process's state, or from another registry.

use std::net::IpAddr;

use async_trait::async_trait;

pub use crate::addresses::Owner;
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared, Status, Topic};
use crate::service::Registry;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    #[error("No path to datacenter")]
    UnknownDatacenter,
    /// The result is unknown, which must not be reported as empty.
    #[error("{0}")]
    Unavailable(String),
}

/// The result of a prepared query.
#[derive(Debug, Clone)]
pub struct Execution {
    pub service: String,
    /// The datacenter that had the instances.
    pub datacenter: String,
    pub instances: Vec<InstanceView>,
    /// The query's `DNS.TTL` as it was written; empty if it has none.
    pub dns_ttl: String,
    /// How many other datacenters were tried.
    pub failovers: u32,
}

/// Reads that accept stale data. An empty `datacenter` means the local one.
#[async_trait]
pub trait Lookup: Send + Sync {
    /// All instances of a service, whatever their health.
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError>;

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError>;

    /// The name of a local node with this address, or else of a service.
    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError>;

    /// Executes a prepared query by id or name. `None` if there is no such query. DNS keeps the order of the
    /// instances, so it must be new on every call.
    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError>;

    /// A number that changes whenever the result of [`Lookup::instances`] does. While it stays the same, DNS reuses
    /// its records and does not call `instances`. `None` if that cannot be known at once.
    fn service_index(&self, _datacenter: &str, _service: &str) -> Option<u64> {
        None
    }

    /// The other datacenters, nearest first.
    fn other_datacenters(&self) -> Vec<String> {
        Vec::new()
    }
}

impl InstanceView {
    /// The service's address, or else its node's.
    pub(crate) fn address(&self) -> &str {
        if self.service.address.is_empty() { &self.node.address } else { &self.service.address }
    }
}

/// Keeps the instances that clients should be sent to. Stale ones stay only if there is no other.
pub(crate) fn retain_usable(
    instances: &mut Vec<InstanceView>,
    only_passing: bool,
    ignored_checks: &[String],
) {
    let worst = if only_passing { Status::Passing } else { Status::Warning };
    instances.retain(|instance| {
        instance.checks.iter().all(|check| check.status <= worst || ignored_checks.contains(&check.id))
    });
    if !instances.iter().all(InstanceView::is_stale) {
        instances.retain(|instance| !instance.is_stale());
    }
}

impl Registry {
    fn is_local(&self, datacenter: &str) -> bool {
        datacenter.is_empty() || datacenter.eq_ignore_ascii_case(&self.me.datacenter)
    }

    pub(crate) async fn prepare_lookup(&self, datacenter: &str) -> Result<(), LookupError> {
        if !self.is_local(datacenter) {
            return Err(LookupError::UnknownDatacenter);
        }
        if self.can_serve_stale() {
            return Ok(());
        }
        self.catch_up_briefly().await.map_err(|_| LookupError::Unavailable("No cluster leader".to_owned()))
    }
}

#[async_trait]
impl Lookup for Registry {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        self.prepare_lookup(datacenter).await?;
        Ok(self.catalog.machine().instances_of(service).collect())
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError> {
        self.prepare_lookup(datacenter).await?;
        Ok(self.catalog.machine().node_ignoring_case(name).cloned())
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        let index = || self.index_of(&Topic::Service(service.to_owned())).0;
        (self.is_local(datacenter) && self.can_serve_stale()).then(index)
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        self.prepare_lookup("").await?;
        Ok(self.catalog.addresses.owner(&self.catalog, address))
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        self.prepare_lookup(datacenter).await?;
        self.execute_with(query, self).await
    }
}
