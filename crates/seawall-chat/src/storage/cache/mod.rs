//! The caches in front of the store: `hot` in this process, and `shared` and `sessions` in Redis.
//!
//! They rely on one rule: a commit that changes a guild, a DM or a user has an event whose key starts with that id.

mod hot;
mod sessions;
mod shared;

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Scope};
use seawall_store::{Event, Freshness, Position, ReadError, ReadResponse};

pub(super) use self::hot::HotPages;
pub(crate) use self::hot::TTL as HOT_TTL;
pub(super) use self::shared::Shared;
use super::{READ_TIMEOUT, Storage, StorageError};
use crate::id::Id;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    cache: &'static str,
    result: &'static str,
}

#[derive(Clone, Default)]
pub(super) struct Lookups(Family<Labels, Counter>);

impl Lookups {
    pub(super) fn new(scope: &Scope) -> Lookups {
        Lookups(scope.counters("cache_lookups", "Lookups of hot messages and in Redis"))
    }

    fn count(&self, cache: &'static str, result: &'static str) {
        self.0.get_or_create(&Labels { cache, result }).inc();
    }
}

impl Storage {
    /// The position up to which no event of `subject` after `from` matters; `None` if one does or may. `hk` is the
    /// subject's shard-key hash. Only the events that a read at `freshness` includes count.
    async fn unchanged_until(
        &self,
        (hk, subject): (i64, Id),
        from: Position,
        freshness: Freshness,
        matters: impl Fn(&Event) -> bool,
    ) -> Result<Option<Position>, StorageError> {
        let (shard, [first, end]) =
            (self.shards.of(hk), [subject.0, subject.0.saturating_add(1)].map(u64::to_be_bytes));
        let read = shard.timeout(READ_TIMEOUT, shard.changes_of_at(freshness, &first[..]..&end[..], from));
        let found = self.guard_read(hk, async { read.await.unwrap_or(Err(ReadError::Deadline)) }).await?;
        Ok(found.and_then(|ReadResponse { rows, at }| (!rows.iter().any(matters)).then_some(at)))
    }
}
