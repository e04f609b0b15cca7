//! The indexer: applies every shard's change stream to the search index, for the ranges that this process owns.
//!
//! ```text
//!         first range            caught up              new ranges
//! waiting ──────────► opening ─────────────► following ───────────► following, and reading every
//!                        ▲                     │   ▲                message of the new ranges
//!                        └─────────────────────┘   └────────────────────────┘
//!                    changes trimmed, index failed
//! ```
//! An index that is missing, damaged or too old opens without ranges. Until a range is complete, clients are told to
//! retry.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::Member;
use seawall_cluster::ownership::Ownership;
use seawall_net::host::{Host, chain};
use seawall_net::telemetry::{Counter, Gauge};
use seawall_policy::Mono;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::document::{IndexChange, change_for};
use super::index::{Index, IndexError, OpenMode, Progress, Ranges, Writer, open, range_of};
use super::limits::{
    BACKOFF_MAX, BACKOFF_MIN, BATCH_DELAY, COMMIT_CHANGES, COMMIT_INTERVAL, CURSOR_INTERVAL, DROP_DELAY,
    GUILDS_MAX, PAGE_MAX, POLL_INTERVAL,
};
use super::refresh::Refresh;
use super::slot::Slot;
use crate::id::Id;
use crate::owner::any_changed;
use crate::storage::{
    Change, ChangeReader, ChangeStreamError, ChannelLocation, EncodedChange, Storage, StorageError, Summary,
    Trait,
};

/// Name of the cursor that makes the store retain changes for the index. Processes share it: one that is away for
/// longer than the store retains changes anyway has lost its ranges.
const CURSOR: &str = "chat-search";
/// The free space that the indexer waits for on a full disk, and how often it looks.
const PROBE_BYTES: usize = 256 << 10;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const FORGOTTEN: &str = "lost segments of the history tier were forgotten";

#[derive(Debug, thiserror::Error)]
enum StopReason {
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
    pub(super) ownership: Ownership,
    pub(super) host: Host,
    pub(super) dir: PathBuf,
    pub(super) ready: watch::Sender<Option<Arc<Index>>>,
    pub(super) refresh: Arc<Refresh>,
    /// Notified when a search fails, to reopen and verify the index.
    pub(super) search_failed: Arc<Notify>,
    pub(super) metrics: Metrics,
}

/// An open index and its progress through the change streams.
struct OpenIndex {
    /// `None` while a blocking task has it.
    writer: Option<Writer>,
    /// One for each shard.
    readers: Vec<ChangeReader>,
    progress: Progress,
    /// The progress as of the last commit.
    committed: Progress,
    /// The ranges being built. Their changes are applied too.
    building: Ranges,
    /// Whether it has reached the end of the change streams since it was opened.
    is_ready: bool,
    caught_up_at: Mono,
    /// Since when it has had ranges that belong to other processes.
    surplus_since: Option<Mono>,
    committed_at: Mono,
    /// Number of uncommitted changes.
    pending: usize,
    cursor_saved_at: Option<Mono>,
}

impl Indexer {
    /// Runs until shutdown, restarting after errors with exponential backoff.
    pub(super) async fn run(self) {
        let (mut mode, mut backoff) = (OpenMode::Reuse, BACKOFF_MIN);
        let mut slot = None;
        drop(self.ownership.subscribe().wait_for(|view| view.terms().next().is_some()).await);
        loop {
            let Err(stop) = self.maintain(&mut slot, mode).await;
            if matches!(stop, StopReason::Index(_)) && self.is_disk_full().await {
                // The last commit is intact, so it stays searchable and needs no rebuild.
                tracing::error!("the disk is full; searches miss newer messages until there is space");
                if self.ready.borrow().is_some() {
                    mode = OpenMode::Reuse;
                }
                self.refresh.clear();
                sleep(PROBE_INTERVAL).await;
                while self.is_disk_full().await {
                    sleep(PROBE_INTERVAL).await;
                }
                continue;
            }

            let was_ready = self.ready.send_replace(None).is_some();
            self.refresh.clear();
            if was_ready {
                backoff = BACKOFF_MIN;
            }
            mode = match &stop {
                StopReason::Stale(_) => OpenMode::Rebuild,
                // After an error in a ready index, retry from the last commit. If that fails too, rebuild.
                StopReason::Index(IndexError::Tantivy(_) | IndexError::Panicked(_)) if !was_ready => {
                    OpenMode::Rebuild
                }
                StopReason::SearchFailed | StopReason::Storage(_) | StopReason::Index(_) => OpenMode::Reuse,
            };
            match stop {
                // A process that has left is about to release the lock.
                StopReason::Index(IndexError::Locked) => sleep(BACKOFF_MIN).await,
                stop => {
                    tracing::warn!(error = chain(&stop), "search indexer stopped; restarting after a delay");
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
        }
    }

    /// Tries a write, because tantivy does not pass on the cause of every failure.
    async fn is_disk_full(&self) -> bool {
        let file = self.dir.with_extension("tmp");
        let probe = self.host.tasks.blocking(move || {
            let written = std::fs::write(&file, vec![1; PROBE_BYTES]);
            drop(std::fs::remove_file(&file));
            written.map_err(|error| error.kind())
        });
        matches!(probe.await, Ok(Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)))
    }

    async fn maintain(&self, slot: &mut Option<Slot>, mode: OpenMode) -> Result<Infallible, StopReason> {
        let (dir, topology, held) = (self.dir.clone(), self.storage.topology(), slot.clone());
        let (own, members) = {
            let view = self.ownership.view();
            let address = |member: &Arc<Member>| format!("{:?}", member.addr(0));
            (
                view.own().map(address).unwrap_or("none".to_owned()),
                Vec::from_iter(view.members().iter().map(address)),
            )
        };
        let acquiring = self.host.tasks.blocking(move || match held {
            Some(slot) => Ok(slot),
            None => {
                let acquired =
                    Slot::acquire(&dir, &own, &members).map_err(|source| IndexError::Io { dir, source });
                acquired?.ok_or(IndexError::Locked)
            }
        });
        let panicked = |panic: &dyn ToString| IndexError::Panicked(panic.to_string());
        let slot = slot.insert(acquiring.await.map_err(|p| panicked(&p))??).clone();
        let opening = self.host.tasks.blocking(move || open(slot, &topology, mode));
        let (writer, progress) = opening.await.map_err(|p| panicked(&p))??;
        let (now, progress) = (self.host.clock.now(), progress.unwrap_or_default());
        let mut state = OpenIndex {
            writer: Some(writer),
            readers: (0..self.storage.shards()).map(|shard| self.storage.change_reader(shard)).collect(),
            committed: progress.clone(),
            progress,
            building: Ranges::new(),
            is_ready: false,
            caught_up_at: now,
            surplus_since: None,
            committed_at: now,
            pending: 0,
            cursor_saved_at: None,
        };
        let stop = self.follow(&mut state).await;
        // Dropping a writer blocks until its threads exit.
        drop(self.host.tasks.blocking(move || drop(state)).await);
        stop
    }

    /// Starts an empty index at the end of the change streams. Fails if an index is ahead of the store, as happens if the
    /// store's files were replaced by older copies, or if messages were deleted without an event.
    async fn check_positions(&self, progress: &mut Progress) -> Result<(), StopReason> {
        let forget_count = self.storage.forget_count().await?;
        if progress.positions.is_empty() {
            progress.forget_count = forget_count;
        } else if progress.forget_count != forget_count {
            return Err(StopReason::Stale(FORGOTTEN));
        }

        for shard in 0..self.storage.shards() {
            let at = self.storage.position(shard).await?;
            match progress.positions.get(shard as usize) {
                Some(applied) if at < *applied => {
                    return Err(StopReason::Stale("the store is older than the index"));
                }
                Some(_) => {}
                None => progress.positions.push(at),
            }
        }
        Ok(())
    }

    /// Follows the change streams and the ownership of ranges, and commits periodically, until an error.
    async fn follow(&self, state: &mut OpenIndex) -> Result<Infallible, StopReason> {
        self.check_positions(&mut state.progress).await?;
        let shards = 0..self.storage.shards();
        let mut changed = shards.map(|shard| self.storage.changed(shard)).collect::<Vec<_>>();
        let mut view = self.ownership.subscribe();
        let mut forget_count = self.storage.watch_forget_count();
        loop {
            changed.iter_mut().for_each(watch::Receiver::mark_unchanged);
            view.mark_unchanged();
            forget_count.mark_unchanged();
            self.catch_up(state).await?;
            if !state.is_ready && !state.progress.ranges.is_empty() {
                state.is_ready = true;
                self.commit(state).await?;
                tracing::info!(ranges = state.progress.ranges.len(), "search index is ready");
            }
            self.drop_surplus(state).await?;
            let owned = Ranges::from_iter(self.ownership.view().terms().map(|term| term.range()));
            state.building = &owned - &state.progress.ranges;
            if !state.building.is_empty() {
                self.build(state).await?;
                continue;
            }
            let wait = state.next_wait(&self.refresh, self.host.clock.now());
            if wait.is_zero() {
                self.commit(state).await?;
                continue;
            }
            let wait = if state.surplus_since.is_some() { wait.min(COMMIT_INTERVAL) } else { wait };
            tokio::select! {
                // Indexing is not urgent: batch changes, so that a busy guild does not cause a wake-up per
                // message.
                () = any_changed(&mut changed) => sleep(BATCH_DELAY.min(wait)).await,
                () = sleep(wait) => {}
                () = self.refresh.is_awaited.notified() => {}
                Ok(()) = view.changed() => {}
                Ok(()) = forget_count.changed() => {}
                () = self.search_failed.notified() => return Err(StopReason::SearchFailed),
            }
        }
    }

    /// Deletes the ranges that other processes have owned for [`DROP_DELAY`].
    async fn drop_surplus(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        let mut kept = state.progress.ranges.clone();
        {
            let view = self.ownership.view();
            kept.retain(|range| view.owner(*range).is_none_or(|owner| view.is_own(owner)));
        }
        let now = self.host.clock.now();
        state.surplus_since = (kept != state.progress.ranges).then(|| state.surplus_since.unwrap_or(now));
        if state.surplus_since.take_if(|since| now.since(*since) >= DROP_DELAY).is_none() {
            return Ok(());
        }
        // Only committed guilds can be found.
        self.commit(state).await?;
        state.progress.ranges = kept.clone();
        self.with_writer(state, move |writer| writer.retain(&kept)).await?;
        self.commit(state).await
    }

    async fn catch_up(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        if *self.storage.watch_forget_count().borrow() > state.progress.forget_count {
            return Err(StopReason::Stale(FORGOTTEN));
        }
        for shard in 0..self.storage.shards() {
            self.catch_up_shard(state, shard).await?;
        }
        state.caught_up_at = self.host.clock.now();
        Ok(())
    }

    /// Applies all of a shard's outstanding changes.
    async fn catch_up_shard(&self, state: &mut OpenIndex, shard: u32) -> Result<(), StopReason> {
        loop {
            let from = state.progress.positions[shard as usize];
            let (indexed, building) = (&state.progress.ranges, &state.building);
            let is_needed = |entry: Summary<'_>| {
                let searchable = entry.subject().filter(|_| entry.has(Trait::Searchable) != Some(false));
                let range = searchable.or(entry.imported_into()).map(range_of);
                range.is_some_and(|range| indexed.contains(&range) || building.contains(&range))
            };
            let (entries, reached) = match state.readers[shard as usize].read(from, &is_needed).await {
                Ok(page) => page,
                Err(ChangeStreamError::TooOld { .. }) => {
                    return Err(StopReason::Stale("changes that it has not applied were trimmed"));
                }
                Err(ChangeStreamError::Read(error)) => {
                    tracing::debug!(shard, %error, "cannot read the change stream; retrying");
                    sleep(BATCH_DELAY).await;
                    continue;
                }
            };
            if reached == from {
                return Ok(());
            }
            let needed = entries.iter().filter(|entry| is_needed(entry.summary()));
            let changes = needed.flat_map(index_changes).collect::<Vec<_>>();
            if !changes.is_empty() {
                self.apply(state, changes).await?;
            }
            state.progress.positions[shard as usize] = reached;
            if state.next_wait(&self.refresh, self.host.clock.now()).is_zero() {
                self.commit(state).await?;
            }
        }
    }

    /// Adds every message of the ranges being built. Each page is newer than the changes applied before it, and the
    /// changes after those are applied later, which is harmless if the page had them already.
    async fn build(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        self.metrics.builds.inc();
        let (started, ranges) = (self.host.clock.now(), state.building.len());
        tracing::info!(
            ranges,
            "building the search index; these ranges cannot be searched until it finishes"
        );
        let mut messages = 0;
        for shard in 0..self.storage.shards() {
            let mut after = None;
            loop {
                let guilds =
                    self.retry_while_busy(|| self.storage.guild_page(shard, after, GUILDS_MAX)).await?;
                let Some(last) = guilds.last() else { break };
                after = Some(*last);
                for (_, guild) in guilds {
                    if state.building.contains(&range_of(guild)) {
                        messages += self.build_guild(state, guild).await?;
                    }
                }
            }
        }
        self.catch_up(state).await?;
        state.progress.ranges.append(&mut state.building);
        state.is_ready = true;
        self.commit(state).await?;
        let seconds = self.host.clock.now().since(started).as_secs_f64();
        tracing::info!(messages, seconds, "search index built");
        Ok(())
    }

    async fn build_guild(&self, state: &mut OpenIndex, guild: Id) -> Result<usize, StopReason> {
        let mut messages = 0;
        let channels = self.retry_while_busy(|| self.storage.channel_ids(guild)).await?;
        let listed_at = state.caught_up_at;
        for &channel in &channels {
            let mut after = Id(0);
            loop {
                // The other ranges are being searched meanwhile.
                if self.host.clock.now().since(state.caught_up_at) >= COMMIT_INTERVAL {
                    self.catch_up(state).await?;
                    self.commit(state).await?;
                }
                let location = ChannelLocation::Guild(guild);
                let page = match self.storage.messages_after(location, channel, after, PAGE_MAX).await {
                    // Not retried in place: the other ranges must stay current while the history tier is down.
                    Err(error) if error.is_unresponsive() => {
                        sleep(BATCH_DELAY).await;
                        continue;
                    }
                    result => result?,
                };
                let Some(last) = page.last() else { break };
                after = last.id;
                messages += page.len();
                let puts = page.into_iter().map(|message| IndexChange::Put(guild, Box::new(message)));
                self.apply(state, puts.collect()).await?;
            }
        }
        if state.caught_up_at != listed_at {
            // A deleted channel's messages outlive its event, so they may have been read after it was applied.
            let left = self.retry_while_busy(|| self.storage.channel_ids(guild)).await?;
            let deleted = channels.into_iter().filter(|channel| left.binary_search(channel).is_err());
            self.apply(state, deleted.map(IndexChange::DeleteChannel).collect()).await?;
        }
        Ok(messages)
    }

    /// Retries a read while storage is busy, which is cheaper than restarting the build.
    async fn retry_while_busy<T, F>(&self, read: impl Fn() -> F) -> Result<T, StopReason>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        loop {
            match read().await {
                Err(error) if error.is_unresponsive() => sleep(BATCH_DELAY).await,
                result => return Ok(result?),
            }
        }
    }

    async fn apply(&self, state: &mut OpenIndex, changes: Vec<IndexChange>) -> Result<(), StopReason> {
        self.refresh.record_change(self.host.clock.now());
        state.pending += changes.len();
        self.with_writer(state, move |writer| writer.apply(&changes)).await
    }

    async fn commit(&self, state: &mut OpenIndex) -> Result<(), StopReason> {
        let progress = state.progress.clone();
        let index = self.with_writer(state, move |writer| writer.commit(progress)).await?;
        let now = self.host.clock.now();
        state.pending = 0;
        state.committed = state.progress.clone();
        state.committed_at = now;
        self.metrics.documents.set(i64::try_from(index.document_count()).unwrap_or(i64::MAX));
        if state.is_ready {
            self.ready.send_replace(Some(Arc::new(index)));
        }
        self.refresh.clear();
        if state.cursor_saved_at.is_none_or(|at| now.since(at) >= CURSOR_INTERVAL) {
            state.cursor_saved_at = Some(now);
            for (shard, at) in (0..).zip(&state.committed.positions) {
                // A failure only makes the store retain changes for longer.
                if let Err(error) = self.storage.save_cursor(shard, CURSOR, *at).await {
                    tracing::debug!(shard, %error, "cannot save the search index cursor");
                }
            }
            let dir = self.dir.clone();
            let removed = self.with_writer(state, move |writer| Ok(writer.slot.remove_unused(&dir))).await?;
            if let Err(error) = removed {
                tracing::warn!(%error, "cannot delete the search index of a process that has exited");
            }
        }
        Ok(())
    }

    /// Runs `step` with the writer on a blocking thread.
    async fn with_writer<T: Send + 'static>(
        &self,
        state: &mut OpenIndex,
        step: impl FnOnce(&mut Writer) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, StopReason> {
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
    fn next_wait(&self, refresh: &Refresh, now: Mono) -> Duration {
        if self.pending >= COMMIT_CHANGES {
            return Duration::ZERO;
        }
        if let Some(due_at) = refresh.due_at(now) {
            return due_at.since(now);
        }
        // Only the positions advanced. Commit them occasionally, or a restart would reread those changes.
        if self.progress != self.committed {
            return CURSOR_INTERVAL.saturating_sub(now.since(self.committed_at)).min(POLL_INTERVAL);
        }
        POLL_INTERVAL
    }
}

fn index_changes(entry: &EncodedChange) -> Vec<IndexChange> {
    let Some(guild) = entry.summary().imported_into() else { return Vec::from_iter(index_change(entry)) };
    let messages = entry.imported_messages();
    let messages = messages.inspect_err(|error| tracing::error!(%error, "cannot index imported messages"));
    messages.into_iter().flatten().map(|message| IndexChange::Put(guild, Box::new(message))).collect()
}

/// Converts a change stream entry to an index change. A malformed event is skipped, since a retry would fail too.
fn index_change(entry: &EncodedChange) -> Option<IndexChange> {
    let change = match entry.decode() {
        Ok(Some(Change::Event(event))) => change_for(&event).map_err(|e| e.to_string()),
        Ok(_) => Ok(None),
        Err(error) => Err(error.to_string()),
    };
    change.inspect_err(|error| tracing::error!(error, "skipping an event that cannot be indexed")).ok()?
}
