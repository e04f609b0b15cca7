//! Pages of chronological lists from which some entries are left out, such as those of blocked users.
//!
//! A page is filled from the entries that its reader may see, and its cursor is the position of the last one. Neither
//! the cursor nor its presence therefore shows what was left out, unless that is a run of about a thousand entries.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::{PAGE_SIZE_MAX, Service};
use crate::error::FeedError;
use crate::graph::{Edge, edges, query, scan_cursor};
use crate::id::Id;
use crate::model::Timeline;
use crate::time::Timestamp;

/// Reads for one page. All but the first are of [`PAGE_SIZE_MAX`] entries.
const READS_MAX: usize = 11;

/// An association of one of the merged lists.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListEntry {
    /// The name of its list.
    pub(super) list: &'static str,
    pub(super) edge: Edge,
    /// Where the following entry is; `None` at the end.
    next: Option<ListCursor>,
}

/// Collects one page. The caller reads entries until there are no more, and adds an item for each visible one.
pub(super) struct Pager<'a, T> {
    from: Id,
    lists: &'a [&'static str],
    limit: usize,
    /// Where the next read starts; `None` at the end.
    position: Option<ListCursor>,
    reads: usize,
    /// One more than `limit` shows that there is another page.
    items: Vec<(T, Option<ListCursor>)>,
}

impl<'a, T> Pager<'a, T> {
    pub(super) fn new(from: Id, lists: &'a [&'static str], after: ListCursor, limit: usize) -> Self {
        Pager { from, lists, limit, position: Some(after), reads: 0, items: Vec::new() }
    }

    /// The next entries, newest first, or `None` once the page is complete.
    pub(super) async fn read(
        &mut self,
        service: &Service,
        deadline: Deadline,
    ) -> Result<Option<Vec<ListEntry>>, FeedError> {
        let needs_more = self.items.len() <= self.limit && self.reads < READS_MAX;
        let Some(after) = self.position.filter(|_| needs_more) else { return Ok(None) };
        let end = after.skip + if self.reads == 0 { self.limit + 1 } else { PAGE_SIZE_MAX };
        self.reads += 1;

        let mut pipeline = Pipeline::new();
        for list in self.lists {
            let limit = end as u64 + 1;
            match after.id {
                Some(to) => query::scan(&mut pipeline, self.from, list, Edge { to, at: after.at }, limit),
                None => {
                    query::time_range(&mut pipeline, self.from, list, after.at, Timestamp::default(), limit)
                }
            }
        }
        let response = service.deps.graph.read(&pipeline, deadline).await?;
        let replies = &mut response.values();
        let mut entries = Vec::new();
        for &list in self.lists {
            if after.id.is_some() {
                scan_cursor(replies)?;
            }
            entries.extend(edges(replies)?.into_iter().map(|edge| ListEntry { list, edge, next: None }));
        }

        entries.sort_by_key(|entry| std::cmp::Reverse((entry.edge.at, entry.edge.to)));
        // A post that its author shared at the same instant has one position, so it is listed once.
        entries.dedup_by_key(|entry| entry.edge);
        set_cursors(&mut entries);
        let entries: Vec<ListEntry> = entries.into_iter().take(end).skip(after.skip).collect();
        self.position = entries.last().and_then(|last| last.next);
        Ok(Some(entries))
    }

    pub(super) fn add(&mut self, entry: &ListEntry, item: T) {
        self.items.push((item, entry.next));
    }

    pub(super) fn finish(mut self) -> Timeline<T> {
        if self.items.len() > self.limit {
            self.items.truncate(self.limit);
            self.position = self.items.last().and_then(|(_, next)| *next);
        }
        let items = self.items.into_iter().map(|(item, _)| item).collect();
        Timeline { items, next: self.position.map(ListCursor::encode) }
    }
}

/// Gives each entry but the last the position of the following one.
fn set_cursors(entries: &mut [ListEntry]) {
    for index in 1..entries.len() {
        let Edge { to, at } = entries[index - 1].edge;
        let next = match at.as_micros().checked_sub(1).and_then(Timestamp::from_micros) {
            // Without a tie the time is enough, and every release understands the cursor.
            Some(earlier) if entries[index].edge.at != at => ListCursor { at: earlier, skip: 0, id: None },
            _ => ListCursor { at, skip: 0, id: Some(to) },
        };
        entries[index - 1].next = Some(next);
    }
}

/// Cursor for chronological lists: starts at time `at` or earlier. No write invalidates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListCursor {
    at: Timestamp,
    /// Of the entries at exactly `at`, only those with a lower id follow.
    id: Option<Id>,
    /// Entries to skip, which earlier releases used in place of `id`.
    skip: usize,
}

impl ListCursor {
    pub const FIRST: ListCursor = ListCursor { at: Timestamp::MAX, skip: 0, id: None };

    /// Encodes the cursor for clients.
    #[must_use]
    pub fn encode(self) -> String {
        let id = self.id.map(|id| format!("-{id}")).unwrap_or_default();
        format!("{}.{:06}-{}{id}", self.at.seconds(), self.at.subsec_micros(), self.skip)
    }

    /// Parses the output of [`ListCursor::encode`].
    pub fn parse(text: &str) -> Result<ListCursor, FeedError> {
        let parse = || {
            let (at, rest) = text.split_once('-')?;
            let (skip, id) = match rest.split_once('-') {
                Some((skip, id)) => (skip, Some(id.parse::<Id>().ok()?)),
                None => (rest, None),
            };
            let skip = skip.parse().ok().filter(|skip| *skip <= 1_000)?;
            let at = match at.split_once('.') {
                Some((seconds, micros)) => Timestamp::new(
                    seconds.parse().ok()?,
                    micros.parse().ok().filter(|micros| *micros < 1_000_000)?,
                ),
                // Cursors from earlier versions have whole seconds and count from the end of the second.
                None => Timestamp::end_of_second(at.parse().ok()?),
            };
            Some(ListCursor { at, skip, id })
        };
        parse().ok_or_else(|| {
            FeedError::Invalid("after: pass the `next` value of the previous page, or omit it".to_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_cursor_round_trips_and_rejects_malformed_text() {
        let after = ListCursor { at: Timestamp::new(1_766_000_000, 42), skip: 0, id: Some(crate::id::id(3)) };
        assert_eq!(ListCursor::parse(&after.encode()), Ok(after));
        assert_eq!(
            ListCursor::parse("7-2"),
            Ok(ListCursor { at: Timestamp::end_of_second(7), skip: 2, id: None })
        );
        for invalid in ["", "1", "-", "1-x", "1-0-x", "x-1", "1-1001", "1.1000000-0", "1.-0", "99999999999-1"]
        {
            assert!(ListCursor::parse(invalid).is_err(), "{invalid}");
        }
    }
}
