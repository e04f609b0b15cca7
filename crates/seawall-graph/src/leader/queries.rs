//! Uncached queries, which any process sends to the store: by unique value, by type, and after a cursor.

use seawall_policy::deadline::Deadline;

use super::{Leader, Upstream};
use crate::call::{AssocType, GraphError, Object, ObjectType, Time};
use crate::cursor::EdgeCursor;
use crate::edges::Edges;
use crate::id::Id;
use crate::limits::{OBJECT_PAGE_BYTES_MAX, OBJECT_PAGE_MAX};
use crate::storage::IndexState;
use crate::unique::{IndexId, UniqueKey};

/// Deleted objects after which a page ends early.
const SKIPPED_MAX: usize = 10_000;

pub(crate) struct ObjectPage {
    pub(crate) objects: Vec<Object>,
    /// The last id that was examined; `None` at the end.
    pub(crate) next: Option<Id>,
}

impl Leader {
    /// The objects of a type in hash order, which no write and no split changes.
    pub(super) async fn objects_of_type(
        &self,
        otype: ObjectType,
        mut after: Option<Id>,
        limit: usize,
    ) -> Result<ObjectPage, GraphError> {
        let topology = self.storage.set.topology();
        let mut next_shard = Some(after.map_or(0, |id| self.storage.shard_of(id)));
        let mut objects = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;

        while let Some(shard) = next_shard {
            let max = (limit - objects.len() + skipped).min(OBJECT_PAGE_MAX);
            let rows = self.read_store(shard, self.storage.page_of_type(shard, otype, after, max)).await?;
            after = rows.last().map(|(id, _)| *id);
            if after.is_none() {
                next_shard = topology.next_by_hash(shard);
            }

            for (id, object) in rows {
                match object {
                    Some(object) => {
                        bytes += object.data.bytes().len();
                        objects.push(object);
                    }
                    None => skipped += 1,
                }
                if objects.len() >= limit || bytes >= OBJECT_PAGE_BYTES_MAX || skipped >= SKIPPED_MAX {
                    return Ok(ObjectPage { objects, next: Some(id) });
                }
            }
        }
        Ok(ObjectPage { objects, next: None })
    }
}

impl Upstream {
    pub(crate) async fn objects_of_type(
        &self,
        otype: ObjectType,
        after: Option<Id>,
        limit: usize,
        deadline: Deadline,
    ) -> Result<ObjectPage, GraphError> {
        if !(1..=OBJECT_PAGE_MAX).contains(&limit) {
            return Err(GraphError::Invalid(format!(
                "a page has 1 to {OBJECT_PAGE_MAX} objects, not {limit}"
            )));
        }
        self.0.with_deadline(deadline, self.0.objects_of_type(otype, after, limit)).await
    }

    pub(crate) async fn range_after(
        &self,
        id1: Id,
        atype: AssocType,
        after: EdgeCursor,
        low: Time,
        limit: u32,
        deadline: Deadline,
    ) -> Result<Edges, GraphError> {
        let reading = self.0.storage.range_after(id1, atype, after, low, limit);
        self.0.with_deadline(deadline, self.0.read_store(self.shard_of(id1), reading)).await
    }

    pub(crate) async fn unique_holder(
        &self,
        key: UniqueKey,
        deadline: Deadline,
    ) -> Result<Option<Id>, GraphError> {
        let shard = self.0.storage.set.index_of(key.hk());
        self.0.with_deadline(deadline, self.0.read_store(shard, self.0.storage.unique_holder(key))).await
    }

    pub(crate) async fn index_states(&self, deadline: Deadline) -> Result<Vec<IndexState>, GraphError> {
        self.0.with_deadline(deadline, self.0.read_store(0, self.0.storage.index_states())).await
    }

    /// Whether a value without an entry is free. Once true, only a schema change makes it false.
    pub(crate) async fn is_index_built(
        &self,
        index: IndexId,
        deadline: Deadline,
    ) -> Result<bool, GraphError> {
        let revision = self.schema_revision();
        if self.0.built_indexes.lock().get(&index) == Some(&revision) {
            return Ok(true);
        }

        let states = self.index_states(deadline).await?;
        let is_built = states.iter().any(|state| state.index == index && state.is_built);
        if is_built {
            self.0.built_indexes.lock().insert(index, revision);
        }
        Ok(is_built)
    }
}
