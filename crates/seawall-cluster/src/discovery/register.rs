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
use serde_json::json;
use tokio::sync::watch;

use super::registries::{Cursor, Failure};
use super::{Discovery, generations};
use crate::registry::Request;

/// An instance has this key in its metadata if its port speaks TLS with a node's certificate.
pub const PEER_TLS_KEY: &str = "seawall-peer-tls";
const REGISTER_PATH: &str = "/v1/agent/service/register";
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
    pub(super) async fn keep_registered(&self, mut registration: Registration) {
        let host = &self.inner.host;
        if host.node().tls.is_some() {
            registration.meta.insert(PEER_TLS_KEY.to_owned(), "true".to_owned());
        }
        let (_always, mut is_admitted) = watch::channel(Some(true));
        if let Some(store) = &self.store {
            registration.meta.extend(generations::meta(&store.id, store.set.identity()));
            is_admitted = store.is_admitted.clone();
        }
        let mut cursor = Cursor::default();
        while !host.tasks.is_stopping() {
            if *is_admitted.borrow_and_update() != Some(true) {
                tokio::select! {
                    Ok(()) = is_admitted.changed() => {}
                    _ = host.tasks.stopping() => {}
                }
            } else if self.send_heartbeats(&registration, &mut cursor, &mut is_admitted).await {
                // The next incarnation takes over the registration, and balancers must see no gap.
                if self.store.as_ref().is_some_and(|store| store.set.outdated().is_some()) {
                    return;
                }
                self.deregister(&registration, &mut cursor).await;
            }
        }
    }

    /// Runs until the system stops or may no longer be registered. Returns whether it ever was.
    async fn send_heartbeats(
        &self,
        registration: &Registration,
        cursor: &mut Cursor,
        is_admitted: &mut watch::Receiver<Option<bool>>,
    ) -> bool {
        let (tasks, registries) = (&self.inner.host.tasks, self.registries());
        let id = utf8_percent_encode(&registration.id, NON_ALPHANUMERIC);
        let (pass, interval) =
            (format!("/v1/agent/check/pass/service%3A{id}"), registration.ttl / HEARTBEATS_PER_TTL);
        let (mut is_registered, mut was_registered, mut pause) = (false, false, Duration::ZERO);
        loop {
            let (path, body) =
                if is_registered { (&*pass, Bytes::new()) } else { (REGISTER_PATH, registration.body()) };
            let lost = registries.lost(cursor.position);
            let next = async {
                tokio::select! {
                    biased;
                    _ = tasks.stopping() => return None,
                    Ok(()) = is_admitted.changed() => return None,
                    () = tokio::time::sleep(pause) => {}
                }
                Some(registries.send_at(cursor, Method::PUT, path, body).await)
            };
            let result = tokio::select! {
                result = next => result,
                // An instance on that registry's own node would fail with it before the next heartbeat.
                failure = lost, if is_registered => Some(Err(failure)),
            };
            let Some(result) = result else { break };
            pause = match result {
                Ok(response) if response.status() == StatusCode::OK => {
                    cursor.on_success(path);
                    if !is_registered {
                        tracing::info!(service = registration.service, id = registration.id, "registered");
                    }
                    is_registered = true;
                    // A registration keeps the status of an earlier process's check, which may have expired.
                    if std::mem::replace(&mut was_registered, true) { interval } else { Duration::ZERO }
                }
                // The registry does not know this instance: register again immediately.
                Ok(_) if is_registered => {
                    is_registered = false;
                    Duration::ZERO
                }
                failure => {
                    let failure = failure.map_or_else(
                        |e| e,
                        |response| Failure::refused(format!("registry returned {}", response.status())),
                    );
                    // A longer pause could let the TTL expire.
                    registries.on_failure(cursor, path, &failure).min(interval)
                }
            };
        }
        was_registered
    }

    async fn deregister(&self, Registration { service, id, .. }: &Registration, cursor: &mut Cursor) {
        let path = format!("/v1/agent/service/deregister/{}", utf8_percent_encode(id, NON_ALPHANUMERIC));
        let registries = self.registries();
        while let Err(reason) = registries.attempt(cursor, Request::put(&path, "")).await {
            registries.advance(cursor);
            if registries.has_tried_all(cursor) {
                return tracing::warn!(id, reason, "cannot deregister; the registration will expire");
            }
        }
        tracing::info!(service, id, "deregistered");
    }
}
