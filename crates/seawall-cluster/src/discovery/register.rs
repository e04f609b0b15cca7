//! Service registration: registers, sends heartbeats, re-registers if the registry loses the entry, and
//! deregisters at shutdown.
//!
//! Start-up does not wait for registration. While the registry is down, a system still serves clients that
//! know its address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::host::chain;
use seawall_policy::Rng;
use serde_json::json;

use super::Discovery;
use super::watch_loop::back_off;

/// Timeout of one registry request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest response body read. Responses are empty or one sentence.
const BODY_MAX: usize = 64 * 1024;
/// Two heartbeats may be lost before the instance is considered dead.
const HEARTBEATS_PER_TTL: u32 = 3;
/// The registry deregisters a critical instance after this time, the minimum that Consul's API allows.
const DEREGISTER_AFTER: &str = "1m";

/// Describes this process to the registry.
#[derive(Debug, Clone)]
pub struct Registration {
    /// The service offered.
    pub service: String,
    /// Unique among all instances: survives a restart of the process, differs between processes.
    pub id: String,
    /// Listen address.
    pub addr: SocketAddr,
    /// Free-form tags that clients can filter by.
    pub tags: Vec<String>,
    /// Free-form metadata for clients.
    pub meta: BTreeMap<String, String>,
    /// Without a heartbeat for this long, the instance counts as dead.
    pub ttl: Duration,
}

impl Registration {
    /// An instance of `service` without tags or metadata, identified by its address.
    #[must_use]
    pub fn new(service: &str, addr: SocketAddr, ttl: Duration) -> Registration {
        let id = format!("{service}-{}-{}", addr.ip(), addr.port());
        Registration { service: service.to_owned(), id, addr, tags: Vec::new(), meta: BTreeMap::new(), ttl }
    }

    fn body(&self) -> Bytes {
        let body = json!({
            "ID": self.id,
            "Name": self.service,
            "Address": self.addr.ip().to_string(),
            "Port": self.addr.port(),
            "Tags": self.tags,
            "Meta": self.meta,
            "Check": {
                "TTL": seawall_policy::duration::format(self.ttl),
                "Status": "passing",
                "DeregisterCriticalServiceAfter": DEREGISTER_AFTER,
            },
        });
        Bytes::from(body.to_string())
    }
}

impl Discovery {
    pub(super) async fn keep_registered(&self, registration: Registration) {
        let tasks = &self.0.host.tasks;
        let mut rng = Rng::new(self.0.host.seed);
        let mut failures: u32 = 0;
        // Stick to a registry that responds; move to the next only after a failure.
        let mut registry_index: usize = 0;
        let mut registered = false;
        let id = utf8_percent_encode(&registration.id, NON_ALPHANUMERIC);
        let pass = format!("/v1/agent/check/pass/service%3A{id}");
        let deregister = format!("/v1/agent/service/deregister/{id}");
        while !tasks.is_stopping() {
            let result = if registered {
                self.put(&mut registry_index, &pass, Bytes::new()).await
            } else {
                self.put(&mut registry_index, "/v1/agent/service/register", registration.body()).await
            };
            let pause = match result {
                Ok(StatusCode::OK) => {
                    if !registered {
                        tracing::info!(service = registration.service, id = registration.id, "registered");
                    }
                    (registered, failures) = (true, 0);
                    registration.ttl / HEARTBEATS_PER_TTL
                }
                // The registry does not know this instance: register again immediately.
                Ok(StatusCode::NOT_FOUND) if registered => {
                    registered = false;
                    Duration::ZERO
                }
                failure => {
                    let reason = failure.map_or_else(|e| e, |status| format!("registry returned {status}"));
                    registry_index += 1;
                    failures += 1;
                    if failures == 1 {
                        let id = &registration.id;
                        tracing::warn!(id, reason, "registry unreachable, continuing unregistered");
                    }
                    // A longer pause could let the TTL expire.
                    back_off(failures, &mut rng).min(registration.ttl / HEARTBEATS_PER_TTL)
                }
            };
            tasks.sleep(pause).await;
        }
        if registered {
            match self.put(&mut registry_index, &deregister, Bytes::new()).await {
                Ok(_) => tracing::info!(service = registration.service, id = registration.id, "deregistered"),
                Err(reason) => tracing::warn!(
                    id = registration.id,
                    reason,
                    "cannot deregister; the registration will expire"
                ),
            }
        }
    }

    /// Sends a PUT to the registry at `registry_index`, or to the next one whose breaker admits it, and
    /// updates the index.
    async fn put(&self, registry_index: &mut usize, path: &str, body: Bytes) -> Result<StatusCode, String> {
        let settings = &self.0.settings;
        let selection = self.0.registries.choose_from(*registry_index, self.0.host.clock.coarse());
        let (index, selection) = selection.ok_or("no registry is configured")?;
        *registry_index = index;
        let registry = selection.addr();
        let request = settings
            .request(Method::PUT, registry, path)
            .header(http::header::CONTENT_TYPE, "application/json");
        let request = request.body(body).map_err(|e| e.to_string())?;
        let response = self.0.client.call(registry, request, REQUEST_TIMEOUT, BODY_MAX).await;
        let is_success = response.as_ref().is_ok_and(|response| !response.status().is_server_error());
        self.report_outcome(selection, is_success);
        Ok(response.map_err(|e| chain(&e))?.status())
    }
}
