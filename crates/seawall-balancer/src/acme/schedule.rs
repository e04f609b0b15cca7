//! When a domain's next order may start, and with which challenge. It never reads a clock.
//!
//! Its times are milliseconds of the wall clock, because it outlives the process and is shared between machines.

use std::time::Duration;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::store::short_hash;
use crate::config::{Acme, Challenge};

/// Let's Encrypt allows 5 failed validations per name and hour. With the immediate try of the other challenge,
/// orders start after 0, 0, 5, 15, 35 and 75 minutes, and in the end twice a day.
const BACKOFF_BASE: Duration = Duration::from_secs(5 * 60);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(12 * 3600);
/// An attempt that never reached the CA counts toward none of its limits. The delay doubles up to [`BACKOFF_BASE`].
const RECONNECT_BASE: Duration = Duration::from_secs(5);
/// The longest `Retry-After` that is honoured: the longest window of Let's Encrypt's rate limits.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// A wait that starts further in the future was recorded by a wrong clock, and is ignored.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3600);
/// Limits the orders if a CA suggests renewing each new certificate at once.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(3600);
const SETTINGS_MAX: usize = 16;

/// Identifies the settings whose change may repair a failure. Another list of domains does not.
pub(super) fn fingerprint(acme: &Acme, listener_challenges: &[Challenge]) -> u64 {
    let settings = Acme { domains: Vec::new(), shared_key_file: None, ..acme.clone() };
    short_hash(&serde_json::to_string(&(settings, listener_challenges)).unwrap_or_default())
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Schedule {
    /// When the last order ended.
    ended_at: i64,
    obtained_at: i64,
    retry_at: i64,
    /// The part of the wait that protects the CA's rate limits, whatever the settings.
    limited_until: i64,
    /// The settings that have failed since the last success. With only the last of them, two balancers with
    /// different settings would end each other's backoff.
    failed_settings: Vec<u64>,
    /// Consecutive failures.
    failures: usize,
    /// Consecutive attempts that did not reach the CA.
    reconnects: u32,
    /// Advances with each failure, so a renewal starts with the challenge that last worked.
    turn: usize,
}

fn after(time: i64, delay: Duration) -> i64 {
    time.saturating_add(delay.as_millis().try_into().unwrap_or(i64::MAX))
}

impl Schedule {
    /// Whether an order with these settings may start.
    pub(super) fn allows(&self, settings: u64, wall: Wall) -> bool {
        let until = if self.is_untried(settings) { self.limited_until } else { self.retry_at };
        wall.0 >= until || self.ended_at > after(wall.0, CLOCK_SKEW_MAX)
    }

    fn is_untried(&self, settings: u64) -> bool {
        !self.failed_settings.contains(&settings) && self.failed_settings.len() < SETTINGS_MAX
    }

    /// The earliest time at which the CA's suggestion to renew is followed.
    pub(super) fn earliest_renewal(&self) -> Wall {
        Wall(after(self.obtained_at, RENEWAL_INTERVAL_MIN))
    }

    pub(super) fn challenge(&self, choices: &[Challenge]) -> Option<Challenge> {
        choices.get(self.turn.checked_rem(choices.len())?).copied()
    }

    /// Returns the delay before the next order. Each of the `choices` of challenge gets one try without delay.
    pub(super) fn failed(
        &mut self,
        settings: u64,
        choices: usize,
        retry_after: Duration,
        wall: Wall,
    ) -> Duration {
        self.mark_tried(settings);
        self.reconnects = 0;
        self.failures += 1;
        self.turn += 1;

        let backoff = match self.failures.checked_sub(choices) {
            Some(doublings) => BACKOFF_BASE.saturating_mul(1 << doublings.min(31)).min(BACKOFF_MAX),
            None => Duration::ZERO,
        };
        let retry_after = retry_after.min(RETRY_AFTER_MAX);
        let delay = backoff.max(retry_after);

        self.ended_at = wall.0;
        self.retry_at = after(wall.0, delay);
        self.limited_until = after(wall.0, retry_after);
        delay
    }

    /// Returns the delay after an attempt that did not reach the CA.
    pub(super) fn unreachable(&mut self, settings: u64, wall: Wall) -> Duration {
        self.mark_tried(settings);
        let delay = RECONNECT_BASE.saturating_mul(1 << self.reconnects.min(31)).min(BACKOFF_BASE);
        self.reconnects = self.reconnects.saturating_add(1);

        self.ended_at = wall.0;
        self.retry_at = after(wall.0, delay);
        self.limited_until = wall.0;
        delay
    }

    fn mark_tried(&mut self, settings: u64) {
        if self.is_untried(settings) {
            self.failed_settings.push(settings);
            self.failures = 0;
        }
    }

    /// Returns false, and backs off, if the new certificate is itself due for renewal. A clock that is far ahead
    /// would otherwise use up the CA's limit of certificates within seconds.
    pub(super) fn succeeded(&mut self, renewal: Wall, wall: Wall) -> bool {
        *self = Schedule { ended_at: wall.0, obtained_at: wall.0, turn: self.turn, ..Schedule::default() };
        let is_fresh = wall < renewal;
        if !is_fresh {
            self.limited_until = after(wall.0, BACKOFF_MAX);
        }
        is_fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: [Challenge; 2] = [Challenge::TlsAlpn01, Challenge::Http01];
    const MINUTE: i64 = 60_000;

    #[test]
    fn failures_alternate_challenges_and_stay_within_five_an_hour() {
        let mut schedule = Schedule::default();
        let mut wall = Wall(0);
        for (i, minute) in [0, 0, 5, 15, 35, 75, 155, 315, 635, 1275, 1995].into_iter().enumerate() {
            assert_eq!(wall.0 / MINUTE, minute);
            assert!(schedule.allows(1, wall));
            assert_eq!(schedule.challenge(&BOTH), Some(BOTH[i % 2]));

            let delay = schedule.failed(1, BOTH.len(), Duration::ZERO, wall);
            assert_eq!(schedule.allows(1, wall), delay.is_zero());
            wall = Wall(after(wall.0, delay));
        }

        assert!(schedule.succeeded(Wall(i64::MAX), wall));
        assert_eq!(schedule.failed(1, 1, Duration::ZERO, wall), BACKOFF_BASE);
    }

    #[test]
    fn unreachable_ca_is_retried_soon_and_uses_up_no_challenge() {
        let mut schedule = Schedule::default();
        for seconds in [5, 10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(schedule.unreachable(1, Wall(0)).as_secs(), seconds);
            assert!(!schedule.allows(1, Wall(1)));
            assert_eq!(schedule.challenge(&BOTH), Some(BOTH[0]));
        }
        assert_eq!(schedule.failed(1, BOTH.len(), Duration::ZERO, Wall(0)), Duration::ZERO);
    }

    #[test]
    fn retry_after_holds_for_all_settings_up_to_a_limit() {
        let hour = Duration::from_secs(3600);
        for (asked, expected) in [(hour, hour), (Duration::MAX, RETRY_AFTER_MAX)] {
            let mut schedule = Schedule::default();
            assert_eq!(schedule.failed(1, 2, asked, Wall(0)), expected);
            assert!(!schedule.allows(2, Wall(59 * MINUTE)));
        }
    }

    #[test]
    fn certificate_that_is_due_on_arrival_is_not_ordered_again_at_once() {
        let mut schedule = Schedule::default();
        assert!(!schedule.succeeded(Wall(5), Wall(9)));
        assert!(!schedule.allows(1, Wall(10)));
    }

    #[test]
    fn other_settings_end_the_backoff_once() {
        let mut schedule = Schedule::default();
        for settings in [1, 2] {
            schedule.failed(settings, 1, Duration::ZERO, Wall(0));
        }
        assert_eq!([1, 2, 3].map(|settings| schedule.allows(settings, Wall(1))), [false, false, true]);
    }

    #[test]
    fn backoff_from_a_clock_that_was_far_ahead_is_ignored() {
        for (minutes_ahead, expected) in [(10, false), (1000, true)] {
            let mut schedule = Schedule::default();
            schedule.failed(1, 1, Duration::ZERO, Wall(minutes_ahead * MINUTE));
            assert_eq!(schedule.allows(1, Wall(0)), expected);
        }
    }
}
