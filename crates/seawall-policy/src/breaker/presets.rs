//! Circuit breaker presets. Each is pinned by a test in `tests/it/breaker.rs`.

use std::time::Duration;

use super::policy::{HalfOpen, Open, Policy};
use super::trip::Trip;
use crate::outcome::Class;

impl Open {
    /// Doubles on repeated trips, up to four times the initial period: enough to spare a callee during a long
    /// outage, without delaying recovery by many minutes.
    fn doubling(seconds: u64) -> Open {
        Open { for_: Duration::from_secs(seconds), growth: 2.0, max: Duration::from_secs(4 * seconds) }
    }
}

impl Policy {
    /// For a database: 5 failures in 10 s open the breaker for 30 s. It then admits 3 probes, and the first
    /// success closes it.
    #[must_use]
    pub fn failure_count() -> Policy {
        Policy {
            window: Duration::from_secs(10),
            trip: vec![Trip::Failures(5)],
            count: Class::ALL.to_vec(),
            open: Open::doubling(30),
            half_open: HalfOpen { admit: 3, close_after: 1 },
            shards: 4,
        }
    }

    /// Like [`Policy::failure_count`], but it takes two successful probes to close. Used for the feed's
    /// ranking service.
    ///
    /// Overload responses do not count. Retries handle them by backing off, and a service that sheds a tenth
    /// of its calls to protect the rest would otherwise lose all of them.
    #[must_use]
    pub fn failure_count_slow_close() -> Policy {
        Policy {
            count: vec![Class::Timeout, Class::Failed, Class::Unreachable],
            half_open: HalfOpen { admit: 3, close_after: 2 },
            ..Policy::failure_count()
        }
    }

    /// For a shared cache: 5 consecutive failures within 60 s open the breaker for 60 s, followed by one
    /// probe.
    #[must_use]
    pub fn consecutive_failures() -> Policy {
        Policy {
            window: Duration::from_secs(60),
            trip: vec![Trip::Consecutive(5)],
            count: Class::ALL.to_vec(),
            open: Open::doubling(60),
            half_open: HalfOpen { admit: 1, close_after: 1 },
            shards: 4,
        }
    }

    /// For each backend of a load balancer: opens when half of at least 20 requests in 10 s fail. The same 50
    /// % rule closes it, with 3 of 5 probes. Overload responses do not count: a backend that sheds half of
    /// its searches is still up and serves higher-priority requests.
    #[must_use]
    pub fn failure_ratio() -> Policy {
        Policy {
            window: Duration::from_secs(10),
            trip: vec![Trip::Ratio { ratio: 0.5, min: 20 }],
            count: vec![Class::Failed, Class::Timeout, Class::Unreachable],
            open: Open::doubling(30),
            half_open: HalfOpen { admit: 5, close_after: 3 },
            shards: 1,
        }
    }

    /// For each instance behind a discovery client. One caller sends an instance little traffic, so it opens
    /// when half of only 10 requests fail, or after 5 consecutive failures.
    #[must_use]
    pub fn ratio_or_consecutive() -> Policy {
        Policy {
            window: Duration::from_secs(10),
            trip: vec![Trip::Ratio { ratio: 0.5, min: 10 }, Trip::Consecutive(5)],
            count: Class::ALL.to_vec(),
            open: Open::doubling(30),
            half_open: HalfOpen { admit: 1, close_after: 1 },
            shards: 1,
        }
    }

    /// The same policy, probing every 250 ms. For a dependency that nothing can replace, such as a database:
    /// four probes a second do not burden it, and any longer pause extends the outage.
    ///
    /// `open.max` is kept, so that a configuration that raises only `open.for` stays valid.
    #[must_use]
    pub fn fast_probe(mut self) -> Policy {
        self.open.for_ = Duration::from_millis(250);
        self.open.growth = 1.0;
        self
    }

    /// The same policy with a constant open period.
    #[must_use]
    pub fn fixed_open(mut self) -> Policy {
        self.open.growth = 1.0;
        self.open.max = self.open.for_;
        self
    }
}
