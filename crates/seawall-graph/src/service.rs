//! The operations behind both APIs: validates writes against the schema and limits, and records them in
//! tickets.

use std::sync::Arc;

use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

use crate::call::{
    AssocType, Data, GraphError, Idempotency, Key, ObjectType, Placement, Time, Version, Write, WriteRequest,
};
use crate::follower::Follower;
use crate::leader::Upstream;
use crate::limits::{KEY_LEN_MAX, OBJECT_DATA_MAX};
use crate::message::Changeset;
use crate::metrics::Metrics;
use crate::schema::{self, AssocKind, ObjectKind, Schema};
use crate::ticket::Ticket;
use crate::time::TimeSource;
use crate::transaction::{Operation, Transaction, TransactionResult};

/// The tier whose version of a key is queried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Follower,
    Leader,
    /// The store, which is the source of truth.
    Source,
}

pub struct ServiceDeps {
    /// The entry point for reads and writes.
    pub follower: Arc<Follower>,
    pub upstream: Upstream,
    pub clock: Arc<dyn Clock>,
    pub metrics: Metrics,
}

/// The operations of the graph.
pub struct Service {
    deps: ServiceDeps,
    times: TimeSource,
}

impl Service {
    #[must_use]
    pub fn new(deps: ServiceDeps) -> Arc<Service> {
        Arc::new(Service { deps, times: TimeSource::default() })
    }

    #[must_use]
    pub fn schema(&self) -> Arc<Schema> {
        self.deps.upstream.schema()
    }

    /// Replaces the schema, unless stored data would be lost.
    ///
    /// # Errors
    /// [`GraphError::Invalid`] listing every loss; otherwise as [`Service::write`].
    pub async fn put_schema(&self, new: Schema, deadline: Deadline) -> Result<(), GraphError> {
        self.deps.upstream.put_schema(new, deadline).await
    }

    #[must_use]
    pub fn next_time(&self) -> Time {
        self.times.next(&*self.deps.clock)
    }

    /// The entry point for reads.
    #[must_use]
    pub fn follower(&self) -> &Follower {
        &self.deps.follower
    }

    /// The leader, for operations other than client reads and writes: versions, change streams and exports.
    #[must_use]
    pub fn upstream(&self) -> &Upstream {
        &self.deps.upstream
    }

    /// The `index`-th address of the leader of a release without ranges, while there is one.
    pub(crate) fn single_leader(&self, index: usize) -> Option<std::net::SocketAddr> {
        let view = self.upstream().ownership().view();
        view.members().iter().find(|member| member.is_single_leader())?.addr(index)
    }

    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.deps.clock
    }

    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.deps.metrics
    }

    /// Validates the write against the schema and limits, executes it and records it in `ticket`.
    ///
    /// # Errors
    /// Any [`GraphError`]. [`GraphError::Invalid`] means that nothing was written. After
    /// [`GraphError::OutcomeUnknown`], retry with the same idempotency key.
    pub async fn write(
        &self,
        write: Write,
        key: Option<Idempotency>,
        ticket: &mut Ticket,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        self.write_encoded(&self.schema(), write, key, ticket, deadline).await
    }

    /// [`Service::write`] for a write whose type numbers and fields were encoded with `encoded_with`. A
    /// schema change can reassign an unused number, so the write is rejected if an incompatible schema has
    /// replaced that one.
    ///
    /// # Errors
    /// As [`Service::write`].
    pub async fn write_encoded(
        &self,
        encoded_with: &Arc<Schema>,
        write: Write,
        key: Option<Idempotency>,
        ticket: &mut Ticket,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        validate(encoded_with, &write).map_err(GraphError::Invalid)?;
        let changeset =
            self.deps.follower.write_encoded(WriteRequest { write, key }, encoded_with, deadline).await?;
        ticket.record(&changeset, self.deps.clock.wall());
        Ok(changeset)
    }

    /// [`Service::write_encoded`] for a transaction.
    pub(crate) async fn transact(
        &self,
        encoded_with: &Arc<Schema>,
        transaction: Transaction,
        ticket: &mut Ticket,
        deadline: Deadline,
    ) -> Result<TransactionResult, GraphError> {
        for operation in &transaction.ops {
            let checked = match operation {
                Operation::Write(write) => validate(encoded_with, write),
                Operation::AssocAddIfAbsent(edge, _, data) => validate_assoc(encoded_with, edge.atype, data),
                _ => Ok(()),
            };
            checked.map_err(GraphError::Invalid)?;
        }

        let done = self.deps.upstream.transact(transaction, encoded_with, deadline).await?;
        self.deps.follower.apply_written(&done.changes, done.replayed);
        ticket.record_changes(&done.changes, self.deps.clock.wall());
        Ok(done)
    }

    /// Hashes a client's idempotency key (1 to [`KEY_LEN_MAX`] bytes) and its write. An association's time is
    /// not hashed, because a server-assigned time differs on each attempt.
    ///
    /// # Errors
    /// [`GraphError::Invalid`] if the key is empty or too long.
    pub fn idempotency(key: &[u8], write: &Write) -> Result<Idempotency, GraphError> {
        Service::idempotency_of(key, fingerprint(write))
    }

    pub(crate) fn idempotency_of(key: &[u8], fingerprint: u64) -> Result<Idempotency, GraphError> {
        if key.is_empty() || key.len() > KEY_LEN_MAX {
            let message = format!("an idempotency key must have 1 to {KEY_LEN_MAX} bytes, not {}", key.len());
            return Err(GraphError::Invalid(message));
        }
        Ok(Idempotency { key: xxh3_128(key).to_be_bytes(), fingerprint })
    }

    /// A key's version in one tier; `None` if that cache does not hold the key.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn version(
        &self,
        tier: Tier,
        key: Key,
        deadline: Deadline,
    ) -> Result<Option<Version>, GraphError> {
        match tier {
            Tier::Follower => Ok(self.deps.follower.cached_version(key)),
            Tier::Leader => self.deps.upstream.leader_version(key).await,
            Tier::Source => self.deps.upstream.source_version(key, deadline).await.map(Some),
        }
    }
}

/// The checks that need no store access. The leader validates an update after merging it.
fn validate(schema: &Schema, write: &Write) -> Result<(), String> {
    match write {
        Write::ObjectAdd { otype, data, .. } => {
            let kind = object_kind(schema, *otype)?;
            schema::check_required(&kind.fields, data)?;
            schema::check_size(&kind.fields, kind.data_max, data)
        }
        Write::ObjectUpdate { set, .. } => schema::check_size(&[], OBJECT_DATA_MAX as u32, set),
        Write::ObjectDelete { .. } | Write::ObjectPurge { .. } => Ok(()),
        Write::AssocAdd { atype, data, .. } => validate_assoc(schema, *atype, data),
        Write::AssocDelete { atype, .. } => assoc_kind(schema, *atype).map(|_| ()),
        Write::AssocChangeType { from, to, .. } => {
            let (from, to) = (assoc_kind(schema, *from)?, assoc_kind(schema, *to)?);
            if from.atype == to.atype {
                return Err(format!("the association already has type `{}`", from.name));
            }
            from.check_convertible(to)
        }
    }
}

fn validate_assoc(schema: &Schema, atype: AssocType, data: &Data) -> Result<(), String> {
    let kind = assoc_kind(schema, atype)?;
    schema::check_required(&kind.fields, data)?;
    schema::check_size(&kind.fields, kind.data_max, data)
}

fn object_kind(schema: &Schema, otype: ObjectType) -> Result<&ObjectKind, String> {
    schema.object_kind(otype).ok_or_else(|| format!("the schema has no object type {}", otype.0))
}

fn assoc_kind(schema: &Schema, atype: AssocType) -> Result<&AssocKind, String> {
    schema.assoc_kind(atype).ok_or_else(|| format!("the schema has no association type {}", atype.0))
}

/// Hashes a write. Must be stable across processes and releases: it is stored with the result for 24 h.
fn fingerprint(write: &Write) -> u64 {
    let data = |data: &Data| xxh3_64(data.bytes());
    let (tag, numbers) = match write {
        Write::ObjectAdd { otype, data: fields, placement } => {
            let (placement_tag, id) = match placement {
                Placement::Anywhere => (0, 0),
                Placement::Near(id) => (1, id.get()),
                Placement::Exactly(id) => (2, id.get()),
            };
            (0, [u64::from(otype.0), data(fields), placement_tag, id])
        }
        Write::ObjectUpdate { id, set, unset, if_version } => {
            let version = if_version.map_or(u64::MAX, |version| version.0);
            (1, [id.get(), data(set), xxh3_64(unset), version])
        }
        Write::ObjectDelete { id } => (2, [id.get(), 0, 0, 0]),
        Write::ObjectPurge { id } => (2, [id.get(), 1, 0, 0]),
        Write::AssocAdd { id1, atype, id2, time: _, data: fields } => {
            (3, [id1.get(), u64::from(atype.0), id2.get(), data(fields)])
        }
        Write::AssocDelete { id1, atype, id2 } => (4, [id1.get(), u64::from(atype.0), id2.get(), 0]),
        Write::AssocChangeType { id1, from, id2, to } => {
            (5, [id1.get(), u64::from(from.0), id2.get(), u64::from(to.0)])
        }
    };
    let mut hash = Xxh3::with_seed(tag);
    for number in numbers {
        hash.update(&number.to_le_bytes());
    }
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Id;

    fn id(number: u64) -> Id {
        Id::try_from(number).unwrap()
    }

    fn likes(id1: u64, time: u32, data: &[u8]) -> Write {
        let (time, data) = (Time::from_seconds(time), Data::from(data.to_vec()));
        Write::AssocAdd { id1: id(id1), atype: AssocType(5), id2: id(9), time, data }
    }

    #[test]
    fn retry_is_identified_by_key_and_fingerprint() {
        let idempotency = |key: &[u8], write: &Write| Service::idempotency(key, write).unwrap();
        let first = idempotency(b"k1", &likes(1, 10, b"x"));
        assert_eq!(idempotency(b"k1", &likes(1, 11, b"x")), first, "the time may be server-assigned");
        assert_eq!(idempotency(b"k1", &likes(1, 10, b"y")).key, first.key);
        assert_ne!(idempotency(b"k1", &likes(1, 10, b"y")).fingerprint, first.fingerprint);
        assert_ne!(idempotency(b"k1", &likes(2, 10, b"x")).fingerprint, first.fingerprint);
        assert_ne!(idempotency(b"k2", &likes(1, 10, b"x")).key, first.key);
        // The fingerprint is stored for a day, so it must not change between releases.
        assert_eq!(first.fingerprint, PINNED);
        assert!(Service::idempotency(b"", &likes(1, 10, b"x")).is_err());
        assert!(Service::idempotency(&[7; KEY_LEN_MAX + 1], &likes(1, 10, b"x")).is_err());
    }

    /// The fingerprint of `likes(1, _, b"x")`.
    const PINNED: u64 = 6_320_647_725_432_680_521;

    #[test]
    fn invalid_writes_are_rejected_with_a_message() {
        let schema = Schema::built_in();
        let error = |write: &Write| validate(&schema, write).unwrap_err();
        let empty = Data::default();
        let unknown =
            Write::ObjectAdd { otype: ObjectType(999), data: empty.clone(), placement: Placement::Anywhere };
        assert_eq!(error(&unknown), "the schema has no object type 999");
        let unknown = Write::AssocDelete { id1: id(1), atype: AssocType(999), id2: id(2) };
        assert_eq!(error(&unknown), "the schema has no association type 999");
        let friend = schema.assoc("friend").unwrap();
        let time = Time::from_seconds(1);
        let large = Data::from(vec![0; friend.data_max as usize + 1]);
        let large = Write::AssocAdd { id1: id(1), atype: friend.atype, id2: id(2), time, data: large };
        assert!(error(&large).contains("bytes"), "{}", error(&large));
        let same = Write::AssocChangeType { id1: id(1), from: friend.atype, id2: id(2), to: friend.atype };
        assert_eq!(error(&same), "the association already has type `friend`");
        let large = Data::from(vec![0; OBJECT_DATA_MAX + 1]);
        let large = Write::ObjectUpdate { id: id(1), set: large, unset: vec![], if_version: None };
        assert!(error(&large).contains("bytes"));
    }
}
