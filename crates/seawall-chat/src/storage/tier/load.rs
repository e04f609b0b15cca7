//! Reads segments, and brings them back to SQL. Segments never change, so their cache needs no invalidation.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_history::{Client, Config};
use seawall_net::host::Host;
use seawall_net::telemetry::Counter;
use seawall_policy::admission::{AdmissionRequest, Chain, Parts};
use seawall_policy::breaker::{self, Breaker, State};
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Outcome};
use seawall_store::{Batch, Committed, Op};
use tokio::sync::Semaphore;

use super::backup::read_extracted;
use super::error::{read_error, unavailable};
use super::{Segment, StoredMessage, discard_ops, pack};
use crate::storage::{HOT_TTL, Storage, StorageError};

/// Requests that may wait for the tier at once. A silent cluster must not hold all of the listener's permits.
const WAITERS_MAX: usize = 256;

type Messages = Arc<[StoredMessage]>;

#[derive(Clone)]
pub(super) struct BySize;

impl Weighter<Segment, Messages> for BySize {
    fn weight(&self, segment: &Segment, messages: &Messages) -> u64 {
        segment.bytes.unsigned_abs() + size_of_val::<[StoredMessage]>(messages) as u64
    }
}

pub(super) struct Loader {
    pub(super) cache: Cache<Segment, Messages, BySize>,
    waiters: Semaphore,
    breaker: Chain,
    clock: Arc<dyn Clock>,
    /// Time limit of one query with its retries.
    timeout: Duration,
    pub(super) reads: Counter,
    errors: Counter,
    /// The last segment that was missing or corrupt, until the monitor finds it repaired.
    pub(super) damaged: Mutex<Option<Segment>>,
    empty_failpoint: bool,
}

impl Loader {
    pub(super) fn new(config: &Config, host: &Host) -> Loader {
        let breaker = Breaker::new(breaker::Policy::consecutive_failures().fast_probe());
        let entries = config.cache_bytes as usize / (pack::BYTES_MAX / 2);
        Loader {
            cache: Cache::with_weighter(entries.max(1), config.cache_bytes, BySize),
            waiters: Semaphore::new(WAITERS_MAX),
            breaker: Chain::new(Parts { breaker: Some(breaker), ..Parts::default() }),
            clock: host.clock.clone(),
            timeout: config.timeout * 3,
            reads: host.metrics.counter("history_reads", "Segments requested from the history tier"),
            errors: host.metrics.counter("history_read_errors", "Reads of the history tier that failed"),
            damaged: Mutex::default(),
            empty_failpoint: host.plants.has("history-error-as-empty"),
        }
    }

    /// Connects ahead of the first read, and empties the cache regularly, so that erased messages leave memory.
    pub(super) async fn maintain(&self, client: &Client) {
        let mut has_warned = false;
        loop {
            if let Err(error) = client.connect().await
                && !has_warned
            {
                tracing::warn!(%error, "history tier unreachable");
                has_warned = true;
            }
            tokio::time::sleep(HOT_TTL).await;
            self.cache.clear();
        }
    }

    async fn load(&self, client: &Client, segment: &Segment) -> Result<Messages, StorageError> {
        if let Some(messages) = self.cache.get(segment) {
            return Ok(messages);
        }
        let _permit = self.waiters.try_acquire().map_err(|_| unavailable("too many reads are waiting"))?;

        // When a query fails, the next waiter runs its own. The margin lets the first report to the breaker.
        let shared = self.cache.get_or_insert_async(segment, self.query(client, segment));
        tokio::time::timeout(self.timeout + self.timeout / 8, shared).await.map_err(unavailable)?
    }

    async fn query(&self, client: &Client, segment: &Segment) -> Result<Messages, StorageError> {
        let Ok(permit) = self.breaker.admit(&AdmissionRequest::new(Priority::P0), self.clock.now()) else {
            return Err(unavailable("its circuit breaker is open"));
        };
        self.reads.inc();
        let body = match tokio::time::timeout(self.timeout, client.get(segment)).await {
            Ok(body) => body.map_err(read_error),
            Err(elapsed) => Err(unavailable(elapsed)),
        };

        let failure = body.as_ref().err().filter(|error| error.is_unresponsive());
        let outcome = if failure.is_some() { Outcome::Failed } else { Outcome::Success };
        match (permit.report(outcome, self.clock.now()), failure) {
            (Some(change), Some(error)) if change.from == State::Closed => {
                tracing::warn!(%error, "history breaker opened");
            }
            (Some(change), _) if change.to == State::Closed => tracing::info!("history breaker closed"),
            _ => {}
        }

        if matches!(body, Err(StorageError::Failed(_))) {
            *self.damaged.lock() = Some(*segment);
        }
        decode(segment, &body?)
    }
}

fn decode(segment: &Segment, body: &[u8]) -> Result<Messages, StorageError> {
    // The parser's error could quote a message.
    let messages: Vec<StoredMessage> = serde_json::from_slice(body).map_err(|_| {
        StorageError::Failed(format!("history segment {} has an unknown format", segment.name()))
    })?;
    Ok(messages.into())
}

/// Replaces a segment by its rows. The first statement conflicts if it is no longer indexed.
fn restore_ops(segment: &Segment, messages: &[StoredMessage]) -> Vec<Op> {
    let mut ops = discard_ops(segment);
    ops.extend(messages.iter().flat_map(|message| message.insert_ops(segment.hk, segment.channel)));
    ops
}

impl Storage {
    /// A segment's messages, oldest first. Concurrent calls share a query.
    pub(crate) async fn load_segment(&self, segment: &Segment) -> Result<Messages, StorageError> {
        if let Some(directory) = &self.tier.extracted {
            return decode(segment, &read_extracted(directory, segment).await?);
        }
        let tier = self.tier().ok_or_else(|| unavailable("this process lacks chat.history.nodes"))?;

        // Boxed, so that the driver's large futures are not part of every request's.
        let load: BoxFuture<'_, _> = Box::pin(tier.loader.load(&tier.client, segment));
        load.await.or_else(|error| {
            tier.loader.errors.inc();
            if tier.loader.empty_failpoint { Ok(Vec::new().into()) } else { Err(error) }
        })
    }

    /// Loads a segment that is about to leave the index, when any message that it lacked would be lost.
    pub(super) async fn load_to_replace(&self, segment: &Segment) -> Result<Messages, StorageError> {
        let messages = self.load_segment(segment).await?;
        if messages.len() as i64 != segment.messages {
            return Err(StorageError::Failed(format!("history segment {} is incomplete", segment.name())));
        }
        Ok(messages)
    }

    /// Brings a segment's messages back to SQL. Also succeeds if it has left the index, in which case they may be in
    /// another segment.
    pub(crate) async fn recall_segment(&self, segment: &Segment) -> Result<(), StorageError> {
        let messages = self.load_to_replace(segment).await?;
        match self.commit_tier(Batch::new(segment.hk, restore_ops(segment, &messages))).await {
            Err(StorageError::Conflict { op: 0 }) => return Ok(()),
            Err(StorageError::Conflict { .. }) => return Err(duplicate(segment)),
            // Either way the same messages exist, so the caller's own request has had no effect.
            Err(StorageError::OutcomeUnknown) => return Err(StorageError::Timeout),
            result => result?,
        }

        if let Some(tier) = self.tier() {
            tier.recalled.inc_by(messages.len() as u64);
        }
        Ok(())
    }

    /// One attempt, which the lag bound holds like a user's write.
    pub(super) async fn commit_tier(&self, batch: Batch) -> Result<(), StorageError> {
        let deadline = self.write_deadline(batch.hk);
        Committed::from_written(self.write(batch, deadline).await).map(drop)
    }
}

pub(super) fn duplicate(segment: &Segment) -> StorageError {
    StorageError::Failed(format!("a message of history segment {} is also in SQL", segment.name()))
}
