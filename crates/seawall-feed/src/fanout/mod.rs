//! The background worker: fans posts out to feeds, counts interactions, stores notifications, and warms feeds
//! at login.
//!
//! ```text
//! api ─ commit ─► queue on disk ─► worker ─┬─► feed cache: followers' feeds (hybrid fan-out)
//!                                          ├─► graph: interacted
//!                                          └─► notifications
//! ```
//!
//! All work comes from the durable queue, so acknowledged writes survive a crash. Jobs run at least once and
//! are idempotent: a feed ignores a post it already has, and a notification takes the id of its job.
//!
//! Every process runs the jobs of its own ranges, and sends each follower's owner its share of the deliveries. A job stays
//! in the queue until all of these owners have confirmed.
//!
//! ## Recipients
//!
//! Posts go to followers with a cached feed, meaning those active within a week. Other feeds are built from
//! the graph on demand. Posts by authors with more than `feed.celebrity_followers` followers are not fanned
//! out, but announced to each process; readers fetch them at read time.
//! Fan-out is therefore only an optimisation: a lost feed is rebuilt
//! with all its posts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use seawall_cluster::ownership::Ownership;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};

use crate::cache::message::{Audience, Entry};
use crate::cluster::broadcast::{self, Message};
use crate::cluster::is_local;
use crate::cluster::readers::{Readers, Receipt, Update};
use crate::error::FeedError;
use crate::graph::{Edge, Graph, RequestKey, edges, interaction_counts, number, query, scan_cursor};
use crate::home::HomeFeeds;
use crate::id::Id;
use crate::metrics::Metrics;
use crate::rank::DecayedCounts;
use crate::storage::{
    Job, JobOutcome, NotificationKind, Priority, Queue, QueueCursor, QueuedJob, RangeFilter, Storage,
    StorageError, StoredNotification,
};
use crate::time::Timestamp;

/// Jobs read from the queue per batch.
const BATCH_SIZE: usize = 256;
/// Jobs run concurrently. Each mostly waits for the graph.
const CONCURRENCY: usize = 32;
/// Followers read per query: the graph's maximum range length.
const FOLLOWER_PAGE_SIZE: u64 = 6_000;
/// Fan-out continues up to this multiple of the celebrity threshold. Most feeds then pull the author's posts already, and
/// do not depend on an announcement.
const CELEBRITY_MARGIN: f64 = 1.1;
/// How long after a post its announcement is retried, in milliseconds. A process of an earlier release never confirms it.
const ANNOUNCE_RETRY_MS: u64 = 60_000;
/// The queue's other jobs wait this long for a process that does not answer an announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const JOB_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the queue is read again after a failure. Otherwise only a commit or a move wakes the worker.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The failure of a job that has not reached the owners of all its readers.
const UNREACHED: FeedError = FeedError::Unavailable { retry_after: RETRY_DELAY };

fn completed(receipt: Receipt) -> Result<JobOutcome, FeedError> {
    if receipt.is_incomplete { Err(UNREACHED) } else { Ok(JobOutcome::Completed) }
}

pub struct Worker {
    pub storage: Storage,
    /// Source of follower lists.
    pub graph: Graph,
    pub ownership: Ownership,
    pub readers: Arc<Readers>,
    /// Builds feeds for warming jobs.
    pub home_feeds: Arc<HomeFeeds>,
    pub metrics: Metrics,
    pub clock: Arc<dyn Clock>,
    /// Follower count above which an author's posts are not fanned out.
    pub celebrity_threshold: u32,
    /// Failpoint: fan-out jobs are dequeued without delivering anything.
    pub drop_fanout: bool,
}

impl Worker {
    /// Processes one shard's queues until it is cancelled.
    pub async fn run(self: Arc<Worker>, shard: u32) {
        tokio::join!(self.follow_queue(shard), self.empty_inherited_queues(shard));
    }

    async fn follow_queue(&self, shard: u32) {
        let (mut changed, mut views) = (self.storage.changed(shard), self.ownership.subscribe());
        // Failed jobs are skipped until `retry_at`, or every commit would run them all again.
        let (mut cursor, mut retry_at) = (QueueCursor::default(), None::<Mono>);
        loop {
            changed.borrow_and_update();
            if !self.run_pass(shard, self.storage.queue(shard), &mut cursor).await {
                retry_at = retry_at.or(Some(self.clock.now() + RETRY_DELAY));
            }
            let retry_in = retry_at.map(|at| at.since(self.clock.now()));
            tokio::select! {
                biased;
                _ = views.changed() => {}
                // A timer of zero is not ready at once, so steady commits could keep it from firing.
                () = std::future::ready(()), if retry_in == Some(Duration::ZERO) => {}
                () = tokio::time::sleep(retry_in.unwrap_or_default()), if retry_in.is_some() => {}
                _ = changed.changed() => continue,
            }
            (cursor, retry_at) = (QueueCursor::default(), None);
        }
    }

    async fn empty_inherited_queues(&self, shard: u32) {
        loop {
            if let Ok(queues) = self.storage.inherited_queues(shard).await {
                if queues.is_empty() {
                    return;
                }
                for queue in queues {
                    self.run_pass(shard, queue, &mut QueueCursor::default()).await;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Runs this process's jobs of a queue. Returns false if some have failed, which the cursor then skips.
    async fn run_pass(&self, shard: u32, queue: Queue, cursor: &mut QueueCursor) -> bool {
        let mut progress = Ok(true);
        while progress == Ok(true) {
            progress = self.run_batch(shard, queue, cursor).await;
        }
        progress.is_ok() && *cursor == QueueCursor::default()
    }

    /// Runs one batch of the most urgent jobs. Returns false if the queue is empty.
    async fn run_batch(
        &self,
        shard: u32,
        queue: Queue,
        cursor: &mut QueueCursor,
    ) -> Result<bool, StorageError> {
        let Some(ranges) = RangeFilter::held(&self.ownership.view()) else { return Ok(false) };
        let jobs = self.storage.next_jobs(queue, &ranges, *cursor, BATCH_SIZE).await;
        let jobs =
            jobs.inspect_err(|error| tracing::warn!(shard, %error, "cannot read the job queue; will retry"))?;
        if jobs.is_empty() {
            return Ok(false);
        }
        // A fan-out must see every follow that preceded its post.
        let has_fan_out = jobs.iter().any(|queued| matches!(queued.job, Some(Job::FanOut { .. })));
        let is_synced =
            has_fan_out && self.graph.sync(Deadline::after(self.clock.now(), JOB_TIMEOUT)).await.is_ok();
        // With a backlog, deliver to online readers first.
        let has_backlog = jobs.len() == BATCH_SIZE;
        let run = |queued: QueuedJob| async move {
            let outcome = match &queued.job {
                Some(Job::FanOut { .. }) if !is_synced => None,
                Some(job) => self.run_job(queued.id, job, queued.priority, has_backlog).await,
                None => Some(JobOutcome::Completed),
            };
            (queued.priority, queued.id, outcome)
        };
        let outcomes: Vec<_> = iter(jobs).map(run).buffer_unordered(CONCURRENCY).collect().await;
        let mut completed = Vec::with_capacity(outcomes.len());
        for (priority, id, outcome) in outcomes {
            match outcome {
                Some(outcome) => completed.push((priority, id, outcome)),
                None => cursor.skip(priority, id),
            }
        }
        if completed.is_empty() {
            return Ok(true);
        }
        if let Err(error) = self.storage.finish_jobs(queue, &completed).await {
            tracing::warn!(shard, %error, "cannot update the job queue; completed jobs will run again");
            return Err(error);
        }
        self.metrics.jobs_done.inc_by(completed.len() as u64);
        Ok(true)
    }

    /// Runs one job. Returns `None` if it must be retried.
    async fn run_job(&self, id: i64, job: &Job, priority: Priority, has_backlog: bool) -> Option<JobOutcome> {
        let deadline = Deadline::after(self.clock.now(), JOB_TIMEOUT);
        let result = match *job {
            Job::FanOut { .. } if self.drop_fanout => Ok(JobOutcome::Completed),
            Job::FanOut { post, author, shared_by, at, micros, at_ms } => {
                let entry = Entry::new(post, author, shared_by, Timestamp::new(at, micros));
                let audience = match (priority, has_backlog) {
                    (Priority::Online, true) => Audience::Online,
                    _ => Audience::All,
                };
                match self.fan_out(entry, audience, at_ms, deadline).await {
                    // New posts must not wait behind those that an unreachable owner keeps in the queue.
                    Err(UNREACHED) if priority == Priority::Online => {
                        Ok(JobOutcome::Deferred(Priority::Active))
                    }
                    result => result,
                }
            }
            Job::Notify { from, to, kind, at } => {
                self.notify(to, StoredNotification { id, from, at, kind }, deadline).await
            }
            Job::Warm { reader, until_ms } => {
                // An expired job is complete: the reader's own request has built the feed by now.
                if self.clock.wall().0 < until_ms && is_local(&self.ownership, reader) {
                    self.home_feeds.warm(crate::warming::Kind::Login, reader, deadline).await;
                }
                Ok(JobOutcome::Completed)
            }
            Job::Invalidate { reader } => {
                completed(self.readers.update(Update::Invalidate, vec![reader]).await)
            }
        };
        match result {
            Ok(outcome) => Some(outcome),
            Err(error @ FeedError::Internal(_)) if self.storage.shards.outdated().is_none() => {
                tracing::error!(%error, ?job, "job failed permanently; discarding it");
                Some(JobOutcome::Completed)
            }
            Err(error) => {
                tracing::debug!(%error, ?job, "job failed; will retry");
                None
            }
        }
    }

    /// Delivers a post to the followers of its author or sharer.
    async fn fan_out(
        &self,
        entry: Entry,
        audience: Audience,
        at_ms: i64,
        deadline: Deadline,
    ) -> Result<JobOutcome, FeedError> {
        let source = entry.shared_by.unwrap_or(entry.author);
        let mut total = Receipt::default();
        let mut after: Option<Edge> = None;
        loop {
            let mut pipeline = Pipeline::new();
            pipeline.command(3).arg("ASSOC.COUNT").number(source.get()).arg("followed_by");
            match after {
                Some(last) => query::scan(&mut pipeline, source, "followed_by", last, FOLLOWER_PAGE_SIZE),
                None => query::range(&mut pipeline, source, "followed_by", 0, FOLLOWER_PAGE_SIZE),
            }
            let response = self.graph.read_bulk(&pipeline, deadline).await?;
            let replies = &mut response.values();
            let count = number(replies)?;
            if count as f64 > f64::from(self.celebrity_threshold) * CELEBRITY_MARGIN {
                return self.announce(entry, at_ms, deadline).await;
            }
            if after.is_some() {
                scan_cursor(replies)?;
            }
            let followers: Vec<Edge> = edges(replies)?;
            let readers = followers.iter().map(|edge| edge.to).collect();
            let receipt = self.readers.update(Update::Push(entry, audience), readers).await;
            total.is_incomplete |= receipt.is_incomplete;
            total.has_deferred |= receipt.has_deferred;
            if followers.len() < FOLLOWER_PAGE_SIZE as usize {
                break;
            }
            after = followers.last().copied();
        }
        completed(total)?;
        let latency = Duration::from_millis(self.clock.wall().0.saturating_sub(at_ms).max(0).cast_unsigned());
        self.metrics.record_fanout(latency);
        Ok(if total.has_deferred { JobOutcome::Deferred(Priority::Active) } else { JobOutcome::Completed })
    }

    async fn announce(&self, entry: Entry, at_ms: i64, deadline: Deadline) -> Result<JobOutcome, FeedError> {
        let local = self.home_feeds.announce(entry, deadline).await;
        let sending = broadcast::send_to_others(&self.ownership, Message::Announce(entry));
        let remote = tokio::time::timeout(ANNOUNCE_TIMEOUT, sending).await;

        let has_expired = self.clock.wall().0.abs_diff(at_ms) >= ANNOUNCE_RETRY_MS;
        if has_expired || (local.is_ok() && matches!(remote, Ok(Ok(())))) {
            Ok(JobOutcome::Completed)
        } else {
            Err(UNREACHED)
        }
    }

    /// Stores a notification and counts the interaction for ranking.
    async fn notify(
        &self,
        to: Id,
        notification: StoredNotification,
        deadline: Deadline,
    ) -> Result<JobOutcome, FeedError> {
        for user in [notification.from, to] {
            // The job may have waited in the queue until after the account was erased.
            if self.storage.deletion(user).await?.is_some() {
                return Ok(JobOutcome::Completed);
            }
        }
        let is_new = self.storage.add_notification(to, &notification).await?;
        let woken = completed(self.readers.update(Update::Wake, vec![to]).await);
        if !is_new {
            // Undoing and redoing an action must not raise its weight in the ranking either.
            return woken;
        }
        self.count_interaction(to, &notification, deadline).await;
        woken
    }

    /// Best effort: the count is only a ranking signal, so a failure is not retried.
    pub(crate) async fn count_interaction(
        &self,
        to: Id,
        notification: &StoredNotification,
        deadline: Deadline,
    ) {
        let weight = match notification.kind {
            NotificationKind::Reacted { .. } | NotificationKind::Mentioned { .. } => 1.0,
            // Comments and shares signal more interest than a reaction.
            NotificationKind::Commented { .. } | NotificationKind::Shared { .. } => 2.0,
            NotificationKind::Followed | NotificationKind::FollowRequested => 0.5,
            NotificationKind::FollowApproved | NotificationKind::Reported { .. } => return,
        };
        let StoredNotification { id, from, at, .. } = *notification;
        if let Err(error) = self.record_interaction(id, from, to, at, weight, deadline).await {
            tracing::debug!(%error, "cannot record the interaction");
        }
    }

    async fn record_interaction(
        &self,
        job_id: i64,
        from: Id,
        to: Id,
        at: u32,
        weight: f32,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let mut pipeline = Pipeline::new();
        query::get(&mut pipeline, from, "interacted", &[to]);
        let response = self.graph.read_bulk(&pipeline, deadline).await?;
        let stored = interaction_counts(&mut response.values())?.pop();
        let counts = stored.map_or_else(DecayedCounts::default, |(_, counts)| counts);
        let counts = counts.add(at, weight);
        let [day, week, month] = [counts.day, counts.week, counts.month].map(|count| count.to_string());
        let fields = [("day", Some(&*day)), ("week", Some(&*week)), ("month", Some(&*month))];
        let key = RequestKey::from_parts(job_id.cast_unsigned(), 0);
        match self.graph.link(from, "interacted", to, &fields, key, deadline).await {
            // `KeyReused`: an earlier attempt already counted it. `NotFound`: one of the users was erased.
            Ok(_) | Err(FeedError::KeyReused | FeedError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
