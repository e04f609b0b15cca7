//! Decides whose feeds to warm during one day. It does no I/O and reads no clock.
//!
//! Times are Unix seconds, and hours and days are counted from 1970. A plan's day starts with the off-peak window, so
//! that a window across midnight belongs to one plan.

use std::cmp::Reverse;

use super::{Config, HOUR, Kind};
use crate::id::Id;
use crate::storage::{ACTIVITY_DAYS, ActiveDay, RangeSet};

/// Predictive warming starts this long before the hour, in seconds.
const LEAD: u32 = 5 * 60;
/// A feed is warmed if its reader visited in the same hour in more than this share of the past weeks.
const PROBABILITY_MIN: f32 = 0.3;
const WEEKS: u32 = ACTIVITY_DAYS / 7;
const WEEK_HOURS: u32 = 7 * 24;
/// Scheduled warming covers one in this many active readers.
const TOP_ONE_IN: usize = 10;
/// Maximum readers per queue: more than an hour's work at the default rate.
const QUEUE_MAX: usize = 1 << 17;

/// The hour that predictive warming prepares for.
pub(super) fn coming_hour(now: u32) -> u32 {
    (now + LEAD) / HOUR
}

/// One reader's activity, summarised for a plan.
pub(super) struct Habits {
    pub(super) reader: Id,
    /// Hours with a visit in the past weeks.
    pub(super) active_hours: u32,
    /// For each hour of the plan, the past weeks with a visit in that hour.
    weeks: [u8; 24],
}

impl Habits {
    pub(super) fn new(reader: Id) -> Habits {
        Habits { reader, active_hours: 0, weeks: [0; 24] }
    }

    pub(super) fn add(&mut self, plan: &Plan, ActiveDay { day, hours, .. }: ActiveDay) {
        if day < plan.first_day() {
            return;
        }
        for hour in (0..24).filter(|hour| hours & (1 << hour) != 0).map(|hour| day * 24 + hour) {
            self.active_hours += 1;
            let Some(offset) = (hour + WEEKS * WEEK_HOURS).checked_sub(plan.start) else { continue };
            if hour < plan.start
                && let Some(weeks) = self.weeks.get_mut((offset % WEEK_HOURS) as usize)
            {
                *weeks += 1;
            }
        }
    }
}

/// The feeds that remain to be warmed during one day.
#[derive(Default)]
pub(super) struct Plan {
    config: Config,
    /// The first hour.
    start: u32,
    /// The most active reader is last.
    scheduled: Vec<Id>,
    /// For each hour; the most probable reader is last.
    predicted: [Vec<Id>; 24],
}

impl Plan {
    /// An empty plan for the day that includes `now`.
    pub(super) fn new(config: Config, now: u32) -> Plan {
        let hour = coming_hour(now);
        Plan {
            config,
            start: hour.saturating_sub((hour + 24 - config.off_peak_start) % 24),
            ..Plan::default()
        }
    }

    pub(super) fn covers(&self, now: u32) -> bool {
        (self.start..self.start + 24).contains(&coming_hour(now))
    }

    /// The first day whose activity counts.
    pub(super) fn first_day(&self) -> u32 {
        (self.start / 24).saturating_sub(ACTIVITY_DAYS)
    }

    /// Adds the readers of some ranges. Ranges are random samples, so their top tenth stands for that of all readers.
    pub(super) fn add(&mut self, mut readers: Vec<Habits>) {
        readers.retain(|habits| habits.active_hours > 0);
        readers.sort_by_key(|habits| Reverse(habits.active_hours));
        let top = &readers[..readers.len().div_ceil(TOP_ONE_IN)];
        enqueue(&mut self.scheduled, top.iter());
        for (hour, queue) in self.predicted.iter_mut().enumerate().filter(|_| self.config.predictive) {
            let is_likely = |habits: &&Habits| f32::from(habits.weeks[hour]) / WEEKS as f32 > PROBABILITY_MIN;
            let mut likely: Vec<&Habits> = readers.iter().filter(is_likely).collect();
            likely.sort_by_key(|habits| Reverse(habits.weeks[hour]));
            enqueue(queue, likely.into_iter());
        }
    }

    /// Drops the readers of other ranges.
    pub(super) fn retain(&mut self, ranges: &RangeSet) {
        for queue in self.predicted.iter_mut().chain([&mut self.scheduled]) {
            queue.retain(|reader| ranges.has_user(*reader));
        }
    }

    /// Takes the next feed that is due. Predicted ones come first, because they are needed sooner.
    pub(super) fn next(&mut self, now: u32) -> Option<(Kind, Id)> {
        let queue = self.predicted.get_mut(coming_hour(now).checked_sub(self.start)? as usize)?;
        let is_off_peak = (self.start..self.start + self.config.off_peak_hours).contains(&(now / HOUR));
        match queue.pop() {
            Some(reader) => Some((Kind::Predictive, reader)),
            None if is_off_peak => Some((Kind::Scheduled, self.scheduled.pop()?)),
            None => None,
        }
    }
}

/// Adds as many readers as fit, the first of them last.
fn enqueue<'a>(queue: &mut Vec<Id>, readers: impl Iterator<Item = &'a Habits>) {
    let len = queue.len();
    queue.extend(readers.take(QUEUE_MAX - len).map(|habits| habits.reader));
    queue[len..].reverse();
}
