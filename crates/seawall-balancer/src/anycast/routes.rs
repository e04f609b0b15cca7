//! Serves the endpoints that [`api`](super::api) describes.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use seawall_net::problem::Problem;

use super::api::Status;
use super::control::Control;

type Shared = State<Option<Arc<Control>>>;

pub(crate) fn router(control: Option<Arc<Control>>) -> Router {
    Router::new()
        .route("/anycast", get(status))
        .route("/anycast/withdraw", post(withdraw))
        .route("/anycast/announce", post(announce))
        .method_not_allowed_fallback(|| async {
            Problem::method_not_allowed("use GET to read, POST to change")
        })
        .with_state(control)
}

fn configured(State(control): Shared) -> Result<Arc<Control>, Problem> {
    control.ok_or_else(|| Problem::not_found("anycast is off; add a [balancer.anycast] section and restart"))
}

async fn status(control: Shared) -> Result<Json<Status>, Problem> {
    Ok(Json(configured(control)?.status()))
}

async fn withdraw(control: Shared, peer: ConnectInfo<SocketAddr>) -> Result<Json<Status>, Problem> {
    configured(control)?.set_withdrawn(true, peer.0).await.map(Json)
}

async fn announce(control: Shared, peer: ConnectInfo<SocketAddr>) -> Result<Json<Status>, Problem> {
    configured(control)?.set_withdrawn(false, peer.0).await.map(Json)
}
