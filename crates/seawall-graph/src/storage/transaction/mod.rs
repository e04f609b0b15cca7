//! Commits transactions.
//!
//! One batch on the home shard decides a transaction: it checks that the rows there are as they were read, and writes
//! them. Rows on other shards, or beyond the size of a batch, take a two-phase commit around it:
//!
//! ```text
//! 1. home:    record an intent with the other rows' new states
//! 2. others:  check each row and lock it
//! 3. home:    the deciding batch, which also marks the intent as committed
//! 4. others:  write each row and unlock it
//! 5. home:    delete the intent
//! ```
//!
//! At step 3 every row is as it was read, which makes transactions serializable. A transaction that meets a lock
//! releases its own before it waits, so there is no deadlock.
//!
//! Any leader can settle an interrupted transaction. It rolls a committed intent forward, and deletes any other, which
//! makes step 3 fail. Step 4 needs the row's lock, so it happens once, wherever a split has moved the row. Clocks
//! decide only when a leader steps in. `hk` is the shard-key hash.

mod draft;
mod intent;
mod locks;
mod promotion;
mod receipt;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use seawall_policy::deadline::Deadline;
use seawall_store::{Committed, Expect};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::draft::{BATCH_ROWS_MAX, Draft};
use self::intent::IntentId;
pub(crate) use self::intent::Settled;
pub(super) use self::locks::{pair_guard, row_guard};
use self::receipt::Receipt;
use super::{Fence, IdPair, ShardError, Storage, StorageError, WriteError};
use crate::call::Idempotency;
use crate::id::Id;
use crate::transaction::{Access, Effect, OperationResult, Row, RowKey, TransactionResult};

pub(super) const MIGRATION: &str = "
    -- The intents of transactions in progress that need several commits. effects: MessagePack.
    CREATE TABLE graph_transactions (
        hk BIGINT NOT NULL,
        uid BYTEA NOT NULL,
        at BIGINT NOT NULL,
        is_committed BIGINT NOT NULL,
        effects BYTEA NOT NULL,
        PRIMARY KEY (hk, uid)
    );

    -- Their locks, each beside its row. For an object id2 is 0, and for a unique value id1 is -1.
    -- home and uid are the key of the intent. A lock without one may be deleted.
    CREATE TABLE graph_locks (
        hk BIGINT NOT NULL,
        id1 BIGINT NOT NULL,
        id2 BIGINT NOT NULL,
        atype BIGINT NOT NULL,
        home BIGINT NOT NULL,
        uid BYTEA NOT NULL,
        PRIMARY KEY (hk, id1, id2, atype)
    );";

/// One attempt to commit an evaluated transaction.
pub(crate) struct Commit {
    id: IntentId,
    key: Option<Idempotency>,
    receipt: Receipt,
    decision: Draft,
    /// The rows that are not in the deciding batch.
    pub(crate) locked: Vec<Access>,
}

#[derive(Debug)]
pub(crate) enum Attempt {
    Done(TransactionResult),
    /// Nothing was written, because this row has changed, is locked or is a purged id's.
    /// `None` if another leader aborted the attempt.
    Conflict(Option<RowKey>),
}

impl Commit {
    fn effects(&self) -> Vec<Effect> {
        self.locked.iter().map(|access| access.effect.clone()).collect()
    }
}

impl Storage {
    pub(crate) async fn row(&self, key: RowKey) -> Result<Row, StorageError> {
        Ok(match key {
            RowKey::Object(id) => Row::Object(id, self.object(id).await?.0),
            RowKey::Edge(edge) => Row::Edge(edge, self.edge(edge).await?),
            RowKey::Unique(key) => Row::Unique(key, self.unique_holder(key).await?),
        })
    }

    /// Whether a row is unchanged and unlocked. Rows that all pass, after all were read, are a consistent snapshot.
    pub(crate) async fn is_current(&self, row: &Row) -> Result<bool, StorageError> {
        for guard in draft::guards(row, None) {
            let found = self.read(self.set.of(row.key().hk()), guard.sql, guard.args).await?;
            if guard.expect != Expect::Rows(found.rows.len() as u64) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Divides the rows between the deciding batch and the locks. Fails if a later step would be too large.
    pub(crate) fn plan_commit(
        &self,
        home: Id,
        key: Option<Idempotency>,
        accesses: Vec<Access>,
        results: Vec<OperationResult>,
    ) -> Result<Commit, WriteError> {
        let id = IntentId { hk: home.hk(), uid: self.generate_key(IdPair::new(home, home)).key };
        let receipt = Receipt::new(id, results, &accesses);
        let mut decision = Draft::new(id.hk);
        if key.is_some() {
            receipt.add_to(&mut decision, home, &accesses)?;
        }

        let (mut local, mut locked): (Vec<Access>, Vec<Access>) = accesses
            .into_iter()
            .partition(|access| self.set.index_of(access.effect.key.hk()) == self.shard_of(home));
        locked.extend(local.split_off(local.len().min(BATCH_ROWS_MAX)));
        for access in &local {
            self.guard(&mut decision, access);
        }
        for access in &local {
            decision.write(&access.effect);
        }

        if !locked.is_empty() {
            decision.push(id.mark_committed());
            // As a whole, because a change of the shards may regroup the rows.
            id.apply(locked.iter().map(|access| &access.effect)).check_size()?;
        }
        decision.check_size()?;
        Ok(Commit { id, key, receipt, decision, locked })
    }

    /// Nothing was written after an error, unless it is [`StorageError::OutcomeUnknown`].
    pub(crate) async fn commit_transaction(
        &self,
        fence: &dyn Fence,
        commit: Commit,
        deadline: Deadline,
    ) -> Result<Attempt, ShardError> {
        let home = self.set.of(commit.id.hk);
        let prepared = self.prepare(fence, &commit, deadline).await;
        if !matches!(prepared, Ok(None)) {
            let aborted = self.abort(fence, &commit).await;
            return prepared
                .and_then(|row| aborted.map(|()| Attempt::Conflict(row)))
                .map_err(before_decision);
        }

        let committed = match self.decide(fence, &commit, deadline).await {
            Ok(committed) => committed,
            Err(StorageError::Conflict { op }) => {
                self.abort(fence, &commit).await.map_err(before_decision)?;
                return Ok(Attempt::Conflict(commit.decision.row_of(op)));
            }
            Err(error) => {
                // If this fails too, the repair scan settles the intent.
                drop(self.abort(fence, &commit).await);
                return Err(ShardError { shard: home.index(), error: error.into() });
            }
        };
        self.conclude(fence, commit, &committed).await.map(Attempt::Done).map_err(after_decision)
    }

    /// Steps 1 and 2. Returns a row that conflicts, if any.
    async fn prepare(
        &self,
        fence: &dyn Fence,
        commit: &Commit,
        deadline: Deadline,
    ) -> Result<Option<RowKey>, ShardError> {
        if commit.locked.is_empty() {
            return Ok(None);
        }
        self.record_transaction(fence, commit.id, &commit.effects(), deadline).await?;

        let mut locking = Vec::new();
        for rows in self.batches(&commit.locked, |access| access.effect.key) {
            locking.push(self.lock_rows(fence, commit.id, rows, deadline));
        }
        // All must end before an abort releases the locks.
        let mut conflict = None;
        for result in join_all(locking).await {
            conflict = conflict.or(result?);
        }
        Ok(conflict)
    }

    async fn lock_rows(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        rows: Vec<Access>,
        deadline: Deadline,
    ) -> Result<Option<RowKey>, ShardError> {
        let first = rows[0].effect.key;
        let mut draft = Draft::new(first.hk());
        for access in &rows {
            self.guard(&mut draft, access);
            draft.push(locks::lock(access.effect.key, id));
        }

        let shard = self.set.of(first.hk());
        match self.try_commit(shard, deadline, draft.batch(fence, shard, None)).await {
            Ok(_) => Ok(None),
            Err(StorageError::Conflict { op }) => Ok(Some(draft.row_of(op).unwrap_or(first))),
            Err(error) => Err(ShardError { shard: shard.index(), error: error.into() }),
        }
    }

    /// Step 3.
    async fn decide(
        &self,
        fence: &dyn Fence,
        commit: &Commit,
        deadline: Deadline,
    ) -> Result<Committed, StorageError> {
        if commit.locked.is_empty() {
            let home = self.set.of(commit.id.hk);
            let build = || commit.decision.batch(fence, home, commit.key);
            return self.commit(home, deadline, false, build).await.0;
        }
        self.commit_dependent(fence, &commit.decision, commit.key, deadline, false).await
    }

    /// Releases the attempt's locks, or completes it if it has committed after all.
    async fn abort(&self, fence: &dyn Fence, commit: &Commit) -> Result<(), ShardError> {
        if !commit.locked.is_empty() && self.settle(fence, commit.id, true).await? == Settled::Missing {
            self.release(fence, commit.id, &commit.effects()).await?;
        }
        Ok(())
    }

    fn guard(&self, draft: &mut Draft, access: &Access) {
        if !self.skips_validation {
            draft.guard(access);
        }
    }

    /// Groups rows by shard, into non-empty groups that fit a batch.
    fn batches<T: Clone>(&self, rows: &[T], key_of: fn(&T) -> RowKey) -> Vec<Vec<T>> {
        let mut by_shard: BTreeMap<u32, Vec<T>> = BTreeMap::new();
        for row in rows {
            by_shard.entry(self.set.index_of(key_of(row).hk())).or_default().push(row.clone());
        }
        by_shard.values().flat_map(|rows| rows.chunks(BATCH_ROWS_MAX)).map(<[T]>::to_vec).collect()
    }
}

/// Only the deciding batch commits a transaction, whatever the outcome of the others.
fn before_decision(mut failed: ShardError) -> ShardError {
    if failed.error == WriteError::Store(StorageError::OutcomeUnknown) {
        failed.error = StorageError::Unavailable("a commit was not confirmed".to_owned()).into();
    }
    failed
}

/// The transaction has committed, but the caller cannot yet read all of it.
fn after_decision(failed: ShardError) -> ShardError {
    if let WriteError::Store(StorageError::Failed(reason)) = &failed.error {
        tracing::error!(%reason, "cannot complete a transaction; the repair scan will keep retrying");
    }
    ShardError { shard: failed.shard, error: WriteError::Store(StorageError::OutcomeUnknown) }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StorageError> {
    rmp_serde::to_vec(value)
        .map_err(|error| StorageError::Failed(format!("cannot encode a transaction: {error}")))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StorageError> {
    rmp_serde::from_slice(bytes)
        .map_err(|error| StorageError::Failed(format!("cannot decode a stored transaction: {error}")))
}
