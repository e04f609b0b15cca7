//! Timeouts for calls that a switchover of the database may hold.

use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::shard::Shard;

impl Shard {
    /// Like [`tokio::time::timeout`], for a `call` to this shard. It lasts up to 5 s longer if a primary with
    /// standbys has just shut down: the store then holds calls until a standby has taken over, and the delay is no
    /// sign of a failure. A write's own deadline still applies.
    pub async fn timeout<F: Future>(&self, limit: Duration, call: F) -> Result<F::Output, Elapsed> {
        let mut call = pin!(call);
        let elapsed = match timeout(limit, &mut call).await {
            Ok(output) => return Ok(output),
            Err(elapsed) => elapsed,
        };
        match self.running.core.databases.hold_left() {
            Duration::ZERO => Err(elapsed),
            left => timeout(left, call).await,
        }
    }
}
