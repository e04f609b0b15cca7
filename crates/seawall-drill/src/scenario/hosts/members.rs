//! Asks a member of a cluster for its state.

use seawall_rig::Endpoint;
use serde_json::Value as Json;

use super::api;
use crate::scenario::traffic::{TIMEOUT, Traffic};

/// Null without a response.
pub(in crate::scenario) async fn get(member: &Endpoint, path: &str) -> Json {
    let response = Traffic::connect(member.clone()).send(api::get(path), TIMEOUT).await;
    response.ok().and_then(|response| api::parse(&response).ok()).unwrap_or_default()
}

/// Reads a response of `/patroni`.
pub(in crate::scenario) fn reports_primary(status: &Json) -> bool {
    matches!(status["role"].as_str(), Some("master" | "primary")) && status["state"] == "running"
}
