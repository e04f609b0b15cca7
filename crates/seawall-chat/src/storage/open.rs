//! Opens the shards, with their breakers and caches.

use std::sync::Arc;

use seawall_net::host::{Fault, Host};
use seawall_store::Files;

use super::Storage;
use super::cache::{HOT_TTL, Lookups, Shared};
use super::guard::Guards;
use super::schema::{SCHEMA, SET};
use super::tier::TierState;
use crate::config::Config;

impl Storage {
    /// Opens the shard files, creating missing ones. The result has no breakers and no Redis.
    pub async fn open(files: Files, shards: u32, host: &Host) -> Result<Arc<Storage>, Fault> {
        Storage::open_set(files, shards, host).await.map(Arc::new)
    }

    /// Like [`Storage::open`], with the configured breakers, Redis and history tier.
    pub async fn start(files: Files, config: &Config, host: &Host) -> Result<Arc<Storage>, Fault> {
        let tier = TierState::new(&files, host);
        let mut storage = Storage::open_set(files, config.shards, host).await?;
        storage.tier = tier;
        storage.lookups = Lookups::new(&host.metrics);
        if !config.redis.url.is_empty() {
            storage.shared = Some(Shared::open(&config.redis, &storage, host).await?);
        }
        storage.start_tier(&config.history, host).await?;
        storage.guards =
            storage.shards.iter().map(|shard| Guards::start(&config.store_breaker, shard, host)).collect();
        let storage = Arc::new(storage);
        storage.monitor_tier(host);
        let (swept, tasks) = (storage.clone(), host.tasks.clone());
        host.tasks.critical("chat-hot-messages", async move {
            while tasks.sleep(HOT_TTL).await {
                swept.expire_pages();
            }
        });
        Ok(storage)
    }

    async fn open_set(files: Files, shards: u32, host: &Host) -> Result<Storage, Fault> {
        let open = host.tasks.blocking(move || files.open(SET, shards, SCHEMA));
        let set = open.await.map_err(|e| Fault::because("cannot open the chat database", e))?;
        let set = set.map_err(|e| Fault::because("cannot open the chat database", e))?;
        Ok(Storage::new(set, host.clock.clone()))
    }
}
