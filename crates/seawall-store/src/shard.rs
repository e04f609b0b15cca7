//! The shard API: write, read, follow changes, fence.
//!
//! A [`Shard`] is a cheap handle that carries the shard's epoch from when the set was opened. Every write
//! uses that epoch, so a fenced handle stays fenced even if the process opens the set again. Once the set is
//! [outdated](crate::Files::outdated), its handles reject every read and write as busy.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use seawall_net::trace::{Kind, Span};
use seawall_policy::Mono;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::history::{FORK_KEY, Fork};
use crate::job::{Job, Work, WriteKind};
use crate::job_state::JobState;
use crate::layout::Placement;
use crate::limits;
use crate::outdated::Parent;
use crate::read_request::{ChangesError, ReadError, ReadKind, ReadRequest};
use crate::shard_core::Core;
use crate::sql::postgres::Watch;
use crate::sql::{fence, statements};
use crate::types::{
    Batch, Epoch, Event, Expect, Freshness, Op, Position, ReadResponse, RejectReason, Scope, Sql,
    WriteOutcome,
};
use crate::value::{Rows, Value};

/// Awaits a read's reply with a timeout. Readers enforce the deadline themselves, except while connecting to
/// an unresponsive host.
async fn await_reply<T>(core: &Core, receiver: oneshot::Receiver<T>) -> Result<T, ReadError> {
    let result = timeout(limits::READ_TIME_MAX, receiver).await;
    if core.is_outdated() {
        return Err(ReadError::Busy);
    }
    result.map_err(|_| ReadError::Deadline)?.map_err(|_| ReadError::Lost)
}

/// What detects other processes' commits to a shard.
pub(crate) enum CommitWatcher {
    File(std::thread::Thread),
    Database(Watch),
}

impl CommitWatcher {
    fn wake(&self) {
        match self {
            CommitWatcher::File(thread) => thread.unpark(),
            CommitWatcher::Database(watch) => watch.poll_now(),
        }
    }
}

/// An open shard and its threads, which stop when the last handle is dropped.
pub(crate) struct RunningShard {
    pub(crate) core: Arc<Core>,
    pub(crate) watcher: CommitWatcher,
    /// The writer thread is last.
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for RunningShard {
    /// Waits for queued work, bounded by its deadlines, so that the file is closed on return. The writer
    /// closes last and alone: if two SQLite connections close at once, each assumes that the other stays open
    /// and neither removes the write-ahead file.
    fn drop(&mut self) {
        let mut threads = std::mem::take(self.threads.get_mut().unwrap_or_else(PoisonError::into_inner));
        let writer = threads.pop();
        self.core.closed.store(true, Ordering::Release);
        self.core.reads.close();
        if let CommitWatcher::File(thread) = &self.watcher {
            thread.unpark();
        }
        self.join(threads);
        self.core.writes.close();
        self.join(writer);
    }
}

impl RunningShard {
    fn join(&self, threads: impl IntoIterator<Item = JoinHandle<()>>) {
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!(shard = self.core.name, "store thread panicked");
            }
        }
    }
}

/// One shard of a set. Clones are handles to the same file and threads.
#[derive(Clone)]
pub struct Shard {
    pub(crate) running: Arc<RunningShard>,
    pub(crate) epoch: Epoch,
    pub(crate) index: u32,
    pub(crate) hk_min: i64,
    /// Maps shard-key hashes to shards.
    pub(crate) placement: Arc<Placement>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("name", &self.core().name).field("epoch", &self.epoch).finish()
    }
}

const NOTHING: Sql = Sql { name: "only the position", text: "SELECT 1" };

impl Shard {
    /// Commits the batch atomically, and returns once it is durable.
    ///
    /// Returns by `deadline` even if the disk or server hangs. At the deadline, a batch that is not in a
    /// transaction is rejected, and one that is has an unknown outcome. Dropping the future cancels a batch
    /// that has not started.
    pub async fn write(&self, batch: Batch, deadline: Mono) -> WriteOutcome {
        self.write_with_grace(batch, deadline, Duration::ZERO).await
    }

    /// Like [`Shard::write`], but waits up to `grace` longer for a batch that is in a transaction at its
    /// deadline. For callers to which an unknown outcome costs more than the delay, such as an owner that
    /// would have to reload its in-memory state.
    pub async fn write_with_grace(&self, batch: Batch, deadline: Mono, grace: Duration) -> WriteOutcome {
        if self.holds_writes() {
            self.core().metrics.rejected.inc();
            return WriteOutcome::Rejected(RejectReason::ReadOnly);
        }
        self.write_despite_lag(batch, deadline, grace).await
    }

    /// Like [`Shard::write_with_grace`], also while the shard [holds writes](Shard::holds_writes). For state that reads
    /// depend on and that may be lost, such as who owns a range.
    pub async fn write_despite_lag(&self, batch: Batch, deadline: Mono, grace: Duration) -> WriteOutcome {
        self.write_as(WriteKind::Announced, batch, deadline, grace).await
    }

    /// Like [`Shard::write`], but a batch without events takes no position, so it wakes no subscriber of
    /// [`Shard::changed`]. For frequent writes that no cache depends on, such as lease renewals. They are never
    /// [held](Shard::holds_writes).
    pub async fn write_unannounced(&self, batch: Batch, deadline: Mono) -> WriteOutcome {
        self.write_as(WriteKind::Unannounced, batch, deadline, Duration::ZERO).await
    }

    /// The same as [`Shard::write_unannounced`].
    pub async fn write_repeatable(&self, batch: Batch, deadline: Mono) -> WriteOutcome {
        self.write_unannounced(batch, deadline).await
    }

    async fn write_as(&self, kind: WriteKind, batch: Batch, deadline: Mono, grace: Duration) -> WriteOutcome {
        if let Some(reason) = self.validate(&batch) {
            self.core().metrics.rejected.inc();
            return WriteOutcome::Rejected(reason);
        }
        self.submit(Work::Batch { batch, kind }, deadline, grace).await
    }

    fn validate(&self, batch: &Batch) -> Option<RejectReason> {
        let keys = [Some(batch.hk), batch.key.as_ref().map(|k| k.hk)];
        if let Some(hk) = keys.into_iter().flatten().find(|hk| self.placement.shard_of(*hk) != self.index) {
            let reason = format!("hash key {hk} belongs to another shard than {}", self.core().name);
            return Some(RejectReason::Invalid(reason));
        }
        if batch.tell.iter().any(|event| event.numbers.is_some_and(|op| op >= batch.ops.len())) {
            return Some(RejectReason::Invalid(
                "an event's `numbers` refers to a statement that is not in the batch".to_owned(),
            ));
        }
        batch.is_too_large().then_some(RejectReason::TooLarge)
    }

    async fn submit(&self, work: Work, deadline: Mono, grace: Duration) -> WriteOutcome {
        let (core, state, bytes) = (self.core(), JobState::new(), work.size());
        let span = self.start_span("commit");
        let (reply, receiver) = oneshot::channel();
        let job = Job { work, epoch: self.epoch, deadline, state: state.clone(), reply };
        let outcome = if core.is_read_only {
            WriteOutcome::Rejected(RejectReason::ReadOnly)
        } else if core.is_outdated() || core.writes.push(job, bytes).is_err() {
            WriteOutcome::Rejected(RejectReason::Busy)
        } else {
            core.write_queued.notify_one();
            self.await_outcome(receiver, &state, [deadline.since(core.clock.now()), grace]).await
        };
        match &outcome {
            WriteOutcome::Committed { .. } => {}
            WriteOutcome::Rejected(reason) => {
                core.metrics.rejected.inc();
                // A conflict is a result that callers expect.
                if !matches!(reason, RejectReason::Conflict { .. }) {
                    span.fail("rejected");
                }
            }
            WriteOutcome::Unknown => {
                core.metrics.unknown.inc();
                span.fail("outcome_unknown");
            }
        }
        outcome
    }

    /// Awaits the writer's reply. After each timeout, cancels the job if it has not started.
    async fn await_outcome(
        &self,
        mut receiver: oneshot::Receiver<WriteOutcome>,
        state: &JobState,
        waits: [Duration; 2],
    ) -> WriteOutcome {
        for wait in waits {
            if let Ok(result) = timeout(wait, &mut receiver).await {
                // The writer replies to every job it takes, unless it panics.
                return result.unwrap_or(WriteOutcome::Unknown);
            }
            if state.cancel() {
                return WriteOutcome::Rejected(self.core().timeout_reason());
            }
        }
        WriteOutcome::Unknown
    }

    /// Runs one read-only statement, bounded by [`limits::READ_TIME_MAX`] and [`limits::ROWS_MAX`].
    ///
    /// On SQLite and on a PostgreSQL primary every reader sees every commit, so only `AtLeast` can wait, and
    /// only for an uncommitted position. Reads that tolerate staleness go to the nearest standby, if any, and
    /// fall back to the primary if the standby does not respond or lags too far.
    pub async fn read(
        &self,
        freshness: Freshness,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, ReadError> {
        // Standby lag can be measured only while the watcher polls the primary.
        let standbys = self.core().standbys.as_ref().filter(|_| matches!(freshness, Freshness::Within(_)));
        let _subscription = standbys.map(|standbys| {
            let subscription = self.core().newest.subscribe();
            if standbys.samples.are_stale(self.core().clock.now()) {
                self.running.watcher.wake();
            }
            subscription
        });
        let (span, (reply, receiver)) = (self.start_span(sql.name), oneshot::channel());
        if let Freshness::AtLeast(at) = freshness
            && !self.is_home()
        {
            // Boxed, so that the futures of other reads stay small.
            Box::pin(self.catch_up_for_read(at)).await;
        }
        self.enqueue_read(ReadKind::Rows { freshness, sql, args, reply })
            .inspect_err(|_| span.fail("busy"))?;
        await_reply(self.core(), receiver)
            .await
            .and_then(|result| result)
            .inspect_err(|_| span.fail("failed"))
    }

    /// Includes the time in the shard's queue. The engine is not named, because a shard can move while it is open.
    fn start_span(&self, name: &'static str) -> Span {
        let span = Span::start(Kind::Client, name);
        if span.is_recording() {
            span.set("db.system.name", "other_sql");
            span.set("db.namespace", self.core().name.clone());
        }
        span
    }

    /// The freshness that includes everything this process has written, read or been notified of. A standby can
    /// serve such a read without the primary's help. For a process that is the shard's only writer, or that
    /// follows its change stream.
    #[must_use]
    pub fn freshness_seen(&self) -> Freshness {
        let core = self.core();
        match &core.standbys {
            Some(route) if route.is_usable(core.clock.now()) => {
                Freshness::AtLeast(core.witness.position().max(*core.newest.borrow()))
            }
            _ => Freshness::Primary,
        }
    }

    /// The freshness that includes every write that any process has acknowledged by now. If a standby is in use, it
    /// costs a one-row read on the primary, so it pays for reads of many rows.
    pub async fn freshness_now(&self) -> Result<Freshness, ReadError> {
        if self.freshness_seen() == Freshness::Primary {
            return Ok(Freshness::Primary);
        }
        Ok(Freshness::AtLeast(self.read(Freshness::Primary, &NOTHING, Vec::new()).await?.at))
    }

    /// Returns the events after `from` in commit order: at most `max`, within [`limits::ROWS_MAX`] and
    /// [`limits::ROWS_BYTES_MAX`]. Resume from the position of the last one.
    ///
    /// While the shard has a subscriber, the result may lack commits of other processes that
    /// [`Shard::changed`] has yet to report, for [`limits::POLL_VALID_FOR`] at most.
    pub async fn changes(&self, from: Position, max: usize) -> Result<Vec<(Position, Event)>, ChangesError> {
        let core = self.core();
        let newest = *core.newest.borrow();
        if self.is_end_of_changes(from, newest) {
            return Ok(Vec::new());
        }
        let standby_from = if self.is_home() { None } else { Box::pin(self.catch_up_for_changes()).await };
        let (reply, receiver) = oneshot::channel();
        self.enqueue_read(ReadKind::Changes { from, max, standby_from, reply })?;
        await_reply(core, receiver).await?
    }

    /// Whether it is known without a query that no event follows `from`, up to `newest`.
    pub(crate) fn is_end_of_changes(&self, from: Position, newest: Position) -> bool {
        let core = self.core();
        let is_followed = core.newest.receiver_count() > 0 && !core.is_outdated();
        is_followed && core.tail.is_end(from, newest, core.clock.now())
    }

    /// A time before which [`Shard::changes`] now misses no commit.
    #[must_use]
    pub fn changes_as_of(&self) -> Mono {
        let now = self.core().clock.now();
        self.core().tail.polled_at(now).unwrap_or(now)
    }

    /// Reads the newest position, and reports it to the subscribers of [`Shard::changed`] at once. For a caller that is
    /// about to wait until a follower has reached it.
    pub async fn poll_newest(&self) -> Result<Position, ReadError> {
        let newest = self.read(Freshness::Primary, &NOTHING, Vec::new()).await?.at;
        self.core().advance_to(newest);
        Ok(newest)
    }

    /// Subscribes to commits: immediately for this process, within [`limits::WATCH_EVERY`] for others. The
    /// value is the newest known position and may skip positions.
    ///
    /// On PostgreSQL, another process's commit takes up to [`limits::HEARTBEAT_EVERY`] if it has no events, or
    /// if it is the first for a while and notifications do not arrive.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<Position> {
        let core = self.core();
        let receiver = core.newest.subscribe();
        // Some callers subscribe for every read, which must not cost a poll each.
        if core.file.is_some() || !core.tail.is_polled(core.clock.now()) {
            self.running.watcher.wake();
        }
        receiver
    }

    /// Raises an epoch to `to`, fencing writers with lower epochs. Rejected as fenced if the current epoch is
    /// higher; repeating the same epoch succeeds.
    ///
    /// Fencing the whole shard also fences this handle. Open the set again to continue writing.
    pub async fn fence(&self, scope: Scope, to: Epoch) -> WriteOutcome {
        let deadline = self.control_deadline();
        let scope = match scope {
            Scope::Shard => return self.submit(Work::FenceShard(to), deadline, Duration::ZERO).await,
            Scope::Owner(scope) => scope,
        };
        let outcome = self.write_internal(fence::fence_owner(&scope, to)).await;
        if !matches!(outcome, WriteOutcome::Rejected(RejectReason::Conflict { .. })) {
            return outcome;
        }
        // Epochs only increase, so the current one is at least the one that caused the conflict.
        match self.read(Freshness::Primary, &statements::OWNER_EPOCH, vec![scope.into()]).await {
            Ok(response) => {
                let current = response.rows.first().and_then(|row| row.int(0).ok()).unwrap_or(0);
                WriteOutcome::Rejected(RejectReason::Fenced { current: Epoch(current as u64) })
            }
            Err(_) => WriteOutcome::Rejected(RejectReason::Busy),
        }
    }

    /// Takes ownership of `scope`: increments its epoch, which fences the previous owner. Not idempotent, but
    /// safe to retry after a lost reply: the epoch just increases again.
    pub async fn claim(&self, scope: &str) -> Result<Epoch, ClaimError> {
        Ok(self.claim_all(&[scope.to_owned()]).await?[0])
    }

    /// Like [`Shard::claim`] for up to [`limits::BATCH_OPS_MAX`] scopes, in one transaction.
    pub async fn claim_all(&self, scopes: &[String]) -> Result<Vec<Epoch>, ClaimError> {
        let ops = scopes.iter().map(|scope| fence::claim(scope)).collect();
        let batch = Batch { hk: self.hk_min(), key: None, owned: None, ops, tell: Vec::new() };
        match self.write_unannounced(batch, self.control_deadline()).await {
            WriteOutcome::Committed { rows, .. } => {
                let epoch = |rows: &Rows| rows.first().and_then(|row| row.int(0).ok());
                Ok(rows
                    .iter()
                    .map(|rows| Epoch(epoch(rows).expect("each claim returns one epoch") as u64))
                    .collect())
            }
            WriteOutcome::Rejected(reason) => Err(ClaimError::Rejected(reason)),
            WriteOutcome::Unknown => Err(ClaimError::Unknown),
        }
    }

    /// Saves a follower's position under `name`. Events that the cursor has not passed are kept for up to
    /// [`limits::LOG_KEPT_MAX`].
    pub async fn cursor_save(&self, name: &str, position: Position) -> WriteOutcome {
        const SAVE: Sql = Sql {
            name: "save a cursor",
            text: "INSERT INTO sw_cursor (name, seq) VALUES ($1, $2)
                   ON CONFLICT (name) DO UPDATE SET seq = $2",
        };
        let args = vec![name.into(), position.to_sql().into()];
        self.write_internal(Op { sql: &SAVE, args, expect: Expect::Rows(1) }).await
    }

    /// The position last saved under `name` by [`Shard::cursor_save`], if any.
    pub async fn cursor(&self, name: &str) -> Result<Option<Position>, ReadError> {
        const LOAD: Sql = Sql { name: "load a cursor", text: "SELECT seq FROM sw_cursor WHERE name = $1" };
        let response = self.read(Freshness::Primary, &LOAD, vec![name.into()]).await?;
        Ok(response.rows.first().and_then(|row| row.int(0).ok()).map(|seq| Position(seq as u64)))
    }

    /// The smallest shard-key hash that this shard owns. Use it for rows that belong to the shard as a whole,
    /// such as a block allocation counter.
    #[must_use]
    pub fn hk_min(&self) -> i64 {
        self.hk_min
    }

    /// Whether reads that tolerate staleness can go to a standby.
    #[must_use]
    pub fn has_standbys(&self) -> bool {
        self.core().standbys.is_some()
    }

    /// Whether the shard was opened through [`Files::read_only`](crate::Files::read_only).
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.core().is_read_only
    }

    /// For a read-only shard on PostgreSQL, an upper bound on the age of the commits that its reads may lack; `None`
    /// if there is none. Zero for any other shard.
    ///
    /// It grows while the server cannot be polled. On a standby it also grows between the primary's commits, of
    /// which there is one every [`limits::REGISTRATION_EVERY`] while a process that writes uses the database.
    #[must_use]
    pub fn staleness(&self) -> Option<Duration> {
        let core = self.core();
        core.replica.as_ref().map_or(Some(Duration::ZERO), |replica| replica.staleness(core.clock.now()))
    }

    /// Whether the shard was opened from a SQLite file.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.core().file.is_some()
    }

    /// Whether the shard's database is a round trip of 5 ms or more away.
    #[must_use]
    pub fn is_distant(&self) -> bool {
        self.core().is_distant.load(Ordering::Relaxed)
    }

    /// Whether both shards are in one PostgreSQL database, or were both opened from files.
    #[must_use]
    pub fn shares_database(&self, other: &Shard) -> bool {
        match (&self.running.watcher, &other.running.watcher) {
            (CommitWatcher::Database(own), CommitWatcher::Database(other)) => own.shares_monitor(other),
            _ => self.is_local() && other.is_local(),
        }
    }

    /// The shard's index in its set, from 0.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index
    }

    /// Identifies the sequence of commits that the shard's positions refer to. It is 0 for a new shard, and takes
    /// a new value whenever the shard may lack commits that it once had: after a restore, a promotion that lost
    /// commits, or the rollback of a split. State derived from the shard and kept elsewhere, such as a saved
    /// position, is valid only in the history that it was made in.
    #[must_use]
    pub fn history(&self) -> u64 {
        self.core().history
    }

    /// The shard that this one was split from, if any.
    #[must_use]
    pub fn parent(&self) -> Option<Parent> {
        self.core().parent
    }

    /// The epoch this handle writes in.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Writes to the store's internal tables. Does not advance the position, because followers have nothing
    /// to read.
    async fn write_internal(&self, op: Op) -> WriteOutcome {
        let batch = Batch { hk: self.hk_min(), key: None, owned: None, ops: vec![op], tell: Vec::new() };
        self.submit(
            Work::Batch { batch, kind: WriteKind::Unannounced },
            self.control_deadline(),
            Duration::ZERO,
        )
        .await
    }

    fn enqueue_read(&self, kind: ReadKind) -> Result<(), ReadError> {
        if self.core().is_outdated() {
            return Err(ReadError::Busy);
        }
        let request = ReadRequest { deadline: self.core().clock.now() + limits::READ_TIME_MAX, kind };
        let for_primary = request.offer(&self.running.core);
        for_primary.map_or(Ok(()), |request| self.core().reads.push(request, 0)).map_err(|_| ReadError::Busy)
    }

    fn core(&self) -> &Core {
        &self.running.core
    }

    fn control_deadline(&self) -> Mono {
        self.core().clock.now() + limits::CONTROL_TIME_MAX
    }

    /// Where the shard's [history](Shard::history) began, if that was on a promoted or restored PostgreSQL server.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn fork(&self) -> Result<Option<Fork>, ReadError> {
        const ENTRY: Sql =
            Sql { name: "read the history's fork", text: "SELECT value FROM sw_meta WHERE name = $1" };
        if self.history() == 0 {
            return Ok(None);
        }
        let response = self.read(Freshness::Primary, &ENTRY, vec![FORK_KEY.into()]).await?;
        Ok(response.rows.first().and_then(|row| Fork::parse(row.text(0).ok()?, self.history())))
    }
}

/// Why a claim failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The scope was not claimed.
    #[error("the claim was rejected: {0}")]
    Rejected(RejectReason),
    /// The outcome is unknown; claim again.
    #[error("the outcome of the claim is unknown; claim again")]
    Unknown,
}
