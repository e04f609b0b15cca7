//! The jobs of cascading deletes. A job is committed with the deletion of its object. `hk` is the shard-key hash.

use seawall_store::{Event, Op, Sql, Value};

use super::rows::{atype, id};
use super::{Fence, Storage, StorageError, batch};
use crate::call::AssocType;
use crate::id::Id;

pub(super) const TOPIC: &str = "graph-purge";

const ADD: Sql = Sql {
    name: "add a purge",
    text: "INSERT INTO graph_purges (hk, id, requests) VALUES ($1, $2, 1)
           ON CONFLICT (hk, id) DO UPDATE SET requests = graph_purges.requests + 1",
};
const PAGE: Sql = Sql {
    name: "a page of purges",
    text: "SELECT id, requests FROM graph_purges WHERE (hk, id) > ($1, $2) ORDER BY hk, id LIMIT $3",
};
const FINISH: Sql = Sql {
    name: "finish a purge",
    text: "DELETE FROM graph_purges WHERE hk = $1 AND id = $2 AND requests = $3",
};
const LISTS: Sql = Sql {
    name: "the lists of an id",
    text: "SELECT atype FROM graph_lists WHERE hk = $1 AND id1 = $2 AND count > 0",
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct PurgeJob {
    pub(crate) id: Id,
    /// A request that arrives after the last check of the lists changes this, and so keeps the job.
    requests: i64,
}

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
    ) -> Result<Vec<PurgeJob>, StorageError> {
        let from: Vec<Value> = match after {
            Some(id) => vec![id.hk().into(), id.into()],
            None => vec![self.first_hk(shard), Value::Int(0)],
        };
        let rows = self.page(shard, &PAGE, from, max).await?;
        rows.iter().map(|row| Ok(PurgeJob { id: id(row, 0)?, requests: row.int(1)? })).collect()
    }

    /// The types of an id's lists that are not empty.
    pub(crate) async fn lists_of(&self, id1: Id) -> Result<Vec<AssocType>, StorageError> {
        let found = self.read(self.shard_for(id1), &LISTS, vec![id1.hk().into(), id1.into()]).await?;
        found.rows.iter().map(|row| atype(row, 0)).collect()
    }

    pub(crate) async fn finish_purge(&self, fence: &dyn Fence, job: PurgeJob) -> Result<(), StorageError> {
        let shard = self.shard_for(job.id);
        let op = Op::any(&FINISH, vec![job.id.hk().into(), job.id.into(), job.requests.into()]);
        let build = || batch(fence, shard, job.id.hk(), None, vec![op.clone()], Vec::new());
        self.commit(shard, self.internal_deadline(shard), false, build).await.0?;
        Ok(())
    }
}
