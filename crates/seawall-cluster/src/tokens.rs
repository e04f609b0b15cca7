//! API tokens that all processes of a cluster share through the registry.
//!
//! Each key under [`PREFIX`] holds one [`Token`]. A copy on disk keeps tokens valid, and revoked ones refused, when a
//! process starts while no registry responds.
//!
//! The registry can also revoke the tokens of a process's token file. So a process accepts none while it has no copy,
//! or while the registry refuses it. An outage is different: nothing can be revoked during one, and it must not take
//! the other systems down.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::access::{Suspension, Token, Tokens};
use seawall_net::file::sync_dir;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use tokio::sync::watch;

use crate::discovery::write_json_atomically;
use crate::registry::{KeyPath, KeyValue};
use crate::{Discovery, Settings};

/// The registry keys that hold tokens. Changing one needs the scope `all:admin`.
pub const PREFIX: &str = "seawall/tokens/";
/// Without the extension of the instance caches in the same directory, which are named after services.
const CACHE_FILE: &str = "shared.tokens";
/// The pause after a failed write of the copy on disk.
const SAVE_RETRY: Duration = Duration::from_secs(10);

/// Applies what the registry says to the process's tokens.
struct Follower {
    tokens: Arc<Tokens>,
    /// What the copy on disk should hold. `None` while the tokens are suspended.
    current: watch::Sender<Option<Vec<Token>>>,
}

/// Applies the copy on disk before it returns, and then every change in the registry until `host` stops. Without a
/// copy, the process's tokens are [suspended](Tokens::suspend) until the registry responds.
///
/// # Errors
/// The copy is unreadable.
pub fn follow(settings: Settings, host: &Host) -> Result<(), String> {
    let dir = settings.cache_dir.clone();
    let file = dir.join(CACHE_FILE);
    let cached = load(&file).map_err(|error| {
        format!("cannot read {}: {error}; delete it to fetch the tokens from the registry", file.display())
    })?;

    let tokens = host.node().tokens.clone();
    let sync_key = seawall_net::random::hex_id().map_err(|error| error.to_string())?;
    tokens.set_sync_key(&sync_key);
    match &cached {
        Some(cached) => tokens.set_shared(cached.clone()),
        None => tokens.suspend(Suspension::NotSynced),
    }

    let registries = Discovery::start(settings, host).registries().with_sync_key(&sync_key);
    let (current, changes) = watch::channel(cached);
    let follower = Follower { tokens, current };
    let tasks = host.tasks.clone();
    host.tasks.critical("shared-tokens", async move {
        // Consistent, because a registry that lags behind would bring revoked tokens back.
        let path = KeyPath::new(PREFIX).get().recurse().consistent().path;
        let following = registries.follow_with_failures(&path, KeyValue::parse, |result| match result {
            Ok(entries) => follower.on_response(parse(&entries)),
            Err(failure) if failure.is_denied => follower.on_denial(),
            // Such a registry has no keys, so it cannot have revoked anything.
            Err(failure) if failure.reason.contains("gossip mode") && follower.current.borrow().is_none() => {
                follower.on_response(Vec::new());
            }
            Err(_) => {}
        });
        tokio::select! {
            never = following => match never {},
            () = save_changes(changes, dir, &tasks) => {}
            _ = tasks.stopping() => {}
        }
    });
    Ok(())
}

impl Follower {
    fn on_response(&self, shared: Vec<Token>) {
        if self.current.borrow().as_ref() == Some(&shared) {
            return;
        }
        self.tokens.set_shared(shared.clone());
        if self.current.send_replace(Some(shared)).is_none() {
            tracing::info!("shared tokens read from the registry, accepting tokens");
        }
    }

    fn on_denial(&self) {
        let cause = Suspension::Refused;
        if self.tokens.suspension() != Some(cause) {
            tracing::error!(%cause, "this process accepts no token");
            self.tokens.suspend(cause);
            self.current.send_replace(None);
        }
    }
}

async fn save_changes(mut changes: watch::Receiver<Option<Vec<Token>>>, dir: PathBuf, tasks: &Tasks) {
    while changes.changed().await.is_ok() {
        let current = changes.borrow_and_update().clone();
        let dir = dir.clone();
        if let Ok(Err(error)) = tasks.blocking(move || save(&dir, current.as_deref())).await {
            tracing::warn!(%error, "cannot cache the shared tokens for starting without a registry");
            tokio::time::sleep(SAVE_RETRY).await;
            changes.mark_changed();
        }
    }
}

/// Replaces the copy on disk. One that cannot be replaced, as on a full disk, is removed: it may lack a revocation.
fn save(dir: &Path, tokens: Option<&[Token]>) -> io::Result<()> {
    let file = dir.join(CACHE_FILE);
    let written = tokens.map(|tokens| write_json_atomically(dir, &file, &tokens));
    if !matches!(written, Some(Ok(()))) && file.exists() {
        std::fs::remove_file(&file)?;
    }
    if dir.exists() {
        sync_dir(dir)?;
    }
    written.unwrap_or(Ok(()))
}

fn load(file: &Path) -> io::Result<Option<Vec<Token>>> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn parse(entries: &[KeyValue]) -> Vec<Token> {
    let token = |KeyValue { key, value, .. }: &KeyValue| {
        serde_json::from_slice(value)
            .inspect_err(|_| tracing::warn!(key, "ignoring a key that holds no token"))
            .ok()
    };
    // The registry keeps its ACL policies and the tombstones of removed hosts in directories below the prefix.
    let is_other = |rest: &str| rest.starts_with("acl/") || rest.starts_with("removed/");
    let is_record = |key: &str| !key.strip_prefix(PREFIX).is_some_and(is_other);
    entries.iter().filter(|entry| is_record(&entry.key)).filter_map(token).collect()
}
