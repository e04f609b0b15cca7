//! Decides when a spike starts and ends. It reads no clock: every call takes the time.
//!
//! The baseline is the same hour of previous days, which takes three days to learn. Until then it is the median
//! of the last hour's minutes. A flood must not become that median at once, but a lasting rise must in the end,
//! so only every tenth minute of a spike is recorded.

use std::collections::VecDeque;
use std::time::Duration;

use seawall_policy::signal::{Rate, Spike};
use seawall_policy::{Mono, Wall};

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES_KEPT: usize = 60;
/// The fewest minutes whose median resists one outlier. Traffic that is there from the start is the baseline.
const MINUTES_MIN: usize = 3;
const SPIKE_MINUTES_PER_SAMPLE: u32 = 10;
/// Requests per second, as in [`Spike::balancer_requests`], so that a few visitors to an idle site are no spike.
const BASELINE_MIN: f64 = 10.0;
/// How long the ratio must be above the threshold, and then below half of it. Ending slowly keeps a flood that
/// comes in pulses limited.
const START_AFTER: Duration = Duration::from_secs(30);
const END_AFTER: Duration = Duration::from_secs(300);

pub(super) struct Detector {
    history: Spike,
    rate: Rate,
    /// Requests per second of recent minutes, oldest first.
    minutes: VecDeque<f64>,
    next_minute: Mono,
    skipped_minutes: u32,
    is_active: bool,
    /// Since when the ratio has called for the other state.
    crossed_at: Option<Mono>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Reading {
    /// The last minute's rate as a multiple of the baseline, once there is one.
    pub(super) ratio: Option<f64>,
    pub(super) is_active: bool,
}

impl Detector {
    pub(super) fn new(now: Mono) -> Detector {
        Detector {
            history: Spike::balancer_requests(now),
            rate: Rate::new(MINUTE, now),
            minutes: VecDeque::new(),
            next_minute: now + MINUTE,
            skipped_minutes: 0,
            is_active: false,
            crossed_at: None,
        }
    }

    /// Adds the requests since the previous call, about a second ago. A `threshold` of 0 is never reached.
    pub(super) fn observe(&mut self, requests: u64, threshold: f64, now: Mono, wall: Wall) -> Reading {
        self.history.add(now, wall, requests);
        self.rate.add(now, requests);
        let ratio =
            self.daily_ratio(now, wall).or_else(|| Some(self.rate.at(now)? / self.recent_baseline()?));
        let (level, hold) =
            if self.is_active { (threshold / 2.0, END_AFTER) } else { (threshold, START_AFTER) };
        let is_high = threshold > 0.0 && ratio.is_some_and(|ratio| ratio > level);
        if is_high == self.is_active {
            self.crossed_at = None;
        } else if threshold == 0.0 || now.since(*self.crossed_at.get_or_insert(now)) >= hold {
            (self.is_active, self.crossed_at) = (is_high, None);
        }
        if now >= self.next_minute {
            self.record_minute(is_high, now);
        }
        Reading { ratio, is_active: self.is_active }
    }

    /// In an hour's first minute, the rate still includes the hour before, whose usual rate may be higher.
    fn daily_ratio(&self, now: Mono, wall: Wall) -> Option<f64> {
        let ratio = self.history.at(now, wall)?;
        let minute_ago = Wall(wall.0 - MINUTE.as_millis() as i64);
        Some(self.history.at(now, minute_ago).map_or(ratio, |earlier| earlier.min(ratio)))
    }

    fn recent_baseline(&self) -> Option<f64> {
        let mut rates = Vec::from_iter(self.minutes.iter().copied());
        rates.sort_by(f64::total_cmp);
        (rates.len() >= MINUTES_MIN).then(|| rates[rates.len() / 2].max(BASELINE_MIN))
    }

    fn record_minute(&mut self, is_high: bool, now: Mono) {
        self.next_minute = now + MINUTE;
        self.skipped_minutes =
            if is_high { (self.skipped_minutes + 1) % SPIKE_MINUTES_PER_SAMPLE } else { 0 };
        if self.skipped_minutes == 0 {
            self.minutes.extend(self.rate.at(now));
            if self.minutes.len() > MINUTES_KEPT {
                self.minutes.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 60;

    /// Plays phases of (minutes, requests per second), and returns the minutes in which the state changed.
    fn changes(threshold: f64, phases: &[(u64, u64)]) -> Vec<u64> {
        const STEP: u64 = 10;
        let (mut detector, mut second, mut changes) = (Detector::new(Mono(0)), 0, Vec::new());
        for (minutes, rate) in phases {
            for _ in 0..minutes * 60 / STEP {
                second += STEP;
                let (now, wall) = (Mono(0) + Duration::from_secs(second), Wall(second as i64 * 1000));
                if detector.observe(rate * STEP, threshold, now, wall).is_active != (changes.len() % 2 == 1) {
                    changes.push(second / 60);
                }
            }
        }
        changes
    }

    #[test]
    fn spike_starts_and_ends_by_traffic_pattern() {
        let growth: Vec<_> = (0..8).map(|doublings| (60, 20 << doublings)).collect();
        for (case, phases, expected) in [
            ("a load test from the start", &[(60, 50_000)][..], &[][..]),
            ("a few visitors to an idle site", &[(10, 0), (10, 35)], &[]),
            ("three times the usual traffic", &[(10, 100), (10, 300)], &[]),
            ("traffic that doubles every hour", &growth, &[]),
            ("a flood in the fourth minute", &[(3, 100), (5, 5_000), (10, 100)], &[3, 14]),
            ("a flood in pulses", &[(10, 100), (1, 5_000), (3, 100), (1, 5_000), (9, 100)], &[10, 21]),
            ("a lasting rise after an hour", &[(60, 100), (400, 5_000)], &[60, 365]),
        ] {
            let actual = changes(4.0, phases);
            let is_close = actual.iter().zip(expected).all(|(a, b)| a.abs_diff(*b) <= 1);
            assert!(actual.len() == expected.len() && is_close, "{case}: {actual:?}");
        }
        assert_eq!(changes(0.0, &[(10, 100), (10, 5_000)]), [0; 0]);
    }

    #[test]
    fn daily_peak_is_no_spike_once_three_days_are_known() {
        let day = [(12 * 60, 100), (60, 1_000), (11 * 60, 100)];
        let days: Vec<u64> =
            changes(4.0, &day.repeat(4)).iter().step_by(2).map(|minute| minute / DAY).collect();
        assert_eq!(days, [0, 1, 2]);
    }
}
