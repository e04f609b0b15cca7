//! Stores the graph in SQL shards. Only this module knows tables, statements and event encodings.
//!
//! `tables` has the migrations, `plan` turns a write into statements (pure), `write` commits on one shard,
//! `cross_shard` on two, `read` has the queries, `events` encodes the change stream, and `metadata` holds the
//! schema and cursors. `resharded` handles writes that began before a split or its rollback, and `inverses`
//! associations of which one direction was lost. `transaction` commits any number of rows atomically.
//!
//! Every write carries its range's epoch ([`Fence`]), so the store rejects it once another leader has
//! claimed the range. `hk` is the shard-key hash.

mod bookmarks;
mod cross_shard;
mod error;
mod events;
mod indexes;
mod inverses;
mod metadata;
mod plan;
mod purge;
mod read;
mod resharded;
mod rows;
mod scan;
mod tables;
#[cfg(test)]
mod tests;
mod transaction;
mod unique;
mod usage;
mod write;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_cluster::ownership::Term;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono, Wall};
use seawall_store::{
    Batch, Committed, Epoch, Event, Freshness, IdempotencyKey, Op, OwnerEpoch, Position, ReadResponse, Rows,
    Shard, ShardSet, Sql, Value, WriteOutcome,
};
use tokio::sync::{Notify, watch};

pub use error::{ShardError, WriteError};
pub(crate) use indexes::{IndexPhase, IndexState};
pub use metadata::StoredSchema;
pub(crate) use plan::EdgeKey;
pub use seawall_store::StorageError;
pub use tables::{OWNER_SCOPE, OWNERSHIP, SCHEMA, SET};
pub(crate) use transaction::{Attempt, Settled};

use crate::call::{AssocType, Data, Idempotency, ObjectType, Time, Version};
use crate::id::{Id, LogicalShard};
use crate::message::Change;

/// Timeout of a read, after which the store counts as failing. A point read takes microseconds; after a
/// second, a stale cached result is more useful.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one batch. It leaves part of a request's 5 s to resolve an unknown outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The epochs under which a write commits.
pub trait Fence: Sync {
    fn on(&self, shard: u32) -> OwnerEpoch;
}

impl Fence for Term {
    fn on(&self, shard: u32) -> OwnerEpoch {
        self.fence(shard)
    }
}

/// The result of [`Storage::claim`].
impl Fence for Vec<Epoch> {
    fn on(&self, shard: u32) -> OwnerEpoch {
        OwnerEpoch {
            scope: OWNER_SCOPE.to_owned(),
            epoch: self.get(shard as usize).copied().unwrap_or_default(),
        }
    }
}

/// A write as planned by the leader, with ids and inverse types resolved.
#[derive(Debug, Clone, PartialEq)]
pub enum PlannedWrite {
    ObjectAdd {
        /// The id, chosen by the leader. With an idempotency key it is in [`shard_for_key`], unless the
        /// client chose a placement.
        id: Id,
        otype: ObjectType,
        data: Data,
    },
    /// Replaces an object's data, if it still has this type and version.
    ObjectReplace {
        id: Id,
        otype: ObjectType,
        /// All encoded fields.
        data: Data,
        /// The expected version; `None` matches any.
        if_version: Option<Version>,
    },
    ObjectDelete {
        id: Id,
    },
    /// Adds or overwrites an association and its inverse.
    AssocAdd {
        id1: Id,
        atype: AssocType,
        id2: Id,
        /// The sort key in both lists.
        time: Time,
        /// The encoded fields, stored in both directions.
        data: Data,
        inverse: Option<AssocType>,
    },
    /// Deletes an association and its inverse.
    AssocDelete {
        id1: Id,
        atype: AssocType,
        id2: Id,
        inverse: Option<AssocType>,
    },
    /// Changes the type of an association and of its inverse.
    AssocChangeType {
        id1: Id,
        from: AssocType,
        id2: Id,
        to: AssocType,
        inverse_from: Option<AssocType>,
        inverse_to: Option<AssocType>,
    },
}

/// The result of reading a shard's change stream.
#[derive(Debug, Clone, PartialEq)]
pub enum ChangeBatch {
    /// The next changes, in commit order.
    Changes {
        changes: Vec<(Position, Change)>,
        /// The position to continue from; all changes up to it are included. Not every position holds a
        /// change.
        up_to: Position,
    },
    /// Some changes are no longer retained. The reader must clear its cache of this shard.
    Missed {
        /// The position to continue from.
        now: Position,
    },
}

/// Two ids on different shards, the lower one first. Writes of one pair are serialized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdPair {
    low: Id,
    high: Id,
}

/// The durable record of a cross-shard write that has started but may not have finished.
#[derive(Debug, Clone, PartialEq)]
pub struct Intent {
    pub shard: u32,
    pub planned: PlannedWrite,
    /// The intent's unique id. The steps' idempotency keys derive from it, so each step happens once,
    /// whichever task runs it.
    pub uid: [u8; 16],
    pub started_at: Wall,
    fingerprint: u64,
    /// For a type change: the time and data of the existing association.
    existing: (Time, Data),
}

/// The graph's shards.
#[derive(Clone)]
pub struct Storage {
    pub(crate) set: ShardSet,
    clock: Arc<dyn Clock>,
    /// Counter for generating the keys of cross-shard writes that have no idempotency key.
    key_counter: Arc<AtomicU64>,
    /// The newest schema revision that the change stream has announced.
    schema_announced: Arc<AtomicU64>,
    /// One for each shard.
    purges_announced: Arc<[Notify]>,
    /// For each shard, the last lineage on which its database had lost no commits. See `transaction::promotion`.
    lineages: Arc<[Mutex<String>]>,
    bookmarks: Arc<bookmarks::Bookmarks>,
    /// The shards have not changed since.
    opened_at: Mono,
    /// The failpoint `no-fencing`.
    pub(crate) skips_fencing: bool,
    /// The failpoint `no-validation`.
    pub(crate) skips_validation: bool,
}

/// The logical shard of a new object that has an idempotency key but no placement. It depends only on the
/// key, so a retry reaches the shard that recorded the first attempt.
#[must_use]
pub fn shard_for_key(key: &Idempotency) -> LogicalShard {
    LogicalShard(u16::from_be_bytes([key.key[0], key.key[1]]))
}

impl IdPair {
    pub(crate) fn new(a: Id, b: Id) -> IdPair {
        IdPair { low: a.min(b), high: a.max(b) }
    }

    /// The shard-key hash of the pair's intent. The leader of its range makes all writes of the pair.
    pub(crate) fn hk(self) -> i64 {
        self.low.hk()
    }
}

impl Intent {
    /// The pair of ids that the write connects.
    #[must_use]
    pub fn pair(&self) -> IdPair {
        let (a, b) = self.planned.ids();
        IdPair::new(a, b)
    }

    fn key(&self) -> Idempotency {
        Idempotency { key: self.uid, fingerprint: self.fingerprint }
    }
}

impl PlannedWrite {
    /// The write's primary id, which errors name.
    #[must_use]
    pub fn id(&self) -> Id {
        self.ids().0
    }

    /// The ids whose rows the write may change; the same id twice if there is only one.
    fn ids(&self) -> (Id, Id) {
        match *self {
            PlannedWrite::ObjectAdd { id, .. }
            | PlannedWrite::ObjectReplace { id, .. }
            | PlannedWrite::ObjectDelete { id } => (id, id),
            PlannedWrite::AssocAdd { id1, id2, inverse, .. }
            | PlannedWrite::AssocDelete { id1, id2, inverse, .. } => {
                (id1, if inverse.is_some() { id2 } else { id1 })
            }
            PlannedWrite::AssocChangeType { id1, id2, inverse_from, inverse_to, .. } => {
                (id1, if inverse_from.or(inverse_to).is_some() { id2 } else { id1 })
            }
        }
    }
}

impl Storage {
    #[must_use]
    pub fn new(set: ShardSet, clock: Arc<dyn Clock>) -> Storage {
        Storage {
            purges_announced: (0..set.len()).map(|_| Notify::new()).collect(),
            lineages: (0..set.len()).map(|_| Mutex::default()).collect(),
            set,
            opened_at: clock.now(),
            clock,
            bookmarks: Arc::default(),
            key_counter: Arc::default(),
            schema_announced: Arc::default(),
            skips_fencing: false,
            skips_validation: false,
        }
    }

    #[must_use]
    pub fn shards(&self) -> u32 {
        self.set.len()
    }

    #[must_use]
    pub fn shard_of(&self, id: Id) -> u32 {
        self.set.index_of(id.hk())
    }

    /// The shards that a write touches. The second is set only for a cross-shard write.
    #[must_use]
    pub fn shards_of(&self, planned: &PlannedWrite) -> (u32, Option<u32>) {
        let (a, b) = planned.ids();
        let (first, second) = (self.shard_of(a), self.shard_of(b));
        (first, Some(second).filter(|second| *second != first))
    }

    /// The pair to lock, if the write spans two shards. The leader runs one write or repair per pair at a
    /// time.
    #[must_use]
    pub fn pair(&self, planned: &PlannedWrite) -> Option<IdPair> {
        let (a, b) = planned.ids();
        (self.shard_of(a) != self.shard_of(b)).then(|| IdPair::new(a, b))
    }

    /// Notifies of commits on a shard by any process. The value is the latest known position.
    #[must_use]
    pub fn watch_position(&self, shard: u32) -> watch::Receiver<Position> {
        self.set.get(shard).changed()
    }

    fn shard_for(&self, id: Id) -> &Shard {
        self.set.of(id.hk())
    }

    /// A deadline for internal writes, and for steps that must finish once a write has started.
    fn internal_deadline(&self, shard: &Shard) -> Deadline {
        Deadline::after(self.clock.now(), shard.time_limit(WRITE_TIMEOUT))
    }

    async fn read(
        &self,
        shard: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        Ok(shard.read_within(Freshness::Primary, sql, args, READ_TIMEOUT).await?)
    }

    /// Commits a batch. If the outcome is unknown and time remains, resubmits it once to resolve that,
    /// provided it is safe: the batch has a key, or `conflicts_on_repeat` is set. Also returns whether it was
    /// resubmitted.
    async fn commit(
        &self,
        shard: &Shard,
        deadline: Deadline,
        conflicts_on_repeat: bool,
        mut build: impl FnMut() -> Batch,
    ) -> (Result<Committed, StorageError>, bool) {
        let batch = build();
        let may_repeat = conflicts_on_repeat || batch.key.is_some();
        let first = self.try_commit(shard, deadline, batch).await;
        let is_unknown = matches!(first, Err(StorageError::OutcomeUnknown));
        if !is_unknown || !may_repeat || deadline.is_past(self.clock.now()) {
            return (first, false);
        }

        let second = self.try_commit(shard, deadline, build()).await;
        (second.map_err(StorageError::after_unknown_outcome), true)
    }

    async fn try_commit(
        &self,
        shard: &Shard,
        deadline: Deadline,
        mut batch: Batch,
    ) -> Result<Committed, StorageError> {
        batch.owned.take_if(|_| self.skips_fencing);
        if deadline.is_past(self.clock.now()) {
            return Err(StorageError::Timeout);
        }
        // A caller with no time to spare must not make the shard look as if it failed.
        let writing = shard.write_with_grace(batch, deadline.at, WRITE_TIMEOUT);
        // A timeout does not cancel the write, so its outcome is unknown.
        match Committed::from_written(
            shard.timeout(WRITE_TIMEOUT, writing).await.unwrap_or(WriteOutcome::Unknown),
        ) {
            Err(StorageError::Busy) if deadline.is_past(self.clock.now()) => Err(StorageError::Timeout),
            other => other,
        }
    }
}

/// Builds a batch that is fenced by the leader's epoch.
fn batch(
    fence: &dyn Fence,
    shard: &Shard,
    hk: i64,
    key: Option<Idempotency>,
    ops: Vec<Op>,
    events: Vec<Event>,
) -> Batch {
    let owned = Some(fence.on(shard.index()));
    let key = key.map(|key| IdempotencyKey { hk, key: key.key, fingerprint: key.fingerprint });
    Batch { hk, key, owned, ops, tell: events }
}
