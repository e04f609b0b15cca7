//! A lock on a key, held by a session.
//!
//! The registry expires a session no earlier than one TTL after its last renewal. The caller schedules the renewals,
//! and must stop trusting the lock within one TTL of *sending* the last successful one.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::api::RegistryApi;
use super::key_value::KeyValue;
use super::request::{KeyPath, Request};

/// The settings of a lock's session. Durations are in whole seconds.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The name in lists of sessions.
    pub name: String,
    /// How long the session lasts without a renewal.
    pub ttl: Duration,
    /// How long the lock stays unavailable after the session has ended. `None` is the registry's default.
    pub lock_delay: Option<Duration>,
    /// Whether the session goes without the registry's default health checks of its node.
    pub ignores_node_health: bool,
}

/// A session that holds the lock on one key, or contends for it.
#[derive(Clone)]
pub struct SessionLock {
    key: KeyPath,
    session: String,
}

#[derive(Deserialize)]
struct CreatedSession {
    #[serde(rename = "ID")]
    id: String,
}

impl SessionLock {
    /// Creates the session, without taking the lock.
    pub async fn create<R: RegistryApi>(
        registry: &R,
        key: KeyPath,
        options: SessionOptions,
    ) -> Result<SessionLock, R::Error> {
        let mut body = json!({ "Name": options.name, "TTL": format!("{}s", options.ttl.as_secs()) });
        if let Some(delay) = options.lock_delay {
            body["LockDelay"] = format!("{}s", delay.as_secs()).into();
        }
        if options.ignores_node_health {
            body["NodeChecks"] = json!([]);
        }

        let response = registry.execute(Request::put("/v1/session/create", body.to_string())).await?;
        let created: CreatedSession = R::decode(response)?;
        Ok(SessionLock { key, session: created.id })
    }

    /// The key to lock.
    #[must_use]
    pub fn key(&self) -> &KeyPath {
        &self.key
    }

    /// The session's id.
    #[must_use]
    pub fn session(&self) -> &str {
        &self.session
    }

    /// Whether this session held the lock when `entry` was read.
    #[must_use]
    pub fn holds(&self, entry: &KeyValue) -> bool {
        entry.session() == Some(self.session())
    }

    /// Takes the lock and writes `value`. Returns false if another session holds it, or during its lock delay.
    pub async fn try_acquire<R: RegistryApi>(&self, registry: &R, value: Bytes) -> Result<bool, R::Error> {
        let request = self.key.put(value).with(&format!("acquire={}", self.session));
        registry.write(request).await
    }

    /// Renews the session. Returns false if it has ended.
    pub async fn renew<R: RegistryApi>(&self, registry: &R) -> Result<bool, R::Error> {
        let request = Request::put(&format!("/v1/session/renew/{}", self.session), "");
        let response = registry.execute(request).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        R::decode::<IgnoredAny>(response).map(|_| true)
    }

    /// Frees the lock and ends the session. Errors are ignored, because the session expires anyway.
    pub async fn release<R: RegistryApi>(&self, registry: &R) {
        // A lock that is freed by destroying its session is subject to the lock delay.
        let release = self.key.put("").with(&format!("release={}", self.session));
        drop(registry.execute(release).await);

        let destroy = Request::put(&format!("/v1/session/destroy/{}", self.session), "");
        drop(registry.execute(destroy).await);
    }
}
