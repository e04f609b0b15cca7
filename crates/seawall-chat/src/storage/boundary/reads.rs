//! Merges a channel's SQL rows with its segments.
//!
//! Rows and index are read by separate statements, and messages can move in between. So the index is read before and
//! after the rows. If segments were only added meanwhile, the later index has whatever the rows lack; if they were only
//! removed, the earlier one has. The read repeats only if both happened, so a bulk move does not starve it.

use std::collections::BTreeMap;

use seawall_store::{Sql, StorageError};

use crate::id::Id;
use crate::storage::channel_reader::ChannelReader;
use crate::storage::tier::{Segment, StoredMessage};

/// Attempts at one read, after which it fails as busy.
const ATTEMPTS_MAX: usize = 16;
/// Index rows that are read first. Two full segments cover any page.
const FIRST_SEGMENTS: usize = 8;

/// The segments that overlap `$3..=$4`, each followed by the channel's counters. Without a segment, one row has only
/// the counters. Ranges are disjoint, so at most one starts before `$3`.
macro_rules! index_in_order {
    ($order:literal) => {
        concat!(
            "SELECT s.*, v.version - v.removals, v.removals FROM chat_segment_versions AS v
             LEFT JOIN (SELECT * FROM chat_segments
                        WHERE hk = $1 AND channel_id = $2 AND last_id >= $3 AND first_id <= $4
                            AND first_id >= COALESCE((SELECT MAX(p.first_id) FROM chat_segments AS p
                                WHERE p.hk = $1 AND p.channel_id = $2 AND p.first_id <= $3), $3)
                        ORDER BY first_id ",
            $order,
            " LIMIT $5) AS s ON 1 = 1
             WHERE v.hk = $1 AND v.channel_id = $2"
        )
    };
}

const OLDEST_SEGMENTS: Sql = Sql { name: "the oldest segments in a range", text: index_in_order!("ASC") };
const NEWEST_SEGMENTS: Sql = Sql { name: "the newest segments in a range", text: index_in_order!("DESC") };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::storage) enum Order {
    OldestFirst,
    NewestFirst,
}

/// At most `limit` messages from one end of `first..=last`.
#[derive(Debug, Clone, Copy)]
pub(in crate::storage) struct Span {
    pub(in crate::storage) first: i64,
    pub(in crate::storage) last: i64,
    pub(in crate::storage) order: Order,
    pub(in crate::storage) limit: usize,
}

impl Span {
    pub(in crate::storage) fn before(id: Id, limit: u32) -> Span {
        Span { first: 0, last: id.to_sql() - 1, order: Order::NewestFirst, limit: limit as usize }
    }

    pub(in crate::storage) fn since(id: Id, limit: u32) -> Span {
        Span { first: id.to_sql(), last: i64::MAX, order: Order::OldestFirst, limit: limit as usize }
    }

    pub(in crate::storage) fn after(id: Id, limit: u32) -> Span {
        Span::since(Id(id.0.saturating_add(1)), limit)
    }

    pub(in crate::storage) fn only(id: Id) -> Span {
        Span { last: id.to_sql(), ..Span::since(id, 1) }
    }

    /// Ends the span at the last row that SQL returned, for a read that may have stopped short of its limit.
    pub(in crate::storage) fn until(self, last_row: Option<Id>) -> Span {
        Span { last: last_row.map_or(self.last, Id::to_sql), ..self }
    }

    /// An id's sort key in the result.
    fn rank(self, id: i64) -> i64 {
        match self.order {
            Order::OldestFirst => id,
            Order::NewestFirst => -id,
        }
    }

    /// The lowest rank that a message of the segment can have; `None` if the segment is outside the span.
    fn lowest_rank(self, segment: &Segment) -> Option<i64> {
        let first = segment.first_id.max(self.first);
        let last = segment.last_id.min(self.last);
        (first <= last).then(|| self.rank(first).min(self.rank(last)))
    }

    /// The part of a segment's messages, which are oldest first, that the result may need.
    fn select(self, messages: &[StoredMessage]) -> &[StoredMessage] {
        let from_first = &messages[messages.partition_point(|message| message.id.to_sql() < self.first)..];
        let inside = &from_first[..from_first.partition_point(|message| message.id.to_sql() <= self.last)];

        let count = inside.len().min(self.limit);
        match self.order {
            Order::OldestFirst => &inside[..count],
            Order::NewestFirst => &inside[inside.len() - count..],
        }
    }
}

/// The result of a read in SQL, and the segments that hold the rest of its span.
pub(in crate::storage) struct Snapshot<T> {
    pub(in crate::storage) in_sql: Vec<T>,
    /// In the span's order.
    pub(in crate::storage) segments: Vec<Segment>,
    /// Whether a message may be in both. The copy from SQL may then lack its reactions.
    may_overlap: bool,
}

#[derive(Default)]
struct Index {
    segments: Vec<Segment>,
    additions: i64,
    removals: i64,
}

impl ChannelReader<'_> {
    /// Runs `read`, which reads `span` in SQL, and finds the segments that complete it. Does not contact the tier.
    pub(in crate::storage) async fn snapshot<T, F>(
        &self,
        span: Span,
        read: impl Fn() -> F,
    ) -> Result<Snapshot<T>, StorageError>
    where
        F: Future<Output = Result<Vec<T>, StorageError>>,
    {
        if !self.storage.has_tier() {
            return Ok(Snapshot { in_sql: read().await?, segments: Vec::new(), may_overlap: false });
        }

        let mut before = self.index(span).await?;
        for _ in 0..ATTEMPTS_MAX {
            let in_sql = read().await?;
            let after = self.index(span).await?;

            let may_overlap = after.segments != before.segments;
            if after.removals == before.removals {
                return Ok(Snapshot { in_sql, segments: after.segments, may_overlap });
            }
            if after.additions == before.additions {
                return Ok(Snapshot { in_sql, segments: before.segments, may_overlap });
            }
            before = after;
        }
        Err(StorageError::Busy)
    }

    /// One item for each message of `span`, in its order. Loads only the segments that the result reaches.
    pub(in crate::storage) async fn merge<T>(
        &self,
        span: Span,
        snapshot: Snapshot<T>,
        id_of: impl Fn(&T) -> Id,
        convert: impl Fn(&StoredMessage) -> Result<T, StorageError>,
    ) -> Result<Vec<T>, StorageError> {
        let Snapshot { in_sql, segments, may_overlap } = snapshot;
        if segments.is_empty() {
            return Ok(in_sql);
        }

        let mut found = BTreeMap::new();
        for item in in_sql {
            found.insert(span.rank(id_of(&item).to_sql()), item);
        }

        for segment in &segments {
            let Some(lowest) = span.lowest_rank(segment) else { break };
            // A row inside the segment's range, such as a pin, can be read without the tier.
            let settled =
                if may_overlap { found.range(..lowest).count() } else { found.range(..=lowest).count() };
            if settled >= span.limit {
                break;
            }

            let moved = Box::pin(self.storage.load_segment(segment)).await?;
            for message in span.select(&moved) {
                found.insert(span.rank(message.id.to_sql()), convert(message)?);
            }
        }
        Ok(found.into_values().take(span.limit).collect())
    }

    /// Enough segments to fill the span by themselves, or else all that it has.
    async fn index(&self, span: Span) -> Result<Index, StorageError> {
        let index = self.read_index(span, FIRST_SEGMENTS).await?;

        // The first may have no message inside the span; every other has at least one.
        let messages: i64 = index.segments.iter().skip(1).map(|segment| segment.messages).sum();
        if index.segments.len() < FIRST_SEGMENTS || messages >= span.limit as i64 {
            return Ok(index);
        }
        self.read_index(span, span.limit + 1).await
    }

    async fn read_index(&self, span: Span, max: usize) -> Result<Index, StorageError> {
        let sql = match span.order {
            Order::OldestFirst => &OLDEST_SEGMENTS,
            Order::NewestFirst => &NEWEST_SEGMENTS,
        };
        let rows = self.read(sql, vec![span.first.into(), span.last.into(), (max as i64).into()]).await?;

        let mut index = Index::default();
        for row in &rows {
            let counters = row.values().len() - 2;
            index.additions = row.int(counters)?;
            index.removals = row.int(counters + 1)?;
            if !row.is_null(0) {
                index.segments.push(Segment::from_row(row)?);
            }
        }
        index.segments.sort_unstable_by_key(|segment| span.rank(segment.first_id));
        Ok(index)
    }
}
