//! Changes, resolves and executes prepared queries.

pub(crate) mod template;

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Rng;
use tokio::time::timeout;

use crate::error::RegistryError;
use crate::ids::uuid;
use crate::lookup::{Execution, Lookup, LookupError, retain_usable};
use crate::machine::catalog::InstanceView;
use crate::machine::queries::{Failover, PreparedQuery, QueryCommand, ServiceQuery};
use crate::machine::{Command, Reply, Shared};
use crate::service::Registry;

const QUERIES_MAX: usize = 10_000;
/// The longest DNS name. It also bounds what a template can grow to.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Lets a DNS query get past one silent datacenter before it times out.
const DATACENTER_TIMEOUT: Duration = Duration::from_secs(3);

impl Registry {
    /// Returns the new query's id.
    pub(crate) async fn create_query(&self, query: PreparedQuery) -> Result<String, RegistryError> {
        if self.state.machine().prepared_queries_count() >= QUERIES_MAX {
            let message = format!("the registry has reached its limit of {QUERIES_MAX} prepared queries");
            return Err(RegistryError::Full(message));
        }
        // An imported query has its id, and replaces any other with that id.
        let id = if query.id.is_empty() { uuid(&mut self.rng.lock()) } else { query.id.clone() };
        self.change_query(QueryCommand::Create(PreparedQuery { id: id.clone(), ..query })).await?;
        Ok(id)
    }

    pub(crate) async fn change_query(&self, command: QueryCommand) -> Result<(), RegistryError> {
        if !self.is_server {
            let message = "Prepared queries need registry servers that replicate with Raft";
            return Err(RegistryError::Invalid(message.to_owned()));
        }
        self.require_feature("prepared queries").await?;
        match self.propose(Command::Query(Box::new(command))).await? {
            Reply::Invalid(reason) => Err(RegistryError::Invalid(reason)),
            _ => Ok(()),
        }
    }

    /// The query with this id or name. A template is filled in.
    pub(crate) fn resolve_query(&self, name: &str) -> Result<Option<Shared<PreparedQuery>>, String> {
        if name.len() > NAME_BYTES_MAX {
            return Ok(None);
        }
        let found = {
            let machine = self.state.machine();
            match machine.prepared_query(name) {
                Some(query) if query.is_template() => {
                    return Err(
                        "prepared query templates can only be resolved up by name, not by ID".to_owned()
                    );
                }
                by_id => by_id.or_else(|| machine.prepared_query_named(name)).cloned(),
            }
        };
        match found {
            Some(query) if query.is_template() => template::render(&query, name).map(Shared::new).map(Some),
            found => Ok(found),
        }
    }

    /// Executes one of this registry's prepared queries. Every instance is read through `lookup`, so the query fails
    /// over to the datacenters that `lookup` reaches.
    pub async fn execute_with(
        &self,
        name: &str,
        lookup: &dyn Lookup,
    ) -> Result<Option<Execution>, LookupError> {
        self.prepare_lookup("").await?;
        let Some(query) = self.resolve_query(name).map_err(LookupError::Unavailable)? else {
            return Ok(None);
        };
        let mut result = execute(&query, &self.me.datacenter, lookup).await?;
        self.order(&mut result, &query.service.near);
        Ok(Some(result))
    }

    /// Shuffles the instances, and moves those on the node `near` to the front. No distances between nodes are known.
    pub(crate) fn order(&self, result: &mut Execution, near: &str) {
        let mut rng = Rng::new(self.rng.lock().next_u64());
        for last in (1..result.instances.len()).rev() {
            result.instances.swap(last, rng.below(last as u64 + 1) as usize);
        }
        let near = if near == "_agent" { &self.me.node_name } else { near };
        if !near.is_empty() && result.datacenter == self.me.datacenter {
            result.instances.sort_by_key(|instance| !instance.node.name.eq_ignore_ascii_case(near));
        }
    }
}

/// The instances of the first datacenter that has fresh ones, or else of the first that has stale ones. If none has
/// any, and one could not be asked, the result is unknown.
async fn execute(query: &PreparedQuery, local: &str, lookup: &dyn Lookup) -> Result<Execution, LookupError> {
    let has_fresh = |instances: &[InstanceView]| instances.iter().any(|instance| !instance.is_stale());
    let mut result = Execution {
        service: query.service.service.clone(),
        datacenter: local.to_owned(),
        instances: select(&query.service, lookup.instances("", &query.service.service).await?),
        dns_ttl: query.dns.ttl.clone(),
        failovers: 0,
    };
    let mut failure = None;
    for datacenter in failover_order(&query.service.failover, local, lookup) {
        if has_fresh(&result.instances) {
            break;
        }
        let read = timeout(DATACENTER_TIMEOUT, lookup.instances(&datacenter, &result.service)).await;
        let silent = |_| Err(LookupError::Unavailable(format!("No response from datacenter {datacenter}")));
        match read.unwrap_or_else(silent).map(|instances| select(&query.service, instances)) {
            // A query may be written before its datacenters exist.
            Err(LookupError::UnknownDatacenter) => continue,
            Err(error) => failure = Some(error),
            Ok(instances) if result.instances.is_empty() || has_fresh(&instances) => {
                (result.instances, result.datacenter) = (instances, datacenter);
            }
            Ok(_) => {}
        }
        result.failovers += 1;
    }
    failure.filter(|_| result.instances.is_empty()).map_or(Ok(result), Err)
}

fn failover_order(failover: &Failover, local: &str, lookup: &dyn Lookup) -> Vec<String> {
    let mut order = lookup.other_datacenters();
    order.truncate(failover.nearest_n);
    for name in failover.datacenters.iter().chain(failover.targets.iter().map(|target| &target.datacenter)) {
        if !order.iter().map(String::as_str).chain([local, ""]).any(|tried| tried.eq_ignore_ascii_case(name))
        {
            order.push(name.clone());
        }
    }
    order
}

fn select(query: &ServiceQuery, mut instances: Vec<InstanceView>) -> Vec<InstanceView> {
    let includes = |meta: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>| {
        wanted.iter().all(|(key, value)| meta.get(key) == Some(value))
    };
    instances.retain(|InstanceView { node, service, .. }| {
        let has = |tag: &str| service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        query.tags.iter().all(|tag| tag.strip_prefix('!').map_or_else(|| has(tag), |tag| !has(tag)))
            && includes(&node.meta, &query.node_meta)
            && includes(&service.meta, &query.service_meta)
    });
    retain_usable(&mut instances, query.only_passing, &query.ignore_check_ids);
    instances
}

#[cfg(test)]
mod tests;
