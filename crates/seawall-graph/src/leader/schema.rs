//! Loads and changes the current schema. It is stored on shard 0, and only the leader writes it.

use std::sync::Arc;

use seawall_policy::deadline::Deadline;
use tokio::time::timeout;

use super::writes::write_error;
use super::{Leader, Term};
use crate::call::GraphError;
use crate::schema::{Schema, TypesInUse};
use crate::storage::{ShardError, Storage, StorageError};

pub(super) struct CurrentSchema {
    /// Its revision in the store; 0 if it is not stored yet.
    pub(super) revision: u64,
    pub(super) schema: Arc<Schema>,
    /// It comes from `graph.schema`, and no term has reconciled it with the store yet.
    is_from_file: bool,
}

impl CurrentSchema {
    pub(super) fn unsaved(schema: Schema, is_from_file: bool) -> CurrentSchema {
        CurrentSchema { revision: 0, schema: Arc::new(schema), is_from_file }
    }

    fn saved(revision: u64, schema: Arc<Schema>) -> Arc<CurrentSchema> {
        Arc::new(CurrentSchema { revision, schema, is_from_file: false })
    }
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

pub(crate) async fn stored(storage: &Storage) -> Result<Option<(u64, Schema)>, SchemaError> {
    let Some((revision, text)) = storage.schema().await.map_err(SchemaError::Store)? else { return Ok(None) };
    let schema = Schema::parse(&text).map_err(|errors| SchemaError::Stored(errors.join("; ")))?;
    Ok(Some((revision, schema)))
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
    /// At the start of a term, adopts the stored schema, unless a configured file differs from it and loses
    /// no data.
    pub(super) async fn reconcile_schema(&self, term: &Term, deadline: Deadline) -> Result<(), SchemaError> {
        let _guard = self.schema_lock.lock().await;
        let current = self.schema.load_full();
        let found = stored(&self.storage).await?;
        let revision = found.as_ref().map_or(0, |(revision, _)| *revision);
        if let Some((revision, old)) = found
            && (old == *current.schema
                || !current.is_from_file
                || !losses(&self.storage, &current.schema, &old).await.is_empty())
        {
            if old != *current.schema {
                tracing::warn!("another process changed the schema; using the stored one");
            }
            self.schema.store(CurrentSchema::saved(revision, Arc::new(old)));
            return Ok(());
        }
        let text = current.schema.text();
        let put = self.storage.put_schema(&term.epochs, revision, &text, deadline).await;
        if put.map_err(|failed| SchemaError::Store(failed.error))? {
            self.schema.store(CurrentSchema::saved(revision + 1, current.schema.clone()));
        }
        Ok(())
    }

    pub(super) async fn schema_losses(&self, new: &Schema) -> Result<Vec<String>, GraphError> {
        self.check_leader()?;
        Ok(losses(&self.storage, new, &self.schema.load_full().schema).await)
    }

    /// Any reader may call this, so it takes the schema lock to allow only one scan at a time.
    pub(super) async fn types_in_use(&self, deadline: Deadline) -> Result<TypesInUse, GraphError> {
        self.check_leader()?;
        let locking = timeout(deadline.remaining(self.clock.now()), self.schema_lock.lock());
        let _guard = locking.await.map_err(|_| GraphError::DeadlineExceeded)?;
        self.storage.types_in_use().await.map_err(|error| write_error(0, error))
    }

    pub(super) async fn put_schema(&self, new: Schema, deadline: Deadline) -> Result<(), GraphError> {
        let term = self.term()?;
        let _guard = self.schema_lock.lock().await;
        let current = self.schema.load_full();
        if *current.schema == new {
            return Ok(());
        }
        let losses = losses(&self.storage, &new, &current.schema).await;
        if !losses.is_empty() {
            return Err(GraphError::Invalid(losses.join("; ")));
        }
        match self.storage.put_schema(&term.epochs, current.revision, &new.text(), deadline).await {
            Ok(true) => {
                self.schema.store(CurrentSchema::saved(current.revision + 1, Arc::new(new)));
                Ok(())
            }
            // Only another leader can have changed the revision.
            Ok(false) | Err(ShardError { error: StorageError::Fenced, .. }) => {
                self.end_term(&term);
                Err(GraphError::Standby)
            }
            Err(ShardError { shard, error }) => Err(write_error(shard, error)),
        }
    }
}
