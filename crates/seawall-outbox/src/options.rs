//! The outbox's limits.

use std::time::Duration;

use seawall_policy::breaker;
use seawall_policy::rng::Rng;

const HOUR: Duration = Duration::from_secs(3600);
/// The longest wait between attempts, also if `Retry-After` asks for more.
pub(crate) const DELAY_MAX: Duration = HOUR;

/// The outbox's limits. Processes that share a store should use the same.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// Time limit of an attempt: 15 s. A lease lasts 15 s longer.
    pub timeout: Duration,
    /// Concurrent attempts of one process to one destination: 16.
    pub concurrency: usize,
    /// The wait after the first attempt: 1 s. It doubles up to an hour, and jitter takes off up to half.
    pub backoff: Duration,
    /// A message fails after this many attempts: 100. An open breaker uses none.
    pub attempts_max: u32,
    /// A message fails after it has been pending for this long: 3 days.
    pub age_max: Duration,
    /// A failed message is deleted after this long: 7 days.
    pub failed_kept: Duration,
    /// Messages per destination and shard, pending and failed: 100,000. Beyond it the oldest are deleted, because a
    /// write must not fail while a receiver is down.
    pub backlog_max: u32,
    /// How often the last three limits are enforced and the gauges updated: 10 s.
    pub cleanup_interval: Duration,
    /// Each destination's breaker: 5 consecutive failures open it for 1 s, doubling up to a minute.
    pub breaker: breaker::Policy,
}

impl Default for Options {
    fn default() -> Options {
        let open = breaker::Open { for_: Duration::from_secs(1), growth: 2.0, max: Duration::from_secs(60) };
        Options {
            timeout: Duration::from_secs(15),
            concurrency: 16,
            backoff: Duration::from_secs(1),
            attempts_max: 100,
            age_max: 3 * 24 * HOUR,
            failed_kept: 7 * 24 * HOUR,
            backlog_max: 100_000,
            cleanup_interval: Duration::from_secs(10),
            breaker: breaker::Policy { open, ..breaker::Policy::consecutive_failures() },
        }
    }
}

impl Options {
    /// The wait after attempt number `attempt`, from 1.
    pub(crate) fn delay(&self, attempt: u32, rng: &mut Rng) -> Duration {
        let full = self.backoff.saturating_mul(2_u32.saturating_pow(attempt.saturating_sub(1)));
        full.min(DELAY_MAX).mul_f64(1.0 - rng.unit() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_an_hour_with_jitter() {
        let options = Options::default();
        let mut rng = Rng::new(1);
        for (attempt, seconds) in [(1, 1), (2, 2), (8, 128), (13, 3600), (u32::MAX, 3600)] {
            let full = Duration::from_secs(seconds);
            let delays = [(); 2].map(|()| options.delay(attempt, &mut rng));
            assert!(delays.iter().all(|delay| (full / 2..=full).contains(delay)), "{delays:?}");
            assert_ne!(delays[0], delays[1]);
        }
    }
}
