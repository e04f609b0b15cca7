//! Stores shard maps in the registry, one key per shard set, with a local cache file for starting without a
//! registry.
//!
//! The registry is authoritative; the file is only a fallback. Updates are merged with those of other
//! processes by compare-and-set.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_net::client::Client;
use seawall_net::node::Node;
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use seawall_store::{ShardMap, ShardMapStore};

use crate::discovery::registries::{Cursor, RegistryList};
use crate::discovery::{Registries, Settings, write_json_atomically};
use crate::registry::{KeyPath, KeyValue};

/// Prefix of the registry keys; the set's name follows.
pub const PREFIX: &str = "seawall/shards/";

/// Compare-and-set attempts per update. Each lost race brings the stored map closer to ours.
const CAS_ATTEMPTS_MAX: usize = 16;

/// How long to keep publishing to a registry that was unreachable at start-up. After that, the next start
/// publishes.
const BACKGROUND_PUBLISH_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the registry-backed shard map store for this installation. Calls to it block.
pub fn maps(settings: Settings, clock: Arc<dyn Clock>, seed: u64) -> Box<ShardMapStore> {
    maps_for_node(settings, &Node::default(), clock, seed)
}

/// Like [`maps`], with the certificate, tokens and registries of `node`.
pub fn maps_for_node(
    settings: Settings,
    node: &Node,
    clock: Arc<dyn Clock>,
    seed: u64,
) -> Box<ShardMapStore> {
    let list = RegistryList::new(&settings, node, clock, seed);
    let registry = Arc::new(Registry { list, cache_dir: settings.cache_dir });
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
    list: Arc<RegistryList>,
    cache_dir: PathBuf,
}

impl Registry {
    fn sync(
        self: &Arc<Registry>,
        set: &str,
        update: Option<&ShardMap>,
        timeout: Duration,
    ) -> Result<Option<ShardMap>, String> {
        let file = self.cache_dir.join(format!("shards-{set}.json"));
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
            && let Err(error) = write_json_atomically(&self.cache_dir, &file, map)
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
        let (clock, tasks) = (&self.list.clock, Tasks::new(runtime.handle().clone()));
        let client = Client::with_connector(clock.clone(), tasks, self.list.node.connector());
        let registries = Registries::new(self.list.clone(), client);
        runtime.block_on(async {
            let (deadline, mut cursor) = (clock.now() + timeout, Cursor::default());
            loop {
                let reason = match merge_with_cas(&registries, &mut cursor, set, cached, update).await {
                    Ok(map) => return Ok(map),
                    Err(reason) => reason,
                };
                let pause = registries.advance(&mut cursor);
                if registries.has_tried_all(&cursor) && clock.now() >= deadline {
                    return Err(reason);
                }
                tokio::time::sleep(pause).await;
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
}

async fn merge_with_cas(
    registries: &Registries,
    cursor: &mut Cursor,
    set: &str,
    cached: Option<&ShardMap>,
    update: Option<&ShardMap>,
) -> Result<Option<ShardMap>, String> {
    let key = KeyPath::new(&format!("{PREFIX}{set}"));
    for _ in 0..CAS_ATTEMPTS_MAX {
        let response = registries.attempt(cursor, key.get().consistent()).await?;
        let entry = KeyValue::parse(&response)?.pop();
        let stored = entry.as_ref().map(|entry| serde_json::from_slice::<ShardMap>(&entry.value)).transpose();
        let stored = stored.map_err(|error| format!("key {PREFIX}{set} is not a shard map: {error}"))?;
        let map = merge(stored.clone().or_else(|| cached.cloned()), update);
        let Some(text) = map.as_ref().filter(|_| map != stored) else { return Ok(map) };
        let text = serde_json::to_vec(text).map_err(|error| error.to_string())?;
        let write = key.put(text).cas(entry.map_or(0, |entry| entry.modify_index));
        if registries.attempt(cursor, write).await?.body().starts_with(b"true") {
            return Ok(map);
        }
    }
    Err("too many concurrent updates to the key".to_owned())
}
