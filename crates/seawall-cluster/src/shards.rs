//! Where the store's shards are, kept where every process finds it: for each set a key in the registry, and a file for
//! starts without one.
//!
//! The registry's word counts; the file only stands in for it. What is written there is added by compare-and-set to what
//! others wrote meanwhile.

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
use seawall_store::{Maps, ShardMap};
use serde::Deserialize;

use crate::discovery::{Settings, back_off, replace};

/// How the keys begin; the set's name follows.
pub const PREFIX: &str = "seawall/shards/";

/// How long one call to the registry may take.
const PATIENCE: Duration = Duration::from_secs(2);
/// Largest answer read: a map of 1,024 shards has some 100 KiB.
const BODY_MAX: usize = 1024 * 1024;
/// How often others may be faster. Each time the map holds more of what we know.
const RACES_MAX: usize = 16;

/// How long a registry that was away when the system started is still told; then the next start does.
const TOLD_LATER_WITHIN: Duration = Duration::from_secs(300);

/// The maps of this installation, for the store. Each call blocks.
#[must_use]
pub fn maps(settings: Settings, clock: Arc<dyn Clock>, seed: u64) -> Box<Maps> {
    let registry = Arc::new(Registry { settings, clock, seed });
    Box::new(move |set, news, patience| registry.agree(set, news, patience))
}

/// What is known after the news.
fn joined(known: Option<ShardMap>, news: Option<&ShardMap>) -> Option<ShardMap> {
    match (known, news) {
        (Some(mut known), Some(news)) => {
            known.join(news);
            Some(known)
        }
        (known, news) => known.or_else(|| news.cloned()),
    }
}

/// The file, if it is there and can be read.
fn read(file: &Path) -> Option<ShardMap> {
    let text = match fs::read(file) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(path = %file.display(), %error, "kept places of shards ignored: unreadable");
            return None;
        }
    };
    let map = serde_json::from_slice(&text);
    map.inspect_err(|error| tracing::warn!(path = %file.display(), %error, "kept places of shards ignored"))
        .ok()
}

/// Any of the registries that are configured.
struct Registry {
    settings: Settings,
    clock: Arc<dyn Clock>,
    seed: u64,
}

/// An entry as Consul's API shows it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(default)]
    value: Option<String>,
    modify_index: u64,
}

impl Registry {
    fn agree(
        self: &Arc<Registry>,
        set: &str,
        news: Option<&ShardMap>,
        patience: Duration,
    ) -> Result<Option<ShardMap>, String> {
        let file = self.settings.cache_dir.join(format!("shards-{set}.json"));
        let kept = read(&file);
        let map = match self.tell(set, kept.as_ref(), news, patience) {
            Ok(map) => map,
            // A plan that nobody else knows is none.
            Err(why) => {
                let map = joined(kept.clone(), news).filter(ShardMap::is_made).ok_or(why)?;
                if news.is_some() {
                    self.tell_later(set, &map);
                }
                Some(map)
            }
        };
        if map != kept
            && let Some(map) = &map
            && let Err(error) = replace(&self.settings.cache_dir, &file, map)
        {
            tracing::warn!(set, %error, "cannot keep where the shards are for a start without registry");
        }
        Ok(map)
    }

    /// Adds the news to what the registry knows, or to what was kept where it knows nothing. Asks each registry at least
    /// once, and all of them again while there is patience.
    fn tell(
        &self,
        set: &str,
        kept: Option<&ShardMap>,
        news: Option<&ShardMap>,
        patience: Duration,
    ) -> Result<Option<ShardMap>, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
        let client = Client::new(self.clock.clone(), Tasks::new(runtime.handle().clone()));
        runtime.block_on(async {
            let (until, mut rng) = (self.clock.now() + patience, Rng::new(self.seed));
            let mut failures = 0;
            loop {
                let mut why = "none is configured".to_owned();
                for addr in &self.settings.config.registry {
                    match self.exchange(&client, *addr, set, kept, news).await {
                        Ok(map) => return Ok(map),
                        Err(error) => why = format!("{addr}: {error}"),
                    }
                }
                if self.clock.now() >= until {
                    return Err(why);
                }
                failures += 1;
                tokio::time::sleep(back_off(failures, &mut rng)).await;
            }
        })
    }

    /// For a registry that starts together with us.
    fn tell_later(self: &Arc<Registry>, set: &str, map: &ShardMap) {
        let (registry, name, map) = (self.clone(), set.to_owned(), map.clone());
        let telling = move || match registry.tell(&name, None, Some(&map), TOLD_LATER_WITHIN) {
            Ok(Some(told)) if !told.is_of(&map) => tracing::error!(
                set = name,
                "the registry knows another installation's shards by this name, and the next start will be refused: \
                     what is written now is in a database that nobody else uses"
            ),
            Ok(_) => {}
            Err(why) => tracing::warn!(
                set = name,
                why,
                "no registry knows where the shards are; the next start tells it"
            ),
        };
        if let Err(error) = thread::Builder::new().name("shards".to_owned()).spawn(telling) {
            tracing::warn!(set, %error, "cannot tell the registry where the shards are; the next start does");
        }
    }

    async fn exchange(
        &self,
        client: &Client,
        addr: SocketAddr,
        set: &str,
        kept: Option<&ShardMap>,
        news: Option<&ShardMap>,
    ) -> Result<Option<ShardMap>, String> {
        for _ in 0..RACES_MAX {
            let (recorded, index) = self.get(client, addr, set).await?;
            let map = joined(recorded.clone().or_else(|| kept.cloned()), news);
            let Some(text) = map.as_ref().filter(|_| map != recorded) else { return Ok(map) };
            let text = serde_json::to_vec(text).map_err(|error| error.to_string())?;
            let path = format!("{PREFIX}{set}?cas={index}");
            let written = self.call(client, addr, Method::PUT, &path, text.into()).await?;
            match written.status() {
                StatusCode::OK if written.body().starts_with(b"true") => return Ok(map),
                StatusCode::OK => {}
                status => return Err(format!("it answered {status}")),
            }
        }
        Err("others write the same key all the time".to_owned())
    }

    /// What is recorded, and the index that a change must name.
    async fn get(
        &self,
        client: &Client,
        addr: SocketAddr,
        set: &str,
    ) -> Result<(Option<ShardMap>, u64), String> {
        let path = format!("{PREFIX}{set}?consistent");
        let answer = self.call(client, addr, Method::GET, &path, Bytes::new()).await?;
        match answer.status() {
            StatusCode::NOT_FOUND => Ok((None, 0)),
            StatusCode::OK => {
                let map = map_in(answer.body());
                let (map, index) =
                    map.map_err(|why| format!("its key {PREFIX}{set} is no shard map: {why}"))?;
                Ok((Some(map), index))
            }
            status => Err(format!("it answered {status}")),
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
        client.call(addr, request, PATIENCE, BODY_MAX).await.map_err(|error| chain(&error))
    }
}

/// Reads an answer of `/v1/kv/KEY`: the map, and the key's index.
fn map_in(body: &[u8]) -> Result<(ShardMap, u64), Box<dyn std::error::Error>> {
    let [entry] = serde_json::from_slice::<[Entry; 1]>(body)?;
    let map = serde_json::from_slice(&STANDARD.decode(entry.value.unwrap_or_default())?)?;
    Ok((map, entry.modify_index))
}
