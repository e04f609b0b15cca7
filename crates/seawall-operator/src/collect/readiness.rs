//! Reads an instance's `/-/ready`.

use std::net::SocketAddr;

use bytes::Bytes;
use http::{HeaderValue, Method};
use seawall_net::ops::Ready;
use serde::{Deserialize, Serialize};

use super::Health;
use crate::peers::PeerClient;

/// A response of `/-/ready`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Readiness {
    Detailed(Ready),
    /// What a caller gets that may not read the system's metrics.
    Verdict {
        system: String,
        ready: bool,
    },
}

impl Readiness {
    pub async fn fetch(
        client: &PeerClient,
        addr: SocketAddr,
        token: Option<&HeaderValue>,
    ) -> Result<Readiness, String> {
        let response = client.call(addr, (Method::GET, "/-/ready"), token, Bytes::new()).await?;
        if String::from_utf8_lossy(response.body()).contains("tls_required") {
            return Err("this port speaks TLS; pass the server's configuration with --config".into());
        }
        serde_json::from_slice(response.body())
            .map_err(|_| "unexpected response; another program is listening on this address".into())
    }

    pub fn system(&self) -> &str {
        let (Readiness::Detailed(Ready { system, .. }) | Readiness::Verdict { system, .. }) = self;
        system
    }

    pub fn is_ready(&self) -> bool {
        let (Readiness::Detailed(Ready { ready, .. }) | Readiness::Verdict { ready, .. }) = self;
        *ready
    }

    /// The state as text.
    pub fn state(&self) -> &str {
        match self {
            Readiness::Detailed(ready) => &ready.state,
            Readiness::Verdict { ready: true, .. } => "ready (details need a token that may read metrics)",
            Readiness::Verdict { ready: false, .. } => {
                "not ready (details need a token that may read metrics)"
            }
        }
    }

    pub fn health(&self) -> Health {
        match self.is_ready() {
            true if self.state().starts_with("degraded") => Health::Degraded,
            true => Health::Ready,
            false if self.state().starts_with("draining") => Health::Draining,
            false => Health::NotReady,
        }
    }
}
