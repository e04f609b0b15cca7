//! Authorization for an HTTP port: compares a route's [`Requirement`] with the caller's token and origin.
//!
//! | anonymous reads | tokens | a caller without a token may |
//! |---|---|---|
//! | closed | some | use public routes only, even from this machine: a TCP proxy's clients look local |
//! | closed | none | also do anything, if it calls a loopback port directly |
//! | open | some | read; write if it calls a loopback port directly |
//! | open | none | read; write from this machine, even through a proxy |
//!
//! Operator routes are stricter: see [`crate::operator`]. In the registry, ACL rules can change the table: see [`part`].

mod part;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use http::{Method, Request, StatusCode, Version};

use crate::access::{Denial, Grant, Level, Requirement, Resource, Token, TokenError, Tokens};
use crate::auth::{self, Caller};
use crate::exchange::Exchange;
use crate::listeners::{Bound, Listeners, WriteAccess};
use crate::local_user::{self, LocalConnection};
use crate::operator;
use crate::problem::Problem;

pub(super) struct Guard {
    listen: SocketAddr,
    listeners: Listeners,
    tokens: Arc<Tokens>,
    /// Whether other machines can connect, or the port's creator asked for tokens as if they could.
    is_exposed: bool,
    /// If not, the port serves a system's own users or proxies traffic.
    is_api: bool,
    is_read_only: bool,
}

/// How to serve an authorised request.
pub(super) enum Verdict {
    Allowed,
    /// A [`Requirement::Part`] route.
    Granted {
        grant: Grant,
        is_partial: bool,
    },
    /// A [`Requirement::Readiness`] route, for a caller who may not see the details.
    Summary,
}

/// One request under examination.
struct Check<'a, E> {
    guard: &'a Guard,
    exchange: &'a E,
    request: &'a Request<Body>,
    peer: SocketAddr,
    anonymous_reads: bool,
}

impl Guard {
    pub(super) fn new(bound: &Bound, listeners: &Listeners) -> Guard {
        let mut tokens = listeners.node().tokens.clone();
        let has_list = matches!(bound.writes, WriteAccess::Token(_));
        if let WriteAccess::Token(list) = &bound.writes
            && !Arc::ptr_eq(list, &listeners.exposure().tokens)
        {
            // A library user has given this port its own tokens.
            tokens = Arc::default();
            tokens.set_file(crate::access::TokenFile::in_clear(list));
        }
        local_user::detect_support();
        Guard {
            listen: bound.addr,
            listeners: listeners.clone(),
            tokens,
            is_exposed: has_list || !bound.addr.ip().is_loopback(),
            is_api: has_list || listeners.is_api(bound.addr),
            is_read_only: listeners.node().is_isolated,
        }
    }

    pub(super) fn local_connection(&self, peer: SocketAddr) -> Option<LocalConnection> {
        LocalConnection::new(peer, self.listen)
    }

    #[inline]
    pub(super) fn check(
        &self,
        requirement: Requirement,
        request: &Request<Body>,
        peer: SocketAddr,
        exchange: &impl Exchange,
    ) -> Result<Verdict, Box<Denial>> {
        if self.is_read_only {
            refuse_write(requirement, request, exchange)?;
        }
        if matches!(requirement, Requirement::Public | Requirement::UserToken) {
            return Ok(Verdict::Allowed);
        }
        if matches!(requirement, Requirement::Level(_) | Requirement::Operator(_))
            && exchange.verifies_key(request.uri().path(), request.headers())
        {
            return Ok(Verdict::Allowed);
        }
        let anonymous_reads = self.listeners.anonymous_reads();
        Check { guard: self, exchange, request, peer, anonymous_reads }.run(requirement)
    }
}

#[cold]
fn refuse_write(
    requirement: Requirement,
    request: &Request<Body>,
    exchange: &impl Exchange,
) -> Result<(), Box<Denial>> {
    let is_read = request.method().is_safe() || matches!(requirement, Requirement::Level(Level::Read));
    if is_read || (request.method() == Method::POST && exchange.is_login(request.uri().path())) {
        return Ok(());
    }

    let problem = Problem::new(StatusCode::FORBIDDEN, "read_only", "this is a read-only copy of a backup");
    Err(Box::new(Denial { problem, token_error: None, anonymous_reads: false }))
}

impl<E: Exchange> Check<'_, E> {
    fn run(&self, requirement: Requirement) -> Result<Verdict, Box<Denial>> {
        let by_method = if self.request.method().is_safe() { Level::Read } else { Level::Write };
        let (level, is_anonymous_allowed) = match requirement {
            Requirement::Public | Requirement::UserToken => return Ok(Verdict::Allowed),
            Requirement::Readiness => return Ok(self.readiness()),
            Requirement::Part(level) => return self.part(level),
            Requirement::Operator(level) => return self.operator(level),
            Requirement::Internal => (Level::Admin, !self.is_forwarded_from_afar()),
            Requirement::Level(level) => (level, self.allows_anonymous(level)),
            Requirement::Unlisted if !self.anonymous_reads => {
                let not_found = |_| self.denial(Problem::not_found("unknown path or method"), None);
                return self.run(Requirement::Level(Level::Admin)).map_err(not_found);
            }
            Requirement::Unlisted | Requirement::ByMethod => {
                (by_method, !self.guard.is_api || self.allows_anonymous(by_method))
            }
        };
        if !is_anonymous_allowed {
            self.token_for(level)?;
        }
        Ok(Verdict::Allowed)
    }

    fn readiness(&self) -> Verdict {
        let is_detailed = self.is_direct_from_this_machine()
            || self.allows_anonymous(Level::Metrics)
            || self.token_for(Level::Metrics).is_ok();
        if is_detailed { Verdict::Allowed } else { Verdict::Summary }
    }

    fn operator(&self, level: Level) -> Result<Verdict, Box<Denial>> {
        let has_tokens = !self.guard.tokens.is_empty();
        if !has_tokens
            && self.is_direct_from_this_machine()
            && operator::is_local_operator(Some(self.peer), self.request.headers())
            && self.guard.local_connection(self.peer).is_some_and(|local| local.is_from_own_user())
        {
            return Ok(Verdict::Allowed);
        }
        let Err(denial) = self.token_for(level) else { return Ok(Verdict::Allowed) };
        // Where reads are open, clients know `operators_only` as the code for a missing or unknown token.
        let has_own_cause = matches!(
            denial.token_error,
            Some(TokenError::Revoked(_) | TokenError::Expired(..) | TokenError::Suspended(_))
        );
        let is_refused_write = self.guard.is_api && !self.allows_anonymous(Level::Write);
        if denial.lacks_scope() || has_own_cause || is_refused_write || (has_tokens && !self.anonymous_reads)
        {
            return Err(denial);
        }
        let cause = if has_tokens { &denial.problem.message } else { operator::LOCAL_ADVICE };
        Err(self.denial(operator::refusal(cause), denial.token_error.clone()))
    }

    /// Applies the table in the module's documentation.
    fn allows_anonymous(&self, level: Level) -> bool {
        let (Guard { tokens, is_exposed, is_api, .. }, request) = (self.guard, self.request);
        if !self.anonymous_reads {
            return tokens.is_empty() && !is_exposed && self.is_direct_from_this_machine();
        }
        if level == Level::Metrics {
            return !self.is_forwarded_from_afar();
        }
        if request.method().is_safe() || (level == Level::Read && !is_api) {
            return true;
        }
        !is_exposed
            && match self.caller() {
                Caller::Local => true,
                Caller::LocalThroughProxy => tokens.is_empty(),
                Caller::Remote => {
                    tokens.is_empty()
                        && self.exchange.is_public_without_tokens(request.method(), request.uri().path())
                }
            }
    }

    /// nginx with a plain `proxy_pass` adds no header, but shows itself by HTTP/1.0.
    fn caller(&self) -> Caller {
        match Caller::from_headers(self.request.headers()) {
            Caller::Local if self.request.version() == Version::HTTP_10 => Caller::LocalThroughProxy,
            caller => caller,
        }
    }

    fn is_direct_from_this_machine(&self) -> bool {
        self.peer.ip().to_canonical().is_loopback() && self.caller() == Caller::Local
    }

    /// Whether a proxy forwards the request for a client on another machine.
    fn is_forwarded_from_afar(&self) -> bool {
        let headers = self.request.headers();
        auth::is_forwarded(headers)
            && (!self.peer.ip().to_canonical().is_loopback()
                || Caller::from_headers(headers) == Caller::Remote)
    }

    fn presented(&self) -> impl Iterator<Item = Result<Arc<Token>, TokenError>> {
        self.guard.tokens.presented(self.request.headers(), self.request.uri())
    }

    /// The presented token that has `level` on the whole system.
    fn token_for(&self, level: Level) -> Result<Arc<Token>, Box<Denial>> {
        let system = self.exchange.system();
        let (mut valid, mut error) = (None, None);
        for presented in self.presented() {
            match presented {
                Ok(token) if token.allows(system, level, Resource::Whole) => return Ok(token),
                Ok(token) => valid = Some(token),
                Err(TokenError::Unknown) if error.is_some() => {}
                Err(cause) => error = Some(cause),
            }
        }
        let scope = format!("{system}:{}", level.as_str());
        let message = match (valid, &error) {
            (Some(token), _) => return Err(self.denial(token.lacks(&scope), None)),
            _ if self.guard.tokens.is_empty() => {
                "this request needs a token, and this server has none: set exposure.token_file".to_owned()
            }
            // Not 401: the token may be good, and a balancer or client should try another server.
            (None, Some(cause @ TokenError::Suspended(_))) => {
                return Err(self.denial(Problem::unavailable(cause.to_string()), error));
            }
            (None, Some(cause)) => format!("{cause}; this request needs the scope {scope}"),
            (None, None) => {
                format!(
                    "this request needs a token with the scope {scope}: send `Authorization: Bearer TOKEN`"
                )
            }
        };
        Err(self.denial(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message), error))
    }

    fn denial(&self, problem: Problem, token_error: Option<TokenError>) -> Box<Denial> {
        Box::new(Denial { problem, token_error, anonymous_reads: self.anonymous_reads })
    }
}
