//! Tails a shard's change stream and applies it to the follower's cache.
//!
//! A commit by any process wakes the task. It also reads an idle stream, to confirm that it is idle; on PostgreSQL the
//! store responds to that from its own poll. It starts at the shard's current position after clearing the shard's cache
//! entries, so no entry can miss a change. One process saves its cursor, at most once a second: the store retains
//! changes that a cursor has not passed, and operators can see the lag.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_cluster::ownership::Range;
use seawall_policy::Mono;
use seawall_store::Position;

use super::Follower;
use crate::call::GraphError;
use crate::limits::CHANGE_BATCH_MAX;
use crate::storage::ChangeBatch;

const CURSOR: &str = "follower-local";
/// With the store's poll every 500 ms, this leaves 300 ms of the staleness bound. Also the delay after a failure.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);
/// How often the cursor is saved while it advances.
const CURSOR_SAVE_INTERVAL: Duration = Duration::from_secs(1);

struct Tail {
    shard: u32,
    /// The position applied so far; `None` before the first poll.
    from: Option<Position>,
}

enum PollOutcome {
    /// More changes may be waiting.
    More,
    CaughtUp,
}

impl Follower {
    /// Tails one shard's change stream. It continues while the system drains, because reads do.
    pub fn follow(self: Arc<Follower>, shard: u32) -> impl Future<Output = ()> + Send {
        self.streams.confirm(shard, self.clock.now(), self.clock.now());
        async move {
            tokio::select! {
                () = self.keep_polling(shard) => {}
                () = self.keep_saving_cursor(shard) => {}
                _ = self.upstream.shard_set().until_outdated() => self.streams.confirm(shard, Mono(0), Mono(0)),
            }
        }
    }

    async fn keep_polling(&self, shard: u32) {
        let mut changed = self.upstream.watch_position(shard);
        let mut tail = Tail { shard, from: None };
        loop {
            let latest = *changed.borrow_and_update();
            let is_healthy = match self.poll_changes(&mut tail, latest).await {
                Ok(PollOutcome::More) => continue,
                Ok(PollOutcome::CaughtUp) => true,
                Err(error) => {
                    tracing::debug!(shard, %error, "cannot read the change stream");
                    false
                }
            };
            tokio::select! {
                // After a failure, wait out the delay so that commits cannot make this loop spin.
                _ = changed.changed(), if is_healthy => {}
                () = seawall_net::tick::next(CONFIRM_INTERVAL) => {}
            }
        }
    }

    /// Applies the next batch of changes. `latest` is the shard's newest position known before the call.
    async fn poll_changes(&self, tail: &mut Tail, latest: Position) -> Result<PollOutcome, GraphError> {
        let (shard, started) = (tail.shard, self.clock.now());
        let Some(from) = tail.from else {
            let now = self.upstream.position(shard).await?;
            self.reset(tail, now);
            return Ok(PollOutcome::More);
        };
        let as_of = self.upstream.shard_set().get(shard).changes_as_of();
        match self.upstream.changes(shard, from, CHANGE_BATCH_MAX).await? {
            ChangeBatch::Changes { changes, up_to } => {
                for (position, change) in &changes {
                    self.apply(shard, *position, change);
                }
                self.samples.offer(&changes);
                tail.from = Some(up_to);
                self.streams.get(shard).applied.store(up_to.0, Ordering::Release);
                self.observe_lag(shard);
                // Not every position holds a change, so a short batch does not prove that the stream is
                // drained.
                let is_caught_up = changes.len() < CHANGE_BATCH_MAX && (up_to >= latest || up_to == from);
                if is_caught_up {
                    self.streams.confirm(shard, started, as_of);
                }
                Ok(if is_caught_up { PollOutcome::CaughtUp } else { PollOutcome::More })
            }
            ChangeBatch::Missed { now } => {
                tracing::warn!(
                    shard,
                    from = from.0,
                    now = now.0,
                    "changes were missed; cleared the shard's cache entries"
                );
                self.reset(tail, now);
                Ok(PollOutcome::More)
            }
        }
    }

    /// Restarts at `now`. Clears the shard's cache entries, which may have missed a change.
    fn reset(&self, tail: &mut Tail, now: Position) {
        let shard = tail.shard;
        self.streams.get(shard).note_unknown_changes(now);
        self.cache.invalidate_where(|key| self.upstream.shard_of(key.id()) == shard);
        self.change_log.reset();
        tail.from = Some(now);
        self.streams.get(shard).applied.store(now.0, Ordering::Release);
    }

    /// Runs beside the polls, so that a slow commit cannot delay them.
    async fn keep_saving_cursor(&self, shard: u32) {
        let mut saved = None;
        loop {
            seawall_net::tick::next(CURSOR_SAVE_INTERVAL).await;
            let at = self.applied(shard);
            let is_due = saved < Some(at) && self.upstream.ownership().view().term(Range::FIRST).is_some();
            if is_due && self.upstream.save_cursor(shard, CURSOR, at).await.is_ok() {
                saved = Some(at);
            }
        }
    }
}
