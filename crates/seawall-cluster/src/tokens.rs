//! API tokens that all processes of a cluster share through the registry.
//!
//! Each key under [`PREFIX`] holds one [`Token`]. A copy on disk keeps tokens valid, and revoked ones refused, when a
//! process starts while no registry responds.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use seawall_net::access::Token;
use seawall_net::host::Host;

use crate::discovery::write_json_atomically;
use crate::{Discovery, Settings};

/// The registry keys that hold tokens. Changing one needs the scope `all:admin`.
pub const PREFIX: &str = "seawall/tokens/";
/// Without the extension of the instance caches in the same directory, which are named after services.
const CACHE_FILE: &str = "shared.tokens";

/// Applies the copy on disk before it returns, and then every change in the registry until `host` stops.
///
/// # Errors
/// The copy is unreadable. Starting without it could accept a revoked token.
pub fn follow(settings: Settings, host: &Host) -> Result<(), String> {
    let dir = settings.cache_dir.clone();
    let file = dir.join(CACHE_FILE);
    let cached = load(&file).map_err(|error| {
        format!("cannot read {}: {error}; delete it to fetch the tokens from the registry", file.display())
    })?;
    let (tokens, tasks) = (host.node().tokens.clone(), host.tasks.clone());
    tokens.set_shared(cached);
    let mut keys = Discovery::start(settings, host).watch_keys(PREFIX);
    host.tasks.critical("shared-tokens", async move {
        while keys.changed().await.is_ok() {
            let Some(current) = keys.borrow_and_update().as_deref().map(parse) else { continue };
            tokens.set_shared(current.clone());
            let (dir, file) = (dir.clone(), file.clone());
            if let Ok(Err(error)) = tasks.blocking(move || write_json_atomically(&dir, &file, &current)).await
            {
                tracing::warn!(%error, "cannot cache the shared tokens for starting without a registry");
            }
        }
    });
    Ok(())
}

fn load(file: &Path) -> io::Result<Vec<Token>> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn parse(keys: &BTreeMap<String, Vec<u8>>) -> Vec<Token> {
    let token = |(key, value): (&String, &Vec<u8>)| {
        serde_json::from_slice(value)
            .inspect_err(|_| tracing::warn!(key, "ignoring a key that holds no token"))
            .ok()
    };
    // The registry keeps its ACL policies in a directory below the prefix.
    let is_record = |key: &str| !key.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with("acl/"));
    keys.iter().filter(|(key, _)| is_record(key)).filter_map(token).collect()
}
