//! Waiting between the attempts of a bulk command's request. Only for requests that are safe to repeat.

use std::time::Duration;

use seawall_policy::retry::{self, Backoff, Next};
use seawall_policy::{Outcome, Rng};

/// The attempts of one request.
pub(super) struct Resend {
    rng: Rng,
    attempt: u32,
    waited: Duration,
}

impl Resend {
    /// `seed` keeps requests that failed together from returning together.
    pub(super) fn new(seed: u64) -> Resend {
        Resend { rng: Rng::new(seed ^ u64::from(std::process::id())), attempt: 0, waited: Duration::ZERO }
    }

    /// How long to wait after another failed attempt; `None` to give up.
    ///
    /// 200 ms doubling to 3 s: several times what a lease needs to pass from a dead leader to the next.
    pub(super) fn next_delay(&mut self) -> Option<Duration> {
        let policy = retry::Policy {
            attempts: retry::ATTEMPTS_MAX,
            backoff: Backoff {
                base: Duration::from_millis(200),
                max: Duration::from_secs(3),
                ..Backoff::default()
            },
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
