//! Turns hourly counters into a list with one entry per click, which is how Shlink's clients get their charts.
//!
//! An hour has the right number of entries for each country and for each referrer. Which country goes with which
//! referrer is not stored, so they are paired in order.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use seawall_policy::Wall;

use super::day::{Day, Dimension};
use super::{HOUR_MS, StatsError};

/// Counters in memory, at about 100 bytes each.
const COUNTERS_MAX: usize = 250_000;

#[derive(Clone, Default)]
pub(crate) struct Visits {
    /// By the start of the hour. Each hour has the same sum in both.
    countries: BTreeMap<(Wall, [u8; 2]), u64>,
    referrers: BTreeMap<(Wall, Vec<u8>), u64>,
}

pub(crate) struct CountedVisit<'a> {
    pub(crate) hour: Wall,
    pub(crate) country: Option<&'a str>,
    /// A host name, or `other`.
    pub(crate) referrer: Option<&'a str>,
}

impl Visits {
    pub(super) fn add(
        &mut self,
        date: i64,
        day: &Day<'_>,
        times: &RangeInclusive<i64>,
    ) -> Result<(), StatsError> {
        for (hour, dimension, count) in day.counters() {
            let hour = Wall((date * 24 + i64::from(hour)) * HOUR_MS);
            match dimension {
                _ if !times.contains(&hour.0) => {}
                Dimension::Country(code) => *self.countries.entry((hour, code)).or_default() += count,
                Dimension::Referrer(at) => {
                    let host = day.referrers.get(usize::from(at)).ok_or(StatsError::Unavailable)?;
                    *self.referrers.entry((hour, host.to_vec())).or_default() += count;
                }
                _ => {}
            }
        }

        if self.countries.len() + self.referrers.len() > COUNTERS_MAX {
            return Err(StatsError::BadQuery(
                "there are too many visits to list; choose a shorter period".to_owned(),
            ));
        }
        Ok(())
    }

    pub(crate) fn count(&self) -> usize {
        self.countries.values().sum::<u64>() as usize
    }

    /// Newest first, without the first `skipped`.
    pub(crate) fn list(&self, skipped: usize) -> impl Iterator<Item = CountedVisit<'_>> {
        let pairs = expand(&self.countries, skipped).zip(expand(&self.referrers, skipped));
        pairs.map(|((hour, country), (_, referrer))| CountedVisit {
            hour: *hour,
            country: str::from_utf8(country).ok().filter(|_| *country != [0, 0]),
            referrer: str::from_utf8(referrer).ok().filter(|host| !host.is_empty()),
        })
    }
}

/// Each key as often as it was counted, from the last.
fn expand<K>(counts: &BTreeMap<K, u64>, mut skipped: usize) -> impl Iterator<Item = &K> {
    counts.iter().rev().flat_map(move |(key, count)| {
        let passed = skipped.min(*count as usize);
        skipped -= passed;
        std::iter::repeat_n(key, *count as usize - passed)
    })
}
