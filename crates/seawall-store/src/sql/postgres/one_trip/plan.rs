//! Turns a group into the statements of a transaction that commits only if every batch succeeds, or that isolates its batches.

use std::ops::Range;

use seawall_policy::Wall;

use super::outcome::{BatchCalls, OpCall};
use super::sequence::Sequence;
use super::statements::{Keeps, Shapes, is_wrappable};
use crate::job::Job;
use crate::limits;
use crate::shard_core::Core;
use crate::sql::codec;
use crate::sql::postgres::history::{GUARD, WRITE_STAMP, guard_args};
use crate::sql::postgres::session::{Call, call, call_no_args};
use crate::sql::postgres::transaction::{BEGIN, COMMIT, ROLLBACK_TO_SAVEPOINT, SAVEPOINT};
use crate::sql::statements::{FIND_KEY, OWNER_EPOCH};
use crate::types::{Batch, Expect, Op, Sql};
use crate::value::Value;

/// Bytes that a batch may return. The rest of the limit is a margin for a server encoding other than UTF-8.
const RESULT_BYTES_MAX: usize = limits::ROWS_BYTES_MAX / 4;

const CHECK_OWNER: Sql = Sql {
    name: "check an owner's epoch",
    text: "SELECT 1 / count(*) FROM sw_owner WHERE scope = $1 AND epoch = $2 AND epoch <> 0",
};

/// `$1` is the distance from the group's last position.
const INSERT_EVENT: Sql = Sql {
    name: "insert an event",
    text: "INSERT INTO sw_log (seq, hk, at, topic, key, body)
           VALUES (current_setting('seawall.last')::int8 - $1, $2, $3, $4, $5,
                   CASE WHEN $7 THEN $6 || decode(current_setting('seawall.numbers', true), 'hex') ELSE $6 END)",
};

/// Fails if the key is stored already. A uniqueness violation would put the key into the server's log.
const INSERT_KEY: Sql = Sql {
    name: "store an idempotency key",
    text: "WITH inserted AS (
               INSERT INTO sw_idem (hk, key, fingerprint, seq, answer, at)
               VALUES ($1, $2, $3, current_setting('seawall.last')::int8 - $4,
                       decode(current_setting('seawall.answer'), 'hex') || $5, $6)
               ON CONFLICT DO NOTHING RETURNING 1)
           SELECT 1 / count(*), set_config('seawall.answer', '', true) FROM inserted",
};

/// Moves the savepoint past a batch, so that the rollback which follows undoes nothing. If the batch has failed, the server
/// refuses this, and the rollback undoes the batch.
const KEEP_BATCH: Sql = Sql { name: "keep a batch", text: "RELEASE SAVEPOINT part; SAVEPOINT part" };

/// See [`Keeps::excess`].
const CHECK_EXCESS: Sql = Sql {
    name: "check the size of all results",
    text: "SELECT 1 / count(*) WHERE current_setting('seawall.excess', true) IS DISTINCT FROM '0'",
};

pub(super) struct Plan {
    /// The transaction's number in the writer's [`Sequence`].
    pub(super) number: i64,
    /// The last two are the stamp and the COMMIT.
    pub(super) calls: Vec<Call<'static>>,
    pub(super) batches: Vec<BatchCalls>,
    /// The calls that can fail without rolling the transaction back. Empty unless the batches are isolated.
    pub(super) isolated: Range<usize>,
}

pub(in crate::sql::postgres) fn can_isolate(group: &[Job]) -> bool {
    group.iter().flat_map(|job| &job.batch().ops).all(is_wrappable)
}

impl Plan {
    /// `None` if no server is admitted, or a statement's shape is unknown or not portable.
    pub(super) fn new(
        core: &Core,
        group: &[Job],
        isolates: bool,
        shapes: &mut Shapes,
        sequence: &mut Sequence,
    ) -> Option<Plan> {
        let epoch = Core::max_epoch(group);
        let positions: u64 = group.iter().map(|job| job.work.positions()).sum();
        let guard = call(&GUARD, guard_args(core, epoch.to_sql())?);
        // Before a number is taken.
        for op in group.iter().flat_map(|job| &job.batch().ops) {
            shapes.find(op)?.returns_rows()?;
        }

        let (number, follow) = sequence.follow(epoch, positions)?;
        let calls = vec![call_no_args(&BEGIN), follow, guard];
        let mut plan = Plan { number, calls, batches: Vec::new(), isolated: Range::default() };
        let first = plan.calls.len();
        if isolates {
            plan.calls.push(call_no_args(&SAVEPOINT));
        }

        let wall = core.clock.wall();
        let mut later = positions;
        for job in group {
            later -= job.work.positions();
            let start = plan.calls.len();
            let reads = if isolates { plan.add_reads(job.batch()) } else { BatchCalls::default() };
            let ops = plan.add_batch(job.batch(), isolates, later as i64, wall, shapes)?;
            plan.batches.push(BatchCalls { all: start..plan.calls.len(), ops, ..reads });
            if isolates {
                plan.calls.extend([&KEEP_BATCH, &ROLLBACK_TO_SAVEPOINT].map(call_no_args));
            }
        }

        if isolates {
            plan.isolated = first..plan.calls.len();
            plan.calls.push(call_no_args(&CHECK_EXCESS));
        }
        plan.calls.extend([&WRITE_STAMP, &COMMIT].map(call_no_args));
        Some(plan)
    }

    /// Reads what the caller must be told if the key is stored or the owner is fenced.
    fn add_reads(&mut self, batch: &Batch) -> BatchCalls {
        let mut reads = BatchCalls::default();
        if let Some(key) = &batch.key {
            reads.stored_key = Some(self.calls.len());
            self.calls.push(call(&FIND_KEY, vec![key.hk.into(), key.key.into()]));
        }
        if let Some(owner) = &batch.owned {
            reads.owner_epoch = Some(self.calls.len());
            self.calls.push(call(&OWNER_EPOCH, vec![owner.scope.as_str().into()]));
        }
        reads
    }

    /// `later` is the number of positions that the group takes after this batch.
    fn add_batch(
        &mut self,
        batch: &Batch,
        is_isolated: bool,
        later: i64,
        wall: Wall,
        shapes: &mut Shapes,
    ) -> Option<Vec<OpCall>> {
        if let Some(owner) = &batch.owned {
            self.calls
                .push(call(&CHECK_OWNER, vec![owner.scope.as_str().into(), owner.epoch.to_sql().into()]));
        }

        let mut ops = Vec::with_capacity(batch.ops.len());
        // The part of the stored result that is known here and not yet sent.
        let mut answer = codec::header(batch.ops.len());
        for (index, op) in batch.ops.iter().enumerate() {
            let shape = shapes.find(op)?;
            let returns_rows = shape.returns_rows()?;
            let keeps = Keeps {
                answer: returns_rows && batch.key.is_some(),
                numbers: returns_rows && batch.tell.iter().any(|event| event.numbers == Some(index)),
                excess: returns_rows && is_isolated,
            };
            let bounds = bounds(op, returns_rows, batch.ops.len());
            let sql = if bounds.is_empty() { op.sql } else { shape.wrapper(keeps) };
            let mut args = Vec::from_iter(op.args.iter().cloned().chain(bounds.into_iter().map(Value::Int)));
            if keeps.answer {
                args.push(std::mem::take(&mut answer).into());
            } else {
                answer.extend(codec::NO_ROWS);
            }

            ops.push(OpCall { index: self.calls.len(), returns_rows });
            self.calls.push(call(sql, args));
            self.add_events(batch, Some(index), keeps.numbers, later, wall);
        }
        self.add_events(batch, None, false, later, wall);

        if let Some(key) = &batch.key {
            let fingerprint = Value::Int(key.fingerprint as i64);
            let args =
                vec![key.hk.into(), key.key.into(), fingerprint, later.into(), answer.into(), wall.0.into()];
            self.calls.push(call(&INSERT_KEY, args));
        }
        Some(ops)
    }

    /// Inserts the events that take their numbers from statement `op`.
    fn add_events(&mut self, batch: &Batch, op: Option<usize>, has_numbers: bool, later: i64, wall: Wall) {
        for (index, event) in batch.tell.iter().enumerate().filter(|(_, event)| event.numbers == op) {
            let args = vec![
                Value::Int(later + (batch.tell.len() - 1 - index) as i64),
                batch.hk.into(),
                wall.0.into(),
                event.topic.as_str().into(),
                event.key.clone().into(),
                event.body.clone().into(),
                has_numbers.into(),
            ];
            self.calls.push(call(&INSERT_EVENT, args));
        }
    }
}

/// The limits that a statement's wrapper checks; none if it needs no wrapper. The batch's `ops` statements get equal shares of
/// its result budget. If one needs more, the stepwise transaction decides.
fn bounds(op: &Op, returns_rows: bool, ops: usize) -> Vec<i64> {
    let expected = match op.expect {
        Expect::Any => None,
        Expect::Rows(rows) => Some(i64::try_from(rows).unwrap_or(i64::MAX)),
    };
    if !returns_rows {
        return expected.map_or(Vec::new(), |rows| vec![rows, rows]);
    }

    let rows_max = (limits::ROWS_MAX / ops) as i64;
    vec![expected.unwrap_or(0), expected.unwrap_or(i64::MAX), rows_max, (RESULT_BYTES_MAX / ops) as i64]
}
