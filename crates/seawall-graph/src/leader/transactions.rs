//! The coordinator of a transaction: reads its rows, evaluates it and commits, until no other write conflicts.
//!
//! It writes every shard under its own term, as the leader of a cross-shard association does. The other leaders' caches
//! follow by the change stream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_cluster::ownership::Term;
use seawall_policy::deadline::Deadline;
use tokio::sync::oneshot;

use super::repair::RepairOnDrop;
use super::route::unexpected_response;
use super::writes::{report_outcome, write_error};
use super::{Leader, Upstream};
use crate::call::{GraphError, Idempotency, Placement, Write, WriteResult};
use crate::id::{Id, LogicalShard};
use crate::message::{Changeset, ObjectState};
use crate::metrics::WriteOutcome;
use crate::peer::{Request, Response};
use crate::schema::Schema;
use crate::storage::{Attempt, IdPair, ShardError, WriteError, shard_for_key};
use crate::transaction::{
    Access, Operation, OperationResult, Row, RowKey, Transaction, TransactionResult, Workspace,
};

/// Maximum concurrent store reads per transaction.
const CONCURRENT_READS_MAX: usize = 32;
/// Maximum rows of a transaction. Only objects with many unique fields reach it.
const ROWS_MAX: usize = 8000;
/// A transaction of more rows locks their stripes only after a conflict, because unrelated writes share them.
const EAGER_LOCKS_MAX: usize = 16;
/// Bounds of the random delay after a conflict, which doubles. It keeps two coordinators from aborting each other again.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(128);

/// The operations' results, or why the transaction is refused.
type Evaluation = Result<Vec<OperationResult>, GraphError>;

struct Coordinator<'a> {
    leader: &'a Leader,
    term: &'a Term,
    schema: Arc<Schema>,
    transaction: Transaction,
    home: Id,
    deadline: Deadline,
}

impl Upstream {
    pub(crate) async fn transact(
        &self,
        transaction: Transaction,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<TransactionResult, GraphError> {
        let has_writes = transaction.has_writes();
        let result = self.0.transact(transaction, encoded_with, deadline).await;
        if has_writes {
            self.0.metrics.count_write(match &result {
                Ok(done) if done.replayed => WriteOutcome::Replayed,
                Ok(_) => WriteOutcome::Committed,
                Err(error) => WriteOutcome::from_result(&Err(error.clone())),
            });
        }
        result
    }

    /// The logical shard of a transaction's new objects that have no placement. A retry gets the same one.
    pub(crate) fn default_shard(&self, key: Option<&Idempotency>) -> LogicalShard {
        key.map_or_else(|| self.0.random_shard(), shard_for_key)
    }

    pub(crate) fn new_id(&self, shard: LogicalShard) -> Id {
        Id::random(shard, &mut self.0.rng())
    }
}

impl Leader {
    /// Has a transaction run by its coordinator, which may be another process.
    pub(super) async fn transact(
        self: &Arc<Leader>,
        transaction: Transaction,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<TransactionResult, GraphError> {
        if transaction.ops.is_empty() {
            return Ok(TransactionResult::default());
        }

        let has_key = transaction.key.is_some();
        match self.route(Request::Transaction(transaction), encoded_with, deadline).await? {
            Response::Transaction(done) => {
                Ok(TransactionResult { replayed: has_key && done.replayed, ..done })
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Runs a routed object write as a transaction, because it changes more than the object's row.
    pub(super) async fn write_as_transaction(
        self: &Arc<Leader>,
        term: &Arc<Term>,
        mut write: Write,
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        if let Write::ObjectAdd { placement, .. } = &mut write
            && let Placement::Near(near) = *placement
        {
            *placement = Placement::Exactly(Id::random(near.shard(), &mut self.rng()));
        }
        let transaction = Transaction { ops: vec![Operation::Write(write.clone())], key };
        let TransactionResult { results, changes, replayed } =
            self.coordinate(term, transaction, deadline).await?;

        let result = match (results.first(), &write, changes.first()) {
            (Some(OperationResult::Write(result)), ..) => *result,
            // The first attempt was a plain write.
            (_, Write::ObjectAdd { .. }, Some(record)) => WriteResult::ObjectAdded(record.change.key().id()),
            (_, Write::ObjectUpdate { .. }, Some(record)) => {
                WriteResult::ObjectUpdated(record.change.version())
            }
            (.., record) => WriteResult::ObjectDeleted(record.is_some()),
        };
        Ok(Changeset { result, changes, replayed })
    }

    /// Runs in a separate task, so that cancelling the caller cannot leave rows locked.
    pub(super) async fn coordinate(
        self: &Arc<Leader>,
        term: &Arc<Term>,
        transaction: Transaction,
        deadline: Deadline,
    ) -> Result<TransactionResult, GraphError> {
        let Some(home) = transaction.home() else { return Ok(TransactionResult::default()) };
        let permit = self.cross_shard_permits.clone().try_acquire_owned().map_err(|_| GraphError::Busy)?;
        let (sender, receiver) = oneshot::channel();
        let leader = self.clone();
        let term = term.clone();
        let schema = self.schema.load().schema.clone();

        let running = async move {
            let coordinator =
                Coordinator { leader: &leader, term: &term, schema, transaction, home, deadline };
            let result = coordinator.run().await;
            drop(permit);
            drop(sender.send(result));
        };
        self.tasks.connection("graph-transaction", seawall_net::trace::inherit(running));
        receiver.await.unwrap_or(Err(GraphError::OutcomeUnknown))
    }
}

impl Coordinator<'_> {
    async fn run(&self) -> Result<TransactionResult, GraphError> {
        let leader = self.leader;
        let rows = self.rows();
        let mut guards = Vec::new();
        let mut backoff = BACKOFF_MIN;
        let mut created = self.transaction.created();
        while !self.deadline.is_past(leader.clock.now()) {
            // Writes in this process then queue instead of conflicting.
            if guards.is_empty() && (rows.len() <= EAGER_LOCKS_MAX || backoff > BACKOFF_MIN) {
                guards = leader.locks.lock_all(self.stripes(&rows), &*leader.clock, self.deadline).await?;
            }

            match self.attempt(&rows, std::mem::take(&mut created)).await? {
                Attempt::Done(done) => {
                    for record in &done.changes {
                        leader.cache.apply(&record.change);
                    }
                    return Ok(done);
                }
                Attempt::Conflict(Some(row)) => {
                    leader.storage.wait_for_row(self.term, row, self.deadline).await
                }
                Attempt::Conflict(None) => {}
            }

            let delay = backoff.mul_f64(leader.rng().unit());
            tokio::time::sleep(delay).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
        Err(GraphError::DeadlineExceeded)
    }

    fn rows(&self) -> Vec<RowKey> {
        let rows = self.transaction.ops.iter().flat_map(|operation| operation.rows(&self.schema));
        Vec::from_iter(BTreeSet::from_iter(rows))
    }

    fn stripes(&self, rows: &[RowKey]) -> BTreeSet<usize> {
        let locks = &self.leader.locks;
        let stripe = |row: &RowKey| match row {
            RowKey::Object(id) => locks.stripe(id),
            RowKey::Edge(edge) => locks.stripe(&IdPair::new(edge.id1, edge.id2)),
            RowKey::Unique(key) => locks.stripe(key),
        };
        if self.leader.storage.skips_validation { BTreeSet::new() } else { rows.iter().map(stripe).collect() }
    }

    /// The `created` objects and their edges are assumed to be absent, which saves reading them. They are validated like
    /// rows that were read, so a wrong assumption is a conflict.
    async fn attempt(&self, rows: &[RowKey], created: BTreeSet<Id>) -> Result<Attempt, GraphError> {
        let mut workspace = Workspace::new(&self.schema);
        let mut unknown = Vec::new();
        for row in rows {
            match *row {
                RowKey::Object(id) if created.contains(&id) => {
                    workspace.load(Row::Object(id, ObjectState::default()))?;
                }
                RowKey::Edge(edge) if created.contains(&edge.id1) || created.contains(&edge.id2) => {
                    workspace.load(Row::Edge(edge, None))?;
                }
                row => unknown.push(row),
            }
        }
        self.load(&mut workspace, &unknown).await?;

        let operations = &self.transaction.ops;
        let mut evaluation: Evaluation = operations.iter().map(|op| workspace.evaluate(op)).collect();

        if evaluation.is_ok() {
            let changes = workspace.unique_changes(operations);
            let unique_rows = changes.rows();
            if rows.len() + unique_rows.len() > ROWS_MAX {
                return Err(write_error(0, WriteError::TooLarge));
            }
            self.load(&mut workspace, &unique_rows).await?;
            evaluation = workspace.change_uniques(changes).and(evaluation);
        }

        let accesses = workspace.into_accesses();
        match evaluation {
            Ok(results) if self.transaction.has_writes() => self.commit(accesses, results).await,
            evaluation => self.confirm(&accesses, evaluation).await,
        }
    }

    async fn load(&self, workspace: &mut Workspace<'_>, rows: &[RowKey]) -> Result<(), GraphError> {
        for chunk in rows.chunks(CONCURRENT_READS_MAX) {
            let mut reads = Vec::new();
            for row in chunk {
                reads.push(self.leader.read_store(self.shard_of(*row), self.leader.storage.row(*row)));
            }
            for row in self.leader.with_deadline(self.deadline, try_join_all(reads)).await? {
                workspace.load(row)?;
            }
        }
        Ok(())
    }

    /// Ends an attempt that writes nothing. Its results, or its refusal, stand only if its reads were a snapshot.
    async fn confirm(&self, accesses: &[Access], evaluation: Evaluation) -> Result<Attempt, GraphError> {
        for chunk in accesses.chunks(CONCURRENT_READS_MAX) {
            let mut reads = Vec::new();
            for Access { read, effect } in chunk {
                reads.push(
                    self.leader.read_store(self.shard_of(effect.key), self.leader.storage.is_current(read)),
                );
            }
            let are_current = self.leader.with_deadline(self.deadline, try_join_all(reads)).await?;
            if let Some(index) = are_current.iter().position(|is_current| !is_current) {
                return Ok(Attempt::Conflict(Some(chunk[index].effect.key)));
            }
        }

        match evaluation {
            Ok(results) => Ok(Attempt::Done(TransactionResult { results, ..TransactionResult::default() })),
            Err(error) => self.refuse(error).await,
        }
    }

    /// A retry may be refused because of what its first attempt wrote, so the key is looked up first.
    async fn refuse(&self, error: GraphError) -> Result<Attempt, GraphError> {
        let Some(key) = self.transaction.key.filter(|_| self.transaction.has_writes()) else {
            return Err(error);
        };
        let replay = self.leader.storage.replay_transaction(self.term, self.home, key, self.deadline).await;
        replay.map_err(|failed| self.failure(failed))?.map(Attempt::Done).ok_or(error)
    }

    async fn commit(
        &self,
        accesses: Vec<Access>,
        results: Vec<OperationResult>,
    ) -> Result<Attempt, GraphError> {
        let leader = self.leader;
        let shards: BTreeSet<u32> = accesses.iter().map(|access| self.shard_of(access.effect.key)).collect();
        let puts: Vec<_> = accesses.iter().filter_map(|access| access.effect.put_edge()).collect();
        let commit = match leader.storage.plan_commit(self.home, self.transaction.key, accesses, results) {
            Ok(commit) => commit,
            Err(error) => return self.refuse(write_error(leader.storage.shard_of(self.home), error)).await,
        };
        leader.check_locks_are_honoured(&self.transaction, &commit.locked)?;

        let started = leader.clock.now();
        let mut permits = Vec::new();
        for shard in shards {
            permits.extend(leader.admit(shard, None, started)?);
        }

        let mut repair = RepairOnDrop((!commit.locked.is_empty()).then_some(leader));
        let attempt = leader.storage.commit_transaction(self.term, commit, self.deadline).await;
        repair.0.take_if(|_| attempt.is_ok());
        leader.metrics.store_write_seconds.observe(leader.clock.now().since(started).as_secs_f64());
        report_outcome(permits, attempt.as_ref().err());

        let attempt = attempt.map_err(|failed| self.failure(failed))?;
        if let Attempt::Conflict(Some(RowKey::Edge(edge))) = attempt
            && puts.contains(&edge)
            && leader.storage.is_purged(edge.id1).await.map_err(|failed| self.failure(failed))?
        {
            return self.refuse(GraphError::NoObject(edge.id1)).await;
        }
        Ok(attempt)
    }

    fn shard_of(&self, row: RowKey) -> u32 {
        self.leader.storage.set.index_of(row.hk())
    }

    fn failure(&self, failed: ShardError) -> GraphError {
        self.leader.handle_failure(self.term, self.home, failed)
    }
}
