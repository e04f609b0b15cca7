//! A transaction's result, for its caller and for retries.
//!
//! The store keeps what a batch's statements return with its idempotency key. So the deciding batch begins with two
//! statements that only return their arguments. The first returns what a plain object write does, because a write and
//! its retry may take different paths: one is a transaction only while the object has unique fields.

use std::collections::BTreeSet;

use seawall_policy::deadline::Deadline;
use seawall_store::{Committed, Op, Sql};
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::intent::IntentId;
use super::{Commit, after_decision, decode, encode};
use crate::call::{Idempotency, Key};
use crate::id::Id;
use crate::message::{Change, ChangeRecord};
use crate::storage::resharded::PROBE;
use crate::storage::{Fence, ShardError, Storage, StorageError, batch, rows};
use crate::transaction::{Access, OperationResult, Row, TransactionResult};

const RETURN_OBJECT: Sql = Sql {
    name: "return an object's version",
    text: "SELECT CAST($1 AS BIGINT), CAST($2 AS BIGINT) WHERE CAST($1 AS BIGINT) > 0",
};
/// The subquery gives the argument its type, for which the engines have no common name.
const RETURN_RECEIPT: Sql = Sql {
    name: "return a transaction's results",
    text: "SELECT COALESCE((SELECT effects FROM graph_transactions WHERE 1 = 0), $1)",
};

#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The attempt that committed.
    uid: [u8; 16],
    results: Vec<OperationResult>,
    /// The object or list of each written row.
    changed: Vec<Key>,
}

impl Receipt {
    pub(super) fn new(id: IntentId, results: Vec<OperationResult>, accesses: &[Access]) -> Receipt {
        let changed = accesses.iter().filter_map(|access| access.effect.write.as_ref()?.key().cache_key());
        Receipt { uid: id.uid, results, changed: changed.collect() }
    }

    pub(super) fn add_to(
        &self,
        draft: &mut Draft,
        home: Id,
        accesses: &[Access],
    ) -> Result<(), StorageError> {
        let version = accesses.iter().find_map(|access| match &access.effect.write {
            Some(Row::Object(id, state)) if *id == home => Some(state.version),
            _ => None,
        });
        draft.push(Op::any(&RETURN_OBJECT, vec![version.unwrap_or_default().into(), home.into()]));
        draft.push(Op::one(&RETURN_RECEIPT, vec![encode(self)?.into()]));
        Ok(())
    }

    /// `None` if a plain write stored the key.
    fn stored_in(committed: &Committed) -> Result<Option<Receipt>, StorageError> {
        let Some(row) = committed.rows.get(1).and_then(|rows| rows.first()) else { return Ok(None) };
        decode(row.blob(0)?).map(Some)
    }
}

impl Storage {
    /// Everything after the deciding batch.
    pub(super) async fn conclude(
        &self,
        fence: &dyn Fence,
        commit: Commit,
        committed: &Committed,
    ) -> Result<TransactionResult, ShardError> {
        let shard = self.set.index_of(commit.id.hk);
        if committed.replayed {
            let stored = Receipt::stored_in(committed).map_err(ShardError::on(shard))?;
            // A resubmitted batch finds its own receipt.
            if stored.is_none_or(|stored| stored.uid != commit.id.uid) {
                self.abort(fence, &commit).await?;
                return self.replay_receipt(fence, commit.id.hk, committed).await;
            }
        }

        let mut changes = commit.decision.changes(shard, committed).map_err(ShardError::on(shard))?;
        if !commit.locked.is_empty() {
            changes.extend(self.roll_forward(fence, commit.id, &commit.effects()).await?);
        }
        if changes.len() < commit.receipt.changed.len() {
            changes = self.current_versions(commit.receipt.changed).await?;
        }
        Ok(TransactionResult { results: commit.receipt.results, changes, replayed: false })
    }

    /// The result of an earlier request with this key, if one committed.
    pub(crate) async fn replay_transaction(
        &self,
        fence: &dyn Fence,
        home: Id,
        key: Idempotency,
        deadline: Deadline,
    ) -> Result<Option<TransactionResult>, ShardError> {
        let shard = self.shard_for(home);
        let probe =
            || batch(fence, shard, home.hk(), Some(key), vec![Op::one(&PROBE, Vec::new())], Vec::new());
        match self.commit(shard, deadline, false, probe).await.0 {
            Ok(committed) => {
                self.replay_receipt(fence, home.hk(), &committed).await.map(Some).map_err(after_decision)
            }
            Err(StorageError::Conflict { .. }) => Ok(None),
            Err(error) => Err(ShardError { shard: shard.index(), error: error.into() }),
        }
    }

    async fn replay_receipt(
        &self,
        fence: &dyn Fence,
        hk: i64,
        committed: &Committed,
    ) -> Result<TransactionResult, ShardError> {
        let shard = self.set.index_of(hk);
        let Some(receipt) = Receipt::stored_in(committed).map_err(ShardError::on(shard))? else {
            return replay_plain(shard, committed).map_err(ShardError::on(shard));
        };

        self.settle(fence, IntentId { hk, uid: receipt.uid }, false).await?;
        let changes = self.current_versions(receipt.changed).await?;
        Ok(TransactionResult { results: receipt.results, changes, replayed: true })
    }

    /// Invalidations for changes that another task has written, so that the caller still reads its own writes.
    async fn current_versions(&self, keys: Vec<Key>) -> Result<Vec<ChangeRecord>, ShardError> {
        let mut records = Vec::new();
        for key in BTreeSet::from_iter(keys) {
            let shard = self.shard_of(key.id());
            records.push(match key {
                Key::Object(id) => {
                    let (state, position) = self.object(id).await.map_err(ShardError::on(shard))?;
                    ChangeRecord {
                        shard,
                        position,
                        change: Change::Object { id, version: state.version, new: None },
                    }
                }
                Key::List(id1, atype) => {
                    let (head, position) = self.head(id1, atype, 1).await.map_err(ShardError::on(shard))?;
                    ChangeRecord {
                        shard,
                        position,
                        change: Change::List { id1, atype, version: head.version },
                    }
                }
            });
        }
        Ok(records)
    }
}

/// A plain object write's change, if it made one, without a result.
fn replay_plain(shard: u32, committed: &Committed) -> Result<TransactionResult, StorageError> {
    let mut replay = TransactionResult { replayed: true, ..TransactionResult::default() };
    if let Some(row) = committed.rows.first().and_then(|rows| rows.first()) {
        let change = Change::Object { id: rows::id(row, 1)?, version: rows::version(row, 0)?, new: None };
        replay.changes.push(ChangeRecord { shard, position: committed.at, change });
    }
    Ok(replay)
}
