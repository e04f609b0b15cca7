//! The requests that a gossip node does not leave to its private registry.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use http::request::Parts;
use seawall_net::access::Grant;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde_json::{Value, json};

use super::exchange::Exchange;
use super::node::Node;
use super::writes::Write;
use crate::addresses::Owner;
use crate::api::call::{Call, Read};
use crate::api::cluster::member_json;
use crate::api::error::ApiError;
use crate::api::response::json_of;
use crate::api::{Api, Delegate, encode, retain_members, route};
use crate::eureka::{self, api::Eureka};
use crate::lookup::{Execution, Lookup, LookupError};
use crate::machine::catalog::InstanceView;
use crate::machine::{self, Shared};

/// Path prefixes that need one agreed state.
const REFUSED: [(&str, &str); 8] = [
    ("/v1/kv", "The KV store is"),
    ("/v1/session", "Sessions are"),
    ("/v1/txn", "Transactions are"),
    ("/v1/acl", "ACLs are"),
    ("/v1/query", "Prepared queries are"),
    ("/v1/event", "Events are"),
    ("/v1/snapshot", "Snapshots are"),
    ("/v1/operator/autopilot", "Autopilot is"),
];
/// The response to an agent's heartbeat.
pub(crate) const NO_AGENTS: &str =
    "A registry in gossip mode accepts no agents; run a gossip node on the agent's machine instead";
/// Describes the caller's own token, which needs no state.
const OWN_TOKEN: &str = "/v1/acl/token/self";
/// Seawall's discovery client sends `?consistent` here to learn whether the node is alive, and ignores the result.
const PROBE: &str = "/v1/health/service/seawall-probe";
/// How long a query waits with an index that this node has not issued. Returning at once would make a client spin
/// behind a balancer that alternates between nodes.
const FOREIGN_INDEX_WAIT: Duration = Duration::from_secs(1);
/// Serf's member status codes.
const LEFT: u8 = 3;
const FAILED: u8 = 4;

pub(super) struct GossipApi {
    pub(super) exchange: Arc<Exchange>,
    /// Serves the private registry and the catalog, without a delegate.
    pub(super) inner: Arc<Api>,
    pub(super) eureka: Arc<Eureka>,
}

fn refused(subject: &str) -> ApiError {
    ApiError::bad_request(format!(
        "{subject} not available in gossip mode; this needs registry.mode = \"raft\""
    ))
}

fn refused_path(path: &str) -> Option<&'static str> {
    REFUSED
        .iter()
        .find(|(prefix, _)| path.starts_with(prefix) && path != OWN_TOKEN)
        .map(|(_, subject)| *subject)
}

#[async_trait]
impl Delegate for GossipApi {
    fn takes(&self, method: &Method, path: &str, query: &str) -> bool {
        if path.starts_with("/v1/health/") || path.starts_with("/v1/catalog/") {
            // A parameter's name may be percent-encoded.
            let is_special = ["index", "consistent", "%"].iter().any(|text| query.contains(text));
            return method != Method::GET || is_special || self.exchange.node.require_joined().is_err();
        }
        eureka::is_path(path)
            || refused_path(path).is_some()
            || (method != Method::GET && (path.starts_with("/v1/agent/") || path == route::AGENTS))
            || ["/v1/agent/members", "/v1/agent/self", "/v1/status/", "/v1/operator/"]
                .iter()
                .any(|it| path.starts_with(it))
    }

    async fn handle(&self, head: &Parts, body: Vec<u8>, grant: &Grant) -> Result<InlineResponse, ApiError> {
        let (path, node) = (head.uri.path(), &*self.exchange.node);
        if eureka::is_path(path) {
            if head.method == Method::GET {
                return self.eureka.handle(head, &body, grant).await;
            }
            let (eureka, head, grant) = (self.eureka.clone(), head.clone(), grant.clone());
            return self.detached(Box::pin(async move { eureka.handle(&head, &body, &grant).await })).await;
        }
        if let Some(subject) = refused_path(path) {
            return Err(refused(subject));
        }
        if path == route::AGENTS {
            return Err(ApiError::bad_request(NO_AGENTS));
        }
        let mut request = self.inner.parse(head, body)?;
        if let Call::Read(Read { query: read, watch, consistency, .. }) = &mut request.call {
            if *consistency == "consistent" && path != PROBE {
                return Err(refused("?consistent is"));
            }
            node.require_joined()?;
            let (current, _) = node.registry.index_of(&read.topic());
            // Another node's index says nothing about what the client has seen of this node's changes.
            if let Some((index, wait)) = watch.as_mut().filter(|(index, _)| *index > current) {
                (*index, *wait) = (current, FOREIGN_INDEX_WAIT.min(*wait));
            }
        }
        match &request.call {
            Call::TransferLeadership(_) | Call::RemoveMember(None) => Err(refused("This Raft operation is")),
            Call::RemoveMember(_) if head.method == Method::DELETE => Err(refused("This Raft operation is")),
            &Call::SelfPreservation { release } => {
                node.require_joined()?;
                let response = self.inner.run(request, grant, None).await?;
                self.exchange.members().releases += u64::from(release);
                Ok(response)
            }
            Call::AgentMembers
            | Call::AgentSelf
            | Call::Leader
            | Call::Peers
            | Call::RaftConfiguration
            | Call::RemoveMember(_)
            | Call::Join(_) => {
                self.inner.authorize(&request.call, grant, &node.registry.catalog)?;
                let value = self.membership(&request.call, grant).await?;
                Ok(value.map(|value| json_of(&value, request.pretty)).unwrap_or_default())
            }
            _ if head.method == Method::GET => {
                self.inner.run(request, grant, head.extensions.get::<Admitted>()).await
            }
            _ => {
                let (node, api, grant) = (self.exchange.node.clone(), self.inner.clone(), grant.clone());
                self.detached(Box::pin(async move {
                    Write { node: &node, api: &api, grant: &grant }.run(request).await
                }))
                .await
            }
        }
    }
}

type Response = Result<InlineResponse, ApiError>;

impl GossipApi {
    /// Runs a write in a task of its own: a client that disconnects must not leave a change half published.
    async fn detached(&self, write: futures_util::future::BoxFuture<'static, Response>) -> Response {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.exchange
            .node
            .registry
            .tasks
            .connection("gossip write", async move { drop(sender.send(write.await)) });
        receiver
            .await
            .unwrap_or_else(|_| Err(ApiError::internal("The write was interrupted; its outcome is unknown")))
    }

    /// Every node takes writes, so each names itself as the leader. None is a voter.
    async fn membership(&self, call: &Call, grant: &Grant) -> Result<Option<Value>, ApiError> {
        let (exchange, me) = (&self.exchange, &self.exchange.node.registry.me);
        let mut members = self.members();
        let address = |member: &Value| {
            let port = member["Port"].as_u64().unwrap_or(0) as u16;
            seawall_net::resolve::with_port(member["Addr"].as_str().unwrap_or_default(), port)
        };
        Ok(Some(match call {
            Call::Leader => exchange.address.to_string().into(),
            Call::Peers => members.iter().filter(|member| member["Status"] == 1).map(address).collect(),
            Call::AgentSelf => {
                let mut agent =
                    encode::agent_self(&exchange.node.registry, &me.node_name, members[0].clone());
                if let Some(mut stats) = self.inner.stats(grant) {
                    let failed = members.iter().filter(|member| member["Status"] == FAILED).count();
                    stats["serf_lan"] =
                        json!({"members": members.len().to_string(), "failed": failed.to_string()});
                    agent["Stats"] = stats;
                }
                agent
            }
            Call::RaftConfiguration => {
                let server = |member: &Value| {
                    let id = &member["Tags"]["id"];
                    json!({
                        "ID": id, "Node": member["Name"], "Address": address(member),
                        "Leader": *id == me.id, "ProtocolVersion": "3", "Voter": false,
                    })
                };
                json!({"Servers": members.iter().map(server).collect::<Vec<_>>(), "Index": exchange.node.registry.index()})
            }
            Call::Join(seed) => {
                let addresses = tokio::net::lookup_host(seed).await;
                let addresses = addresses
                    .map_err(|error| ApiError::internal(format!("cannot resolve {seed}: {error}")))?;
                addresses.for_each(|address| exchange.gossip.contact(address));
                return Ok(None);
            }
            Call::RemoveMember(Some(name)) => {
                let mut members = exchange.members();
                let mut view = exchange.node.view();
                if !members.force_leave(name, &mut view) {
                    return Err(ApiError::bad_request(format!(
                        "No silent gossip node is named {name:?}; a running node leaves when it is stopped"
                    )));
                }
                view.commit(exchange.node.registry.now());
                return Ok(None);
            }
            _ => {
                retain_members(&mut members, grant.token());
                members.into()
            }
        }))
    }

    /// This node first. A node that is gone is left out once it is evicted or replaced.
    fn members(&self) -> Vec<Value> {
        let (me, members) = (&self.exchange.node.registry.me, self.exchange.members());
        let mut list = vec![member_json(
            &me.id,
            &me.node_name,
            &self.exchange.address.to_string(),
            &me.datacenter,
            true,
        )];
        let is_replaced = |name: &String| {
            *name == me.node_name
                || members.all.values().any(|other| other.is_alive() && other.info.name == *name)
        };
        for (id, member) in members.all.iter().filter(|(_, member)| !member.info.name.is_empty()) {
            if member.is_alive() || !(member.is_evicted() || is_replaced(&member.info.name)) {
                let mut json = member_json(
                    id,
                    &member.info.name,
                    &member.address.to_string(),
                    &me.datacenter,
                    member.is_alive(),
                );
                if member.info.has_left {
                    json["Status"] = LEFT.into();
                }
                list.push(json);
            }
        }
        list
    }
}

impl Node {
    fn catalog(&self) -> Result<&dyn Lookup, LookupError> {
        self.require_joined().map_err(|error| LookupError::Unavailable(error.message))?;
        Ok(&*self.registry)
    }
}

#[async_trait]
impl Lookup for Node {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        self.catalog()?.instances(datacenter, service).await
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<machine::Node>>, LookupError> {
        self.catalog()?.node(datacenter, name).await
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        self.catalog().ok()?.service_index(datacenter, service)
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        self.catalog()?.owner(address).await
    }

    async fn execute(&self, _datacenter: &str, _query: &str) -> Result<Option<Execution>, LookupError> {
        Ok(None)
    }
}
