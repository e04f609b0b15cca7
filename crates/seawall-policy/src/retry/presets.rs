//! Retry presets, meant for use with the default [`BudgetPolicy`](super::BudgetPolicy).
//!
//! All use full jitter, except the `…_low_jitter` and `…_no_jitter` variants. `connect_failure` and
//! `timeout_once` retry without a delay, so they have no such variant.

use std::time::Duration;

use super::policy::{Backoff, Class, Jitter, Policy};
use crate::alias;

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &[
    "fast-read",
    "fast-read-low-jitter",
    "idempotent-write",
    "idempotent-write-low-jitter",
    "server-error",
    "server-error-low-jitter",
    "connect-failure",
    "timeout-once",
    "discovery",
    "discovery-no-jitter",
];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    Some(match alias::resolve("retry", name) {
        "fast-read" => Policy::fast_read(),
        "fast-read-low-jitter" => Policy::fast_read_low_jitter(),
        "idempotent-write" => Policy::idempotent_write(),
        "idempotent-write-low-jitter" => Policy::idempotent_write_low_jitter(),
        "server-error" => Policy::server_error(),
        "server-error-low-jitter" => Policy::server_error_low_jitter(),
        "connect-failure" => Policy::connect_failure(),
        "timeout-once" => Policy::timeout_once(),
        "discovery" => Policy::discovery(),
        "discovery-no-jitter" => Policy::discovery_no_jitter(),
        _ => return None,
    })
}

fn doubling(base_ms: u64, max_ms: u64) -> Backoff {
    let [base, max] = [base_ms, max_ms].map(Duration::from_millis);
    Backoff { schedule: Vec::new(), base, factor: 2.0, max }
}

fn no_delay() -> Backoff {
    Backoff { base: Duration::ZERO, max: Duration::ZERO, ..Backoff::default() }
}

impl Policy {
    /// For low-latency reads: 3 retries, after 10, 20 and 40 ms. The 100 ms cap only matters with more
    /// attempts.
    #[must_use]
    pub fn fast_read() -> Policy {
        Policy {
            attempts: 4,
            backoff: doubling(10, 100),
            on: vec![Class::Timeout, Class::Unreachable, Class::Overloaded],
            ..Policy::default()
        }
    }

    /// For writes with an idempotency key: 2 retries, after 50 and 100 ms. The 200 ms cap only matters with
    /// more attempts.
    #[must_use]
    pub fn idempotent_write() -> Policy {
        Policy {
            attempts: 3,
            backoff: doubling(50, 200),
            on: vec![Class::Timeout, Class::Unreachable],
            ..Policy::default()
        }
    }

    /// For 502, 503 and 504 from a backend: 2 retries of idempotent requests, with a backoff from 100 ms,
    /// capped at 5 s.
    #[must_use]
    pub fn server_error() -> Policy {
        Policy {
            attempts: 3,
            backoff: doubling(100, 5_000),
            on: vec![Class::Failed, Class::Overloaded],
            ..Policy::default()
        }
    }

    /// For a refused connection: 3 immediate retries. It also retries non-idempotent calls, so use it only
    /// while nothing has been sent.
    #[must_use]
    pub fn connect_failure() -> Policy {
        Policy {
            attempts: 4,
            backoff: no_delay(),
            on: vec![Class::Unreachable],
            idempotent_only: false,
            ..Policy::default()
        }
    }

    /// For a timeout: one immediate retry with a 50 % longer timeout, so both attempts fit into 2.5 timeouts.
    #[must_use]
    pub fn timeout_once() -> Policy {
        Policy {
            attempts: 2,
            backoff: no_delay(),
            on: vec![Class::Timeout],
            timeout_growth: 1.5,
            ..Policy::default()
        }
    }

    /// For a discovery client failing over: 3 attempts, with delays of 100 and 500 ms. The third delay, 2 s,
    /// only applies if `attempts` is raised.
    #[must_use]
    pub fn discovery() -> Policy {
        Policy {
            attempts: 3,
            backoff: Backoff {
                schedule: [100, 500, 2_000].map(Duration::from_millis).into(),
                ..Backoff::default()
            },
            on: vec![Class::Unreachable, Class::Timeout],
            ..Policy::default()
        }
    }

    /// [`Policy::fast_read`] with ±20 % jitter.
    #[must_use]
    pub fn fast_read_low_jitter() -> Policy {
        Policy { jitter: Jitter::Symmetric { ratio: 0.2 }, ..Policy::fast_read() }
    }

    /// [`Policy::idempotent_write`] with ±20 % jitter.
    #[must_use]
    pub fn idempotent_write_low_jitter() -> Policy {
        Policy { jitter: Jitter::Symmetric { ratio: 0.2 }, ..Policy::idempotent_write() }
    }

    /// [`Policy::server_error`] with up to 10 % added jitter.
    #[must_use]
    pub fn server_error_low_jitter() -> Policy {
        Policy { jitter: Jitter::Additive { ratio: 0.1 }, ..Policy::server_error() }
    }

    /// [`Policy::discovery`] without jitter.
    #[must_use]
    pub fn discovery_no_jitter() -> Policy {
        Policy { jitter: Jitter::None, ..Policy::discovery() }
    }
}
