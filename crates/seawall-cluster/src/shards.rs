//! Stores shard maps in the registry, one key per shard set, with a local cache file for starting without a
//! registry.
//!
//! The registry is authoritative; the file is only a fallback. Updates are merged with those of other
//! processes by compare-and-set.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use seawall_net::client::Client;
use seawall_net::host::chain;
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Rng};
use seawall_store::{ShardMap, ShardMapStore};
use serde::Deserialize;

use crate::discovery::{Settings, back_off, write_json_atomically};

/// Prefix of the registry keys; the set's name follows.
pub const PREFIX: &str = "seawall/shards/";

/// Timeout of one registry request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest response body read. A map of 1,024 shards is about 100 KiB.
const BODY_MAX: usize = 1024 * 1024;
/// Compare-and-set attempts per update. Each lost race brings the stored map closer to ours.
const CAS_ATTEMPTS_MAX: usize = 16;

/// How long to keep publishing to a registry that was unreachable at start-up. After that, the next start
/// publishes.
const BACKGROUND_PUBLISH_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the registry-backed shard map store for this installation. Calls to it block.
#[must_use]
pub fn maps(settings: Settings, clock: Arc<dyn Clock>, seed: u64) -> Box<ShardMapStore> {
    let registry = Arc::new(Registry { settings, clock, seed });
    Box::new(move |set, update, timeout| registry.sync(set, update, timeout))
}

/// Merges `update` into the current map.
fn merge(current: Option<ShardMap>, update: Option<&ShardMap>) -> Option<ShardMap> {
    match (current, update) {
        (Some(mut current), Some(update)) => {
            current.merge(update);
            Some(current)
        }
        (current, update) => current.or_else(|| update.cloned()),
    }
}

/// Reads the cache file, if it exists and is valid.
fn read_cache(file: &Path) -> Option<ShardMap> {
    let path = file.display();
    match fs::read(file).map(|text| serde_json::from_slice(&text)) {
        Ok(Ok(map)) => return Some(map),
        Ok(Err(error)) => tracing::warn!(%path, %error, "ignoring invalid shard map cache"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%path, %error, "ignoring unreadable shard map cache"),
    }
    None
}

/// A client for any of the configured registries.
struct Registry {
    settings: Settings,
    clock: Arc<dyn Clock>,
    seed: u64,
}

/// A key-value entry in Consul's API format.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    value: Option<String>,
    modify_index: u64,
}

impl Registry {
    fn sync(
        self: &Arc<Registry>,
        set: &str,
        update: Option<&ShardMap>,
        timeout: Duration,
    ) -> Result<Option<ShardMap>, String> {
        let file = self.settings.cache_dir.join(format!("shards-{set}.json"));
        let cached = read_cache(&file);
        let map = match self.publish(set, cached.as_ref(), update, timeout) {
            Ok(map) => map,
            // A placement plan is valid only once the registry has accepted it.
            Err(reason) => {
                let map = merge(cached.clone(), update).filter(ShardMap::is_created).ok_or(reason)?;
                if update.is_some() {
                    self.publish_in_background(set, &map);
                }
                Some(map)
            }
        };
        if map != cached
            && let Some(map) = &map
            && let Err(error) = write_json_atomically(&self.settings.cache_dir, &file, map)
        {
            tracing::warn!(set, %error, "cannot cache the shard map for starting without a registry");
        }
        Ok(map)
    }

    /// Merges `update` into the registry's map, or into `cached` if the registry has none. Tries every
    /// registry at least once, and repeats until `timeout`.
    fn publish(
        &self,
        set: &str,
        cached: Option<&ShardMap>,
        update: Option<&ShardMap>,
        timeout: Duration,
    ) -> Result<Option<ShardMap>, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
        let client = Client::new(self.clock.clone(), Tasks::new(runtime.handle().clone()));
        runtime.block_on(async {
            let (deadline, mut rng) = (self.clock.now() + timeout, Rng::new(self.seed));
            let mut failures = 0;
            loop {
                let mut reason = "no registry is configured".to_owned();
                for addr in &self.settings.config.registry {
                    match self.merge_with_cas(&client, *addr, set, cached, update).await {
                        Ok(map) => return Ok(map),
                        Err(error) => reason = format!("{addr}: {error}"),
                    }
                }
                if self.clock.now() >= deadline {
                    return Err(reason);
                }
                failures += 1;
                tokio::time::sleep(back_off(failures, &mut rng)).await;
            }
        })
    }

    /// Publishes from a background thread, for a registry that starts at the same time as this process.
    fn publish_in_background(self: &Arc<Registry>, set: &str, map: &ShardMap) {
        let (registry, name, map) = (self.clone(), set.to_owned(), map.clone());
        let task = move || match registry.publish(&name, None, Some(&map), BACKGROUND_PUBLISH_TIMEOUT) {
            Ok(Some(stored)) if !stored.is_same_set(&map) => tracing::error!(
                set = name,
                "the registry has another installation's shard map under this name: the next start \
                     will fail, and current writes go to a database that no other process uses"
            ),
            Ok(_) => {}
            Err(reason) => tracing::warn!(
                set = name,
                reason,
                "cannot publish the shard map to any registry; the next start will retry"
            ),
        };
        if let Err(error) = thread::Builder::new().name("shards".to_owned()).spawn(task) {
            tracing::warn!(set, %error, "cannot publish the shard map; the next start will retry");
        }
    }

    async fn merge_with_cas(
        &self,
        client: &Client,
        addr: SocketAddr,
        set: &str,
        cached: Option<&ShardMap>,
        update: Option<&ShardMap>,
    ) -> Result<Option<ShardMap>, String> {
        for _ in 0..CAS_ATTEMPTS_MAX {
            let (stored, index) = self.get(client, addr, set).await?;
            let map = merge(stored.clone().or_else(|| cached.cloned()), update);
            let Some(text) = map.as_ref().filter(|_| map != stored) else { return Ok(map) };
            let text = serde_json::to_vec(text).map_err(|error| error.to_string())?;
            let path = format!("{PREFIX}{set}?cas={index}");
            let response = self.call(client, addr, Method::PUT, &path, text.into()).await?;
            match response.status() {
                StatusCode::OK if response.body().starts_with(b"true") => return Ok(map),
                StatusCode::OK => {}
                status => return Err(format!("registry returned {status}")),
            }
        }
        Err("too many concurrent updates to the key".to_owned())
    }

    /// Returns the stored map and the index to use for compare-and-set.
    async fn get(
        &self,
        client: &Client,
        addr: SocketAddr,
        set: &str,
    ) -> Result<(Option<ShardMap>, u64), String> {
        let path = format!("{PREFIX}{set}?consistent");
        let response = self.call(client, addr, Method::GET, &path, Bytes::new()).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok((None, 0)),
            StatusCode::OK => {
                let map = parse_entry(response.body());
                let (map, index) =
                    map.map_err(|reason| format!("key {PREFIX}{set} is not a shard map: {reason}"))?;
                Ok((Some(map), index))
            }
            status => Err(format!("registry returned {status}")),
        }
    }

    async fn call(
        &self,
        client: &Client,
        addr: SocketAddr,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, String> {
        let request = self.settings.request(method, addr, &format!("/v1/kv/{path}"));
        let request = request.body(body).map_err(|error| error.to_string())?;
        client.call(addr, request, REQUEST_TIMEOUT, BODY_MAX).await.map_err(|error| chain(&error))
    }
}

/// Parses a `/v1/kv/KEY` response into the map and the key's modify index.
fn parse_entry(body: &[u8]) -> Result<(ShardMap, u64), Box<dyn std::error::Error>> {
    let [entry] = serde_json::from_slice::<[Entry; 1]>(body)?;
    let map = serde_json::from_slice(&STANDARD.decode(entry.value.unwrap_or_default())?)?;
    Ok((map, entry.modify_index))
}
