//! The admin API's endpoints for anycast.
//!
//! | request | response |
//! |---|---|
//! | `GET /anycast` | [`Status`] |
//! | `POST /anycast/withdraw` | the same, once the node has withdrawn |
//! | `POST /anycast/announce` | the same, once the node follows its health again |

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};

use super::Control;

/// `GET /anycast`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// `announced`, `last-resort` or `withdrawn`. In place of the first two, `no-session` if no BGP session is
    /// established, and `unknown` if BIRD does not respond.
    pub state: String,
    /// Why the node announces or does not.
    pub reason: String,
    pub prefixes: Vec<String>,
    /// Why BIRD cannot be queried, or does not run Seawall's configuration.
    pub bird_error: Option<String>,
    pub neighbors: Vec<Session>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub address: IpAddr,
    /// `established`, or another state with its last error, or `unknown`.
    pub bgp: String,
    /// `up`, `init`, `down` or `unknown`; `None` if BFD is off.
    pub bfd: Option<String>,
}

impl Session {
    pub(super) fn is_established(&self) -> bool {
        self.bgp.starts_with("established")
    }
}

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
