//! The catalog for DNS, from the same cache as HTTP reads. Lookups use the agent's own token.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use http::StatusCode;

use super::cache::{Entry, Key, Snapshot};
use super::outage::stale_in;
use super::reads::REFRESH_FOR;
use super::upstream::{AWAY_AFTER, Secret, success};
use super::{Agent, Handle, escape};
use crate::decode;
use crate::lookup::{Execution, Lookup, LookupError, Owner};
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared};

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
            None if last.is_some() && self.upstream.is_away() => None,
            // A resolver gives up after 5 s.
            None => {
                tokio::time::timeout(AWAY_AFTER, self.fetch(entry, token)).await.ok().and_then(Result::ok)
            }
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
            (Some(error), last) if last.is_none() || matches!(error.status.as_u16(), 401 | 403) => {
                Err(LookupError::Unavailable(success(Ok(error.response())).err().unwrap_or_default()))
            }
            (_, Some(last)) => {
                self.metrics.stale_responses.inc();
                Ok((last, false))
            }
            (_, None) => Err(LookupError::Unavailable("No known Consul servers".to_owned())),
        }
    }

    async fn resolve_path(
        self: &Arc<Self>,
        path: String,
        refresh: bool,
    ) -> Result<Arc<Snapshot>, LookupError> {
        let token = self.upstream.token();
        let entry = self.cache.entry(Key::new(path, &token), self.local.wall());
        Ok(self.resolve(&entry, &token, refresh).await?.0)
    }

    /// Empty for the local datacenter.
    fn other<'a>(&self, datacenter: &'a str) -> &'a str {
        if datacenter.eq_ignore_ascii_case(&self.node.datacenter) { "" } else { datacenter }
    }
}

#[async_trait]
impl Lookup for Handle {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let (agent, datacenter, token) = (&self.0, self.0.other(datacenter), self.0.upstream.token());
        let (snapshot, is_current) =
            agent.resolve(&agent.service_entry(datacenter, service, &token), &token, true).await?;
        let instances = match is_current || !datacenter.is_empty() {
            true => snapshot.instances().map(<[_]>::to_vec),
            false => agent.with_own_instances(&snapshot, service),
        };
        instances.map_err(LookupError::Unavailable)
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
        let nodes = decode::nodes(&nodes.body).map_err(LookupError::Unavailable)?;
        let node = nodes.into_iter().find(|node| is_it(&node.address)).map(|node| Owner::Node(node.name));
        let machine = agent.local.state.machine();
        let service = machine.services_on(&agent.node.name).find(|service| is_it(&service.address));
        Ok(node.or(service.map(|service| Owner::Service(service.name.clone()))))
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        let path = format!("/v1/query/{}/execute{}", escape(query), stale_in(self.0.other(datacenter)));
        let snapshot = self.0.resolve_path(path, false).await?;
        let found = (snapshot.status == StatusCode::OK).then(|| decode::execution(&snapshot.body));
        found.transpose().map_err(LookupError::Unavailable)
    }
}
