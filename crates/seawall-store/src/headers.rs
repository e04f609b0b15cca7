//! Remembers the topics and keys of a PostgreSQL shard's latest events, for its [selective readers](crate::selective).
//!
//! The monitor reads them with the poll that it runs anyway. So they cross the network once for all readers of a
//! process, and an event that no reader needs causes no query.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::types::Position;

/// Positions covered by one read. The statement in `selective` has the same number.
pub(crate) const WINDOW: u64 = 512;
/// Shard-key hashes are reduced to this many slots. The statement in `selective` has the same mask.
pub(crate) const SLOTS: usize = 4096;
/// Half a second at 8,000 events a second. A reader that is further behind asks the database.
const HEADERS_MAX: usize = 4096;
/// The most that a poll returns for one shard, so that the result for all shards stays within a read's limit.
const POLL_BYTES_MAX: usize = 48 << 10;

/// An event without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) at: Position,
    pub(crate) slot: usize,
    pub(crate) topic: String,
    pub(crate) key: Vec<u8>,
}

/// Empty until a selective reader has used the shard.
#[derive(Default)]
pub(crate) struct RecentHeaders(Mutex<Option<Span>>);

/// All events after `from`, up to and including `through`.
struct Span {
    from: Position,
    through: Position,
    headers: VecDeque<Header>,
}

impl RecentHeaders {
    /// The position after which the next poll should read headers, if it should.
    pub(crate) fn end(&self) -> Option<Position> {
        self.lock().as_ref().map(|span| span.through)
    }

    /// The headers in the window after `from`, and the position up to which they are complete.
    pub(crate) fn after(&self, from: Position) -> Option<(Vec<Header>, Position)> {
        let span = self.lock();
        let span = span.as_ref().filter(|span| (span.from..span.through).contains(&from))?;
        let through = span.through.min(window_end(from));
        let index = |position| span.headers.partition_point(|header| header.at <= position);
        Some((span.headers.range(index(from)..index(through)).cloned().collect(), through))
    }

    /// Records that `headers` are all events after `from`, up to and including `through`.
    pub(crate) fn record(&self, from: Position, through: Position, headers: &[Header]) {
        let mut span = self.lock();
        span.take_if(|span| span.through < from);
        let span = span.get_or_insert_with(|| Span { from, through: from, headers: VecDeque::new() });
        let known = span.through;
        span.headers.extend(headers.iter().filter(|header| header.at > known).cloned());
        span.through = known.max(through);
        let surplus = span.headers.len().saturating_sub(HEADERS_MAX);
        span.from = span.headers.drain(..surplus).next_back().map_or(span.from, |last| last.at);
    }

    /// Records the value of [`poll_sql`], read when the shard was at `newest`.
    pub(crate) fn record_poll(&self, from: Position, newest: Position, packed: Option<&[u8]>) {
        match packed.and_then(unpack) {
            Some(headers) => self.record(from, newest.min(window_end(from)), &headers),
            None => *self.lock() = None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Span>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn window_end(from: Position) -> Position {
    Position(from.0.saturating_add(WINDOW))
}

/// An expression on `sw_shard` that packs the headers in the window after the position in placeholder number `from`.
/// It is NULL if some were deleted or they are too large.
///
/// The subquery hides the position from the planner, which would otherwise plan each poll anew.
pub(crate) fn poll_sql(schema: &str, from: usize) -> String {
    let (from, mask) = (format!("(SELECT ${from}::int8)"), SLOTS - 1);
    format!(
        r#"(SELECT packed FROM (
              SELECT coalesce(string_agg(int8send(l.seq) || int2send((l.hk & {mask})::int2)
                       || int4send(length(l.key)) || l.key || convert_to(l.topic, 'UTF8') || decode('00', 'hex'), ''), '')
              FROM "{schema}".sw_log AS l WHERE l.seq > {from} AND l.seq <= {from} + {WINDOW}
            ) AS headers (packed) WHERE trimmed <= {from} AND length(packed) <= {POLL_BYTES_MAX})"#
    )
}

fn unpack(mut packed: &[u8]) -> Option<Vec<Header>> {
    let mut headers = Vec::new();
    while !packed.is_empty() {
        let (at, rest) = packed.split_first_chunk()?;
        let (slot, rest) = rest.split_first_chunk()?;
        let (key_len, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u32::from_be_bytes(*key_len) as usize)?;
        let (topic, rest) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
        headers.push(Header {
            at: Position(u64::from_be_bytes(*at)),
            slot: usize::from(u16::from_be_bytes(*slot)) % SLOTS,
            topic: str::from_utf8(topic).ok()?.to_owned(),
            key: key.to_vec(),
        });
        packed = &rest[1..];
    }
    headers.sort_unstable_by_key(|header| header.at);
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(recent: &RecentHeaders, from: u64, through: u64, events: impl IntoIterator<Item = u64>) {
        let header = |at| Header { at: Position(at), slot: 0, topic: String::new(), key: Vec::new() };
        recent.record(Position(from), Position(through), &Vec::from_iter(events.into_iter().map(header)));
    }

    fn after(recent: &RecentHeaders, from: u64) -> Option<(Vec<u64>, u64)> {
        let (headers, through) = recent.after(Position(from))?;
        Some((headers.iter().map(|header| header.at.0).collect(), through.0))
    }

    #[test]
    fn only_complete_spans_are_served() {
        let recent = RecentHeaders::default();
        record(&recent, 10, 14, [11, 13]);
        record(&recent, 12, 17, [13, 16]);
        record(&recent, 2, 11, [5, 11]);
        assert_eq!(after(&recent, 10), Some((vec![11, 13, 16], 17)));
        assert_eq!([9, 17].map(|from| after(&recent, from)), [None, None]);

        record(&recent, 18, 20, [19]);
        assert_eq!([16, 18].map(|from| after(&recent, from)), [None, Some((vec![19], 20))]);

        let last = 20 + HEADERS_MAX as u64;
        record(&recent, 20, last, 21..=last);
        assert_eq!(after(&recent, 18), None);
        assert_eq!(after(&recent, 19), Some(((21..=19 + WINDOW).collect(), 19 + WINDOW)));
    }
}
