//! Row locks in the store, and waiting for them. Every write checks them; plain reads do not. `hk` is the shard-key hash.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Committed, Op, Shard, Sql, Value};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::draft::expect_none;
use super::intent::{IntentId, Settled};
use crate::id::Id;
use crate::storage::{Fence, IdPair, ShardError, Storage, StorageError};
use crate::transaction::{Effect, RowKey};

/// A waiter polls at an eighth of the time that it has waited, within these bounds.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(100);
/// When a waiter completes a committed transaction itself. A lock normally lasts three commits.
const HELP_AFTER: Duration = Duration::from_millis(200);
/// When it aborts an undecided one, whose coordinator starts again if it is alive. Below the timeout of a write.
const ABORT_AFTER: Duration = Duration::from_secs(1);

/// Conflicts by its row count, because PostgreSQL would log a violated key as an error.
const LOCK: Sql = Sql {
    name: "lock a row",
    text: "INSERT INTO graph_locks (hk, id1, id2, atype, home, uid) VALUES ($1, $2, $3, $4, $5, $6)
           ON CONFLICT DO NOTHING",
};
const UNLOCK: Sql = Sql {
    name: "unlock a row",
    text: "DELETE FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = $3 AND atype = $4 AND home = $5 AND uid = $6",
};
/// This and the next scan the table, which holds only the locks of transactions in progress.
const UNLOCK_ALL: Sql = Sql {
    name: "release a transaction's locks",
    text: "DELETE FROM graph_locks WHERE hk >= $1 AND uid = $2",
};
const HELD: Sql = Sql {
    name: "a transaction's locks",
    text: "SELECT hk, id1, id2, atype FROM graph_locks WHERE hk >= $1 AND uid = $2",
};
/// For an edge, these two cover every type between its ids.
const HOLDERS: Sql = Sql {
    name: "the locks on a row",
    text: "SELECT home, uid FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = $3",
};
const PAIR_HOLDERS: Sql = Sql {
    name: "the locks on a pair",
    text: "SELECT home, uid FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = $3
           UNION ALL SELECT home, uid FROM graph_locks WHERE hk = $4 AND id1 = $3 AND id2 = $2",
};

/// The primary key of a row's lock.
fn columns(key: RowKey) -> [i64; 4] {
    match key {
        RowKey::Object(id) => [key.hk(), id.to_sql(), 0, 0],
        RowKey::Edge(edge) => [key.hk(), edge.id1.to_sql(), edge.id2.to_sql(), edge.atype.0.into()],
        RowKey::Unique(unique) => {
            [key.hk(), -1, xxh3_64(&rmp_serde::to_vec(&unique).unwrap_or_default()).cast_signed(), 0]
        }
    }
}

fn args(key: RowKey, id: IntentId) -> Vec<Value> {
    columns(key).into_iter().map(Value::Int).chain(id.args()).collect()
}

pub(super) fn lock(key: RowKey, id: IntentId) -> Op {
    Op::one(&LOCK, args(key, id))
}

pub(super) fn unlock(key: RowKey, id: IntentId) -> Op {
    Op::one(&UNLOCK, args(key, id))
}

/// Conflicts if the row is locked.
pub(in crate::storage) fn row_guard(key: RowKey) -> Op {
    expect_none(&HOLDERS, columns(key).into_iter().take(3).map(Value::Int).collect())
}

/// Conflicts if an edge between the ids is locked on the shard of `id1`.
pub(in crate::storage) fn pair_guard(id1: Id, id2: Id) -> Op {
    expect_none(&PAIR_HOLDERS, vec![id1.hk().into(), id1.into(), id2.into(), id2.hk().into()])
}

impl Storage {
    /// [`Storage::commit`] for a plain write, which waits while `guard` finds a lock. The guard goes last, so that the
    /// other statements have the indices that earlier releases stored with idempotency keys.
    pub(in crate::storage) async fn commit_unlocked(
        &self,
        fence: &dyn Fence,
        guard: Op,
        shard: &Shard,
        deadline: Deadline,
        conflicts_on_repeat: bool,
        mut build: impl FnMut() -> Batch,
    ) -> (Result<Committed, StorageError>, bool) {
        // Past the deadline, `commit` fails.
        loop {
            let mut guard_index = 0;
            let guarded = || {
                let mut batch = build();
                guard_index = batch.ops.len();
                batch.ops.push(guard.clone());
                batch
            };
            let outcome = self.commit(shard, deadline, conflicts_on_repeat, guarded).await;
            if !matches!(outcome.0, Err(StorageError::Conflict { op }) if op == guard_index) {
                return outcome;
            }
            Box::pin(self.wait_for_lock(fence, shard, &guard, deadline)).await;
        }
    }

    /// Waits until the deadline at most for whatever holds a row: a transaction, or a plain cross-shard write.
    pub(crate) async fn wait_for_row(&self, fence: &dyn Fence, key: RowKey, deadline: Deadline) {
        self.wait_for_lock(fence, self.set.of(key.hk()), &row_guard(key), deadline).await;

        let RowKey::Edge(edge) = key else { return };
        let pair = IdPair::new(edge.id1, edge.id2);
        let Ok(Some(first)) = self.pending(pair).await else { return };
        let started = self.clock.now();
        while !deadline.is_past(self.clock.now()) {
            let waited = self.clock.now().since(started);
            if waited >= ABORT_AFTER {
                // Its steps have idempotency keys, so this is safe even if its leader is still at work.
                drop(self.complete(fence, &first).await);
            }
            pause(waited).await;
            if !self
                .pending(pair)
                .await
                .is_ok_and(|intent| intent.is_some_and(|intent| intent.uid == first.uid))
            {
                return;
            }
        }
    }

    /// Waits until the deadline at most for the lock that `guard` finds, and settles its transaction if that is slow.
    pub(in crate::storage) async fn wait_for_lock(
        &self,
        fence: &dyn Fence,
        shard: &Shard,
        guard: &Op,
        deadline: Deadline,
    ) {
        let started = self.clock.now();
        let mut first = None;
        while !deadline.is_past(self.clock.now()) {
            let waited = self.clock.now().since(started);
            pause(waited).await;

            let Ok(found) = self.read(shard, guard.sql, guard.args.clone()).await else { continue };
            let Some(Ok(holder)) = found.rows.first().map(IntentId::from_row) else { return };
            if *first.get_or_insert(holder) != holder {
                return;
            }

            // A failure here may be another shard's, so it is not the caller's error.
            if waited >= HELP_AFTER
                && self.settle(fence, holder, waited >= ABORT_AFTER).await == Ok(Settled::Missing)
            {
                drop(self.release_on(fence, holder, shard.index()).await);
            }
        }
    }

    /// Releases the locks of a transaction whose intent is gone.
    pub(super) async fn release(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        effects: &[Effect],
    ) -> Result<(), ShardError> {
        let shards: BTreeSet<u32> = effects.iter().map(|effect| self.set.index_of(effect.key.hk())).collect();
        let mut releasing = Vec::new();
        for shard in shards {
            releasing.push(self.release_on(fence, id, shard));
        }
        join_all(releasing).await.into_iter().collect()
    }

    async fn release_on(&self, fence: &dyn Fence, id: IntentId, shard: u32) -> Result<(), ShardError> {
        let hk = self.set.get(shard).hk_min();
        let unlock = Op::any(&UNLOCK_ALL, vec![hk.into(), id.uid.into()]);
        self.commit_step(fence, hk, vec![unlock]).await.map(drop)
    }

    /// Keeps the effects whose rows the transaction still holds.
    pub(super) async fn retain_locked(
        &self,
        shard: &Shard,
        id: IntentId,
        effects: &mut Vec<Effect>,
    ) -> Result<(), StorageError> {
        let mut held = BTreeSet::new();
        for row in self.read(shard, &HELD, vec![shard.hk_min().into(), id.uid.into()]).await?.rows {
            held.insert([row.int(0)?, row.int(1)?, row.int(2)?, row.int(3)?]);
        }
        effects.retain(|effect| held.contains(&columns(effect.key)));
        Ok(())
    }
}

async fn pause(waited: Duration) {
    sleep((waited / 8).clamp(POLL_MIN, POLL_MAX)).await;
}
