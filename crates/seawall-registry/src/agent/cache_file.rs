//! Keeps a copy of the cache on disk, for an agent that restarts while the servers are away.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use seawall_net::exchange::InlineResponse;
use seawall_net::file::{self, Durability};
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::Agent;
use super::cache::{Cache, Contents, Entry, Key, Snapshot};

/// The pause between two writes, plus a second for each MiB, so that a large cache does not keep the disk busy.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Saved {
    path: String,
    token: String,
    status: u16,
    headers: Vec<(String, String)>,
    body: Bytes,
    confirmed: i64,
}

fn saved(entry: &Entry) -> Option<Saved> {
    let Contents { snapshot, confirmed, .. } = entry.contents.borrow().clone();
    let (snapshot, Key { path, token }) =
        (snapshot.filter(|_| entry.key.outlasts_servers())?, entry.key.clone());
    let headers = snapshot
        .headers
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.into())));
    let (status, body) = (snapshot.status.as_u16(), snapshot.body.clone());
    Some(Saved { path, token, status, headers: headers.collect(), body, confirmed: confirmed.0 })
}

/// Fills `cache` from `file`. Blocks.
pub(super) fn load(cache: &Cache, file: &Path, now: Wall) -> io::Result<()> {
    let bytes = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let all: Vec<Saved> = rmp_serde::from_slice(&bytes).map_err(io::Error::other)?;
    for Saved { path, token, status, headers, body, confirmed } in all {
        let headers = headers
            .iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)))
            .collect();
        let status = StatusCode::from_u16(status).map_err(io::Error::other)?;
        let snapshot = Snapshot::new(InlineResponse { status, headers, body });
        cache.store(&cache.entry(Key { path, token }, now), &snapshot, false, Wall(confirmed));
    }
    Ok(())
}

/// A crash leaves either the old or the new file. Blocks.
///
/// After a refusal the old file must not outlast a restart, or it would serve a revoked token while the servers are
/// away. So it is removed if it cannot be replaced, as on a full disk.
fn save(cache: &Cache, file: &Path) -> io::Result<()> {
    if !cache.has_refusal.swap(false, Ordering::AcqRel) {
        return write(cache, file, Durability::OldOrNew);
    }

    let written = write(cache, file, Durability::Durable);
    if written.is_err() && remove(file).is_err() {
        cache.has_refusal.store(true, Ordering::Release);
    }
    written
}

fn write(cache: &Cache, file: &Path, durability: Durability) -> io::Result<()> {
    let all: Vec<_> = cache.all().iter().filter_map(|entry| saved(entry)).collect();
    let bytes = rmp_serde::to_vec_named(&all).map_err(io::Error::other)?;
    file::replace(file, file.with_extension("new"), bytes, durability)
}

fn remove(file: &Path) -> io::Result<()> {
    if file.try_exists()? {
        fs::remove_file(file)?;
    }
    file.parent().map_or(Ok(()), file::sync_dir)
}

impl Agent {
    /// Sweeps the cache and saves it, for the last time at shutdown.
    pub(super) async fn maintain_cache(self: Arc<Self>, file: PathBuf) {
        let (mut pause, mut has_failed, mut is_running) = (SAVE_INTERVAL, false, true);
        while is_running {
            is_running = self.tasks.sleep(pause).await;
            let (entries, bytes) = self.cache.sweep(self.local.wall());
            self.metrics.cache_entries.set(entries as i64);
            self.metrics.cache_bytes.set(bytes as i64);
            pause = SAVE_INTERVAL + Duration::from_secs((bytes >> 20) as u64);
            if !self.cache.has_changed.swap(false, Ordering::Relaxed) && !has_failed && is_running {
                continue;
            }
            let (agent, file) = (self.clone(), file.clone());
            let error =
                self.tasks.blocking(move || save(&agent.cache, &file)).await.ok().and_then(Result::err);
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot save the cache for a restart without the servers");
            }
            has_failed = error.is_some();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_save_removes_the_file_only_if_it_holds_a_refused_response() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cache");
        let cache = Cache::new(1 << 20);
        let respond = |token: &str, status: StatusCode| {
            let key = Key { path: "/v1/catalog/nodes".to_owned(), token: token.to_owned() };
            let snapshot = Snapshot::new(InlineResponse { status, ..InlineResponse::default() });
            cache.store(&cache.entry(key, Wall(0)), &snapshot, false, Wall(0));
        };
        respond("web", StatusCode::OK);
        save(&cache, &file).unwrap();

        // A directory in place of the temporary file makes every write fail.
        fs::create_dir(file.with_extension("new")).unwrap();
        respond("unknown", StatusCode::UNAUTHORIZED);
        save(&cache, &file).unwrap_err();
        assert!(file.exists());

        respond("web", StatusCode::UNAUTHORIZED);
        save(&cache, &file).unwrap_err();
        assert!(!file.exists());
    }
}
