//! Gateway journals in the database. A journal is one stream of bytes, stored as rows that are keyed by the offset
//! of their end. A journal and its fences are on one shard, whose commits therefore order them.

use seawall_policy::Wall;
use seawall_policy::placement::hash;
use seawall_store::{Batch, Migration, Op, Row, Sql, Value};

use super::{Committed, Storage, StorageError};

/// Maximum bytes of one row: half of the store's limit for a batch.
pub const JOURNAL_ROW_BYTES: usize = 512 << 10;
/// Bytes and rows of one read, well within the store's limits.
const PAGE_BYTES: u64 = 4 << 20;
const PAGE_ROWS: usize = 5000;
/// Fences returned by one append.
pub const FENCES_MAX: usize = 5000;
/// Rows of each table deleted in one step, so that no caller waits behind a long delete.
const SWEEP_ROWS: usize = 250;
/// Steps of one sweep on one shard. A gateway writes up to 6,000 rows a minute.
const SWEEP_STEPS_MAX: usize = 200;

pub(super) const fn migration(version: u32) -> Migration {
    let sql = "
        -- segment is the offset of the newest segment whose checkpoints are complete at end_offset.
        CREATE TABLE chat_journals (
            hk BIGINT NOT NULL,
            gateway TEXT NOT NULL,
            end_offset BIGINT NOT NULL,
            segment BIGINT NOT NULL,
            written_at BIGINT NOT NULL,
            data BYTEA NOT NULL,
            PRIMARY KEY (hk, gateway, end_offset)
        );
        CREATE INDEX chat_journals_written ON chat_journals (written_at);
        -- Sessions that are being taken from the gateway, numbered in commit order.
        CREATE TABLE chat_journal_fences (
            hk BIGINT NOT NULL,
            gateway TEXT NOT NULL,
            id BIGINT NOT NULL,
            session_id TEXT NOT NULL,
            generation BIGINT NOT NULL,
            written_at BIGINT NOT NULL,
            PRIMARY KEY (hk, gateway, id)
        );
        CREATE INDEX chat_journal_fences_written ON chat_journal_fences (written_at);";
    Migration { version, sql }
}

const APPEND: Sql = Sql {
    name: "append to a journal",
    text: "INSERT INTO chat_journals (hk, gateway, end_offset, segment, written_at, data)
           VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (hk, gateway, end_offset) DO NOTHING",
};
const NEWEST_SEGMENT: Sql = Sql {
    name: "a journal's newest segment",
    text: "SELECT segment FROM chat_journals WHERE hk = $1 AND gateway = $2 ORDER BY end_offset DESC LIMIT 1",
};
const PAGE: Sql = Sql {
    name: "a page of a journal",
    text: "SELECT end_offset, data FROM chat_journals
           WHERE hk = $1 AND gateway = $2 AND end_offset > $3 AND end_offset <= $4
           ORDER BY end_offset LIMIT $5",
};
/// Numbers start at the time, so that they still increase after all earlier fences have been swept.
const FENCE: Sql = Sql {
    name: "fence a session",
    text: "INSERT INTO chat_journal_fences (hk, gateway, id, session_id, generation, written_at)
           VALUES ($1, $2,
               (SELECT coalesce(max(f.id) + 1, $5) FROM chat_journal_fences AS f
                WHERE f.hk = $1 AND f.gateway = $2),
               $3, $4, $5)",
};
const FENCES: Sql = Sql {
    name: "a journal's new fences",
    text: "SELECT id, session_id, generation FROM chat_journal_fences
           WHERE hk = $1 AND gateway = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const SWEEP: Sql = Sql {
    name: "sweep old journal rows",
    text: "DELETE FROM chat_journals WHERE (hk, gateway, end_offset) IN
               (SELECT j.hk, j.gateway, j.end_offset FROM chat_journals AS j
                WHERE j.written_at < $1 ORDER BY j.written_at LIMIT $2)
           RETURNING hk",
};
const SWEEP_FENCES: Sql = Sql {
    name: "sweep old fences",
    text: "DELETE FROM chat_journal_fences WHERE (hk, gateway, id) IN
               (SELECT f.hk, f.gateway, f.id FROM chat_journal_fences AS f
                WHERE f.written_at < $1 ORDER BY f.written_at LIMIT $2)
           RETURNING hk",
};

/// The next bytes of a journal.
#[derive(Debug)]
pub struct JournalRow {
    /// The offset after the last byte.
    pub end: u64,
    /// The offset from which a reader finds the checkpoints of all sessions.
    pub segment: u64,
    pub data: Vec<u8>,
}

/// Consecutive bytes of a journal.
#[derive(Debug)]
pub struct JournalPage {
    pub data: Vec<u8>,
    /// Whether they reach the journal's end.
    pub is_last: bool,
}

/// Notice that another gateway is about to take a session over.
#[derive(Debug)]
pub struct Fence {
    pub id: i64,
    pub session: String,
    /// The generation of the record that the other gateway will claim.
    pub generation: u64,
}

fn hk_journal(gateway: &str) -> i64 {
    hash::hk(&[b"journal", gateway.as_bytes()].concat())
}

fn int(number: u64) -> Value {
    Value::Int(number.cast_signed())
}

impl Storage {
    /// Whether the shards were opened on PostgreSQL, where other machines can read them.
    pub(crate) fn is_shared(&self) -> bool {
        self.shards.iter().all(|shard| !shard.is_local())
    }

    /// See [`seawall_store::Shard::is_distant`].
    pub(crate) fn is_journal_distant(&self, gateway: &str) -> bool {
        self.shards.of(hk_journal(gateway)).is_distant()
    }

    /// Appends a row. Returns the fences committed before it whose id is above `after`, at most [`FENCES_MAX`].
    ///
    /// Safe to repeat with the same row.
    pub async fn journal_append(
        &self,
        gateway: &str,
        row: &JournalRow,
        after: i64,
    ) -> Result<Vec<Fence>, StorageError> {
        let hk = hk_journal(gateway);
        let (now, data) = (self.now().0.into(), row.data.as_slice().into());
        let ops = vec![
            Op::any(&APPEND, vec![hk.into(), gateway.into(), int(row.end), int(row.segment), now, data]),
            Op::any(&FENCES, vec![hk.into(), gateway.into(), after.into(), int(FENCES_MAX as u64)]),
        ];
        let fence = |row: &Row| {
            let generation = row.int(2)?.cast_unsigned();
            Ok(Fence { id: row.int(0)?, session: row.text(1)?.to_owned(), generation })
        };
        self.write_journal(hk, ops).await?.rows.iter().flatten().map(fence).collect()
    }

    /// Keeps `gateway` from sending a session anything that it journals from now on, unless it claims the
    /// session's record again.
    pub async fn journal_fence(
        &self,
        gateway: &str,
        session: &str,
        generation: u64,
    ) -> Result<(), StorageError> {
        let hk = hk_journal(gateway);
        let args = vec![hk.into(), gateway.into(), session.into(), int(generation), self.now().0.into()];
        self.write_journal(hk, vec![Op::one(&FENCE, args)]).await.map(drop)
    }

    /// The offset of a journal's newest complete segment, or `None` if the journal has no rows.
    pub async fn journal_segment(&self, gateway: &str) -> Result<Option<u64>, StorageError> {
        let found = self.read(&NEWEST_SEGMENT, hk_journal(gateway), vec![gateway.into()]).await?;
        found.rows.first().map(|row| Ok(row.int(0)?.cast_unsigned())).transpose()
    }

    /// Reads a journal from offset `from`. Returns `None` if a row is missing before one that was found.
    pub async fn journal_page(&self, gateway: &str, from: u64) -> Result<Option<JournalPage>, StorageError> {
        let args = vec![gateway.into(), int(from), int(from + PAGE_BYTES), int(PAGE_ROWS as u64)];
        let rows = self.read(&PAGE, hk_journal(gateway), args).await?.rows;
        let mut data = Vec::new();
        for row in &rows {
            let (end, bytes) = (row.int(0)?.cast_unsigned(), row.blob(1)?);
            // The first row may start before `from`.
            let new = end.saturating_sub(from + data.len() as u64) as usize;
            let Some(start) = bytes.len().checked_sub(new) else { return Ok(None) };
            data.extend_from_slice(&bytes[start..]);
        }
        let is_last = rows.len() < PAGE_ROWS && (data.len() + JOURNAL_ROW_BYTES) as u64 <= PAGE_BYTES;
        Ok(Some(JournalPage { data, is_last }))
    }

    /// Deletes the rows and fences of all journals that were written before `before`.
    pub async fn journals_sweep(&self, before: Wall) -> Result<(), StorageError> {
        for shard in self.shards.iter() {
            for _ in 0..SWEEP_STEPS_MAX {
                let sweep = |sql| Op::any(sql, vec![before.0.into(), int(SWEEP_ROWS as u64)]);
                let swept =
                    self.write_journal(shard.hk_min(), vec![sweep(&SWEEP), sweep(&SWEEP_FENCES)]).await?;
                if swept.rows.iter().all(|rows| rows.len() < SWEEP_ROWS) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes no change stream position, because gateways would journal that position in turn.
    async fn write_journal(&self, hk: i64, ops: Vec<Op>) -> Result<Committed, StorageError> {
        self.write_unannounced(Batch::new(hk, ops)).await
    }
}
