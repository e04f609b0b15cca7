//! The leader tier: the writer of its ranges, and the cache behind the followers.
//!
//! ```text
//!  followers ── fill, range, points ──►  cache ── miss ──►  read permit, breaker ──►  store
//!            ── write ────────────────►  plan, pair lock ── breaker ──►  store ──► cache ──► changeset
//!            ◄── change stream ────────  store ──► cache
//! ```
//!
//! Each process leads a share of the hash ranges (`terms`), under epochs with which the database itself fences a late
//! write from an earlier leader. `route` takes a follower's request to the right process.
//!
//! ## Why the leader's cache is consistent
//!
//! A leader applies its writes to its cache before the response. All other changes arrive through the change stream:
//! those of other leaders, which write the inverses of their associations and the rows of their transactions, and
//! those that committed without being
//! applied. A follower may be further along that stream, so its fill names the position of the key's last change, and a
//! leader that has not reached it reads the store.

mod indexes;
mod inverses;
mod locks;
mod permits;
mod purge;
mod queries;
mod reads;
mod repair;
mod route;
mod schema;
mod terms;
mod transactions;
mod upgrade;
mod writes;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use seawall_cluster::ownership::Ownership;
use seawall_net::host::{Fault, Host};
use seawall_net::random;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono, Rng};
use seawall_store::{Position, Topology};
use tokio::sync::{Notify, Semaphore, watch};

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
use crate::message::{Changeset, FillRequest, FillResponse, PointQuery, RangeQuery};
use crate::metrics::Metrics;
use crate::peer::{Peers, Request, Response};
use crate::schema::{Schema, TypesInUse};
use crate::storage::{ChangeBatch, Storage, StorageError};
use crate::unique::IndexId;

const READ_RETRY_MS: u64 = 1000;

/// A follower's handle to the leaders, of which one is in its own process. Cheap to clone.
#[derive(Clone)]
pub struct Upstream(Arc<Leader>);

/// Leads this process's ranges, of which there may be none.
pub struct Leader {
    storage: Storage,
    cache: Cache,
    schema: ArcSwap<CurrentSchema>,
    /// Serializes schema changes.
    schema_lock: tokio::sync::Mutex<()>,
    /// Serializes loads of the schema.
    schema_loading: tokio::sync::Mutex<()>,
    schema_changed: Notify,
    /// The schema revision at which each unique index was last seen to be built.
    built_indexes: Mutex<HashMap<IndexId, u64>>,
    ownership: Ownership,
    peers: Peers,
    /// The number of ranges that it leads.
    ranges: AtomicUsize,
    /// It has gained ranges since the last repair scan.
    has_new_ranges: AtomicBool,
    /// A process of a release without ranges leads them all.
    has_single_leader: AtomicBool,
    /// Every member has been seen to support transactions.
    has_upgraded_members: AtomicBool,
    /// When another process last may have written, or had this one write, on the monotonic clock.
    last_shared: AtomicU64,
    degradation: Degradation,
    read_permits: ReadPermits,
    locks: StripedLocks,
    /// Limits concurrent cross-shard writes and transactions.
    cross_shard_permits: Arc<Semaphore>,
    tasks: Tasks,
    /// Per shard, the change-stream position applied to the cache.
    applied: Box<[AtomicU64]>,
    /// Repair scans still needed for writes that may have been interrupted.
    scans_due: AtomicU8,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    /// For ids.
    rng: Mutex<Rng>,
    /// The random start of the idempotency keys for forwarded writes.
    first_key: u128,
    keys_generated: AtomicU64,
}

impl Leader {
    /// A leader without ranges. `schema` applies until the stored one is loaded.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn new(
        config: &Config,
        storage: Storage,
        schema: Schema,
        degradation: Degradation,
        host: &Host,
        metrics: Metrics,
    ) -> Result<Leader, Fault> {
        let (shards, ownership) = (storage.shards(), Ownership::new(host)?);
        Ok(Leader {
            cache: Cache::new(config.leader_cache, config.leader_ttl),
            schema: ArcSwap::from_pointee(CurrentSchema { revision: 0, schema: Arc::new(schema) }),
            schema_lock: tokio::sync::Mutex::new(()),
            schema_loading: tokio::sync::Mutex::new(()),
            schema_changed: Notify::new(),
            built_indexes: Mutex::default(),
            peers: Peers::new(ownership.clone(), storage.set.topology().id(), host),
            ownership,
            ranges: AtomicUsize::new(0),
            has_new_ranges: AtomicBool::new(false),
            has_single_leader: AtomicBool::new(false),
            has_upgraded_members: AtomicBool::new(false),
            last_shared: AtomicU64::new(0),
            read_permits: ReadPermits::new(shards, config.store_reads_max),
            locks: StripedLocks::new(),
            cross_shard_permits: Arc::new(Semaphore::new(CROSS_SHARD_MAX)),
            tasks: host.tasks.clone(),
            applied: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            scans_due: AtomicU8::new(0),
            clock: host.clock.clone(),
            rng: Mutex::new(Rng::new(u64::from_le_bytes(random::bytes()?))),
            first_key: u128::from_le_bytes(random::bytes()?),
            keys_generated: AtomicU64::new(0),
            storage,
            degradation,
            metrics,
        })
    }

    #[must_use]
    pub fn upstream(self: &Arc<Leader>) -> Upstream {
        Upstream(self.clone())
    }

    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.cache.usage()
    }

    /// Starts the background tasks: the repair scans (unless the `no-repair` failpoint is set), index maintenance,
    /// cascading deletes and the shard probes.
    pub fn start(self: &Arc<Leader>, host: &Host) {
        let tasks = &host.tasks;
        if !host.plants.has("no-repair") {
            tasks.critical("graph-repair", self.clone().repair(tasks.clone()));
            tasks.critical("graph-inverses", self.clone().repair_inverses(tasks.clone()));
        }
        tasks.critical("graph-indexes", self.clone().maintain_indexes(tasks.clone()));
        for shard in 0..self.storage.shards() {
            tasks.critical("graph-purge", self.clone().purge(shard, tasks.clone()));
            tasks.critical("graph-probe", self.clone().probe(shard, tasks.clone()));
        }
    }

    /// Probes a degraded shard so that its recovery is detected.
    async fn probe(self: Arc<Leader>, shard: u32, tasks: Tasks) {
        while tasks.tick(STEP_INTERVAL).await {
            for _ in 0..self.degradation.probes_needed(shard) {
                // `read_store` reports the outcome to the degradation policy.
                drop(self.read_store(shard, self.storage.position(shard)).await);
            }
        }
    }

    fn rng(&self) -> parking_lot::MutexGuard<'_, Rng> {
        self.rng.lock()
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
        let has_skipped = from.0 > self.applied[shard as usize].load(Ordering::Acquire);
        if has_skipped {
            // The changes before `from` were skipped, so the cache has missed them.
            self.cache.invalidate_where(|key| self.storage.shard_of(key.id()) == shard);
        }
        let batch = self.storage.changes(shard, from, max).await;
        self.degradation.set_change_stream_ok(shard, batch.is_ok());
        let batch = batch.map_err(|error| self.read_error(shard, &error))?;
        let has_gap = has_skipped || matches!(batch, ChangeBatch::Missed { .. });
        if has_gap {
            self.storage.announce_purges(shard);
        }
        if shard == 0 && has_gap {
            self.load_schema().await?;
        } else if shard == 0 {
            self.sync_schema(self.storage.schema_announced()).await?;
        }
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

    /// Whether this process leads any range, under a lease that has not lapsed.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    #[must_use]
    pub fn ownership(&self) -> &Ownership {
        &self.0.ownership
    }

    /// Whether a process of a release without ranges leads, to which only whole HTTP requests can be forwarded.
    #[inline]
    pub(crate) fn has_single_leader(&self) -> bool {
        self.0.has_single_leader.load(Ordering::Relaxed)
    }

    pub(crate) fn is_only_writer_since(&self, read_at: Mono) -> bool {
        self.0.is_only_writer_since(read_at)
    }

    pub(crate) fn schema_revision(&self) -> u64 {
        self.0.schema_revision()
    }

    pub(crate) async fn serve(
        &self,
        request: Request,
        schema_revision: u64,
        deadline: Deadline,
    ) -> Result<Response, GraphError> {
        self.0.serve(request, schema_revision, deadline).await
    }

    /// Reads a key's state from its leader's cache or the store.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`] if the store cannot be read and the cache lacks the required version;
    /// [`GraphError::DeadlineExceeded`], [`GraphError::Busy`], [`GraphError::Standby`].
    pub async fn fill(&self, fill: FillRequest, deadline: Deadline) -> Result<FillResponse, GraphError> {
        self.fill_after(fill, Position(0), deadline).await
    }

    /// Like [`Upstream::fill`], and includes the changes of the key's shard up to `seen`.
    ///
    /// # Errors
    /// As [`Upstream::fill`].
    pub async fn fill_after(
        &self,
        fill: FillRequest,
        seen: Position,
        deadline: Deadline,
    ) -> Result<FillResponse, GraphError> {
        self.0.route_fill(fill, seen, deadline).await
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

    /// Has a write executed by its leader, and returns after the commit.
    ///
    /// # Errors
    /// Any [`GraphError`]. After [`GraphError::OutcomeUnknown`], retry with the same idempotency key.
    pub async fn write(&self, request: WriteRequest, deadline: Deadline) -> Result<Changeset, GraphError> {
        self.write_encoded(request, &self.schema(), deadline).await
    }

    /// Like [`Upstream::write`], but rejected if an incompatible schema has replaced `encoded_with`.
    pub(crate) async fn write_encoded(
        &self,
        request: WriteRequest,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        self.0.route_write(request, encoded_with, deadline).await
    }

    /// Reads at most `max` changes of a shard after `from`, for a follower.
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

    /// The version of a key in this process's leader cache, for audits.
    #[must_use]
    pub fn cached_version(&self, key: Key) -> Option<Version> {
        self.0.cache.version(key)
    }

    /// The version of a key in the cache of its leader.
    ///
    /// # Errors
    /// [`GraphError::Standby`] if the leader does not respond.
    pub async fn leader_version(&self, key: Key) -> Result<Option<Version>, GraphError> {
        self.0.leader_version(key).await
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
    /// The stored schema cannot be read.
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

    /// Pins a shard's degradation level (0 is normal operation), or unpins it with `None`, here and in all current
    /// members. Takes effect before it returns and lasts until each process exits.
    ///
    /// # Errors
    /// [`GraphError::Invalid`] lists the valid levels; [`GraphError::Standby`] if a member did not respond.
    pub async fn pin(&self, shard: u32, level: Option<u8>) -> Result<(), GraphError> {
        self.0.pin(shard, level)?;
        self.0.broadcast(Request::Pin(shard, level)).await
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
