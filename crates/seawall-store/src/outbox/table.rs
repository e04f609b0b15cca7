//! The `outbox` table of one shard. `hk` is the shard-key hash of the change that made a message, so a split takes the
//! message along with its subject.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_outbox::{Counts, Leased, Message, Table};
use seawall_policy::{Clock, Wall};
use tokio::sync::watch;

use crate::{Batch, Freshness, Mismatch, Op, ReadError, Row, Rows, Shard, Sql, Value, WriteOutcome, limits};

/// The SQL of the migration that creates the table. It never changes.
pub const SCHEMA: &str = "
    CREATE TABLE outbox (
        hk BIGINT NOT NULL,
        id TEXT NOT NULL,
        destination TEXT NOT NULL,
        created_at BIGINT NOT NULL,
        -- When it became pending, or failed.
        since BIGINT NOT NULL,
        -- The next attempt, or the end of a lease. The largest BIGINT for a failed message.
        due_at BIGINT NOT NULL,
        attempts BIGINT NOT NULL DEFAULT 0,
        error TEXT,
        body BYTEA NOT NULL,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX outbox_by_due ON outbox (destination, due_at, since);
    CREATE INDEX outbox_by_id ON outbox (destination, id);";

/// The `due_at` of a failed message.
const NEVER: i64 = i64::MAX;
/// Rows that one write changes at most, so that other writes wait for milliseconds only.
const CHUNK_ROWS: usize = 1000;

const INSERT: Sql = Sql {
    name: "add a message",
    text: "INSERT INTO outbox (hk, id, destination, created_at, since, due_at, body)
           VALUES ($1, $2, $3, $4, $4, $5, $6)",
};
const COPY: Sql = Sql {
    name: "copy a message",
    text: "INSERT INTO outbox (hk, id, destination, created_at, since, due_at, body)
           SELECT hk, $2, $3, created_at, since, due_at, body FROM outbox WHERE hk = $1 AND id = $4",
};
/// Steps through the index from one destination to the next. `GROUP BY` would read every row.
const NEXT_DUE: Sql = Sql {
    name: "when each destination has a message due",
    text: "WITH RECURSIVE names (name) AS (
               SELECT MIN(destination) FROM outbox
               UNION ALL
               SELECT (SELECT MIN(destination) FROM outbox WHERE destination > name) FROM names WHERE name IS NOT NULL
           )
           SELECT name, (SELECT MIN(due_at) FROM outbox WHERE destination = name) FROM names WHERE name IS NOT NULL",
};
const LEASE: Sql = Sql {
    name: "lease messages",
    text: "UPDATE outbox SET due_at = $3, attempts = attempts + 1 WHERE (hk, id) IN
               (SELECT hk, id FROM outbox WHERE destination = $1 AND due_at <= $2 ORDER BY due_at LIMIT $4)
           RETURNING id, destination, body, created_at, attempts, error, hk",
};
const DELETE: Sql = Sql { name: "delete a message", text: "DELETE FROM outbox WHERE hk = $1 AND id = $2" };
/// Changes nothing if the lease has passed to another attempt.
const RESCHEDULE: Sql = Sql {
    name: "reschedule a message",
    text: "UPDATE outbox SET due_at = $4, error = $5, since = COALESCE($6, since)
           WHERE hk = $1 AND id = $2 AND due_at = $3",
};
const COUNTS: Sql = Sql {
    name: "count messages",
    text:
        "SELECT destination, COUNT(CASE WHEN due_at < $1 THEN 1 END), COUNT(CASE WHEN due_at = $1 THEN 1 END),
                  MIN(CASE WHEN due_at < $1 THEN since END), MIN(CASE WHEN due_at = $1 THEN since END),
                  MAX(CASE WHEN due_at < $1 THEN due_at END)
           FROM outbox GROUP BY destination",
};
const FAILED: Sql = Sql {
    name: "list failed messages",
    text: "SELECT id, destination, body, created_at, attempts, error FROM outbox
           WHERE destination = $1 AND id > $2 AND due_at = $3 ORDER BY id LIMIT $4",
};
const RETRY: Sql = Sql {
    name: "retry messages",
    text: "UPDATE outbox SET due_at = $3, since = $3, attempts = 0, error = NULL WHERE (hk, id) IN
               (SELECT hk, id FROM outbox WHERE destination = $1 AND id > $2 AND error IS NOT NULL ORDER BY id LIMIT $4)
           RETURNING id",
};
const EXPIRE: Sql = Sql {
    name: "fail old messages",
    text: "UPDATE outbox SET due_at = $2, since = $4, error = COALESCE(error, 'expired before an attempt')
           WHERE (hk, id) IN (SELECT hk, id FROM outbox WHERE destination = $1 AND due_at < $2 AND since < $3 LIMIT $5)
           RETURNING hk",
};
const BRING_FORWARD: Sql = Sql {
    name: "bring messages forward",
    text: "UPDATE outbox SET due_at = $4 WHERE (hk, id) IN
               (SELECT hk, id FROM outbox WHERE destination = $1 AND due_at < $2 AND due_at > $3
                AND (since > $3 OR attempts > 0) LIMIT $5)
           RETURNING hk",
};
const DELETE_FAILED: Sql = Sql {
    name: "delete old failed messages",
    text: "DELETE FROM outbox WHERE (hk, id) IN
               (SELECT hk, id FROM outbox WHERE destination = $1 AND due_at = $2 AND since < $3 LIMIT $4)
           RETURNING hk",
};
const NTH_NEWEST: Sql = Sql {
    name: "find the end of a backlog",
    text: "SELECT id FROM outbox WHERE destination = $1 ORDER BY id DESC LIMIT 1 OFFSET $2",
};
const DELETE_UP_TO: Sql = Sql {
    name: "delete the oldest messages",
    text: "DELETE FROM outbox WHERE (hk, id) IN (SELECT hk, id FROM outbox WHERE destination = $1 AND id <= $2 LIMIT $3)
           RETURNING hk",
};

/// A shard could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the outbox: {0}")]
pub struct OutboxError(String);

impl From<ReadError> for OutboxError {
    fn from(error: ReadError) -> OutboxError {
        OutboxError(error.to_string())
    }
}

impl From<Mismatch> for OutboxError {
    fn from(error: Mismatch) -> OutboxError {
        OutboxError(error.to_string())
    }
}

/// Statements that add a row for each id and destination.
pub(super) fn insert<'a>(
    hk: i64,
    mut rows: impl Iterator<Item = (String, &'a str)>,
    body: &[u8],
    now: Wall,
    delay: Duration,
) -> Vec<Op> {
    let Some((first, destination)) = rows.next() else { return Vec::new() };
    let due_at = later(now, delay).into();
    let args = vec![hk.into(), first.as_str().into(), destination.into(), now.0.into(), due_at, body.into()];
    let copy = |(id, name): (String, &str)| {
        Op::any(&COPY, vec![hk.into(), id.into(), name.into(), first.as_str().into()])
    };
    std::iter::once(Op::any(&INSERT, args)).chain(rows.map(copy)).collect()
}

pub(super) struct ShardTable {
    shard: Shard,
    clock: Arc<dyn Clock>,
}

impl ShardTable {
    pub(super) fn new(shard: Shard, clock: Arc<dyn Clock>) -> ShardTable {
        ShardTable { shard, clock }
    }

    /// Repeats a statement, whose last argument is its limit, until it has no more rows. Returns their number.
    async fn in_chunks(&self, sql: &'static Sql, mut args: Vec<Value>) -> Result<u64, OutboxError> {
        args.push((CHUNK_ROWS as i64).into());
        let mut count = 0;
        loop {
            let changed = self.write(Op::any(sql, args.clone()), false).await?.len();
            count += changed as u64;
            if changed < CHUNK_ROWS {
                return Ok(count);
            }
        }
    }

    async fn read(&self, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, OutboxError> {
        Ok(self.shard.read(Freshness::Primary, sql, args).await?.rows)
    }

    async fn write(&self, op: Op, wakes_workers: bool) -> Result<Rows, OutboxError> {
        let batch = Batch::new(self.shard.hk_min(), vec![op]);
        let deadline = self.clock.now() + limits::CONTROL_TIME_MAX;
        let outcome = match wakes_workers {
            true => self.shard.write(batch, deadline).await,
            false => self.shard.write_unannounced(batch, deadline).await,
        };
        match outcome {
            WriteOutcome::Committed { mut rows, .. } => Ok(rows.pop().unwrap_or_default()),
            WriteOutcome::Rejected(reason) => Err(OutboxError(reason.to_string())),
            WriteOutcome::Unknown => Err(OutboxError("the outcome of a write is unknown".to_owned())),
        }
    }
}

impl Table for ShardTable {
    type Error = OutboxError;
    type Position = crate::Position;

    fn set(&self) -> &str {
        self.shard.running.core.set
    }

    fn commits(&self) -> watch::Receiver<Self::Position> {
        self.shard.changed()
    }

    async fn outdated(&self) {
        self.shard.running.core.outdated.wait().await;
    }

    async fn next_due(&self) -> Result<Vec<(String, Option<Duration>)>, OutboxError> {
        let rows = self.read(&NEXT_DUE, Vec::new()).await?;
        let now = self.clock.wall();
        let wait = |at: i64| (at != NEVER).then(|| Duration::from_millis(at.max(now.0).abs_diff(now.0)));
        rows.iter().map(|row| Ok((row.text(0)?.to_owned(), wait(row.int(1)?)))).collect()
    }

    /// A shard commits one write at a time, so two processes never get the same.
    async fn lease(&self, destination: &str, max: usize, time: Duration) -> Result<Vec<Leased>, OutboxError> {
        let now = self.clock.wall();
        let until = later(now, time);
        let args = vec![destination.into(), now.0.into(), until.into(), (max as i64).into()];
        let rows = self.write(Op::any(&LEASE, args), false).await?;
        rows.iter().map(|row| Ok(Leased { message: message(row)?, hk: row.int(6)?, until })).collect()
    }

    async fn delete(&self, leased: &Leased) -> Result<(), OutboxError> {
        let args = vec![leased.hk.into(), leased.message.id.as_str().into()];
        self.write(Op::any(&DELETE, args), false).await.map(drop)
    }

    async fn reschedule(
        &self,
        Leased { message, hk, until }: &Leased,
        delay: Option<Duration>,
        reason: &str,
    ) -> Result<(), OutboxError> {
        let now = self.clock.wall();
        let args = vec![
            (*hk).into(),
            message.id.as_str().into(),
            (*until).into(),
            delay.map_or(NEVER, |delay| later(now, delay)).into(),
            reason.into(),
            delay.is_none().then_some(now.0).into(),
        ];
        self.write(Op::any(&RESCHEDULE, args), false).await.map(drop)
    }

    async fn counts(&self) -> Result<Vec<(String, Counts)>, OutboxError> {
        let parse = |row: &Row| {
            let counts = Counts {
                pending: row.int(1)?.cast_unsigned(),
                failed: row.int(2)?.cast_unsigned(),
                pending_since: row.opt_int(3)?.map(Wall),
                failed_since: row.opt_int(4)?.map(Wall),
                last_due: row.opt_int(5)?.map(Wall),
            };
            Ok((row.text(0)?.to_owned(), counts))
        };
        self.read(&COUNTS, vec![NEVER.into()]).await?.iter().map(parse).collect()
    }

    async fn failed(&self, destination: &str, after: &str, max: u32) -> Result<Vec<Message>, OutboxError> {
        let args = vec![destination.into(), after.into(), NEVER.into(), i64::from(max).into()];
        self.read(&FAILED, args).await?.iter().map(message).collect()
    }

    /// Goes by id, because a retried message may fail again before the last chunk.
    async fn retry(&self, destination: &str) -> Result<u64, OutboxError> {
        let (mut after, mut count) = (String::new(), 0);
        loop {
            let now = self.clock.wall().0;
            let args = vec![destination.into(), after.into(), now.into(), (CHUNK_ROWS as i64).into()];
            let rows = self.write(Op::any(&RETRY, args), true).await?;
            count += rows.len() as u64;
            match rows.iter().filter_map(|row| row.text(0).ok()).max() {
                Some(last) if rows.len() == CHUNK_ROWS => after = last.to_owned(),
                _ => return Ok(count),
            }
        }
    }

    async fn expire(&self, destination: &str, cutoff: Wall) -> Result<u64, OutboxError> {
        let now = self.clock.wall();
        self.in_chunks(&EXPIRE, vec![destination.into(), NEVER.into(), cutoff.0.into(), now.0.into()]).await
    }

    async fn bring_forward(&self, destination: &str, horizon: Wall) -> Result<u64, OutboxError> {
        let due_at = self.clock.wall().min(horizon);
        let args = vec![destination.into(), NEVER.into(), horizon.0.into(), due_at.0.into()];
        self.in_chunks(&BRING_FORWARD, args).await
    }

    async fn delete_failed(&self, destination: &str, cutoff: Wall) -> Result<u64, OutboxError> {
        self.in_chunks(&DELETE_FAILED, vec![destination.into(), NEVER.into(), cutoff.0.into()]).await
    }

    /// Deletes up to an id and not a number of rows, so that processes can do it at the same time.
    async fn keep_newest(&self, destination: &str, count: u32) -> Result<u64, OutboxError> {
        let rows = self.read(&NTH_NEWEST, vec![destination.into(), i64::from(count).into()]).await?;
        let Some(last) = rows.first() else { return Ok(0) };
        self.in_chunks(&DELETE_UP_TO, vec![destination.into(), last.text(0)?.into()]).await
    }
}

fn later(now: Wall, by: Duration) -> i64 {
    now.0.saturating_add(by.as_millis().try_into().unwrap_or(NEVER)).min(NEVER - 1)
}

fn message(row: &Row) -> Result<Message, OutboxError> {
    let id = row.text(0)?.to_owned();
    let destination = row.text(1)?.to_owned();
    let body = Bytes::copy_from_slice(row.blob(2)?);
    let created_at = Wall(row.int(3)?);
    let attempts = row.int(4)?.try_into().unwrap_or(u32::MAX);
    let error = row.opt_text(5)?.map(str::to_owned);
    Ok(Message::stored(id, destination, body, created_at, attempts, error))
}
