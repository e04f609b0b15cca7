//! `GET /kernel-l4` on the admin API: what the kernel forwards, and to which backends.

use std::net::SocketAddr;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// `GET /kernel-l4`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub services: Vec<Service>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// As `203.0.113.10:443/tcp`.
    pub name: String,
    /// The nftables table, with its family.
    pub table: String,
    /// Equal on nodes that have the same Maglev table. `None` until this process has installed one.
    pub fingerprint: Option<String>,
    /// The backends that get new connections.
    pub backends: Vec<Share>,
    /// Why the kernel's rules are missing or outdated.
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub address: SocketAddr,
    /// Its entries in the Maglev table.
    pub entries: usize,
}

pub(crate) fn router(status: watch::Receiver<Status>) -> Router {
    Router::new()
        .route("/kernel-l4", get(current))
        .method_not_allowed_fallback(|| async { Problem::method_not_allowed("use GET") })
        .with_state(status)
}

async fn current(State(status): State<watch::Receiver<Status>>) -> Json<Status> {
    Json(status.borrow().clone())
}
