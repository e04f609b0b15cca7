//! Starts the tasks, and runs an operator's requests on all tables.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use seawall_net::host::Host;
use tokio::sync::Notify;

use crate::metrics::Metrics;
use crate::state::{Queue, Shared};
use crate::throttle::Throttles;
use crate::{Backlog, Message, Options, Sender, Table, cleanup, worker};

/// Delivers one system's messages. Its tasks end when the system stops.
pub struct Relay<T>(Arc<Shared<T>>);

impl<T: Table> Relay<T> {
    /// Creates a relay without tables.
    pub fn start(options: Options, sender: Arc<dyn Sender>, host: &Host) -> Relay<T> {
        let shared = Arc::new(Shared {
            throttles: Throttles::new(&options, host.clock.clone()),
            options,
            sender,
            queues: Mutex::default(),
            metrics: Metrics::new(&host.metrics),
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
        });
        host.tasks.critical("outbox-cleanup", cleanup::run(shared.clone()));
        Relay(shared)
    }

    /// Delivers from the tables of one set, which replace its earlier ones, and enforces the limits on them.
    pub fn deliver_from(&self, set: Vec<T>) {
        for queue in self.add(set) {
            self.0.tasks.critical("outbox", worker::run(self.0.clone(), queue));
        }
    }

    /// Like [`Relay::deliver_from`], but only enforces the limits.
    pub fn clean_up(&self, set: Vec<T>) {
        self.add(set);
    }

    fn add(&self, set: Vec<T>) -> Vec<Arc<Queue<T>>> {
        let queue = |table| {
            Arc::new(Queue {
                table,
                may_have_rows: true.into(),
                rescheduled: Notify::new(),
                expiries: Mutex::default(),
            })
        };
        let added: Vec<_> = set.into_iter().map(queue).collect();
        let name = added.first().map(|queue| queue.table.set());

        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|queue| Some(queue.table.set()) != name);
        queues.extend(added.iter().cloned());
        added
    }

    /// The destinations that have messages, whether or not this process knows them.
    pub async fn backlogs(&self) -> Result<BTreeMap<String, Backlog>, T::Error> {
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
    pub async fn failed(&self, destination: &str, after: &str, max: u32) -> Result<Vec<Message>, T::Error> {
        let mut messages = Vec::new();
        for queue in self.0.queues() {
            messages.extend(queue.table.failed(destination, after, max).await?);
            messages.sort_by(|a, b| a.id.cmp(&b.id));
            messages.truncate(max as usize);
        }
        Ok(messages)
    }

    /// Closes the destination's breaker, and calls [`Table::retry`] on each table.
    pub async fn retry(&self, destination: &str) -> Result<u64, T::Error> {
        self.0.throttles.reset(destination);
        let mut count = 0;
        for queue in self.0.queues() {
            count += queue.table.retry(destination).await?;
        }
        Ok(count)
    }

    /// Deletes a destination's messages, pending and failed. Returns their number.
    pub async fn discard(&self, destination: &str) -> Result<u64, T::Error> {
        let mut count = 0;
        for queue in self.0.queues() {
            count += queue.table.keep_newest(destination, 0).await?;
        }
        Ok(count)
    }
}
