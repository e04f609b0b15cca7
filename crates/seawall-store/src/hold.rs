//! Timeouts for calls that a switchover of the database may hold.

use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::shard::Shard;

/// One for the shutdown, and one for the promotion.
const EXTENSIONS_MAX: u32 = 2;

impl Shard {
    /// Like [`tokio::time::timeout`], for a `call` to this shard. It lasts up to 10 s longer if a primary with
    /// standbys has just shut down: the store then holds calls until a standby has taken over, and the delay is no
    /// sign of a failure. A write's own deadline still applies.
    ///
    /// `limit` is doubled during a login to a responding primary in another region, which takes about ten round trips.
    pub async fn timeout<F: Future>(&self, limit: Duration, call: F) -> Result<F::Output, Elapsed> {
        let mut call = pin!(call);
        let mut left = limit;
        let mut extensions = 0;
        let mut may_await_login = true;
        loop {
            let elapsed = match timeout(left, &mut call).await {
                Ok(output) => return Ok(output),
                Err(elapsed) => elapsed,
            };
            let databases = &self.running.core.databases;
            left = databases.hold_left();
            if std::mem::take(&mut may_await_login) && left.is_zero() && databases.is_delayed_by_login() {
                left = limit;
                continue;
            }
            if left.is_zero() || extensions == EXTENSIONS_MAX {
                return Err(elapsed);
            }
            extensions += 1;
        }
    }
}
