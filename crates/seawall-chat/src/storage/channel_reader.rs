//! A series of SQL reads of one channel, each at least as new as the one before. `hk` is the shard-key hash.

use std::sync::atomic::{AtomicU64, Ordering};

use seawall_store::{Freshness, Position, ReadError, Rows, Shard, Sql, Value};

use super::{ChannelLocation, READ_TIMEOUT, Storage, StorageError};
use crate::id::Id;

pub(super) struct ChannelReader<'a> {
    pub(super) storage: &'a Storage,
    pub(super) location: ChannelLocation,
    pub(super) channel: Id,
    shard: &'a Shard,
    hk: i64,
    freshness: Freshness,
    /// The lowest and highest positions of its reads.
    oldest_read: AtomicU64,
    newest_read: AtomicU64,
}

impl Storage {
    /// A reader of the primary.
    pub(super) fn reader(&self, location: ChannelLocation, channel: Id) -> ChannelReader<'_> {
        let hk = location.hk(channel);
        ChannelReader {
            storage: self,
            location,
            channel,
            shard: self.shards.of(hk),
            hk,
            freshness: Freshness::Primary,
            oldest_read: AtomicU64::new(u64::MAX),
            newest_read: AtomicU64::new(0),
        }
    }
}

impl ChannelReader<'_> {
    /// Lets a standby serve the reads if it has everything that the primary has now. What this process has seen
    /// would not do: the reader may just have written through another one. Outside the shard's home, that one has waited
    /// for the standby instead.
    pub(super) async fn caught_up(self) -> Result<Self, ReadError> {
        if !self.shard.is_home() {
            return Ok(ChannelReader { freshness: self.shard.freshness_local(), ..self });
        }
        // Without a standby this needs no read, and must not count as a success of the store.
        if self.shard.freshness_seen() == Freshness::Primary {
            return Ok(self);
        }
        let read = self.shard.timeout(READ_TIMEOUT, self.shard.freshness_now());
        let read = async { read.await.unwrap_or(Err(ReadError::Deadline)) };
        Ok(ChannelReader { freshness: self.storage.guard_read(self.hk, read).await?, ..self })
    }

    /// A position up to which all its results reflect every commit.
    pub(super) fn position(&self) -> Position {
        Position(self.oldest_read.load(Ordering::Relaxed))
    }

    /// Binds the shard-key hash and the channel as the first arguments.
    pub(super) async fn read(&self, sql: &'static Sql, rest: Vec<Value>) -> Result<Rows, ReadError> {
        // The primary may serve one read and a standby the next.
        let freshness = match self.freshness {
            Freshness::AtLeast(at) if self.storage.has_tier() => {
                Freshness::AtLeast(at.max(Position(self.newest_read.load(Ordering::Relaxed))))
            }
            other => other,
        };

        let args = [self.hk.into(), self.channel.into()].into_iter().chain(rest).collect();
        let read = self.shard.read_within(freshness, sql, args, READ_TIMEOUT);
        let found = self.storage.guard_read(self.hk, read).await?;

        self.oldest_read.fetch_min(found.at.0, Ordering::Relaxed);
        self.newest_read.fetch_max(found.at.0, Ordering::Relaxed);
        Ok(found.rows)
    }

    /// Binds `max` as the last argument, and halves it while the result exceeds the store's size limit.
    pub(super) async fn read_at_most(
        &self,
        sql: &'static Sql,
        rest: &[Value],
        mut max: u32,
    ) -> Result<Rows, StorageError> {
        loop {
            let mut args = rest.to_vec();
            args.push(i64::from(max).into());
            match self.read(sql, args).await {
                Err(ReadError::TooMany) if max > 1 => max /= 2,
                found => return Ok(found?),
            }
        }
    }
}
