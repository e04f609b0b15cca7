//! Association list queries: served from the cached head (the newest edges) if it covers them, and otherwise
//! from the store.

use super::{Follower, ReadOptions, ReadResult, fill_missing, fresh};
use crate::call::{AssocType, GraphError, Key, Time};
use crate::cursor::EdgeCursor;
use crate::edges::{EdgeRef, EdgeSlice, Edges};
use crate::id::Id;
use crate::limits::{HEAD_INITIAL, HEAD_MAX, OFFSET_MAX};
use crate::message::{ListHead, PointQuery, RangeQuery};

/// Above this many `id2`s, one scan with a binary search per edge is faster than one scan per `id2`.
const SCANS_MAX: usize = 4;

impl Follower {
    /// A list's length from the cache. On `None`, call [`Follower::count`].
    #[must_use]
    pub fn cached_count(&self, id1: Id, atype: AssocType, options: &ReadOptions<'_>) -> Option<u64> {
        let freshness = self.cache_freshness(Key::List(id1, atype), options)?;
        fresh(self.cache.count(id1, atype, freshness.min_version, self.clock.coarse()))
    }

    /// A list's length (TAO's `assoc_count`).
    ///
    /// # Errors
    /// As [`Follower::object`].
    pub async fn count(
        &self,
        id1: Id,
        atype: AssocType,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<u64>, GraphError> {
        let head = self.head(id1, atype, 0, options).await?;
        Ok(ReadResult { value: head.value.count, is_stale: head.is_stale })
    }

    /// The lengths of several lists of one type, in request order.
    ///
    /// # Errors
    /// As [`Follower::object`].
    pub async fn counts(
        &self,
        id1s: &[Id],
        atype: AssocType,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<Vec<u64>>, GraphError> {
        let cached = id1s.iter().map(|id1| self.cached_count(*id1, atype, options)).collect();
        fill_missing(cached, |n| self.count(id1s[n], atype, options)).await
    }

    /// [`Follower::range`] from the cache, without copying; `None` on a miss.
    #[must_use]
    pub fn cached_range(
        &self,
        id1: Id,
        atype: AssocType,
        pos: u32,
        limit: u32,
        options: &ReadOptions<'_>,
    ) -> Option<EdgeSlice> {
        let freshness = self.cache_freshness(Key::List(id1, atype), options)?;
        let end = pos.saturating_add(limit);
        let head = fresh(self.cache.head(id1, atype, end, freshness.min_version, self.clock.coarse()))?;
        Some(EdgeSlice::new(head.edges, pos, limit))
    }

    /// Up to `limit` edges from position `pos`, newest first (TAO's `assoc_range`).
    ///
    /// # Errors
    /// As [`Follower::object`]; [`GraphError::Invalid`] if `pos` is within the list but above [`OFFSET_MAX`].
    pub async fn range(
        &self,
        id1: Id,
        atype: AssocType,
        pos: u32,
        limit: u32,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<EdgeSlice>, GraphError> {
        if let Some(value) = self.cached_range(id1, atype, pos, limit, options) {
            return Ok(ReadResult { value, is_stale: false });
        }
        let end = pos.saturating_add(limit);
        let edges = if end > HEAD_MAX {
            // A range that ends past the cacheable head needs only a short head, to learn the list's length.
            HEAD_INITIAL
        } else if pos == 0 {
            end.max(HEAD_INITIAL)
        } else {
            // A fill starts at the newest edge, so one for each page would take quadratic time.
            end.next_power_of_two().clamp(HEAD_INITIAL, HEAD_MAX)
        };
        let head = self.head(id1, atype, edges, options).await?;
        // A position past the end is handled here, because the store would scan the whole list to find
        // nothing.
        if edges >= end || head.value.is_complete() || u64::from(pos) >= head.value.count {
            return Ok(head.map(|head| EdgeSlice::new(head.edges, pos, limit)));
        }
        if pos > OFFSET_MAX {
            let message =
                format!("the position must be at most {OFFSET_MAX}; use a time range to read further");
            return Err(GraphError::Invalid(message));
        }
        let range = RangeQuery { id1, atype, high: Time::MAX, low: Time::MIN, skip: pos, limit };
        self.range_from_store(range, options).await
    }

    /// [`Follower::time_range`] from the cache; `None` on a miss.
    #[must_use]
    pub fn cached_time_range(
        &self,
        id1: Id,
        atype: AssocType,
        high: Time,
        low: Time,
        limit: u32,
        options: &ReadOptions<'_>,
    ) -> Option<EdgeSlice> {
        EdgeSlice::time_range(&self.cached_head(id1, atype, options)?, high, low, limit)
    }

    /// The newest `limit` edges with a time from `low` to `high` inclusive (TAO's `assoc_time_range`).
    ///
    /// # Errors
    /// As [`Follower::object`].
    pub async fn time_range(
        &self,
        id1: Id,
        atype: AssocType,
        high: Time,
        low: Time,
        limit: u32,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<EdgeSlice>, GraphError> {
        if let Some(value) = self.cached_time_range(id1, atype, high, low, limit, options) {
            return Ok(ReadResult { value, is_stale: false });
        }
        let head = self.head(id1, atype, HEAD_INITIAL, options).await?;
        match EdgeSlice::time_range(&head.value, high, low, limit) {
            Some(value) => Ok(ReadResult { value, is_stale: head.is_stale }),
            None => {
                self.range_from_store(RangeQuery { id1, atype, high, low, skip: 0, limit }, options).await
            }
        }
    }

    /// Like [`Follower::time_range`], for the edges that follow a cursor.
    pub(crate) async fn page(
        &self,
        id1: Id,
        atype: AssocType,
        after: Option<EdgeCursor>,
        (high, low): (Time, Time),
        limit: u32,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<EdgeSlice>, GraphError> {
        let Some(after) = after.filter(|after| after.time <= high) else {
            return self.time_range(id1, atype, high, low, limit, options).await;
        };

        let head = self.head(id1, atype, HEAD_INITIAL, options).await?;
        let first = head.value.edges.first_after(after.time, after.id2);
        if let Some(value) = EdgeSlice::down_to(&head.value, first, low, limit) {
            return Ok(ReadResult { value, is_stale: head.is_stale });
        }

        let edges = self.upstream.range_after(id1, atype, after, low, limit, options.deadline).await?;
        Ok(ReadResult { value: EdgeSlice::new(edges, 0, limit), is_stale: false })
    }

    /// [`Follower::points`] from the cache; `None` on a miss. Copies the result if there are several `id2s`.
    #[must_use]
    pub fn cached_points(
        &self,
        id1: Id,
        atype: AssocType,
        id2s: &[Id],
        high: Time,
        low: Time,
        options: &ReadOptions<'_>,
    ) -> Option<EdgeSlice> {
        let head = self.cached_head(id1, atype, options)?;
        match id2s {
            [_] => EdgeSlice::points(&head, id2s, high, low),
            _ => EdgeSlice::points(&head, &sorted(id2s), high, low),
        }
    }

    /// The edges to `id2s` with a time from `low` to `high`, in list order (TAO's `assoc_get`).
    ///
    /// # Errors
    /// As [`Follower::object`].
    pub async fn points(
        &self,
        id1: Id,
        atype: AssocType,
        id2s: &[Id],
        high: Time,
        low: Time,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<EdgeSlice>, GraphError> {
        if let Some(value) = self.cached_points(id1, atype, id2s, high, low, options) {
            return Ok(ReadResult { value, is_stale: false });
        }
        let targets = sorted(id2s);
        let head = self.head(id1, atype, HEAD_INITIAL, options).await?;
        if let Some(value) = EdgeSlice::points(&head.value, &targets, high, low) {
            return Ok(ReadResult { value, is_stale: head.is_stale });
        }
        let id2s = targets.clone();
        let edges = self.upstream.points(PointQuery { id1, atype, id2s }, options.deadline).await?;
        let edges = select(&edges, &targets, high, low);
        Ok(ReadResult { value: EdgeSlice { first: 0, len: edges.len(), edges }, is_stale: false })
    }

    /// The cached head of a list, of any length.
    fn cached_head(&self, id1: Id, atype: AssocType, options: &ReadOptions<'_>) -> Option<ListHead> {
        let freshness = self.cache_freshness(Key::List(id1, atype), options)?;
        fresh(self.cache.head(id1, atype, 0, freshness.min_version, self.clock.coarse()))
    }

    /// Reads a range beyond the cached head from the store, which satisfies any freshness requirement.
    async fn range_from_store(
        &self,
        range: RangeQuery,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<EdgeSlice>, GraphError> {
        let edges = self.upstream.range(range, options.deadline).await?;
        Ok(ReadResult { value: EdgeSlice { first: 0, len: edges.len(), edges }, is_stale: false })
    }
}

impl<T> ReadResult<T> {
    fn map<U>(self, f: impl FnOnce(T) -> U) -> ReadResult<U> {
        ReadResult { value: f(self.value), is_stale: self.is_stale }
    }
}

impl EdgeSlice {
    fn new(edges: Edges, pos: u32, limit: u32) -> EdgeSlice {
        let first = edges.len().min(pos as usize);
        let len = (edges.len() - first).min(limit as usize);
        EdgeSlice { edges, first, len }
    }

    /// The edges in a time range, or `None` if the head does not cover it.
    fn time_range(head: &ListHead, high: Time, low: Time, limit: u32) -> Option<EdgeSlice> {
        EdgeSlice::down_to(head, head.edges.first_at_or_before(high), low, limit)
    }

    /// The edges from index `first` down to the time `low`, or `None` if the head does not cover them.
    fn down_to(head: &ListHead, first: usize, low: Time, limit: u32) -> Option<EdgeSlice> {
        // Times are integers, so `low - 1` finds the first edge older than `low`.
        let below = low.as_micros().checked_sub(1).map(Time::from_micros);
        let end = below.map_or(head.edges.len(), |below| head.edges.first_at_or_before(below));
        let matching = end.saturating_sub(first);
        let len = matching.min(limit as usize);
        let is_covered = matching >= limit as usize || end < head.edges.len() || head.is_complete();
        is_covered.then(|| EdgeSlice { edges: head.edges.clone(), first, len })
    }

    /// The edges to the sorted `targets`, or `None` if one is missing from an incomplete head.
    fn points(head: &ListHead, targets: &[Id], high: Time, low: Time) -> Option<EdgeSlice> {
        if let [id2] = targets {
            // The common case needs no copy.
            let found = head.edges.iter().position(|edge| edge.id2 == *id2);
            if found.is_none() && !head.is_complete() {
                return None;
            }
            let is_within = |n: &usize| head.edges.get(*n).is_some_and(|edge| is_between(edge, high, low));
            let len = usize::from(found.as_ref().is_some_and(is_within));
            return Some(EdgeSlice { edges: head.edges.clone(), first: found.unwrap_or(0), len });
        }
        let has_all = || {
            if targets.len() <= SCANS_MAX {
                targets.iter().all(|id2| head.edges.find(*id2).is_some())
            } else {
                head.edges.iter().filter(|edge| targets.binary_search(&edge.id2).is_ok()).count()
                    == targets.len()
            }
        };
        if !head.is_complete() && !has_all() {
            return None;
        }
        let edges = select(&head.edges, targets, high, low);
        Some(EdgeSlice { first: 0, len: edges.len(), edges })
    }
}

fn sorted(ids: &[Id]) -> Vec<Id> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids.dedup();
    ids
}

fn select(edges: &Edges, targets: &[Id], high: Time, low: Time) -> Edges {
    Edges::from_sorted(
        edges.iter().filter(|edge| targets.binary_search(&edge.id2).is_ok() && is_between(*edge, high, low)),
    )
}

fn is_between(edge: EdgeRef<'_>, high: Time, low: Time) -> bool {
    (low..=high).contains(&edge.time)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::call::Version;

    proptest! {
        /// A head truncated at any length gives the same result as the whole list, or none.
        #[test]
        fn head_queries_agree_with_the_full_list(
            list in proptest::collection::btree_set((0..12_u32, 1..30_u64), 0..25),
            head_len in 0..30_usize,
            high in 0..14_u32,
            low in 0..14_u32,
            limit in 0..10_u32,
            targets in proptest::collection::btree_set(1..32_u64, 1..8),
        ) {
            let mut seen = std::collections::BTreeSet::new();
            let list = list.into_iter().rev().filter(|edge| seen.insert(edge.1)).collect::<Vec<_>>();
            let id = |number: u64| Id::try_from(number).unwrap();
            let all = Edges::from_sorted(list.iter().map(|(time, id2)| EdgeRef { id2: id(*id2), time: Time::from_seconds(*time), data: b"" }));
            let head = ListHead { version: Version(1), count: all.len() as u64, edges: all.truncated(head_len) };
            let pairs = |slice: &EdgeSlice| slice.iter().map(|e| (e.time.seconds(), e.id2.get())).collect::<Vec<_>>();
            let within = |edge: &&(u32, u64)| (low..=high).contains(&edge.0);

            let expected = list.iter().filter(within).take(limit as usize).copied().collect::<Vec<_>>();
            match EdgeSlice::time_range(&head, Time::from_seconds(high), Time::from_seconds(low), limit) {
                Some(slice) => prop_assert_eq!(pairs(&slice), expected),
                None => prop_assert!(!head.is_complete()),
            }
            let expected = list.iter().filter(within).filter(|e| targets.contains(&e.1)).copied().collect::<Vec<_>>();
            let targets = targets.into_iter().map(id).collect::<Vec<_>>();
            match EdgeSlice::points(&head, &targets, Time::from_seconds(high), Time::from_seconds(low)) {
                Some(slice) => prop_assert_eq!(pairs(&slice), expected),
                None => prop_assert!(!head.is_complete()),
            }
        }
    }
}
