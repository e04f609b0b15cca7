//! Finds a request's [`Caller`].
//!
//! The server checks tokens, and decides who gets in without one. It leaves [API keys](crate::keys) to this module.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use http::{Method, StatusCode, Version};
use seawall_net::access::{Level, Tokens};
use seawall_net::host::Host;
use seawall_net::listeners::Listeners;
use seawall_net::local_user;
use seawall_net::page::{Credential, Login, Site, origin};
use seawall_net::problem::Problem;
use seawall_oidc::Sso;

use crate::api::Api;
use crate::caller::{Caller, level_of, require};
use crate::config::Config;
use crate::keys::{self, Issued, Key};
use crate::service::Service;

/// What follows from the API keys.
impl Caller {
    pub(crate) fn with_key(key: &Key, request: &Parts, service: &Service) -> Caller {
        Caller {
            key_id: Some(key.id.clone()),
            own_links_only: !key.all_links,
            domain: key.domain.clone(),
            is_default_domain: key.domain.as_deref() == service.domains.all().next(),
            ..Caller::operator(request)
        }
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
    pub(crate) fn new(
        service: &Arc<Service>,
        site: Site,
        sso_path: &'static str,
        config: &Config,
        host: &Host,
    ) -> Arc<Authenticator> {
        let login = Login::new(site, &service.secret, config.listener.listen, host);
        Arc::new(Authenticator {
            service: service.clone(),
            login,
            sso: Sso::new(crate::NAME, sso_path, host),
            tokens: host.node().tokens.clone(),
            listeners: host.listeners.clone(),
        })
    }

    pub(crate) async fn caller(&self, request: &Parts, required: Level) -> Result<Caller, Problem> {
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
