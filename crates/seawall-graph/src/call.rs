//! The graph's data model, write operations and errors, with schema names already resolved to numbers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::id::Id;
pub use crate::time::Time;

/// The schema's number for an object type (TAO's `otype`). Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ObjectType(pub u16);

/// The schema's number for an association type (TAO's `atype`). Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AssocType(pub u16);

/// The version of an object or association list. Each change adds one; 0 means it never existed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub u64);

/// Field values in the encoding of [`crate::schema`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Data(Bytes);

/// A typed node of the graph.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub id: Id,
    pub otype: ObjectType,
    /// The number of changes so far.
    pub version: Version,
    pub data: Data,
}

/// An association as an element of its list, which implies `id1` and the type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edge {
    pub id2: Id,
    /// The list's sort key.
    pub time: Time,
    pub data: Data,
}

/// The unit of caching, versioning and invalidation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Key {
    Object(Id),
    /// An association list: all associations of one type from one id.
    List(Id, AssocType),
}

/// How the id, and so the shard, of a new object is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// In a random shard.
    Anywhere,
    /// In the same logical shard as this id, so related data is read together.
    Near(Id),
    /// With exactly this id, as in an import. Rejected if the id was ever used in this graph.
    Exactly(Id),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    ObjectAdd {
        otype: ObjectType,
        data: Data,
        placement: Placement,
    },
    ObjectUpdate {
        id: Id,
        set: Data,
        /// Numbers of the fields to remove.
        unset: Vec<u8>,
        /// Update only if the object has this version.
        if_version: Option<Version>,
    },
    /// Deletes an object. As in TAO, its associations remain and dangle.
    ObjectDelete {
        id: Id,
    },
    /// Adds or overwrites an association, and its inverse if the schema defines one.
    AssocAdd {
        id1: Id,
        atype: AssocType,
        id2: Id,
        /// The sort key in both lists.
        time: Time,
        /// The encoded fields, stored in both directions.
        data: Data,
    },
    /// Deletes an association and its inverse.
    AssocDelete {
        id1: Id,
        atype: AssocType,
        id2: Id,
    },
    /// Changes the type of an association and of its inverse. Overwrites an existing association of the new
    /// type.
    AssocChangeType {
        id1: Id,
        from: AssocType,
        id2: Id,
        to: AssocType,
    },
    /// Deletes an object, if it exists, and then its associations in the background.
    ObjectPurge {
        id: Id,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteResult {
    /// The new object's id.
    ObjectAdded(Id),
    /// The object's new version.
    ObjectUpdated(Version),
    /// Whether the object existed.
    ObjectDeleted(bool),
    /// `true` if the association is new, `false` if it overwrote one.
    AssocAdded(bool),
    /// Whether the association existed.
    AssocDeleted(bool),
    /// Whether the association existed.
    AssocChanged(bool),
}

/// Makes a write safe to retry for 24 h: a request with the same key gets the original result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// Hash of the client's idempotency key.
    pub key: [u8; 16],
    /// Hash of the write, to detect reuse of the key for a different request.
    pub fingerprint: u64,
}

/// A write as the follower sends it to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRequest {
    pub write: Write,
    pub key: Option<Idempotency>,
}

/// Why a request failed. Shared by the RESP and HTTP APIs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GraphError {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no object {0}")]
    NoObject(Id),
    /// The object's type differs from the one that the fields or the caller assume.
    #[error("object {0} has a different type")]
    WrongType(Id),
    #[error("object {id} has version {}", current.0)]
    VersionConflict { id: Id, current: Version },
    #[error("the id {0} was used before")]
    IdUsed(Id),
    #[error("the idempotency key was already used for a different request")]
    KeyReused,
    /// The shard is rejecting writes, for example at degradation level 3 or with a full disk.
    #[error("shard {shard} is temporarily read-only")]
    ReadOnly {
        shard: u32,
        /// Suggested delay before a retry, in milliseconds.
        retry_ms: u64,
    },
    /// Neither the cache nor the shard can serve the read.
    #[error("shard {shard} is temporarily unavailable")]
    Unavailable {
        shard: u32,
        /// Suggested delay before a retry, in milliseconds.
        retry_ms: u64,
    },
    #[error("the server is overloaded")]
    Busy,
    /// The caller's deadline passed. If the request was a write, it was not started.
    #[error("deadline exceeded before the request completed")]
    DeadlineExceeded,
    /// The write may have been committed. Retrying with the same idempotency key resolves it.
    #[error("the outcome of the write is unknown; retry with the same idempotency key")]
    OutcomeUnknown,
    /// This process reached no leader in time, or cannot confirm that its cache is current. Nothing was written.
    #[error("this process cannot reach a leader or the store; try another one")]
    Standby,
    /// The storage engine failed, or an internal invariant was violated.
    #[error("the store failed: {0}")]
    Internal(String),
    /// A region is beyond the lag bound.
    #[error("writes to shard {shard} are held until another region has caught up")]
    Held { shard: u32, retry_ms: u64 },
    /// Another object has this value of a unique field.
    #[error("object {holder} already has this `{field}`")]
    Taken { field: String, holder: Id },
    /// A look-up found nothing, but not all objects are indexed.
    #[error("the index of `{0}` is incomplete; see `seawall graph schema indexes`")]
    IndexIncomplete(String),
    #[error("the field `{field}` of object {id} is {current}, so the sum would be out of range")]
    OutOfRange { id: Id, field: String, current: i64 },
    #[error("object {0} has changed since WATCH")]
    WatchFailed(Id),
    #[error("this request needs every graph process to be upgraded, but one is older")]
    Upgrading,
}

impl Key {
    /// The object's id, or the list's `id1`.
    #[must_use]
    pub fn id(self) -> Id {
        match self {
            Key::Object(id) | Key::List(id, _) => id,
        }
    }

    /// A hash that is stable across processes and releases, because tickets contain it.
    #[must_use]
    pub fn hash(self) -> u64 {
        let mut bytes = [0; 10];
        bytes[..8].copy_from_slice(&self.id().get().to_le_bytes());
        match self {
            Key::Object(_) => xxh3_64(&bytes[..8]),
            Key::List(_, atype) => {
                bytes[8..].copy_from_slice(&atype.0.to_le_bytes());
                xxh3_64(&bytes)
            }
        }
    }
}

impl Version {
    #[must_use]
    pub fn next(self) -> Version {
        Version(self.0 + 1)
    }
}

impl Data {
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl From<Vec<u8>> for Data {
    fn from(bytes: Vec<u8>) -> Data {
        Data(bytes.into())
    }
}

impl From<Bytes> for Data {
    fn from(bytes: Bytes) -> Data {
        Data(bytes)
    }
}
