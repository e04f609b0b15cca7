//! The entries of unique indexes. Only transactions write them. `hk` is the shard-key hash.

use seawall_store::{Expect, Op, Row, Sql, Value};

use super::rows::{id, int, otype};
use super::{Storage, StorageError};
use crate::id::Id;
use crate::unique::{IndexId, UniqueKey};

pub(super) const HOLDER: Sql = Sql {
    name: "the holder of a unique value",
    text: "SELECT id FROM graph_unique WHERE hk = $1 AND otype = $2 AND field = $3 AND digest = $4",
};
const GUARD: Sql = Sql {
    name: "check the holder of a unique value",
    text: "SELECT id FROM graph_unique WHERE hk = $1 AND otype = $2 AND field = $3 AND digest = $4 AND id = $5",
};
const PUT: Sql = Sql {
    name: "claim a unique value",
    text: "INSERT INTO graph_unique (hk, otype, field, digest, id) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, otype, field, digest) DO UPDATE SET id = excluded.id",
};
const DELETE: Sql = Sql {
    name: "release a unique value",
    text: "DELETE FROM graph_unique WHERE hk = $1 AND otype = $2 AND field = $3 AND digest = $4",
};
const PAGE: Sql = Sql {
    name: "a page of unique values",
    text: "SELECT otype, field, digest, id FROM graph_unique
           WHERE (hk, otype, field, digest) > ($1, $2, $3, $4) ORDER BY hk, otype, field, digest LIMIT $5",
};

/// Conflicts unless the value has this holder.
pub(super) fn guard(key: UniqueKey, holder: Option<Id>) -> Op {
    match holder {
        Some(_) => Op::one(&GUARD, args(key, holder)),
        None => Op { sql: &HOLDER, args: args(key, None), expect: Expect::Rows(0) },
    }
}

/// Never conflicts.
pub(super) fn write(key: UniqueKey, holder: Option<Id>) -> Op {
    Op::any(if holder.is_some() { &PUT } else { &DELETE }, args(key, holder))
}

fn args(key: UniqueKey, holder: Option<Id>) -> Vec<Value> {
    let IndexId { otype, field } = key.index;
    let mut args: Vec<Value> =
        vec![key.hk().into(), otype.into(), i64::from(field).into(), key.digest.into()];
    args.extend(holder.map(Value::from));
    args
}

impl Storage {
    pub(crate) async fn unique_holder(&self, key: UniqueKey) -> Result<Option<Id>, StorageError> {
        let found = self.read(self.set.of(key.hk()), &HOLDER, args(key, None)).await?;
        found.rows.first().map(|row| id(row, 0)).transpose()
    }

    /// The next entries of all indexes in hash order, with their holders. Empty after the last shard.
    pub(crate) async fn page_unique(
        &self,
        mut after: Option<UniqueKey>,
        max: usize,
    ) -> Result<Vec<(UniqueKey, Id)>, StorageError> {
        let mut next = Some(after.map_or(0, |key| self.set.index_of(key.hk())));
        while let Some(shard) = next {
            let from = match after.take() {
                Some(key) => args(key, None),
                None => vec![self.first_hk(shard), Value::Int(0), Value::Int(0), Value::Blob(vec![0])],
            };
            let rows = self.page(shard, &PAGE, from, max).await?;
            if !rows.is_empty() {
                return rows.iter().map(entry).collect();
            }
            next = self.set.topology().next_by_hash(shard);
        }
        Ok(Vec::new())
    }
}

fn entry(row: &Row) -> Result<(UniqueKey, Id), StorageError> {
    let index = IndexId { otype: otype(row, 0)?, field: int(row, 1)? };
    let digest = <[u8; 16]>::try_from(row.blob(2)?)
        .map_err(|_| StorageError::Failed("a unique value has a digest of the wrong length".to_owned()))?;
    Ok((UniqueKey { index, digest }, id(row, 3)?))
}
