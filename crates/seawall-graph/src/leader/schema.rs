//! Loads and changes the schema, which is stored on shard 0. Any process may change it. The others learn of a new
//! revision from the change stream, or from the first message of a process that has it.
//!
//! A change may drop or redefine a type only if no row has it, and no write may add one meanwhile. So it locks the
//! stored schema, fences every leader, scans, and then replaces or unlocks the schema. A term reads the schema after
//! its claim and waits while it is locked. Each term is therefore either fenced or knows the result.
//! A change to the unique fields does the same, so that no write can miss an index.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::deadline::Deadline;
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use super::Leader;
use super::writes::write_error;
use crate::call::GraphError;
use crate::peer::Request;
use crate::schema::{Schema, TypesInUse};
use crate::storage::{IndexState, Storage, StorageError, StoredSchema};
use crate::unique::IndexId;

/// How long a term waits for a locked schema before it unlocks it, which makes the change start again or fail.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(20);

pub(super) struct CurrentSchema {
    /// Its revision in the store; 0 if it is not stored yet.
    pub(super) revision: u64,
    pub(super) schema: Arc<Schema>,
}

/// Why no schema can be chosen at startup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaError {
    #[error("cannot read the schema from the store")]
    Store(#[source] StorageError),
    /// The stored schema does not parse; a newer version probably wrote it.
    #[error("cannot parse the stored schema ({0}); was it written by a newer version?")]
    Stored(String),
    #[error(
        "the schema file would lose stored data ({0}); revert it, or set graph.schema = \"\" to use \
             the stored schema"
    )]
    Losses(String),
}

async fn stored(storage: &Storage) -> Result<Option<(StoredSchema, Schema)>, SchemaError> {
    let Some(stored) = storage.schema().await.map_err(SchemaError::Store)? else { return Ok(None) };
    let schema = Schema::parse(&stored.text).map_err(|errors| SchemaError::Stored(errors.join("; ")))?;
    Ok(Some((stored, schema)))
}

/// What stored data would be lost or misread if `new` followed `old`. If the store cannot say which types are in use,
/// all of them count.
async fn losses(storage: &Storage, new: &Schema, old: &Schema) -> Vec<String> {
    let mut losses = new.losses(old);
    if losses.is_empty() {
        return losses;
    }
    match storage.types_in_use().await {
        Ok(in_use) => new.losses_of_stored(old, &in_use),
        Err(error) => {
            losses
                .push(format!("every type counts as used, because the scan for stored data failed: {error}"));
            losses
        }
    }
}

/// Chooses the schema at startup: the file's, which must lose no data, else the stored one, else the built-in
/// one.
pub(crate) async fn choose(storage: &Storage, file: Option<Schema>) -> Result<Schema, SchemaError> {
    match (stored(storage).await?, file) {
        (Some((_, old)), Some(new)) => {
            let losses = losses(storage, &new, &old).await;
            if losses.is_empty() { Ok(new) } else { Err(SchemaError::Losses(losses.join("; "))) }
        }
        (Some((_, old)), None) => Ok(old),
        (None, Some(new)) => Ok(new),
        (None, None) => Ok(Schema::built_in()),
    }
}

impl Leader {
    pub(super) fn schema_revision(&self) -> u64 {
        self.schema.load().revision
    }

    /// Adopts the stored schema, and returns it.
    pub(super) async fn load_schema(&self) -> Result<Option<StoredSchema>, GraphError> {
        let (stored, schema) = match stored(&self.storage).await {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(None),
            Err(SchemaError::Store(error)) => return Err(self.read_error(0, &error)),
            Err(error) => return Err(GraphError::Internal(error.to_string())),
        };
        self.adopt_schema(stored.revision, &Arc::new(schema));
        Ok(Some(stored))
    }

    fn adopt_schema(&self, revision: u64, schema: &Arc<Schema>) {
        self.schema.rcu(|current| {
            if current.revision >= revision {
                return current.clone();
            }
            Arc::new(CurrentSchema { revision, schema: schema.clone() })
        });
        self.schema_changed.notify_one();
    }

    /// Loads the schema if this process is behind `revision`, once for all concurrent callers.
    pub(super) async fn sync_schema(&self, revision: u64) -> Result<(), GraphError> {
        if self.schema_revision() < revision {
            let _guard = self.schema_loading.lock().await;
            if self.schema_revision() < revision {
                Box::pin(self.load_schema()).await?;
            }
        }
        Ok(())
    }

    /// Loads the schema once no change is in progress.
    pub(super) async fn await_schema(&self) -> Result<(), GraphError> {
        let deadline = Deadline::after(self.clock.now(), LOCK_WAIT_MAX);
        while let Some(locked) = self.load_schema().await?.filter(|stored| stored.is_locked) {
            if deadline.is_past(self.clock.now()) {
                self.unlock_schema(locked).await?;
            }
            sleep(LOCK_POLL).await;
        }
        Ok(())
    }

    async fn unlock_schema(&self, locked: StoredSchema) -> Result<bool, GraphError> {
        let unlocked = StoredSchema { revision: locked.revision + 1, is_locked: false, ..locked };
        self.store_schema(&unlocked, Deadline::after(self.clock.now(), LOCK_WAIT_MAX)).await
    }

    async fn store_schema(&self, schema: &StoredSchema, deadline: Deadline) -> Result<bool, GraphError> {
        self.storage.put_schema(schema, deadline).await.map_err(|error| write_error(0, error))
    }

    pub(super) async fn schema_losses(&self, new: &Schema) -> Result<Vec<String>, GraphError> {
        self.load_schema().await?;
        Ok(losses(&self.storage, new, &self.schema.load_full().schema).await)
    }

    /// Any reader may call this, so it allows only one scan at a time.
    pub(super) async fn types_in_use(&self, deadline: Deadline) -> Result<TypesInUse, GraphError> {
        let _guard = self.lock_scans(deadline).await?;
        self.storage.types_in_use().await.map_err(|error| write_error(0, error))
    }

    async fn lock_scans(&self, deadline: Deadline) -> Result<MutexGuard<'_, ()>, GraphError> {
        let locking = timeout(deadline.remaining(self.clock.now()), self.schema_lock.lock());
        locking.await.map_err(|_| GraphError::DeadlineExceeded)
    }

    /// At startup, stores `chosen` if it comes from a file or if the store has none.
    pub(crate) async fn reconcile_schema(
        &self,
        chosen: Schema,
        is_from_file: bool,
    ) -> Result<(), GraphError> {
        let (chosen, deadline) = (Arc::new(chosen), Deadline::after(self.clock.now(), LOCK_WAIT_MAX));
        while (is_from_file || self.load_schema().await?.is_none())
            && !self.try_change(&chosen, deadline).await?
        {}
        Ok(())
    }

    pub(super) async fn put_schema(&self, new: Schema, deadline: Deadline) -> Result<(), GraphError> {
        // An earlier release could not parse it.
        if new.has_unique_fields() || new.has_id_fields() {
            self.require_upgraded_members()?;
        }

        let (new, _guard) = (Arc::new(new), self.lock_scans(deadline).await?);
        // Past the deadline the store rejects the attempt.
        while !self.try_change(&new, deadline).await? {}
        // So that a client can use it on any leader at once. One that is not reached has the change stream.
        drop(timeout(deadline.remaining(self.clock.now()), self.broadcast(Request::Ping)).await);
        Ok(())
    }

    /// Returns `false` if another process changed the stored schema meanwhile.
    async fn try_change(&self, new: &Arc<Schema>, deadline: Deadline) -> Result<bool, GraphError> {
        self.load_schema().await?;
        let old = self.schema.load_full();
        let mut next = StoredSchema { revision: old.revision + 1, text: new.text(), is_locked: false };
        if old.revision > 0 && old.schema == *new {
            return Ok(true);
        }

        let changes_indexes = IndexId::all(new) != IndexId::all(&old.schema);
        let needs_scan = old.revision > 0 && (changes_indexes || !new.losses(&old.schema).is_empty());
        let mut indexes = if old.revision == 0 { self.changed_indexes(new, None).await? } else { Vec::new() };
        if needs_scan {
            let locked = StoredSchema { revision: next.revision, text: old.schema.text(), is_locked: true };
            if !self.store_schema(&locked, deadline).await? {
                return Ok(false);
            }
            match self.fence_and_scan(new, &old.schema).await {
                Ok(states) => indexes = states,
                Err(error) => {
                    self.unlock_schema(locked).await?;
                    return Err(error);
                }
            }
            next.revision += 1;
        }
        // Writes wait for a locked schema, so the deadline no longer applies.
        let deadline = if needs_scan { Deadline::after(self.clock.now(), LOCK_WAIT_MAX) } else { deadline };
        let storing = self.storage.put_schema_with(&next, &indexes, deadline);
        let is_stored = storing.await.map_err(|error| write_error(0, error))?;
        if is_stored {
            self.adopt_schema(next.revision, new);
        }
        Ok(is_stored)
    }

    async fn fence_and_scan(&self, new: &Schema, old: &Schema) -> Result<Vec<IndexState>, GraphError> {
        self.storage.claim().await.map_err(|_| GraphError::Busy)?;
        self.end_terms();
        // The scan must see the rows of a transaction that has committed.
        self.storage.settle_transactions().await.map_err(|_| GraphError::Busy)?;
        let losses = losses(&self.storage, new, old).await;
        if !losses.is_empty() {
            return Err(GraphError::Invalid(losses.join("; ")));
        }
        self.changed_indexes(new, Some(old)).await
    }
}
