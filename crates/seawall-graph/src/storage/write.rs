//! Executes writes. A single-shard write is one batch. `hk` is the shard-key hash.

use seawall_policy::deadline::Deadline;
use seawall_store::{Committed, Op, Position, Shard, Sql, Value};

use super::error::ShardError;
use super::plan::{self, EdgeKey, EdgeOps};
use super::rows::{id, version};
use super::transaction::row_guard;
use super::{Fence, PlannedWrite, Storage, StorageError, WriteError, batch, events};
use crate::call::{Data, Idempotency, Time, Version, WriteResult};
use crate::id::Id;
use crate::limits::UPDATE_ATTEMPTS_MAX;
use crate::message::{Change, ChangeRecord, Changeset, ObjectState};
use crate::transaction::RowKey;

pub(super) const OBJECT_ADD: Sql = Sql {
    name: "add an object",
    text: "INSERT INTO graph_objects (hk, id, otype, version, data) VALUES ($1, $2, $3, 1, $4)
           RETURNING version, id",
};
pub(super) const OBJECT_REPLACE: Sql = Sql {
    name: "replace an object's data",
    text: "UPDATE graph_objects SET version = version + 1, data = $4
           WHERE hk = $1 AND id = $2 AND otype = $3 AND version = COALESCE($5, version) AND data IS NOT NULL
           RETURNING version, id",
};
pub(super) const OBJECT_DELETE: Sql = Sql {
    name: "delete an object",
    text: "UPDATE graph_objects SET version = version + 1, data = NULL
           WHERE hk = $1 AND id = $2 AND data IS NOT NULL RETURNING version, id",
};

impl Storage {
    /// Executes a write under the leader's `fence`. A cross-shard write records an intent,
    /// writes one side, then writes the other side and deletes the intent. A batch with an unknown outcome is
    /// resubmitted if time remains.
    ///
    /// # Errors
    /// See [`ShardError`]. Nothing was written unless the error is [`StorageError::OutcomeUnknown`].
    pub async fn write(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        if let Some(key) = key
            && self.may_have_changed_form(planned)
            && let Some(changeset) = Box::pin(self.replay_other_form(fence, planned, key, deadline)).await?
        {
            return Ok(changeset);
        }
        if let PlannedWrite::AssocChangeType { id1, from, id2, to, .. } = *planned {
            let edge = EdgeKey { id1, atype: from, id2 };
            if from == to {
                let found = self.edge(edge).await.map_err(ShardError::on(self.shard_of(id1)))?.is_some();
                return Ok(no_changes(WriteResult::AssocChanged(found), false));
            }
            return self.change_type(fence, planned, edge, key, deadline).await;
        }
        let no_edge = (Time::from_seconds(0), Data::default());
        match (EdgeOps::from_write(planned, &no_edge), self.pair(planned)) {
            (None, _) => self.write_object(fence, planned, key, deadline).await,
            (Some(_), Some(pair)) => {
                self.write_cross_shard(fence, pair, planned, no_edge, key, deadline).await
            }
            (Some(edge_ops), None) => {
                let result = self.write_edges(fence, planned, &edge_ops, Vec::new(), key, deadline).await;
                if matches!(result, Err(StorageError::Conflict { .. })) {
                    Box::pin(self.check_not_purged(&edge_ops.puts)).await?;
                }
                result.map_err(ShardError::on(self.shard_of(planned.id())))
            }
        }
    }

    /// The new edge copies the old one's time and data, so this reads the old edge first and guards the batch
    /// on it.
    async fn change_type(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        old: EdgeKey,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        let pair = self.pair(planned);
        let shard = self.shard_of(old.id1);
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            if let Some(pair) = pair {
                // An interrupted write may affect the edge that is read next.
                self.complete_pending(fence, pair).await?;
            }
            let Some(existing) = self.edge(old).await.map_err(ShardError::on(shard))? else {
                return self.change_type_of_missing(fence, planned, key, deadline).await;
            };
            if let Some(pair) = pair {
                match self.write_cross_shard(fence, pair, planned, existing, key, deadline).await {
                    Err(ShardError { error: WriteError::EdgeChanged, .. }) => continue,
                    other => return other,
                }
            }
            let Some(edge_ops) = EdgeOps::from_write(planned, &existing) else { break };
            let guards = vec![old.guard(&existing)];
            match self.write_edges(fence, planned, &edge_ops, guards, key, deadline).await {
                Err(StorageError::Conflict { .. }) => Box::pin(self.check_not_purged(&edge_ops.puts)).await?,
                other => return other.map_err(ShardError::on(shard)),
            }
        }
        Err(ShardError { shard, error: WriteError::Store(StorageError::Busy) })
    }

    /// Handles a type change of a missing edge. With an idempotency key, stores that result, or replays the
    /// original result if the key is known.
    async fn change_type_of_missing(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        let unchanged = |replayed| no_changes(WriteResult::AssocChanged(false), replayed);
        let Some(key) = key else { return Ok(unchanged(false)) };
        let pair = self.pair(planned);
        let id = pair.map_or(planned.id(), |pair| pair.low);
        let shard = self.shard_for(id);
        let build = || batch(fence, shard, id.hk(), Some(key), Vec::new(), Vec::new());
        let committed =
            self.commit(shard, deadline, false, build).await.0.map_err(ShardError::on(shard.index()))?;
        if committed.rows.is_empty() {
            return Ok(unchanged(committed.replayed));
        }
        if let Some(pair) = pair {
            // The edge's old value is gone, and not needed: a replay reports only versions.
            let unknown = (Time::from_seconds(0), Data::default());
            let intent = self.new_intent(pair, planned, unknown, Some(key));
            return self.replay(fence, &intent).await;
        }
        self.replay_single_batch(planned, committed)
    }

    /// The result of an association write that an earlier attempt committed as one batch.
    pub(super) fn replay_single_batch(
        &self,
        planned: &PlannedWrite,
        committed: Committed,
    ) -> Result<Changeset, ShardError> {
        let shard = self.shard_of(planned.id());
        // A placeholder for a type change's guard, so that statement indices match the original batch.
        let has_guard = matches!(planned, PlannedWrite::AssocChangeType { .. });
        let guards = has_guard.then(|| Op::any(&plan::EDGE_GUARD, Vec::new())).into_iter().collect();
        let edge_ops = EdgeOps::from_write(planned, &(Time::from_seconds(0), Data::default()));
        let lists = edge_ops.map(|edge_ops| edge_ops.draft(guards, |_| true).lists).unwrap_or_default();
        let mut changeset =
            build_changeset(planned, &[(shard, lists, committed)]).map_err(ShardError::on(shard))?;
        // The shard may have been split since. Both halves keep its positions.
        changeset
            .changes
            .iter_mut()
            .for_each(|record| record.shard = self.shard_of(record.change.key().id()));
        Ok(changeset)
    }

    async fn write_edges(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        edge_ops: &EdgeOps,
        guards: Vec<Op>,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, StorageError> {
        let id = planned.id();
        let shard = self.shard_for(id);
        let mut lists = Vec::new();
        let build = || {
            let draft = edge_ops.draft(guards.clone(), |_| true).unless_purged();
            lists = draft.lists;
            batch(fence, shard, id.hk(), key, draft.ops, draft.events)
        };
        let guard = edge_ops.lock_guard(id);
        let committed = self.commit_unlocked(fence, guard, shard, deadline, false, build).await.0?;
        if committed.replayed && committed.rows.is_empty() {
            // A replay of a type change that found no edge.
            return Ok(no_changes(WriteResult::AssocChanged(false), true));
        }
        build_changeset(planned, &[(shard.index(), lists, committed)])
    }

    async fn write_object(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        let id = planned.id();
        let shard = self.shard_for(id);
        // Even without a key these two are safe to resubmit: they conflict with their first attempt, and the
        // row shows that.
        let conflicts_on_repeat = match planned {
            PlannedWrite::ObjectAdd { .. } => true,
            PlannedWrite::ObjectReplace { if_version, .. } => if_version.is_some(),
            _ => false,
        };
        let build = || {
            let (ops, events) = (vec![object_op(planned)], vec![events::object(id, 0)]);
            batch(fence, shard, id.hk(), key, ops, events)
        };
        let guard = row_guard(RowKey::Object(id));
        match self.commit_unlocked(fence, guard, shard, deadline, conflicts_on_repeat, build).await {
            (Ok(committed), _) => object_committed(planned, shard, &committed).map_err(WriteError::from),
            (Err(StorageError::Conflict { .. }), repeated) => {
                let found = self.object(id).await.map_err(ShardError::on(shard.index()))?;
                resolve_conflict(planned, repeated && key.is_none(), shard, found)
            }
            (Err(error), _) => Err(error.into()),
        }
        .map_err(ShardError::on(shard.index()))
    }
}

fn no_changes(result: WriteResult, replayed: bool) -> Changeset {
    Changeset { result, changes: Vec::new(), replayed }
}

/// Builds the changeset from one or two committed batches: the result for the client's edge, and all changes.
pub(super) fn build_changeset(
    planned: &PlannedWrite,
    parts: &[(u32, Vec<plan::ListUpdate>, Committed)],
) -> Result<Changeset, StorageError> {
    let mut changeset = no_changes(WriteResult::AssocChanged(false), false);
    let mut has_result = false;
    for (shard, lists, committed) in parts {
        changeset.changes.extend(plan::changes(lists, *shard, committed)?);
        changeset.replayed = committed.replayed;
        if let Some(result) = plan::write_result(planned, lists, committed)? {
            (changeset.result, has_result) = (result, true);
        }
    }
    if has_result {
        Ok(changeset)
    } else {
        Err(StorageError::Failed("no batch has a result for the requested edge".to_owned()))
    }
}

fn object_op(planned: &PlannedWrite) -> Op {
    let id = planned.id();
    let mut args: Vec<Value> = vec![id.hk().into(), id.into()];
    match planned {
        PlannedWrite::ObjectAdd { otype, data, .. } => {
            args.extend([(*otype).into(), data.into()]);
            Op::one(&OBJECT_ADD, args)
        }
        PlannedWrite::ObjectReplace { otype, data, if_version, .. } => {
            args.extend([(*otype).into(), data.into(), (*if_version).into()]);
            Op::one(&OBJECT_REPLACE, args)
        }
        _ => Op::any(&OBJECT_DELETE, args),
    }
}

/// The object's state after the write, at `version`.
fn state_after(planned: &PlannedWrite, version: Version) -> ObjectState {
    let object = match planned {
        PlannedWrite::ObjectAdd { otype, data, .. } | PlannedWrite::ObjectReplace { otype, data, .. } => {
            Some((*otype, data.clone()))
        }
        _ => None,
    };
    ObjectState { version, object }
}

fn object_committed(
    planned: &PlannedWrite,
    shard: &Shard,
    committed: &Committed,
) -> Result<Changeset, StorageError> {
    let Some(row) = committed.rows.first().and_then(|rows| rows.first()) else {
        let unchanged = no_changes(WriteResult::ObjectDeleted(false), committed.replayed);
        return match planned {
            PlannedWrite::ObjectDelete { .. } => Ok(unchanged),
            _ => Err(StorageError::Failed("the statement returned no row".to_owned())),
        };
    };
    // A replay returns the original id, not the one generated for the retry.
    let (version, id) = (version(row, 0)?, id(row, 1)?);
    let new = (!committed.replayed).then(|| state_after(planned, version));
    Ok(object_changeset(planned, shard, id, version, new, committed.at, committed.replayed))
}

fn object_changeset(
    planned: &PlannedWrite,
    shard: &Shard,
    id: Id,
    version: Version,
    new: Option<ObjectState>,
    at: Position,
    replayed: bool,
) -> Changeset {
    let result = match planned {
        PlannedWrite::ObjectAdd { .. } => WriteResult::ObjectAdded(id),
        PlannedWrite::ObjectReplace { .. } => WriteResult::ObjectUpdated(version),
        _ => WriteResult::ObjectDeleted(true),
    };
    let change = Change::Object { id, version, new };
    Changeset { result, changes: vec![ChangeRecord { shard: shard.index(), position: at, change }], replayed }
}

/// Explains a conflict from the object's current state. After a resubmission, the first attempt may have
/// succeeded.
fn resolve_conflict(
    planned: &PlannedWrite,
    was_resubmitted: bool,
    shard: &Shard,
    (state, at): (ObjectState, Position),
) -> Result<Changeset, WriteError> {
    let id = planned.id();
    let before = match planned {
        PlannedWrite::ObjectReplace { if_version, .. } => *if_version,
        _ => Some(Version(0)),
    };
    let is_next = state.version.0.checked_sub(1).map(Version) == before;
    if was_resubmitted && is_next && state == state_after(planned, state.version) {
        let version = state.version;
        return Ok(object_changeset(planned, shard, id, version, Some(state), at, false));
    }
    match (planned, &state.object) {
        (PlannedWrite::ObjectAdd { .. }, _) => Err(WriteError::IdUsed),
        (_, None) => Err(WriteError::NoObject),
        (PlannedWrite::ObjectReplace { otype, .. }, Some((found, _))) if found != otype => {
            Err(WriteError::WrongType)
        }
        _ => Err(WriteError::VersionConflict { current: state.version }),
    }
}
