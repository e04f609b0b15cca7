//! Spreads a burst of connections to chat's gateways over time. Each costs a gateway a TLS handshake before its own
//! pacing can apply, and thousands at once would delay live messages and fail its health checks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Mono;

/// After a quiet period, this much time's worth of upgrades is not delayed.
const BURST: Duration = Duration::from_millis(500);
/// The rate grows by its base for each such length of the queue, so the wait grows only with the root of the burst.
const DOUBLING_WAIT: Duration = Duration::from_secs(10);
/// Below the timeouts of client libraries.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// When the next upgrade is due, in monotonic nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct UpgradePacer(AtomicU64);

impl UpgradePacer {
    /// Reserves a turn and returns the time until then. A rate of 0 delays nothing.
    pub(crate) fn reserve(&self, per_second: u32, now: Mono) -> Duration {
        let Some(interval) = Duration::from_secs(1).checked_div(per_second) else { return Duration::ZERO };
        let queue = |due: u64| Mono(due).since(now);
        let advance = |due: u64| {
            let step = interval.div_f64(1.0 + queue(due).div_duration_f64(DOUBLING_WAIT));
            Some((now + (queue(due) + step).min(WAIT_MAX)).0)
        };
        let (Ok(due) | Err(due)) = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        queue(due).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_spread_at_a_growing_rate_and_a_trickle_is_not_delayed() {
        let (pacer, now) = (UpgradePacer::default(), Mono(1_000));
        let waits = Vec::from_iter((0..100_000).map(|_| pacer.reserve(200, now).as_secs_f64().round()));
        assert_eq!([waits[99], waits[1_000], waits[5_000]], [0.0, 4.0, 14.0]);
        assert!(waits[99_999] <= WAIT_MAX.as_secs_f64());
        assert!((60..200).all(|second| pacer.reserve(200, now + Duration::from_secs(second)).is_zero()));
        assert_eq!(pacer.reserve(0, now), Duration::ZERO);
    }
}
