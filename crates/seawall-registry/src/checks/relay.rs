//! Asks another server to probe a target.
//!
//! Servers can only call the leader, so it keeps a mailbox for each, which the server reads with a long poll. A message
//! may be lost, for example in a leader change; the sender then times out.

pub(super) mod receiver;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};

use super::outcome::{Key, Outcome};
use crate::service::Registry;

/// How long the leader holds a poll; well below the timeout of a call.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a task and its result to pass through the leader.
const TRANSIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Messages in one mailbox. The oldest makes room.
const QUEUED_MAX: usize = 8192;
/// Messages per poll. With the largest outputs, they still fit in one response.
const BATCH_MAX: usize = 32;
/// Mailboxes, before those that no server is polling are dropped.
const MAILBOXES_MAX: usize = 256;

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Task {
    /// Probes a check as it is defined at `index` or later.
    Probe {
        key: Key,
        index: u64,
    },
    Connect(Vec<String>),
}

#[derive(Serialize, Deserialize)]
enum Message {
    Task { from: String, id: u64, task: Task },
    Result { id: u64, outcomes: Vec<Outcome> },
}

/// A call to the leader. The response is a list of messages.
#[derive(Serialize, Deserialize)]
enum Request {
    RelaySend { to: String, message: Message },
    RelayPoll { server: String },
}

#[derive(Default)]
struct Mailbox {
    queue: Mutex<std::collections::VecDeque<Message>>,
    filled: Notify,
}

#[derive(Default)]
pub(crate) struct Relay {
    /// On the leader, by Raft id.
    mailboxes: Mutex<HashMap<String, Arc<Mailbox>>>,
    /// This server's tasks that await a result.
    waiting: Mutex<HashMap<u64, oneshot::Sender<Vec<Outcome>>>>,
    next_id: AtomicU64,
}

pub(super) enum AskError {
    /// This server may be the one that is cut off.
    NoLeader,
    NoResult,
}

/// Stops waiting for a result when dropped.
struct Waiting<'a>(&'a Relay, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Relay {
    fn mailbox(&self, server: String) -> Arc<Mailbox> {
        let mut mailboxes = self.mailboxes.lock();
        if mailboxes.len() >= MAILBOXES_MAX {
            mailboxes.retain(|_, mailbox| Arc::strong_count(mailbox) > 1);
        }
        mailboxes.entry(server).or_default().clone()
    }
}

impl Mailbox {
    fn push(&self, message: Message) {
        let mut queue = self.queue.lock();
        if queue.len() >= QUEUED_MAX {
            queue.pop_front();
        }
        queue.push_back(message);
        self.filled.notify_waiters();
    }

    fn take(&self) -> Vec<Message> {
        let mut queue = self.queue.lock();
        let count = queue.len().min(BATCH_MAX);
        queue.drain(..count).collect()
    }
}

impl Registry {
    /// Has the server `to` perform a task that takes at most `timeout`.
    pub(super) async fn ask(
        &self,
        to: &str,
        task: Task,
        timeout: Duration,
    ) -> Result<Vec<Outcome>, AskError> {
        // The clock makes ids differ from those of before a restart, whose results may still be queued.
        let _ = self.relay.next_id.compare_exchange(
            0,
            self.wall().0 as u64,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        let (id, (sender, result)) = (self.relay.next_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        self.relay.waiting.lock().insert(id, sender);
        let _waiting = Waiting(&self.relay, id);
        let message = Message::Task { from: self.me.id.clone(), id, task };
        self.call_relay(&Request::RelaySend { to: to.to_owned(), message })
            .await
            .ok_or(AskError::NoLeader)?;
        let result = tokio::time::timeout(timeout + TRANSIT_TIMEOUT, result).await;
        result.ok().and_then(Result::ok).ok_or(AskError::NoResult)
    }

    async fn call_relay(&self, request: &Request) -> Option<Vec<Message>> {
        let response = self.log.node.call(serde_json::to_vec(request).ok()?.into()).await.ok()?;
        serde_json::from_slice(&response).ok()
    }

    /// Handles a call on the leader. `None` if it is not for the relay.
    pub(crate) async fn handle_relay(&self, body: &[u8]) -> Option<Bytes> {
        let mut messages = Vec::new();
        match serde_json::from_slice(body).ok()? {
            Request::RelaySend { to, message } => self.relay.mailbox(to).push(message),
            Request::RelayPoll { server } => {
                let mailbox = self.relay.mailbox(server);
                let filled = mailbox.filled.notified();
                messages = mailbox.take();
                if messages.is_empty() {
                    tokio::select! {
                        () = filled => messages = mailbox.take(),
                        is_running = self.tasks.sleep(POLL_TIMEOUT) => if !is_running { return None },
                    }
                }
            }
        }
        serde_json::to_vec(&messages).ok().map(Bytes::from)
    }
}
