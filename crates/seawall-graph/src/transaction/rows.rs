//! Rows: the unit that a transaction reads, validates, locks and writes.
//!
//! An unfinished transaction stores its [`Effect`]s as MessagePack, so later releases must be able to read these types.

use serde::{Deserialize, Serialize};

use crate::call::{Data, Key, Time};
use crate::id::Id;
use crate::message::ObjectState;
use crate::storage::EdgeKey;
use crate::unique::UniqueKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RowKey {
    Object(Id),
    /// One direction of an association.
    Edge(EdgeKey),
    Unique(UniqueKey),
}

/// A row with its state, which may be its absence.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Row {
    Object(Id, ObjectState),
    Edge(EdgeKey, Option<(Time, Data)>),
    /// A unique value and the object that has it.
    Unique(UniqueKey, Option<Id>),
}

/// What a transaction found in a row, and what it does to it.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    pub(crate) read: Row,
    pub(crate) effect: Effect,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Effect {
    pub(crate) key: RowKey,
    /// `None` if the row stays as it is.
    pub(crate) write: Option<Row>,
    /// Whether the object's associations are to be deleted.
    pub(crate) purges: bool,
}

impl RowKey {
    /// The shard-key hash.
    pub(crate) fn hk(self) -> i64 {
        match self {
            RowKey::Object(id) => id.hk(),
            RowKey::Edge(edge) => edge.id1.hk(),
            RowKey::Unique(key) => key.hk(),
        }
    }

    pub(crate) fn cache_key(self) -> Option<Key> {
        match self {
            RowKey::Object(id) => Some(Key::Object(id)),
            RowKey::Edge(edge) => Some(Key::List(edge.id1, edge.atype)),
            RowKey::Unique(_) => None,
        }
    }
}

impl Row {
    pub(crate) fn key(&self) -> RowKey {
        match self {
            Row::Object(id, _) => RowKey::Object(*id),
            Row::Edge(edge, _) => RowKey::Edge(*edge),
            Row::Unique(key, _) => RowKey::Unique(*key),
        }
    }
}

impl Effect {
    /// The edge that it adds or overwrites, if any.
    pub(crate) fn put_edge(&self) -> Option<EdgeKey> {
        let Some(Row::Edge(edge, Some(_))) = &self.write else { return None };
        Some(*edge)
    }
}

impl Access {
    pub(crate) fn new(read: Row) -> Access {
        Access { effect: Effect { key: read.key(), write: None, purges: false }, read }
    }

    pub(crate) fn set(&mut self, row: Row) {
        self.effect.write = (row != self.read).then_some(row);
    }

    pub(super) fn current(&self) -> &Row {
        self.effect.write.as_ref().unwrap_or(&self.read)
    }
}
