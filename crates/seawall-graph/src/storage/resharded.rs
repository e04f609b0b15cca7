//! Association writes that began before a split or its rollback.
//!
//! A write whose ids share a shard is one batch, and its idempotency key is stored with `id1`. Otherwise it takes
//! three batches, and the key is stored with the lower id. A split or a rollback changes the form, so a retry would
//! miss its first attempt and apply the write again. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::limits::{IDEMPOTENCY_KEPT, ROWS_MAX};
use seawall_store::{Op, Sql};

use super::{Fence, IdPair, Intent, PlannedWrite, ShardError, Storage, StorageError, batch};
use crate::call::{Data, Idempotency, Time, WriteResult};
use crate::message::Changeset;

/// Always conflicts, so its batch succeeds only as a replay of an earlier one with the same key.
pub(super) const PROBE: Sql = Sql { name: "probe for an earlier commit", text: "SELECT 1 WHERE 1 = 0" };

impl Storage {
    /// Whether the store may hold an idempotency key from a time when this write had the other form.
    pub(super) fn may_have_changed_form(&self, planned: &PlannedWrite) -> bool {
        let (a, b) = planned.ids();
        if a.shard() == b.shard() || self.clock.now().since(self.opened_at) > IDEMPOTENCY_KEPT {
            return false;
        }
        let (a, b) = (self.shard_for(a), self.shard_for(b));
        if a.index() == b.index() { a.history() != 0 } else { a.parent().or(b.parent()).is_some() }
    }

    /// The result of an earlier attempt in the other form, if there was one.
    pub(super) async fn replay_other_form(
        &self,
        fence: &dyn Fence,
        planned: &PlannedWrite,
        key: Idempotency,
        deadline: Deadline,
    ) -> Result<Option<Changeset>, ShardError> {
        let (id1, id2) = planned.ids();
        let (pair, is_cross_shard) = (IdPair::new(id1, id2), self.pair(planned).is_some());
        let id = if is_cross_shard { id1 } else { pair.low };
        let shard = self.shard_for(id);
        let probe = || batch(fence, shard, id.hk(), Some(key), vec![Op::one(&PROBE, Vec::new())], Vec::new());
        let committed = match self.commit(shard, deadline, false, probe).await.0 {
            Ok(committed) => committed,
            Err(StorageError::Conflict { .. }) => return Ok(None),
            Err(error) => return Err(ShardError { shard: shard.index(), error: error.into() }),
        };
        // The number of statements tells the forms apart: one records an intent, and an edge takes two.
        match (committed.rows.len(), is_cross_shard) {
            (0, _) => {
                let result = WriteResult::AssocChanged(false);
                Ok(Some(Changeset { result, changes: Vec::new(), replayed: true }))
            }
            (1, false) => {
                // A replay reports only versions, so it needs no time or data.
                let unknown = (Time::from_seconds(0), Data::default());
                self.replay(fence, &self.new_intent(pair, planned, unknown, Some(key))).await.map(Some)
            }
            (2.., true) => self.replay_single_batch(planned, committed).map(Some),
            _ => Ok(None),
        }
    }

    /// The interrupted writes whose ids a rollback has put on one shard. Complete them before the first write of a term:
    /// writes of such a pair take no lock and look for no intent, so a later repair would undo them.
    pub(crate) async fn merged_intents(
        &self,
        is_wanted: impl Fn(u32) -> bool,
    ) -> Result<Vec<Intent>, StorageError> {
        let mut merged = Vec::new();
        for shard in 0..self.set.len() {
            if self.set.get(shard).history() == 0 || !is_wanted(shard) {
                continue;
            }
            let intents = self.intents(shard, Wall(i64::MAX), ROWS_MAX).await?;
            merged.extend(intents.into_iter().filter(|intent| self.pair(&intent.planned).is_none()));
        }
        Ok(merged)
    }
}
