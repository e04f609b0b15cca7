//! Reads a batch's outcome from the results of a durable transaction.

use std::ops::Range;

use tokio_postgres::error::{DbError, SqlState};

use super::statements::CONDITION_NOT_MET;
use crate::sql::group::replay;
use crate::sql::postgres::failure::Failure;
use crate::sql::postgres::session::StatementResult;
use crate::sql::postgres::transaction::first_int;
use crate::types::{Batch, Epoch, Position, RejectReason, WriteOutcome};
use crate::value::Rows;

type Results = [Result<StatementResult, Failure>];

/// The indexes of a batch's calls in its transaction.
#[derive(Default)]
pub(super) struct BatchCalls {
    /// For an isolated batch, the next call is the RELEASE that keeps it.
    pub(super) all: Range<usize>,
    pub(super) ops: Vec<OpCall>,
    /// The reads that explain why an isolated batch has failed.
    pub(super) stored_key: Option<usize>,
    pub(super) owner_epoch: Option<usize>,
}

pub(super) struct OpCall {
    pub(super) index: usize,
    pub(super) returns_rows: bool,
}

/// Whether the server has refused a statement because an earlier one failed.
pub(super) fn is_skipped(failure: &Failure) -> bool {
    matches!(failure, Failure::Engine(error) if error.code() == Some(&SqlState::IN_FAILED_SQL_TRANSACTION))
}

impl BatchCalls {
    pub(super) fn is_applied(&self, results: &Results) -> bool {
        results[self.all.start..=self.all.end].iter().all(Result::is_ok)
    }

    pub(super) fn outcome(
        &self,
        shard: &str,
        batch: &Batch,
        at: Position,
        results: &mut Results,
    ) -> WriteOutcome {
        if self.is_applied(results) {
            return WriteOutcome::Committed { at, rows: self.take_rows(results), again: false };
        }

        // Only a refused RELEASE proves the rollback: a failure in this process leaves the server unaware.
        if !results[self.all.end].as_ref().is_err_and(is_skipped) {
            return WriteOutcome::Unknown;
        }

        if let Some(outcome) = self.replay(batch, results) {
            return outcome;
        }
        let reason = self.fence(batch, results).unwrap_or_else(|| self.rejection(shard, batch, results));
        WriteOutcome::Rejected(reason)
    }

    fn take_rows(&self, results: &mut Results) -> Vec<Rows> {
        let rows = self.ops.iter().map(|op| match &mut results[op.index] {
            Ok(result) if op.returns_rows => std::mem::take(&mut result.rows),
            _ => Rows::new(),
        });
        rows.collect()
    }

    fn replay(&self, batch: &Batch, results: &Results) -> Option<WriteOutcome> {
        let row = results[self.stored_key?].as_ref().ok()?.rows.first()?;
        Some(replay(batch.key.as_ref()?, row.int(0).ok()?, row.int(1).ok()?, row.blob(2).ok()?))
    }

    fn fence(&self, batch: &Batch, results: &Results) -> Option<RejectReason> {
        let rows = &results[self.owner_epoch?].as_ref().ok()?.rows;
        let current = Epoch(first_int(rows).unwrap_or(0) as u64);
        let is_fenced = current != batch.owned.as_ref()?.epoch || current == Epoch(0);
        is_fenced.then_some(RejectReason::Fenced { current })
    }

    fn rejection(&self, shard: &str, batch: &Batch, results: &Results) -> RejectReason {
        let failed = self.all.clone().find(|index| results[*index].is_err()).unwrap_or(self.all.end);
        let op = self.ops.iter().position(|op| op.index == failed);

        match (op, &results[failed]) {
            (Some(op), Err(Failure::Conflict)) => RejectReason::Conflict { op },
            (Some(op), Err(Failure::Invalid(message))) if message.contains(CONDITION_NOT_MET) => {
                RejectReason::Conflict { op }
            }
            (Some(op), Err(Failure::Invalid(message))) => {
                RejectReason::Invalid(format!("statement {}: {message}", batch.ops[op].sql.name))
            }
            // A retry here would put the batch behind later ones.
            (_, result) => {
                let error = match result {
                    Err(Failure::Engine(error)) => error.as_db_error().map(DbError::message),
                    Err(Failure::Invalid(message)) => Some(message.as_str()),
                    _ => None,
                };
                tracing::warn!(shard, error, "the server failed a write; rejected as busy");
                RejectReason::Busy
            }
        }
    }
}
