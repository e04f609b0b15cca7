//! Folds a bucket's journal into its links' rows, exactly once.
//!
//! Writing a link's rows costs as much as a hundred clicks do, so a fold takes all of a bucket's journal at once. That
//! may need several transactions. Each records how far the fold has got, and commits only if the bucket's version is
//! the expected one. Any process can therefore continue a fold, and of two that try, one fails.

use std::collections::HashMap;

use seawall_net::telemetry::Counter;
use seawall_store::{Expect, Op, Sql, Value};
use serde_json::json;

use super::click::read_salted;
use super::day::{Added, Day};
use super::journal::CHUNK_BYTES;
use super::sketch::Sketch;
use super::store::{StoreError, Tables};
use crate::notifications::Notifications;

/// A pass reads pages of the journal until it has this much, which bounds its memory.
const PASS_BYTES: usize = 8 << 20;
const PAGE_ROWS: usize = (2 << 20) / CHUNK_BYTES;
/// The number of links in [`DAYS`].
const READ_LINKS: usize = 32;
/// A transaction is committed when it has reached one of these. With its webhooks it stays within the store's limits.
const COMMIT_OPS: usize = 1000;
const COMMIT_BYTES: usize = 400 << 10;
const COMMIT_EVENT_BYTES: usize = 48 << 10;

const PENDING: Sql = Sql {
    name: "list the buckets with unfolded clicks",
    text: "SELECT hk FROM analytics_buckets WHERE last_seq > fold_to OR fold_done > 0",
};
const STATE: Sql = Sql {
    name: "read a bucket",
    text: "SELECT last_seq, fold_to, fold_done, version FROM analytics_buckets WHERE hk = $1",
};
const JOURNAL: Sql = Sql {
    name: "read the journal",
    text: "SELECT seq, clicks FROM analytics_journal WHERE hk = $1 AND seq > $2 AND seq <= $3 ORDER BY seq LIMIT $4",
};
const DAYS: Sql = Sql {
    name: "read one day of some links",
    text: "SELECT link, counters, sketch FROM analytics_days WHERE hk = $1 AND day = $2 AND link IN
           ($3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18,
            $19, $20, $21, $22, $23, $24, $25, $26, $27, $28, $29, $30, $31, $32, $33, $34)",
};
const PUT_DAY: Sql = Sql {
    name: "write a link's day",
    text: "INSERT INTO analytics_days (hk, link, day, counters, sketch) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, link, day) DO UPDATE SET counters = $4, sketch = $5",
};
const ADD_TOTAL: Sql = Sql {
    name: "add to a link's total",
    text: "INSERT INTO analytics_totals (hk, link, clicks) VALUES ($1, $2, $3)
           ON CONFLICT (hk, link) DO UPDATE SET clicks = analytics_totals.clicks + $3",
};
const ADVANCE: Sql = Sql {
    name: "record a fold's progress",
    text: "UPDATE analytics_buckets SET fold_to = $3, fold_done = $4, version = $2 + 1 WHERE hk = $1 AND version = $2",
};
const TRIM: Sql =
    Sql { name: "delete folded clicks", text: "DELETE FROM analytics_journal WHERE hk = $1 AND seq <= $2" };

/// The `hk` of each bucket that has clicks to fold.
pub(super) async fn pending(tables: &Tables) -> Result<Vec<i64>, StoreError> {
    let mut buckets = Vec::new();
    for shard in tables.set.iter() {
        for row in tables.read(shard.hk_min(), &PENDING, Vec::new()).await? {
            buckets.push(row.int(0)?);
        }
    }
    Ok(buckets)
}

#[derive(Default)]
pub(super) struct Folder {
    pub(super) notifications: Notifications,
    pub(super) folded: Counter,
}

impl Folder {
    /// Folds what the bucket's journal holds now. Returns the number of days of links that it has written.
    pub(super) async fn fold(&self, tables: &Tables, hk: i64) -> Result<usize, StoreError> {
        let state = tables.read(hk, &STATE, vec![hk.into()]).await?;
        let Some(state) = state.first() else { return Ok(0) };
        let (last_seq, fold_to, done, version) = (state.int(0)?, state.int(1)?, state.int(2)?, state.int(3)?);
        let mut pass =
            Pass { folder: self, tables, hk, fold_to, done, version, pending: Transaction::default() };
        let mut written = 0;
        while pass.done > 0 || pass.fold_to < last_seq {
            let journal = pass.read_journal(if pass.done > 0 { pass.fold_to } else { last_seq }).await?;
            written += pass.apply(&journal).await?;
        }
        Ok(written)
    }
}

/// The clicks of one day and link, as offsets into a pass's journal.
type Group<'a> = ((u32, &'a [u8]), Vec<u32>);

/// Sorted, so that every process numbers the groups alike.
fn groups(journal: &[u8]) -> Vec<Group<'_>> {
    let (mut groups, mut rest) = (HashMap::<_, Vec<u32>>::new(), journal);
    while let (offset, Some((_, click))) = (journal.len() - rest.len(), read_salted(&mut rest)) {
        groups.entry((click.day(), click.link)).or_default().push(offset as u32);
    }
    let mut groups: Vec<Group<'_>> = groups.into_iter().collect();
    groups.sort_unstable_by_key(|(key, _)| *key);
    groups
}

#[derive(Default)]
struct Transaction {
    ops: Vec<Op>,
    bytes: usize,
    clicks: u64,
    /// The entries of the `link.clicks` event.
    event: Vec<serde_json::Value>,
    event_bytes: usize,
}

/// Folds the journal up to `fold_to`, of which `done` groups are folded already.
struct Pass<'a> {
    folder: &'a Folder,
    tables: &'a Tables,
    hk: i64,
    fold_to: i64,
    done: i64,
    version: i64,
    pending: Transaction,
}

impl Pass<'_> {
    /// Reads the journal up to `last_seq` or [`PASS_BYTES`], and sets `fold_to` accordingly.
    async fn read_journal(&mut self, last_seq: i64) -> Result<Vec<u8>, StoreError> {
        let (mut journal, mut after) = (Vec::new(), 0);
        // An unfinished fold is continued with exactly its rows.
        while after < last_seq && (self.done > 0 || journal.len() < PASS_BYTES) {
            let args = vec![self.hk.into(), after.into(), last_seq.into(), (PAGE_ROWS as i64).into()];
            let rows = self.tables.read(self.hk, &JOURNAL, args).await?;
            for row in &rows {
                journal.extend_from_slice(row.blob(1)?);
            }
            after = rows.get(PAGE_ROWS - 1).map_or(Ok(last_seq), |row| row.int(0))?;
        }
        self.fold_to = after;
        Ok(journal)
    }

    async fn apply(&mut self, journal: &[u8]) -> Result<usize, StoreError> {
        let groups = groups(journal);
        let left = groups.get(self.done as usize..).unwrap_or_default();
        for some in left.chunk_by(|a, b| a.0.0 == b.0.0).flat_map(|of_day| of_day.chunks(READ_LINKS)) {
            let links = some.iter().map(|((_, link), _)| Value::from(&*String::from_utf8_lossy(link)));
            let mut args: Vec<Value> =
                [self.hk.into(), i64::from(some[0].0.0).into()].into_iter().chain(links).collect();
            args.resize(2 + READ_LINKS, Value::Null);
            let rows = self.tables.read(self.hk, &DAYS, args).await?;
            for group in some {
                let row = rows.iter().find(|row| row.text(0).is_ok_and(|link| link.as_bytes() == group.0.1));
                let stored = row.map(|row| row.blob(1).and_then(|counters| Ok((counters, row.blob(2)?))));
                self.add(journal, group, stored.transpose()?);
                let Transaction { ops, bytes, event_bytes, .. } = &self.pending;
                if ops.len() >= COMMIT_OPS || *bytes >= COMMIT_BYTES || *event_bytes >= COMMIT_EVENT_BYTES {
                    self.commit().await?;
                }
            }
        }
        self.done = 0;
        self.pending.ops.push(Op::any(&TRIM, vec![self.hk.into(), self.fold_to.into()]));
        self.commit().await?;
        Ok(left.len())
    }

    /// `stored` has the day's counters and sketch, unless it is new.
    fn add(&mut self, journal: &[u8], ((date, link), offsets): &Group<'_>, stored: Option<(&[u8], &[u8])>) {
        let link = String::from_utf8_lossy(link);
        let mut sketch = Sketch::decode(stored.unwrap_or_default().1);
        let mut day = stored.map_or(Some(Day::default()), |(counters, _)| Day::decode(counters)).unwrap_or_else(|| {
            // Failing would stop the statistics of the whole bucket.
            tracing::error!(%link, date = super::date(*date), "a day's statistics are damaged; starting it again");
            Day::default()
        });
        let records = offsets.iter().filter_map(|offset| read_salted(&mut &journal[*offset as usize..]));
        let Added { clicks, bots } = day.add(records, &mut sketch);
        let (counters, sketch, pending) = (day.encode(), sketch.encode(), &mut self.pending);
        pending.bytes += 2 * link.len() + counters.len() + sketch.len();
        pending.clicks += clicks + bots;
        let (hk, text) = (self.hk, &*link);
        let row = vec![hk.into(), text.into(), i64::from(*date).into(), counters.into(), sketch.into()];
        pending.ops.push(Op::any(&PUT_DAY, row));
        pending.ops.push(Op::any(&ADD_TOTAL, vec![hk.into(), text.into(), clicks.cast_signed().into()]));
        if self.folder.notifications.wants_clicks() {
            let (code, domain) =
                text.split_once('@').map_or((text, None), |(code, domain)| (code, Some(domain)));
            let entry = json!({ "code": code, "domain": domain, "date": super::date(*date), "clicks": clicks, "bots": bots });
            pending.event_bytes += entry.to_string().len() + 1;
            pending.event.push(entry);
        }
        self.done += 1;
    }

    async fn commit(&mut self) -> Result<(), StoreError> {
        let Transaction { mut ops, clicks, event, .. } = std::mem::take(&mut self.pending);
        let args = [self.hk, self.version, self.fold_to, self.done].map(Value::from).to_vec();
        ops.insert(0, Op { sql: &ADVANCE, args, expect: Expect::Rows(1) });
        if !event.is_empty() {
            ops.extend(self.folder.notifications.on_clicks(self.hk, &json!({ "links": event })));
        }
        self.tables.write(self.hk, ops).await?;
        self.version += 1;
        self.folder.folded.inc_by(clicks);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::buffer::Buffers;
    use super::super::journal::Journal;
    use super::super::report::totals;
    use super::super::schema::link_hk;
    use super::super::testing::{push, tables};
    use super::*;

    const REFUSE_TRIM: Sql = Sql {
        name: "make a fold's last transaction fail",
        text: "CREATE TRIGGER refuse BEFORE DELETE ON analytics_journal BEGIN SELECT RAISE(ABORT, 'no'); END",
    };
    const ALLOW_TRIM: Sql = Sql { name: "let it succeed", text: "DROP TRIGGER refuse" };

    #[tokio::test]
    async fn interrupted_fold_is_finished_once_by_two_that_compete() {
        let ((_data, tables), buffers) = (tables(), Buffers::new(1));
        let links: Vec<String> =
            (0..).map(|n| format!("l{n}")).filter(|link| link_hk(link) == 0).take(700).collect();
        let (mut journal, folder) = (Journal::new(1, Counter::default()), Folder::default());
        links.iter().for_each(|link| push(&buffers, link));
        journal.flush(&buffers, &tables).await.unwrap();
        tables.write(0, vec![Op::any(&REFUSE_TRIM, Vec::new())]).await.unwrap();
        folder.fold(&tables, 0).await.unwrap_err();
        assert_eq!(folder.folded.get(), 500);

        tables.write(0, vec![Op::any(&ALLOW_TRIM, Vec::new())]).await.unwrap();
        // Links that are new to the journal must not shift the groups of the unfinished fold.
        links.iter().for_each(|link| push(&buffers, link));
        push(&buffers, &(0..).map(|n| format!("a{n}")).find(|link| link_hk(link) == 0).unwrap());
        journal.flush(&buffers, &tables).await.unwrap();
        while !pending(&tables).await.unwrap().is_empty() {
            let results = tokio::join!(folder.fold(&tables, 0), folder.fold(&tables, 0));
            assert!(results.0.is_ok() || results.1.is_ok(), "{results:?}");
        }
        assert_eq!(totals(&tables, &links).await, Ok(vec![Some(2); 700]));
    }
}
