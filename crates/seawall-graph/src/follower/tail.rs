//! Tails a shard's change stream and applies it to the follower's cache.
//!
//! A commit by any process wakes the task; an idle shard is not read. It starts at
//! the shard's current position after clearing the shard's cache entries, so no entry can miss a change. It
//! saves its cursor at most once a second: the store retains changes that a cursor has not passed, and
//! operators can see the lag.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_store::Position;

use super::Follower;
use crate::call::GraphError;
use crate::limits::CHANGE_BATCH_MAX;
use crate::storage::ChangeBatch;

const CURSOR: &str = "follower-local";
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Minimum time between cursor saves.
const CURSOR_SAVE_INTERVAL: Duration = Duration::from_secs(1);

struct Tail {
    shard: u32,
    /// The position applied so far; `None` before the first poll.
    from: Option<Position>,
    /// The last saved position, and when it was saved.
    saved: Option<(Position, Mono)>,
}

enum PollOutcome {
    /// More changes may be waiting.
    More,
    CaughtUp,
}

impl Follower {
    /// Tails one shard's change stream until shutdown.
    pub async fn follow(self: Arc<Follower>, shard: u32, tasks: Tasks) {
        let mut changed = self.upstream.watch_position(shard);
        let mut tail = Tail { shard, from: None, saved: None };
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
            self.save_cursor(&mut tail).await;
            let is_saved = tail.saved.map(|(saved, _)| saved) >= tail.from;
            let pause = if is_healthy { CURSOR_SAVE_INTERVAL } else { RETRY_DELAY };
            tokio::select! {
                // After a failure, wait out the delay so that commits cannot make this loop spin.
                _ = changed.changed(), if is_healthy => {}
                () = tokio::time::sleep(pause), if !(is_healthy && is_saved) => {}
                _ = tasks.stopping() => return,
            }
        }
    }

    /// Applies the next batch of changes. `latest` is the shard's newest position known before the call.
    async fn poll_changes(&self, tail: &mut Tail, latest: Position) -> Result<PollOutcome, GraphError> {
        let shard = tail.shard;
        let Some(from) = tail.from else {
            let now = self.upstream.position(shard).await?;
            self.reset(tail, now);
            return Ok(PollOutcome::More);
        };
        match self.upstream.changes(shard, from, CHANGE_BATCH_MAX).await? {
            ChangeBatch::Changes { changes, up_to } => {
                for (_, change) in &changes {
                    self.apply(change);
                }
                tail.from = Some(up_to);
                self.applied[shard as usize].store(up_to.0, Ordering::Release);
                // Not every position holds a change, so a short batch does not prove that the stream is
                // drained.
                let is_caught_up = changes.len() < CHANGE_BATCH_MAX && (up_to >= latest || up_to == from);
                if is_caught_up {
                    self.caught_up_at[shard as usize].store(self.clock.now().0, Ordering::Relaxed);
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
        self.cache.invalidate_where(|key| self.upstream.shard_of(key.id()) == shard);
        self.change_log.reset();
        tail.from = Some(now);
        self.applied[shard as usize].store(now.0, Ordering::Release);
    }

    async fn save_cursor(&self, tail: &mut Tail) {
        let (Some(at), now) = (tail.from, self.clock.now()) else { return };
        let is_due = tail
            .saved
            .is_none_or(|(saved, saved_at)| saved < at && now.since(saved_at) >= CURSOR_SAVE_INTERVAL);
        if is_due && self.upstream.save_cursor(tail.shard, CURSOR, at).await.is_ok() {
            tail.saved = Some((at, now));
        }
    }
}
