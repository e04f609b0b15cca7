//! The columns `follow_up_at` and `follow_up`: the abuse checks that a link still needs. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Expect, Freshness, Op, Sql, Value};

use super::row::{self, columns};
use super::{READ_TIMEOUT, Storage, StorageError};
use crate::abuse::Signals;
use crate::link::{FollowUp, StoredLink};

const DUE: Sql = Sql {
    name: "links with a due follow-up",
    text: concat!(
        "SELECT ",
        columns!(),
        " FROM links WHERE follow_up_at <= $1 ORDER BY follow_up_at LIMIT $2"
    ),
};
/// Not an edit: it changes no redirect, so it keeps the version and publishes no event.
const REPLACE: Sql = Sql {
    name: "replace a follow-up",
    text: "UPDATE links SET follow_up_at = $5, follow_up = $6
           WHERE hk = $1 AND code = $2 AND version = $3 AND follow_up_at = $4 RETURNING code",
};

/// Bits of `follow_up`. Those between them are the watched signals.
const LOOKUP: i64 = 1;
/// To 0.2.0 it is a signal without weight.
const RECHECK: i64 = 1 << 62;

pub(super) fn encode(follow_up: FollowUp) -> i64 {
    let lookup = if follow_up.needs_lookup { LOOKUP } else { 0 };
    let recheck = if follow_up.needs_recheck { RECHECK } else { 0 };
    follow_up.watched.map_or(0, |signals| signals.0) << 1 | lookup | recheck
}

pub(super) fn decode((due_at, bits): (i64, i64)) -> FollowUp {
    let signals = (bits & !RECHECK) >> 1;
    FollowUp {
        due_at: Wall(due_at),
        needs_lookup: bits & LOOKUP != 0,
        needs_recheck: bits & RECHECK != 0,
        watched: (signals != 0).then_some(Signals(signals)),
    }
}

impl Storage {
    /// The links that have been due longest. This poll bypasses the guard, which judges the store by what visitors see.
    pub async fn due_follow_ups(
        &self,
        shard: u32,
        now: Wall,
        max: usize,
    ) -> Result<Vec<StoredLink>, StorageError> {
        let shard = self.shards.get(shard);
        let read = shard.read(Freshness::Primary, &DUE, vec![now.0.into(), Value::Int(max as i64)]);
        let found = shard.timeout(READ_TIMEOUT, read).await.map_err(|_| StorageError::Busy)?;
        row::parse_all(&found?.rows)
    }

    /// Gives each link another follow-up, unless the link or its due time has changed since it was read. Returns the
    /// links that were changed.
    pub async fn replace_follow_ups(
        &self,
        shard: u32,
        changes: Vec<(StoredLink, Option<FollowUp>)>,
        deadline: Deadline,
    ) -> Result<Vec<StoredLink>, StorageError> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let due_at = |follow_up: Option<FollowUp>| follow_up.map(|follow_up| follow_up.due_at.0).into();
        let ops = changes.iter().map(|(link, new)| {
            let args = vec![
                self.hk(&link.id.code).into(),
                link.id.to_string().into(),
                i64::from(link.version).into(),
                due_at(link.follow_up),
                due_at(*new),
                new.map(encode).into(),
            ];
            Op { sql: &REPLACE, args, expect: Expect::Any }
        });
        let shard = self.shards.get(shard);
        let rows = self.write(shard, &Batch::new(shard.hk_min(), ops.collect()), deadline).await?.rows;
        let changed = changes.into_iter().zip(rows).filter(|(_, rows)| !rows.is_empty());
        Ok(changed.map(|((link, follow_up), _)| StoredLink { follow_up, ..link }).collect())
    }
}
