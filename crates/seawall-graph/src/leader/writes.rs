//! The leader's write path: plans a write and commits it in one batch, or in several if it spans two shards.

use std::sync::Arc;

use seawall_cluster::ownership::Term;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Mono, Outcome};
use seawall_store::ErrorClass;
use tokio::sync::{MutexGuard, oneshot};

use super::Leader;
use super::repair::RepairOnDrop;
use crate::call::{
    AssocType, Data, GraphError, Idempotency, Key, ObjectType, Placement, Version, Write, WriteRequest,
};
use crate::degradation::{CallKind, CallPermit};
use crate::id::{Id, LogicalShard};
use crate::limits::UPDATE_ATTEMPTS_MAX;
use crate::message::{Changeset, FillRequest, KeyState, ObjectState};
use crate::schema::{check_required, check_size, merge, raw_fields};
use crate::storage::{PlannedWrite, ShardError, StorageError, WriteError};

/// Maximum random ids tried for a new object. Each object in the logical shard adds a collision chance of 1
/// in 2^47, so two collisions in a row indicate a bug.
const ID_ATTEMPTS_MAX: u32 = 4;
/// Maximum random shards tried for a new object while some are read-only.
const SHARD_ATTEMPTS_MAX: u32 = 32;
/// Maximum concurrent cross-shard writes: the capacity of the store's queue. Further ones are rejected as
/// overloaded.
pub(super) const CROSS_SHARD_MAX: usize = 4096;
/// Retry delay after a shard rejects a write.
const WRITE_RETRY_MS: u64 = 1000;

struct Update {
    id: Id,
    set: Data,
    unset: Vec<u8>,
    if_version: Option<Version>,
}

impl Leader {
    pub(super) async fn execute(
        self: &Arc<Leader>,
        term: &Arc<Term>,
        request: WriteRequest,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let WriteRequest { write, key } = request;
        if self.needs_transaction(&write, deadline).await? {
            return Box::pin(self.write_as_transaction(term, write, key, deadline)).await;
        }

        let planned = match write {
            Write::ObjectAdd { otype, data, placement } => {
                return self.add(term, otype, &data, placement, key, deadline).await;
            }
            Write::ObjectUpdate { id, set, unset, if_version } => {
                let update = Update { id, set, unset, if_version };
                return self.update(term, &update, key, deadline).await;
            }
            Write::ObjectPurge { .. } => unreachable!("it needs a transaction"),
            Write::ObjectDelete { id } => PlannedWrite::ObjectDelete { id },
            Write::AssocAdd { id1, atype, id2, time, data } => {
                PlannedWrite::AssocAdd { id1, atype, id2, time, data, inverse: self.inverse(atype)? }
            }
            Write::AssocDelete { id1, atype, id2 } => {
                PlannedWrite::AssocDelete { id1, atype, id2, inverse: self.inverse(atype)? }
            }
            Write::AssocChangeType { id1, from, id2, to } => {
                let (inverse_from, inverse_to) = (self.inverse(from)?, self.inverse(to)?);
                PlannedWrite::AssocChangeType { id1, from, id2, to, inverse_from, inverse_to }
            }
        };
        match self.storage.pair(&planned) {
            None => self.commit(term, &planned, key, deadline).await,
            Some(_) => self.commit_cross_shard(term.clone(), planned, key, deadline).await,
        }
    }

    /// Whether the write may also change a unique index, or adds a job.
    async fn needs_transaction(&self, write: &Write, deadline: Deadline) -> Result<bool, GraphError> {
        let otype = match write {
            Write::ObjectPurge { .. } => return Ok(true),
            _ if !self.schema.load().schema.has_unique_fields() => return Ok(false),
            Write::ObjectAdd { otype, .. } => *otype,
            Write::ObjectUpdate { id, .. } | Write::ObjectDelete { id } => {
                // A type never changes, but an object that seems absent may be created at any moment.
                let state = Box::pin(self.read_object(*id, false, deadline)).await?;
                let Some((otype, _)) = state.object else { return Ok(true) };
                otype
            }
            _ => return Ok(false),
        };

        let is_written = |field: u8| match write {
            Write::ObjectUpdate { set, unset, .. } => {
                unset.contains(&field) || raw_fields(set.bytes()).any(|(number, _)| number == field)
            }
            _ => true,
        };
        let current = self.schema.load();
        let fields = current.schema.object_kind(otype).map_or(&[][..], |kind| &kind.fields);
        Ok(fields.iter().any(|field| field.unique && is_written(field.number)))
    }

    /// Commits in a separate task, so that cancelling the caller cannot abandon a multi-step write halfway.
    async fn commit_cross_shard(
        self: &Arc<Leader>,
        term: Arc<Term>,
        planned: PlannedWrite,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let permit = self.cross_shard_permits.clone().try_acquire_owned().map_err(|_| GraphError::Busy)?;
        let (sender, receiver) = oneshot::channel();
        let leader = self.clone();
        let committing = async move {
            let mut repair = RepairOnDrop(Some(&leader));
            let result = leader.commit(&term, &planned, key, deadline).await;
            if result.is_ok() {
                repair.0 = None;
            }
            drop(permit);
            // The caller may have been cancelled.
            drop(sender.send(result));
        };
        self.tasks.connection("graph-write", seawall_net::trace::inherit(committing));
        // The task panicked, so the outcome is unknown.
        receiver.await.unwrap_or(Err(GraphError::OutcomeUnknown))
    }

    fn inverse(&self, atype: AssocType) -> Result<Option<AssocType>, GraphError> {
        let current = self.schema.load();
        match current.schema.assoc_kind(atype) {
            Some(_) => Ok(current.schema.inverse(atype)),
            None => Err(GraphError::Invalid(format!("the schema has no association type {}", atype.0))),
        }
    }

    async fn add(
        &self,
        term: &Term,
        otype: ObjectType,
        data: &Data,
        placement: Placement,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let shard = match placement {
            Placement::Exactly(id) => {
                let planned = PlannedWrite::ObjectAdd { id, otype, data: data.clone() };
                return self.commit(term, &planned, key, deadline).await;
            }
            Placement::Near(id) => id.shard(),
            Placement::Anywhere => unreachable!("routing has chosen the shard"),
        };
        let mut result = Err(GraphError::Busy);
        for _ in 0..ID_ATTEMPTS_MAX {
            let id = Id::random(shard, &mut self.rng());
            let planned = PlannedWrite::ObjectAdd { id, otype, data: data.clone() };
            result = self.commit(term, &planned, key, deadline).await;
            if !matches!(result, Err(GraphError::IdUsed(_))) {
                break;
            }
        }
        result
    }

    /// A random logical shard, preferably on a writable database.
    pub(super) fn random_shard(&self) -> LogicalShard {
        let random = || LogicalShard(self.rng().next_u64() as u16);
        let is_writable = |shard: &LogicalShard| {
            let database = self.storage.shard_of(Id::new(*shard, 1));
            self.degradation.check_writable(database, self.clock.now()).is_ok()
        };
        (1..SHARD_ATTEMPTS_MAX).map(|_| random()).find(is_writable).unwrap_or_else(random)
    }

    async fn update(
        &self,
        term: &Term,
        update: &Update,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let id = update.id;
        let _guard = self.locks.lock(&id, &*self.clock, deadline).await?;
        // Try the cached state first. If it proves outdated or implies an error, use a critical read.
        let mut critical = false;
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let state = self.read_object(id, critical, deadline).await?;
            let planned = match self.plan_update(update, &state)? {
                Some(planned) => planned,
                None if !critical => {
                    critical = true;
                    continue;
                }
                None if key.is_some() => idempotency_probe(update, &state),
                None if state.object.is_none() => return Err(GraphError::NoObject(id)),
                None => return Err(GraphError::VersionConflict { id, current: state.version }),
            };
            match self.commit(term, &planned, key, deadline).await {
                Err(GraphError::VersionConflict { .. }) if update.if_version.is_none() => critical = true,
                Err(GraphError::NoObject(_) | GraphError::WrongType(_)) if !critical => critical = true,
                result => return result,
            }
        }
        Err(GraphError::Busy)
    }

    /// Reads the object's state, from the store if `critical`.
    async fn read_object(
        &self,
        id: Id,
        critical: bool,
        deadline: Deadline,
    ) -> Result<ObjectState, GraphError> {
        let fill = FillRequest { key: Key::Object(id), edges: 0, min_version: Version(0), critical };
        let response = self.fill(fill, deadline).await?;
        match response.state {
            KeyState::Object(_) if response.is_stale => {
                let shard = self.storage.shard_of(id);
                Err(GraphError::ReadOnly { shard, retry_ms: WRITE_RETRY_MS })
            }
            KeyState::Object(state) => Ok(state),
            KeyState::List(_) => Err(GraphError::Internal("an object fill returned a list".to_owned())),
        }
    }

    /// Plans the replacement with the merged fields; `None` if the object is absent or fails `if_version`.
    fn plan_update(&self, update: &Update, state: &ObjectState) -> Result<Option<PlannedWrite>, GraphError> {
        let Some((otype, old)) = &state.object else { return Ok(None) };
        if update.if_version.is_some_and(|expected| expected != state.version) {
            return Ok(None);
        }
        let data = merge(old, &update.set, &update.unset);
        let current = self.schema.load();
        let Some(kind) = current.schema.object_kind(*otype) else {
            return Err(GraphError::Invalid(format!("the schema has no object type {}", otype.0)));
        };
        check_required(&kind.fields, &data).map_err(GraphError::Invalid)?;
        check_size(&kind.fields, kind.data_max, &data).map_err(GraphError::Invalid)?;
        let if_version = Some(state.version);
        Ok(Some(PlannedWrite::ObjectReplace { id: update.id, otype: *otype, data, if_version }))
    }

    /// Commits the write and applies its changeset to the cache before returning.
    pub(super) async fn commit(
        &self,
        term: &Term,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let _guard = self.lock_pair(planned, deadline).await?;
        let now = self.clock.now();
        let (first, second) = self.storage.shards_of(planned);
        let permits = self.admit(first, second, now)?;
        let written = self.storage.write(term, planned, key, deadline).await;
        let end = self.clock.now();
        self.metrics.store_write_seconds.observe(end.since(now).as_secs_f64());
        report_outcome(permits, written.as_ref().err());
        let changeset = written.map_err(|failed| self.handle_failure(term, planned.id(), failed))?;
        self.apply_to_cache(&changeset);
        Ok(changeset)
    }

    /// Takes the pair lock if the write spans two shards.
    async fn lock_pair(
        &self,
        planned: &PlannedWrite,
        deadline: Deadline,
    ) -> Result<Option<MutexGuard<'_, ()>>, GraphError> {
        match self.storage.pair(planned) {
            Some(pair) => self.locks.lock(&pair, &*self.clock, deadline).await.map(Some),
            None => Ok(None),
        }
    }

    /// Gets write permits from the breakers of one or both shards.
    pub(super) fn admit(
        &self,
        first: u32,
        second: Option<u32>,
        now: Mono,
    ) -> Result<Vec<(u32, CallPermit<'_>)>, GraphError> {
        let mut permits = Vec::with_capacity(2);
        let both = || std::iter::once(first).chain(second);
        for shard in both() {
            self.degradation.check_writable(shard, now)?;
            // Before the breaker, because the store has not failed.
            if self.storage.set.get(shard).holds_writes() {
                return Err(GraphError::Held { shard, retry_ms: WRITE_RETRY_MS });
            }
        }
        for shard in both() {
            permits.push((shard, self.degradation.admit(shard, CallKind::Write, now)?));
        }
        Ok(permits)
    }

    pub(super) fn apply_to_cache(&self, changeset: &Changeset) {
        for record in &changeset.changes {
            self.cache.apply(&record.change);
        }
    }

    /// Maps a failed write to the caller's error. Being fenced ends the terms.
    pub(super) fn handle_failure(&self, term: &Term, id: Id, failed: ShardError) -> GraphError {
        let ShardError { shard, error } = failed;
        match error {
            WriteError::NoObject => GraphError::NoObject(id),
            WriteError::Purged(id) => GraphError::NoObject(id),
            WriteError::WrongType => GraphError::WrongType(id),
            WriteError::VersionConflict { current } => GraphError::VersionConflict { id, current },
            WriteError::IdUsed => GraphError::IdUsed(id),
            WriteError::Store(StorageError::KeyReused) => GraphError::KeyReused,
            WriteError::Store(StorageError::Fenced) => {
                if !term.has_ended() {
                    tracing::warn!(shard, "write fenced by another leader or a schema change");
                    self.end_terms();
                }
                GraphError::Standby
            }
            // Clients wait for the next term, which begins in a moment.
            WriteError::Store(StorageError::Busy | StorageError::ReadOnly | StorageError::Unavailable(_))
                if self.storage.set.outdated().is_some() =>
            {
                GraphError::Standby
            }
            error => write_error(shard, error),
        }
    }
}

/// A replacement that always conflicts, because no object has version 0. It probes the
/// idempotency key: if the store knows the key, it returns the original result.
fn idempotency_probe(update: &Update, state: &ObjectState) -> PlannedWrite {
    let otype = state.object.as_ref().map_or(ObjectType(0), |(otype, _)| *otype);
    let if_version = Some(Version(0));
    PlannedWrite::ObjectReplace { id: update.id, otype, data: Data::default(), if_version }
}

/// Maps a shard's write failure to the caller's error.
pub(super) fn write_error(shard: u32, error: impl Into<WriteError>) -> GraphError {
    let error: WriteError = error.into();
    match error {
        WriteError::TooLarge => GraphError::Invalid(error.to_string()),
        WriteError::Store(StorageError::Timeout) => GraphError::DeadlineExceeded,
        // A caller that writes under a term has handled it.
        WriteError::Store(StorageError::Fenced) => {
            GraphError::Internal("fenced by a newer leader".to_owned())
        }
        WriteError::Store(error) => store_error(shard, &error),
        error => GraphError::Internal(error.to_string()),
    }
}

fn store_error(shard: u32, error: &StorageError) -> GraphError {
    match error.class() {
        ErrorClass::Overloaded => GraphError::Busy,
        ErrorClass::ReadOnly => GraphError::ReadOnly { shard, retry_ms: WRITE_RETRY_MS },
        ErrorClass::Unavailable => {
            tracing::debug!(shard, reason = error.to_string(), "store read failed");
            GraphError::Unavailable { shard, retry_ms: WRITE_RETRY_MS }
        }
        ErrorClass::OutcomeUnknown => GraphError::OutcomeUnknown,
        ErrorClass::Internal => GraphError::Internal(error.to_string()),
    }
}

/// Reports a write's outcome to the breakers. A failure counts only against the shard that failed.
pub(super) fn report_outcome(permits: Vec<(u32, CallPermit<'_>)>, failed: Option<&ShardError>) {
    for (shard, permit) in permits {
        permit.report(match failed {
            None => Outcome::Success,
            Some(failed) if failed.shard == shard => outcome(&failed.error),
            Some(_) => Outcome::Abandoned,
        });
    }
}

/// Classifies a failed write for the breaker.
fn outcome(error: &WriteError) -> Outcome {
    let WriteError::Store(error) = error else { return Outcome::Success };
    match error {
        StorageError::KeyReused => Outcome::Success,
        // The shard is healthy, but another leader owns it.
        StorageError::Fenced => Outcome::Abandoned,
        // A caller with a short deadline must not open the breaker for all callers.
        StorageError::Timeout => Outcome::Abandoned,
        StorageError::Busy => Outcome::Overloaded,
        _ => Outcome::Failed,
    }
}
