//! The HTTP request stack, outermost layer first.
//!
//! 1. Limits on request heads and connections, the level of the caller's token, and the operational endpoints.
//! 2. Admission control: excess requests are rejected before parsing. A blocking query releases its permit
//!    when it starts waiting and counts against the watcher limit instead.
//! 3. The request body, with a size limit and a timeout.
//! 4. The API: parse, check the token's prefixes, execute, encode. There is no deadline layer: a blocking query
//!    may wait ten minutes, and the Raft node bounds the duration of a write.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::routing::get;
use seawall_net::admission::Admission;
use seawall_net::host::{Host, State};
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use serde_json::json;
use tokio::sync::watch;

use crate::api::{Api, LOCAL_TOKENS};
use crate::config::Config;

#[must_use]
pub fn server(config: &Config, api: Arc<Api>, state: watch::Receiver<State>, host: &Host) -> Server<Api> {
    let tokens = host.node().tokens.clone();
    let list_tokens = async move || {
        let (file, shared) = tokens.local();
        Json(json!({"file": file, "shared": shared}))
    };
    Server {
        exchange: api.clone(),
        general: api.router().route(LOCAL_TOKENS, get(list_tokens)),
        admission: Admission::new(config.in_flight_max, &host.metrics),
        // Watchers hold their connections, so the limit is the sum of both.
        limits: Limits {
            connections_max: config.in_flight_max.saturating_add(config.watchers_max),
            // A watcher waits for minutes; a disconnected one must release its permit at once.
            half_close: false,
            // Longer than the idle timeout of Go's clients (90 s), which do not retry a heartbeat that races
            // with the close.
            head_timeout: Duration::from_secs(120),
            ..Limits::default()
        },
        ops: Some(Ops::new("registry", state, host)),
    }
}
