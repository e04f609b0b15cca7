//! Decides which backups have expired. No I/O and no clock.
//!
//! A period keeps its *first* snapshot. That is known when the snapshot is taken, so a monthly one can go straight
//! to cold storage, and the choice never changes afterwards.
//!
//! Ages are measured on the location's own clock ([`Manifest::elapsed_ms`]), up to the newest snapshot. So backups stop
//! expiring when new ones stop arriving, and no wall clock can make one expire early.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::civil::Date;
use seawall_policy::Wall;

use crate::catalog::{Catalog, Hold, Manifest, Segment, Series};
use crate::config::Keep;
use crate::time::utc_date;

/// Gives the year of a date, and its day, week or month in that year.
type PeriodOf = fn(Date) -> (i16, i16);

/// What pruning may delete.
#[derive(Debug, Default)]
pub(crate) struct Expired<'a> {
    pub(crate) snapshots: Vec<&'a Manifest>,
    /// Each with its series.
    pub(crate) segments: Vec<(&'a str, &'a Segment)>,
}

/// Says for each time, in ascending order, whether a tier or a hold keeps a snapshot taken then.
#[must_use]
pub fn kept_by_tiers(times: &[Wall], keep: &Keep, holds: &[&Hold], now: Wall) -> Vec<bool> {
    let ages = times.iter().map(|time| (*time, now.0.saturating_sub(time.0)));
    let is_held = |time: Wall| holds.iter().any(|hold| contains(period(hold), time));
    in_tiers(ages, keep).into_iter().zip(times).map(|(is_kept, time)| is_kept || is_held(*time)).collect()
}

/// Takes the time and the age of each snapshot, in the order in which they were taken. One is the first of a period if
/// its predecessor is from another, so a snapshot with a wrong date cannot displace the true first.
fn in_tiers(snapshots: impl Iterator<Item = (Wall, i64)>, keep: &Keep) -> Vec<bool> {
    let tiers: [(_, PeriodOf); 3] = [
        (keep.daily, |date| (date.year(), date.day_of_year())),
        (keep.weekly, |date| (date.iso_week_date().year(), date.iso_week_date().week().into())),
        (keep.monthly, month),
    ];
    let mut previous = None;
    let mut kept = Vec::new();
    for (time, age) in snapshots {
        let date = utc_date(time);
        let is_first = |period_of: PeriodOf| previous.map(period_of) != Some(period_of(date));
        let in_tier =
            tiers.iter().any(|(age_max, period_of)| is_first(*period_of) && age <= millis(*age_max));
        kept.push(in_tier || age <= millis(keep.hourly));
        previous = Some(date);
    }
    kept
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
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

/// Converts between the times of backups and the location's clock.
struct Timeline {
    /// The time of format 1's backups that counts as 0. They have nothing else to go by.
    origin: Wall,
}

impl Timeline {
    fn elapsed(&self, snapshot: &Manifest) -> i64 {
        if snapshot.sequence() == 0 { snapshot.time.0 - self.origin.0 } else { snapshot.elapsed_ms }
    }

    /// The location's clock at `time`, if the wall clock of `snapshot` was right.
    fn elapsed_at(&self, snapshot: &Manifest, time: Wall) -> i64 {
        time.0.saturating_add(self.elapsed(snapshot) - snapshot.time.0)
    }

    /// The time that the series of `snapshots` gives to the moment `elapsed`.
    fn time_in(&self, snapshots: &[&Manifest], elapsed: i64) -> Wall {
        let base =
            snapshots.iter().rfind(|snapshot| self.elapsed(snapshot) <= elapsed).unwrap_or(&snapshots[0]);
        Wall(elapsed.saturating_add(base.time.0 - self.elapsed(base)))
    }

    /// The holds' periods on the location's clock, by the wall clocks of the snapshots around their ends. This also
    /// holds what was written in a period while the clock was wrong.
    fn held(&self, catalog: &Catalog) -> Vec<(i64, i64)> {
        let mut by_time: Vec<&Manifest> = catalog.snapshots.iter().collect();
        by_time.sort_by_key(|snapshot| snapshot.time);

        let mut held = Vec::new();
        for hold in catalog.holds.values() {
            let (from, until) = period(hold);
            for end in hold.from.into_iter().chain(hold.until) {
                let (before, after) =
                    by_time.split_at(by_time.partition_point(|snapshot| snapshot.time <= end));
                for snapshot in before.last().into_iter().chain(after.first()) {
                    held.push((self.elapsed_at(snapshot, from), self.elapsed_at(snapshot, until)));
                }
            }
        }
        held
    }
}

/// What no tier, hold or restorable moment within `keep.archive` needs. `wall` can only keep format 1's backups longer.
pub(crate) fn expired<'a>(catalog: &'a Catalog, keep: &Keep, wall: Wall) -> Expired<'a> {
    let spans = catalog.spans();
    let now = catalog.elapsed_ms();
    let unnumbered_end = spans.iter().filter(|span| span.sequence() == 0).map(|span| span.until).max();
    let timeline = Timeline { origin: unnumbered_end.unwrap_or_default().min(Wall(wall.0 - now)) };
    let archive_start = now.saturating_sub(millis(keep.archive));

    let ages = catalog.snapshots.iter().map(|snapshot| (snapshot.time, now - timeline.elapsed(snapshot)));
    let by_tiers = catalog.snapshots.iter().zip(in_tiers(ages, keep)).filter(|(_, is_kept)| *is_kept);
    let mut snapshots: BTreeSet<&str> = by_tiers.map(|(snapshot, _)| &*snapshot.id).collect();
    snapshots.extend(catalog.verified.as_ref().map(|verified| &*verified.snapshot));

    // For each series, the periods to keep, in its own times.
    let mut by_series: BTreeMap<&str, Vec<&Manifest>> = BTreeMap::new();
    for snapshot in &catalog.snapshots {
        by_series.entry(&snapshot.series).or_default().push(snapshot);
    }
    let held = timeline.held(catalog);
    let mut periods: BTreeMap<&str, Vec<(Wall, Wall)>> = BTreeMap::new();
    for (name, own) in &by_series {
        let time = |elapsed| timeline.time_in(own, elapsed);
        let mut kept: Vec<_> = catalog.holds.values().map(period).collect();
        kept.extend(held.iter().map(|(from, until)| (time(*from), time(*until))));
        let is_held = |snapshot: &Manifest| kept.iter().any(|period| contains(*period, snapshot.time));
        snapshots.extend(own.iter().filter(|snapshot| is_held(snapshot)).map(|snapshot| &*snapshot.id));
        kept.push((time(archive_start), Wall(i64::MAX)));
        periods.insert(name, kept);
    }

    // The latest archiver may still add to its series, even if a single snapshot is newer.
    let latest =
        spans.iter().filter(|span| span.snapshots[0].follows.is_none()).max_by_key(|span| span.order());
    if let Some(span) = latest {
        periods.entry(&span.snapshots[0].series).or_default().push((span.until, Wall(i64::MAX)));
    }

    let mut segments = BTreeSet::new();
    for span in &spans {
        let own = periods[&*span.snapshots[0].series].iter();
        for &(from, until) in own.filter(|(from, until)| span.from <= *until && span.until >= *from) {
            let base = span.base(from);
            snapshots.insert(&base.id);
            segments.extend(span.segments_between(base, until).iter().map(|segment| &segment.key));
        }
    }

    // A recent segment that no snapshot leads to stays as well: what it follows may be put back. A series without any
    // snapshot is older than the next one.
    let last_old = catalog.snapshots.iter().rfind(|snapshot| timeline.elapsed(snapshot) < archive_start);
    let is_recent = |name: &str, segment: &Segment| match periods.get(name) {
        Some(periods) => periods.iter().any(|period| contains(*period, segment.time)),
        None => {
            !catalog.holds.is_empty() || last_old.is_none_or(|old| old.sequence() <= Series::sequence(name))
        }
    };
    let all =
        catalog.series.iter().flat_map(|(name, found)| found.segments.iter().map(|s| (name.as_str(), s)));
    Expired {
        snapshots: catalog.snapshots.iter().filter(|snapshot| !snapshots.contains(&*snapshot.id)).collect(),
        segments: all
            .filter(|(name, segment)| !segments.contains(&segment.key) && !is_recent(name, segment))
            .collect(),
    }
}

#[cfg(test)]
mod tests;
