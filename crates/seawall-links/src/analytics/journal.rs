//! Makes buffered clicks durable: salts them, and appends them to their buckets' journals in chunks.
//!
//! A process numbers its chunks, and each bucket remembers the last number that it has taken from that process. A
//! write whose outcome is unknown is simply repeated, also after a split has separated its chunks.

use std::collections::VecDeque;

use seawall_net::telemetry::Counter;
use seawall_store::{Op, Sql};

use super::buffer::Buffers;
use super::click::unsalted;
use super::schema::{BUCKETS, bucket, bucket_hk};
use super::store::{StoreError, Tables};

/// A chunk ends with the click that takes it past this size.
pub(super) const CHUNK_BYTES: usize = 32 << 10;
/// These keep a batch within the store's limits.
const BATCH_BYTES_MAX: usize = 900 << 10;
const BATCH_CHUNKS_MAX: usize = 256;

pub(super) const SALT_HK: i64 = 0;

/// Also locks the bucket, so that its journal rows commit in the order of their numbers.
const NEXT_SEQ: Sql = Sql {
    name: "number a journal row",
    text: "INSERT INTO analytics_buckets (hk, last_seq, fold_to, fold_done, version) VALUES ($1, 1, 0, 0, 0)
           ON CONFLICT (hk) DO UPDATE SET last_seq = analytics_buckets.last_seq + 1",
};
const APPEND: Sql = Sql {
    name: "append clicks to the journal",
    text: "INSERT INTO analytics_journal (hk, seq, clicks)
           SELECT hk, last_seq, $4 FROM analytics_buckets WHERE hk = $1
           AND NOT EXISTS (SELECT 1 FROM analytics_writers WHERE hk = $1 AND writer = $2 AND chunk >= $3)",
};
const REMEMBER: Sql = Sql {
    name: "remember a writer's last chunk",
    text: "INSERT INTO analytics_writers (hk, writer, chunk, day) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, writer) DO UPDATE SET chunk = $3, day = $4 WHERE analytics_writers.chunk < $3",
};
const SALT: Sql = Sql {
    name: "read or create a day's salt",
    text: "INSERT INTO analytics_salts (hk, day, salt) VALUES ($1, $2, $3)
           ON CONFLICT (hk, day) DO UPDATE SET salt = analytics_salts.salt RETURNING salt",
};

#[cfg_attr(test, derive(Clone))]
struct Chunk {
    hk: i64,
    number: i64,
    clicks: u64,
    records: Vec<u8>,
}

/// Clicks leave it only once they are committed, so a flush can be cancelled at any point.
pub(super) struct Journal {
    /// Random, and new at every start.
    writer: i64,
    last_chunk: i64,
    /// Records that were taken from a buffer and wait for their salts.
    taken: Vec<u8>,
    chunks: VecDeque<Chunk>,
    /// The latest salt, by day and the history of its shard.
    salt: Option<((u32, u64), [u8; 16])>,
    recorded: Counter,
}

impl Journal {
    pub(super) fn new(writer: i64, recorded: Counter) -> Journal {
        Journal { writer, last_chunk: 0, taken: Vec::new(), chunks: VecDeque::new(), salt: None, recorded }
    }

    /// Writes all clicks that were in the buffers at the call.
    pub(super) async fn flush(&mut self, buffers: &Buffers, tables: &Tables) -> Result<(), StoreError> {
        let today = super::day_of(tables.clock.wall());
        self.salt.take_if(|((day, _), _)| *day < today);
        // Earlier clicks go first. While that fails, new ones stay in the buffers, which are bounded.
        self.seal(tables).await?;
        self.write(tables).await?;
        for index in 0..buffers.len() {
            buffers.swap(index, &mut self.taken);
            self.seal(tables).await?;
        }
        self.write(tables).await
    }

    pub(super) fn has_clicks(&self, buffers: &Buffers) -> bool {
        !(self.chunks.is_empty() && self.taken.is_empty() && buffers.are_empty())
    }

    /// Gives up all clicks that are not known to be written, and returns their number.
    pub(super) fn discard(&mut self, buffers: &Buffers) -> u64 {
        let mut count = self.chunks.drain(..).map(|chunk| chunk.clicks).sum();
        for index in (0..buffers.len()).map(Some).chain([None]) {
            count += unsalted(&std::mem::take(&mut self.taken)).count() as u64;
            index.into_iter().for_each(|index| buffers.swap(index, &mut self.taken));
        }
        count
    }

    /// Turns `taken` into chunks.
    async fn seal(&mut self, tables: &Tables) -> Result<(), StoreError> {
        let mut salts: Vec<(u32, [u8; 16])> = Vec::new();
        for (_, click) in unsalted(&self.taken) {
            if !salts.iter().rev().any(|(day, _)| *day == click.day()) {
                salts.push((click.day(), salt(click.day(), &mut self.salt, tables).await?));
            }
        }
        let mut open = vec![(0, Vec::new()); BUCKETS];
        let mut close = |bucket, (clicks, records)| {
            self.last_chunk += 1;
            self.chunks.push_back(Chunk { hk: bucket_hk(bucket), number: self.last_chunk, clicks, records });
        };
        for (visitor, click) in unsalted(&self.taken) {
            let Some((_, salt)) = salts.iter().rfind(|(day, _)| *day == click.day()) else { continue };
            let hash = seawall_store::hk(click.link);
            let chunk = &mut open[bucket(hash)];
            chunk.0 += 1;
            click.write_salted(visitor, hash, salt, &mut chunk.1);
            if chunk.1.len() > CHUNK_BYTES {
                close(bucket(hash), std::mem::take(chunk));
            }
        }
        open.into_iter()
            .enumerate()
            .filter(|(_, chunk)| chunk.0 > 0)
            .for_each(|(at, chunk)| close(at, chunk));
        self.taken.clear();
        Ok(())
    }

    async fn write(&mut self, tables: &Tables) -> Result<(), StoreError> {
        let today = i64::from(super::day_of(tables.clock.wall()));
        // Stable, so each bucket's chunks stay in order. A shard's buckets become neighbours.
        self.chunks.make_contiguous().sort_by_key(|chunk| chunk.hk);
        while let Some(hk) = self.chunks.front().map(|chunk| chunk.hk) {
            let (mut ops, mut count, mut bytes) = (Vec::new(), 0, 0);
            for chunk in self.chunks.iter().take(BATCH_CHUNKS_MAX) {
                bytes += chunk.records.len();
                if bytes > BATCH_BYTES_MAX || tables.set.index_of(chunk.hk) != tables.set.index_of(hk) {
                    break;
                }
                let args = |last| vec![chunk.hk.into(), self.writer.into(), chunk.number.into(), last];
                ops.push(Op::any(&NEXT_SEQ, vec![chunk.hk.into()]));
                ops.push(Op::any(&APPEND, args(chunk.records.as_slice().into())));
                ops.push(Op::any(&REMEMBER, args(today.into())));
                count += 1;
            }
            tables.write(hk, ops).await?;
            self.recorded.inc_by(self.chunks.drain(..count).map(|chunk| chunk.clicks).sum());
        }
        Ok(())
    }
}

/// The salt that all processes use for `day`. The first to need it creates it.
async fn salt(
    day: u32,
    known: &mut Option<((u32, u64), [u8; 16])>,
    tables: &Tables,
) -> Result<[u8; 16], StoreError> {
    let key = (day, tables.set.of(SALT_HK).history());
    if let Some((_, salt)) = known.filter(|(known, _)| *known == key) {
        return Ok(salt);
    }
    let new: [u8; 16] =
        seawall_net::random::bytes().map_err(|error| StoreError::Failed(error.to_string()))?;
    let rows = tables
        .write(SALT_HK, vec![Op::any(&SALT, vec![SALT_HK.into(), i64::from(day).into(), new.into()])])
        .await?;
    let stored = rows.iter().flatten().find_map(|row| row.blob(0).ok()?.try_into().ok());
    let salt = stored.ok_or_else(|| StoreError::Failed("the day's salt is damaged".to_owned()))?;
    *known = Some((key, salt));
    Ok(salt)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{push, tables};
    use super::super::{fold, report};
    use super::*;

    #[tokio::test]
    async fn repeated_write_counts_once_even_after_its_chunks_were_folded() {
        let ((_data, tables), buffers) = (tables(), Buffers::new(1));
        let mut journal = Journal::new(1, Counter::default());
        // Enough for several chunks in one bucket.
        (0..5000).for_each(|_| push(&buffers, "abc"));
        buffers.swap(0, &mut journal.taken);
        journal.seal(&tables).await.unwrap();
        let chunks = journal.chunks.clone();
        assert!(chunks.len() > 1);
        for _ in 0..2 {
            journal.chunks = chunks.clone();
            push(&buffers, "abc");
            journal.flush(&buffers, &tables).await.unwrap();
            fold::Folder::default().fold(&tables, chunks[0].hk).await.unwrap();
        }
        assert_eq!(report::totals(&tables, &["abc".to_owned()]).await, Ok(vec![Some(5002)]));
    }
}
