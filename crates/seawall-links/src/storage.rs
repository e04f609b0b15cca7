//! Database access for links; the only module that knows the tables, statements and change events.
//!
//! A link is one row, placed by the shard-key hash (`hk`) of its code. A delete sets a timestamp and keeps
//! the row as a tombstone, because a published code must never point anywhere else.
//!
//! Every delete and every new alias writes a change event; an alias may have been cached as "not found"
//! before it existed. A generated code cannot have been requested before, so a plain create writes no event.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Failpoints;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Mono, Outcome, Wall};
use seawall_store::cache::LoadAborted;
use seawall_store::{
    Batch, Event, Expect, Freshness, IdempotencyKey, Migration, Mismatch, Op, Position, ReadError,
    ReadResponse, RejectReason, Row, Rows, Shard, ShardSet, Spread, Sql, Value, WriteOutcome,
};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::config::Config;
use crate::degradation::{Capability, Degradation};
use crate::guard::{Guard, GuardRejection};
use crate::metrics::Metrics;
use crate::name::Name;

/// The shard set's name: its files are `links-0.db` and so on.
pub const SET: &str = "links";

pub const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "
        CREATE TABLE links (
            hk BIGINT NOT NULL,
            code TEXT NOT NULL,
            url TEXT NOT NULL,
            created_at BIGINT NOT NULL,
            deleted_at BIGINT,
            PRIMARY KEY (hk, code)
        );
        -- One row: the first unleased number of the shard's counter.
        CREATE TABLE links_block (
            hk BIGINT NOT NULL,
            next BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );
        -- One row, on the first shard: the key that all codes are generated with.
        CREATE TABLE links_secret (
            hk BIGINT NOT NULL,
            secret BYTEA NOT NULL,
            PRIMARY KEY (hk)
        );",
}];

const INSERT: Sql = Sql {
    name: "insert a link",
    text: "INSERT INTO links (hk, code, url, created_at) VALUES ($1, $2, $3, $4)
           RETURNING code, url, created_at, deleted_at",
};
const INSERT_IF_ABSENT: Sql = Sql {
    name: "insert a link unless its code is taken",
    text: "INSERT INTO links (hk, code, url, created_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, code) DO NOTHING RETURNING code",
};
const FIND: Sql = Sql {
    name: "find a link",
    text: "SELECT code, url, created_at, deleted_at FROM links WHERE hk = $1 AND code = $2",
};
const PAGE: Sql = Sql {
    name: "a page of links",
    text: "SELECT code, url, created_at, deleted_at FROM links
           WHERE (hk, code) > ($1, $2) AND deleted_at IS NULL ORDER BY hk, code LIMIT $3",
};
/// A repeated delete keeps the first timestamp, so it is idempotent.
const DELETE: Sql = Sql {
    name: "delete a link",
    text: "UPDATE links SET deleted_at = COALESCE(deleted_at, $3) WHERE hk = $1 AND code = $2 RETURNING code",
};
const LEASE: Sql = Sql {
    name: "lease a block of ids",
    text: "INSERT INTO links_block (hk, next) VALUES ($1, $2)
           ON CONFLICT (hk) DO UPDATE SET next = links_block.next + $2 RETURNING next",
};
/// Starts at `$3` or later, and changes nothing if the counter is beyond `$4`.
const LEASE_TIMED: Sql = Sql {
    name: "lease a block of timed ids",
    text: "INSERT INTO links_block (hk, next) VALUES ($1, CAST($2 AS BIGINT) + $3)
           ON CONFLICT (hk) DO UPDATE
           SET next = CASE WHEN links_block.next < $3 THEN $3 ELSE links_block.next END + $2
           WHERE links_block.next <= $4 RETURNING next",
};
const INSERT_SECRET: Sql = Sql {
    name: "offer a secret",
    text: "INSERT INTO links_secret (hk, secret) VALUES ($1, $2) ON CONFLICT (hk) DO NOTHING",
};
const SECRET: Sql = Sql { name: "the secret", text: "SELECT secret FROM links_secret WHERE hk = $1" };

/// Topic of the change events; the event key is the code.
const CHANGE_TOPIC: &str = "link";

/// A slower read counts as a store failure. A point read takes microseconds; after a second a stale cache
/// entry serves the client better.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Leaves time within the request's 5 s deadline to resolve an unknown outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The `slow-store` failpoint's concurrency and latency, which simulate a remote database.
const SLOW_READS: usize = 4;
const SLOW_READ: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredLink {
    /// Its code or alias.
    pub name: Name,
    pub url: String,
    pub created_at: Wall,
    /// When it was deleted, if it was.
    pub deleted_at: Option<Wall>,
}

/// A committed create.
#[derive(Debug)]
pub struct Inserted {
    /// The new link, or the one that an earlier request with the same key created.
    pub link: StoredLink,
    pub position: Position,
    /// Whether this replays an earlier request.
    pub replayed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageError {
    /// The name is taken, or there is no such row.
    Conflict,
    /// The idempotency key belongs to another request.
    KeyReused,
    /// The breaker is open for this long.
    BreakerOpen(Duration),
    /// A read failed or timed out, for this reason.
    Unavailable(String),
    /// The store is overloaded.
    Busy,
    /// The store rejects writes: the disk is full, or it is fenced.
    ReadOnly,
    /// The write may have committed; only a retry with the same key reveals it.
    OutcomeUnknown,
    /// The caller's deadline passed. A write that had started may still commit.
    DeadlineExceeded,
    /// This host's clock is behind the time that a counter of [timed ids](crate::ids) has reached.
    ClockBehind,
    /// An engine failure or an invalid statement; the text is for the log.
    Internal(String),
}

impl From<GuardRejection> for StorageError {
    fn from(rejection: GuardRejection) -> StorageError {
        match rejection {
            GuardRejection::BreakerOpen(remaining) => StorageError::BreakerOpen(remaining),
            GuardRejection::Full => StorageError::Busy,
        }
    }
}

impl From<LoadAborted> for StorageError {
    fn from(error: LoadAborted) -> StorageError {
        StorageError::Internal(error.to_string())
    }
}

impl From<Mismatch> for StorageError {
    fn from(mismatch: Mismatch) -> StorageError {
        StorageError::Internal(mismatch.to_string())
    }
}

/// The shards, each behind a read guard and a write guard.
pub struct Storage {
    shards: ShardSet,
    guards: Box<[Guards]>,
    /// Shard indexes in the order of a list.
    list_order: Box<[u32]>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    /// The `slow-store` failpoint: limits concurrent reads and delays each by [`SLOW_READ`].
    slow: Option<Semaphore>,
}

struct Guards {
    reads: Guard,
    writes: Guard,
}

impl Storage {
    /// Wraps each shard in its guards.
    #[must_use]
    pub fn new(
        shards: ShardSet,
        config: &Config,
        clock: &Arc<dyn Clock>,
        degradation: &Degradation,
        metrics: &Metrics,
        failpoints: &Failpoints,
    ) -> Storage {
        let guard =
            |capability, shard: &Shard| Guard::new(config, clock, degradation, capability, shard.index());
        let guards = shards
            .iter()
            .map(|s| Guards { reads: guard(Capability::Reads, s), writes: guard(Capability::Writes, s) });
        let slow = failpoints.has("slow-store").then(|| Semaphore::new(SLOW_READS));
        // By hash, so that a cursor means the same before and after a split.
        let mut list_order: Box<[u32]> = (0..shards.len()).collect();
        if config.spread == Spread::Ranges {
            list_order.sort_by_key(|index| shards.get(*index).hk_min());
        }
        Storage {
            guards: guards.collect(),
            list_order,
            shards,
            clock: clock.clone(),
            metrics: metrics.clone(),
            slow,
        }
    }

    #[must_use]
    pub fn shards(&self) -> &ShardSet {
        &self.shards
    }

    /// The shard-key hash of a name, which is the first column of its row's key.
    #[must_use]
    pub fn hk(&self, name: &Name) -> i64 {
        self.shards.hk(name.as_str().as_bytes())
    }

    /// Loads the secret that keys the code permutation, storing `candidate` if there is none. Processes that
    /// start together agree, because each reads back the stored value. If a secret exists nothing is written,
    /// so a process that starts on a full disk can still redirect.
    pub async fn secret(&self, candidate: [u8; 16], deadline: Deadline) -> Result<[u8; 16], StorageError> {
        let shard = self.shards.get(0);
        if let Some(secret) = self.find_secret(shard).await? {
            return Ok(secret);
        }
        let args = vec![shard.hk_min().into(), candidate.into()];
        let insert = Op { sql: &INSERT_SECRET, args, expect: Expect::Any };
        self.write(shard, &batch(shard.hk_min(), None, insert, None), deadline).await?;
        self.find_secret(shard)
            .await?
            .ok_or_else(|| StorageError::Internal("the secret is missing after it was written".to_owned()))
    }

    async fn find_secret(&self, shard: &Shard) -> Result<Option<[u8; 16]>, StorageError> {
        let found = self.read(Priority::P0, shard, &SECRET, vec![shard.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let secret = row.blob(0)?;
        let bad_length = |_| StorageError::Internal(format!("the secret has {} bytes, not 16", secret.len()));
        secret.try_into().map(Some).map_err(bad_length)
    }

    /// Durably advances a shard's counter by `size`, and returns its new value.
    pub async fn lease(&self, shard: u32, size: u32, deadline: Deadline) -> Result<u64, StorageError> {
        let owner = self.shards.get(shard);
        self.advance(owner, &LEASE, vec![owner.hk_min().into(), i64::from(size).into()], deadline).await
    }

    /// Like [`Storage::lease`] for the shard's timed counter, which is first raised to the start of `allowed`.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if the counter is beyond `allowed`.
    pub async fn lease_timed(
        &self,
        shard: u32,
        size: u32,
        allowed: RangeInclusive<u64>,
        deadline: Deadline,
    ) -> Result<u64, StorageError> {
        let owner = self.shards.get(shard);
        // The row after the plain counter's, so that a split leaves both in the lower half.
        let args =
            [owner.hk_min() + 1, size.into(), allowed.start().cast_signed(), allowed.end().cast_signed()];
        self.advance(owner, &LEASE_TIMED, args.map(Value::Int).into(), deadline).await
    }

    async fn advance(
        &self,
        owner: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
        deadline: Deadline,
    ) -> Result<u64, StorageError> {
        let lease = batch(owner.hk_min(), None, Op { sql, args, expect: Expect::Rows(1) }, None);
        // Repeating a lease only skips a block, which is harmless.
        let (_, rows, _) = self.write(owner, &lease, deadline).await?;
        let end = first_row(&rows)?.int(0)? as u64;
        self.metrics.block_leases.inc();
        tracing::debug!(shard = owner.index(), end, "block of ids leased");
        Ok(end)
    }

    /// Inserts a link. Set `publish_event` if the name may have been cached as "not found".
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if the name is taken.
    pub async fn insert(
        &self,
        link: &StoredLink,
        key: Option<IdempotencyKey>,
        publish_event: bool,
        deadline: Deadline,
    ) -> Result<Inserted, StorageError> {
        let hk = self.hk(&link.name);
        let args =
            vec![hk.into(), link.name.as_str().into(), link.url.as_str().into(), link.created_at.0.into()];
        let has_key = key.is_some();
        let insert = Op { sql: &INSERT, args, expect: Expect::Rows(1) };
        let insert = batch(hk, key, insert, publish_event.then_some(&link.name));
        let (written, retried) = self.write_with_retry(self.shards.of(hk), &insert, deadline).await;
        match written {
            Ok((position, rows, replayed)) => {
                Ok(Inserted { link: parse_link(first_row(&rows)?)?, position, replayed })
            }
            // Without an idempotency key, compare the row: if it is identical, the first attempt inserted it.
            Err(StorageError::Conflict) if retried && !has_key => match self.find(&link.name, None).await? {
                (Some(found), position) if found == *link => {
                    Ok(Inserted { link: found, position, replayed: false })
                }
                _ => Err(StorageError::Conflict),
            },
            Err(error) => Err(error),
        }
    }

    /// Inserts links of one shard in one transaction, leaving taken codes as they are. Returns the position and, for
    /// each link, the row that already had its code, if any. Repeating it is harmless.
    pub async fn insert_absent(
        &self,
        shard: u32,
        links: &[&StoredLink],
        deadline: Deadline,
    ) -> Result<(Position, Vec<Option<StoredLink>>), StorageError> {
        let shard = self.shards.get(shard);
        let mut all = Batch { hk: shard.hk_min(), key: None, owned: None, ops: Vec::new(), tell: Vec::new() };
        for link in links {
            let (hk, code) = (self.hk(&link.name), link.name.as_str());
            let args = vec![hk.into(), code.into(), link.url.as_str().into(), link.created_at.0.into()];
            all.ops.push(Op { sql: &INSERT_IF_ABSENT, args, expect: Expect::Any });
            all.ops.push(Op { sql: &FIND, args: vec![hk.into(), code.into()], expect: Expect::Any });
            all.tell.push(change_event(&link.name));
        }
        let (position, rows, _) = self.write_with_retry(shard, &all, deadline).await.0?;
        let existing = rows.chunks_exact(2).map(|pair| match pair[0].is_empty() {
            true => parse_link(first_row(&pair[1..])?).map(Some),
            false => Ok(None),
        });
        Ok((position, existing.collect::<Result<_, _>>()?))
    }

    /// Reads a link and the position of the read. With `min_position`, a standby that has reached that
    /// position may serve it. Only the primary can report "not found", because a new link may not have
    /// replicated yet.
    pub async fn find(
        &self,
        name: &Name,
        min_position: Option<Position>,
    ) -> Result<(Option<StoredLink>, Position), StorageError> {
        let hk = self.hk(name);
        let shard = self.shards.of(hk);
        let query = |freshness| {
            let args = vec![hk.into(), name.as_str().into()];
            self.read_with(freshness, Priority::P0, shard, &FIND, args)
        };
        if let Some(min_position) = min_position.filter(|_| shard.has_standbys()) {
            // Not `AtLeast`, which would wait: after a failover that lost writes, the position may not be
            // reached for a long time.
            let found = query(Freshness::Any).await?;
            if let Some(row) = found.rows.first().filter(|_| found.at >= min_position) {
                return Ok((Some(parse_link(row)?), found.at));
            }
        }
        let found = query(Freshness::Primary).await?;
        Ok((found.rows.first().map(parse_link).transpose()?, found.at))
    }

    /// Deletes a link, idempotently, and returns the commit position.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if the link never existed.
    pub async fn delete(&self, name: &Name, now: Wall, deadline: Deadline) -> Result<Position, StorageError> {
        let hk = self.hk(name);
        let args = vec![hk.into(), name.as_str().into(), now.0.into()];
        let delete = batch(hk, None, Op { sql: &DELETE, args, expect: Expect::Rows(1) }, Some(name));
        let (written, _) = self.write_with_retry(self.shards.of(hk), &delete, deadline).await;
        written.map(|(position, ..)| position)
    }

    /// Returns at most `max` links after `after`, ordered by shard and then by shard-key hash. The order is
    /// arbitrary but stable, so concurrent changes never repeat or skip a link.
    pub async fn page(&self, after: Option<&Name>, max: usize) -> Result<Vec<StoredLink>, StorageError> {
        let start = (i64::MIN, "");
        let after = after.map(|name| (self.hk(name), name.as_str()));
        let first = after.map(|(hk, _)| self.shards.index_of(hk));
        let mut links = Vec::new();
        for &index in self.list_order.iter().skip_while(|index| first.is_some_and(|first| first != **index)) {
            let (hk, code) = after.filter(|_| Some(index) == first).unwrap_or(start);
            let args = vec![hk.into(), code.into(), Value::Int((max - links.len()) as i64)];
            let found = self.read(Priority::P3, self.shards.get(index), &PAGE, args).await?;
            for row in &found.rows {
                links.push(parse_link(row)?);
            }
            if links.len() >= max {
                break;
            }
        }
        Ok(links)
    }

    /// A shard's latest position, taken from a dummy read.
    pub async fn position(&self, shard: u32) -> Result<Position, StorageError> {
        let shard = self.shards.get(shard);
        Ok(self.read(Priority::P0, shard, &FIND, vec![shard.hk_min().into(), "".into()]).await?.at)
    }

    async fn read(
        &self,
        priority: Priority,
        shard: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        self.read_with(Freshness::Primary, priority, shard, sql, args).await
    }

    async fn read_with(
        &self,
        freshness: Freshness,
        priority: Priority,
        shard: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        let started = self.clock.now();
        let guard = &self.guards[shard.index() as usize].reads;
        let read = shard.timeout(READ_TIMEOUT, async {
            if let Some(slow) = &self.slow {
                let _permit = slow.acquire().await;
                sleep(SLOW_READ).await;
            }
            shard.read(freshness, sql, args).await
        });
        let classify =
            |read: &Result<_, _>| self.unless_outdated(read.as_ref().map_or(Outcome::Timeout, read_outcome));
        let read = guard.call(priority, read, classify).await?;
        self.metrics.store_read_seconds.observe(self.clock.now().since(started).as_secs_f64());
        read.map_err(|_| StorageError::Busy)?.map_err(read_error)
    }

    /// An outdated set rejects every call, which says nothing about the store.
    fn unless_outdated(&self, outcome: Outcome) -> Outcome {
        if self.shards.outdated().is_some() { Outcome::Abandoned } else { outcome }
    }

    /// Writes `batch`, and retries once if the outcome is unknown and the deadline allows. The batch must be
    /// safe to repeat. Also returns whether it was retried.
    async fn write_with_retry(
        &self,
        shard: &Shard,
        batch: &Batch,
        deadline: Deadline,
    ) -> (Result<Committed, StorageError>, bool) {
        let first_attempt = self.write(shard, batch, deadline).await;
        if first_attempt != Err(StorageError::OutcomeUnknown) || deadline.is_past(self.clock.now()) {
            return (first_attempt, false);
        }
        let second = match self.write(shard, batch, deadline).await {
            // These results reflect the first attempt. Any other error leaves its outcome unknown.
            conclusive @ (Ok(_) | Err(StorageError::Conflict | StorageError::KeyReused)) => conclusive,
            Err(_) => Err(StorageError::OutcomeUnknown),
        };
        (second, true)
    }

    async fn write(
        &self,
        shard: &Shard,
        batch: &Batch,
        deadline: Deadline,
    ) -> Result<Committed, StorageError> {
        let started = self.clock.now();
        if deadline.is_past(started) {
            return Err(StorageError::DeadlineExceeded);
        }
        let guard = &self.guards[shard.index() as usize].writes;
        let classify =
            |written: &WriteOutcome| self.unless_outdated(write_outcome(written, deadline, self.clock.now()));
        let write = async {
            // A timeout does not cancel the write, so the outcome is unknown.
            shard
                .timeout(WRITE_TIMEOUT, shard.write(batch.clone(), deadline.at))
                .await
                .unwrap_or(WriteOutcome::Unknown)
        };
        let written = guard.call(Priority::P0, write, classify).await?;
        let now = self.clock.now();
        self.metrics.store_write_seconds.observe(now.since(started).as_secs_f64());
        match written {
            WriteOutcome::Committed { at: position, rows, again: replayed } => Ok((position, rows, replayed)),
            WriteOutcome::Unknown if deadline.is_past(now) => Err(StorageError::DeadlineExceeded),
            WriteOutcome::Unknown => Err(StorageError::OutcomeUnknown),
            WriteOutcome::Rejected(reason) => Err(match reason {
                RejectReason::Conflict { .. } => StorageError::Conflict,
                RejectReason::KeyReused => StorageError::KeyReused,
                RejectReason::Busy if deadline.is_past(now) => StorageError::DeadlineExceeded,
                RejectReason::Busy => StorageError::Busy,
                RejectReason::ReadOnly | RejectReason::Fenced { .. } => StorageError::ReadOnly,
                RejectReason::TooLarge | RejectReason::Invalid(_) => {
                    StorageError::Internal(reason.to_string())
                }
            }),
        }
    }
}

/// The position, each statement's rows, and whether the write was a replay.
type Committed = (Position, Vec<Rows>, bool);

fn batch(hk: i64, key: Option<IdempotencyKey>, op: Op, changed_name: Option<&Name>) -> Batch {
    Batch { hk, key, owned: None, ops: vec![op], tell: changed_name.map(change_event).into_iter().collect() }
}

fn change_event(name: &Name) -> Event {
    Event::new(CHANGE_TOPIC, name.as_str().as_bytes(), Vec::new())
}

fn first_row(rows: &[Rows]) -> Result<&Row, StorageError> {
    rows.first()
        .and_then(|r| r.first())
        .ok_or_else(|| StorageError::Internal("the statement returned no row".to_owned()))
}

fn parse_link(row: &Row) -> Result<StoredLink, StorageError> {
    let name = Name::parse(row.text(0)?)
        .ok_or_else(|| StorageError::Internal("a stored code is malformed".to_owned()))?;
    Ok(StoredLink {
        name,
        url: row.text(1)?.to_owned(),
        created_at: Wall(row.int(2)?),
        deleted_at: row.opt_int(3)?.map(Wall),
    })
}

/// Classifies a write for the breaker. A conflict or an invalid statement is not a failure of the store.
fn write_outcome(written: &WriteOutcome, deadline: Deadline, now: Mono) -> Outcome {
    match written {
        WriteOutcome::Committed { .. } => Outcome::Success,
        // A caller with a short deadline must not open the breaker for all callers.
        WriteOutcome::Unknown | WriteOutcome::Rejected(RejectReason::Busy | RejectReason::ReadOnly)
            if deadline.is_past(now) =>
        {
            Outcome::Abandoned
        }
        WriteOutcome::Unknown => Outcome::Failed,
        WriteOutcome::Rejected(reason) => match reason {
            RejectReason::Conflict { .. }
            | RejectReason::KeyReused
            | RejectReason::TooLarge
            | RejectReason::Invalid(_) => Outcome::Success,
            RejectReason::ReadOnly | RejectReason::Fenced { .. } => Outcome::Failed,
            RejectReason::Busy => Outcome::Overloaded,
        },
    }
}

fn read_outcome(read: &Result<ReadResponse<Rows>, ReadError>) -> Outcome {
    match read {
        Ok(_) | Err(ReadError::TooMany | ReadError::Invalid(_)) => Outcome::Success,
        Err(ReadError::Busy) => Outcome::Overloaded,
        Err(ReadError::Deadline) => Outcome::Timeout,
        Err(ReadError::Engine(_) | ReadError::Lost) => Outcome::Failed,
    }
}

fn read_error(error: ReadError) -> StorageError {
    match error {
        ReadError::Busy => StorageError::Busy,
        ReadError::Deadline | ReadError::Engine(_) | ReadError::Lost => {
            StorageError::Unavailable(error.to_string())
        }
        other => StorageError::Internal(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_past_caller_deadline_is_not_a_store_failure() {
        let deadline = Deadline { at: Mono(10) };
        for written in [WriteOutcome::Unknown, WriteOutcome::Rejected(RejectReason::ReadOnly)] {
            assert_eq!(write_outcome(&written, deadline, Mono(9)), Outcome::Failed);
            assert_eq!(write_outcome(&written, deadline, Mono(11)), Outcome::Abandoned);
        }
    }
}
