//! Translates an association write into SQL statements and change events. Pure, so it can be tested without a
//! database.
//!
//! Each edge takes two statements: first the list row, whose count must be computed before the edge changes,
//! then the edge row. The list statement returns (version, count, step), which is all that the client's
//! result and the event need. `step` is the change in the count (1, 0 or -1). `hk` is the shard-key hash.

use seawall_store::{Committed, Event, Op, Row, Sql, Value};

use super::rows::{int, time_columns};
use super::transaction::pair_guard;
use super::{PlannedWrite, StorageError, events};
use crate::call::{AssocType, Data, Time, Version, WriteResult};
use crate::id::Id;
use crate::message::{Change, ChangeRecord};
use seawall_store::Position;

/// A list without a row has no edges, so a newly inserted row has count 1.
pub(super) const LIST_PUT: Sql = Sql {
    name: "increment a list count",
    text: "INSERT INTO graph_lists (hk, id1, atype, count, version, step) VALUES ($1, $2, $3,
               (SELECT 1 - COUNT(*) FROM graph_assocs WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4), 1, 1)
           ON CONFLICT (hk, id1, atype) DO UPDATE SET
               count = graph_lists.count + excluded.count, version = graph_lists.version + 1, step = excluded.count
           RETURNING version, count, step",
};
pub(super) const EDGE_PUT: Sql = Sql {
    name: "put an association",
    text: "INSERT INTO graph_assocs (hk, id1, atype, id2, time, micros, data)
           VALUES ($1, $2, $3, $4, $5, $6, $7)
           ON CONFLICT (hk, id1, atype, id2) DO UPDATE SET
               time = excluded.time, micros = excluded.micros, data = excluded.data",
};
pub(super) const EDGE_PUT_UNLESS_PURGED: Sql = Sql {
    name: "put an association unless its id is purged",
    text: "INSERT INTO graph_assocs (hk, id1, atype, id2, time, micros, data)
           SELECT $1, $2, $3, $4, $5, $6, $7 WHERE NOT EXISTS (SELECT 1 FROM graph_purges WHERE hk = $1 AND id = $2)
           ON CONFLICT (hk, id1, atype, id2) DO UPDATE SET
               time = excluded.time, micros = excluded.micros, data = excluded.data",
};
/// Touches no row if the list never existed.
pub(super) const LIST_DELETE: Sql = Sql {
    name: "decrement a list count",
    text: "UPDATE graph_lists SET count = count - gone.n, version = version + 1, step = -gone.n
           FROM (SELECT COUNT(*) AS n FROM graph_assocs
                 WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4) AS gone
           WHERE hk = $1 AND id1 = $2 AND atype = $3
           RETURNING version, count, step",
};
pub(super) const EDGE_DELETE: Sql = Sql {
    name: "delete an association",
    text: "DELETE FROM graph_assocs WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4",
};
/// Guards a batch that was built from an earlier read.
pub(super) const EDGE_GUARD: Sql = Sql {
    name: "check that an association is unchanged",
    text:
        "SELECT id2 FROM graph_assocs
           WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4 AND time = $5 AND micros = $6 AND data = $7",
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub(crate) struct EdgeKey {
    pub(crate) id1: Id,
    pub(crate) atype: AssocType,
    pub(crate) id2: Id,
}

impl EdgeKey {
    pub(super) fn args(self) -> Vec<Value> {
        // Reserve room for the time and data that most statements add.
        let mut args = Vec::with_capacity(7);
        args.extend([self.id1.hk().into(), self.id1.into(), self.atype.into(), self.id2.into()]);
        args
    }

    /// A guard that fails unless the edge still has this time and data.
    pub(super) fn guard(self, (time, data): &(Time, Data)) -> Op {
        let mut args = self.args();
        args.extend(time_columns(*time));
        args.push(data.into());
        Op::one(&EDGE_GUARD, args)
    }
}

/// The edges that a write puts and deletes. Each appears once, even if the two directions coincide (a
/// self-edge, or a change to the type's own inverse).
#[derive(Debug, Clone, PartialEq)]
pub(super) struct EdgeOps {
    /// Edges to write with `time` and `data`.
    pub(super) puts: Vec<EdgeKey>,
    pub(super) deletes: Vec<EdgeKey>,
    pub(super) time: Time,
    pub(super) data: Data,
}

impl EdgeOps {
    /// `existing` is the edge whose type changes, if any. Returns `None` for an object write.
    pub(super) fn from_write(planned: &PlannedWrite, existing: &(Time, Data)) -> Option<EdgeOps> {
        let edge = |id1: &Id, atype: &AssocType, id2: &Id| EdgeKey { id1: *id1, atype: *atype, id2: *id2 };
        let both = |id1, atype, id2, inverse: &Option<AssocType>| {
            let mut edges = vec![edge(id1, atype, id2)];
            edges.extend(inverse.as_ref().map(|inverse| edge(id2, inverse, id1)).filter(|s| *s != edges[0]));
            edges
        };
        let (puts, mut deletes, (time, data)) = match planned {
            PlannedWrite::AssocAdd { id1, atype, id2, time, data, inverse } => {
                (both(id1, atype, id2, inverse), Vec::new(), (*time, data.clone()))
            }
            PlannedWrite::AssocDelete { id1, atype, id2, inverse } => {
                (Vec::new(), both(id1, atype, id2, inverse), (Time::from_seconds(0), Data::default()))
            }
            PlannedWrite::AssocChangeType { id1, from, id2, to, inverse_from, inverse_to } => {
                (both(id1, to, id2, inverse_to), both(id1, from, id2, inverse_from), existing.clone())
            }
            PlannedWrite::ObjectAdd { .. }
            | PlannedWrite::ObjectReplace { .. }
            | PlannedWrite::ObjectDelete { .. } => {
                return None;
            }
        };
        deletes.retain(|edge| !puts.contains(edge));
        Some(EdgeOps { puts, deletes, time, data })
    }

    /// Conflicts while a transaction has locked an edge between the two ids, of which `id` is one.
    pub(super) fn lock_guard(&self, id: Id) -> Op {
        let edge = self.puts.iter().chain(&self.deletes).find(|edge| edge.id1 == id);
        pair_guard(id, edge.map_or(id, |edge| edge.id2))
    }

    /// Builds one batch: `guards`, then the statements for the edges where `is_local` is true.
    pub(super) fn draft(&self, guards: Vec<Op>, is_local: impl Fn(EdgeKey) -> bool) -> BatchDraft {
        let mut draft = BatchDraft { ops: guards, events: Vec::new(), lists: Vec::new() };
        for edge in self.puts.iter().copied().filter(|s| is_local(*s)) {
            let op = draft.list(&LIST_PUT, edge, Some((self.time, self.data.clone())));
            let mut args = edge.args();
            args.extend(time_columns(self.time));
            args.push((&self.data).into());
            draft.ops.push(Op::one(&EDGE_PUT, args));
            draft.events.push(events::put(edge, self.time, &self.data, op));
        }
        for edge in self.deletes.iter().copied().filter(|s| is_local(*s)) {
            let op = draft.list(&LIST_DELETE, edge, None);
            draft.ops.push(Op::any(&EDGE_DELETE, edge.args()));
            draft.events.push(events::delete(edge, op));
        }
        draft
    }
}

/// One batch's statements and events, and where to find its results.
#[derive(Debug)]
pub(super) struct BatchDraft {
    pub(super) ops: Vec<Op>,
    pub(super) events: Vec<Event>,
    /// In the same order as `events`.
    pub(super) lists: Vec<ListUpdate>,
}

/// One list update in a batch: the edge, the index of its list statement, and the edge's new value.
pub(super) type ListUpdate = (EdgeKey, usize, Option<(Time, Data)>);

impl BatchDraft {
    /// Makes the batch conflict if it would add to a list of a purged id.
    pub(super) fn unless_purged(mut self) -> BatchDraft {
        for op in self.ops.iter_mut().filter(|op| op.sql.name == EDGE_PUT.name) {
            op.sql = &EDGE_PUT_UNLESS_PURGED;
        }
        self
    }

    fn list(&mut self, sql: &'static Sql, edge: EdgeKey, new: Option<(Time, Data)>) -> usize {
        let op = self.ops.len();
        self.ops.push(Op::any(sql, edge.args()));
        self.lists.push((edge, op, new));
        op
    }
}

/// The list changes of a committed batch. A replayed batch reports only versions, because the original
/// request's values may differ from this one's.
pub(super) fn changes(
    lists: &[ListUpdate],
    shard: u32,
    committed: &Committed,
) -> Result<Vec<ChangeRecord>, StorageError> {
    let first = (committed.at.0 + 1).saturating_sub(lists.len() as u64);
    let mut changes = Vec::with_capacity(lists.len());
    for ((edge, op, new), at) in lists.iter().zip(first..) {
        let Some(row) = returned_row(committed, *op) else { continue };
        let (version, count) = (Version(int(row, 0)?), int(row, 1)?);
        let EdgeKey { id1, atype, id2 } = *edge;
        let change = if committed.replayed {
            Change::List { id1, atype, version }
        } else {
            Change::Edge { id1, atype, version, count, id2, new: new.clone() }
        };
        changes.push(ChangeRecord { shard, position: Position(at), change });
    }
    Ok(changes)
}

/// The client's result, if the batch contains the edge that the client named.
pub(super) fn write_result(
    planned: &PlannedWrite,
    lists: &[ListUpdate],
    committed: &Committed,
) -> Result<Option<WriteResult>, StorageError> {
    let (target, to_result): (EdgeKey, fn(i64) -> WriteResult) = match planned {
        PlannedWrite::AssocAdd { id1, atype, id2, .. } => {
            (EdgeKey { id1: *id1, atype: *atype, id2: *id2 }, |step| WriteResult::AssocAdded(step == 1))
        }
        PlannedWrite::AssocDelete { id1, atype, id2, .. } => {
            (EdgeKey { id1: *id1, atype: *atype, id2: *id2 }, |step| WriteResult::AssocDeleted(step == -1))
        }
        // A type change starts only if the edge exists.
        PlannedWrite::AssocChangeType { id1, to, id2, .. } => {
            (EdgeKey { id1: *id1, atype: *to, id2: *id2 }, |_| WriteResult::AssocChanged(true))
        }
        PlannedWrite::ObjectAdd { .. }
        | PlannedWrite::ObjectReplace { .. }
        | PlannedWrite::ObjectDelete { .. } => {
            return Ok(None);
        }
    };
    let Some((_, op, _)) = lists.iter().find(|(edge, ..)| *edge == target) else { return Ok(None) };
    // No row means that the list never existed.
    let step = returned_row(committed, *op).map_or(Ok(0), |row| row.int(2))?;
    Ok(Some(to_result(step)))
}

fn returned_row(committed: &Committed, op: usize) -> Option<&Row> {
    committed.rows.get(op)?.first()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: AssocType = AssocType(1);
    const B: AssocType = AssocType(2);
    const C: AssocType = AssocType(3);
    const D: AssocType = AssocType(4);

    fn id(number: u64) -> Id {
        Id::try_from(number).unwrap()
    }

    fn add(id1: u64, atype: AssocType, id2: u64, inverse: Option<AssocType>) -> PlannedWrite {
        let (id1, id2) = (id(id1), id(id2));
        PlannedWrite::AssocAdd {
            id1,
            atype,
            id2,
            time: Time::from_seconds(9),
            data: Data::from(b"x".to_vec()),
            inverse,
        }
    }

    fn retype(ids: [u64; 2], types: [AssocType; 2], inverses: [Option<AssocType>; 2]) -> PlannedWrite {
        let ([id1, id2], [from, to], [inverse_from, inverse_to]) = (ids.map(id), types, inverses);
        PlannedWrite::AssocChangeType { id1, from, id2, to, inverse_from, inverse_to }
    }

    fn edge_ops(planned: &PlannedWrite) -> EdgeOps {
        EdgeOps::from_write(planned, &(Time::from_seconds(5), Data::default())).unwrap()
    }

    fn tuples(all: &[EdgeKey]) -> Vec<(u64, u16, u64)> {
        all.iter().map(|edge| (edge.id1.get(), edge.atype.0, edge.id2.get())).collect()
    }

    fn touched(planned: &PlannedWrite) -> [Vec<(u64, u16, u64)>; 2] {
        let ops = edge_ops(planned);
        [tuples(&ops.puts), tuples(&ops.deletes)]
    }

    #[test]
    fn write_touches_each_direction_once() {
        assert_eq!(touched(&add(7, A, 8, None)), [vec![(7, 1, 8)], vec![]]);
        assert_eq!(touched(&add(7, A, 8, Some(B))), [vec![(7, 1, 8), (8, 2, 7)], vec![]]);
        assert_eq!(touched(&add(7, A, 7, Some(A))), [vec![(7, 1, 7)], vec![]]);
        let inverses = [Some(B), Some(D)];
        let moved = touched(&retype([7, 8], [A, C], inverses));
        assert_eq!(moved, [vec![(7, 3, 8), (8, 4, 7)], vec![(7, 1, 8), (8, 2, 7)]]);
    }

    /// An edge that is put is never also deleted, whichever direction it belongs to.
    #[test]
    fn coinciding_edges_are_put_not_deleted() {
        let to_its_inverse = retype([7, 7], [A, B], [Some(B), Some(A)]);
        assert_eq!(touched(&to_its_inverse), [vec![(7, 2, 7), (7, 1, 7)], vec![]]);
        let swapped = retype([7, 8], [A, B], [Some(B), Some(A)]);
        assert_eq!(touched(&swapped), [vec![(7, 2, 8), (8, 1, 7)], vec![(7, 1, 8), (8, 2, 7)]]);
    }

    #[test]
    fn each_event_refers_to_its_list_statement() {
        let planned = retype([7, 8], [A, C], [Some(B), Some(D)]);
        let ops = edge_ops(&planned);
        let guard = ops.puts[0].guard(&(Time::from_seconds(5), Data::default()));
        let draft = ops.draft(vec![guard], |_| true);
        assert_eq!((draft.ops.len(), draft.events.len(), draft.lists.len()), (9, 4, 4));
        for (event, (edge, op, _)) in draft.events.iter().zip(&draft.lists) {
            assert_eq!(event.numbers, Some(*op));
            let list = &draft.ops[*op];
            assert!(list.sql.name == LIST_PUT.name || list.sql.name == LIST_DELETE.name);
            assert_eq!(list.args, edge.args());
        }
        let half = ops.draft(Vec::new(), |edge| edge.id1 == id(8));
        assert_eq!((half.ops.len(), half.events.len()), (4, 2));
    }

    #[test]
    fn changes_get_their_positions_and_skip_untouched_lists() {
        let planned = add(7, A, 8, Some(B));
        let lists = edge_ops(&planned).draft(Vec::new(), |_| true).lists;
        let row = |numbers: [i64; 3]| vec![Row::from(numbers.map(Value::Int).to_vec())];
        let rows = vec![row([4, 2, 1]), Vec::new(), Vec::new(), Vec::new()];
        let mut committed = Committed { at: Position(11), rows, replayed: false };
        let records = changes(&lists, 3, &committed).unwrap();
        assert_eq!(records.len(), 1, "the second list returned no row");
        assert_eq!(
            (records[0].shard, records[0].position, records[0].change.version()),
            (3, Position(10), Version(4))
        );
        assert!(matches!(records[0].change, Change::Edge { count: 2, new: Some(_), .. }));
        assert_eq!(write_result(&planned, &lists, &committed), Ok(Some(WriteResult::AssocAdded(true))));
        committed.replayed = true;
        let records = changes(&lists, 3, &committed).unwrap();
        assert!(matches!(records[0].change, Change::List { version: Version(4), .. }));
        committed.rows = vec![vec![Row::from(vec![Value::Null])]];
        assert!(changes(&lists, 3, &committed).is_err(), "a malformed row is an error");
        committed.rows = Vec::new();
        assert_eq!(changes(&lists, 3, &committed), Ok(Vec::new()));
    }
}
