//! Messages between a follower and its leader. Between processes they are serialized (`peer`).
//! Within one process they are passed directly and share their buffers.
//!
//! A follower sends cache misses ([`FillRequest`], [`RangeQuery`], [`PointQuery`]) and writes
//! ([`WriteRequest`](crate::call::WriteRequest)), and gets a [`Changeset`] for each write. It learns of other
//! writers' changes from each shard's change stream ([`ChangeRecord`]).

use seawall_store::Position;
use serde::{Deserialize, Serialize};

use crate::call::{AssocType, Data, Key, ObjectType, Time, Version, WriteResult};
use crate::edges::Edges;
use crate::id::Id;

/// An object's state, including its absence.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectState {
    /// 0 if the object never existed.
    pub version: Version,
    /// `None` if the object never existed or was deleted.
    pub object: Option<(ObjectType, Data)>,
}

/// The head of an association list: its newest edges, with the total count.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListHead {
    /// 0 if the list was never written.
    pub version: Version,
    /// The number of associations in the whole list.
    pub count: u64,
    /// The newest associations.
    pub edges: Edges,
}

impl ListHead {
    /// Whether `edges` holds the whole list.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.edges.len() as u64 >= self.count
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    Object(ObjectState),
    List(ListHead),
}

impl KeyState {
    #[must_use]
    pub fn version(&self) -> Version {
        match self {
            KeyState::Object(object) => object.version,
            KeyState::List(head) => head.version,
        }
    }
}

/// Requests a key's state after a cache miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillRequest {
    pub key: Key,
    /// For a list, the minimum number of newest edges to return, if it has that many.
    pub edges: u32,
    pub min_version: Version,
    /// A critical read: bypass the caches and read the store.
    pub critical: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FillResponse {
    pub state: KeyState,
    /// Whether the state may be stale: the shard is unavailable, so it came from the cache.
    pub is_stale: bool,
}

/// Reads a range beyond the cached head of a list from the store. The result is not cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery {
    pub id1: Id,
    pub atype: AssocType,
    /// Inclusive upper time bound.
    pub high: Time,
    /// Inclusive lower time bound.
    pub low: Time,
    /// The number of matching edges to skip.
    pub skip: u32,
    /// Maximum edges to return, bounded by the type's limit.
    pub limit: u32,
}

/// Reads individual associations of a long list from the store. The result is not cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointQuery {
    pub id1: Id,
    pub atype: AssocType,
    /// The destination ids, at most [`crate::limits::POINT_QUERY_MAX`].
    pub id2s: Vec<Id>,
}

/// A change event. Events of one shard are ordered by commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// An object was created, updated or deleted.
    Object {
        id: Id,
        version: Version,
        /// The new state. Set in the writer's changeset; `None` in the change stream, which only invalidates
        /// objects.
        new: Option<ObjectState>,
    },
    /// One association was added, overwritten or deleted.
    Edge {
        id1: Id,
        atype: AssocType,
        version: Version,
        /// The list's new length.
        count: u64,
        id2: Id,
        /// The new time and fields; `None` if it was deleted.
        new: Option<(Time, Data)>,
    },
    /// Any other change to a list. Invalidates older versions.
    List { id1: Id, atype: AssocType, version: Version },
}

impl Change {
    #[must_use]
    pub fn key(&self) -> Key {
        match self {
            Change::Object { id, .. } => Key::Object(*id),
            Change::Edge { id1, atype, .. } | Change::List { id1, atype, .. } => Key::List(*id1, *atype),
        }
    }

    /// The key's version after the change.
    #[must_use]
    pub fn version(&self) -> Version {
        match self {
            Change::Object { version, .. } | Change::Edge { version, .. } | Change::List { version, .. } => {
                *version
            }
        }
    }
}

/// A change with its position in a shard's change stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRecord {
    pub shard: u32,
    pub position: Position,
    pub change: Change,
}

/// The effects of a write. The forwarding follower applies them before it responds, so its clients read their
/// own writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changeset {
    pub result: WriteResult,
    /// The changes; empty if the write changed nothing.
    pub changes: Vec<ChangeRecord>,
    /// Whether this is the stored result of an earlier request with the same idempotency key.
    pub replayed: bool,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::edges::EdgeRef;

    #[test]
    fn messages_round_trip_through_serde() {
        let id = Id::try_from(77_u64).unwrap();
        let edges = Edges::from_sorted([EdgeRef { id2: id, time: Time::from_seconds(5), data: b"x" }]);
        let head = ListHead { version: Version(3), count: 9, edges };
        assert!(!head.is_complete());
        let state = KeyState::List(head);
        let json = serde_json::to_vec(&state).unwrap();
        assert_eq!(serde_json::from_slice::<KeyState>(&json).unwrap(), state);
        let data = Data::from(Bytes::from_static(b"abc"));
        let change = Change::Edge {
            id1: id,
            atype: AssocType(2),
            version: Version(4),
            count: 10,
            id2: id,
            new: Some((Time::from_seconds(1), data)),
        };
        let record = ChangeRecord { shard: 1, position: Position(9), change };
        let changeset =
            Changeset { result: WriteResult::AssocAdded(true), changes: vec![record], replayed: false };
        let json = serde_json::to_vec(&changeset).unwrap();
        assert_eq!(serde_json::from_slice::<Changeset>(&json).unwrap(), changeset);
    }
}
