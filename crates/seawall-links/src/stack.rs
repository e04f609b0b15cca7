//! The request stack, outermost first.
//!
//! 1. The server: connection and header limits, operational endpoints (`/-/ready` stays available while
//!    everything else is shed), authorization ([`requirement`]), and admission control, which
//!    runs early so that a shed request costs almost nothing. [`priority`] sets the shedding order.
//! 2. [`Redirects`]: the fast path for in-process cache hits.
//! 3. The router below, for everything that may wait.
//! 4. Next to the store: a bulkhead and a breaker for each shard's reads and writes ([`crate::guard`]).

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::header::CACHE_CONTROL;
use http::{HeaderValue, Method};
use seawall_net::access::{Level, Requirement};
use seawall_net::host::Host;
use seawall_net::layer::deadline::DeadlineLayer;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::problem::Problem;
use seawall_policy::priority::Priority;

use crate::api::{self, Api, problems};
use crate::authenticator::Authenticator;
use crate::config::Config;
use crate::redirect::{self, Redirects};
use crate::service::Service;
use crate::{compat, pages};

/// A request's shedding priority. A redirect has a user waiting with no alternative, a create can be retried,
/// and a list is only informational.
pub(crate) fn priority(method: &Method, path: &str) -> Priority {
    match (path.strip_prefix("/api/"), method) {
        (None, _) if path.starts_with("/admin/") || path == "/admin" || compat::serves(path) => Priority::P1,
        (None, _) => Priority::P0,
        (Some("v1/links" | "v1/hot-links" | "v1/overview"), &Method::GET | &Method::HEAD) => Priority::P3,
        (Some(_), _) => Priority::P1,
    }
}

/// Redirects are public, and the API needs a scope.
#[inline]
pub(crate) fn requirement(method: &Method, path: &str) -> Requirement {
    match path.strip_prefix("/api/v1/") {
        Some(rest) if rest.starts_with("webhooks") => Requirement::Level(Level::Admin),
        Some(rest) if rest.starts_with("keys") => Requirement::Operator(Level::Admin),
        Some(rest) if matches!(rest.split('/').nth(2), Some("review" | "restore" | "owner")) => {
            Requirement::Level(Level::Admin)
        }
        Some(_) => Requirement::Level(if method.is_safe() { Level::Read } else { Level::Write }),
        None if method.is_safe() && !path.bytes().skip(1).any(|byte| byte == b'/') => Requirement::Public,
        None if redirect::code_in(path).is_some() || pages::serves(path) || compat::serves(path) => {
            Requirement::Public
        }
        None => Requirement::Unlisted,
    }
}

/// Every route of the API and the pages. Any other path is a visit.
pub fn router(redirects: Arc<Redirects>, service: &Arc<Service>, config: &Config, host: &Host) -> Router {
    let creates = RateLimitLayer::new("creates", &config.create_rate, host);
    let authenticator = Authenticator::new(service, pages::SITE, pages::SSO_PATH, config, host);
    let api = Arc::new(Api {
        service: service.clone(),
        body_max: config.body_max,
        is_read_only: host.node().is_isolated,
    });
    let mut home = Router::new();
    if config.root_url.is_empty() {
        let root = redirect::slow_path.layer(from_fn_with_state(authenticator.clone(), pages::offer_home));
        home = home.route_service("/", root.with_state(redirects.clone()));
    }
    api::routes(&creates)
        .router()
        .route_layer(from_fn_with_state(authenticator.clone(), identify))
        .with_state(api.clone())
        .merge(compat::router(api.clone(), &creates))
        .merge(pages::router(api, authenticator, &creates, host))
        .merge(home)
        .fallback_service(redirect::slow_path.with_state(redirects))
        .method_not_allowed_fallback(async || problems::method_not_allowed())
        // Honour the client's deadline, so no work continues after it has given up.
        .layer(DeadlineLayer::new(host.clock.clone()))
}

/// The middleware of the API: verifies a key, and adds the [`Caller`](crate::caller::Caller) to the request.
async fn identify(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();
    if let Requirement::Level(level) | Requirement::Operator(level) =
        requirement(&head.method, head.uri.path())
    {
        let caller = authenticator.caller(&head, level).await?;
        head.extensions.insert(caller);
    }
    let mut response = next.run(Request::from_parts(head, body)).await;
    // The CDN that caches the redirects sees these too, and would show one caller's response to the next.
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_have_highest_priority_and_lists_lowest() {
        for (method, path, priority) in [
            (Method::GET, "/aB7x3K", Priority::P0),
            (Method::HEAD, "/aB7x3K", Priority::P0),
            (Method::POST, "/api/v1/links", Priority::P1),
            (Method::DELETE, "/api/v1/links/aB7x3K", Priority::P1),
            (Method::GET, "/api/v1/links/aB7x3K", Priority::P1),
            (Method::GET, "/api/v1/links", Priority::P3),
        ] {
            assert_eq!(super::priority(&method, path), priority, "{method} {path}");
        }
    }
}
