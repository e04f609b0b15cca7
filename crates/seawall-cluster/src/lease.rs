//! When a lease in the store, which its holder renews, has expired. [`crate::ownership`] builds on it.
//!
//! The epochs claimed with the lease decide whose writes commit, but only the lease protects reads from a cache. So
//! two terms must not overlap. The holder counts [`VALIDITY`] from before it sent a renewal, and a successor counts
//! [`TTL`] from after it first read that renewal. Both use their own monotonic clocks: comparing the row's time with
//! the wall clock would let a machine whose clock is ahead take a live lease.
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
/// How long the holder relies on a renewal. The difference to [`TTL`] covers clock drift and the coarse clock's lag.
pub const VALIDITY: Duration = Duration::from_millis(2_900);
/// How often the holder renews the lease, and how often others read it.
pub const RENEW: Duration = Duration::from_secs(1);
/// How often the row is polled while no live holder is known, or after an error.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For this long after a renewal, every stall of the store restarts the wait. With [`TTL`], that makes 10 s.
const SLOW_RENEWAL_MAX: Duration = Duration::from_secs(7);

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
    pub(crate) address: String,
    /// The last observed holder and renewal time, and when they were first observed.
    seen: Option<(String, Wall, Mono)>,
    pub(crate) has_observed: bool,
    /// Whether the wait for that renewal to expire has started over.
    has_restarted: bool,
    /// When that renewal was first observed, whatever the restarts.
    renewal_seen_at: Mono,
}

impl Core {
    /// Creates the state machine for the process named `me`, listening on `address`.
    #[must_use]
    pub fn new(me: String, address: String) -> Core {
        Core { me, address, seen: None, has_observed: false, has_restarted: false, renewal_seen_at: Mono(0) }
    }

    /// Decides what to do about the current row. `now` must be taken after the row was read.
    pub fn observe(&mut self, row: Option<Row<'_>>, now: Mono) -> Step {
        let Some(row) = row else {
            self.seen = None;
            return Step::Take;
        };
        if row.holder == self.me {
            return Step::Ours;
        }
        let since = match &self.seen {
            Some((holder, at, since)) if holder == row.holder && *at == row.renewed_at => *since,
            _ => {
                self.seen = Some((row.holder.to_owned(), row.renewed_at, now));
                (self.has_restarted, self.renewal_seen_at) = (false, now);
                now
            }
        };
        if now.since(since) >= TTL { Step::Take } else { Step::Follow }
    }

    /// Gives the holder a full [`TTL`] again, because the store has stalled and it could not renew either. Taking over
    /// from a live holder adds writes to a store that is already slow. After [`SLOW_RENEWAL_MAX`] only the first stall
    /// counts, so that a slow store cannot keep a dead holder in place.
    pub(crate) fn restart_wait(&mut self, now: Mono) {
        if let Some((_, _, since)) = &mut self.seen
            && (!std::mem::replace(&mut self.has_restarted, true)
                || now.since(self.renewal_seen_at) <= SLOW_RENEWAL_MAX)
        {
            *since = now;
        }
    }

    /// Gives the holder a full [`TTL`] again and leaves it its one restart. In a switchover reads return seconds before
    /// commits do, so the first read must not use that up.
    pub(crate) fn reset_wait(&mut self, now: Mono) {
        if let Some((_, _, since)) = &mut self.seen {
            *since = now;
        }
        self.has_restarted = false;
    }

    /// When the other process's lease that was observed last expires, unless it is renewed.
    #[must_use]
    pub fn expires_at(&self) -> Option<Mono> {
        self.seen.as_ref().map(|(_, _, since)| *since + TTL)
    }
}

#[doc(hidden)]
#[deprecated = "use `POLL_INTERVAL`"]
pub const LOOK: Duration = POLL_INTERVAL;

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
        assert_eq!(core.observe(None, at(0)), Step::Take);
        assert_eq!(core.observe(Some(row("me", 0)), at(0)), Step::Ours);
    }

    #[test]
    fn follows_holder_that_keeps_renewing() {
        let mut core = core();
        for second in 0..100 {
            let wall = second * 1000;
            let step = core.observe(Some(row("other", wall)), at(wall as u64));
            assert_eq!(step, Step::Follow);
        }
    }

    #[test]
    fn takes_lease_after_three_seconds_without_renewal() {
        let mut core = core();
        // The holder's clock is an hour ahead, so only the missing renewals reveal the expiry.
        let unrenewed = row("other", 3_600_000);
        assert_eq!(core.observe(Some(unrenewed), at(0)), Step::Follow);
        assert_eq!(core.observe(Some(unrenewed), at(2999)), Step::Follow);
        assert_eq!(core.observe(Some(unrenewed), at(3000)), Step::Take);
    }

    #[test]
    fn lease_outlasts_a_switchover_whose_reads_return_before_its_commits() {
        let mut core = core();
        core.observe(Some(row("other", 0)), at(0));
        core.restart_wait(at(6000));
        core.reset_wait(at(6000));
        for (now, step) in [(10_000, Step::Follow), (12_999, Step::Follow), (13_000, Step::Take)] {
            core.restart_wait(at(now));
            assert_eq!(core.observe(Some(row("other", 0)), at(now)), step, "{now}");
        }
    }

    #[test]
    fn stalls_of_the_store_restart_the_wait_for_seven_seconds_or_else_once() {
        for (stalls, expiry) in [(&[1000, 4000, 7000, 9999][..], 10_000), (&[20_000, 22_999], 23_000)] {
            let mut core = core();
            core.observe(Some(row("other", 0)), at(0));
            for &now in stalls.iter().chain([&expiry]) {
                core.restart_wait(at(now));
                let step = if now < expiry { Step::Follow } else { Step::Take };
                assert_eq!(core.observe(Some(row("other", 0)), at(now)), step, "{now}");
            }
        }
    }

    #[test]
    #[expect(deprecated, reason = "tests the released method")]
    fn look_takes_expired_lease_without_waiting() {
        let mut core = core();
        assert_eq!(core.look(Some(row("other", 0)), at(0), Wall(3001)), Step::Take);
    }

    #[test]
    #[expect(deprecated, reason = "tests the released method")]
    fn look_takes_over_from_same_address_only_once() {
        let mut core = core();
        let previous = Row { address: "127.0.0.1:2", ..row("other", 0) };
        assert_eq!(core.look(Some(previous), at(0), Wall(100)), Step::Take);
        assert_eq!(core.look(Some(previous), at(0), Wall(100)), Step::Follow);
    }
}
