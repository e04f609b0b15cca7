//! The key of the session cookies, which a cluster's operators derive from the Raft key that they share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Fault;
use seawall_net::key_ring::KeyRing;
use seawall_net::page::Login;
use seawall_net::random;
use seawall_net::tasks::Tasks;
use tokio::sync::watch;

use super::SITE;
use crate::{Config, Context};

/// As the registry requires.
const KEY_BYTES_MIN: usize = 16;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Kept over reloads.
struct RandomKey([u8; 32]);

/// Follows the key file through rotations. Without a readable one the key is random, and a restart signs everyone out.
pub(super) fn follow(config: &Config, context: &Context) -> Result<watch::Receiver<Arc<Login>>, Fault> {
    let fresh = RandomKey(random::bytes::<32>()?);
    let key = context.lifecycle.kept_or(|| fresh);

    let host = &context.host;
    let listen = config.listener.listen;
    let (sender, receiver) = watch::channel(Login::new(SITE, &key.0, listen, host));
    let file = config.shared_key_file.clone();
    if file.as_os_str().is_empty() {
        return Ok(receiver);
    }

    let tasks = host.tasks.clone();
    let host = host.clone();
    let adopt = move |ring: &KeyRing| {
        let others: Vec<&[u8]> = ring.keys().iter().skip(1).map(String::as_bytes).collect();
        if ring.current().len() >= KEY_BYTES_MIN {
            sender.send_replace(Login::rotating(SITE, ring.current().as_bytes(), &others, listen, &host));
        }
    };
    match KeyRing::read(&file) {
        Ok(ring) => adopt(&ring),
        Err(error) => {
            tracing::warn!(%error, "cannot read registry.cluster.key_file; a console login holds on this operator only");
        }
    }
    tasks.critical("console-session-key", reload(file, tasks.clone(), adopt));
    Ok(receiver)
}

async fn reload(file: PathBuf, tasks: Tasks, adopt: impl Fn(&KeyRing)) {
    while tasks.tick(RELOAD_INTERVAL).await {
        let file = file.clone();
        // The registry reports a file that has become unreadable.
        if let Ok(Ok(ring)) = tasks.blocking(move || KeyRing::read(&file)).await {
            adopt(&ring);
        }
    }
}
