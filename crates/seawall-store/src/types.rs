//! The store's request and response types. A write is data, never a closure, so it can be queued, grouped,
//! sent to another engine and retried.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits;
use crate::value::{Rows, Value};

/// A statement. Kept as a constant beside the code that owns the table; `name` appears in errors and
/// logs, `text` is written in the portable subset with `$1..$n` placeholders.
#[derive(Debug)]
pub struct Sql {
    /// The name used in errors and logs.
    pub name: &'static str,
    /// One statement. The same placeholder may appear more than once.
    pub text: &'static str,
}

/// The row count that a statement must affect, so that its WHERE clause can act as a precondition for the
/// batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    /// Any number.
    Any,
    /// Exactly this many rows: returned, if the statement returns rows, otherwise changed. A mismatch rolls
    /// back the whole batch with [`RejectReason::Conflict`].
    Rows(u64),
}

/// One statement of a batch with its arguments.
#[derive(Debug, Clone)]
pub struct Op {
    /// The statement.
    pub sql: &'static Sql,
    /// `$1..$n`, in order.
    pub args: Vec<Value>,
    /// The required row count.
    pub expect: Expect,
}

impl Op {
    /// A statement that may affect any number of rows.
    #[must_use]
    pub fn any(sql: &'static Sql, args: Vec<Value>) -> Op {
        Op { sql, args, expect: Expect::Any }
    }

    /// A statement that must affect exactly one row, or the batch conflicts.
    #[must_use]
    pub fn one(sql: &'static Sql, args: Vec<Value>) -> Op {
        Op { sql, args, expect: Expect::Rows(1) }
    }
}

/// Makes retries safe: a batch whose key was already committed returns the original result. Keys are kept for
/// [`limits::IDEMPOTENCY_KEPT`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The shard-key hash that routes the request, so that a retry reaches the same shard.
    pub hk: i64,
    /// The caller's key.
    pub key: [u8; 16],
    /// A hash of the request. The same key with a different fingerprint is rejected with
    /// [`RejectReason::KeyReused`].
    pub fingerprint: u64,
}

impl IdempotencyKey {
    /// Reads when the batch with an `hk` and a `key` was committed, in milliseconds since 1970. No row if it was not.
    pub const COMMITTED_AT: Sql = Sql {
        name: "find when a key was committed",
        text: "SELECT at FROM sw_idem WHERE hk = $1 AND key = $2",
    };
}

/// A fencing token: the batch commits only while `scope` is held at `epoch`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerEpoch {
    /// The owned resource, such as a guild or a range of the graph.
    pub scope: String,
    /// The epoch the owner claimed it with.
    pub epoch: Epoch,
}

/// A change event, delivered to the shard's followers in commit order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The kind of change.
    pub topic: String,
    /// The key of the changed item.
    pub key: Vec<u8>,
    /// The payload, in a format defined by the topic.
    pub body: Vec<u8>,
    /// Index of a statement in the batch whose first returned row is appended to the body, as 8-byte
    /// little-endian integers. This lets an event carry a count or version that only the database knows, in
    /// commit order. Nothing is appended if the statement returns no row.
    pub numbers: Option<usize>,
}

/// Statements that commit atomically on one shard.
#[derive(Debug, Clone)]
pub struct Batch {
    /// Any shard-key hash of the shard; usually that of the rows written.
    pub hk: i64,
    /// The idempotency key. A batch without one must not be retried after [`WriteOutcome::Unknown`], unless
    /// it is idempotent by itself.
    pub key: Option<IdempotencyKey>,
    /// The owner's epoch, where the data has an owner.
    pub owned: Option<OwnerEpoch>,
    /// The statements, in order. At most [`limits::BATCH_OPS_MAX`].
    pub ops: Vec<Op>,
    /// The events to publish on the change stream. At most [`limits::BATCH_EVENTS_MAX`].
    pub tell: Vec<Event>,
}

impl Batch {
    /// Creates a batch without an idempotency key, an owner or events.
    #[must_use]
    pub fn new(hk: i64, ops: Vec<Op>) -> Batch {
        Batch { hk, key: None, owned: None, ops, tell: Vec::new() }
    }

    /// Bytes of arguments and events, as the limits count them.
    #[must_use]
    pub fn size(&self) -> usize {
        let args = self.ops.iter().flat_map(|op| &op.args).map(Value::size).sum::<usize>();
        args + self.tell.iter().map(Event::size).sum::<usize>()
    }

    /// Whether the batch exceeds any limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.ops.len() > limits::BATCH_OPS_MAX
            || self.tell.len() > limits::BATCH_EVENTS_MAX
            || self.tell.iter().any(|e| e.size() > limits::EVENT_BYTES_MAX)
            || self.size() > limits::BATCH_BYTES_MAX
    }
}

impl Event {
    /// Creates an event without `numbers`.
    #[must_use]
    pub fn new(topic: &str, key: &[u8], body: Vec<u8>) -> Event {
        Event { topic: topic.to_owned(), key: key.to_vec(), body, numbers: None }
    }

    /// Bytes of topic, key and body.
    #[must_use]
    pub fn size(&self) -> usize {
        self.topic.len() + self.key.len() + self.body.len()
    }
}

/// A position in a shard's commit order. Each event has its own, so a reader can resume between two events of
/// one batch. A batch's position is that of its last event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Position(pub u64);

impl Position {
    /// Converts to a BIGINT, saturating. No shard reaches the maximum, but a caller-supplied value may.
    pub(crate) fn to_sql(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }
}

/// A writer's ownership term. Epochs only increase, and writers with an older one are fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Converts to a BIGINT, saturating.
    pub(crate) fn to_sql(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }
}

/// What a fence applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The whole shard: decides which database is authoritative (failover, split, move).
    Shard,
    /// One owned resource: decides which process owns a guild or a range of the graph.
    Owner(String),
}

/// The outcome of writing a batch.
#[derive(Debug, Clone, PartialEq)]
#[must_use = "a write that is not known to be committed must not be acknowledged"]
pub enum WriteOutcome {
    /// Durable, along with everything committed before it.
    Committed {
        /// The batch's position in commit order.
        at: Position,
        /// What each statement returned, in order; empty for one that returns no rows.
        rows: Vec<Rows>,
        /// True if an earlier attempt with the same key committed; `at` and `rows` are from that attempt.
        again: bool,
    },
    /// This attempt did not commit and never will. That says nothing about an earlier
    /// [`WriteOutcome::Unknown`] attempt, except for [`RejectReason::KeyReused`] and, for a batch that can
    /// succeed only once, [`RejectReason::Conflict`]: both reflect durable state.
    Rejected(RejectReason),
    /// The batch may have committed: the disk failed during the commit, the transaction did not finish in
    /// time, or no standby has it yet. Resolve it by writing again with the same key.
    Unknown,
}

/// Why a batch was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RejectReason {
    /// A statement violated its row count expectation or a uniqueness constraint.
    #[error("statement {op} conflicts with the current state")]
    Conflict {
        /// Index of the statement, from 0.
        op: usize,
    },
    /// The idempotency key belongs to a different request.
    #[error("the idempotency key was used before, for another request")]
    KeyReused,
    /// A writer with a higher epoch has taken over.
    #[error("fenced: epoch {} is current", current.0)]
    Fenced {
        /// The current epoch; 0 if the scope has never been claimed.
        current: Epoch,
    },
    /// The engine currently accepts no writes: the disk is full or read-only, or the server is unreachable.
    #[error("the shard is not accepting writes")]
    ReadOnly,
    /// The queue was full, or the deadline passed before the batch was started.
    #[error("the shard is busy")]
    Busy,
    /// The batch exceeds one of the [`limits`].
    #[error("the batch exceeds the shard's size limits")]
    TooLarge,
    /// The batch is invalid: a bad statement, bad arguments, or another shard's key.
    #[error("{0}")]
    Invalid(String),
}

/// How stale a read may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Everything committed before the read began.
    Primary,
    /// At least everything up to a position: a caller reads its own writes.
    AtLeast(Position),
    /// At most this far behind.
    Within(Duration),
    /// Any staleness; served by the nearest replica.
    Any,
}

impl Freshness {
    /// The minimum position that the result must reflect, wherever it is read.
    pub(crate) fn at_least(self) -> Position {
        match self {
            Freshness::AtLeast(position) => position,
            Freshness::Primary | Freshness::Within(_) | Freshness::Any => Position(0),
        }
    }
}

/// A read's result and the position it was read at.
#[derive(Debug, Clone, PartialEq)]
pub struct ReadResponse<T> {
    /// The result.
    pub rows: T,
    /// The result reflects every commit up to this position.
    pub at: Position,
}

#[doc(hidden)]
#[deprecated = "use `IdempotencyKey`"]
pub type Idem = IdempotencyKey;

#[doc(hidden)]
#[deprecated = "use `OwnerEpoch`"]
pub type Owned = OwnerEpoch;

#[doc(hidden)]
#[deprecated = "use `WriteOutcome`"]
pub use self::WriteOutcome as Written;

#[doc(hidden)]
#[deprecated = "use `RejectReason`"]
pub use self::RejectReason as Why;

#[doc(hidden)]
#[deprecated = "use `ReadResponse`"]
pub type Fresh<T> = ReadResponse<T>;
