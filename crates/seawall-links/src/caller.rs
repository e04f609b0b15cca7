//! On whose authority a request runs, and which links that covers.
//!
//! The server checks tokens, and decides who gets in without one. It leaves [API keys](crate::keys) to `identify`.
//!
//! A proxy on this machine that adds no header makes its clients look local. So a local caller without a credential has
//! only the links that no key owns.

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
use seawall_net::listeners::Listeners;
use seawall_net::local_user;
use seawall_net::page::{Credential, Login, origin};
use seawall_net::problem::Problem;
use seawall_oidc::Sso;
use seawall_policy::Wall;

use crate::api::Api;
use crate::config::Config;
use crate::keys::{self, Issued, Key};
use crate::link::{LinkState, StoredLink};
use crate::service::Service;
use crate::{pages, stack};

/// The default is an operator, who may use every link. A handler's caller has the level that its route requires.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// The API key's id. It owns the links that this caller creates.
    pub key_id: Option<String>,
    /// Whether other owners' links are hidden. Without a key, that leaves the links that have no owner.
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

    pub(crate) fn local(request: &Parts) -> Caller {
        Caller { own_links_only: true, ..Caller::operator(request) }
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

    /// Whether it has no credential, and is let in because it is on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.own_links_only && self.key_id.is_none()
    }

    /// Whether it may see what is collected over all links. A local caller may while no key can own one.
    pub(crate) async fn sees_totals(&self, service: &Service) -> Result<bool, Problem> {
        Ok(self.sees_all_links() || self.is_local() && keys::issued(service).await? == Issued::Nothing)
    }

    /// Whether a caller with the admin level may manage keys. A local one may only until there is an admin key, which
    /// someone has to create.
    pub(crate) async fn manages_keys(&self, service: &Service) -> Result<bool, Problem> {
        Ok(!self.is_local() || keys::issued(service).await? != Issued::Admin)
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
    pub(crate) sso: Option<Sso>,
    tokens: Arc<Tokens>,
    listeners: Listeners,
}

impl Authenticator {
    pub(crate) fn new(service: &Arc<Service>, config: &Config, host: &Host) -> Arc<Authenticator> {
        let login = Login::new(pages::SITE, &service.secret, config.listener.listen, host);
        Arc::new(Authenticator {
            service: service.clone(),
            login,
            sso: Sso::new(crate::NAME, pages::SSO_PATH, host),
            tokens: host.node().tokens.clone(),
            listeners: host.listeners.clone(),
        })
    }

    async fn caller(&self, request: &Parts, required: Level) -> Result<Caller, Problem> {
        if let Some(secret) = keys::presented(&request.headers) {
            let key = keys::authenticate(&self.service, &Credential::of(&secret)).await?;
            require(key.level.into(), required)?;
            return Ok(Caller::with_key(&key, request, &self.service));
        }

        let mut tokens = self.tokens.presented(&request.headers, &request.uri).flatten();
        if tokens.any(|token| level_of(&token) >= Some(required)) {
            return Ok(Caller::operator(request));
        }

        if is_local_program(request) && self.allows_local(request, required).await? {
            return Ok(Caller::local(request));
        }
        if self.allows_anonymous(request, required) {
            return Ok(Caller { is_anonymous: true, ..Caller::operator(request) });
        }

        let message = format!(
            "this request needs an API key or a token with the {} level: send `Authorization: Bearer KEY`",
            required.as_str()
        );
        Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message))
    }

    async fn allows_local(&self, request: &Parts, required: Level) -> Result<bool, Problem> {
        let path = request.uri.path();
        if !self.tokens.is_empty() {
            let is_delete = request.method == Method::DELETE
                && path.strip_prefix("/api/v1/links/").is_some_and(|code| !code.contains('/'));
            return Ok(required <= Level::Read
                || is_create(request)
                || is_delete
                || path == "/api/v1/import");
        }

        if path.starts_with("/api/v1/keys") {
            Caller::local(request).manages_keys(&self.service).await
        } else if path.starts_with("/api/v1/webhooks") {
            // Undelivered messages hold the links of every key.
            Caller::local(request).sees_totals(&self.service).await
        } else {
            Ok(true)
        }
    }

    /// The server has checked this already, unless it took the caller for a local one.
    fn allows_anonymous(&self, request: &Parts, required: Level) -> bool {
        self.listeners.anonymous_reads()
            && (required <= Level::Read || is_create(request) && self.tokens.is_empty())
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

fn is_create(request: &Parts) -> bool {
    request.method == Method::POST && request.uri.path() == "/api/v1/links"
}

/// A page that DNS rebinding has given this port's origin sends `Origin` with a write, which makes it remote. On a read
/// only the host name shows it. HTTP/1.0 shows a proxy that adds no header, such as nginx with a plain `proxy_pass`.
/// Another user may be such a proxy too, or an application, which must still be able to create links.
fn is_local_program(request: &Parts) -> bool {
    origin::is_local_client(request)
        && request.version != Version::HTTP_10
        && !origin::is_cross_origin(&request.headers)
        && (!request.method.is_safe() || origin::is_local_host(&request.headers))
        && (is_create(request) || !local_user::is_other_user(request))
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
