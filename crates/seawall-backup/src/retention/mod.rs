//! Decides which backups have expired. No I/O and no clock.
//!
//! A period keeps its *first* snapshot. That is known when the snapshot is taken, so a monthly one can go straight
//! to cold storage, and the choice never changes afterwards.
//!
//! Ages count from the newest restorable moment, or from now if that is earlier. So backups stop expiring when new
//! ones stop arriving, and a pruning host whose clock is ahead deletes nothing early.

use std::collections::{BTreeSet, HashSet};

use jiff::civil::Date;
use seawall_policy::Wall;

use crate::catalog::{Catalog, Hold, Manifest, Segment};
use crate::config::Keep;
use crate::time::{before, utc_date};

/// Gives the year of a date, and its day, week or month in that year.
type PeriodOf = fn(Date) -> (i16, i16);

/// What pruning may delete.
#[derive(Debug, Default)]
pub(crate) struct Expired<'a> {
    pub(crate) snapshots: Vec<&'a Manifest>,
    /// Each with its generation.
    pub(crate) segments: Vec<(&'a str, &'a Segment)>,
}

/// Says for each time, in ascending order, whether a tier or a hold keeps a snapshot taken then.
#[must_use]
pub fn kept_by_tiers(times: &[Wall], keep: &Keep, holds: &[&Hold], now: Wall) -> Vec<bool> {
    let tiers: [(_, PeriodOf); 3] = [
        (keep.daily, |date| (date.year(), date.day_of_year())),
        (keep.weekly, |date| (date.iso_week_date().year(), date.iso_week_date().week().into())),
        (keep.monthly, month),
    ];
    let mut seen = HashSet::new();
    let is_kept = |&time: &Wall| {
        let mut is_kept =
            time >= before(now, keep.hourly) || holds.iter().any(|hold| contains(period(hold), time));
        for (tier, (age_max, period_of)) in tiers.iter().enumerate() {
            is_kept |= seen.insert((tier, period_of(utc_date(time)))) && time >= before(now, *age_max);
        }
        is_kept
    };
    times.iter().map(is_kept).collect()
}

/// Whether a snapshot at `time` would be the first of its month.
pub(crate) fn starts_month(mut earlier: impl Iterator<Item = Wall>, time: Wall) -> bool {
    !earlier.any(|other| month(utc_date(other)) == month(utc_date(time)))
}

fn month(date: Date) -> (i16, i16) {
    (date.year(), date.month().into())
}

fn period(hold: &Hold) -> (Wall, Wall) {
    (hold.from.unwrap_or(Wall(i64::MIN)), hold.until.unwrap_or(Wall(i64::MAX)))
}

fn contains((from, until): (Wall, Wall), time: Wall) -> bool {
    (from..=until).contains(&time)
}

/// What no tier, hold or restorable moment within `keep.archive` needs.
pub(crate) fn expired<'a>(catalog: &'a Catalog, keep: &Keep, now: Wall) -> Expired<'a> {
    let spans = catalog.spans();
    let Some(newest) = spans.iter().map(|span| span.until).max() else { return Expired::default() };
    let now = now.min(newest);
    let holds: Vec<&Hold> = catalog.holds.values().collect();
    let mut periods: Vec<(Wall, Wall)> = holds.iter().map(|hold| period(hold)).collect();
    periods.push((before(now, keep.archive), Wall(i64::MAX)));

    let times: Vec<Wall> = catalog.snapshots.iter().map(|snapshot| snapshot.time).collect();
    let by_tiers = catalog.snapshots.iter().zip(kept_by_tiers(&times, keep, &holds, now));
    let mut snapshots: BTreeSet<&str> =
        by_tiers.filter(|(_, is_kept)| *is_kept).map(|(s, _)| &*s.id).collect();
    snapshots.extend(catalog.verified.as_ref().map(|verified| &*verified.snapshot));
    let mut segments = BTreeSet::new();
    for &(from, until) in &periods {
        for span in spans.iter().filter(|span| span.from <= until && span.until >= from) {
            let base = span.base(from);
            snapshots.insert(&base.id);
            segments.extend(span.segments_between(base, until).iter().map(|segment| &segment.key));
        }
    }

    // A recent segment that no snapshot leads to stays as well: what it follows may be put back.
    let is_needed =
        |s: &Segment| segments.contains(&s.key) || periods.iter().any(|period| contains(*period, s.time));
    let all = catalog
        .generations
        .iter()
        .flat_map(|(name, found)| found.segments.iter().map(|s| (name.as_str(), s)));
    Expired {
        snapshots: catalog.snapshots.iter().filter(|snapshot| !snapshots.contains(&*snapshot.id)).collect(),
        segments: all.filter(|(_, segment)| !is_needed(segment)).collect(),
    }
}

#[cfg(test)]
mod tests;
