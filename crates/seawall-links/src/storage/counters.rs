//! What generated codes are made from: the secret and the id counters.

use std::ops::RangeInclusive;

use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_store::{Batch, Expect, Op, Shard, Sql, Value};

use super::{Storage, StorageError, first_row};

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

impl Storage {
    /// Loads the secret that keys the code permutation, storing `candidate` if there is none. Processes that
    /// start together agree, because each reads back the stored value. If a secret exists nothing is written,
    /// so a process that starts on a full disk can still redirect.
    pub async fn secret(&self, candidate: [u8; 16], deadline: Deadline) -> Result<[u8; 16], StorageError> {
        let shard = self.shards.get(0);
        // Redirects need no secret, and a standby may not have it yet.
        if shard.is_read_only() {
            return Ok(candidate);
        }
        if let Some(secret) = self.find_secret(shard).await? {
            return Ok(secret);
        }
        let args = vec![shard.hk_min().into(), candidate.into()];
        let insert = Op { sql: &INSERT_SECRET, args, expect: Expect::Any };
        self.write(shard, &Batch::new(shard.hk_min(), vec![insert]), deadline).await?;
        self.find_secret(shard)
            .await?
            .ok_or_else(|| StorageError::Failed("the secret is missing after it was written".to_owned()))
    }

    async fn find_secret(&self, shard: &Shard) -> Result<Option<[u8; 16]>, StorageError> {
        let found = self.read(Priority::P0, shard, &SECRET, vec![shard.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let secret = row.blob(0)?;
        let bad_length = |_| StorageError::Failed(format!("the secret has {} bytes, not 16", secret.len()));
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
        let lease = Batch::new(owner.hk_min(), vec![Op { sql, args, expect: Expect::Rows(1) }]);
        // Repeating a lease only skips a block, which is harmless.
        let rows = self.write(owner, &lease, deadline).await?.rows;
        let end = first_row(&rows)?.int(0)? as u64;
        self.metrics.block_leases.inc();
        tracing::debug!(shard = owner.index(), end, "block of ids leased");
        Ok(end)
    }
}
