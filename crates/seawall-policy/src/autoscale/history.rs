//! A metric's past seasons, for forecasts and baselines.

use std::collections::BTreeMap;
use std::time::Duration;

use super::policy::Forecast;
use crate::duration::period::DAY;

/// Milliseconds on the caller's monotonic clock. Signed, because a resumed change may precede its start.
pub(super) type Millis = i64;

/// Capped at 35,000 years, so that sums and differences cannot overflow.
pub(super) fn millis(duration: Duration) -> Millis {
    duration.as_millis().min(1 << 50) as Millis
}

/// Buckets per season: 5 minutes each for a day.
const BUCKETS: i64 = 288;
/// Most seasons kept.
pub(super) const SEASONS_MAX: u32 = 14;
/// Days in a baseline: one of each weekday.
const BASELINE_DAYS: u32 = 7;
/// Buckets needed for a baseline: with three, one bad bucket does not move the median.
const BASELINE_BUCKETS_MIN: usize = 3;

#[derive(Debug)]
pub(super) struct History {
    season: Millis,
    seasons: i64,
    /// The sum and the number of the values in each bucket.
    buckets: BTreeMap<i64, (f64, f64)>,
}

impl History {
    pub(super) fn new(season: Duration, seasons: u32) -> History {
        History {
            season: millis(season).max(1),
            seasons: seasons.min(SEASONS_MAX).into(),
            buckets: BTreeMap::new(),
        }
    }

    pub(super) fn for_baseline() -> History {
        History::new(DAY, BASELINE_DAYS)
    }

    fn bucket(&self, at: Millis) -> i64 {
        at.saturating_mul(BUCKETS) / self.season
    }

    pub(super) fn record(&mut self, now: Millis, value: f64) {
        let bucket = self.bucket(now);
        let (sum, count) = self.buckets.entry(bucket).or_default();
        (*sum, *count) = (*sum + value, *count + 1.0);
        let oldest = bucket - (self.seasons + 1) * BUCKETS;
        while self.buckets.first_key_value().is_some_and(|(first, _)| *first < oldest) {
            self.buckets.pop_first();
        }
    }

    fn means(&self, first: i64, last: i64) -> impl Iterator<Item = f64> {
        self.buckets.range(first..=last).map(|(_, (sum, count))| sum / count)
    }

    /// The median, over past seasons, of the highest mean from now until the lead. `None` in the first season.
    pub(super) fn forecast(&self, now: Millis, forecast: &Forecast) -> Option<f64> {
        let (first, last) = (self.bucket(now), self.bucket(now + millis(forecast.lead)));
        let peak = |ago: i64| self.means(first - ago * BUCKETS, last - ago * BUCKETS).reduce(f64::max);
        median((1..=self.seasons).filter_map(peak).collect())
    }

    /// The median of this hour on past days or, without those, of the last day.
    pub(super) fn baseline(&self, now: Millis) -> Option<f64> {
        let (bucket, half_hour) = (self.bucket(now), BUCKETS / 48);
        let hour =
            |ago: i64| self.means(bucket - ago * BUCKETS - half_hour, bucket - ago * BUCKETS + half_hour);
        let mut means: Vec<f64> = (1..=self.seasons).flat_map(hour).collect();
        if means.len() < BASELINE_BUCKETS_MIN {
            means = self.means(bucket - BUCKETS, bucket - 1).collect();
        }
        if means.len() < BASELINE_BUCKETS_MIN { None } else { median(means) }
    }
}

/// The lower median, so that of two seasons the unusually busy one is not repeated.
fn median(mut values: Vec<f64>) -> Option<f64> {
    let middle = values.len().checked_sub(1)? / 2;
    Some(*values.select_nth_unstable_by(middle, f64::total_cmp).1)
}
