//! Performs the tasks that other servers ask of this one.

use std::sync::Arc;
use std::time::Duration;

use super::{Message, Request, Task};
use crate::checks::placement::Placement;
use crate::checks::reachability::connect_all;
use crate::checks::run::Checker;

/// The pause after a failed poll, and while there is no other server.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Reads this server's mailbox, forever.
pub(in crate::checks) async fn receive(checker: &Arc<Checker>) {
    let registry = &checker.registry;
    if !registry.is_server {
        return std::future::pending().await;
    }
    let poll = Request::RelayPoll { server: registry.me.id.clone() };
    loop {
        let has_peers = Placement::of(registry).live_count() > 1;
        let Some(messages) = (if has_peers { registry.call_relay(&poll).await } else { None }) else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        for message in messages {
            match message {
                Message::Task { from, id, task } => {
                    checker.spawn(Box::pin(perform(checker.clone(), from, id, task)))
                }
                Message::Result { id, outcomes } => {
                    drop(registry.relay.waiting.lock().remove(&id).map(|sender| sender.send(outcomes)));
                }
            }
        }
    }
}

async fn perform(checker: Arc<Checker>, to: String, id: u64, task: Task) {
    let outcomes = match (checker.confirmations.try_acquire(), task) {
        (Ok(_permit), Task::Probe { key, index }) => {
            checker.probe_for_peer(&key, index).await.into_iter().collect()
        }
        (Ok(_permit), Task::Connect(targets)) => connect_all(&checker.registry, &targets).await,
        (Err(_), _) => Vec::new(),
    };
    checker.registry.call_relay(&Request::RelaySend { to, message: Message::Result { id, outcomes } }).await;
}
