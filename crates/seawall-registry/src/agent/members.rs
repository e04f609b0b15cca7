//! The endpoints under `/v1/agent` that concern the cluster: `self`, `members`, `join`, `leave` and `force-leave`.

use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode};
use seawall_net::access::{Grant, Level, Resource, Token};
use seawall_net::exchange::InlineResponse;
use serde_json::{Value, json};

use super::callers::READ_AGE_MAX;
use super::heartbeat::Standing;
use super::outage::mark_stale;
use super::request::target;
use super::upstream::{REQUEST_TIMEOUT, Secret};
use super::{Agent, membership};
use crate::api::call::Call;
use crate::api::cluster::member_json;
use crate::api::error::ApiError;
use crate::api::query::Query;
use crate::api::response::json_of;
use crate::api::route::{AGENTS, Endpoint, route};
use crate::api::{encode, retain_members};

/// Time for open requests to finish after `leave`.
const LEAVE_GRACE: Duration = Duration::from_secs(5);

pub(super) fn takes(path: &str) -> bool {
    matches!(path, "/v1/agent/members" | "/v1/agent/leave")
        || path.starts_with("/v1/agent/join/")
        || path.starts_with("/v1/agent/force-leave/")
}

fn list(response: &InlineResponse) -> Result<Vec<Value>, ApiError> {
    serde_json::from_slice(&response.body)
        .map_err(|_| ApiError::internal("Unexpected response from the servers"))
}

impl Agent {
    /// Turns the private registry's `/v1/agent/self`, which describes a server, into the agent's.
    pub(super) fn describe_self(&self, response: &mut InlineResponse, head: &Parts) {
        let Ok(mut description @ Value::Object(_)) = serde_json::from_slice(&response.body) else { return };
        description["Config"]["Server"] = false.into();
        description["Config"]["NodeID"] = self.node.id.as_str().into();
        description["Meta"] = json!(self.node_meta());
        if let Some(node) = self.local.state.machine().node(&self.node.name) {
            description["Member"] = membership::member(node, true);
        }
        if let Some(Value::Object(stats)) = description.get_mut("Stats") {
            let known_servers = if self.upstream.is_away() { 0 } else { self.config.servers.len() };
            stats.retain(|section, _| !matches!(section.as_str(), "raft" | "serf_wan"));
            stats.insert(
                "consul".into(),
                json!({ "server": "false", "known_servers": known_servers.to_string() }),
            );
        }
        if let Some(server_mode) = description.pointer_mut("/DebugConfig/ServerMode") {
            *server_mode = false.into();
        }
        let pretty =
            Query::parse(head.uri.query().unwrap_or_default()).is_ok_and(|query| query.flag("pretty"));
        response.body = encode::json(&description, pretty);
    }

    pub(super) async fn handle_membership(
        &self,
        head: &Parts,
        query: &Query,
        token: &Secret,
        grant: &Grant,
    ) -> Result<InlineResponse, ApiError> {
        let path = target(head, &[], &[], &self.node.name);
        match route(head.method.as_str(), head.uri.path())? {
            (Endpoint::Leave, _) => {
                self.need_admin(grant, token, Resource::Agent(&self.node.name)).await?;
                self.leave(token).await
            }
            (Endpoint::ForceLeave, node) => {
                self.need_admin(grant, token, Resource::Operator).await?;
                self.force_leave(&node, &path, token).await
            }
            (Endpoint::Join, _) => {
                self.need_admin(grant, token, Resource::Agent(&self.node.name)).await?;
                Err(ApiError::bad_request("An agent does not join: set agent.servers and restart it"))
            }
            _ => match self.members(&path, query, token).await {
                Err(_) if query.get("wan").is_none() && self.upstream.is_away() => {
                    let caller = self.caller(grant, token, READ_AGE_MAX).await?;
                    self.api.authorize_as(&Call::AgentMembers, grant, &caller).await?;
                    Ok(self.known_members(query, &caller))
                }
                members => members,
            },
        }
    }

    async fn members(&self, path: &str, query: &Query, token: &Secret) -> Result<InlineResponse, ApiError> {
        let servers = self.upstream.get(token, path).await?;
        if servers.status != StatusCode::OK || query.get("wan").is_some() {
            return Ok(servers);
        }
        let agents = self.upstream.get(token, AGENTS).await?;
        if agents.status != StatusCode::OK {
            return Ok(agents);
        }
        let mut all = list(&servers)?;
        all.retain(|member| member["Tags"]["role"] != "node");
        Ok(json_of(&[all, list(&agents)?].concat(), query.flag("pretty")))
    }

    /// What the agent knows without the servers: that they have failed, and that it is alive.
    fn known_members(&self, query: &Query, caller: &Token) -> InlineResponse {
        let failed = |server: &String| member_json("", server, server, &self.node.datacenter, false);
        let own = self.local.state.machine().node(&self.node.name).map(|node| membership::member(node, true));
        let mut all: Vec<_> = self.config.servers.iter().map(failed).chain(own).collect();
        retain_members(&mut all, Some(caller));
        let mut response = json_of(&all, query.flag("pretty"));
        mark_stale(&mut response, Duration::ZERO);
        response
    }

    async fn need_admin(
        &self,
        grant: &Grant,
        token: &Secret,
        resource: Resource<'_>,
    ) -> Result<(), ApiError> {
        let caller = self.caller(grant, token, Duration::ZERO).await?;
        if caller.allows("registry", Level::Admin, resource) {
            return Ok(());
        }
        let message = format!("Permission denied: {}", caller.lacks("registry:admin").message);
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    }

    /// Removes the node from the catalog and stops the agent.
    async fn leave(&self, token: &Secret) -> Result<InlineResponse, ApiError> {
        let mut has_left = self.has_left.write().await;
        let standing = self.standing.borrow().clone();
        match standing {
            Standing::Accepted(accepted) => {
                let response = self.remove_node(&accepted.node, token).await?;
                if response.status != StatusCode::OK {
                    return Ok(response);
                }
            }
            // The node with this name may be another machine's.
            Standing::Refused(_) => {}
            Standing::Unknown => return Err(ApiError::internal("No known Consul servers")),
        }
        *has_left = true;
        tracing::info!(node = self.node.name, "left the cluster");
        self.tasks.stop(LEAVE_GRACE);
        Ok(InlineResponse::default())
    }

    /// Removes a failed agent's node. Any other name is a server's, and the servers decide.
    async fn force_leave(&self, node: &str, path: &str, token: &Secret) -> Result<InlineResponse, ApiError> {
        let agents = self.upstream.get(token, AGENTS).await?;
        if agents.status != StatusCode::OK {
            return Ok(agents);
        }
        match list(&agents)?.iter().find(|agent| agent["Name"] == node) {
            Some(agent) if agent["Status"] == membership::ALIVE => {
                Err(ApiError::internal(format!("The agent {node:?} is alive; stop it first")))
            }
            Some(_) => self.remove_node(node, token).await,
            None => self.upstream.send(token, Method::PUT, path, Bytes::new(), REQUEST_TIMEOUT).await,
        }
    }

    async fn remove_node(&self, node: &str, token: &Secret) -> Result<InlineResponse, ApiError> {
        let body = json!({ "Node": node }).to_string().into();
        let response =
            self.upstream.send(token, Method::PUT, "/v1/catalog/deregister", body, REQUEST_TIMEOUT).await?;
        Ok(if response.status == StatusCode::OK { InlineResponse::default() } else { response })
    }
}
