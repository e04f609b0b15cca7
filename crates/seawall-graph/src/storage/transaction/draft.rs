//! Builds the statements and events of one batch of a transaction. `hk` is the shard-key hash.

use seawall_store::limits::{BATCH_BYTES_MAX, BATCH_OPS_MAX};
use seawall_store::{Batch, Committed, Event, Expect, Op, Position, Shard, Sql, Value};

use super::locks;
use super::promotion::LINEAGE_BYTES_MAX;
use crate::call::{Idempotency, Version};
use crate::message::{Change, ChangeRecord};
use crate::storage::plan::{EdgeKey, EdgeOps};
use crate::storage::rows::{int, time_columns};
use crate::storage::{Fence, StorageError, WriteError, batch, events, purge, unique};
use crate::transaction::{Access, Effect, Row, RowKey};

/// Maximum rows per batch. A row takes up to three statements, and the decision four more.
pub(super) const BATCH_ROWS_MAX: usize = (BATCH_OPS_MAX - 4) / 3;

const OBJECT_CONFLICT: Sql = Sql {
    name: "check that an object is unchanged and unlocked",
    text: "SELECT CAST(1 AS BIGINT)
           WHERE COALESCE((SELECT version FROM graph_objects WHERE hk = $1 AND id = $2), 0) <> $3
           OR EXISTS (SELECT 1 FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = 0)",
};
/// A negative time stands for an absent edge. The intent of a plain cross-shard write counts as a lock. `$8` is `id1` if
/// the transaction puts the edge, else 0.
const EDGE_CONFLICT: Sql = Sql {
    name: "check that an association is unchanged and unlocked",
    text: "SELECT CAST(1 AS BIGINT)
           WHERE NOT COALESCE((SELECT time = $5 AND micros = $6 AND data = $7 FROM graph_assocs
                               WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4), $5 < 0)
           OR EXISTS (SELECT 1 FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = $4 AND atype = $3)
           OR EXISTS (SELECT 1 FROM graph_intents WHERE hk = $1 AND low = $2 AND high = $4)
           OR EXISTS (SELECT 1 FROM graph_purges WHERE hk = $1 AND id = $8)",
};
const OBJECT_PUT: Sql = Sql {
    name: "put an object",
    text: "INSERT INTO graph_objects (hk, id, otype, version, data) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, id) DO UPDATE SET version = excluded.version, data = excluded.data
           RETURNING version, id",
};

pub(super) struct Draft {
    pub(super) hk: i64,
    ops: Vec<Op>,
    /// The index of each guard, and its row.
    guarded: Vec<(usize, RowKey)>,
    /// Each with the row that it announces, if any.
    events: Vec<(Event, Option<Row>)>,
}

/// Queries that conflict unless the row is unchanged and unlocked, and an edge to `put` is allowed.
pub(super) fn guards(row: &Row, put: Option<EdgeKey>) -> Vec<Op> {
    match row {
        Row::Object(id, state) => {
            vec![expect_none(&OBJECT_CONFLICT, vec![id.hk().into(), (*id).into(), state.version.into()])]
        }
        Row::Edge(edge, value) => {
            let mut args = edge.args();
            match value {
                Some((time, data)) => {
                    args.extend(time_columns(*time));
                    args.push(data.into());
                }
                None => args.extend([Value::Int(-1), Value::Int(0), Value::Blob(Vec::new())]),
            }
            args.push(put.map_or(Value::Int(0), |edge| edge.id1.into()));
            vec![expect_none(&EDGE_CONFLICT, args)]
        }
        // The lock comes first: as separate reads, the other order could miss a write between them.
        Row::Unique(key, holder) => vec![locks::row_guard(row.key()), unique::guard(*key, *holder)],
    }
}

pub(super) fn expect_none(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Rows(0) }
}

impl Draft {
    pub(super) fn new(hk: i64) -> Draft {
        Draft { hk, ops: Vec::new(), guarded: Vec::new(), events: Vec::new() }
    }

    pub(super) fn push(&mut self, op: Op) {
        self.ops.push(op);
    }

    pub(super) fn guard(&mut self, Access { read, effect }: &Access) {
        for guard in guards(read, effect.put_edge()) {
            self.guarded.push((self.ops.len(), read.key()));
            self.ops.push(guard);
        }
    }

    /// Adds statements that cannot conflict.
    pub(super) fn write(&mut self, effect: &Effect) {
        if let (true, RowKey::Object(id)) = (effect.purges, effect.key) {
            self.ops.push(purge::add_job(id));
            self.events.push((purge::event(id), None));
        }

        let Some(row) = &effect.write else { return };
        match row {
            Row::Object(id, state) => {
                let otype = state.object.as_ref().map_or(Value::Int(0), |(otype, _)| (*otype).into());
                let data = state.object.as_ref().map(|(_, data)| data);
                let args = vec![id.hk().into(), (*id).into(), otype, state.version.into(), data.into()];
                self.events.push((events::object(*id, self.ops.len()), Some(row.clone())));
                self.ops.push(Op::one(&OBJECT_PUT, args));
            }
            Row::Edge(edge, value) => {
                let (time, data) = value.clone().unwrap_or_default();
                let puts = Vec::from_iter(value.is_some().then_some(*edge));
                let deletes = Vec::from_iter(value.is_none().then_some(*edge));
                let extended =
                    EdgeOps { puts, deletes, time, data }.draft(std::mem::take(&mut self.ops), |_| true);
                self.ops = extended.ops;
                self.events.extend(extended.events.into_iter().map(|event| (event, Some(row.clone()))));
            }
            Row::Unique(key, holder) => self.ops.push(unique::write(*key, *holder)),
        }
    }

    pub(super) fn check_size(&self) -> Result<(), WriteError> {
        let args: usize = self.ops.iter().flat_map(|op| &op.args).map(Value::size).sum();
        let events: usize = self.events.iter().map(|(event, _)| event.size()).sum();
        if args + events + LINEAGE_BYTES_MAX <= BATCH_BYTES_MAX { Ok(()) } else { Err(WriteError::TooLarge) }
    }

    pub(super) fn batch(&self, fence: &dyn Fence, shard: &Shard, key: Option<Idempotency>) -> Batch {
        let events = self.events.iter().map(|(event, _)| event.clone()).collect();
        batch(fence, shard, self.hk, key, self.ops.clone(), events)
    }

    /// The row that statement `op` guards, if it is a guard.
    pub(super) fn row_of(&self, op: usize) -> Option<RowKey> {
        self.guarded.iter().find(|(index, _)| *index == op).map(|(_, key)| *key)
    }

    pub(super) fn changes(
        &self,
        shard: u32,
        committed: &Committed,
    ) -> Result<Vec<ChangeRecord>, StorageError> {
        let first = (committed.at.0 + 1).saturating_sub(self.events.len() as u64);
        let mut changes = Vec::with_capacity(self.events.len());
        for ((event, row), position) in self.events.iter().zip(first..) {
            let Some(numbers) = event.numbers.and_then(|op| committed.rows.get(op)?.first()) else {
                continue;
            };
            let version = Version(int(numbers, 0)?);
            let change = match row.clone() {
                Some(Row::Object(id, state)) => Change::Object { id, version, new: Some(state) },
                Some(Row::Edge(edge, new)) => {
                    let count = int(numbers, 1)?;
                    Change::Edge { id1: edge.id1, atype: edge.atype, version, count, id2: edge.id2, new }
                }
                Some(Row::Unique(..)) | None => continue,
            };
            changes.push(ChangeRecord { shard, position: Position(position), change });
        }
        Ok(changes)
    }
}
