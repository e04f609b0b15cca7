//! The jobs of cascading deletes. A job is committed with the deletion of its object. `hk` is the shard-key hash.
//!
//! From that commit on the id is *purged*: a write that would add to one of its lists conflicts in its first batch on
//! that shard. One that has passed that batch has a lock or an intent there, and the job waits for it.

use seawall_store::{Event, Op, Sql, Value};

use super::rows::{atype, id};
use super::{EdgeKey, Fence, ShardError, Storage, StorageError, WriteError};
use crate::call::AssocType;
use crate::id::Id;

pub(super) const TOPIC: &str = "graph-purge";

const ADD: Sql = Sql {
    name: "add a purge",
    text: "INSERT INTO graph_purges (hk, id, is_done) VALUES ($1, $2, 0)
           ON CONFLICT (hk, id) DO UPDATE SET is_done = 0",
};
const GET: Sql = Sql { name: "a purge", text: "SELECT id FROM graph_purges WHERE hk = $1 AND id = $2" };
pub(super) const PAGE: Sql = Sql {
    name: "a page of purges",
    text: "SELECT id FROM graph_purges WHERE (hk, id) > ($1, $2) AND is_done = 0 ORDER BY hk, id LIMIT $3",
};
const FINISH: Sql =
    Sql { name: "finish a purge", text: "UPDATE graph_purges SET is_done = 1 WHERE hk = $1 AND id = $2" };
const IN_PROGRESS: Sql = Sql {
    name: "a write in progress on an id's lists",
    text: "SELECT atype, id2 FROM graph_locks WHERE hk = $1 AND id1 = $2 AND id2 > 0
           UNION ALL SELECT atype, high FROM graph_intents WHERE hk = $1 AND low = $2 LIMIT 1",
};
const LISTS: Sql = Sql {
    name: "the lists of an id",
    text: "SELECT atype FROM graph_lists WHERE hk = $1 AND id1 = $2 AND count > 0",
};

/// Never conflicts.
pub(super) fn add_job(id: Id) -> Op {
    Op::any(&ADD, vec![id.hk().into(), id.into()])
}

/// Announces a job to the leader of its id, which may not be the process that commits it.
pub(super) fn event(id: Id) -> Event {
    Event::new(TOPIC, &id.get().to_be_bytes(), Vec::new())
}

impl Storage {
    /// Notes that a shard may have a job for this process.
    pub(crate) fn announce_purges(&self, shard: u32) {
        self.purges_announced[shard as usize].notify_one();
    }

    pub(crate) async fn wait_for_purges(&self, shard: u32) {
        self.purges_announced[shard as usize].notified().await;
    }

    pub(crate) async fn purge_jobs(
        &self,
        shard: u32,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<Id>, StorageError> {
        let from: Vec<Value> = match after {
            Some(id) => vec![id.hk().into(), id.into()],
            None => vec![self.first_hk(shard), Value::Int(0)],
        };
        let rows = self.page(shard, &PAGE, from, max).await?;
        rows.iter().map(|row| id(row, 0)).collect()
    }

    /// The types of an id's lists that are not empty.
    pub(crate) async fn lists_of(&self, id1: Id) -> Result<Vec<AssocType>, StorageError> {
        let found = self.read(self.shard_for(id1), &LISTS, vec![id1.hk().into(), id1.into()]).await?;
        found.rows.iter().map(|row| atype(row, 0)).collect()
    }

    /// An association of the id whose write has begun and not ended, if there is one.
    pub(crate) async fn edge_in_progress(&self, id1: Id) -> Result<Option<EdgeKey>, StorageError> {
        let found = self.read(self.shard_for(id1), &IN_PROGRESS, vec![id1.hk().into(), id1.into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        Ok(Some(EdgeKey { id1, atype: atype(row, 0)?, id2: id(row, 1)? }))
    }

    pub(crate) async fn finish_purge(&self, fence: &dyn Fence, id: Id) -> Result<(), WriteError> {
        let op = Op::any(&FINISH, vec![id.hk().into(), id.into()]);
        self.commit_step(fence, id.hk(), vec![op]).await.map(drop).map_err(|failed| failed.error)
    }

    pub(crate) async fn is_purged(&self, id: Id) -> Result<bool, ShardError> {
        let found = self.read(self.shard_for(id), &GET, vec![id.hk().into(), id.into()]).await;
        Ok(!found.map_err(ShardError::on(self.shard_of(id)))?.rows.is_empty())
    }

    /// Explains a conflict: fails if one of these edges would go into a list of a purged id.
    pub(super) async fn check_not_purged(&self, puts: &[EdgeKey]) -> Result<(), ShardError> {
        for edge in puts {
            if self.is_purged(edge.id1).await? {
                return Err(ShardError {
                    shard: self.shard_of(edge.id1),
                    error: WriteError::Purged(edge.id1),
                });
            }
        }
        Ok(())
    }
}
