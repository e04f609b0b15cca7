//! Transactional outbox: delivers messages to other services, at least once and in no fixed order.
//!
//! A system adds [`SCHEMA`] to its migrations, and the statements of [`Outbox::enqueue`] to the batch that makes a
//! change. A message therefore exists exactly if the change committed, and no write waits for a receiver. Its
//! [`Sender`] makes one attempt to deliver a message, usually through an [`Endpoint`]. [`Receiver`] checks the
//! configuration of one, and [`Admin`] serves the routes that list, retry and discard messages.
//!
//! This module stores the messages, and `seawall-outbox` delivers them.
//!
//! A message is *pending* until it is delivered, which deletes it, or until it has *failed* and waits for
//! [`Outbox::retry`].

mod admin;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_outbox::Relay;
use seawall_policy::Clock;

use self::table::ShardTable;
use crate::{Op, ShardSet};

pub use admin::{Admin, AdminError};
#[doc(inline)]
pub use seawall_outbox::{
    Attempt, Backlog, Endpoint, Failure, Message, Options, Receiver, Sender, SigningKeys, http_url,
    is_private_address, read_secret,
};
pub use table::{OutboxError, SCHEMA};

/// One system's outbox. Cheap to clone. Its tasks end when the system stops.
#[derive(Clone)]
pub struct Outbox(Arc<Shared>);

struct Shared {
    relay: Relay<ShardTable>,
    /// Starts at a random value, so that processes do not repeat each other's ids.
    next_id: AtomicU64,
    clock: Arc<dyn Clock>,
    is_isolated: bool,
}

impl Outbox {
    /// Creates an outbox without shards.
    ///
    /// # Errors
    /// The operating system gives no random numbers.
    pub fn start(options: Options, sender: Arc<dyn Sender>, host: &Host) -> Result<Outbox, Fault> {
        Ok(Outbox(Arc::new(Shared {
            next_id: u64::from_le_bytes(seawall_net::random::bytes()?).into(),
            relay: Relay::start(options, sender, host),
            clock: host.clock.clone(),
            is_isolated: host.node().is_isolated,
        })))
    }

    /// Delivers the messages of a shard set, and enforces the limits on them, until the set is
    /// [outdated](crate::Outdated). Call it again with the newly opened set, which replaces the old one.
    ///
    /// An [isolated](seawall_net::node::Node::is_isolated) process delivers nothing.
    pub fn deliver_from(&self, set: &ShardSet) {
        if self.0.is_isolated {
            return self.clean_up(set);
        }
        self.0.relay.deliver_from(self.tables(set));
    }

    /// Instead of [`Outbox::deliver_from`], for a process that has no destination: it lists and expires the messages
    /// that are left in the set, and does not follow its commits.
    pub fn clean_up(&self, set: &ShardSet) {
        self.0.relay.clean_up(self.tables(set));
    }

    fn tables(&self, set: &ShardSet) -> Vec<ShardTable> {
        set.iter().map(|shard| ShardTable::new(shard.clone(), self.0.clock.clone())).collect()
    }

    /// Statements that add a message for each destination, due after `delay`. Together they hold `body` once.
    ///
    /// Commit them in this order with [`Shard::write`](crate::Shard::write), which wakes the workers, on the shard of
    /// `hk`. A shard can hold messages for up to [`ROWS_MAX`](crate::limits::ROWS_MAX) destinations.
    #[must_use]
    pub fn enqueue(&self, hk: i64, destinations: &[&str], body: &[u8], delay: Duration) -> Vec<Op> {
        let now = self.0.clock.wall();
        let new_id = || format!("msg_{:012x}{:016x}", now.0, self.0.next_id.fetch_add(1, Ordering::Relaxed));
        table::insert(hk, destinations.iter().map(|name| (new_id(), *name)), body, now, delay)
    }

    /// The destinations that have messages, whether or not this process knows them.
    pub async fn backlogs(&self) -> Result<BTreeMap<String, Backlog>, OutboxError> {
        self.0.relay.backlogs().await
    }

    /// Up to `max` of a destination's failed messages, oldest first, from after the id `after`.
    pub async fn failed(
        &self,
        destination: &str,
        after: &str,
        max: u32,
    ) -> Result<Vec<Message>, OutboxError> {
        self.0.relay.failed(destination, after, max).await
    }

    /// Makes a destination's failed messages, and those that wait after a failed attempt, due now and starts their
    /// limits again. Also closes this process's breaker. Returns their number. Safe to repeat after an error.
    pub async fn retry(&self, destination: &str) -> Result<u64, OutboxError> {
        self.0.relay.retry(destination).await
    }

    /// Deletes a destination's messages, pending and failed. Returns their number.
    pub async fn discard(&self, destination: &str) -> Result<u64, OutboxError> {
        self.0.relay.discard(destination).await
    }
}
