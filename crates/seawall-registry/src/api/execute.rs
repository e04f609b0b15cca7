//! Executes a parsed request.

use seawall_net::access::Token;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::access::{Access, Limited, mark_filtered, retain_visible};
use super::call::Call;
use super::error::ApiError;
use super::parse::Request;
use super::response::{json, json_of, with_content_type};
use super::{Api, cluster, encode, session, stats, transaction};
use crate::filter::Record;
use crate::machine::transaction::Operation;
use crate::machine::{INDEX_EMPTY, reserved};

/// What an agent needs to judge the token's requests itself.
fn rights_json(token: &Token) -> serde_json::Value {
    let Token { name, scopes, rules, expires_ms, .. } = token;
    serde_json::json!({"Name": name, "Scopes": scopes, "Rules": rules, "ExpiresMs": expires_ms})
}

impl Api {
    pub(super) async fn execute(
        &self,
        Request { mut call, pretty, caller }: Request,
        access: &Access<'_>,
        permit: Option<&Admitted>,
    ) -> Result<InlineResponse, ApiError> {
        access.check(&call).await?;
        let filter = access.filter();
        access.confine(&mut call)?;
        let (registry, me) = (&self.registry, &self.registry.me);
        let bool_response = |success: bool| Ok(json_of(&success, pretty));
        let members = |mut all: Vec<serde_json::Value>| {
            let is_filtered = retain_visible(&mut all, filter, Limited::sees_member);
            mark_filtered(json_of(&all, pretty), filter, is_filtered)
        };
        match call {
            Call::RegisterService { service, checks, replace } => {
                registry.register_service(service, checks, replace, caller).await?;
            }
            Call::DeregisterService(id) => registry.deregister_service(&id, caller).await?,
            Call::SetMaintenance { id, enable, reason } => {
                registry.set_maintenance(&id, enable, &reason, caller).await?
            }
            Call::RegisterCheck(check) => registry.register_check(check, caller).await?,
            Call::DeregisterCheck(id) => registry.deregister_check(&id, caller).await?,
            Call::UpdateCheck { id, status, output } => {
                registry.update_check(&id, status, output, caller).await?
            }
            Call::CatalogRegister(registration) => {
                if let Some(old) = registry.renamed_node(&registration.node).await? {
                    let removal = crate::machine::Command::DeregisterNode { node: old.name.clone() };
                    access.check(&Call::CatalogDeregister(removal)).await?;
                    registry.replace_node(&old, registration).await?;
                } else {
                    registry.register(registration).await?;
                }
                return bool_response(true);
            }
            Call::CatalogDeregister(command) => {
                return bool_response(registry.deregister(command).await.map(|()| true)?);
            }
            Call::Put { key, value, flags, cas } if reserved::contains(&key) => {
                return bool_response(access.put_reserved(key, value, flags, cas).await?);
            }
            Call::Delete { key, cas } if key.starts_with(reserved::TOKENS) => {
                return bool_response(access.delete_token_key(key, cas).await?);
            }
            Call::Put { key, value, flags, cas } => {
                return bool_response(registry.put(key, value, flags, cas).await?);
            }
            Call::Acquire { key, value, flags, session } => {
                return bool_response(registry.acquire(key, value, flags, session).await?);
            }
            Call::Release { key, value, flags, session } => {
                return bool_response(registry.release(key, value, flags, session).await?);
            }
            Call::Delete { key, cas } => return bool_response(registry.delete(key, cas).await?),
            Call::DeleteTree(prefix) => {
                return bool_response(registry.delete_tree(prefix).await.map(|()| true)?);
            }
            Call::Query(call) => return self.prepared_query(call, pretty, permit, filter).await,
            Call::CreateSession(mut spec) => {
                spec.owner = access.token.map(|token| token.sha256.clone());
                return Ok(json(session::created(&registry.create_session(spec, caller).await?, pretty)));
            }
            Call::DestroySession(id) => {
                return bool_response(registry.destroy_session(id).await.map(|()| true)?);
            }
            Call::RenewSession(id) => {
                return Ok(json(session::list(&[registry.renew_session(&id).await?], pretty)));
            }
            Call::Transact { operations, consistency } => {
                return self.transact(operations, consistency, pretty, filter).await;
            }
            Call::RaftConfiguration => return Ok(json_of(&cluster::configuration(registry), pretty)),
            Call::RemoveMember(peer) => {
                let peer = peer.unwrap_or_else(|| registry.cluster().me.to_string());
                registry.remove_member(&peer).await?;
            }
            Call::TransferLeadership(to) => {
                registry.transfer_leadership(to).await?;
                return Ok(json_of(&serde_json::json!({ "Success": true }), pretty));
            }
            Call::SelfPreservation { release } => {
                return Ok(json_of(&registry.self_preservation(release).await?, pretty));
            }
            Call::Caller => {
                let rights = access.token.map(rights_json);
                // The headers tell an agent whether this server has a leader.
                return Ok(self.read_headers(json_of(&rights, pretty), INDEX_EMPTY, "stale"));
            }
            Call::Agents => return Ok(members(registry.agent_members())),
            Call::AgentHeartbeat(node) => return Ok(json_of(&registry.agent_heartbeat(node).await?, pretty)),
            Call::Join(address) => registry.join(&address)?,
            Call::Snapshot { consistency } => {
                self.prepare_read(consistency).await?;
                // Read the index first, so a blocking query on it misses no later change.
                let index = registry.index();
                let backup = with_content_type("application/octet-stream", registry.snapshot().await?);
                return Ok(self.read_headers(backup, index, consistency));
            }
            Call::Restore(backup) => registry.restore(backup).await?,
            Call::Tool(call) => return self.execute_tool(call, pretty, permit, filter).await,
            Call::AgentServices(expression) => {
                registry.catch_up().await?;
                let mut services = registry.agent_services(caller);
                let is_filtered = retain_visible(&mut services, filter, |filter, service| {
                    filter.sees_service(&service.name)
                });
                expression.inspect(|expression| expression.retain(&mut services, Record::service));
                let response = json(encode::agent_services(&services, me, pretty));
                return Ok(mark_filtered(response, filter, is_filtered));
            }
            Call::AgentChecks(expression) => {
                registry.catch_up().await?;
                let mut checks = registry.agent_checks(caller);
                let is_filtered =
                    retain_visible(&mut checks, filter, |filter, check| filter.sees_check(check));
                expression.inspect(|expression| expression.retain(&mut checks, Record::check));
                let response = json(encode::agent_checks(&checks, pretty));
                return Ok(mark_filtered(response, filter, is_filtered));
            }
            Call::AgentSelf => {
                let mut agent = encode::agent_self(registry, &registry.own_node(), cluster::member(registry));
                if filter.is_none_or(Limited::has_rules) {
                    agent["Stats"] = stats::stats(registry);
                }
                return Ok(json_of(&agent, pretty));
            }
            Call::AgentMembers => return Ok(members(cluster::members(registry))),
            Call::Datacenters => return Ok(json_of(&[&me.datacenter], pretty)),
            Call::Leader => return Ok(json_of(&cluster::leader(&registry.cluster()), pretty)),
            Call::Peers => return Ok(json_of(&cluster::peers(&registry.cluster()), pretty)),
            Call::AgentService { id, hash, wait } => {
                registry.catch_up().await?;
                return self
                    .agent_service(&id, caller, (hash.as_deref(), wait), pretty, permit, filter)
                    .await;
            }
            Call::AgentHealthByName { name, as_text } => {
                registry.catch_up().await?;
                return Ok(self.health_by_name(&name, caller, as_text, pretty));
            }
            Call::AgentHealthById { id, as_text } => {
                registry.catch_up().await?;
                return self.health_by_id(&id, caller, as_text, pretty, filter);
            }
            Call::Read(read) => return self.blocking_read(read, pretty, access, permit).await,
        }
        Ok(InlineResponse::default())
    }

    async fn transact(
        &self,
        operations: Vec<Operation>,
        consistency: &'static str,
        pretty: bool,
        filter: Option<Limited<'_>>,
    ) -> Result<InlineResponse, ApiError> {
        self.prepare_read(consistency).await?;
        // Read the index first, so a blocking query on it misses no later change.
        let index = self.registry.index();
        let mut result = self.registry.transact(operations).await?;
        let is_filtered =
            result.as_mut().is_ok_and(|outcomes| retain_visible(outcomes, filter, Limited::sees_outcome));

        let (status, body) = transaction::result(&result, pretty);
        let response = mark_filtered(InlineResponse { status, ..json(body) }, filter, is_filtered);
        Ok(self.read_headers(response, index, consistency))
    }
}
