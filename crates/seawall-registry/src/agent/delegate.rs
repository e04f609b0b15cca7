//! Routes a client's request: `/v1/agent` to the private registry, and everything else to the servers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::request::Parts;
use http::{Method, StatusCode};
use seawall_net::access::{Grant, TokenError};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde_json::{Map, Value};

use super::callers::READ_AGE_MAX;
use super::heartbeat::Standing;
use super::request::{EVENTS, is_local, presented_token, target};
use super::upstream::{REQUEST_TIMEOUT, Secret};
use super::{Agent, Handle, members};
use crate::api::call::Call;
use crate::api::error::ApiError;
use crate::api::query::Query;
use crate::api::response::error_response;
use crate::api::route::SNAPSHOT;
use crate::api::{Delegate, check_not_narrowed, route};
use crate::gossip::NO_AGENTS;

/// As on the servers.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// A blocking query fails no sooner than this, or a client that retries at once would spin.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

#[async_trait]
impl Delegate for Handle {
    fn takes(&self, _: &Method, path: &str, _: &str) -> bool {
        path.starts_with("/v1/")
    }

    async fn handle(&self, head: &Parts, body: Vec<u8>, grant: &Grant) -> Result<InlineResponse, ApiError> {
        let (agent, path) = (&self.0, head.uri.path());
        let query = Query::parse(head.uri.query().unwrap_or_default())?;
        let token = agent.token_for(head, &query, grant)?;
        match path {
            _ if members::takes(path) => agent.handle_membership(head, &query, &token, grant).await,
            _ if path.starts_with("/v1/agent/") && head.method.is_safe() => {
                agent.read_local(head, grant, &token).await
            }
            _ if path.starts_with("/v1/agent/") => {
                agent.write(head, body, grant, &token, presented_token(head, &query, grant)).await
            }
            EVENTS if head.method == Method::GET => agent.list_events(head, &query, &token).await,
            route::AGENTS => Err(ApiError::internal("This process is an agent, not a registry server")),
            _ if path.starts_with("/v1/acl/") && presented_token(head, &query, grant).is_none() => {
                Box::pin(agent.acl_with_own_token(head, &query, body, &token)).await
            }
            _ if head.method == Method::GET && path != SNAPSHOT => agent.get(head, &query, &token).await,
            _ => agent.pass_on(head, body, &token).await,
        }
    }

    async fn finish(&self, head: &Parts, response: &mut InlineResponse) {
        if head.uri.path() == "/v1/agent/self" {
            self.0.describe_self(response, head);
        } else if !head.method.is_safe() && !members::takes(head.uri.path()) && response.status.is_success() {
            self.0.flush().await;
            // Unlike other refusals, this one lasts, so the registration would never reach a catalog.
            let is_lost =
                matches!(&*self.0.standing.borrow(), Standing::Refused(why) if why.contains(NO_AGENTS));
            if is_lost
                && ["/v1/agent/service/register", "/v1/agent/check/register"].contains(&head.uri.path())
            {
                *response = error_response(&ApiError::bad_request(NO_AGENTS));
            }
        }
    }
}

impl Agent {
    /// The token for the servers: the caller's, or the agent's for a local program that has none.
    fn token_for(&self, head: &Parts, query: &Query, grant: &Grant) -> Result<Secret, ApiError> {
        let token = match presented_token(head, query, grant) {
            Some(token) => Some(Arc::from(token)),
            None => self.upstream.default_token().filter(|_| grant.is_open() && is_local(head)),
        };
        // The port does not look at the token of a read that it allows anonymously, but the cache would serve it.
        let authenticate = |secret: &str| {
            self.expiry(&token).map_or_else(|| self.tokens.authenticate(secret.as_bytes()), Err)
        };
        match token.as_deref().map(authenticate) {
            Some(Err(error @ (TokenError::Revoked(_) | TokenError::Expired(..)))) => {
                Err(ApiError::new(StatusCode::FORBIDDEN, format!("ACL not found: {error}")))
            }
            Some(Err(error @ TokenError::Suspended(_))) if !self.tokens.is_sync_request(&head.headers) => {
                Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
            }
            _ => Ok(token),
        }
    }

    /// Serves a read under `/v1/agent` from the private registry.
    async fn read_local(
        &self,
        head: &Parts,
        grant: &Grant,
        token: &Secret,
    ) -> Result<InlineResponse, ApiError> {
        let request = self.api.parse(head, Vec::new())?;
        let may_wait = matches!(request.call, Call::AgentService { hash: Some(_), .. });
        let caller = self.caller(grant, token, READ_AGE_MAX).await?;

        let response = Box::pin(self.api.run_as(request, grant, &caller, head.extensions.get())).await?;
        if may_wait {
            check_not_narrowed(&caller, &self.caller(grant, token, READ_AGE_MAX).await?)?;
        }
        Ok(response)
    }

    pub(super) async fn get(
        self: &Arc<Self>,
        head: &Parts,
        query: &Query,
        token: &Secret,
    ) -> Result<InlineResponse, ApiError> {
        let read = self.plan_read(head, query, token)?;
        let blocking = query.blocking()?.filter(|_| read.as_ref().is_none_or(|read| !read.is_query));
        let too_many = |_| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "Too many clients are waiting for changes; try again",
            )
        };
        let _waiter = blocking.map(|_| self.waiters.try_acquire_owned()).transpose().map_err(too_many)?;
        if let Some(permit) = head.extensions.get::<Admitted>().filter(|_| blocking.is_some()) {
            permit.release();
        }
        let earliest_failure =
            tokio::time::sleep(blocking.map_or(Duration::ZERO, |(_, wait)| wait.min(FAILURE_PAUSE)));
        let respond = async {
            if let Some(read) = &read
                && let Some(response) = self.read(read, blocking).await?
            {
                return Ok(response);
            }
            let path = target(head, &[], &[], &self.node.name);
            let Some((_, wait)) = blocking else { return self.upstream.get(token, &path).await };
            tokio::select! {
                response = self.upstream.wait(token, &path, wait) => response,
                _ = self.tasks.stopping() => self.upstream.get(token, &target(head, &["index"], &[], &self.node.name)).await,
            }
        };
        let result = Box::pin(respond).await;
        if result.is_err() {
            earliest_failure.await;
        }
        result
    }

    /// A local program may use the agent's token, but neither read its secret nor log it out.
    async fn acl_with_own_token(
        self: &Arc<Self>,
        head: &Parts,
        query: &Query,
        body: Vec<u8>,
        token: &Secret,
    ) -> Result<InlineResponse, ApiError> {
        let mut response = match head.method.as_str() {
            "GET" => self.get(head, query, token).await?,
            "POST" => self.pass_on(head, body, &None).await?,
            _ => self.pass_on(head, body, token).await?,
        };

        if let Some(secret) = token {
            let quoted = Value::from(&**secret).to_string();
            response.body = String::from_utf8_lossy(&response.body).replace(&quoted, r#""<hidden>""#).into();
        }
        Ok(response)
    }

    async fn pass_on(
        &self,
        head: &Parts,
        mut body: Vec<u8>,
        token: &Secret,
    ) -> Result<InlineResponse, ApiError> {
        if head.method == Method::PUT && head.uri.path() == "/v1/session/create" {
            body = self.with_default_node(body).await?;
        }
        let timeout = if head.uri.path() == SNAPSHOT { SNAPSHOT_TIMEOUT } else { REQUEST_TIMEOUT };
        let path = target(head, &[], &[], &self.node.name);
        self.upstream.send(token, head.method.clone(), &path, body.into(), timeout).await
    }

    /// Puts a new session on this node, unless it names one. The servers refuse a malformed body.
    async fn with_default_node(&self, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let parsed =
            if body.is_empty() { Ok(Map::new()) } else { serde_json::from_slice::<Map<_, _>>(&body) };
        let Ok(mut fields) = parsed else { return Ok(body) };
        let is_node = |name: &str| name.replace('_', "").eq_ignore_ascii_case("node");
        fields.retain(|name, value| !is_node(name) || !(value.is_null() || value == ""));
        if !fields.keys().any(|name| is_node(name)) {
            self.flush().await;
            // The node with this name may be another machine's.
            if let Standing::Refused(reason) = &*self.standing.borrow() {
                return Err(ApiError::internal(format!("Missing node registration: {reason}")));
            }
            fields.insert("Node".to_owned(), self.node.name.as_str().into());
        }
        Ok(Value::Object(fields).to_string().into())
    }
}
