//! The JSON API for the cluster's state, and Prometheus's query API.

mod cluster;
mod query;

use std::sync::Arc;

use axum::Router;
use axum::routing::{delete, get};
use tokio::sync::Semaphore;

use crate::Context;
use crate::collect::Collector;

/// Queries evaluated at a time, each on a thread. Further ones wait, up to their deadline.
const QUERIES_MAX: usize = 2;

struct Api {
    context: Context,
    collector: Arc<Collector>,
    queries: Arc<Semaphore>,
}

pub(crate) fn routes(context: &Context, collector: Arc<Collector>) -> Router {
    let queries = Arc::new(Semaphore::new(QUERIES_MAX));
    Router::new()
        .route("/v1/cluster", get(cluster::show))
        .route("/v1/cluster/instances/{address}", delete(cluster::forget))
        .route("/api/v1/label/{name}/values", get(query::label_values))
        .route("/api/v1/query", get(query::instant).post(query::instant))
        .route("/api/v1/query_range", get(query::range).post(query::range))
        .with_state(Arc::new(Api { context: context.clone(), collector, queries }))
}
