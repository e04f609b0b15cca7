//! Checks each call against the scopes or rules of the caller's token, and protects Seawall's own records.
//!
//! The server has already checked the level ([`super::route::level`]). A token with rules gets Consul's decisions. One
//! with only scopes differs in two ways. A service's scope shows its nodes, and a key's scope allows sessions. And a call
//! that names something outside the scopes is refused, because an empty result would claim that it is absent.

mod aliases;
mod catalog;
pub(super) mod denial;
mod limited;
mod queries;
mod reserved;
mod sessions;
mod visible;

use std::sync::Arc;

use http::Method;
use seawall_net::access::{Denial, Grant, Level, Resource, Token, TokenError};

use super::call::{Call, ToolCall, is_read};
use super::error::ApiError;
use super::fields::Result;
use crate::machine::transaction::{Operation, WriteOp};
use crate::result::ReadQuery;
use crate::service::Registry;
pub(super) use denial::check_readable;
use denial::{SYSTEM, denied, invalid_token, refused_token};
pub(super) use limited::Limited;
pub(crate) use visible::retain_instances;
pub(super) use visible::{Subjects, mark_filtered, retain_visible};

/// The server's refusal in Consul's form. `None` keeps the 401 for a missing or unknown token, which clients of a
/// registry with anonymous reads know.
pub(super) fn consul_error(denial: &Denial) -> Option<ApiError> {
    let message = &denial.problem.message;
    match denial.token_error {
        Some(TokenError::Unknown) | None if denial.anonymous_reads && !denial.lacks_scope() => None,
        Some(TokenError::Suspended(cause)) => Some(refused_token(TokenError::Suspended(cause))),
        Some(_) => Some(invalid_token(message)),
        None => Some(denied(message)),
    }
}

/// The routes that need no token, even while the anonymous one has no rules. Health indicators, such as Spring's, send
/// these reads without the application's token. The list of services is then empty.
pub(super) fn admits_anonymous(method: &Method, path: &str) -> bool {
    matches!(
        (method.as_str(), path),
        ("GET", "/v1/status/leader" | "/v1/status/peers" | "/v1/catalog/services")
            | ("POST", "/v1/acl/login")
    )
}

/// What one request may touch.
pub(super) struct Access<'a> {
    pub(super) grant: &'a Grant,
    /// Whose scopes apply: the grant's token, or at an agent what the servers say about the caller.
    pub(super) token: Option<&'a Token>,
    pub(super) registry: &'a Registry,
}

impl<'a> Access<'a> {
    pub(super) fn new(grant: &'a Grant, registry: &'a Registry) -> Access<'a> {
        Access { grant, token: grant.token(), registry }
    }

    /// The server admits a token that has the admin level on any area of the API. This checks the area.
    pub(super) fn check_admin(&self, method: &str, path: &str) -> Result<()> {
        if super::route::level(method, path) != Level::Admin {
            return Ok(());
        }
        let Some(limited) = self.limited(Level::Admin) else { return Ok(()) };

        if path.starts_with(super::acl::PATH) {
            limited.need(Level::Admin, Resource::Acl)
        } else if path.starts_with("/v1/operator/") || path.starts_with("/v1/agent/force-leave/") {
            limited.need(Level::Admin, Resource::Operator)
        } else if path.starts_with("/v1/agent/") {
            limited.need(Level::Admin, Resource::Agent(&self.registry.own_node()))
        } else if method == "GET" {
            limited.read_snapshot()
        } else {
            limited.need(Level::Admin, Resource::Whole)
        }
    }

    /// Refuses a call that touches anything outside the token's scopes. Lists pass, and must be filtered.
    pub(super) async fn check(&self, call: &Call) -> Result<()> {
        self.protect_reserved(call)?;
        self.protect_session(call).await?;
        let level = if is_read(call) { Level::Read } else { Level::Write };
        let Some(limited) = self.limited(level) else { return Ok(()) };
        if !limited.0.allows_some(SYSTEM, level) {
            return limited.need(level, Resource::Whole);
        }
        if depends_on_state(call) {
            self.registry.catch_up().await?;
        }
        let agent_nodes = nodes_of(call, self.registry);
        let own_node = self.registry.own_node();
        limited.check(call, &self.registry.state.machine(), &own_node, &agent_nodes)
    }

    /// Keeps a checked call from gaining an effect by a later change of the catalog.
    pub(super) fn confine(&self, call: &mut Call) -> Result<()> {
        if let (Call::CatalogRegister(registration), Some(limited)) = (&mut *call, self.limited(Level::Write))
        {
            registration.skip_node_update |=
                !limited.0.allows(SYSTEM, Level::Write, Resource::Node(&registration.node.name));
        }
        self.filter().map_or(Ok(()), |filter| filter.limit_aliases(call, self.registry))
    }

    /// [`Access::check`] for a read, which depends on no state.
    pub(super) fn check_read(&self, read: &ReadQuery) -> Result<()> {
        self.filter().map_or(Ok(()), |limited| limited.read(read))
    }

    /// The grant's token as it is now, for a call that has waited.
    pub(super) fn current_token(&self) -> Result<Option<Arc<Token>>> {
        self.grant.current_token().map_err(refused_token)
    }

    /// Refuses the response to a call whose token was revoked or lost a scope while it waited.
    pub(super) fn refresh(&self) -> Result<()> {
        match (self.token, self.current_token()?) {
            (Some(before), Some(now)) => check_not_narrowed(before, &now),
            _ => Ok(()),
        }
    }

    /// `None` if the caller may read everything.
    pub(super) fn filter(&self) -> Option<Limited<'_>> {
        self.limited(Level::Read)
    }

    pub(super) fn limited(&self, level: Level) -> Option<Limited<'_>> {
        self.token.filter(|token| !token.allows(SYSTEM, level, Resource::Whole)).map(Limited)
    }
}

/// Refuses a response that was made with the scopes of `before`, unless the token still has them.
pub(crate) fn check_not_narrowed(before: &Token, now: &Token) -> Result<()> {
    if now.includes(before) {
        return Ok(());
    }
    Err(denied("the token has lost a scope while this request waited; send it again"))
}

/// Removes the entries of `/v1/agent/members` whose nodes the token may not read.
pub(crate) fn retain_members(members: &mut Vec<serde_json::Value>, token: Option<&Token>) {
    retain_visible(members, token.map(Limited), Limited::sees_member);
}

/// Whether the check looks up who owns an id, so that a lagging node could decide wrongly.
fn depends_on_state(call: &Call) -> bool {
    match call {
        Call::Put { .. } | Call::Delete { .. } | Call::DeleteTree(_) => false,
        Call::Acquire { .. } | Call::Release { .. } | Call::CreateSession(_) => false,
        Call::Transact { operations, .. } => operations.iter().any(|operation| {
            matches!(operation, Operation::Write(WriteOp::Set { .. } | WriteOp::Remove { .. }))
        }),
        call => !is_read(call),
    }
}

/// The nodes that `call` could change, if it is one of the agent API.
fn nodes_of(call: &Call, registry: &Registry) -> Vec<String> {
    match call {
        Call::RegisterCheck(check) if check.service_id.is_empty() => registry.machine_nodes(),
        Call::Tool(ToolCall::SetNodeMaintenance { .. }) => registry.machine_nodes(),
        // The node of a session that names none.
        Call::CreateSession(_) => Vec::from_iter(registry.machine_nodes().pop()),
        _ => registry.agent_nodes(),
    }
}
