//! Transactions: several operations that take effect together or not at all.
//!
//! They are optimistic. One leader, the coordinator, reads the rows that the operations name and evaluates them in a
//! [`Workspace`]. The store commits the result only if those rows are unchanged; otherwise the coordinator starts
//! again. This module is the part without I/O.

mod references;
mod rows;
mod workspace;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub(crate) use self::references::{References, Values};
pub(crate) use self::rows::{Access, Effect, Row, RowKey};
pub(crate) use self::workspace::Workspace;
use crate::call::{Data, Idempotency, Placement, Time, Version, Write, WriteResult};
use crate::id::Id;
use crate::message::{ChangeRecord, ObjectState};
use crate::schema::Schema;
use crate::storage::EdgeKey;
use crate::unique::UniqueKey;

/// Maximum operations in a transaction. TAOBench's largest read has 500.
pub(crate) const OPERATIONS_MAX: usize = 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Transaction {
    pub(crate) ops: Vec<Operation>,
    pub(crate) key: Option<Idempotency>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// A new object has its id already.
    Write(Write),
    Update(Update),
    Increment(Increment),
    AssocAddIfAbsent(EdgeKey, Time, Data),
    /// Claims the object's unique values without changing it.
    Reindex(Id),
    /// Releases a unique value that is recorded for the object, unless the object has it.
    Unindex(UniqueKey, Id),
    Get(Id),
    /// Fails unless the object has this version.
    Check(Id, Version),
    /// Like `Check`, with an error of its own.
    Watch(Id, Version),
}

/// An update by field names, because only the coordinator knows the object's type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) id: Id,
    pub(crate) set: Values,
    /// Those that `set` may use.
    pub(crate) references: References,
    pub(crate) unset: Vec<Vec<u8>>,
    pub(crate) if_version: Option<Version>,
}

/// Adds to an `int` field. Fails unless the sum is within `min..=max`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Increment {
    pub(crate) id: Id,
    pub(crate) field: String,
    pub(crate) by: i64,
    pub(crate) min: i64,
    pub(crate) max: i64,
}

/// Stored with the idempotency key, so later releases must be able to read it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum OperationResult {
    Write(WriteResult),
    /// The field's value after an increment.
    Value(i64),
    Object(Id, ObjectState),
    Done,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TransactionResult {
    /// One for each operation.
    pub(crate) results: Vec<OperationResult>,
    pub(crate) changes: Vec<ChangeRecord>,
    /// Whether the results are those of an earlier request with the same idempotency key.
    pub(crate) replayed: bool,
}

impl Transaction {
    /// The first write's id. Its shard decides the outcome and stores the idempotency key.
    pub(crate) fn home(&self) -> Option<Id> {
        self.ops.iter().find(|operation| operation.is_write()).or(self.ops.first()).map(Operation::id)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.ops.iter().any(Operation::is_write)
    }

    /// The objects that it adds.
    pub(crate) fn created(&self) -> BTreeSet<Id> {
        let is_add = |operation: &&Operation| matches!(operation, Operation::Write(Write::ObjectAdd { .. }));
        self.ops.iter().filter(is_add).map(Operation::id).collect()
    }
}

impl Operation {
    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Operation::Get(_) | Operation::Check(..) | Operation::Watch(..))
    }

    /// The object's id, or the association's source.
    pub(crate) fn id(&self) -> Id {
        match self {
            Operation::Write(write) => id_of(write),
            Operation::AssocAddIfAbsent(edge, ..) => edge.id1,
            Operation::Update(Update { id, .. })
            | Operation::Increment(Increment { id, .. })
            | Operation::Reindex(id)
            | Operation::Unindex(_, id)
            | Operation::Get(id)
            | Operation::Check(id, _)
            | Operation::Watch(id, _) => *id,
        }
    }

    /// The rows that it names. Those of changed unique values are known only after its evaluation.
    pub(crate) fn rows(&self, schema: &Schema) -> Vec<RowKey> {
        let edges = match *self {
            Operation::AssocAddIfAbsent(edge, ..) => vec![edge],
            Operation::Write(
                Write::AssocAdd { id1, atype, id2, .. } | Write::AssocDelete { id1, atype, id2 },
            ) => vec![EdgeKey { id1, atype, id2 }],
            Operation::Write(Write::AssocChangeType { id1, from, id2, to }) => {
                vec![EdgeKey { id1, atype: from, id2 }, EdgeKey { id1, atype: to, id2 }]
            }
            Operation::Unindex(key, id) => return vec![RowKey::Object(id), RowKey::Unique(key)],
            _ => return vec![RowKey::Object(self.id())],
        };
        edges.into_iter().flat_map(|edge| directions(schema, edge)).map(RowKey::Edge).collect()
    }
}

fn id_of(write: &Write) -> Id {
    match *write {
        Write::ObjectAdd { placement: Placement::Exactly(id), .. }
        | Write::ObjectUpdate { id, .. }
        | Write::ObjectDelete { id }
        | Write::ObjectPurge { id } => id,
        Write::ObjectAdd { .. } => unreachable!("a new object gets its id before it joins a transaction"),
        Write::AssocAdd { id1, .. } | Write::AssocDelete { id1, .. } | Write::AssocChangeType { id1, .. } => {
            id1
        }
    }
}

/// The edge and its inverse, if it has one.
fn directions(schema: &Schema, edge: EdgeKey) -> impl Iterator<Item = EdgeKey> + use<> {
    let inverse = schema.inverse(edge.atype).map(|atype| EdgeKey { id1: edge.id2, atype, id2: edge.id1 });
    std::iter::once(edge).chain(inverse)
}
