//! Storage of guilds, messages and sessions. The only module that knows tables and SQL.
//!
//! Reads are methods of [`Storage`]. Writes are data: [`ops`] builds statements, the owner process puts them
//! in a batch with an idempotency key, its epoch and the events, and [`Storage::write`] sends the batch to
//! its shard. This module writes on its own only what needs no owner process: session records,
//! read positions, revocations and the deletion of unreachable rows. `hk` is the shard-key hash.

pub(crate) mod accounts;
pub(crate) mod administration;
pub(crate) mod audit;
mod bots;
mod boundary;
mod cache;
mod changes;
mod channel_reader;
pub(crate) mod credentials;
pub(crate) mod deleted_ids;
mod deletions;
mod directs;
mod encoded;
mod error;
pub(crate) mod files;
pub(crate) mod groups;
mod guard;
mod guilds;
pub mod import;
mod interrupted;
mod invites;
mod journals;
mod leftovers;
mod local;
mod lookups;
pub(crate) mod mentions;
mod message_reader;
mod messages;
mod notification_settings;
mod open;
pub mod ops;
mod placement;
pub(crate) mod push;
mod read_states;
mod retention;
mod revocable;
mod rows;
mod scan;
mod schema;
mod sessions;
mod signing;
mod summary;
mod sweep;
mod threads;
pub(crate) mod tier;
pub(crate) mod user_tables;
mod users;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quick_cache::sync::Cache;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Wall};
use seawall_store::{
    Batch, Epoch, Fork, Freshness, Position, ReadError, ReadResponse, RejectReason, Rows, Shard, ShardSet,
    Sql, Topology, Value, WriteOutcome,
};
use tokio::sync::watch;

pub use bots::BotRow;
pub(crate) use cache::HOT_TTL;
pub(crate) use changes::token_reset_event;
pub use changes::{Change, SessionMove, TOPIC, TokenReset, event, parse_event};
pub use deletions::Deletion;
pub(crate) use deletions::{deletion_begin, deletion_finish, direct_delete, direct_lookup_delete};
pub use directs::DIRECTS_MAX;
pub use encoded::{ChangeReader, EncodedChange};
pub use error::ChangeStreamError;
pub(crate) use interrupted::InterruptedSession;
pub use invites::INVITES_MAX;
pub use journals::{FENCES_MAX, Fence, JOURNAL_ROW_BYTES, JournalPage, JournalRow};
pub(crate) use leftovers::ReferenceKey;
pub(crate) use lookups::LookupScan;
pub use messages::{PAGE_MAX, Page};
pub use placement::{
    ChannelLocation, fold_case, hk_channel, hk_direct, hk_guild, hk_invite, hk_name, hk_session, hk_user,
    idempotency_key, nonce_key,
};
pub use retention::{Retention, Subject};
pub use revocable::CREDENTIALS;
pub use scan::ReactionKey;
pub(crate) use scan::{MessageUsers, ScanKey, progress_put};
pub use schema::{OWNERSHIP, SCHEMA, SET};
pub use seawall_store::{Committed, StorageError};
pub use sessions::SessionRecord;
pub use summary::{Summary, Trait};
pub use threads::ThreadRow;
pub use users::{make_token, token_hash, token_user};

use self::cache::{HotPages, Lookups, Shared};
use self::guard::Guards;
use crate::attachments::Signer;
use crate::id::Id;

/// Timeout of one read. A point read takes microseconds, a page of history a millisecond.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of the writes that this module issues itself.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a started write is awaited past its deadline. Giving up does not undo it, so its outcome is then
/// unknown.
const COMMIT_GRACE: Duration = Duration::from_secs(2);
/// Capacity of the channel location cache; 64 bytes per entry.
const LOCATION_CACHE_CAPACITY: usize = 100_000;

/// The chat database: a set of shards.
pub struct Storage {
    pub(crate) shards: ShardSet,
    clock: Arc<dyn Clock>,
    /// Never invalidated, because a channel never moves.
    locations: Cache<Id, ChannelLocation>,
    /// Counts the token revocations that this process has learnt of; cached lookups from before one are stale.
    pub(crate) revocations: AtomicU64,
    /// One for each shard, or none.
    guards: Vec<Arc<Guards>>,
    hot: HotPages,
    shared: Option<Shared>,
    lookups: Lookups,
    files_origin: OnceLock<String>,
    signer: OnceLock<Signer>,
    /// Never invalidated, because a new history makes the shards outdated.
    forks: OnceLock<Vec<Option<Fork>>>,
    tier: tier::TierState,
}

impl Storage {
    #[must_use]
    pub fn new(shards: ShardSet, clock: Arc<dyn Clock>) -> Storage {
        Storage {
            shards,
            clock,
            locations: Cache::new(LOCATION_CACHE_CAPACITY),
            revocations: AtomicU64::new(0),
            guards: Vec::new(),
            hot: HotPages::new(),
            shared: None,
            lookups: Lookups::default(),
            files_origin: OnceLock::new(),
            signer: OnceLock::new(),
            forks: OnceLock::new(),
            tier: tier::TierState::default(),
        }
    }

    /// Sets the origin of the attachments in the messages that are read. Only the first call counts.
    pub(crate) fn set_files_origin(&self, origin: String) {
        self.files_origin.get_or_init(|| origin);
    }

    pub(crate) fn files_origin(&self) -> &str {
        self.files_origin.get().map_or("", String::as_str)
    }

    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shards.len()
    }

    #[must_use]
    pub fn topology(&self) -> Topology {
        self.shards.topology()
    }

    #[must_use]
    pub fn shard_of(&self, hk: i64) -> u32 {
        self.shards.index_of(hk)
    }

    #[must_use]
    pub fn shard_of_guild(&self, guild: Id) -> u32 {
        self.shard_of(hk_guild(guild))
    }

    /// Applies a batch atomically on the shard of its `hk`. One caller's batches apply in the order in which
    /// their futures were first polled.
    pub async fn write(&self, batch: Batch, deadline: Deadline) -> WriteOutcome {
        // Before the breaker, because the store has not failed.
        if self.shards.of(batch.hk).holds_writes() {
            return WriteOutcome::Rejected(RejectReason::ReadOnly);
        }
        self.write_despite_lag(batch, deadline).await
    }

    /// For session records, without which no client could connect while writes are held.
    async fn write_despite_lag(&self, batch: Batch, deadline: Deadline) -> WriteOutcome {
        let shard = self.shards.of(batch.hk);
        let shared = self.shared.as_ref().map(|shared| (shared, Shared::users_changed_by(&batch)));
        let write = shard.write_despite_lag(batch, deadline.at, COMMIT_GRACE);
        let outcome = match self.guards.get(shard.index() as usize) {
            Some(guards) => guards.write(write, deadline.remaining(self.clock.now())).await,
            None => write.await,
        };
        if let (Some((shared, keys)), WriteOutcome::Committed { at, .. }) = (shared, &outcome) {
            shared.hide(shard.index(), keys, *at).await;
        }
        outcome
    }

    /// Claims `scope` on every shard, fencing its previous owner. Returns one epoch per shard.
    ///
    /// Safe to retry after an error.
    pub async fn claim(&self, scope: &str) -> Result<Vec<Epoch>, StorageError> {
        let mut epochs = Vec::new();
        for shard in self.shards.iter() {
            epochs.push(shard.claim(scope).await?);
        }
        Ok(epochs)
    }

    /// Watches a shard's latest known position, which advances on commits by any process.
    #[must_use]
    pub fn changed(&self, shard: u32) -> watch::Receiver<Position> {
        self.shards.get(shard).changed()
    }

    fn now(&self) -> Wall {
        self.clock.wall()
    }

    /// The deadline for a write that this module issues itself.
    fn write_deadline(&self, hk: i64) -> Deadline {
        Deadline::after(self.clock.now(), self.shards.of(hk).time_limit(WRITE_TIMEOUT))
    }

    /// Writes an idempotent batch, retrying once to resolve an unknown outcome. The lag bound does not hold it.
    async fn write_resolved(&self, batch: Batch) -> Result<Committed, StorageError> {
        let hk = batch.hk;
        match Committed::from_written(self.write_despite_lag(batch.clone(), self.write_deadline(hk)).await) {
            Err(StorageError::OutcomeUnknown) => {}
            result => return result,
        }

        let retried = self.write_despite_lag(batch, self.write_deadline(hk)).await;
        Committed::from_written(retried).map_err(StorageError::after_unknown_outcome)
    }

    /// One attempt at an idempotent batch. It takes no change stream position, and so wakes no follower.
    async fn write_unannounced(&self, batch: Batch) -> Result<Committed, StorageError> {
        let deadline = self.write_deadline(batch.hk);
        let write = self.shards.of(batch.hk).write_unannounced(batch, deadline.at);
        Committed::from_written(write.await)
    }

    /// Reads from the shard of `hk`, which is bound as the first argument.
    async fn read(
        &self,
        sql: &'static Sql,
        hk: i64,
        rest: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        Ok(self.read_raw(sql, hk, rest).await?)
    }

    async fn read_raw(
        &self,
        sql: &'static Sql,
        hk: i64,
        rest: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, ReadError> {
        let args = std::iter::once(hk.into()).chain(rest).collect();
        self.guard_read(hk, read_shard(self.shards.of(hk), sql, args)).await
    }

    /// Runs a read of the shard of `hk`, unless its breaker is open.
    async fn guard_read<T>(
        &self,
        hk: i64,
        read: impl Future<Output = Result<T, ReadError>>,
    ) -> Result<T, ReadError> {
        match self.guards.get(self.shard_of(hk) as usize) {
            Some(guards) => guards.read(read).await,
            None => read.await,
        }
    }

    /// See [`ShardSet::query_merged`].
    async fn merged(&self, sql: &'static Sql, args: Vec<Value>, max: usize) -> Result<Rows, StorageError> {
        self.shards.query_merged(sql, args, max, READ_TIMEOUT).await
    }
}

async fn read_shard(
    shard: &Shard,
    sql: &'static Sql,
    args: Vec<Value>,
) -> Result<ReadResponse<Rows>, ReadError> {
    shard.read_within(Freshness::Primary, sql, args, READ_TIMEOUT).await
}
