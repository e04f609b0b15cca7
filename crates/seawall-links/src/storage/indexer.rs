//! Adds links to the [search index](super::segment) and to the [counts](super::counts), in the background.
//!
//! Any write leaves its link *pending*, also one by an earlier release. Readers look at the pending links themselves,
//! so no result is stale. Once a shard has enough of them, one process writes a segment and then marks them. If it
//! stops in between, they enter a second segment too, which only takes space. `hk` is the shard-key hash.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_store::limits::BATCH_OPS_MAX;
use seawall_store::{Batch, Freshness, Op, Row, Rows, Shard, Sql, Value};
use tokio::time::sleep;

use super::counts::{Changes, group};
use super::row::{self, columns};
use super::segment::{self, Builder};
use super::signature::Signature;
use super::{Storage, StorageError, Term};

const ROUND_PAUSE: Duration = Duration::from_secs(30);
const PAGE_LINKS: usize = 256;
/// Links marked in one transaction, which creates wait for.
const BATCH_LINKS: usize = 64;
/// For this long after a create, the indexer pauses for [`BUSY_PAUSE_FACTOR`] times as long as it writes.
const BUSY_MS: u64 = 10_000;
const BUSY_PAUSE_FACTOR: u32 = 19;
const BATCH_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The lease only avoids duplicate work, so a wrong clock changes no result.
const LEASE_MS: i64 = 120_000;
/// Far above a request's: a segment is up to a megabyte in one transaction, and a timeout discards the work on it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Release 0.1.0 deletes a link without a new version. SQLite uses the index only if a query repeats this exactly.
macro_rules! is_pending {
    () => {
        "(indexed_version <> version OR (deleted_at IS NOT NULL AND counted_as IS NOT NULL))"
    };
}
pub(super) use is_pending;

pub(super) const MIGRATION: &str = concat!(
    "
    ALTER TABLE links ADD indexed_version BIGINT NOT NULL DEFAULT -1;
    ALTER TABLE links ADD counted_as TEXT;
    DROP INDEX links_unsigned;
    -- Earlier signatures have only the trigrams.
    UPDATE links SET text_version = -1 WHERE text_version <> -1;
    CREATE INDEX links_pending ON links (created_at, hk, code) WHERE ",
    is_pending!(),
    ";
    CREATE TABLE links_segments (
        hk BIGINT NOT NULL,
        id BIGINT NOT NULL,
        body BYTEA NOT NULL,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX links_segments_by_id ON links_segments (id);
    CREATE TABLE links_counts (
        hk BIGINT NOT NULL,
        tag BIGINT NOT NULL,
        scope TEXT NOT NULL,
        links BIGINT NOT NULL,
        PRIMARY KEY (hk, tag, scope)
    );
    CREATE INDEX links_counts_by_tag ON links_counts (tag);
    CREATE TABLE links_index_lease (
        hk BIGINT NOT NULL,
        expires_at BIGINT NOT NULL,
        PRIMARY KEY (hk)
    );"
);

const HAS_PENDING: Sql = Sql {
    name: "look for pending links",
    text: concat!(
        "SELECT created_at FROM links WHERE ",
        is_pending!(),
        " ORDER BY created_at DESC LIMIT 1 OFFSET $1"
    ),
};
const PENDING: Sql = Sql {
    name: "a page of pending links",
    text: concat!(
        "SELECT ",
        columns!(),
        ", hk, counted_as, ",
        group!(),
        " FROM links WHERE ",
        is_pending!(),
        " AND (created_at, hk, code) < ($1, $2, $3) ORDER BY created_at DESC, hk DESC, code DESC LIMIT $4"
    ),
};
const PUT_PART: Sql = Sql {
    name: "write a part of a segment",
    text: "INSERT INTO links_segments (hk, id, body) VALUES ($1, $2, $3) ON CONFLICT (hk, id) DO NOTHING",
};
/// A link that was edited meanwhile stays pending. One that another process has counted fails the batch.
const MARK: Sql = Sql {
    name: "mark a link as indexed",
    text: "UPDATE links SET indexed_version = $3, counted_as = nullif($5, ''),
               text_version = $3, text_0 = $6, text_1 = $7, text_2 = $8, text_3 = $9
           WHERE hk = $1 AND code = $2 AND coalesce(counted_as, '') = $4",
};
const ACQUIRE: Sql = Sql {
    name: "acquire the indexer's lease",
    text: "INSERT INTO links_index_lease (hk, expires_at) VALUES ($1, $2) ON CONFLICT (hk) DO UPDATE SET expires_at = $2
           WHERE abs(links_index_lease.expires_at - $2) > $3 RETURNING hk",
};
const RELEASE: Sql = Sql {
    name: "release the indexer's lease",
    text: "DELETE FROM links_index_lease WHERE hk = $1 AND expires_at = $2",
};

/// A pending link, as it was read.
struct Pending {
    created_at: i64,
    hk: i64,
    id: String,
    version: i64,
    signature: Signature,
    /// The group that it is counted in, and the one that it belongs in. Empty for none.
    counted_as: String,
    group: String,
}

/// A segment in the making.
struct Draft {
    builder: Builder,
    links: Vec<Pending>,
    is_complete: bool,
}

impl Draft {
    fn with_page(mut self, rows: &[Row]) -> Result<Draft, StorageError> {
        self.is_complete = rows.len() < PAGE_LINKS;
        for row in rows {
            let link = row::parse(row)?;
            let extra = row.values().len() - 3;
            let hk = row.int(extra)?;

            let terms = Term::of_link(&link);
            let indexed: &[Term] = if link.deleted_at.is_some() { &[] } else { &terms };
            if !self.builder.add((link.created_at, hk), indexed) {
                self.is_complete = true;
                break;
            }
            self.links.push(Pending {
                created_at: link.created_at.0,
                hk,
                id: row.text(0)?.to_owned(),
                version: link.version.into(),
                signature: Signature::of(&terms),
                counted_as: row.opt_text(extra + 1)?.unwrap_or_default().to_owned(),
                group: row.opt_text(extra + 2)?.unwrap_or_default().to_owned(),
            });
        }
        Ok(self)
    }
}

/// It bypasses the guards, which judge the store by what visitors see.
struct Indexer<'a> {
    storage: &'a Storage,
    shard: &'a Shard,
    tasks: &'a Tasks,
}

impl Storage {
    /// Runs until the system stops.
    pub(crate) async fn keep_indexing(self: Arc<Self>, tasks: Tasks) {
        let mut pause = ROUND_PAUSE;
        while tasks.sleep(pause).await {
            pause = ROUND_PAUSE;
            for shard in 0..self.shards.len() {
                let indexed = tokio::select! {
                    indexed = self.index_pending(shard, segment::LINKS_MAX, &tasks) => indexed,
                    _ = tasks.stopping() => return,
                };
                match indexed {
                    Ok(0) => {}
                    Ok(_) => pause = Duration::ZERO,
                    Err(StorageError::Failed(error)) => tracing::warn!(shard, error, "cannot index links"),
                    // The store reports its own failures.
                    Err(error) => tracing::debug!(shard, ?error, "cannot index links"),
                }
            }
        }
    }

    /// Writes a segment if the shard has at least `min` pending links, unless another process is doing so. Returns the
    /// number of its links.
    pub async fn index_pending(&self, shard: u32, min: usize, tasks: &Tasks) -> Result<usize, StorageError> {
        let indexer = Indexer { storage: self, shard: self.shards.get(shard), tasks };
        if indexer.read(&HAS_PENDING, vec![Value::Int(min.saturating_sub(1) as i64)]).await?.is_empty() {
            return Ok(0);
        }

        let lease = [indexer.shard.hk_min(), self.clock.wall().0 + LEASE_MS, LEASE_MS].map(Value::Int);
        if indexer.write(vec![Op::any(&ACQUIRE, lease.to_vec())]).await?.concat().is_empty() {
            return Ok(0);
        }

        // A failure keeps the lease, which delays the next attempt.
        let links = indexer.write_segment().await?;
        indexer.mark(&links).await?;
        self.metrics.indexed.inc_by(links.len() as u64);
        indexer.write(vec![Op::any(&RELEASE, lease[..2].to_vec())]).await?;
        Ok(links.len())
    }
}

impl Indexer<'_> {
    /// Returns its links, newest first.
    async fn write_segment(&self) -> Result<Vec<Pending>, StorageError> {
        let mut draft = Draft { builder: Builder::new(), links: Vec::new(), is_complete: false };
        while !draft.is_complete {
            let mut args: Vec<Value> = match draft.links.last() {
                Some(last) => vec![last.created_at.into(), last.hk.into(), last.id.as_str().into()],
                None => vec![i64::MAX.into(), i64::MAX.into(), "".into()],
            };
            args.push(Value::Int(PAGE_LINKS as i64));

            let rows = self.read(&PENDING, args).await?;
            draft = self.tasks.blocking(move || draft.with_page(&rows)).await??;
        }

        let Draft { builder, links, .. } = draft;
        let mut ops = Vec::new();
        for (id, body) in self.tasks.blocking(move || builder.finish()).await? {
            ops.push(Op::any(&PUT_PART, vec![self.shard.hk_min().into(), id.into(), body.into()]));
        }
        if !ops.is_empty() {
            self.write(ops).await?;
        }
        Ok(links)
    }

    async fn mark(&self, mut links: &[Pending]) -> Result<(), StorageError> {
        let clock = &self.storage.clock;
        let is_busy =
            links.first().is_some_and(|newest| newest.created_at.abs_diff(clock.wall().0) < BUSY_MS);
        let pause_factor = if is_busy { BUSY_PAUSE_FACTOR } else { 1 };

        while !links.is_empty() {
            let started = clock.now();
            let ops = take_batch(&mut links, self.shard.hk_min())?;
            self.write(ops).await?;
            sleep((clock.now().since(started) * pause_factor).min(BATCH_PAUSE_MAX)).await;
        }
        Ok(())
    }

    async fn read(&self, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, StorageError> {
        Ok(self.shard.read(Freshness::Primary, sql, args).await?.rows)
    }

    async fn write(&self, ops: Vec<Op>) -> Result<Vec<Rows>, StorageError> {
        let deadline = self.storage.clock.now() + COMMIT_TIMEOUT;
        Ok(self.shard.commit(Batch::new(self.shard.hk_min(), ops), deadline).await?.rows)
    }
}

/// Removes the first of `links`, and returns the statements that mark and count them.
fn take_batch(links: &mut &[Pending], shard_hk: i64) -> Result<Vec<Op>, StorageError> {
    let mut ops = Vec::new();
    let mut changes = Changes::default();

    while ops.len() < BATCH_LINKS && changes.rows() < BATCH_OPS_MAX / 2 {
        let Some(link) = links.split_off_first() else { break };
        changes.add(&link.counted_as, -1)?;
        changes.add(&link.group, 1)?;

        let mut args: Vec<Value> = vec![
            link.hk.into(),
            link.id.as_str().into(),
            link.version.into(),
            link.counted_as.as_str().into(),
            link.group.as_str().into(),
        ];
        args.extend(link.signature.values());
        ops.push(Op::one(&MARK, args));
    }
    ops.extend(changes.into_ops(shard_hk));
    Ok(ops)
}
