//! The catalog of all datacenters, for DNS and prepared queries.
//!
//! A result from another datacenter is reused until the summary reports a change, so a steady service costs no round
//! trip per query.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quick_cache::sync::Cache;
use tokio::sync::Mutex;

use super::Federation;
use super::link::{Link, body};
use crate::addresses::Owner;
use crate::decode;
use crate::lookup::{Execution, Lookup, LookupError};
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared, Status};
use crate::result::worst_status;

/// Leaves time for another datacenter before a DNS query fails.
const TIMEOUT: Duration = Duration::from_millis(2_500);
/// The summary does not report changes to a node, so every result is also fetched again after this long.
const REUSE_MAX: Duration = Duration::from_secs(10);
/// Nothing reports a change to a prepared query's result.
const EXECUTION_REUSE_MAX: Duration = Duration::from_secs(1);
/// Results of each kind that are kept for one datacenter.
const RESULTS_MAX: usize = 4_096;

/// A result with the version that it is valid for. Concurrent look-ups wait for one request.
type Slot<T> = Arc<Mutex<Option<(u64, T)>>>;

pub(super) struct ResultCache {
    instances: Cache<String, Slot<Vec<InstanceView>>>,
    nodes: Cache<String, Slot<Option<Shared<Node>>>>,
    executions: Cache<String, Slot<Option<Execution>>>,
}

impl Default for ResultCache {
    fn default() -> ResultCache {
        let (instances, nodes) = (Cache::new(RESULTS_MAX), Cache::new(RESULTS_MAX));
        ResultCache { instances, nodes, executions: Cache::new(RESULTS_MAX) }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn encode(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

impl Link {
    /// The number of the current period of this length.
    fn period(&self, length: Duration) -> u64 {
        self.clock.now().0 / length.as_nanos() as u64
    }

    fn version(&self, service: &str) -> u64 {
        hash((self.revision(service), self.period(REUSE_MAX)))
    }

    pub(super) fn require_up(&self) -> Result<(), LookupError> {
        if self.is_up() { Ok(()) } else { Err(self.unavailable("it has no current summary")) }
    }

    fn unavailable(&self, reason: &str) -> LookupError {
        LookupError::Unavailable(format!("datacenter {} is unavailable: {reason}", self.name))
    }

    async fn instances(&self, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let (version, is_listed) = (self.version(service), self.has(service, Status::Critical));
        if !is_listed {
            return self.require_up().map(|()| Vec::new());
        }
        let path = format!("/v1/health/service/{}", encode(&service.to_ascii_lowercase()));
        self.fetch(&self.results.instances, path, version, |response| decode::instances(body(response)?))
            .await
    }

    /// The read is not stale, so its result is at least as new as the summary that `version` is from.
    async fn fetch<T: Clone>(
        &self,
        cache: &Cache<String, Slot<T>>,
        path: String,
        version: u64,
        decode: fn(&Response<Bytes>) -> Result<T, String>,
    ) -> Result<T, LookupError> {
        self.require_up()?;
        let Ok(slot) = cache.get_or_insert_with(&path, || Ok::<_, std::convert::Infallible>(Slot::default()));
        let fetch = async {
            let mut slot = slot.lock().await;
            if let Some((_, result)) = slot.as_ref().filter(|(cached, _)| *cached == version) {
                return Ok(result.clone());
            }
            let (registries, target) = (self.registries(), format!("{path}?dc={}", self.name));
            let response = self.call(&registries, Method::GET, &target, Bytes::new(), TIMEOUT).await;
            let result = decode(&response.map_err(|error| error.message)?)?;
            Ok(slot.insert((version, result)).1.clone())
        };
        let result =
            tokio::time::timeout(TIMEOUT, fetch).await.unwrap_or_else(|_| Err("timed out".to_owned()));
        result.map_err(|reason| self.unavailable(&reason))
    }
}

#[async_trait]
impl Lookup for Federation {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        match self.link(datacenter) {
            Some(link) => link.instances(service).await,
            None => self.registry.instances(datacenter, service).await,
        }
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError> {
        let Some(link) = self.link(datacenter) else { return self.registry.node(datacenter, name).await };
        let path = format!("/v1/catalog/node/{}", encode(&name.to_ascii_lowercase()));
        let decode = |response: &_| Ok(decode::node(body(response)?)?.map(|(node, _)| Shared::new(node)));
        link.fetch(&link.results.nodes, path, link.period(REUSE_MAX), decode).await
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        self.registry.owner(address).await
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        let link = match self.link(datacenter) {
            Some(link) => link,
            None if self.is_local(datacenter) => return self.registry.execute_with(query, self).await,
            None => return Err(LookupError::UnknownDatacenter),
        };
        let decode = |response: &Response<Bytes>| match response.status() {
            StatusCode::NOT_FOUND => Ok(None),
            _ => decode::execution(body(response)?).map(Some),
        };
        let path = format!("/v1/query/{}/execute", encode(query));
        let mut result =
            link.fetch(&link.results.executions, path, link.period(EXECUTION_REUSE_MAX), decode).await?;
        if let Some(Execution { instances, .. }) = &mut result {
            let first = hash(link.clock.now().0) as usize % instances.len().max(1);
            instances.rotate_left(first);
        }
        Ok(result)
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        match self.link(datacenter) {
            Some(link) => link.is_up().then(|| link.version(service)),
            None => self.registry.service_index(datacenter, service),
        }
    }

    fn other_datacenters(&self) -> Vec<String> {
        self.nearest_first().iter().map(|link| link.name.clone()).collect()
    }
}

impl Federation {
    fn is_local(&self, datacenter: &str) -> bool {
        datacenter.is_empty() || datacenter.eq_ignore_ascii_case(self.name())
    }
}

/// Adds `dns_fallback`, which prepared queries must not see: they have their own failover.
pub(super) struct DnsLookup(pub(super) Arc<Federation>);

impl Federation {
    /// Where a DNS name may fall back to, nearest first.
    fn dns_candidates(&self, service: &str) -> Vec<Arc<Link>> {
        if !self.peers().config.falls_back_in_dns(service) {
            return Vec::new();
        }
        let mut links = self.nearest_first();
        links.retain(|link| link.may_have(service, self.dns_worst));
        links
    }

    fn has_usable(&self, instances: &[InstanceView]) -> bool {
        instances.iter().any(|instance| worst_status(&instance.checks) <= self.dns_worst)
    }

    /// The instances that a DNS name falls back to, if any.
    pub(super) async fn dns_fallback(&self, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let mut result = Ok(Vec::new());
        for link in self.dns_candidates(service) {
            match link.instances(service).await {
                Ok(remote) if self.has_usable(&remote) => return Ok(remote),
                Ok(_) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

#[async_trait]
impl Lookup for DnsLookup {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let instances = self.0.instances(datacenter, service).await?;
        if !datacenter.is_empty() || self.0.has_usable(&instances) {
            return Ok(instances);
        }
        let remote = self.0.dns_fallback(service).await?;
        Ok(if remote.is_empty() { instances } else { remote })
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError> {
        self.0.node(datacenter, name).await
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        self.0.owner(address).await
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        self.0.execute(datacenter, query).await
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        let index = self.0.service_index(datacenter, service)?;
        let links = if datacenter.is_empty() { self.0.dns_candidates(service) } else { Vec::new() };
        Some(hash((
            index,
            links.iter().map(|link| (link.is_up(), link.version(service))).collect::<Vec<_>>(),
        )))
    }

    fn other_datacenters(&self) -> Vec<String> {
        self.0.other_datacenters()
    }
}
