//! Traffic spike detection: compares the current rate with the same hour on previous days.
//!
//! A fixed threshold either misses spikes at night or fires at noon, since traffic varies by a factor of five
//! or more over a day. The baseline is instead the *median* rate of this hour on previous days, so three
//! outliers in seven days (an outage, an earlier attack, a holiday) cannot move it outside the range of the
//! others.
//!
//! ## Why hour of day instead of hour of week
//!
//! Three samples of an hour of the week take three weeks, so an operator who replaces machines monthly would
//! hardly ever have them. The hour of the day is known after three days. The cost is the weekend: if a
//! working day has f times a Sunday's traffic, Monday reads as f while two of the three known days are a
//! weekend, and as 1 once all seven are known. The threshold must be above f; the presets use 4.
//!
//! ## Excluded from the history
//!
//! Hours observed for less than half their length, gaps of over a minute (a paused process) with their
//! events, and hours that are in the future according to the wall clock. Hours are UTC, so daylight saving
//! time shifts the daily curve by one hour, which is too small to be a spike. The current day is not part of
//! its own baseline, so a sustained flood reads as a spike up to its fourth day.
//!
//! History is lost on restart unless the caller saves [`Spike::hours`] and restores them with
//! [`Spike::learn`].

use std::time::Duration;

use super::rate::Rate;
use crate::{Mono, Wall};

/// Days of history kept: each weekday once.
pub const DAYS_KEPT: usize = 7;
/// Days of history needed for an hour: the fewest whose median resists one outlier.
pub const DAYS_MIN: usize = 3;
/// Hours per day.
pub const HOURS: usize = 24;

const HOUR_MS: i64 = 3_600_000;
/// Minimum observed time for an hour to be recorded.
const OBSERVED_MIN: Duration = Duration::from_secs(1_800);
/// Events after a longer gap are dropped, because their hour is unknown.
const GAP_MAX: Duration = Duration::from_secs(60);

/// The average rate of one hour.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Hour {
    /// Hours since 1970-01-01T00:00:00Z.
    pub number: i64,
    /// Average events per second.
    pub rate: f64,
}

/// The current rate as a multiple of the usual rate.
#[derive(Debug, Clone)]
pub struct Spike {
    rate: Rate,
    /// Minimum baseline, so that a single request at night is not a 100× spike.
    floor: f64,
    /// Indexed by hour of day, then by day number modulo `DAYS_KEPT`.
    history: Box<[[Option<Hour>; DAYS_KEPT]; HOURS]>,
    current: CurrentHour,
    last_update: Mono,
}

#[derive(Debug, Clone, Copy, Default)]
struct CurrentHour {
    number: i64,
    events: u64,
    observed: Duration,
}

impl Spike {
    /// Measures the current rate over `window`. Fewer than `min` events per window are never a spike.
    #[must_use]
    pub fn new(window: Duration, min: u64, now: Mono) -> Spike {
        Spike {
            rate: Rate::new(window, now),
            floor: min.max(1) as f64 / window.as_secs_f64().max(f64::MIN_POSITIVE),
            history: Box::new([[None; DAYS_KEPT]; HOURS]),
            current: CurrentHour::default(),
            last_update: now,
        }
    }

    /// Adds the events since the previous call. Call it about once a second, even with no events.
    pub fn add(&mut self, now: Mono, wall: Wall, events: u64) {
        self.rate.add(now, events);
        let elapsed = now.since(self.last_update);
        self.last_update = self.last_update.max(now);
        let number = wall.0.div_euclid(HOUR_MS);
        // A clock set back by minutes must not end an hour twice; one set back by days must not stall.
        if number > self.current.number || number < self.current.number - 1 {
            let finished =
                std::mem::replace(&mut self.current, CurrentHour { number, ..CurrentHour::default() });
            if finished.observed >= OBSERVED_MIN {
                self.learn(Hour {
                    number: finished.number,
                    rate: finished.events as f64 / finished.observed.as_secs_f64(),
                });
            }
        }
        if elapsed <= GAP_MAX {
            self.current.events = self.current.events.saturating_add(events);
            self.current.observed += elapsed;
        }
    }

    /// The current rate divided by the baseline, such as 4.2. `None` until a window has passed and this hour
    /// has three days of history.
    #[must_use]
    pub fn at(&self, now: Mono, wall: Wall) -> Option<f64> {
        let rate = self.rate.at(now)?;
        let number = wall.0.div_euclid(HOUR_MS);
        let (mut rates, mut count) = ([0.0; DAYS_KEPT], 0);
        for hour in self.history[hour_of_day(number)].iter().flatten() {
            // Skip today, and future hours recorded with a wrong clock.
            let days = number.saturating_sub(hour.number) / HOURS as i64;
            if (1..=DAYS_KEPT as i64).contains(&days) {
                rates[count] = hour.rate;
                count += 1;
            }
        }
        (count >= DAYS_MIN).then(|| rate / median(&mut rates[..count]).max(self.floor))
    }

    /// The history, at most a week, for saving across restarts.
    pub fn hours(&self) -> impl Iterator<Item = Hour> {
        self.history.iter().flatten().flatten().copied()
    }

    /// Adds a saved or externally measured hour to the history. Ignores negative and non-finite rates.
    pub fn learn(&mut self, hour: Hour) {
        if hour.rate.is_finite() && hour.rate >= 0.0 {
            let day = hour.number.div_euclid(HOURS as i64).rem_euclid(DAYS_KEPT as i64);
            self.history[hour_of_day(hour.number)][day as usize] = Some(hour);
        }
    }
}

fn hour_of_day(number: i64) -> usize {
    number.rem_euclid(HOURS as i64) as usize
}

/// For an even count, the mean of the middle two, so that neither of two clusters alone sets the baseline.
fn median(rates: &mut [f64]) -> f64 {
    rates.sort_by(f64::total_cmp);
    let middle = rates.len() / 2;
    if rates.len() % 2 == 1 { rates[middle] } else { f64::midpoint(rates[middle - 1], rates[middle]) }
}
