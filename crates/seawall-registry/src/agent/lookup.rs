//! The catalog for DNS, from the same cache as HTTP reads.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;

use super::cache::{Contents, Entry, Key, Snapshot, elapsed};
use super::outage::stale_in;
use super::reads::REFRESH_FOR;
use super::upstream::{Secret, success};
use super::{Agent, Handle, escape};
use crate::addresses::Owner;
use crate::decode;
use crate::lookup::{Execution, Lookup, LookupError};
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared, Status};
use crate::result::worst_status;

/// A resolver gives up after 5 s.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Nothing reports a change to the instances that a name falls back to.
const FALLBACK_REUSE_MAX: Duration = Duration::from_secs(1);
/// As many as the servers can list.
const FALLBACKS_MAX: usize = 64;

impl Agent {
    /// The entry's response, and whether it is current. With `refresh` it is kept current from now on.
    async fn resolve(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        token: &Secret,
        refresh: bool,
    ) -> Result<(Arc<Snapshot>, bool), LookupError> {
        let last = entry.contents.borrow().snapshot.clone();
        let fetched = match self.current(entry) {
            Some(snapshot) => Some(snapshot),
            None => tokio::select! {
                biased;
                () = self.upstream.until_away(true), if last.is_some() => None,
                fetched = self.fetch(entry, token) => fetched.ok(),
                // The servers are there, and wait for another datacenter.
                () = tokio::time::sleep(TIMEOUT) => return Err(LookupError::Unavailable("timed out".to_owned())),
            },
        };
        match (fetched, last) {
            (Some(snapshot), _) if snapshot.is_result() => {
                if refresh {
                    self.watch(entry, token, REFRESH_FOR);
                }
                Ok((snapshot, true))
            }
            (Some(error), _) if error.body.ends_with(b"No path to datacenter") => {
                Err(LookupError::UnknownDatacenter)
            }
            (Some(error), _) => {
                Err(LookupError::Unavailable(success(Ok(error.response())).err().unwrap_or_default()))
            }
            (None, Some(last)) => {
                self.metrics.stale_responses.inc();
                Ok((last, false))
            }
            (None, None) => Err(LookupError::Unavailable("No known Consul servers".to_owned())),
        }
    }

    async fn resolve_path(
        self: &Arc<Self>,
        path: String,
        refresh: bool,
    ) -> Result<Arc<Snapshot>, LookupError> {
        let token = self.upstream.dns_token();
        let entry = self.cache.entry(Key::new(path, &token), self.local.wall());
        Ok(self.resolve(&entry, &token, refresh).await?.0)
    }

    /// This node's instances, if `token` may read a usable one. An empty answer would deny that other machines have any.
    fn own_instances(&self, service: &str, token: &Secret) -> Option<Vec<InstanceView>> {
        let own = self.local.state.machine().instances_of(service).collect();
        let instances = self.readable(own, token);
        self.has_usable(&instances).then_some(instances)
    }

    fn has_usable(&self, instances: &[InstanceView]) -> bool {
        let worst = if self.config.dns.only_passing { Status::Passing } else { Status::Warning };
        instances.iter().any(|instance| worst_status(&instance.checks) <= worst)
    }

    /// The instances in another datacenter that the servers' `dns_fallback` leads to, if any.
    async fn fallback_instances(self: &Arc<Self>, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let path = format!("/v1/health/service/{}?fallback=dns&stale", escape(&service.to_ascii_lowercase()));
        let (token, now) = (self.upstream.dns_token(), self.local.wall());
        let entry = self.cache.entry(Key::new(path, &token), now);
        let Contents { snapshot, confirmed, .. } = entry.contents.borrow().clone();
        let snapshot = match snapshot {
            Some(snapshot) if confirmed <= now && elapsed(confirmed, now) < FALLBACK_REUSE_MAX => snapshot,
            None if self.upstream.is_away() => return Ok(Vec::new()),
            _ => self.resolve(&entry, &token, false).await?.0,
        };
        let instances = snapshot.instances().map_err(LookupError::Unavailable)?;
        let mut fallbacks = self.fallbacks.lock();
        if fallbacks.len() < FALLBACKS_MAX {
            fallbacks.extend(instances.first().map(|instance| instance.node.datacenter.clone()));
        }
        Ok(instances.to_vec())
    }

    /// Empty for the local datacenter.
    fn other<'a>(&self, datacenter: &'a str) -> &'a str {
        if datacenter.eq_ignore_ascii_case(&self.node.datacenter) { "" } else { datacenter }
    }
}

#[async_trait]
impl Lookup for Handle {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let (agent, datacenter, token) = (&self.0, self.0.other(datacenter), self.0.upstream.dns_token());
        let entry = agent.service_entry(datacenter, service, &token);
        let (snapshot, is_current) = match agent.resolve(&entry, &token, true).await {
            Err(error) if datacenter.is_empty() && agent.upstream.is_away() => {
                return agent.own_instances(service, &token).ok_or(error);
            }
            resolved => resolved?,
        };

        let instances = match is_current || !datacenter.is_empty() {
            true => snapshot.instances().map(<[_]>::to_vec),
            false => agent.with_own_instances(&snapshot, service, &token),
        };
        let instances = instances.map_err(LookupError::Unavailable)?;
        if !datacenter.is_empty() || agent.has_usable(&instances) {
            return Ok(instances);
        }
        let remote = agent.fallback_instances(service).await?;
        Ok(if remote.is_empty() { instances } else { remote })
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        let (agent, token) = (&self.0, self.0.upstream.dns_token());
        let entry = agent.service_entry(agent.other(datacenter), service, &token);
        // Without a usable instance, the result may come from another datacenter.
        let snapshot =
            agent.current(&entry).filter(|all| all.instances().is_ok_and(|all| agent.has_usable(all)))?;
        agent.watch(&entry, &token, REFRESH_FOR);
        Some(snapshot.serial)
    }

    fn other_datacenters(&self) -> Vec<String> {
        self.0.fallbacks.lock().iter().cloned().collect()
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError> {
        let (agent, datacenter) = (&self.0, self.0.other(datacenter));
        if datacenter.is_empty() && name.eq_ignore_ascii_case(&agent.node.name) {
            return Ok(agent.local.state.machine().node(&agent.node.name).cloned());
        }
        let path = format!("/v1/catalog/node/{}{}", escape(&name.to_ascii_lowercase()), stale_in(datacenter));
        let found =
            decode::node(&agent.resolve_path(path, true).await?.body).map_err(LookupError::Unavailable)?;
        Ok(found.map(|(node, _)| Shared::new(node)))
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        let agent = &self.0;
        let is_it = |text: &str| text.parse() == Ok(address);
        if is_it(&agent.node.address) {
            return Ok(Some(Owner::Node(agent.node.name.clone())));
        }
        let nodes = agent.resolve_path("/v1/catalog/nodes?stale".to_owned(), true).await?;
        let node = nodes.node_at(address).map_err(LookupError::Unavailable)?.map(Owner::Node);
        let machine = agent.local.state.machine();
        let service = machine.services_on(&agent.node.name).find(|service| is_it(&service.address));
        Ok(node.or(service.map(|service| Owner::Service(service.name.clone()))))
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        let (node, stale) = (escape(&self.0.node.name), stale_in(self.0.other(datacenter)));
        let path = format!("/v1/query/{}/execute?agent={node}&{}", escape(query), &stale[1..]);
        let snapshot = self.0.resolve_path(path, false).await?;
        let found = (snapshot.status == StatusCode::OK).then(|| decode::execution(&snapshot.body));
        found.transpose().map_err(LookupError::Unavailable)
    }
}
