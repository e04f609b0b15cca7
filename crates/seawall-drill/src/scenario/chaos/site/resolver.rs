//! The clients' DNS resolver, which asks the regions' name servers and keeps each answer for its whole TTL.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::scenario::hosts::dns_clients::resolve;

const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Dropping it stops it.
pub(super) struct Resolver {
    /// The index of the host in the last answer.
    pub(super) current: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Resolver {
    /// Resolves `name` at each of `hosts` in turn, always beginning with the first, until one answers with one of them.
    pub(super) fn start(hosts: Vec<Ipv4Addr>, name: String) -> Resolver {
        let (current, mut task) = (Arc::<AtomicUsize>::default(), JoinSet::new());
        let answered = current.clone();
        task.spawn(async move {
            loop {
                let mut pause = PAUSE_MIN;
                for server in &hosts {
                    if let Some(answer) = resolve((*server, 53).into(), &name).await
                        && let Some(index) = hosts.iter().position(|host| *host == answer.address)
                    {
                        answered.store(index, Ordering::Relaxed);
                        pause = pause.max(answer.ttl);
                        break;
                    }
                }
                sleep(pause).await;
            }
        });
        Resolver { current, _task: task }
    }
}
