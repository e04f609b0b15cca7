//! Makes a unique index match the objects: when a field becomes unique or ceases to be, and after lost commits.
//!
//! Writes maintain the index from the schema change on, so a pass over the older data can run beside them. The leader of
//! the first range runs it, one transaction at a time, and saves its position after each. A change to the unique fields
//! fences that leader and resets the position in the schema's own commit, so an outdated position is never saved.

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::{Range, Term};
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;

use super::Leader;
use super::writes::write_error;
use crate::call::GraphError;
use crate::id::Id;
use crate::limits::INTENT_AGE;
use crate::schema::Schema;
use crate::storage::{IndexPhase, IndexState, StorageError, WriteError};
use crate::transaction::{Operation, Transaction};
use crate::unique::{IndexId, UniqueKey};

/// Objects or entries per transaction.
const BATCH_ROWS: usize = 100;
/// Duplicates that are recorded. Another pass finds the others, once these are resolved.
const DUPLICATES_MAX: usize = 100;
/// Delay after a failure, and between checks of the duplicates.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// When the next round is due.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Due {
    OnChange,
    AfterDelay,
    Now,
}

impl Leader {
    /// The states that a schema change resets. No write may be in progress.
    pub(super) async fn changed_indexes(
        &self,
        new: &Schema,
        old: Option<&Schema>,
    ) -> Result<Vec<IndexState>, GraphError> {
        let before = old.map(IndexId::all).unwrap_or_default();
        let after = IndexId::all(new);
        if before == after {
            return Ok(Vec::new());
        }
        let stored = self.read_store(0, self.storage.index_states()).await?;

        let mut states = Vec::new();
        for index in &before ^ &after {
            let mut state = IndexState::new(index, self.storage.set.topology().history());
            let may_have_entries = stored.iter().any(|state| state.index == index);
            if !may_have_entries && self.objects_of_type(index.otype, None, 1).await?.next.is_none() {
                state.is_built = true;
                state.phase = IndexPhase::Done;
            }
            states.push(state);
        }
        Ok(states)
    }

    /// Runs the passes that are due while this process leads the first range, until shutdown.
    pub(super) async fn maintain_indexes(self: Arc<Leader>, tasks: Tasks) {
        let mut is_failing = false;
        while !tasks.is_stopping() {
            let mut views = self.ownership.subscribe();
            let term = views.borrow_and_update().term(Range::FIRST).filter(|term| !term.has_ended()).cloned();
            let Some(term) = term else {
                drop(views.changed().await);
                continue;
            };

            let round = self.index_round(&term).await;
            if let Some(error) =
                round.as_ref().err().filter(|error| !is_failing && **error != GraphError::Standby)
            {
                tracing::warn!(%error, "cannot maintain the unique indexes; retrying");
            }
            is_failing = round.is_err();

            match round.unwrap_or(Due::AfterDelay) {
                Due::Now => {}
                Due::AfterDelay => _ = tasks.sleep(RETRY_DELAY).await,
                Due::OnChange => tokio::select! {
                    () = self.schema_changed.notified() => {}
                    () = term.ended() => {}
                },
            }
        }
    }

    /// Advances each index by one step.
    async fn index_round(self: &Arc<Leader>, term: &Term) -> Result<Due, GraphError> {
        let mut states = self.storage.index_states().await.map_err(|error| self.read_error(0, &error))?;
        // Duplicates are checked last, so that they do not slow down a pass.
        states.sort_by_key(|state| state.phase == IndexPhase::Duplicates);

        let mut due = Due::OnChange;
        for old in states {
            if old.phase == IndexPhase::Duplicates {
                if due == Due::Now {
                    break;
                }
                due = Due::AfterDelay;
            }
            let new = self.index_step(old.clone()).await?;
            if new.as_ref() == Some(&old) {
                continue;
            }

            let saved = self.storage.save_index_state(term, old.index, new.as_ref()).await;
            saved.map_err(|error| self.background_error(term, 0, error.into()))?;
            if let Some(new) = new.filter(|new| new.phase != old.phase) {
                self.log_phase(&new);
            }
            due = Due::Now;
        }
        Ok(due)
    }

    fn log_phase(&self, state: &IndexState) {
        let field = state.index.name(&self.schema.load().schema);
        match state.phase {
            IndexPhase::Done => tracing::info!(field, "the unique index is complete"),
            IndexPhase::Duplicates => {
                tracing::warn!(
                    field,
                    "objects share a unique value; `seawall graph schema indexes` lists them"
                );
            }
            IndexPhase::Sweep(_) | IndexPhase::Backfill(_) => {}
        }
    }

    /// The state after one step; `None` once the index of a field that is no longer unique is empty.
    async fn index_step(self: &Arc<Leader>, mut state: IndexState) -> Result<Option<IndexState>, GraphError> {
        let index = state.index;
        let history = self.storage.set.topology().history();
        let restarted = IndexState { is_built: state.is_built, ..IndexState::new(index, history) };
        // An object and its entries are separate commits, and a shard may have lost one of them.
        if state.history != history {
            return Ok(Some(restarted));
        }

        match state.phase {
            IndexPhase::Sweep(after) => match self.sweep(index, after).await? {
                Some(last) => state.phase = IndexPhase::Sweep(Some(last)),
                None if index.resolve(&self.schema.load().schema).is_none() => return Ok(None),
                None => state.phase = IndexPhase::Backfill(None),
            },
            IndexPhase::Backfill(after) => self.backfill(&mut state, after).await?,
            IndexPhase::Duplicates => {
                let ids: Vec<Id> = state.duplicates.iter().map(|(id, _)| *id).collect();
                state.duplicates = self.reindex(&ids).await?;
            }
            IndexPhase::Done => {}
        }

        if state.phase == IndexPhase::Duplicates && state.duplicates.is_empty() {
            if state.has_more_duplicates {
                return Ok(Some(IndexState { phase: IndexPhase::Backfill(None), ..restarted }));
            }
            state.phase = IndexPhase::Done;
            state.is_built = true;
        }
        Ok(Some(state))
    }

    /// Checks a page of entries, and returns its last key.
    async fn sweep(
        self: &Arc<Leader>,
        index: IndexId,
        after: Option<UniqueKey>,
    ) -> Result<Option<UniqueKey>, GraphError> {
        let page = self.storage.page_unique(after, BATCH_ROWS).await;
        let mut entries = page.map_err(|error| GraphError::Internal(error.to_string()))?;
        let last = entries.last().map(|(key, _)| *key);

        entries.retain(|(key, _)| key.index == index);
        let ops = entries.into_iter().map(|(key, holder)| Operation::Unindex(key, holder)).collect();
        self.transact_in_parts(ops).await?;
        Ok(last)
    }

    async fn backfill(
        self: &Arc<Leader>,
        state: &mut IndexState,
        after: Option<Id>,
    ) -> Result<(), GraphError> {
        let mut page = self.objects_of_type(state.index.otype, after, BATCH_ROWS).await?;
        page.objects.retain(|object| state.index.key_in(&object.data).is_some());
        let ids: Vec<Id> = page.objects.iter().map(|object| object.id).collect();

        state.duplicates.extend(self.reindex(&ids).await?);
        state.has_more_duplicates |= state.duplicates.len() > DUPLICATES_MAX;
        state.duplicates.truncate(DUPLICATES_MAX);
        state.phase = page.next.map_or(IndexPhase::Duplicates, |last| IndexPhase::Backfill(Some(last)));
        Ok(())
    }

    async fn reindex(self: &Arc<Leader>, ids: &[Id]) -> Result<Vec<(Id, Id)>, GraphError> {
        let ops = ids.iter().copied().map(Operation::Reindex).collect();
        self.transact_in_parts(ops).await
    }

    /// Runs independent operations together or, if that is refused, one by one: the batch may have a duplicate, be too
    /// large, or keep conflicting with writes. Returns the duplicates, each with the holder of its value.
    async fn transact_in_parts(self: &Arc<Leader>, ops: Vec<Operation>) -> Result<Vec<(Id, Id)>, GraphError> {
        let mut duplicates = Vec::new();
        if ops.is_empty() || self.transact_in_background(ops.clone()).await.is_ok() {
            return Ok(duplicates);
        }

        for op in ops {
            match (self.transact_in_background(vec![op.clone()]).await, op) {
                (Err(GraphError::Taken { holder, .. }), Operation::Reindex(id)) => {
                    duplicates.push((id, holder))
                }
                (result, _) => result?,
            }
        }
        Ok(duplicates)
    }

    /// Runs operations that are safe to repeat.
    pub(super) async fn transact_in_background(
        self: &Arc<Leader>,
        ops: Vec<Operation>,
    ) -> Result<(), GraphError> {
        let schema = self.schema.load().schema.clone();
        let deadline = Deadline::after(self.clock.now(), INTENT_AGE);
        Box::pin(self.transact(Transaction { ops, key: None }, &schema, deadline)).await.map(drop)
    }

    /// Maps a failure to save a job's progress. Being fenced ends the terms.
    pub(super) fn background_error(&self, term: &Term, shard: u32, error: WriteError) -> GraphError {
        if error != WriteError::Store(StorageError::Fenced) {
            return write_error(shard, error);
        }
        if !term.has_ended() {
            self.end_terms();
        }
        GraphError::Standby
    }
}
