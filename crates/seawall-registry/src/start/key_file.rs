//! Reads `registry.cluster.key_file`, and follows its changes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_consensus::Secret;
use seawall_net::key_ring::KeyRing;
use seawall_net::tasks::Tasks;

const KEY_BYTES_MIN: usize = 16;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The result follows the file until `tasks` stop.
pub(super) async fn load(file: &Path, tasks: &Tasks) -> Result<Secret, String> {
    let ring = read(file, tasks).await?;
    let secret = Secret::from_ring(&ring);
    // A pipe can be read only once.
    if file.is_file() {
        tasks.critical("registry key file", follow(file.to_owned(), ring, secret.clone(), tasks.clone()));
    }
    Ok(secret)
}

async fn follow(file: PathBuf, mut ring: KeyRing, secret: Secret, tasks: Tasks) {
    let mut last_error = None;
    while tasks.tick(RELOAD_INTERVAL).await {
        let next = read(&file, &tasks).await.and_then(|next| require_overlap(&ring, next));
        let error = next.as_ref().err().cloned();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::error!(error, "cluster key file rejected, keeping the last valid keys");
        }
        last_error = error;

        ring = next.unwrap_or(ring);
        if secret.replace(&ring) {
            tracing::info!(keys = ring.keys().len(), "cluster keys reloaded");
        }
    }
}

/// A file that is half written, or is meant for a restart of all nodes, must not cut this node off.
fn require_overlap(old: &KeyRing, new: KeyRing) -> Result<KeyRing, String> {
    if new.keys().iter().any(|key| old.keys().contains(key)) {
        return Ok(new);
    }
    Err("it has none of the keys in use, so it applies only at the next start".to_owned())
}

async fn read(file: &Path, tasks: &Tasks) -> Result<KeyRing, String> {
    let path = file.to_owned();
    let ring = tasks.blocking(move || KeyRing::read(&path)).await.map_err(|error| error.to_string())?;

    let name = file.display();
    let ring = ring.map_err(|error| format!("cannot read {name}: {error}"))?;
    if ring.keys().iter().any(|key| key.len() < KEY_BYTES_MIN) {
        return Err(format!("{name} has fewer than {KEY_BYTES_MIN} bytes in a key; use a longer secret"));
    }
    Ok(ring)
}
