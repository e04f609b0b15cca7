//! The catalog as DNS and prepared queries read it: from this process's state, or from another registry.

use std::net::IpAddr;

use async_trait::async_trait;

use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared};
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

    /// Executes a prepared query by id or name. `None` if there is no such query.
    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError>;

    /// The other datacenters, nearest first.
    fn other_datacenters(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What an address belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Node(String),
    Service(String),
}

impl Registry {
    async fn prepare_lookup(&self, datacenter: &str) -> Result<(), LookupError> {
        if !datacenter.is_empty() && !datacenter.eq_ignore_ascii_case(&self.me.datacenter) {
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

    async fn owner(&self, _address: IpAddr) -> Result<Option<Owner>, LookupError> {
        Ok(None)
    }

    async fn execute(&self, _datacenter: &str, _query: &str) -> Result<Option<Execution>, LookupError> {
        Ok(None)
    }
}
