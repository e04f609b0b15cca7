//! Store queries. Each is a single statement, so it sees a consistent snapshot. `hk` is the shard-key hash.

use std::sync::atomic::Ordering;

use seawall_store::{
    ChangesError, Freshness, Position, ReadError, ReadResponse, Row, Rows, Shard, Sql, Value,
};

use super::plan::EdgeKey;
use super::rows::{atype, data, id, int, otype, time, time_columns, version};
use super::{ChangeBatch, READ_TIMEOUT, Storage, StorageError, events, purge};
use crate::call::{AssocType, Data, Edge, Object, Time};
use crate::edges::{EdgeRef, Edges};
use crate::id::Id;
use crate::limits::{CHANGE_BATCH_MAX, POINT_QUERY_MAX, RANGE_MAX};
use crate::message::{ListHead, ObjectState, PointQuery, RangeQuery};

pub(super) const OBJECT: Sql = Sql {
    name: "an object",
    text: "SELECT version, otype, data FROM graph_objects WHERE hk = $1 AND id = $2",
};
/// An empty list gives one row with null edge columns.
pub(super) const HEAD: Sql = Sql {
    name: "the head of a list",
    text: "SELECT l.version, l.count, e.id2, e.time * 1000000 + e.micros, e.data
           FROM graph_lists AS l LEFT JOIN graph_assocs AS e
               ON e.hk = l.hk AND e.id1 = l.id1 AND e.atype = l.atype
           WHERE l.hk = $1 AND l.id1 = $2 AND l.atype = $3
           ORDER BY e.time DESC, e.micros DESC, e.id2 DESC LIMIT $4",
};
pub(super) const RANGE: Sql = Sql {
    name: "a range of a list",
    text: "SELECT id2, time * 1000000 + micros, data FROM graph_assocs
           WHERE hk = $1 AND id1 = $2 AND atype = $3 AND (time, micros) <= ($4, $5) AND (time, micros) >= ($6, $7)
           ORDER BY time DESC, micros DESC, id2 DESC LIMIT $8 OFFSET $9",
};
pub(super) const POINTS: Sql = Sql {
    name: "some associations",
    text: "SELECT id2, time * 1000000 + micros, data FROM graph_assocs
           WHERE hk = $1 AND id1 = $2 AND atype = $3
           AND id2 IN ($4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)",
};
/// `id2`s per statement. TAOBench and LinkBench request 1 to 3 at a time, and rarely more than 10.
const POINTS_PER_STATEMENT: usize = 16;
pub(super) const EDGE: Sql = Sql {
    name: "an association",
    text: "SELECT time * 1000000 + micros, data FROM graph_assocs
           WHERE hk = $1 AND id1 = $2 AND atype = $3 AND id2 = $4",
};
pub(super) const PAGE_OBJECTS: Sql = Sql {
    name: "a page of objects",
    text: "SELECT id, version, otype, data FROM graph_objects
           WHERE (hk, id) > ($1, $2) AND data IS NOT NULL ORDER BY hk, id LIMIT $3",
};
pub(super) const PAGE_ASSOCS: Sql = Sql {
    name: "a page of associations",
    text: "SELECT id1, atype, id2, time * 1000000 + micros, data FROM graph_assocs
           WHERE (hk, id1, atype, id2) > ($1, $2, $3, $4) ORDER BY hk, id1, atype, id2 LIMIT $5",
};
/// The cheapest read: it matches no row, but every result carries the shard's position.
pub(super) const POSITION: Sql =
    Sql { name: "the newest position", text: "SELECT hk FROM graph_leader WHERE hk = $1 AND hk <> $1" };

impl Storage {
    pub async fn object(&self, id: Id) -> Result<(ObjectState, Position), StorageError> {
        self.object_at(id, Freshness::Primary).await
    }

    /// The freshness that includes every change to `id` that this process has made or seen. A standby may serve it.
    #[must_use]
    pub fn freshness_seen(&self, id: Id) -> Freshness {
        self.shard_for(id).freshness_seen()
    }

    /// Whether the primary for `id` is in another region, and a standby in this one keeps up.
    pub(crate) fn has_nearer_standby(&self, id: Id) -> bool {
        self.shard_for(id).freshness_local() != Freshness::Primary
    }

    pub async fn object_at(
        &self,
        id: Id,
        freshness: Freshness,
    ) -> Result<(ObjectState, Position), StorageError> {
        let found = self
            .shard_for(id)
            .read_within(freshness, &OBJECT, vec![id.hk().into(), id.into()], READ_TIMEOUT)
            .await?;
        let Some(row) = found.rows.first() else { return Ok((ObjectState::default(), found.at)) };
        let object = if row.is_null(2) { None } else { Some((otype(row, 1)?, data(row, 2)?)) };
        Ok((ObjectState { version: version(row, 0)?, object }, found.at))
    }

    /// Reads a list's count, version and `edges` newest edges (clamped to 1..=[`RANGE_MAX`]), and the
    /// position of the snapshot.
    pub async fn head(
        &self,
        id1: Id,
        atype: AssocType,
        edges: u32,
    ) -> Result<(ListHead, Position), StorageError> {
        self.head_at(id1, atype, edges, Freshness::Primary).await
    }

    pub async fn head_at(
        &self,
        id1: Id,
        atype: AssocType,
        edges: u32,
        freshness: Freshness,
    ) -> Result<(ListHead, Position), StorageError> {
        let limit = edges.clamp(1, RANGE_MAX);
        let args = vec![id1.hk().into(), id1.into(), atype.into(), i64::from(limit).into()];
        let found = self.shard_for(id1).read_within(freshness, &HEAD, args, READ_TIMEOUT).await?;
        let Some(first) = found.rows.first() else { return Ok((ListHead::default(), found.at)) };
        let (version, count) = (version(first, 0)?, int(first, 1)?);
        let rows = if first.is_null(2) { &[] } else { &found.rows[..] };
        Ok((ListHead { version, count, edges: pack_edges(rows, 2)? }, found.at))
    }

    /// Reads a range of at most [`RANGE_MAX`] edges, newest first.
    pub async fn range(&self, range: &RangeQuery) -> Result<Edges, StorageError> {
        let RangeQuery { id1, atype, high, low, skip, limit } = *range;
        if skip > 0 && high == Time::MAX && low == Time::MIN {
            return self.range_at((id1, atype), skip, limit).await;
        }

        let mut args = vec![id1.hk().into(), id1.into(), atype.into()];
        args.extend([high, low].into_iter().flat_map(time_columns));
        args.extend([i64::from(limit.min(RANGE_MAX)).into(), i64::from(skip).into()]);
        let found = scan(self.shard_for(id1), &RANGE, args).await?;
        pack_edges(&found.rows, 0)
    }

    /// Reads the requested edges that exist, in list order. At most [`POINT_QUERY_MAX`] are looked up, and
    /// more than 16 are not read from one snapshot.
    pub async fn points(&self, points: &PointQuery) -> Result<Edges, StorageError> {
        let PointQuery { id1, atype, id2s } = points;
        let mut targets = id2s[..id2s.len().min(POINT_QUERY_MAX)].to_vec();
        targets.sort_unstable();
        targets.dedup();
        let mut found = Vec::new();
        for chunk in targets.chunks(POINTS_PER_STATEMENT) {
            let mut args: Vec<Value> = vec![id1.hk().into(), (*id1).into(), (*atype).into()];
            args.extend(chunk.iter().map(|id2| Value::from(*id2)));
            // Pad the parameters by repeating an id.
            args.resize(3 + POINTS_PER_STATEMENT, chunk[0].into());
            for row in self.read(self.shard_for(*id1), &POINTS, args).await?.rows {
                found.push(edge(&row, 0)?);
            }
        }
        found.sort_unstable_by_key(|edge| std::cmp::Reverse((edge.time, edge.id2)));
        Ok(Edges::from_sorted(found.iter().map(edge_ref)))
    }

    pub async fn position(&self, shard: u32) -> Result<Position, StorageError> {
        let shard = self.set.get(shard);
        Ok(self.read(shard, &POSITION, vec![shard.hk_min().into()]).await?.at)
    }

    /// Reads a shard's changes after `from`: at most `max`, capped at [`CHANGE_BATCH_MAX`].
    pub async fn changes(&self, shard: u32, from: Position, max: usize) -> Result<ChangeBatch, StorageError> {
        let index = shard;
        let shard = self.set.get(index);
        let max = max.min(CHANGE_BATCH_MAX);
        // Read this before the changes: if they are then exhausted, everything up to here is covered.
        let newest = shard.newest_known();
        let events = match shard.timeout(READ_TIMEOUT, shard.changes(from, max)).await {
            Err(_) => return Err(StorageError::Timeout),
            Ok(Err(ChangesError::TooOld { .. })) => {
                return Ok(ChangeBatch::Missed { now: self.position(index).await? });
            }
            Ok(Err(ChangesError::Read(error))) => return Err(error.into()),
            Ok(Ok(events)) => events,
        };
        if let Some(revision) = events.iter().rev().find_map(|(_, event)| events::schema_revision(event)) {
            self.schema_announced.fetch_max(revision, Ordering::AcqRel);
        }
        if events.iter().any(|(_, event)| event.topic == purge::TOPIC) {
            self.announce_purges(index);
        }
        let last = events.last().map_or(from, |(at, _)| *at);
        // A short page is the end, because events are too small to hit the store's size limit (see
        // `EDGE_DATA_MAX`).
        let up_to = if events.len() < max { last.max(newest) } else { last };
        let changes =
            events.into_iter().filter_map(|(at, event)| Some((at, events::decode(event)?))).collect();
        Ok(ChangeBatch::Changes { changes, up_to })
    }

    /// Reads at most `max` objects of a shard after an id, in row order. Concurrent writes cause no skipped
    /// or repeated object. Only an empty page marks the end; a short one does not.
    pub async fn page_objects(
        &self,
        shard: u32,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<Object>, StorageError> {
        let after =
            after.map_or_else(|| vec![self.first_hk(shard), 0.into()], |id| vec![id.hk().into(), id.into()]);
        let rows = self.page(shard, &PAGE_OBJECTS, after, max).await?;
        let object = |row: &Row| {
            let (id, version, otype) = (id(row, 0)?, version(row, 1)?, otype(row, 2)?);
            Ok(Object { id, otype, version, data: data(row, 3)? })
        };
        rows.iter().map(object).collect()
    }

    /// Like [`Storage::page_objects`], for associations.
    pub async fn page_assocs(
        &self,
        shard: u32,
        after: Option<(Id, AssocType, Id)>,
        max: usize,
    ) -> Result<Vec<(Id, AssocType, Edge)>, StorageError> {
        let after = match after {
            Some((id1, atype, id2)) => EdgeKey { id1, atype, id2 }.args(),
            None => vec![self.first_hk(shard), 0.into(), 0.into(), 0.into()],
        };
        let rows = self.page(shard, &PAGE_ASSOCS, after, max).await?;
        rows.iter().map(|row| Ok((id(row, 0)?, atype(row, 1)?, edge(row, 2)?))).collect()
    }

    pub(super) async fn edge(&self, key: EdgeKey) -> Result<Option<(Time, Data)>, StorageError> {
        let found = self.read(self.shard_for(key.id1), &EDGE, key.args()).await?;
        found.rows.first().map(|row| Ok((time(row, 0)?, data(row, 1)?))).transpose()
    }

    /// The `hk` of a cursor before all rows of a shard. Its id can be 0, because every id is above 0.
    pub(super) fn first_hk(&self, shard: u32) -> Value {
        self.set.get(shard).hk_min().into()
    }

    /// Reads a page, halving `max` while the result is too large. A single row always fits.
    pub(super) async fn page(
        &self,
        shard: u32,
        sql: &'static Sql,
        after: Vec<Value>,
        max: usize,
    ) -> Result<Rows, StorageError> {
        let mut max = max.clamp(1, seawall_store::limits::ROWS_MAX);
        loop {
            let mut args = after.clone();
            args.push(Value::Int(max as i64));
            match scan(self.set.get(shard), sql, args).await {
                Err(ReadError::TooMany) if max > 1 => max /= 2,
                other => return Ok(other?.rows),
            }
        }
    }
}

/// Reads many rows as fresh as the primary has them, from a standby if it has caught up.
pub(super) async fn scan(
    shard: &Shard,
    sql: &'static Sql,
    args: Vec<Value>,
) -> Result<ReadResponse<Rows>, ReadError> {
    let read = async { shard.read(shard.freshness_now().await?, sql, args).await };
    shard.timeout(READ_TIMEOUT, read).await.unwrap_or(Err(ReadError::Deadline))
}

/// Packs rows that are in list order, with `id2`, time and data starting at `column`.
pub(super) fn pack_edges(rows: &[Row], column: usize) -> Result<Edges, StorageError> {
    let parts = rows.iter().map(|row| {
        let (id2, time) = (id(row, column)?, time(row, column + 1)?);
        Ok(EdgeRef { id2, time, data: row.blob(column + 2)? })
    });
    Ok(Edges::from_sorted(parts.collect::<Result<Vec<_>, StorageError>>()?))
}

fn edge(row: &Row, column: usize) -> Result<Edge, StorageError> {
    let (id2, time) = (id(row, column)?, time(row, column + 1)?);
    Ok(Edge { id2, time, data: data(row, column + 2)? })
}

fn edge_ref(edge: &Edge) -> EdgeRef<'_> {
    EdgeRef { id2: edge.id2, time: edge.time, data: edge.data.bytes() }
}
