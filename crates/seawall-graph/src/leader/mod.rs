//! The leader tier: the only writer of a graph's shards, and the cache behind the followers.
//!
//! ```text
//!  followers ── fill, range, points ──►  cache ── miss ──►  read permit, breaker ──►  store
//!            ── write ────────────────►  plan, pair lock ── breaker ──►  store ──► cache ──► changeset
//!            ◄── change stream ────────  store ──► cache
//! ```
//!
//! One process leads all shards of a data directory. It holds a lease (`lease`) and claims an epoch on each
//! shard, so the database itself fences a late write from an earlier leader. Any other process returns
//! [`GraphError::Standby`] to every request, and takes over when the leader stops. A leader whose lease
//! has lapsed keeps its term and its cache, but accepts no write; its follower marks every read as stale.
//!
//! ## Why the leader's cache is consistent
//!
//! Every write passes through the leader and is applied to its cache before the response. A write that
//! committed without being applied (its caller was cancelled, or its outcome was unknown) arrives through the
//! change stream, which the leader applies to its own cache before passing it to a follower. Each term starts
//! with an empty cache.

mod inverses;
mod lease;
mod locks;
mod permits;
mod reads;
mod repair;
mod schema;
mod writes;

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use seawall_cluster::leadership::Leadership;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_policy::degradation::UnknownLevel;
use seawall_policy::{Clock, Rng};
use seawall_store::{Epoch, Position, Topology};
use tokio::sync::{Semaphore, watch};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::lease::start_election;
use self::locks::StripedLocks;
use self::permits::ReadPermits;
use self::schema::CurrentSchema;
pub(crate) use self::schema::{SchemaError, choose as choose_schema};
use self::writes::CROSS_SHARD_MAX;
use crate::cache::{Cache, CacheUsage};
use crate::call::{AssocType, Edge, GraphError, Key, Object, Version, WriteRequest};
use crate::config::Config;
use crate::degradation::{Degradation, STEP_INTERVAL, ShardStatus};
use crate::edges::Edges;
use crate::id::Id;
use crate::message::{Changeset, FillRequest, KeyState, PointQuery, RangeQuery};
use crate::metrics::Metrics;
use crate::schema::{Schema, TypesInUse};
use crate::storage::{ChangeBatch, Storage, StorageError};

const READ_RETRY_MS: u64 = 1000;

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct FillResponse {
    pub state: KeyState,
    /// Whether the state may be stale: the shard is unavailable, so it came from the cache.
    pub is_stale: bool,
}

/// A follower's handle to the leader. Only serializable values cross it. Cheap to clone.
#[derive(Clone)]
pub struct Upstream(Arc<Leader>);

/// Leads the shards of one data directory, or waits on standby.
pub struct Leader {
    storage: Storage,
    cache: Cache,
    schema: ArcSwap<CurrentSchema>,
    /// Serializes schema changes.
    schema_lock: tokio::sync::Mutex<()>,
    term: ArcSwapOption<Term>,
    /// The number of the current term, or 0 if `term` is not set; checked on every request.
    term_number: AtomicU64,
    leadership: Leadership,
    /// Incremented when a term begins or ends.
    term_changes: watch::Sender<u64>,
    degradation: Degradation,
    read_permits: ReadPermits,
    locks: StripedLocks,
    /// Limits concurrent cross-shard writes.
    cross_shard_permits: Arc<Semaphore>,
    tasks: Tasks,
    /// Per shard, the change-stream position applied to the cache.
    applied: Box<[AtomicU64]>,
    /// Repair scans still needed for writes that may have been interrupted.
    scans_due: AtomicU8,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    seed: u64,
}

/// A leadership term: from this process's claim until another process claims.
struct Term {
    /// One per shard.
    epochs: Vec<Epoch>,
    rng: Mutex<Rng>,
    lost: watch::Sender<bool>,
}

impl Term {
    fn new(epochs: Vec<Epoch>, seed: u64) -> Term {
        // Epochs only increase within a history, and the seed depends on the history, so two terms never generate
        // the same sequence of ids.
        let epoch = epochs.first().copied().unwrap_or_default().0;
        let rng = Rng::new(xxh3_64_with_seed(&epoch.to_le_bytes(), seed));
        Term { epochs, rng: Mutex::new(rng), lost: watch::Sender::new(false) }
    }

    fn mark_lost(&self) {
        self.lost.send_replace(true);
    }

    async fn lost(&self) {
        drop(self.lost.subscribe().wait_for(|lost| *lost).await);
    }

    fn rng(&self) -> std::sync::MutexGuard<'_, Rng> {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Leader {
    /// A leader without a term. `schema` applies until the first term begins.
    #[must_use]
    pub fn new(
        config: &Config,
        storage: Storage,
        schema: Schema,
        degradation: Degradation,
        host: &Host,
        metrics: Metrics,
    ) -> Leader {
        let shards = storage.shards();
        let is_from_file = !config.schema.as_os_str().is_empty();
        Leader {
            cache: Cache::new(config.leader_cache, config.leader_ttl),
            schema: ArcSwap::from_pointee(CurrentSchema::unsaved(schema, is_from_file)),
            schema_lock: tokio::sync::Mutex::new(()),
            term: ArcSwapOption::empty(),
            term_number: AtomicU64::new(0),
            leadership: Leadership::new(host.clock.clone()),
            term_changes: watch::Sender::new(0),
            read_permits: ReadPermits::new(shards, config.store_reads_max),
            locks: StripedLocks::new(),
            cross_shard_permits: Arc::new(Semaphore::new(CROSS_SHARD_MAX)),
            tasks: host.tasks.clone(),
            applied: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            scans_due: AtomicU8::new(0),
            clock: host.clock.clone(),
            seed: host.seed ^ storage.set.topology().history(),
            storage,
            degradation,
            metrics,
        }
    }

    #[must_use]
    pub fn upstream(self: &Arc<Leader>) -> Upstream {
        Upstream(self.clone())
    }

    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.cache.usage()
    }

    /// Starts the background tasks: the repair scans (unless the `no-repair` failpoint is set) and the shard
    /// probes.
    pub fn start(self: &Arc<Leader>, host: &Host) {
        let tasks = &host.tasks;
        if !host.plants.has("no-repair") {
            tasks.critical("graph-repair", self.clone().repair(tasks.clone()));
            tasks.critical("graph-inverses", self.clone().repair_inverses(tasks.clone()));
        }
        for shard in 0..self.storage.shards() {
            tasks.critical("graph-probe", self.clone().probe(shard, tasks.clone()));
        }
    }

    /// Probes a degraded shard so that its recovery is detected.
    async fn probe(self: Arc<Leader>, shard: u32, tasks: Tasks) {
        while tasks.sleep(STEP_INTERVAL).await {
            if self.check_leader().is_err() {
                continue;
            }
            for _ in 0..self.degradation.probes_needed(shard) {
                // `read_store` reports the outcome to the degradation policy.
                drop(self.read_store(shard, self.storage.position(shard)).await);
            }
        }
    }

    fn check_leader(&self) -> Result<(), GraphError> {
        self.term_number()?;
        if self.leadership.is_held() { Ok(()) } else { Err(GraphError::Standby) }
    }

    /// Succeeds also while the lease has lapsed.
    fn term_number(&self) -> Result<u64, GraphError> {
        Some(self.term_number.load(Ordering::Acquire))
            .filter(|number| *number != 0)
            .ok_or(GraphError::Standby)
    }

    fn term(&self) -> Result<Arc<Term>, GraphError> {
        self.check_leader()?;
        self.term.load_full().ok_or(GraphError::Standby)
    }

    fn begin_term(&self, term: Arc<Term>) {
        // Another leader may have written since these entries were cached.
        self.cache.invalidate_where(|_| true);
        self.term.store(Some(term));
        self.term_changes.send_modify(|changes| {
            *changes += 1;
            self.term_number.store(*changes, Ordering::Release);
        });
        self.metrics.terms.inc();
    }

    /// Ends `term` immediately. A later term is not affected.
    fn end_term(&self, term: &Term) {
        term.mark_lost();
        if self.term.load().as_ref().is_some_and(|current| std::ptr::eq(&**current, term)) {
            self.term_number.store(0, Ordering::Release);
            self.term.store(None);
            self.term_changes.send_modify(|term| *term += 1);
        }
    }

    fn shard_statuses(&self) -> Vec<ShardStatus> {
        let status = |shard: u32| {
            let position = self.storage.watch_position(shard).borrow().0;
            let applied = self.applied[shard as usize].load(Ordering::Relaxed);
            ShardStatus { position, lag: position.saturating_sub(applied), ..self.degradation.status(shard) }
        };
        (0..self.storage.shards()).map(status).collect()
    }

    /// Reads the change stream and applies it to the leader's cache before returning it.
    async fn changes(&self, shard: u32, from: Position, max: usize) -> Result<ChangeBatch, GraphError> {
        if from.0 > self.applied[shard as usize].load(Ordering::Acquire) {
            // The changes before `from` were skipped, so the cache has missed them.
            self.cache.invalidate_where(|key| self.storage.shard_of(key.id()) == shard);
        }
        let batch = self.storage.changes(shard, from, max).await;
        self.degradation.set_change_stream_ok(shard, batch.is_ok());
        let batch = batch.map_err(|error| self.read_error(shard, &error))?;
        let up_to = match &batch {
            ChangeBatch::Changes { changes, up_to } => {
                for (_, change) in changes {
                    self.cache.apply(change);
                }
                *up_to
            }
            ChangeBatch::Missed { now } => {
                self.cache.invalidate_where(|key| self.storage.shard_of(key.id()) == shard);
                *now
            }
        };
        self.applied[shard as usize].fetch_max(up_to.0, Ordering::AcqRel);
        Ok(batch)
    }

    /// Maps a failed store read to the caller's error.
    fn read_error(&self, shard: u32, error: &StorageError) -> GraphError {
        match error {
            _ if self.storage.set.outdated().is_some() => GraphError::Standby,
            StorageError::Busy => GraphError::Busy,
            _ => {
                tracing::debug!(shard, ?error, "store read failed");
                GraphError::Unavailable { shard, retry_ms: READ_RETRY_MS }
            }
        }
    }
}

impl Upstream {
    pub(crate) fn shard_set(&self) -> &seawall_store::ShardSet {
        &self.0.storage.set
    }

    /// Checks that this process is the leader and that its lease has not lapsed.
    ///
    /// # Errors
    /// [`GraphError::Standby`] if it is not.
    pub fn check_leader(&self) -> Result<(), GraphError> {
        self.0.check_leader()
    }

    /// A number that differs for every term of this process, whether or not its lease has lapsed.
    ///
    /// # Errors
    /// [`GraphError::Standby`] outside a term.
    pub fn term_number(&self) -> Result<u64, GraphError> {
        self.0.term_number()
    }

    #[must_use]
    pub fn leadership(&self) -> &Leadership {
        &self.0.leadership
    }

    /// Reads a key's state from the leader's cache or the store.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`] if the store cannot be read and the cache lacks the required version;
    /// [`GraphError::DeadlineExceeded`], [`GraphError::Busy`], [`GraphError::Standby`].
    pub async fn fill(&self, fill: FillRequest, deadline: Deadline) -> Result<FillResponse, GraphError> {
        self.0.fill(fill, deadline).await
    }

    /// Reads a range of a list from the store.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn range(&self, range: RangeQuery, deadline: Deadline) -> Result<Edges, GraphError> {
        self.0.range(range, deadline).await
    }

    /// Reads individual associations from the store.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn points(&self, points: PointQuery, deadline: Deadline) -> Result<Edges, GraphError> {
        self.0.points(points, deadline).await
    }

    /// Executes a write and returns after the commit.
    ///
    /// # Errors
    /// Any [`GraphError`]. After [`GraphError::OutcomeUnknown`], retry with the same idempotency key.
    pub async fn write(&self, request: WriteRequest, deadline: Deadline) -> Result<Changeset, GraphError> {
        self.0.write(request, deadline).await
    }

    /// Reads at most `max` changes of a shard after `from`, for a follower. Also works on standby.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`].
    pub async fn changes(&self, shard: u32, from: Position, max: usize) -> Result<ChangeBatch, GraphError> {
        self.0.changes(shard, from, max).await
    }

    /// Like [`Upstream::changes`], for observers such as an audit: it never affects the leader's cache,
    /// whatever `from` is.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`].
    pub async fn peek_changes(
        &self,
        shard: u32,
        from: Position,
        max: usize,
    ) -> Result<ChangeBatch, GraphError> {
        let batch = self.0.storage.changes(shard, from, max).await;
        batch.map_err(|error| self.0.read_error(shard, &error))
    }

    /// Notifies when a shard may have new changes.
    #[must_use]
    pub fn watch_position(&self, shard: u32) -> watch::Receiver<Position> {
        self.0.storage.watch_position(shard)
    }

    /// The latest position of a shard's change stream.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`].
    pub async fn position(&self, shard: u32) -> Result<Position, GraphError> {
        self.0.storage.position(shard).await.map_err(|error| self.0.read_error(shard, &error))
    }

    /// The saved change-stream position of the follower `name`, if any.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`].
    pub async fn cursor(&self, shard: u32, name: &str) -> Result<Option<Position>, GraphError> {
        self.0.storage.cursor(shard, name).await.map_err(|error| self.0.read_error(shard, &error))
    }

    /// Saves the change-stream position of the follower `name`.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`].
    pub async fn save_cursor(&self, shard: u32, name: &str, at: Position) -> Result<(), GraphError> {
        let saved = self.0.storage.save_cursor(shard, name, at).await;
        saved.map_err(|error| self.0.read_error(shard, &error))
    }

    /// The version of a key in the leader's cache, for audits.
    #[must_use]
    pub fn cached_version(&self, key: Key) -> Option<Version> {
        self.0.cache.version(key)
    }

    /// The version of a key in the store, for audits.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn source_version(&self, key: Key, deadline: Deadline) -> Result<Version, GraphError> {
        self.0.source_version(key, deadline).await
    }

    #[must_use]
    pub fn schema(&self) -> Arc<Schema> {
        self.0.schema.load().schema.clone()
    }

    /// What stored data would be lost or misread under `new`; empty if it can be applied.
    ///
    /// # Errors
    /// [`GraphError::Standby`].
    pub async fn schema_losses(&self, new: &Schema) -> Result<Vec<String>, GraphError> {
        self.0.schema_losses(new).await
    }

    /// The types that have stored data.
    ///
    /// # Errors
    /// [`GraphError::DeadlineExceeded`] if the scan times out; [`GraphError::Busy`], [`GraphError::Standby`],
    /// [`GraphError::Internal`].
    pub async fn types_in_use(&self, deadline: Deadline) -> Result<TypesInUse, GraphError> {
        self.0.types_in_use(deadline).await
    }

    /// Replaces the schema, unless stored data would be lost.
    ///
    /// # Errors
    /// [`GraphError::Invalid`] listing every loss; otherwise as [`Upstream::write`].
    pub async fn put_schema(&self, new: Schema, deadline: Deadline) -> Result<(), GraphError> {
        self.0.put_schema(new, deadline).await
    }

    /// A page of a shard's objects in row order, for an export. It comes from the store, so the export
    /// outlasts a hand-over.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn page_objects(
        &self,
        shard: u32,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<Object>, GraphError> {
        self.0.read_store(shard, self.0.storage.page_objects(shard, after, max)).await
    }

    /// A page of a shard's associations in row order, for an export.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn page_assocs(
        &self,
        shard: u32,
        after: Option<(Id, AssocType, Id)>,
        max: usize,
    ) -> Result<Vec<(Id, AssocType, Edge)>, GraphError> {
        self.0.read_store(shard, self.0.storage.page_assocs(shard, after, max)).await
    }

    /// Pins a shard's degradation level (0 is normal operation), or unpins it with `None`. Takes effect
    /// before it returns and lasts until the process exits.
    ///
    /// # Errors
    /// The level does not exist; the error lists the valid ones.
    pub fn pin(&self, shard: u32, level: Option<u8>) -> Result<(), UnknownLevel> {
        self.0.degradation.pin(shard, level, self.0.clock.now())
    }

    #[must_use]
    pub fn shards(&self) -> u32 {
        self.0.storage.shards()
    }

    #[must_use]
    pub fn topology(&self) -> Topology {
        self.0.storage.set.topology()
    }

    #[must_use]
    pub fn shard_of(&self, id: Id) -> u32 {
        self.0.storage.shard_of(id)
    }

    /// The state that `/-/ready` reports.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<seawall_net::host::State> {
        self.0.degradation.state()
    }

    #[must_use]
    pub fn shard_statuses(&self) -> Vec<ShardStatus> {
        self.0.shard_statuses()
    }
}
