//! Transactional outbox: delivers messages to other services, at least once and in no fixed order.
//!
//! A system adds [`SCHEMA`] to its migrations, and the statements of [`Outbox::enqueue`] to the batch that makes a
//! change. A message therefore exists exactly if the change committed, and no write waits for a receiver. Its
//! [`Sender`] makes one attempt to deliver a message, usually through an [`Endpoint`]. [`Receiver`] checks the
//! configuration of one, and [`Admin`] serves the routes that list, retry and discard messages.
//!
//! ## Where to start reading
//!
//! `worker` runs for each shard. It wakes on a commit, leases the rows that are due, and starts an attempt for each.
//! Any number of processes can do so at once; the rows of one that dies are due again when their leases end.
//! `throttle` keeps a concurrency limit and a breaker for each destination, so one that is down or slow delays no other.
//! `cleanup` enforces the limits in [`Options`]. Nothing reads a shard that has no messages and no commits.
//!
//! A message is *pending* until it is delivered, which deletes it, or until it has *failed* and waits for
//! [`Outbox::retry`].

mod address;
mod admin;
mod cleanup;
mod endpoint;
mod message;
mod metrics;
mod options;
mod receiver;
mod signature;
mod table;
mod throttle;
mod worker;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use tokio::sync::Notify;

use self::metrics::Metrics;
use self::table::Table;
use self::throttle::Throttles;
use crate::{Op, ShardSet};

pub use address::is_private_address;
pub use admin::{Admin, AdminError};
pub use endpoint::Endpoint;
pub use message::{Attempt, Backlog, Failure, Message, Sender};
pub use options::Options;
pub use receiver::{Receiver, http_url};
pub use signature::{SigningKeys, read_secret};
pub use table::{OutboxError, SCHEMA};

/// One system's outbox. Cheap to clone. Its tasks end when the system stops.
#[derive(Clone)]
pub struct Outbox(Arc<Shared>);

struct Shared {
    options: Options,
    sender: Arc<dyn Sender>,
    throttles: Arc<Throttles>,
    queues: Mutex<Vec<Arc<Queue>>>,
    /// Starts at a random value, so that processes do not repeat each other's ids.
    next_id: AtomicU64,
    metrics: Metrics,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    is_isolated: bool,
}

/// One shard's messages.
struct Queue {
    table: Table,
    /// False if the last cleanup found no rows, and the worker has seen none since.
    may_have_rows: AtomicBool,
    /// This process has given a message a new due time.
    rescheduled: Notify,
}

impl Outbox {
    /// Creates an outbox without shards.
    ///
    /// # Errors
    /// The operating system gives no random numbers.
    pub fn start(options: Options, sender: Arc<dyn Sender>, host: &Host) -> Result<Outbox, Fault> {
        let shared = Arc::new(Shared {
            throttles: Throttles::new(&options, host.clock.clone()),
            options,
            sender,
            queues: Mutex::default(),
            next_id: u64::from_le_bytes(seawall_net::random::bytes()?).into(),
            metrics: Metrics::new(&host.metrics),
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            is_isolated: host.node().is_isolated,
        });
        host.tasks.critical("outbox-cleanup", cleanup::run(shared.clone()));
        Ok(Outbox(shared))
    }

    /// Delivers the messages of a shard set, and enforces the limits on them, until the set is
    /// [outdated](crate::Outdated). Call it again with the newly opened set, which replaces the old one.
    ///
    /// An [isolated](seawall_net::node::Node::is_isolated) process delivers nothing.
    pub fn deliver_from(&self, set: &ShardSet) {
        if self.0.is_isolated {
            return self.clean_up(set);
        }
        for queue in self.add(set) {
            self.0.tasks.critical("outbox", worker::run(self.0.clone(), queue));
        }
    }

    /// Instead of [`Outbox::deliver_from`], for a process that has no destination: it lists and expires the messages
    /// that are left in the set, and does not follow its commits.
    pub fn clean_up(&self, set: &ShardSet) {
        self.add(set);
    }

    fn add(&self, set: &ShardSet) -> Vec<Arc<Queue>> {
        let tables = set.iter().map(|shard| Table::new(shard.clone(), self.0.clock.clone()));
        let queue = |table| Arc::new(Queue { table, may_have_rows: true.into(), rescheduled: Notify::new() });
        let added: Vec<_> = tables.map(queue).collect();
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|queue| queue.table.shard.running.core.set != set.get(0).running.core.set);
        queues.extend(added.iter().cloned());
        added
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
        let mut all = BTreeMap::<String, Backlog>::new();
        for queue in self.0.queues() {
            for (destination, counts) in queue.table.counts().await? {
                let backlog = all.entry(destination).or_default();
                backlog.pending += counts.pending;
                backlog.failed += counts.failed;
                backlog.pending_since = backlog.pending_since.into_iter().chain(counts.pending_since).min();
            }
        }
        for (destination, backlog) in &mut all {
            backlog.last_error = self.0.throttles.last_error(destination);
        }
        Ok(all)
    }

    /// Up to `max` of a destination's failed messages, oldest first, from after the id `after`.
    pub async fn failed(
        &self,
        destination: &str,
        after: &str,
        max: u32,
    ) -> Result<Vec<Message>, OutboxError> {
        let mut messages = Vec::new();
        for queue in self.0.queues() {
            messages.extend(queue.table.failed(destination, after, max).await?);
            messages.sort_by(|a, b| a.id.cmp(&b.id));
            messages.truncate(max as usize);
        }
        Ok(messages)
    }

    /// Makes a destination's failed messages, and those that wait after a failed attempt, due now and starts their
    /// limits again. Also closes this process's breaker. Returns their number. Safe to repeat after an error.
    pub async fn retry(&self, destination: &str) -> Result<u64, OutboxError> {
        self.0.throttles.reset(destination);
        let mut count = 0;
        for queue in self.0.queues() {
            count += queue.table.retry(destination).await?;
        }
        Ok(count)
    }

    /// Deletes a destination's messages, pending and failed. Returns their number.
    pub async fn discard(&self, destination: &str) -> Result<u64, OutboxError> {
        let mut count = 0;
        for queue in self.0.queues() {
            count += queue.table.keep_newest(destination, 0).await?;
        }
        Ok(count)
    }
}

impl Shared {
    fn queues(&self) -> Vec<Arc<Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
