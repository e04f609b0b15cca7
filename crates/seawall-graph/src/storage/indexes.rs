//! The progress of each unique index, which is stored with the schema on shard 0. `hk` is the shard-key hash.

use seawall_store::{Op, Row, Sql, Value};
use serde::{Deserialize, Serialize};

use super::{Fence, Storage, StorageError, batch};
use crate::id::Id;
use crate::unique::{IndexId, UniqueKey};

pub(super) const MIGRATION: &str = "
    -- Deleted objects are included: a condition on `data` would make every update write to the index.
    CREATE INDEX graph_objects_type ON graph_objects (otype, hk, id);

    CREATE TABLE graph_unique (
        hk BIGINT NOT NULL,
        otype BIGINT NOT NULL,
        field BIGINT NOT NULL,
        digest BYTEA NOT NULL,
        id BIGINT NOT NULL,
        PRIMARY KEY (hk, otype, field, digest)
    );

    CREATE TABLE graph_indexes (
        hk BIGINT NOT NULL,
        otype BIGINT NOT NULL,
        field BIGINT NOT NULL,
        state TEXT NOT NULL,
        PRIMARY KEY (hk, otype, field)
    );

    -- Ids that were deleted with their associations. The row stays, and keeps new ones out.
    CREATE TABLE graph_purges (
        hk BIGINT NOT NULL,
        id BIGINT NOT NULL,
        is_done BIGINT NOT NULL,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX graph_purges_done ON graph_purges (is_done, hk, id);";

const ALL: Sql =
    Sql { name: "the indexes", text: "SELECT state FROM graph_indexes WHERE hk = $1 ORDER BY otype, field" };
const PUT: Sql = Sql {
    name: "save the state of an index",
    text: "INSERT INTO graph_indexes (hk, otype, field, state) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, otype, field) DO UPDATE SET state = excluded.state",
};
const DELETE: Sql = Sql {
    name: "delete the state of an index",
    text: "DELETE FROM graph_indexes WHERE hk = $1 AND otype = $2 AND field = $3",
};

/// Stored as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct IndexState {
    pub(crate) index: IndexId,
    /// A first pass has been completed, so a value without an entry is free.
    pub(crate) is_built: bool,
    /// The shards' history when the current pass began.
    pub(crate) history: u64,
    pub(crate) phase: IndexPhase,
    /// Objects that lack an entry, each with the holder of its value.
    pub(crate) duplicates: Vec<(Id, Id)>,
    pub(crate) has_more_duplicates: bool,
}

/// The phases of a pass, in order. Positions are in hash order, so they outlast a split.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum IndexPhase {
    /// Removes the entries whose holder does not have the value.
    Sweep(Option<UniqueKey>),
    /// Adds the missing entries.
    Backfill(Option<Id>),
    /// Waits for the application to change the duplicates.
    Duplicates,
    Done,
}

impl IndexState {
    /// The start of a first pass.
    pub(crate) fn new(index: IndexId, history: u64) -> IndexState {
        IndexState {
            index,
            is_built: false,
            history,
            phase: IndexPhase::Sweep(None),
            duplicates: Vec::new(),
            has_more_duplicates: false,
        }
    }
}

impl Storage {
    pub(crate) async fn index_states(&self) -> Result<Vec<IndexState>, StorageError> {
        let found = self.read(self.set.get(0), &ALL, vec![self.first_hk(0)]).await?;
        found.rows.iter().map(read_state).collect()
    }

    /// `None` deletes the state.
    pub(crate) async fn save_index_state(
        &self,
        fence: &dyn Fence,
        index: IndexId,
        state: Option<&IndexState>,
    ) -> Result<(), StorageError> {
        let first = self.set.get(0);
        let op = self.index_state_op(index, state)?;
        let build = || batch(fence, first, first.hk_min(), None, vec![op.clone()], Vec::new());
        self.commit(first, self.internal_deadline(first), false, build).await.0?;
        Ok(())
    }

    pub(super) fn index_state_op(
        &self,
        index: IndexId,
        state: Option<&IndexState>,
    ) -> Result<Op, StorageError> {
        let mut args: Vec<Value> = vec![self.first_hk(0), index.otype.into(), i64::from(index.field).into()];
        let Some(state) = state else { return Ok(Op::any(&DELETE, args)) };
        args.push(serde_json::to_string(state).map_err(invalid_state)?.into());
        Ok(Op::any(&PUT, args))
    }
}

fn read_state(row: &Row) -> Result<IndexState, StorageError> {
    serde_json::from_str(row.text(0)?).map_err(invalid_state)
}

fn invalid_state(error: serde_json::Error) -> StorageError {
    StorageError::Failed(format!("the state of an index is invalid: {error}"))
}
