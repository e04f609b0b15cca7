//! What Go's HTTP server does around Consul's handlers: the root page, redirects to normalised paths, and compression.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use http::header::{ACCEPT, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use seawall_net::access::Grant;
use seawall_net::exchange::{Head, InlineResponse};

use super::{Api, compression, dispatch, paths};

/// Health checks of load balancers look for Consul's text.
pub(super) async fn root() -> &'static str {
    "Consul Agent"
}

pub(super) async fn handle(
    State(api): State<Arc<Api>>,
    Extension(grant): Extension<Grant>,
    request: Request,
) -> Response<Body> {
    let accepts_gzip = compression::is_accepted(request.headers());
    let normal = paths::normalized(request.uri().path()).filter(|_| request.method() == Method::GET);

    // The rare steps are boxed, because every blocking query holds this future.
    let mut response = match normal {
        Some(normal) => Box::pin(read_or_redirect(&api, &grant, request, normal)).await,
        None => dispatch::handle(&api, &grant, request).await,
    };
    if accepts_gzip && compression::is_worthwhile(&response) {
        Box::pin(api.compressor.compress(&api.registry.tasks, &mut response)).await;
    }
    response.into()
}

/// Completes a response of the fast path. Returns false if the request needs [`handle`] instead.
pub(super) fn finish_inline(api: &Api, head: &Head<'_>, response: &mut InlineResponse) -> bool {
    if paths::is_miss(response.status) {
        return paths::normalized(head.path).is_none();
    }
    let needs_gzip = compression::is_worthwhile(response) && compression::is_accepted(head.headers);
    !needs_gzip || api.compressor.reuse(response)
}

/// Consul always redirects. Here a key such as `a//b` can exist, and then takes precedence.
async fn read_or_redirect(api: &Api, grant: &Grant, request: Request, normal: String) -> InlineResponse {
    let (head, _) = request.into_parts();
    let query = head.uri.query().unwrap_or_default();

    // A blocking query must not wait on the wrong key, so look first.
    let parameters: Vec<&str> = query.split('&').filter(|part| !part.starts_with("index=")).collect();
    let without_index = parameters.join("&");
    let mut probe = head.clone();
    if let Ok(uri) = format!("{}?{without_index}", head.uri.path()).parse() {
        probe.uri = uri;
    }
    let response = dispatch::handle(api, grant, Request::from_parts(probe, Body::empty())).await;

    if paths::is_miss(response.status) {
        redirect(if query.is_empty() { normal } else { format!("{normal}?{query}") })
    } else if without_index == query || !response.status.is_success() {
        response
    } else {
        dispatch::handle(api, grant, Request::from_parts(head, Body::empty())).await
    }
}

fn redirect(target: String) -> InlineResponse {
    let mut response = InlineResponse { status: StatusCode::MOVED_PERMANENTLY, ..InlineResponse::default() };
    response.headers.extend(HeaderValue::try_from(target.into_bytes()).map(|location| (LOCATION, location)));
    response
}

/// Whether `Accept` starts with `text/plain`, which is how Consul decides.
pub(super) fn prefers_text(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|value| value.as_bytes().starts_with(b"text/plain"))
}
