//! Follows a shard's change stream and invalidates one cache tier.
//!
//! Commits wake the follower within milliseconds, and it also polls once a second. Each tier has its own
//! follower, so that a slow or unreachable Redis does not delay in-process invalidation.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_policy::Mono;

use super::Cache;
use super::shared::SharedCache;
use crate::read_request::ChangesError;
use crate::shard::Shard;
use crate::types::{Event, Position};

/// Events read per poll.
const EVENTS_MAX: usize = 1000;
/// Polling interval, in case a wake-up is lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A poll of a database server that takes this long counts as a lost stream until it completes. Waiting for the
/// read's own timeout would leave the cache trusted for 7 s after the server has gone silent, instead of 4 s.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Pause after a failed poll.
const FAILED_PAUSE: Duration = Duration::from_millis(200);

/// Until when a shard's entries count as current. Each request compares it with the clock: a process that was frozen
/// has seen no poll fail, and serves requests before its next poll ends.
#[derive(Default)]
pub(super) struct Confirmation(AtomicU64);

impl Confirmation {
    /// Records that a poll that began at `started` has applied all events.
    pub(super) fn renew(&self, started: Mono) {
        self.0.store((started + POLL_INTERVAL + SILENCE_MAX).0, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_valid(&self, now: Mono) -> bool {
        now.0 < self.0.load(Ordering::Acquire)
    }
}

/// The tier that a follower invalidates.
pub(super) enum Subscriber {
    /// The in-process tier, with a callback that reports whether the change stream is readable.
    Local(Arc<dyn Fn(bool) + Send + Sync>),
    Shared(Arc<SharedCache>),
}

/// One shard's follower for one tier.
pub(super) struct Follower<E> {
    pub(super) cache: Arc<Cache<E>>,
    pub(super) shard: Shard,
    /// All events up to this position have been applied.
    pub(super) from: Position,
    pub(super) subscriber: Subscriber,
}

/// The change stream could not be read, or the tier could not be updated.
struct PollError;

impl<E: Send + Sync + 'static> Follower<E> {
    /// Runs until shutdown.
    pub(super) async fn run(mut self, tasks: Tasks) {
        let mut changed = self.shard.changed();
        loop {
            let on_silence = match &self.subscriber {
                Subscriber::Local(on_poll) if !self.shard.is_local() => Some(on_poll.clone()),
                _ => None,
            };
            let report_silence = async {
                if let Some(on_poll) = on_silence {
                    tokio::time::sleep(SILENCE_MAX).await;
                    on_poll(false);
                }
                std::future::pending::<Infallible>().await
            };
            let newest = *changed.borrow();
            let result = tokio::select! {
                result = self.poll(newest) => result,
                never = report_silence => match never {},
            };
            if let Subscriber::Local(on_poll) = &self.subscriber {
                on_poll(result.is_ok());
            }
            let is_healthy = match result {
                Ok(true) => continue,
                Ok(false) => true,
                Err(PollError) => false,
            };
            tokio::select! {
                // After a failure, wait out the pause so that commits do not make the loop spin.
                _ = changed.changed(), if is_healthy => {}
                awake = tasks.sleep(if is_healthy { POLL_INTERVAL } else { FAILED_PAUSE }) => if !awake { return },
            }
        }
    }

    /// Applies new events. Returns whether there may be more. `newest` was committed before the call.
    async fn poll(&mut self, newest: Position) -> Result<bool, PollError> {
        let started = self.cache.clock.now();
        // This position was committed before the poll. Not every commit has events, so even an empty poll
        // must advance the tier's floor to it, or this process would not trust the tier.
        let local_floor = self.cache.local.floor(self.shard.index());
        match self.shard.changes(self.from, EVENTS_MAX).await {
            Ok(events) => {
                let to = events.last().map_or(local_floor.max(self.from), |(at, _)| *at);
                self.from = self.apply(to, &events).await?;
                // A busy stream is never empty, and large events can end a read early.
                let is_caught_up = events.is_empty() || (events.len() < EVENTS_MAX && to >= newest);
                if is_caught_up && matches!(self.subscriber, Subscriber::Local(_)) {
                    self.cache.confirmations[self.shard.index() as usize].renew(started);
                }
                Ok(!events.is_empty() || self.from < to)
            }
            Err(ChangesError::TooOld { oldest }) => {
                self.handle_gap(oldest).await?;
                let (shard, from) = (self.shard.index(), self.from.0);
                tracing::warn!(shard, from, oldest = oldest.0, "missed change events");
                self.from = oldest;
                Ok(true)
            }
            Err(ChangesError::Read(error)) => {
                tracing::debug!(shard = self.shard.index(), %error, "cannot follow the changes");
                Err(PollError)
            }
        }
    }

    /// Applies the events up to `to`. Returns the position to resume from, which is earlier if the tier has
    /// lost invalidations.
    async fn apply(&self, to: Position, events: &[(Position, Event)]) -> Result<Position, PollError> {
        let (cache, shard) = (&self.cache, self.shard.index());
        match &self.subscriber {
            Subscriber::Local(_) => {
                for (at, event) in events {
                    if let Some(key) = key(event) {
                        cache.invalidate(shard, key, *at);
                    }
                }
                cache.metrics.entries.set(cache.local.len() as i64);
                Ok(to)
            }
            Subscriber::Shared(shared) => {
                let changed: Vec<&str> = events.iter().filter_map(|(_, event)| key(event)).collect();
                shared.invalidate(shard, (self.from, to), false, &changed).await.map_err(|_| PollError)
            }
        }
    }

    /// Handles a gap: the events before `oldest` have been deleted.
    async fn handle_gap(&self, oldest: Position) -> Result<(), PollError> {
        let shard = self.shard.index();
        match &self.subscriber {
            Subscriber::Local(_) => self.cache.invalidate_all(shard, oldest),
            Subscriber::Shared(shared) => {
                shared.invalidate(shard, (oldest, oldest), true, &[]).await.map_err(|_| PollError)?;
            }
        }
        Ok(())
    }
}

/// Cache keys are text, so an event with a non-UTF-8 key concerns no entry.
fn key(event: &Event) -> Option<&str> {
    std::str::from_utf8(&event.key).ok()
}
