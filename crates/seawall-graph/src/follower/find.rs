//! Finds an object by a unique value: the index entry from the store, then the object from the cache.

use super::{Follower, ReadOptions};
use crate::call::{GraphError, Object};
use crate::id::Id;
use crate::limits::FILL_ATTEMPTS_MAX;
use crate::unique::UniqueKey;

impl Follower {
    /// The object that has the value. The result is never one that would be marked as stale.
    pub(crate) async fn find(
        &self,
        key: UniqueKey,
        options: &ReadOptions<'_>,
    ) -> Result<Option<Object>, GraphError> {
        // First: the index could be completed between a miss and this check.
        let is_built = self.upstream.is_index_built(key.index, options.deadline).await?;

        // The value may move to another object between the two reads.
        let mut previous = None;
        for _ in 0..FILL_ATTEMPTS_MAX {
            let holder = self.upstream.unique_holder(key, options.deadline).await?;
            let Some(id) = holder.filter(|_| holder != previous) else {
                if is_built {
                    return Ok(None);
                }
                return Err(GraphError::IndexIncomplete(key.index.name(&self.upstream.schema())));
            };
            if let Some(object) = self.object_with(id, key, options).await? {
                return Ok(Some(object));
            }
            previous = holder;
        }
        Err(GraphError::Busy)
    }

    /// The object, if it has the value. The cache may be behind the index, so only the store can deny that.
    async fn object_with(
        &self,
        id: Id,
        key: UniqueKey,
        options: &ReadOptions<'_>,
    ) -> Result<Option<Object>, GraphError> {
        for critical in [options.critical, true] {
            let read = self.object(id, &ReadOptions { critical, ..*options }).await?;
            if let Some((otype, data)) = read.value.object
                && !read.is_stale
                && otype == key.index.otype
                && key.index.key_in(&data) == Some(key)
            {
                return Ok(Some(Object { id, otype, version: read.value.version, data }));
            }
        }
        Ok(None)
    }
}
