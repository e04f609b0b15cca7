//! Middleware stack of the admin port, outermost first. Data port requests bypass it: `exchange` handles them
//! without waiting.

use std::sync::Arc;

use axum::Router;
use seawall_net::layer::deadline::DeadlineLayer;
use seawall_policy::Clock;

use crate::api;
use crate::live::{Operations, routes};
use crate::service::Service;

/// The admin router. The HTTP engine applies limits, health endpoints, authentication and admission control
/// before it. `edge` has the routes of the optional parts, such as anycast.
pub(crate) fn admin(
    service: Arc<Service>,
    operations: Operations,
    edge: Router,
    clock: Arc<dyn Clock>,
) -> Router {
    api::router(service)
        .merge(routes::router(operations))
        .merge(edge)
        // Honour the caller's deadline: a listing of 1,000 backends is useless once the caller has given up.
        .layer(DeadlineLayer::new(clock))
}
