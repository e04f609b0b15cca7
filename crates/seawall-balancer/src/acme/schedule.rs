//! When a domain's next order starts, and with which challenge. It never reads a clock.

use std::time::Duration;

use seawall_net::tls::Certificate;
use seawall_policy::{Mono, Wall, restart};

use crate::config::Challenge;

/// Let's Encrypt allows 5 failed validations per name and hour. With the immediate try of the other challenge,
/// orders start after 0, 0, 5, 15, 35 and 75 minutes, and in the end twice a day.
const BACKOFF: restart::Policy = restart::Policy {
    base: Duration::from_secs(5 * 60),
    max: Duration::from_secs(12 * 3600),
    clear_after: Duration::MAX,
};
/// The longest `Retry-After` that is honoured: the longest window of Let's Encrypt's rate limits.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// Two thirds into the lifetime, which leaves 30 days of a 90-day certificate to repair a failure.
pub(super) fn renewal_time(certificate: &Certificate) -> Wall {
    let (start, end) = (certificate.not_before().0, certificate.not_after().0);
    Wall(start + (end - start) / 3 * 2)
}

pub(super) struct Schedule {
    backoff: restart::Core,
    retry_at: Mono,
    /// The part of the wait that protects the CA's rate limits, whatever the configuration.
    limited_until: Mono,
    /// Consecutive failures.
    failures: usize,
    /// Advances with each failure, so a renewal starts with the challenge that last worked.
    turn: usize,
}

impl Default for Schedule {
    fn default() -> Schedule {
        Schedule {
            backoff: restart::Core::new(BACKOFF),
            retry_at: Mono(0),
            limited_until: Mono(0),
            failures: 0,
            turn: 0,
        }
    }
}

impl Schedule {
    pub(super) fn is_backing_off(&self, now: Mono) -> bool {
        now < self.retry_at
    }

    /// `renewal` is `None` without a certificate.
    pub(super) fn is_due(&self, renewal: Option<Wall>, now: Mono, wall: Wall) -> bool {
        !self.is_backing_off(now) && renewal.is_none_or(|renewal| wall >= renewal)
    }

    pub(super) fn challenge(&self, choices: &[Challenge]) -> Option<Challenge> {
        choices.get(self.turn.checked_rem(choices.len())?).copied()
    }

    /// Returns the delay before the next order. Each of the `choices` of challenge gets one try without delay.
    pub(super) fn failed(&mut self, choices: usize, retry_after: Duration, now: Mono) -> Duration {
        self.failures += 1;
        self.turn += 1;
        let backoff = if self.failures < choices { Duration::ZERO } else { self.backoff.ended(now) };
        let delay = backoff.max(retry_after.min(RETRY_AFTER_MAX));
        self.retry_at = now + delay;
        self.limited_until = now + retry_after.min(RETRY_AFTER_MAX);
        delay
    }

    /// Forgets the failures, whose cause may be gone. A `Retry-After` still holds.
    pub(super) fn end_backoff(&mut self) {
        let Schedule { limited_until, turn, .. } = *self;
        *self = Schedule { retry_at: limited_until, limited_until, turn, ..Schedule::default() };
    }

    /// Returns false, and backs off, if the new certificate is itself due for renewal. A clock that is far ahead
    /// would otherwise use up the CA's limit of certificates within seconds.
    pub(super) fn succeeded(&mut self, renewal: Wall, now: Mono, wall: Wall) -> bool {
        let is_fresh = wall < renewal;
        if is_fresh {
            *self = Schedule { turn: self.turn, ..Schedule::default() };
        } else {
            self.retry_at = now + BACKOFF.max;
            self.limited_until = self.retry_at;
        }
        is_fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: [Challenge; 2] = [Challenge::TlsAlpn01, Challenge::Http01];

    #[test]
    fn renewal_is_due_after_two_thirds_of_the_lifetime() {
        let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
        params.not_before = rcgen::date_time_ymd(2030, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 4, 1);
        let pem = key.serialize_pem() + params.self_signed(&key).unwrap().pem().as_str();
        let renewal = renewal_time(&Certificate::from_pem(pem.as_bytes(), pem.as_bytes()).unwrap());
        assert_eq!(renewal.to_string(), "2030-03-02T00:00:00.000Z");
        let is_due = |wall| Schedule::default().is_due(Some(renewal), Mono(0), wall);
        assert_eq!([Wall(renewal.0 - 1), renewal].map(is_due), [false, true]);
    }

    #[test]
    fn failures_alternate_challenges_and_stay_within_five_an_hour() {
        let (mut schedule, mut now, mut minutes) = (Schedule::default(), Mono(0), Vec::new());
        for i in 0..6 {
            assert!(schedule.is_due(None, now, Wall(0)));
            assert_eq!(schedule.challenge(&BOTH), Some(BOTH[i % 2]));
            minutes.push(now.since(Mono(0)).as_secs() / 60);
            let delay = schedule.failed(BOTH.len(), Duration::ZERO, now);
            assert_eq!(schedule.is_due(None, now, Wall(0)), delay.is_zero());
            now = now + delay;
        }
        assert_eq!(minutes, [0, 0, 5, 15, 35, 75]);
        assert!(schedule.succeeded(Wall(1), now, Wall(0)));
        assert_eq!(schedule.failed(1, Duration::ZERO, now), BACKOFF.base);
    }

    #[test]
    fn retry_after_extends_the_delay_up_to_a_limit() {
        let hour = Duration::from_secs(3600);
        for (asked, expected) in [(hour, hour), (Duration::MAX, RETRY_AFTER_MAX)] {
            assert_eq!(Schedule::default().failed(2, asked, Mono(0)), expected);
        }
    }

    #[test]
    fn certificate_that_is_due_on_arrival_is_not_ordered_again_at_once() {
        let mut schedule = Schedule::default();
        assert!(!schedule.succeeded(Wall(5), Mono(0), Wall(9)));
        assert!(!schedule.is_due(Some(Wall(5)), Mono(1), Wall(9)));
    }

    #[test]
    fn ending_the_backoff_keeps_retry_after() {
        for (retry_after, is_due) in [(0, true), (60, false)] {
            let mut schedule = Schedule::default();
            schedule.failed(1, Duration::from_secs(retry_after), Mono(0));
            schedule.end_backoff();
            assert_eq!(schedule.is_due(None, Mono(1), Wall(0)), is_due);
        }
    }
}
