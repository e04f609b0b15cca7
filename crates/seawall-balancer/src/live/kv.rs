//! Follows and writes the registry key that holds the configuration.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_cluster::Settings;
use seawall_net::client::Client;
use seawall_net::host::{Host, chain};
use seawall_policy::Rng;
use serde::Deserialize;
use tokio::sync::watch;

/// How long the registry holds a blocking query. Short, because its response is the heartbeat that reveals a
/// silent registry.
const WAIT: Duration = Duration::from_secs(4);
/// Time for a response, beyond any wait.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A value of 512 KiB in base64, with room to spare.
const BODY_MAX: usize = 1024 * 1024;
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Pauses after consecutive failures, before jitter. The last one repeats.
const BACKOFF_MS: [u64; 3] = [100, 500, 2_000];
/// For a registry that returns no index and so does not block.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// The key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Its `ModifyIndex`.
    pub(super) index: u64,
    pub(super) value: Bytes,
}

/// `Ok(None)` if the key does not exist; an error if no registry responds.
pub(super) type Reading = Result<Option<Entry>, String>;

pub(super) struct Key {
    pub(super) name: String,
    settings: Settings,
    client: Client,
    /// Selects the registry, and advances when that one fails.
    turn: AtomicUsize,
}

impl Key {
    pub(super) fn new(name: String, settings: Settings, host: &Host) -> Key {
        let client = Client::for_peers(host);
        Key { name, settings, client, turn: AtomicUsize::new(0) }
    }

    /// Publishes each new reading until the system stops.
    pub(super) async fn follow(self: Arc<Key>, host: Host, readings: watch::Sender<Option<Reading>>) {
        let (mut index, mut failures, mut rng) = (0, 0, Rng::new(host.seed));
        let publish = |reading| {
            let next = Some(reading);
            readings.send_if_modified(|last| std::mem::replace(last, next.clone()) != next);
        };
        loop {
            let result = tokio::select! {
                result = self.read(index) => result,
                _ = host.tasks.stopping() => return,
            };
            let pause = match result {
                Ok((next, entry)) => {
                    // An index that goes backwards means that the registry was restored.
                    (index, failures) = (if next < index { 0 } else { next }, 0);
                    publish(Ok(entry));
                    if next == 0 { POLL_INTERVAL } else { QUERY_INTERVAL_MIN }
                }
                Err(reason) => {
                    let step = BACKOFF_MS[failures.min(BACKOFF_MS.len() - 1)];
                    (index, failures) = (0, failures + 1);
                    self.turn.fetch_add(1, Ordering::Relaxed);
                    if failures >= self.settings.config.registry.len() {
                        publish(Err(reason));
                    }
                    Duration::from_millis(rng.below(step)).max(QUERY_INTERVAL_MIN)
                }
            };
            if !host.tasks.sleep(pause).await {
                return;
            }
        }
    }

    /// Waits for a change after `index`. Returns the index for the next query.
    async fn read(&self, index: u64) -> Result<(u64, Option<Entry>), String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Pair {
            modify_index: u64,
            value: Option<String>,
        }
        let query = format!("index={index}&wait={}s", WAIT.as_secs());
        let timeout = if index == 0 { TIMEOUT } else { WAIT + TIMEOUT };
        let response = self.call(Method::GET, &query, Bytes::new(), timeout).await?;
        let next = response.headers().get("x-consul-index");
        let next = next.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
        if response.status() == StatusCode::NOT_FOUND {
            return Ok((next, None));
        }
        let invalid = |error: &dyn std::error::Error| format!("invalid response from the registry: {error}");
        let [pair]: [Pair; 1] = serde_json::from_slice(response.body()).map_err(|e| invalid(&e))?;
        let value = STANDARD.decode(pair.value.unwrap_or_default()).map_err(|e| invalid(&e))?;
        Ok((next, Some(Entry { index: pair.modify_index, value: value.into() })))
    }

    /// Writes the key if its index is still `expected` (0: it does not exist), and returns whether it was.
    pub(super) async fn write(&self, value: Bytes, expected: u64) -> Result<bool, String> {
        let response = self.call(Method::PUT, &format!("cas={expected}"), value, TIMEOUT).await?;
        Ok(response.body().trim_ascii() == b"true")
    }

    async fn call(
        &self,
        method: Method,
        query: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        let registries = &self.settings.config.registry;
        let at = self.turn.load(Ordering::Relaxed).checked_rem(registries.len());
        let addr: SocketAddr = registries[at.ok_or("discovery.registry is empty")?];
        let path = format!("/v1/kv/{}?{query}", utf8_percent_encode(&self.name, KEY_ESCAPES));
        let is_read = method == Method::GET;
        let mut request = Request::builder().method(method).uri(path).header(HOST, addr.to_string());
        if let Some(token) = &self.settings.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(body).map_err(|error| error.to_string())?;
        let response = self.client.call(addr, request, timeout, BODY_MAX).await;
        let response = response.map_err(|error| format!("registry {addr}: {}", chain(&error)))?;
        match response.status() {
            StatusCode::OK => Ok(response),
            StatusCode::NOT_FOUND if is_read => Ok(response),
            status => Err(format!("registry {addr} returned {status}")),
        }
    }
}
