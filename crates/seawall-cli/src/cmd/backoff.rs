//! Retry backoff for bulk commands. Use it only for idempotent requests.

use std::time::Duration;

use seawall_policy::retry::{self, Backoff, Next};
use seawall_policy::{Outcome, Rng};

/// Backoff state for one request.
pub(super) struct RetryBackoff {
    rng: Rng,
    attempt: u32,
    waited: Duration,
}

impl RetryBackoff {
    /// `seed` varies the jitter, so that requests that failed together do not retry together.
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed ^ u64::from(std::process::id())), attempt: 0, waited: Duration::ZERO }
    }

    /// Records a failed attempt and returns the delay before the next one, or `None` to give up.
    ///
    /// The delay doubles from 200 ms to 3 s. The total is several times as long as a lease takes to pass from
    /// a dead leader to the next.
    pub(super) fn next_delay(&mut self) -> Option<Duration> {
        let (base, max) = (Duration::from_millis(200), Duration::from_secs(3));
        let policy = retry::Policy {
            attempts: retry::ATTEMPTS_MAX,
            backoff: Backoff { base, max, ..Backoff::default() },
            within: Duration::from_secs(60),
            ..Default::default()
        };
        self.attempt += 1;
        match policy.next(self.attempt, Outcome::Overloaded, true, self.waited, Duration::MAX, &mut self.rng)
        {
            Next::Again { after, .. } | Next::Elsewhere { after, .. } => {
                self.waited += after;
                Some(after)
            }
            Next::Stop(_) => None,
        }
    }
}
