//! What a route requires of its caller, and the two results of checking it.

use std::sync::Arc;

use http::StatusCode;

use super::{Level, Right, Token, TokenError, Tokens};
use crate::problem::Problem;

/// What a route requires of its caller. A level means a token with that level on the port's system, except where the
/// configuration lets anonymous callers in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Requirement {
    /// Nothing.
    Public,
    /// Nothing here: the handler authenticates the system's own users.
    UserToken,
    /// The handler checks a key that only the system's own processes know. A request that a proxy forwards from
    /// another machine also needs the admin level.
    Internal,
    /// `/-/ready`: anyone gets the verdict, and callers who may read metrics also get the details.
    Readiness,
    /// This level.
    Level(Level),
    /// This level on any part of the system. The handler must check the rest against the request's [`Grant`]. Unless
    /// the caller may use the whole system, the request goes to [`crate::exchange::Exchange::on_partial_head`].
    Part(Level),
    /// This level, even if anonymous reads are open. Without any tokens, a direct call from this machine.
    Operator(Level),
    /// The port does not know the route. If anonymous reads are closed, only the admin level reaches the router.
    Unlisted,
    /// The port lists no routes. On an API port, safe methods need the read level and others the write level.
    ByMethod,
}

impl Requirement {
    /// The requirement of a path that [`crate::ops::Ops`] serves.
    #[must_use]
    pub fn of_ops(path: &str) -> Option<Requirement> {
        match path {
            "/-/healthy" => Some(Requirement::Public),
            "/-/ready" => Some(Requirement::Readiness),
            "/metrics" | crate::facts::PATH => Some(Requirement::Level(Level::Metrics)),
            _ => None,
        }
    }
}

/// A request extension on [`Requirement::Part`] routes: on whose authority the request runs.
#[derive(Debug, Clone)]
pub struct Grant {
    pub(crate) token: Option<Arc<Token>>,
    pub(crate) tokens: Arc<Tokens>,
    /// See [`Tokens::is_sync_request`].
    pub(crate) is_sync: bool,
    /// What the caller would have without a token, if rules restrict that.
    pub(crate) default: Option<Right>,
}

impl Grant {
    /// The caller's token. `None` if the configuration lets this caller in without one.
    #[must_use]
    pub fn token(&self) -> Option<&Token> {
        self.token.as_deref()
    }

    /// Whether the request runs on what the configuration allows without a token, which rules may restrict.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.token.is_none() || self.default.is_some()
    }

    /// Whether the server has any tokens.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// The tokens that the server accepts.
    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Checks the token again, for a request that has waited.
    ///
    /// # Errors
    /// It has been removed or revoked meanwhile.
    pub fn refresh(&self) -> Result<(), TokenError> {
        self.current_token().map(drop)
    }

    /// The caller's token with the scopes that it has now.
    ///
    /// # Errors
    /// As for [`Grant::refresh`].
    pub fn current_token(&self) -> Result<Option<Arc<Token>>, TokenError> {
        if self.is_sync {
            return Ok(self.token.clone());
        }
        let current = self.token.as_ref().map(|token| self.tokens.refresh(token)).transpose()?;
        // A suspension hides the anonymous token's rules, which must not leave only the default.
        let default = self.default.filter(|_| self.tokens.suspension().is_none());
        Ok(current.map(|token| token.with_default(default)))
    }
}

/// Why a request was not authorised.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Denial {
    /// The response in the shared error format.
    pub problem: Problem,
    /// Set if the caller presented a token that is not accepted.
    pub token_error: Option<TokenError>,
    /// Whether anonymous reads are open on this server.
    pub anonymous_reads: bool,
}

impl Denial {
    /// Whether the token is valid and lacks a scope.
    #[must_use]
    pub fn lacks_scope(&self) -> bool {
        self.problem.code == INSUFFICIENT_SCOPE
    }
}

const INSUFFICIENT_SCOPE: &str = "insufficient_scope";

impl Token {
    /// The 403 for a request that needs `scope`.
    #[must_use]
    pub fn lacks(&self, scope: &str) -> Problem {
        let message = format!("the token `{}` lacks the scope {scope}", self.name);
        Problem::new(StatusCode::FORBIDDEN, INSUFFICIENT_SCOPE, message)
    }
}
