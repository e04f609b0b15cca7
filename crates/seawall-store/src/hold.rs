//! Timeouts for calls that a switchover of the database may hold, or that cross to another region.

use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::shard::Shard;

/// One for the shutdown, and one for the promotion.
const EXTENSIONS_MAX: u32 = 2;

/// Twelve round trips of 250 ms, the longest supported. A call that finds no idle connection logs in first, which
/// takes about ten.
const REMOTE_ALLOWANCE: Duration = Duration::from_secs(3);

/// How often a call that is using the allowance checks that the primary still responds.
const REMOTE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Shard {
    /// Whether the store holds calls for a switchover, which it does for at most 10 s.
    #[must_use]
    pub fn is_switching_over(&self) -> bool {
        !self.running.core.databases.hold_left().is_zero()
    }

    /// Adapts a time limit that suits a nearby database. It is 3 s longer while the primary is in another region and
    /// responds to this process's polls, so a region that is cut off falls back to its own data without that delay.
    #[must_use]
    pub fn time_limit(&self, nearby: Duration) -> Duration {
        let core = &self.running.core;
        if core.is_home() || !core.tail.is_polled(core.clock.now()) {
            return nearby;
        }
        nearby.saturating_add(REMOTE_ALLOWANCE)
    }

    /// Like [`tokio::time::timeout`], for a `call` to this shard. It lasts up to 10 s longer if a primary with
    /// standbys has just shut down: the store then holds calls until a standby has taken over, and the delay is no
    /// sign of a failure. A write's own deadline still applies.
    ///
    /// `limit` is for a nearby database; this method applies [`Shard::time_limit`] to it.
    pub async fn timeout<F: Future>(&self, limit: Duration, call: F) -> Result<F::Output, Elapsed> {
        let mut call = pin!(call);
        let mut left = limit;
        let mut granted = limit;
        let mut extensions = 0;
        loop {
            let elapsed = match timeout(left, &mut call).await {
                Ok(output) => return Ok(output),
                Err(elapsed) => elapsed,
            };
            left = self.running.core.databases.hold_left();
            if !left.is_zero() && extensions < EXTENSIONS_MAX {
                extensions += 1;
            } else if granted < self.time_limit(limit) {
                left = REMOTE_CHECK_INTERVAL;
                granted += left;
            } else {
                return Err(elapsed);
            }
        }
    }
}
