//! Leader election through a lease row in the store, which the holder renews.
//!
//! The row only says which process *should* write; the epochs claimed with it decide whose writes commit.
//! Expiry therefore need not be exact: a process that takes the lease too early fences the previous holder,
//! and no acknowledged write is lost.
//!
//! ```text
//!            free or expired: take the lease, claim the epochs
//!   polling ───────────────────────────────────────────────────────────► holding ── renews
//!      ▲                                                                    │
//!      └────── lease taken by another process, write fenced, or shutdown ───┘
//! ```
//!
//! [`Core`] only decides. The caller owns the table, and reads, takes and renews the row.

use std::time::Duration;

use seawall_policy::{Mono, Wall};

/// How long a lease lasts without renewal.
pub const TTL: Duration = Duration::from_secs(3);
/// How often the holder renews the lease.
pub const RENEW: Duration = Duration::from_secs(1);
/// How often a process without the lease polls the row.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The columns of the lease row that the decision uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row<'a> {
    /// The holding process, by a name unique to each start of the system.
    pub holder: &'a str,
    /// The holder's listen address.
    pub address: &'a str,
    /// Time of the last renewal, by the holder's clock.
    pub renewed_at: Wall,
}

/// What the caller should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The lease is free or expired: take it.
    Take,
    /// This process holds the lease: claim the epochs.
    Ours,
    /// Another process holds the lease.
    Follow,
}

/// The lease state machine. Never reads a clock.
#[derive(Debug)]
pub struct Core {
    me: String,
    address: String,
    /// The last observed holder and renewal time, and when they were first observed.
    seen: Option<(String, Wall, Mono)>,
    has_observed: bool,
}

impl Core {
    /// Creates the state machine for the process named `me`, listening on `address`.
    #[must_use]
    pub fn new(me: String, address: String) -> Core {
        Core { me, address, seen: None, has_observed: false }
    }

    /// Decides what to do about the current row. Time since the last renewal is measured on the local
    /// monotonic clock; a row that has already expired by the wall clock is taken without waiting.
    pub fn observe(&mut self, row: Option<Row<'_>>, now: Mono, wall: Wall) -> Step {
        let Some(row) = row else {
            self.seen = None;
            return Step::Take;
        };
        if row.holder == self.me {
            return Step::Ours;
        }
        let is_first = !std::mem::replace(&mut self.has_observed, true);
        let since = match &self.seen {
            Some((holder, at, since)) if holder == row.holder && *at == row.renewed_at => *since,
            _ => {
                self.seen = Some((row.holder.to_owned(), row.renewed_at, now));
                now
            }
        };
        if is_first && row.address == self.address {
            // We have bound the holder's address, so the holder is gone. Checked only once, or two processes
            // with the same address could take the lease from each other forever.
            return Step::Take;
        }
        let ttl_ms = i64::try_from(TTL.as_millis()).unwrap_or(i64::MAX);
        let is_expired = wall.0.saturating_sub(row.renewed_at.0) > ttl_ms;
        if is_expired || now.since(since) >= TTL { Step::Take } else { Step::Follow }
    }
}

#[doc(hidden)]
#[deprecated = "use `POLL_INTERVAL`"]
pub const LOOK: Duration = POLL_INTERVAL;

#[doc(hidden)]
impl Core {
    #[deprecated = "use `observe`"]
    pub fn look(&mut self, row: Option<Row<'_>>, now: Mono, wall: Wall) -> Step {
        self.observe(row, now, wall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(holder: &str, renewed_at: i64) -> Row<'_> {
        Row { holder, address: "127.0.0.1:1", renewed_at: Wall(renewed_at) }
    }

    fn core() -> Core {
        Core::new("me".to_owned(), "127.0.0.1:2".to_owned())
    }

    fn at(ms: u64) -> Mono {
        Mono(0) + Duration::from_millis(ms)
    }

    #[test]
    fn takes_free_lease_and_recognizes_its_own() {
        let mut core = core();
        assert_eq!(core.observe(None, at(0), Wall(0)), Step::Take);
        assert_eq!(core.observe(Some(row("me", 0)), at(0), Wall(99_000)), Step::Ours);
    }

    #[test]
    fn follows_holder_that_keeps_renewing() {
        let mut core = core();
        for second in 0..100 {
            let wall = second * 1000;
            let step = core.observe(Some(row("other", wall)), at(wall as u64), Wall(wall + 500));
            assert_eq!(step, Step::Follow);
        }
    }

    #[test]
    fn takes_lease_after_three_seconds_without_renewal() {
        let mut core = core();
        // The holder's clock is an hour ahead, so only the missing renewals reveal the expiry.
        let unrenewed = row("other", 3_600_000);
        assert_eq!(core.observe(Some(unrenewed), at(0), Wall(0)), Step::Follow);
        assert_eq!(core.observe(Some(unrenewed), at(2999), Wall(2999)), Step::Follow);
        assert_eq!(core.observe(Some(unrenewed), at(3000), Wall(3000)), Step::Take);
    }

    #[test]
    fn takes_expired_lease_without_waiting() {
        let mut core = core();
        assert_eq!(core.observe(Some(row("other", 0)), at(0), Wall(3001)), Step::Take);
    }

    #[test]
    fn takes_over_from_same_address_only_once() {
        let mut core = core();
        let previous = Row { address: "127.0.0.1:2", ..row("other", 0) };
        assert_eq!(core.observe(Some(previous), at(0), Wall(100)), Step::Take);
        assert_eq!(core.observe(Some(previous), at(0), Wall(100)), Step::Follow);
    }
}
