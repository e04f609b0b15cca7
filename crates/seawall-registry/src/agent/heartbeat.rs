//! Keeps the agent's node registered and alive on the servers.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::Agent;
use super::upstream::success;
use crate::api::route;

const INTERVAL: Duration = Duration::from_secs(2);
/// Leaves time to try several silent servers within the node's TTL.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The response to a heartbeat. See `Registry::agent_heartbeat`.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Accepted {
    pub(super) node: String,
    pub(super) version: u64,
}

/// What the last heartbeat showed.
#[derive(Clone)]
pub(super) enum Standing {
    /// No server has responded to it, or none has been sent yet.
    Unknown,
    Accepted(Accepted),
    /// The name is taken, or the token or the datacenter is wrong.
    Refused(String),
}

impl Agent {
    pub(super) async fn run_heartbeats(self: Arc<Self>) {
        loop {
            let config = self.config.clone();
            // A file that is being replaced may be unreadable for a moment.
            if let Ok(Ok(token)) = self.tasks.blocking(move || config.read_token()).await {
                self.upstream.set_token(token);
            }
            let standing = if self.upstream.is_away() { Standing::Unknown } else { self.heartbeat().await };
            let has_responded = !matches!(standing, Standing::Unknown);
            self.standing.send_replace(standing);
            if !has_responded {
                self.upstream.probe(TIMEOUT).await;
            }
            tokio::time::sleep(if has_responded { INTERVAL } else { RETRY_PAUSE }).await;
        }
    }

    async fn heartbeat(&self) -> Standing {
        let has_left = self.has_left.read().await;
        if *has_left {
            return Standing::Unknown;
        }
        let node = &self.node;
        let body = json!({
            "Node": node.name,
            "ID": node.id,
            "Address": node.address,
            "Datacenter": node.datacenter,
            "TaggedAddresses": node.tagged,
            "NodeMeta": self.node_meta(),
        });
        let token = self.upstream.token();
        match self.upstream.send(&token, Method::PUT, route::AGENTS, body.to_string().into(), TIMEOUT).await {
            Err(_) => Standing::Unknown,
            Ok(response) if response.body.starts_with(b"leader lost") => Standing::Unknown,
            Ok(response) if response.status == StatusCode::NOT_FOUND => {
                Standing::Refused("the servers do not accept agents; upgrade them".to_owned())
            }
            Ok(response) if response.body.ends_with(b"No path to datacenter") => Standing::Refused(format!(
                "the servers are not in {:?}; set agent.datacenter",
                node.datacenter
            )),
            result => success(result)
                .and_then(|body| serde_json::from_slice(&body).map_err(|error| error.to_string()))
                .map_or_else(Standing::Refused, Standing::Accepted),
        }
    }
}
