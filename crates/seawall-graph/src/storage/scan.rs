//! Queries that continue at a cursor. Each seeks in an index, so a late page costs as much as the first. `hk` is the
//! shard-key hash.

use seawall_store::{Row, Sql, Value};

use super::read::{pack_edges, scan};
use super::rows::{data, id, time_columns, version};
use super::{Storage, StorageError};
use crate::call::{AssocType, Object, ObjectType, Time};
use crate::cursor::EdgeCursor;
use crate::edges::Edges;
use crate::id::Id;
use crate::limits::RANGE_MAX;

pub(super) const RANGE_AFTER: Sql = Sql {
    name: "a page of a list",
    text: "SELECT id2, time * 1000000 + micros, data FROM graph_assocs
           WHERE hk = $1 AND id1 = $2 AND atype = $3
               AND (time, micros, id2) < ($4, $5, $6) AND (time, micros) >= ($7, $8)
           ORDER BY time DESC, micros DESC, id2 DESC LIMIT $9",
};
pub(super) const OF_TYPE: Sql = Sql {
    name: "a page of objects of one type",
    text: "SELECT id, version, data FROM graph_objects
           WHERE (hk, id) > ($1, $2) AND otype = $3 ORDER BY hk, id LIMIT $4",
};

impl Storage {
    /// The edges that follow a cursor, down to the time `low`.
    pub(crate) async fn range_after(
        &self,
        id1: Id,
        atype: AssocType,
        after: EdgeCursor,
        low: Time,
        limit: u32,
    ) -> Result<Edges, StorageError> {
        let mut args: Vec<Value> = vec![id1.hk().into(), id1.into(), atype.into()];
        args.extend(time_columns(after.time));
        args.push(after.id2.into());
        args.extend(time_columns(low));
        args.push(i64::from(limit.min(RANGE_MAX)).into());
        pack_edges(&scan(self.shard_for(id1), &RANGE_AFTER, args).await?.rows, 0)
    }

    /// Like [`Storage::page_objects`], for one type. A deleted object is `None`: to skip those could take any time.
    pub(crate) async fn page_of_type(
        &self,
        shard: u32,
        otype: ObjectType,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<(Id, Option<Object>)>, StorageError> {
        let from: Vec<Value> = match after {
            Some(id) => vec![id.hk().into(), id.into(), otype.into()],
            None => vec![self.first_hk(shard), Value::Int(0), otype.into()],
        };
        let rows = self.page(shard, &OF_TYPE, from, max).await?;
        rows.iter().map(|row| object(row, otype)).collect()
    }
}

fn object(row: &Row, otype: ObjectType) -> Result<(Id, Option<Object>), StorageError> {
    let id = id(row, 0)?;
    if row.is_null(2) {
        return Ok((id, None));
    }
    Ok((id, Some(Object { id, otype, version: version(row, 1)?, data: data(row, 2)? })))
}
