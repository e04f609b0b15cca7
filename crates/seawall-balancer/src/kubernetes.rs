//! The client for pools that follow a Kubernetes Service. It exists only while a pool needs it.

use std::sync::Arc;

use seawall_cluster::kubernetes::{self, Access, Api, ApiError, PREFIX, Service};
use seawall_cluster::{Freshness, Snapshot};
use seawall_net::host::Host;
use tokio::sync::watch;

use crate::config::Config;
use crate::pool::Pool;

/// Whether `pool` has pods that the API server no longer confirms. The next rollout would then leave it without any.
pub(crate) fn is_outdated(pool: &Pool) -> bool {
    matches!(pool.freshness, Freshness::Cached { .. })
        && pool.settings.own.service.as_ref().is_some_and(|service| service.starts_with(PREFIX))
}

#[derive(Clone, Default)]
pub(crate) struct Kubernetes {
    pub(crate) access: Access,
    api: Option<Arc<Api>>,
}

impl Kubernetes {
    /// The client for `config`, which is this one unless its settings have changed.
    pub(crate) fn configured(&self, config: &Config, host: &Host) -> Result<Kubernetes, ApiError> {
        if !config.services().iter().any(|service| service.starts_with(PREFIX)) {
            return Ok(Kubernetes::default());
        }

        let access = config.kubernetes.clone().unwrap_or_default();
        let api = match &self.api {
            Some(api) if access == self.access => api.clone(),
            _ => Arc::new(Api::new(&access, "", host)?),
        };
        Ok(Kubernetes { access, api: Some(api) })
    }

    /// `None` for a service in the registry.
    pub(crate) fn watch(&self, service: &str) -> Option<watch::Receiver<Snapshot>> {
        Some(kubernetes::watch(self.api.clone()?, Service::parse_prefixed(service)?))
    }
}
