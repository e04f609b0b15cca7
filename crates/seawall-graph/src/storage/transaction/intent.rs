//! A transaction's intent: recording it, rolling it forward and aborting it. `hk` is the shard-key hash.

use futures_util::future::join_all;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::limits::ROWS_MAX;
use seawall_store::{Committed, Epoch, Op, Row, Sql, Value};

use super::draft::Draft;
use super::{decode, encode, locks};
use crate::message::ChangeRecord;
use crate::storage::{Fence, ShardError, Storage, StorageError, WriteError, batch};
use crate::transaction::Effect;

/// Attempts to write a batch of locked rows. Each further one follows another leader's progress.
const APPLY_ATTEMPTS_MAX: u32 = 4;

const ADD: Sql = Sql {
    name: "record a transaction",
    text: "INSERT INTO graph_transactions (hk, uid, at, is_committed, effects) VALUES ($1, $2, $3, 0, $4)",
};
const MARK_COMMITTED: Sql = Sql {
    name: "commit a transaction",
    text: "UPDATE graph_transactions SET is_committed = 1 WHERE hk = $1 AND uid = $2",
};
const ABORT: Sql = Sql {
    name: "abort a transaction",
    text: "DELETE FROM graph_transactions WHERE hk = $1 AND uid = $2 AND is_committed = 0",
};
const DELETE: Sql =
    Sql { name: "end a transaction", text: "DELETE FROM graph_transactions WHERE hk = $1 AND uid = $2" };
const GET: Sql = Sql {
    name: "a transaction",
    text: "SELECT is_committed, effects FROM graph_transactions WHERE hk = $1 AND uid = $2",
};
const LIST: Sql = Sql {
    name: "unfinished transactions",
    text: "SELECT hk, uid FROM graph_transactions WHERE hk >= $1 AND at < $2 LIMIT $3",
};

/// Identifies one attempt of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IntentId {
    pub(crate) hk: i64,
    pub(super) uid: [u8; 16],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    Completed,
    Aborted,
    Undecided,
    /// It had ended before, so any lock that it still has can be released.
    Missing,
}

impl IntentId {
    pub(super) fn from_row(row: &Row) -> Result<IntentId, StorageError> {
        let uid = <[u8; 16]>::try_from(row.blob(1)?);
        let uid = uid.map_err(|_| StorageError::Failed("a transaction has an invalid id".to_owned()))?;
        Ok(IntentId { hk: row.int(0)?, uid })
    }

    pub(super) fn args(self) -> Vec<Value> {
        vec![self.hk.into(), self.uid.into()]
    }

    /// Conflicts if the transaction was aborted.
    pub(super) fn mark_committed(self) -> Op {
        Op::one(&MARK_COMMITTED, self.args())
    }

    /// The batch that writes and unlocks rows.
    pub(super) fn apply<'e>(self, effects: impl Iterator<Item = &'e Effect>) -> Draft {
        let mut draft = Draft::new(self.hk);
        for effect in effects {
            draft.hk = effect.key.hk();
            draft.push(locks::unlock(effect.key, self));
            draft.write(effect);
        }
        draft
    }
}

impl Storage {
    /// Completes or aborts every transaction in progress. It needs no fence, which any leader's next term would end.
    ///
    /// # Errors
    /// See [`WriteError`]. It is safe to retry.
    pub async fn settle_transactions(&self) -> Result<(), WriteError> {
        let unfenced = Storage { skips_fencing: true, ..self.clone() };
        let no_epochs: Vec<Epoch> = Vec::new();
        for shard in 0..self.shards() {
            let ids = self.transactions(shard, Wall(i64::MAX)).await?;
            for id in &ids {
                unfenced.settle(&no_epochs, *id, true).await.map_err(|failed| failed.error)?;
            }
            if ids.len() == ROWS_MAX {
                return Err(StorageError::Busy.into());
            }
        }
        Ok(())
    }

    /// Up to [`ROWS_MAX`] unfinished transactions that started before `before`.
    pub(crate) async fn transactions(&self, shard: u32, before: Wall) -> Result<Vec<IntentId>, StorageError> {
        let shard = self.set.get(shard);
        let args = vec![shard.hk_min().into(), before.0.into(), Value::Int(ROWS_MAX as i64)];
        self.read(shard, &LIST, args).await?.rows.iter().map(IntentId::from_row).collect()
    }

    pub(super) async fn record_transaction(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        effects: &[Effect],
        deadline: Deadline,
    ) -> Result<(), ShardError> {
        let shard = self.set.of(id.hk);
        let mut args = id.args();
        args.push(self.clock.wall().0.into());
        args.push(encode(&effects).map_err(ShardError::on(shard.index()))?.into());

        let mut draft = Draft::new(id.hk);
        draft.push(Op::one(&ADD, args));
        draft.check_size().map_err(ShardError::on(shard.index()))?;
        let recorded = self.try_commit(shard, deadline, draft.batch(fence, shard, None)).await;
        recorded.map(drop).map_err(ShardError::on(shard.index()))
    }

    /// Completes a committed transaction. Aborts an undecided one if `may_abort`.
    pub(crate) async fn settle(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        may_abort: bool,
    ) -> Result<Settled, ShardError> {
        // Read in a batch, whose result is durable. A plain read could see a decision that a failover then loses.
        let mut ops = vec![Op::any(&GET, id.args())];
        ops.extend(may_abort.then(|| Op::any(&ABORT, id.args())));
        let found = self.commit_step(fence, id.hk, ops).await?;

        let Some(row) = found.rows.first().and_then(|rows| rows.first()) else { return Ok(Settled::Missing) };
        let (is_committed, effects) = read_intent(row).map_err(ShardError::on(self.set.index_of(id.hk)))?;
        if is_committed {
            self.roll_forward(fence, id, &effects).await.map(|_| Settled::Completed)
        } else if may_abort {
            self.release(fence, id, &effects).await.map(|()| Settled::Aborted)
        } else {
            Ok(Settled::Undecided)
        }
    }

    /// Steps 4 and 5. Returns the changes that this call made, which leaves out those of a leader that helped.
    pub(super) async fn roll_forward(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        effects: &[Effect],
    ) -> Result<Vec<ChangeRecord>, ShardError> {
        let mut shards = Vec::new();
        let mut applying = Vec::new();
        for rows in self.batches(effects, |effect| effect.key) {
            shards.push(self.set.index_of(rows[0].key.hk()));
            applying.push(self.apply_locked(fence, id, rows));
        }

        let mut changes = Vec::new();
        for (applied, shard) in join_all(applying).await.into_iter().zip(shards) {
            changes.extend(applied.map_err(ShardError::on(shard))?);
        }

        let home = self.set.of(id.hk);
        let mut end = Draft::new(id.hk);
        end.push(Op::any(&DELETE, id.args()));
        let ended = self.commit_dependent(fence, &end, None, self.internal_deadline(home), true).await;
        ended.map_err(ShardError::on(home.index()))?;
        Ok(changes)
    }

    /// Writes those of one shard's rows that are still locked.
    pub(super) async fn apply_locked(
        &self,
        fence: &dyn Fence,
        id: IntentId,
        mut effects: Vec<Effect>,
    ) -> Result<Vec<ChangeRecord>, StorageError> {
        for _ in 0..APPLY_ATTEMPTS_MAX {
            if effects.is_empty() {
                return Ok(Vec::new());
            }
            let draft = id.apply(effects.iter());
            let shard = self.set.of(draft.hk);
            match self.commit_dependent(fence, &draft, None, self.internal_deadline(shard), true).await {
                Ok(committed) => return draft.changes(shard.index(), &committed),
                Err(StorageError::Conflict { .. }) => self.retain_locked(shard, id, &mut effects).await?,
                Err(error) => return Err(error),
            }
        }
        Err(StorageError::Busy)
    }

    /// Commits statements that are safe to repeat, even past the caller's deadline.
    pub(in crate::storage) async fn commit_step(
        &self,
        fence: &dyn Fence,
        hk: i64,
        ops: Vec<Op>,
    ) -> Result<Committed, ShardError> {
        let shard = self.set.of(hk);
        let build = || batch(fence, shard, hk, None, ops.clone(), Vec::new());
        let (committed, _) = self.commit(shard, self.internal_deadline(shard), true, build).await;
        committed.map_err(ShardError::on(shard.index()))
    }
}

fn read_intent(row: &Row) -> Result<(bool, Vec<Effect>), StorageError> {
    Ok((row.int(0)? != 0, decode(row.blob(1)?)?))
}
