//! Cross-shard writes. Two shards share no transaction, so a durable intent makes the write recoverable.
//!
//! ```text
//! 1. low id's shard:   record the intent                   (key: the client's, or generated)
//! 2. high id's shard:  write its side                      (key: intent uid + 2)
//! 3. low id's shard:   write its side, delete the intent   (key: intent uid + 3)
//! ```
//!
//! The write is acknowledged after step 3. If it is interrupted after step 1, it is rolled forward, never
//! back: by the client's retry, the next write of the same pair, or the repair scan. The idempotency keys
//! make each step happen once. TAO writes the inverse first and the edge itself last. Here the higher id goes
//! first, so that writes from either end of a pair find the same intent.
//!
//! The lower id's leader runs one write per pair at a time, so any intent that a write finds is from an interrupted one.
//! Transactions wait for the intent, and steps 1 and 2 wait for their locks. The one write that is not rolled forward
//! is an add whose step 2 finds the id purged. It has written nothing and never can, so its intent is deleted.
//! `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Committed, Op, Row, Sql, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::plan::{EdgeKey, EdgeOps};
use super::rows::{atype, data, id, opt_atype, time, time_columns};
use super::transaction::pair_guard;
use super::{
    Fence, IdPair, Intent, PlannedWrite, ShardError, Storage, StorageError, WriteError, batch, write,
};
use crate::call::{Data, Idempotency, Time, WriteResult};
use crate::id::Id;
use crate::message::Changeset;

/// Maximum attempts to record an intent, each after completing an interrupted one or waiting for a transaction.
const INTENT_ATTEMPTS_MAX: u32 = 16;

/// Step numbers. They are part of the idempotency keys, so they must never change.
const HIGH_STEP: u8 = 2;
const LOW_STEP: u8 = 3;

/// One statement with its conditions, because `resharded` recognises an intent by that. For a change of type, `$17` is
/// the type of the edge on the low side, which must still have the time and data that are copied. `$18` is the lower
/// id if the write adds to one of its lists, else 0: with NULL, PostgreSQL would plan each execution anew.
pub(super) const INTENT_ADD: Sql = Sql {
    name: "record an intent",
    text: "INSERT INTO graph_intents (hk, low, high, number, fingerprint, at, what, id1, atype, id2, inverse,
               to_atype, to_inverse, time, micros, data)
           SELECT $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16
           WHERE NOT EXISTS (SELECT 1 FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 = $3)
           AND NOT EXISTS (SELECT 1 FROM graph_purges WHERE hk = $1 AND id = $18)
           AND (CAST($17 AS BIGINT) IS NULL OR (SELECT time = $14 AND micros = $15 AND data = $16 FROM graph_assocs
                                                WHERE hk = $1 AND id1 = $2 AND atype = $17 AND id2 = $3))",
};
pub(super) const INTENT_DELETE: Sql = Sql {
    name: "delete an intent",
    text: "DELETE FROM graph_intents WHERE hk = $1 AND low = $2 AND high = $3 AND number = $4",
};
pub(super) const INTENT: Sql = Sql {
    name: "the intent of a pair",
    text: "SELECT low, high, number, fingerprint, at, what, id1, atype, id2, inverse, to_atype, to_inverse,
               time * 1000000 + micros, data
           FROM graph_intents WHERE hk = $1 AND low = $2 AND high = $3",
};
pub(super) const INTENTS: Sql = Sql {
    name: "abandoned intents",
    text: "SELECT low, high, number, fingerprint, at, what, id1, atype, id2, inverse, to_atype, to_inverse,
               time * 1000000 + micros, data
           FROM graph_intents WHERE hk >= $1 AND at < $2 ORDER BY hk, low, high LIMIT $3",
};

const ADD: i64 = 1;
const DELETE: i64 = 2;
const CHANGE_TYPE: i64 = 3;

pub(super) enum RecordOutcome {
    Recorded,
    /// The key is known: an earlier attempt recorded the intent or found nothing to do. Holds that attempt's
    /// result.
    Replayed(Committed),
    /// The pair already has another intent, a transaction has locked or changed it, or the lower id is purged.
    Occupied,
}

impl Storage {
    /// At most `max` intents of a shard that started before `before`.
    pub async fn intents(&self, shard: u32, before: Wall, max: usize) -> Result<Vec<Intent>, StorageError> {
        self.intents_from(shard, i64::MIN, before, max).await
    }

    /// Like [`Storage::intents`], in hash order from `hk`.
    pub(crate) async fn intents_from(
        &self,
        shard: u32,
        hk: i64,
        before: Wall,
        max: usize,
    ) -> Result<Vec<Intent>, StorageError> {
        let shard = self.set.get(shard);
        let args = vec![hk.max(shard.hk_min()).into(), before.0.into(), Value::Int(max as i64)];
        let found = self.read(shard, &INTENTS, args).await?;
        found.rows.iter().map(|row| read_intent(shard.index(), row)).collect()
    }

    /// Completes an interrupted write. Idempotent.
    ///
    /// # Errors
    /// See [`ShardError`]. The intent then remains.
    pub async fn repair(
        &self,
        fence: &dyn Fence,
        intent: &Intent,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        if deadline.is_past(self.clock.now()) {
            return Err(ShardError { shard: intent.shard, error: WriteError::Store(StorageError::Timeout) });
        }
        match self.complete(fence, intent).await {
            Err(ShardError { error: WriteError::Purged(_), .. }) => {
                Ok(Changeset { result: WriteResult::AssocAdded(false), changes: Vec::new(), replayed: false })
            }
            completed => completed,
        }
    }

    pub(super) async fn write_cross_shard(
        &self,
        fence: &dyn Fence,
        pair: IdPair,
        planned: &PlannedWrite,
        existing: (Time, Data),
        key: Option<Idempotency>,
        deadline: Deadline,
    ) -> Result<Changeset, ShardError> {
        let intent = self.new_intent(pair, planned, existing, key);
        for _ in 0..INTENT_ATTEMPTS_MAX {
            let outcome = self.record_intent(fence, &intent, deadline).await;
            match outcome.map_err(ShardError::on(intent.shard))? {
                RecordOutcome::Recorded => return self.complete(fence, &intent).await,
                RecordOutcome::Replayed(committed) if committed.rows.is_empty() => {
                    let result = WriteResult::AssocChanged(false);
                    return Ok(Changeset { result, changes: Vec::new(), replayed: true });
                }
                RecordOutcome::Replayed(_) => {
                    // Use the recorded intent: the retry may differ, for example in its time.
                    return match self.pending(pair).await.map_err(ShardError::on(intent.shard))? {
                        Some(recorded) if recorded.uid == intent.uid => {
                            let changeset = self.complete(fence, &recorded).await?;
                            Ok(Changeset { replayed: true, ..changeset })
                        }
                        _ => self.replay(fence, &intent).await,
                    };
                }
                RecordOutcome::Occupied => {
                    Box::pin(self.check_not_purged(&puts(&intent))).await?;
                    self.complete_pending(fence, pair).await?;
                    let guard = pair_guard(pair.low, pair.high);
                    Box::pin(self.wait_for_lock(fence, self.shard_for(pair.low), &guard, deadline)).await;
                    if matches!(planned, PlannedWrite::AssocChangeType { .. }) {
                        return Err(ShardError { shard: intent.shard, error: WriteError::EdgeChanged });
                    }
                }
            }
        }
        Err(ShardError { shard: intent.shard, error: WriteError::Store(StorageError::Busy) })
    }

    pub(super) fn new_intent(
        &self,
        pair: IdPair,
        planned: &PlannedWrite,
        existing: (Time, Data),
        key: Option<Idempotency>,
    ) -> Intent {
        let key = key.unwrap_or_else(|| self.generate_key(pair));
        Intent {
            shard: self.shard_of(pair.low),
            planned: planned.clone(),
            uid: key.key,
            started_at: self.clock.wall(),
            fingerprint: key.fingerprint,
            existing,
        }
    }

    /// Generates a key for a write that has none. The pair, a counter and both clocks make it unique.
    pub(super) fn generate_key(&self, pair: IdPair) -> Idempotency {
        let n = self.key_counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let parts =
            [pair.low.get(), pair.high.get(), n, self.clock.now().0, self.clock.wall().0.cast_unsigned()];
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_le_bytes()).collect();
        Idempotency { key: xxh3_128(&bytes).to_le_bytes(), fingerprint: xxh3_64(&bytes) }
    }

    pub(super) async fn record_intent(
        &self,
        fence: &dyn Fence,
        intent: &Intent,
        deadline: Deadline,
    ) -> Result<RecordOutcome, StorageError> {
        let pair = intent.pair();
        let shard = self.shard_for(pair.low);
        let build = || {
            let ops = vec![Op::one(&INTENT_ADD, intent_values(intent))];
            batch(fence, shard, pair.low.hk(), Some(intent.key()), ops, Vec::new())
        };
        match self.commit(shard, deadline, false, build).await {
            // After a resubmission, a replay with rows is attributed to this call's first attempt.
            (Ok(committed), repeated) if !committed.replayed || (repeated && !committed.rows.is_empty()) => {
                Ok(RecordOutcome::Recorded)
            }
            (Ok(committed), _) => Ok(RecordOutcome::Replayed(committed)),
            (Err(StorageError::Conflict { .. }), _) => Ok(RecordOutcome::Occupied),
            (Err(error), _) => Err(error),
        }
    }

    pub(super) async fn pending(&self, pair: IdPair) -> Result<Option<Intent>, StorageError> {
        let shard = self.shard_for(pair.low);
        let args = vec![pair.low.hk().into(), pair.low.into(), pair.high.into()];
        let found = self.read(shard, &INTENT, args).await?;
        found.rows.first().map(|row| read_intent(shard.index(), row)).transpose()
    }

    /// Completes the pair's interrupted write, if any, so that the next write finds both sides consistent.
    pub(super) async fn complete_pending(&self, fence: &dyn Fence, pair: IdPair) -> Result<(), ShardError> {
        let low = self.shard_of(pair.low);
        let Some(intent) = self.pending(pair).await.map_err(ShardError::on(low))? else { return Ok(()) };
        match self.complete(fence, &intent).await {
            Ok(_) | Err(ShardError { error: WriteError::Purged(_), .. }) => Ok(()),
            // The unknown outcome is the other write's; the caller's own has not started.
            Err(ShardError { shard, error: WriteError::Store(StorageError::OutcomeUnknown) }) => {
                Err(ShardError { shard, error: WriteError::Store(StorageError::Busy) })
            }
            Err(error) => Err(error),
        }
    }

    /// Runs steps 2 and 3, even past the caller's deadline: a started write is always finished.
    pub(super) async fn complete(&self, fence: &dyn Fence, intent: &Intent) -> Result<Changeset, ShardError> {
        let high = self.high_step(fence, intent).await;
        if matches!(high, Err(ShardError { error: WriteError::Purged(_), .. })) {
            let delete = Op::any(&INTENT_DELETE, delete_args(intent));
            Box::pin(self.commit_step(fence, intent.pair().hk(), vec![delete])).await?;
        }

        let high = high?;
        let low = self.low_step(fence, intent).await?;
        write::build_changeset(&intent.planned, &[high, low]).map_err(ShardError::on(intent.shard))
    }

    /// Replays the result of a completed write. The low side goes first: if it knows neither the key nor an
    /// intent, it fails before anything is written.
    pub(super) async fn replay(&self, fence: &dyn Fence, intent: &Intent) -> Result<Changeset, ShardError> {
        let low = self.low_step(fence, intent).await?;
        let high = self.high_step(fence, intent).await?;
        write::build_changeset(&intent.planned, &[high, low]).map_err(ShardError::on(intent.shard))
    }

    pub(super) async fn high_step(
        &self,
        fence: &dyn Fence,
        intent: &Intent,
    ) -> Result<StepResult, ShardError> {
        self.step(fence, intent, intent.pair().high, HIGH_STEP, Vec::new()).await
    }

    pub(super) async fn low_step(
        &self,
        fence: &dyn Fence,
        intent: &Intent,
    ) -> Result<StepResult, ShardError> {
        self.step(
            fence,
            intent,
            intent.pair().low,
            LOW_STEP,
            vec![Op::one(&INTENT_DELETE, delete_args(intent))],
        )
        .await
    }

    async fn step(
        &self,
        fence: &dyn Fence,
        intent: &Intent,
        id: Id,
        step: u8,
        guards: Vec<Op>,
    ) -> Result<StepResult, ShardError> {
        let shard = self.shard_for(id);
        let shard_error = |error| ShardError { shard: shard.index(), error };
        let Some(edge_ops) = EdgeOps::from_write(&intent.planned, &intent.existing) else {
            let error = StorageError::Failed("an intent must be an association write".to_owned());
            return Err(shard_error(WriteError::Store(error)));
        };
        // By id, not by shard: the rollback of a split may have put both sides on one shard.
        let is_local = |slot: EdgeKey| slot.id1 == id;
        let key = Idempotency { key: step_key(intent.uid, step), fingerprint: intent.fingerprint };
        let build = || {
            let draft = edge_ops.draft(guards.clone(), is_local);
            let draft = if step == HIGH_STEP { draft.unless_purged() } else { draft };
            batch(fence, shard, id.hk(), Some(key), draft.ops, draft.events)
        };
        let deadline = self.internal_deadline(shard);
        // No transaction can lock the low side while the intent is there.
        let (committed, _) = if step == HIGH_STEP {
            self.commit_unlocked(fence, edge_ops.lock_guard(id), shard, deadline, false, build).await
        } else {
            self.commit(shard, deadline, false, build).await
        };

        // Step 3 conflicts in the replay of a write that step 2 refused.
        let high = intent.pair().high;
        if matches!(committed, Err(StorageError::Conflict { .. }))
            && Box::pin(self.is_purged(high)).await == Ok(true)
        {
            return Err(shard_error(WriteError::Purged(high)));
        }
        let committed = committed.map_err(|error| shard_error(WriteError::Store(unknown_outcome(error))))?;
        let lists = edge_ops.draft(guards.clone(), is_local).lists;
        Ok((shard.index(), lists, committed))
    }
}

/// The shard, its list updates, and the committed batch.
type StepResult = (u32, Vec<super::plan::ListUpdate>, Committed);

/// After step 1, every error is an unknown outcome for the caller: the write will complete later.
fn unknown_outcome(error: StorageError) -> StorageError {
    let reason = match error {
        StorageError::Conflict { .. } => "the intent and its stored result are both missing".to_owned(),
        StorageError::Failed(_) | StorageError::KeyReused => error.to_string(),
        _ => return StorageError::OutcomeUnknown,
    };
    // This error is not transient and needs an operator.
    tracing::error!(reason, "cannot complete a cross-shard write; the repair scan will keep retrying");
    StorageError::OutcomeUnknown
}

fn step_key(uid: [u8; 16], step: u8) -> [u8; 16] {
    let mut bytes = [step; 17];
    bytes[..16].copy_from_slice(&uid);
    xxh3_128(&bytes).to_le_bytes()
}

fn puts(intent: &Intent) -> Vec<EdgeKey> {
    EdgeOps::from_write(&intent.planned, &intent.existing).map(|ops| ops.puts).unwrap_or_default()
}

fn delete_args(intent: &Intent) -> Vec<Value> {
    let IdPair { low, high } = intent.pair();
    vec![low.hk().into(), low.into(), high.into(), intent.uid.into()]
}

fn intent_values(intent: &Intent) -> Vec<Value> {
    let IdPair { low, high } = intent.pair();
    let (kind, id1, atype, id2, inverse, to, to_inverse, time, data) = match &intent.planned {
        PlannedWrite::AssocAdd { id1, atype, id2, time, data, inverse } => {
            (ADD, *id1, *atype, *id2, *inverse, None, None, *time, data)
        }
        PlannedWrite::AssocDelete { id1, atype, id2, inverse } => {
            (DELETE, *id1, *atype, *id2, *inverse, None, None, intent.existing.0, &intent.existing.1)
        }
        PlannedWrite::AssocChangeType { id1, from, id2, to, inverse_from, inverse_to } => {
            let (time, data) = &intent.existing;
            (CHANGE_TYPE, *id1, *from, *id2, *inverse_from, Some(*to), *inverse_to, *time, data)
        }
        PlannedWrite::ObjectAdd { .. }
        | PlannedWrite::ObjectReplace { .. }
        | PlannedWrite::ObjectDelete { .. } => {
            unreachable!("an object write never spans shards")
        }
    };
    let [seconds, micros] = time_columns(time);
    let low_type = if id1 == low { Some(atype) } else { inverse };
    vec![
        low.hk().into(),
        low.into(),
        high.into(),
        intent.uid.into(),
        intent.fingerprint.cast_signed().into(),
        intent.started_at.0.into(),
        kind.into(),
        id1.into(),
        atype.into(),
        id2.into(),
        inverse.into(),
        to.into(),
        to_inverse.into(),
        seconds,
        micros,
        data.into(),
        low_type.filter(|_| kind == CHANGE_TYPE).into(),
        if puts(intent).iter().any(|edge| edge.id1 == low) { low.into() } else { Value::Int(0) },
    ]
}

fn read_intent(shard: u32, row: &Row) -> Result<Intent, StorageError> {
    let corrupt = |problem: &str| {
        StorageError::Failed(format!("the intent of id {} has {problem}", row.int(0).unwrap_or(0)))
    };
    let uid = row.blob(2)?.try_into().map_err(|_| corrupt("a number of the wrong length"))?;
    let (id1, atype_1, id2, inverse) = (id(row, 6)?, atype(row, 7)?, id(row, 8)?, opt_atype(row, 9)?);
    let (time, data): (Time, Data) = (time(row, 12)?, data(row, 13)?);
    let existing = (time, data.clone());
    let planned = match row.int(5)? {
        ADD => PlannedWrite::AssocAdd { id1, atype: atype_1, id2, time, data, inverse },
        DELETE => PlannedWrite::AssocDelete { id1, atype: atype_1, id2, inverse },
        CHANGE_TYPE => PlannedWrite::AssocChangeType {
            id1,
            from: atype_1,
            id2,
            to: atype(row, 10)?,
            inverse_from: inverse,
            inverse_to: opt_atype(row, 11)?,
        },
        _ => return Err(corrupt("an unknown kind")),
    };
    let intent = Intent {
        shard,
        planned,
        uid,
        started_at: Wall(row.int(4)?),
        fingerprint: row.int(3)?.cast_unsigned(),
        existing,
    };
    if (intent.pair().low.to_sql(), intent.pair().high.to_sql()) != (row.int(0)?, row.int(1)?) {
        return Err(corrupt("ids that do not match its primary key"));
    }
    Ok(intent)
}
