//! Reads a list by position without stepping over all earlier edges. `hk` is the shard-key hash.
//!
//! An index cannot seek to a position. Clients reach a deep one page by page, so each page leaves a bookmark with the
//! sort key at its position, and the next page seeks to that. A bookmark holds while the list keeps its version.

use std::collections::VecDeque;

use parking_lot::Mutex;
use seawall_store::{Rows, Sql, Value};

use super::read::{pack_edges, scan};
use super::rows::{id, time, time_columns};
use super::{Storage, StorageError};
use crate::call::AssocType;
use crate::cursor::EdgeCursor;
use crate::edges::Edges;
use crate::id::Id;
use crate::limits::RANGE_MAX;

/// So few that a linear search takes about a microsecond.
const BOOKMARKS_MAX: usize = 1024;

const FROM_KEY: Sql = Sql {
    name: "a range of a list by position",
    text: "SELECT id2, time * 1000000 + micros, data,
               (SELECT version FROM graph_lists WHERE hk = $1 AND id1 = $2 AND atype = $3)
           FROM graph_assocs WHERE hk = $1 AND id1 = $2 AND atype = $3 AND (time, micros, id2) <= ($4, $5, $6)
           ORDER BY time DESC, micros DESC, id2 DESC LIMIT $7 OFFSET $8",
};

type List = (Id, AssocType);

#[derive(Clone, Copy)]
struct Bookmark {
    list: List,
    version: i64,
    position: u32,
    key: EdgeCursor,
}

/// The most recent first. Versions can repeat after lost commits, but then the storage is opened again.
#[derive(Default)]
pub(super) struct Bookmarks(Mutex<VecDeque<Bookmark>>);

impl Bookmarks {
    fn nearest(&self, list: List, position: u32) -> Option<Bookmark> {
        let all = self.0.lock();
        let earlier = all.iter().filter(|mark| mark.list == list && mark.position <= position);
        earlier.max_by_key(|mark| mark.position).copied()
    }

    fn add(&self, new: Bookmark) {
        let mut all = self.0.lock();
        all.retain(|old| {
            old.list != new.list || (old.version == new.version && old.position != new.position)
        });
        all.truncate(BOOKMARKS_MAX - 1);
        all.push_front(new);
    }
}

impl Storage {
    pub(super) async fn range_at(
        &self,
        list: List,
        position: u32,
        limit: u32,
    ) -> Result<Edges, StorageError> {
        let bookmark = self.bookmarks.nearest(list, position);
        let mut rows = self.read_from(list, bookmark, position, limit).await?;

        let version = rows.first().map(|row| row.int(3)).transpose()?;
        if bookmark.is_some_and(|mark| Some(mark.version) != version) {
            rows = self.read_from(list, None, position, limit).await?;
        }

        if let Some(first) = rows.first() {
            let key = EdgeCursor { time: time(first, 1)?, id2: id(first, 0)? };
            self.bookmarks.add(Bookmark { list, version: first.int(3)?, position, key });
        }
        pack_edges(&rows, 0)
    }

    async fn read_from(
        &self,
        (id1, atype): List,
        bookmark: Option<Bookmark>,
        position: u32,
        limit: u32,
    ) -> Result<Rows, StorageError> {
        let mut args: Vec<Value> = vec![id1.hk().into(), id1.into(), atype.into()];
        if let Some(Bookmark { key, .. }) = bookmark {
            args.extend(time_columns(key.time));
            args.push(key.id2.into());
        } else {
            args.extend([i64::MAX; 3].map(Value::Int));
        }

        let skipped = position - bookmark.map_or(0, |mark| mark.position);
        args.extend([limit.min(RANGE_MAX), skipped].map(|number| Value::Int(number.into())));
        Ok(scan(self.shard_for(id1), &FROM_KEY, args).await?.rows)
    }
}

#[cfg(test)]
mod tests {
    use super::super::PlannedWrite;
    use super::super::tests::{A, Fixture};
    use crate::call::{Data, Time};

    #[tokio::test]
    async fn positions_stay_right_while_the_list_changes() {
        let fixture = Fixture::new(1).await;
        let storage = &fixture.storage;
        let id1 = fixture.id(0, 1);

        for step in 0..24_u32 {
            let id2 = fixture.id(0, u64::from(2 + step * 7 % 16));
            let time = Time::from_seconds(step % 3);
            let write = if step < 20 {
                PlannedWrite::AssocAdd { id1, atype: A, id2, time, data: Data::default(), inverse: None }
            } else {
                PlannedWrite::AssocDelete { id1, atype: A, id2, inverse: None }
            };
            fixture.write(&write, None).await;

            let all = storage.head(id1, A, 100).await.unwrap().0.edges;
            for position in [9, 3, 6, 6, 12, 15] {
                let page = storage.range_at((id1, A), position, 3).await.unwrap();
                let expected = all.iter().skip(position as usize).take(3).map(|edge| edge.id2);
                assert!(page.iter().map(|edge| edge.id2).eq(expected), "step {step}, position {position}");
            }
        }
        assert_eq!(storage.bookmarks.nearest((id1, A), 8).unwrap().position, 6);
    }
}
