//! Restricts routes to direct calls from other Seawall processes.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use http::{HeaderName, StatusCode};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_net::server::FromPeer;

pub(crate) const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// With TLS on, refuses requests under `prefix` unless the connection presented a node's certificate. A balancer
/// presents one too, so requests that name a client in `X-Forwarded-For` are refused as well.
pub fn restrict(router: Router, prefix: &'static str, host: &Host) -> Router {
    if host.node().tls.is_none() {
        return router;
    }
    router.layer(from_fn(move |request: Request, next: Next| async move {
        let is_peer = request.extensions().get::<FromPeer>().is_some()
            && !request.headers().contains_key(X_FORWARDED_FOR);
        if is_peer || !request.uri().path().starts_with(prefix) {
            return next.run(request).await;
        }
        let message = "this path accepts only direct calls from processes with a node certificate";
        Problem::new(StatusCode::FORBIDDEN, "peers_only", message).into_response()
    }))
}
