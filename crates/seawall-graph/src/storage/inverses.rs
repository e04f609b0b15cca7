//! Reads and writes single directions of an association, to make the two match after one shard has lost commits.

use seawall_store::{Op, Sql, Value};

use super::plan::EdgeKey;
use super::{Attempt, Fence, IdPair, ShardError, Storage, StorageError, WriteError, batch};
use crate::call::Edge;
use crate::message::ChangeRecord;
use crate::transaction::{Access, Row};

const VERIFIED_GET: Sql =
    Sql { name: "the verified histories", text: "SELECT histories FROM graph_verified WHERE hk = $1" };
const VERIFIED_PUT: Sql = Sql {
    name: "save the verified histories",
    text: "INSERT INTO graph_verified (hk, histories) VALUES ($1, $2)
           ON CONFLICT (hk) DO UPDATE SET histories = $2",
};

impl Storage {
    /// The history of each shard when all associations last matched their inverses; empty if all were 0.
    pub(crate) async fn verified_histories(&self) -> Result<Vec<u64>, StorageError> {
        let first = self.set.get(0);
        let found = self.read(first, &VERIFIED_GET, vec![first.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(Vec::new()) };
        Ok(row.blob(0)?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    /// Records that all associations match their inverses in the current histories.
    pub(crate) async fn save_verified_histories(&self, fence: &dyn Fence) -> Result<(), StorageError> {
        let first = self.set.get(0);
        let bytes: Vec<u8> = self.set.iter().flat_map(|shard| shard.history().to_le_bytes()).collect();
        let put = Op::one(&VERIFIED_PUT, vec![first.hk_min().into(), Value::Blob(bytes)]);
        let build = || batch(fence, first, first.hk_min(), None, vec![put.clone()], Vec::new());
        self.commit(first, self.internal_deadline(first), false, build).await.0?;
        Ok(())
    }

    /// Whether `edge` exists with the time and fields of `other`.
    pub(crate) async fn has_edge(&self, edge: EdgeKey, other: &Edge) -> Result<bool, StorageError> {
        Ok(self.edge(edge).await?.is_some_and(|(time, data)| time == other.time && data == other.data))
    }

    /// Makes two directions of an association equal, and returns the change, if any. The caller holds the pair's lock.
    ///
    /// `intact` is the shard, if any, that is known to have every write of the pair. Without one, a missing direction
    /// may be a lost add or a completed delete. The association is then kept, with its later time. One of a purged id is
    /// always deleted.
    pub(crate) async fn match_directions(
        &self,
        fence: &dyn Fence,
        [a, b]: [EdgeKey; 2],
        intact: Option<u32>,
    ) -> Result<Vec<ChangeRecord>, ShardError> {
        self.complete_pending(fence, IdPair::new(a.id1, a.id2)).await?;
        let read =
            async |edge: EdgeKey| self.edge(edge).await.map_err(ShardError::on(self.shard_of(edge.id1)));
        let (found_a, found_b) = (read(a).await?, read(b).await?);
        if found_a == found_b {
            return Ok(Vec::new());
        }
        let is_a_later = found_a.as_ref().map(|(time, _)| time) >= found_b.as_ref().map(|(time, _)| time);
        let keeps_a = intact.map_or(is_a_later, |shard| shard == self.shard_of(a.id1));
        let (wrong, right) = if keeps_a { (b, found_a.clone()) } else { (a, found_b.clone()) };

        // As a transaction, because the difference may be another transaction that has written one side so far.
        let mut accesses = vec![Access::new(Row::Edge(a, found_a)), Access::new(Row::Edge(b, found_b))];
        if self.is_purged(a.id1).await? || self.is_purged(b.id1).await? {
            accesses[0].set(Row::Edge(a, None));
            accesses[1].set(Row::Edge(b, None));
        } else {
            accesses[usize::from(keeps_a)].set(Row::Edge(wrong, right));
        }

        let shard = self.shard_of(wrong.id1);
        let commit =
            self.plan_commit(wrong.id1, None, accesses, Vec::new()).map_err(ShardError::on(shard))?;
        let deadline = self.internal_deadline(self.set.get(shard));
        match self.commit_transaction(fence, commit, deadline).await? {
            Attempt::Done(done) => return Ok(done.changes),
            Attempt::Conflict(Some(row)) => self.wait_for_row(fence, row, deadline).await,
            Attempt::Conflict(None) => {}
        }
        Err(ShardError { shard, error: WriteError::Store(StorageError::Busy) })
    }
}
