//! Serves the calls of other feed processes.

use std::sync::Arc;

use axum::routing::{get, post};
use axum::{Json, Router};
use seawall_cluster::peers;
use seawall_net::host::Host;

use super::{BROADCAST_PATH, PAGES_PATH, PEER_PATHS, REPORT_PATH, UPDATE_PATH, broadcast, readers};
use crate::api::{self, Api};

/// The routes for other feed processes, and `GET /-/ownership`.
pub(crate) fn router(api: &Arc<Api>, host: &Host) -> Router {
    let ownership = api.service.deps().ownership.clone();
    let calls = Router::new()
        .route(UPDATE_PATH, post(readers::receive))
        .route(BROADCAST_PATH, post(broadcast::receive))
        .with_state(api.service.clone())
        .route(PAGES_PATH, post(api::home::receive).with_state(api.clone()));
    peers::restrict(ownership.protect(calls), PEER_PATHS, host)
        .route(REPORT_PATH, get(async move || Json(ownership.view().report())))
        .method_not_allowed_fallback(api::method_not_allowed)
}
