//! The indexer: while this process owns the guilds, it applies every shard's change stream to the search
//! index.
//!
//! ```text
//!           became owner               intact                    caught up
//!  waiting ────────────► opening ─────────────────► following ──────────────► ready
//!     ▲                     │ missing, damaged,        ▲   │                     │
//!     │                     │ other format, too old    │   │ changes trimmed,    │
//!     │                     ▼                          │   ▼ index failed        │
//!     │                  building (every message) ─────┘  opening                │
//!     └──────────────────────────── lost ownership ──────────────────────────────┘
//! ```
//! Until the index is ready, clients are told to retry.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Host, chain};
use seawall_net::telemetry::{Counter, Gauge};
use seawall_policy::Mono;
use seawall_store::Position;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::document::{IndexChange, change_for};
use super::index::{Index, IndexError, OpenMode, Writer, open};
use super::limits::{
    BACKOFF_MAX, BACKOFF_MIN, BATCH_DELAY, CHANGES_MAX, COMMIT_CHANGES, COMMIT_INTERVAL, CURSOR_INTERVAL,
    GUILDS_MAX, PAGE_MAX, POLL_INTERVAL,
};
use crate::id::Id;
use crate::owner::{Client, any_changed};
use crate::storage::{Change, ChangeStreamError, ChannelLocation, Storage, StorageError};

/// Name of the cursor that makes the store retain changes for the index.
const CURSOR: &str = "chat-search";

#[derive(Debug, thiserror::Error)]
enum StopReason {
    #[error("another process owns the guilds")]
    NotOwner,
    /// The index must be rebuilt.
    #[error("the index is stale: {0}")]
    Stale(&'static str),
    /// The index files must be verified.
    #[error("a search failed")]
    SearchFailed,
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("cannot read messages from storage")]
    Storage(#[from] StorageError),
}

#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) builds: Counter,
    pub(super) documents: Gauge,
}

/// The background task that maintains this process's index.
pub(super) struct Indexer {
    pub(super) storage: Arc<Storage>,
    pub(super) owner: Client,
    pub(super) host: Host,
    pub(super) dir: PathBuf,
    pub(super) ready: watch::Sender<Option<Arc<Index>>>,
    /// Notified when a search fails, to reopen and verify the index.
    pub(super) search_failed: Arc<Notify>,
    pub(super) metrics: Metrics,
}

/// An open index and its progress through the change streams.
struct OpenIndex {
    /// `None` while a blocking task has it.
    writer: Option<Writer>,
    index: Arc<Index>,
    /// Position applied so far, per shard.
    positions: Vec<Position>,
    /// Positions as of the last commit.
    committed: Vec<Position>,
    committed_at: Mono,
    /// Number of uncommitted changes; `pending_since` is the time of the oldest.
    pending: usize,
    pending_since: Mono,
    cursor_saved_at: Option<Mono>,
}

impl Indexer {
    /// Runs until shutdown, restarting after errors with exponential backoff.
    pub(super) async fn run(self) {
        let (mut mode, mut backoff) = (OpenMode::Reuse, BACKOFF_MIN);
        loop {
            self.owner.wait_for_ownership(true).await;
            let Err(stop) = self.maintain(mode).await;
            let was_ready = self.ready.send_replace(None).is_some();
            if was_ready {
                backoff = BACKOFF_MIN;
            }
            mode = match &stop {
                StopReason::Stale(_) => OpenMode::Rebuild,
                // After an error in a ready index, retry from the last commit. If that fails too, rebuild.
                StopReason::Index(IndexError::Tantivy(_) | IndexError::Panicked(_)) if !was_ready => {
                    OpenMode::Rebuild
                }
                StopReason::NotOwner
                | StopReason::SearchFailed
                | StopReason::Storage(_)
                | StopReason::Index(_) => OpenMode::Reuse,
            };
            match stop {
                StopReason::NotOwner => backoff = BACKOFF_MIN,
                // The previous owner is about to release the lock.
                StopReason::Index(IndexError::Locked) => sleep(BACKOFF_MIN).await,
                stop => {
                    tracing::warn!(error = chain(&stop), "search indexer stopped; restarting after a delay");
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
        }
    }

    async fn maintain(&self, mode: OpenMode) -> Result<std::convert::Infallible, StopReason> {
        let (dir, topology) = (self.dir.clone(), self.storage.topology());
        let opening = self.host.tasks.blocking(move || open(&dir, &topology, mode));
        let (writer, positions) = opening.await.map_err(|p| IndexError::Panicked(p.to_string()))??;
        let now = self.host.clock.now();
        let mut state = OpenIndex {
            index: writer.index(),
            writer: Some(writer),
            committed: positions.clone().unwrap_or_default(),
            positions: positions.clone().unwrap_or_default(),
            committed_at: now,
            pending: 0,
            pending_since: now,
            cursor_saved_at: None,
        };
        let stop = match positions {
            Some(_) => self.check_positions(&state).await,
            None => self.build(&mut state).await,
        };
        let stop = match stop {
            Ok(()) => self.follow(&mut state).await,
            Err(stop) => Err(stop),
        };
        // Dropping a writer blocks until its threads exit.
        drop(self.host.tasks.blocking(move || drop(state)).await);
        stop
    }

    /// Fails if the index is ahead of the store, as happens if its files were replaced by older copies.
    async fn check_positions(&self, state: &OpenIndex) -> Result<(), StopReason> {
        for (shard, at) in (0..).zip(&state.positions) {
            if self.storage.position(shard).await? < *at {
                return Err(StopReason::Stale("the store is older than the index"));
            }
        }
        Ok(())
    }

    /// Follows the change streams and commits periodically, until an error or the loss of ownership.
    async fn follow(&self, state: &mut OpenIndex) -> Result<std::convert::Infallible, StopReason> {
        let shards = 0..self.storage.shards();
        let mut changed = shards.map(|shard| self.storage.changed(shard)).collect::<Vec<_>>();
        let mut is_ready = false;
        loop {
            for (shard, changed) in (0..).zip(&mut changed) {
                changed.borrow_and_update();
                self.catch_up(state, shard).await?;
            }
            if !is_ready {
                self.commit(state).await?;
                is_ready = true;
                self.ready.send_replace(Some(state.index.clone()));
                tracing::info!(messages = state.index.document_count(), "search index is ready");
            }
            let now = self.host.clock.now();
            let wait = state.next_wait(now);
            if wait.is_zero() {
                self.commit(state).await?;
                continue;
            }
            tokio::select! {
                // Indexing is not urgent: batch changes, so that a busy guild does not cause a wake-up per
                // message.
                () = any_changed(&mut changed) => sleep(BATCH_DELAY.min(wait)).await,
                () = sleep(wait) => {}
                () = self.owner.wait_for_ownership(false) => return Err(StopReason::NotOwner),
                () = self.search_failed.notified() => return Err(StopReason::SearchFailed),
            }
        }
    }

    /// Applies all of a shard's outstanding changes.
    async fn catch_up(&self, state: &mut OpenIndex, shard: u32) -> Result<(), StopReason> {
        loop {
            self.check_owner()?;
            let from = state.positions[shard as usize];
            let entries = match self.storage.follow(shard, from, CHANGES_MAX).await {
                Ok(entries) => entries,
                Err(ChangeStreamError::TooOld { .. }) => {
                    return Err(StopReason::Stale("changes that it has not applied were trimmed"));
                }
                Err(ChangeStreamError::Read(error)) => {
                    tracing::debug!(shard, %error, "cannot read the change stream; retrying");
                    sleep(BATCH_DELAY).await;
                    continue;
                }
            };
            let Some((last, _)) = entries.last() else { return Ok(()) };
            let reached = *last;
            let changes =
                entries.into_iter().filter_map(|(_, entry)| to_index_change(entry)).collect::<Vec<_>>();
            if !changes.is_empty() {
                self.apply(state, changes).await?;
            }
            state.positions[shard as usize] = reached;
            if state.next_wait(self.host.clock.now()).is_zero() {
                self.commit(state).await?;
            }
        }
    }

    /// Adds every guild message to the empty index. Concurrent writes are replayed afterwards, from the
    /// positions recorded before the scan. Applying a change twice is harmless.
    async fn build(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        self.metrics.builds.inc();
        let started = self.host.clock.now();
        for shard in 0..self.storage.shards() {
            let at = self.storage.position(shard).await?;
            state.positions.push(at);
            // Save a cursor now: the build may outlast the default change retention.
            self.storage.save_cursor(shard, CURSOR, at).await?;
        }
        tracing::info!("building the search index; search is unavailable until it finishes");
        let mut messages = 0;
        for shard in 0..self.storage.shards() {
            let mut after = None;
            loop {
                let guilds =
                    self.retry_while_busy(|| self.storage.guild_page(shard, after, GUILDS_MAX)).await?;
                let Some(last) = guilds.last() else { break };
                after = Some(*last);
                for (_, guild) in guilds {
                    messages += self.build_guild(state, guild).await?;
                }
            }
        }
        let seconds = self.host.clock.now().since(started).as_secs_f64();
        tracing::info!(messages, seconds, "search index built");
        Ok(())
    }

    async fn build_guild(&self, state: &mut OpenIndex, guild: Id) -> Result<usize, StopReason> {
        let mut messages = 0;
        for channel in self.retry_while_busy(|| self.storage.channel_ids(guild)).await? {
            let mut after = Id(0);
            loop {
                let location = ChannelLocation::Guild(guild);
                let read = || self.storage.messages_after(location, channel, after, PAGE_MAX);
                let page = self.retry_while_busy(read).await?;
                let Some(last) = page.last() else { break };
                after = last.id;
                messages += page.len();
                let puts = page.into_iter().map(|message| IndexChange::Put(guild, Box::new(message)));
                self.apply(state, puts.collect()).await?;
            }
        }
        Ok(messages)
    }

    /// Retries a read while storage is busy, which is cheaper than restarting the build.
    async fn retry_while_busy<T, F>(&self, read: impl Fn() -> F) -> Result<T, StopReason>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        loop {
            self.check_owner()?;
            match read().await {
                Err(StorageError::Busy) => sleep(BATCH_DELAY).await,
                result => return Ok(result?),
            }
        }
    }

    fn check_owner(&self) -> Result<(), StopReason> {
        if self.owner.is_owner() { Ok(()) } else { Err(StopReason::NotOwner) }
    }

    async fn apply(&self, state: &mut OpenIndex, changes: Vec<IndexChange>) -> Result<(), StopReason> {
        if state.pending == 0 {
            state.pending_since = self.host.clock.now();
        }
        state.pending += changes.len();
        self.with_writer(state, move |writer| writer.apply(&changes)).await
    }

    async fn commit(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        let positions = state.positions.clone();
        self.with_writer(state, move |writer| writer.commit(positions)).await?;
        let now = self.host.clock.now();
        state.pending = 0;
        state.committed = state.positions.clone();
        state.committed_at = now;
        self.metrics.documents.set(i64::try_from(state.index.document_count()).unwrap_or(i64::MAX));
        if state.cursor_saved_at.is_none_or(|at| now.since(at) >= CURSOR_INTERVAL) {
            state.cursor_saved_at = Some(now);
            for (shard, at) in (0..).zip(&state.committed) {
                // A failure only makes the store retain changes for longer.
                if let Err(error) = self.storage.save_cursor(shard, CURSOR, *at).await {
                    tracing::debug!(shard, %error, "cannot save the search index cursor");
                }
            }
        }
        Ok(())
    }

    /// Runs `step` with the writer on a blocking thread.
    async fn with_writer(
        &self,
        state: &mut OpenIndex,
        step: impl FnOnce(&mut Writer) -> Result<(), IndexError> + Send + 'static,
    ) -> Result<(), StopReason> {
        let lost = || IndexError::Panicked("an earlier step did not return the writer".to_owned());
        let mut writer = state.writer.take().ok_or_else(lost)?;
        let task = self.host.tasks.blocking(move || {
            let result = step(&mut writer);
            (writer, result)
        });
        let (writer, result) = task.await.map_err(|p| IndexError::Panicked(p.to_string()))?;
        state.writer = Some(writer);
        Ok(result?)
    }
}

impl OpenIndex {
    /// Time until the next commit or poll. Zero if a commit is due.
    fn next_wait(&self, now: Mono) -> Duration {
        if self.pending >= COMMIT_CHANGES {
            return Duration::ZERO;
        }
        if self.pending > 0 {
            return COMMIT_INTERVAL.saturating_sub(now.since(self.pending_since));
        }
        // Only the positions advanced. Commit them occasionally, or a restart would reread those changes.
        if self.positions != self.committed {
            return CURSOR_INTERVAL.saturating_sub(now.since(self.committed_at)).min(POLL_INTERVAL);
        }
        POLL_INTERVAL
    }
}

/// Converts a change stream entry to an index change. A malformed event is skipped, since a retry would fail
/// too.
fn to_index_change(entry: Option<Change>) -> Option<IndexChange> {
    let Some(Change::Event(event)) = entry else { return None };
    change_for(&event).unwrap_or_else(|error| {
        tracing::error!(%error, event = event.t.name(), "skipping an event that cannot be indexed");
        None
    })
}
