//! On whose authority a request runs, and which links that covers.
//!
//! The server checks tokens, and decides who gets in without one. It leaves [API keys](crate::keys) to `identify`.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Version};
use seawall_net::access::{ClientAddr, Level, Requirement, Resource, Token, Tokens};
use seawall_net::host::Host;
use seawall_net::page::{Credential, Login, origin};
use seawall_net::problem::Problem;
use seawall_policy::Wall;

use crate::api::Api;
use crate::config::Config;
use crate::keys::{self, Key};
use crate::link::{LinkState, StoredLink};
use crate::service::Service;
use crate::{pages, stack};

/// The default is an operator, who may use every link. A handler's caller has the level that its route requires.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// The API key's id. It owns the links that this caller creates.
    pub key_id: Option<String>,
    /// Whether other owners' links are hidden.
    pub own_links_only: bool,
    /// The only host whose links it may see and create.
    pub domain: Option<String>,
    /// Whether `domain` is the default one, which a link does not name.
    pub is_default_domain: bool,
    /// It has no credential, and is on another machine or is a web page of another site.
    pub is_anonymous: bool,
    pub address: Option<IpAddr>,
}

impl Caller {
    pub(crate) fn operator(request: &Parts) -> Caller {
        Caller {
            address: request.extensions.get::<ClientAddr>().map(|client| client.ip),
            ..Caller::default()
        }
    }

    pub(crate) fn with_key(key: &Key, request: &Parts, service: &Service) -> Caller {
        Caller {
            key_id: Some(key.id.clone()),
            own_links_only: !key.all_links,
            domain: key.domain.clone(),
            is_default_domain: key.domain.as_deref() == service.domains.all().next(),
            ..Caller::operator(request)
        }
    }

    /// Whether the link exists for this caller. An anonymous one learns no target that a visit would not reveal, and
    /// nothing about a key's links.
    #[must_use]
    pub fn may_access(&self, link: &StoredLink, now: Wall) -> bool {
        if self.is_anonymous {
            return matches!(link.state(now), LinkState::Active | LinkState::Deleted)
                && link.owner.is_none()
                && link.settings.password_hash.is_none()
                && link.settings.max_visits.is_none();
        }
        let is_on_domain = self.domain.is_none()
            || self.domain == link.id.domain
            || (self.is_default_domain && link.id.domain.is_none());
        is_on_domain && (!self.own_links_only || link.owner == self.key_id)
    }

    /// Whether [`Caller::may_access`] holds for every link.
    #[must_use]
    pub fn sees_all_links(&self) -> bool {
        !self.is_anonymous && !self.own_links_only && self.domain.is_none()
    }
}

impl FromRequestParts<Arc<Api>> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Api>) -> Result<Caller, Problem> {
        parts
            .extensions
            .get()
            .cloned()
            .ok_or_else(|| Problem::internal("the route does not identify its caller"))
    }
}

/// What it takes to identify the callers of the API and the pages.
pub(crate) struct Authenticator {
    pub(crate) service: Arc<Service>,
    pub(crate) login: Arc<Login>,
    tokens: Arc<Tokens>,
}

impl Authenticator {
    pub(crate) fn new(service: &Arc<Service>, config: &Config, host: &Host) -> Arc<Authenticator> {
        let login = Login::new(pages::SITE, &service.secret, config.listener.listen, host);
        Arc::new(Authenticator { service: service.clone(), login, tokens: host.node().tokens.clone() })
    }

    async fn caller(&self, request: &Parts, required: Level) -> Result<Caller, Problem> {
        if let Some(secret) = keys::presented(&request.headers) {
            let key = keys::authenticate(&self.service, &Credential::of(&secret)).await?;
            require(key.level.into(), required)?;
            return Ok(Caller::with_key(&key, request, &self.service));
        }
        let mut tokens = self.tokens.presented(&request.headers, &request.uri).flatten();
        if tokens.any(|token| level_of(&token) >= Some(required))
            || self.needs_no_credential(request, required)
        {
            return Ok(Caller::operator(request));
        }
        let is_create = request.method == Method::POST && request.uri.path() == "/api/v1/links";
        if required > Level::Read && !is_create {
            let message = "this request needs an API key or a token: send `Authorization: Bearer KEY`";
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message));
        }
        Ok(Caller { is_anonymous: true, ..Caller::operator(request) })
    }

    /// A proxy on this machine that adds no header makes its clients look local, and nginx by default adds none. It
    /// does show itself by HTTP/1.0. Local programs rely on creating, importing and deleting in any case.
    fn needs_no_credential(&self, request: &Parts, required: Level) -> bool {
        let path = request.uri.path();
        let is_delete = request.method == Method::DELETE
            && path.strip_prefix("/api/v1/links/").is_some_and(|code| !code.contains('/'));
        let is_direct = request.version != Version::HTTP_10;
        let needs_no_token = required <= Level::Read || path == "/api/v1/links" || self.tokens.is_empty();
        is_local_program(request) && (is_delete || path == "/api/v1/import" || (is_direct && needs_no_token))
    }
}

/// The middleware of the API: verifies a key, and adds the [`Caller`] to the request.
pub(crate) async fn identify(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();
    if let Requirement::Level(level) | Requirement::Operator(level) =
        stack::requirement(&head.method, head.uri.path())
    {
        let caller = authenticator.caller(&head, level).await?;
        head.extensions.insert(caller);
    }
    let mut response = next.run(Request::from_parts(head, body)).await;
    // The CDN that caches the redirects sees these too, and would show one caller's response to the next.
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    Ok(response)
}

/// A page that DNS rebinding has given this port's origin sends `Origin` with a write, which makes it remote. On a read
/// only the host name shows it.
fn is_local_program(request: &Parts) -> bool {
    origin::is_local_client(request)
        && !origin::is_cross_origin(&request.headers)
        && (!request.method.is_safe() || origin::is_local_host(&request.headers))
}

/// The token's highest level on links' data.
pub(crate) fn level_of(token: &Token) -> Option<Level> {
    [Level::Admin, Level::Write, Level::Read]
        .into_iter()
        .find(|level| token.allows(crate::NAME, *level, Resource::Whole))
}

pub(crate) fn require(level: Level, required: Level) -> Result<(), Problem> {
    if level >= required {
        return Ok(());
    }
    let message =
        format!("this needs the {} level, and you have the {} level", required.as_str(), level.as_str());
    Err(Problem::new(StatusCode::FORBIDDEN, "insufficient_scope", message))
}
