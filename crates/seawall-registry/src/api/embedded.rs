//! The API's steps one by one, for a [`Delegate`](super::Delegate) that does something between them.

use http::request::Parts;
use seawall_net::access::{Grant, Level, Token};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::Api;
use super::access::{Access, Limited};
use super::call::Call;
use super::fields::Result;
use super::parse::{Request, parse};
use crate::caller::Caller;
use crate::state::State;

impl Api {
    pub(crate) fn parse(&self, head: &Parts, body: Vec<u8>) -> Result<Request> {
        self.parse_with_query(head, head.uri.query().unwrap_or_default(), body)
    }

    fn parse_with_query(&self, head: &Parts, query: &str, body: Vec<u8>) -> Result<Request> {
        let mut parsed = parse(head.method.as_str(), head.uri.path(), query, body, &self.options)?;
        if let Call::AgentHealthByName { as_text, .. } | Call::AgentHealthById { as_text, .. } =
            &mut parsed.call
        {
            *as_text |= super::front::prefers_text(&head.headers);
        }
        Ok(Request { caller: Caller::of(head, &self.registry.me), ..parsed })
    }

    /// Checks the token's prefixes, with the owners of ids looked up in `state`.
    pub(crate) fn authorize(&self, call: &Call, grant: &Grant, state: &State) -> Result<()> {
        let access = Access::new(grant, &self.registry);
        let Some(limited) = access.limited(Level::Admin) else { return Ok(()) };
        let own_node = self.registry.own_node();
        limited.check(call, &state.machine(), &own_node, &[])
    }

    /// The `Stats` of `/v1/agent/self`, unless the token's scopes cover only a part of the registry.
    pub(crate) fn stats(&self, grant: &Grant) -> Option<serde_json::Value> {
        let access = Access::new(grant, &self.registry);
        access.filter().is_none_or(Limited::has_rules).then(|| super::stats::stats(&self.registry))
    }

    /// Checks the token's prefixes and executes the request.
    pub(crate) async fn run(
        &self,
        request: Request,
        grant: &Grant,
        permit: Option<&Admitted>,
    ) -> Result<InlineResponse> {
        self.execute(request, &Access::new(grant, &self.registry), permit).await
    }

    /// Checks a call against the scopes of `caller`, which this process need not know as a token.
    pub(crate) async fn authorize_as(&self, call: &Call, grant: &Grant, caller: &Token) -> Result<()> {
        Access { grant, token: Some(caller), registry: &self.registry }.check(call).await
    }

    /// Like [`Api::run`], with the scopes of `caller`.
    pub(crate) async fn run_as(
        &self,
        request: Request,
        grant: &Grant,
        caller: &Token,
        permit: Option<&Admitted>,
    ) -> Result<InlineResponse> {
        self.execute(request, &Access { grant, token: Some(caller), registry: &self.registry }, permit).await
    }

    /// Serves the request `head` with `query` in place of its own.
    pub(crate) async fn respond(
        &self,
        head: &Parts,
        query: &str,
        body: Vec<u8>,
        grant: &Grant,
    ) -> Result<InlineResponse> {
        let request = self.parse_with_query(head, query, body)?;
        Box::pin(self.run(request, grant, head.extensions.get::<Admitted>())).await
    }
}
