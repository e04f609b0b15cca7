//! Which schema holds: kept in the first database, and changed by who leads.

use std::sync::Arc;

use seawall_policy::deadline::Deadline;
use tokio::time::timeout;

use super::writes::unwritten;
use super::{Leader, Term};
use crate::call::Refusal;
use crate::schema::{Schema, TypesInUse};
use crate::storage::{Failed, Storage, Trouble};

/// The schema that holds.
pub(super) struct Known {
    /// Its number in the store; 0: it is not there yet.
    pub(super) number: u64,
    pub(super) schema: Arc<Schema>,
    /// It comes from `graph.schema`, and has not yet been compared with the store by a leader.
    is_from_file: bool,
}

impl Known {
    pub(super) fn unsaved(schema: Schema, is_from_file: bool) -> Known {
        Known { number: 0, schema: Arc::new(schema), is_from_file }
    }

    fn saved(number: u64, schema: Arc<Schema>) -> Arc<Known> {
        Arc::new(Known { number, schema, is_from_file: false })
    }
}

/// Why the schema of a start cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaError {
    /// The store does not say which one holds.
    #[error("the schema cannot be read from the store")]
    Store(#[source] Trouble),
    /// What stands there was written by a newer version.
    #[error("the schema in the store cannot be understood ({0}); was it written by a newer version?")]
    Stored(String),
    /// The file would lose something.
    #[error(
        "the schema file would lose what is stored ({0}); put it back, or set graph.schema = \"\" to use the stored one"
    )]
    Losses(String),
}

/// The stored schema with its number, if there is one.
pub(crate) async fn stored(storage: &Storage) -> Result<Option<(u64, Schema)>, SchemaError> {
    let Some((number, text)) = storage.schema().await.map_err(SchemaError::Store)? else { return Ok(None) };
    let schema = Schema::parse(&text).map_err(|wrong| SchemaError::Stored(wrong.join("; ")))?;
    Ok(Some((number, schema)))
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

/// The schema a start works with: the file's if there is one and nothing is lost by it, else the stored one, else the
/// built-in one.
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
    /// A term begins: the stored schema holds, unless a configured file differs and loses no data.
    pub(super) async fn settle_schema(&self, term: &Term, deadline: Deadline) -> Result<(), SchemaError> {
        let _alone = self.schema_changes.lock().await;
        let ours = self.schema.load_full();
        let found = stored(&self.storage).await?;
        let number = found.as_ref().map_or(0, |(number, _)| *number);
        if let Some((number, old)) = found
            && (old == *ours.schema
                || !ours.is_from_file
                || !losses(&self.storage, &ours.schema, &old).await.is_empty())
        {
            if old != *ours.schema {
                tracing::warn!("another process has changed the schema since; what it wrote holds");
            }
            self.schema.store(Known::saved(number, Arc::new(old)));
            return Ok(());
        }
        let text = ours.schema.text();
        let put = self.storage.schema_put(&term.epochs, number, &text, deadline).await;
        if put.map_err(|failed| SchemaError::Store(failed.trouble))? {
            self.schema.store(Known::saved(number + 1, ours.schema.clone()));
        }
        Ok(())
    }

    pub(super) async fn schema_losses(&self, new: &Schema) -> Result<Vec<String>, Refusal> {
        self.check()?;
        Ok(losses(&self.storage, new, &self.schema.load_full().schema).await)
    }

    /// Any reader may call this, so the lock of schema changes limits it to one scan at a time.
    pub(super) async fn types_in_use(&self, deadline: Deadline) -> Result<TypesInUse, Refusal> {
        self.check()?;
        let locking = timeout(deadline.remaining(self.clock.now()), self.schema_changes.lock());
        let _alone = locking.await.map_err(|_| Refusal::Late)?;
        self.storage.types_in_use().await.map_err(|error| unwritten(0, error))
    }

    pub(super) async fn schema_put(&self, new: Schema, deadline: Deadline) -> Result<(), Refusal> {
        let term = self.term()?;
        let _alone = self.schema_changes.lock().await;
        let known = self.schema.load_full();
        if *known.schema == new {
            return Ok(());
        }
        let losses = losses(&self.storage, &new, &known.schema).await;
        if !losses.is_empty() {
            return Err(Refusal::Invalid(losses.join("; ")));
        }
        match self.storage.schema_put(&term.epochs, known.number, &new.text(), deadline).await {
            Ok(true) => {
                self.schema.store(Known::saved(known.number + 1, Arc::new(new)));
                Ok(())
            }
            // Only another leader can have been faster.
            Ok(false) | Err(Failed { trouble: Trouble::Fenced, .. }) => {
                self.end(&term);
                Err(Refusal::Standby)
            }
            Err(Failed { shard, trouble }) => Err(unwritten(shard, trouble)),
        }
    }
}
