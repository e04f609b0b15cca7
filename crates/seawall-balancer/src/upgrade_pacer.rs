//! Spreads a burst of connections to chat's gateways over time. Each costs a gateway a TLS handshake before its own
//! pacing can apply, and thousands at once would delay live messages and fail its health checks.
//!
//! This applies a configured rate. Without one, [`crate::upgrade_window`] paces them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Mono;

/// After a quiet period, this much time's worth of upgrades is not delayed.
const BURST: Duration = Duration::from_millis(500);
/// The rate grows by its base for each such length of the queue, so the wait grows only with the root of the burst.
const DOUBLING_WAIT: Duration = Duration::from_secs(10);
/// The rate grows only while a gateway's upgrades are this many times their latency apart, so a busy gateway stays at
/// the base rate.
const LATENCIES_APART: u32 = 2;
/// The number of upgrades over which their latency is averaged.
const LATENCY_SAMPLES: u64 = 32;
/// Below the timeouts of client libraries.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(crate) struct UpgradePacer {
    /// When the next upgrade is due, in monotonic nanoseconds.
    due: AtomicU64,
    /// The moving average of the gateways' time to respond to an upgrade, in nanoseconds.
    latency: AtomicU64,
}

impl UpgradePacer {
    /// Reserves a turn and returns the time until then. `per_second` is for each gateway, and 0 delays nothing.
    pub(crate) fn reserve(&self, per_second: u32, gateways: u32, now: Mono) -> Duration {
        let Some(interval) = Duration::from_secs(1).checked_div(per_second) else { return Duration::ZERO };
        let latency = Duration::from_nanos(self.latency.load(Ordering::Relaxed));
        let shortest = (latency * LATENCIES_APART).min(interval);
        let queue = |due: u64| Mono(due).since(now);
        let advance = |due: u64| {
            let step = interval.div_f64(1.0 + queue(due).div_duration_f64(DOUBLING_WAIT)).max(shortest);
            let next = queue(due) + step / gateways.max(1);
            // A full schedule is filled again from its start, which spreads the surplus instead of releasing it at once.
            Some((now + if next > WAIT_MAX { BURST } else { next }).0)
        };
        let (Ok(due) | Err(due)) = self.due.try_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        queue(due).saturating_sub(BURST)
    }

    /// Records how long a gateway took to respond to an upgrade, or to fail.
    pub(crate) fn record(&self, latency: Duration) {
        let sample = latency.min(WAIT_MAX).as_nanos() as u64;
        let average = |average: u64| Some((average * (LATENCY_SAMPLES - 1) + sample) / LATENCY_SAMPLES);
        _ = self.latency.try_update(Ordering::Relaxed, Ordering::Relaxed, average);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(1_000);

    /// The waits in seconds of a burst for five gateways at 40 upgrades a second each.
    fn burst(pacer: &UpgradePacer, count: usize, now: Mono) -> Vec<f64> {
        Vec::from_iter((0..count).map(|_| pacer.reserve(40, 5, now).as_secs_f64().round()))
    }

    #[test]
    fn burst_is_spread_at_a_growing_rate_and_a_trickle_is_not_delayed() {
        let pacer = UpgradePacer::default();
        let waits = burst(&pacer, 5_001, NOW);
        assert_eq!([waits[99], waits[1_000], waits[5_000]], [0.0, 4.0, 14.0]);
        assert!((60..200).all(|second| pacer.reserve(40, 5, NOW + Duration::from_secs(second)).is_zero()));
        assert_eq!(pacer.reserve(0, 5, NOW), Duration::ZERO);
    }

    #[test]
    fn rate_grows_only_while_the_gateways_respond_quickly() {
        let pacer = UpgradePacer::default();
        for (minute, latency_ms, last_wait) in [(0, 1, 14.0), (1, 10, 20.0), (2, 900, 24.0), (3, 1, 14.0)] {
            (0..500).for_each(|_| pacer.record(Duration::from_millis(latency_ms)));
            let waits = burst(&pacer, 4_950, NOW + Duration::from_secs(60 * minute));
            assert_eq!(waits.last(), Some(&last_wait), "{latency_ms} ms");
        }
    }

    #[test]
    fn burst_beyond_the_longest_wait_is_still_spread() {
        let waits = burst(&UpgradePacer::default(), 100_000, NOW);
        assert!(waits.iter().all(|wait| *wait <= WAIT_MAX.as_secs_f64()));
        let mut per_second = [0; WAIT_MAX.as_secs() as usize + 1];
        waits.iter().for_each(|wait| per_second[*wait as usize] += 1);
        assert!(per_second.iter().all(|count| *count < 4_000), "{per_second:?}");
    }
}
